//! Reports a state change made after `ctx.delete()`, since such a change is discarded.
//!
//! A change before `delete` is normal, as when the last use of a voucher is counted. But the
//! handler has borrowed the state, so `delete` can't inspect it, and one run does not show which
//! came first. A test therefore runs the handler again, stops it at its last `delete`, and fails
//! the call if the state is not yet the final one. In production that would repeat the handler's
//! I/O, so the worker logs what is discarded instead.

use crate::json::Object;
use crate::state::{self, Original};
use crate::task::{self, Attempt};
use crate::{Context, Entity, Error, Result, guard, panics};
use chatroom_entity_protocol::Task;

/// How far a handler is run again. It is also stopped at a `Service`, whose mock would notice.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Rerun {
    /// Until it has called `delete` so many times.
    UntilDelete(usize),
    UntilEnd,
}

/// Checks the state that a handler which called `delete` has left in `entity`.
pub(crate) fn check<E: Entity>(
    attempt: Attempt<'_>,
    deletions: usize,
    original: &Original,
    entity: &E,
    is_test: bool,
) -> Result<()> {
    // A state that is never stored need not have a JSON form.
    let Ok(last) = state::snapshot(entity) else {
        return Ok(());
    };
    let default = state::snapshot(&E::default())?;
    let original = original.snapshot();
    let mut discarded: Vec<_> = last
        .keys()
        .filter(|name| {
            // A field that is back at its default loses nothing.
            let value = last.get(*name);
            value != default.get(*name) && value != original.get(*name)
        })
        .collect();
    if is_test
        && !discarded.is_empty()
        && let Some(at_delete) = rerun::<E>(attempt, Rerun::UntilDelete(deletions))
    {
        discarded.retain(|name| at_delete.get(*name) != last.get(*name));
        // A field that differs from run to run, such as a time, proves nothing.
        if !discarded.is_empty()
            && let Some(again) = rerun::<E>(attempt, Rerun::UntilEnd)
            && let Some(name) = discarded
                .iter()
                .find(|name| again.get(**name) == last.get(**name))
        {
            return Err(Error::failed(format!(
                "{}.{name}: expected no change after ctx.delete(), which would discard it",
                E::NAME
            )));
        }
    }
    if let Some(name) = discarded.first() {
        warn(attempt.task, name);
    }
    Ok(())
}

/// Returns the state at the given point, if the handler gets there.
fn rerun<E: Entity>(attempt: Attempt<'_>, until: Rerun) -> Option<Object> {
    // A handler is stopped by unwinding.
    if !cfg!(panic = "unwind") {
        return None;
    }
    let call = task::call::<E>(attempt.task).ok()?;
    let (mut entity, _) = state::load::<E>(attempt.task.state, Some(attempt.reader)).ok()?;
    let mut context = Context::new(attempt, None);
    context.rerun = Some(until);
    let has_ended = panics::catch(|| entity.handle(&mut context, call)).is_ok();
    let has_arrived = match until {
        Rerun::UntilDelete(deletions) => !has_ended && context.deletions == deletions,
        Rerun::UntilEnd => has_ended && context.deletions > 0,
    };
    state::snapshot(&entity).ok().filter(|_| has_arrived)
}

fn warn(task: &Task<'_>, field: &str) {
    let handler = format!("{}.{}", task.entity_type, task.invocation.handler);
    let message = format!(
        "{handler}, key {:?}: ctx.delete() discards the change of `{field}`, even if the \
         change comes after it; if that is meant, end with `*self = Self::default()`",
        task.key
    );
    guard::warn_once(&handler, "deletion", message);
}
