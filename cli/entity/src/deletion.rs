//! Fails a call that changes the state after `ctx.delete()`, since the change would be discarded.
//!
//! A change before `delete` is normal, as when the last use of a voucher is counted. But the
//! handler has borrowed the state, so `delete` can't inspect it, and one run does not show which
//! came first. The handler is therefore run again, and stopped at its last `delete`.

use crate::json::Object;
use crate::state::{self, Original};
use crate::task::{self, Attempt};
use crate::{Context, Entity, Error, Result, defaults, panics};

/// How far a handler is run again. It is also stopped at a `Service`, which must not be repeated.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Rerun {
    /// Until it has called `delete` so many times.
    UntilDelete(usize),
    UntilEnd,
}

/// The states before and after a further run.
struct Run {
    first: Object,
    last: Object,
    deletions: usize,
}

/// Checks the state that a handler which called `delete` has left in `entity`.
pub(crate) fn check<E: Entity>(
    attempt: Attempt<'_>,
    deletions: usize,
    original: &Original,
    entity: &E,
) -> Result<()> {
    let last = state::snapshot(entity)?;
    let default = state::snapshot(&E::default())?;
    let original = original.snapshot();
    let differs = |other: &Object, name: &String| other.get(name) != last.get(name);
    // A field that is back at its default loses nothing.
    let names = last.keys().chain(original.keys());
    let mut changed: Vec<_> = names
        .filter(|name| differs(&default, name) && differs(&original, name))
        .collect();
    if changed.is_empty() {
        return Ok(());
    }
    let stopped = rerun::<E>(attempt, Rerun::UntilDelete(deletions));
    if let Some(stopped) = &stopped {
        changed.retain(|name| differs(&stopped.last, name));
        // A time or a token differs in each run, whether it was set earlier or is a new default.
        let generated = defaults::generated::<E>()?;
        let may_vary = |name: &&String| {
            stopped.first.get(*name) != stopped.last.get(*name) || generated.contains(name)
        };
        if !changed.is_empty()
            && changed.iter().all(may_vary)
            && let Some(again) = rerun::<E>(attempt, Rerun::UntilEnd)
            && again.deletions == deletions
        {
            changed.retain(|name| !differs(&again.last, name));
        }
    }
    let Some(name) = changed.first() else {
        return Ok(());
    };
    let advice = if stopped.is_some_and(|run| run.deletions == deletions) {
        ""
    } else {
        "; if the change comes before it, end with `*self = Self::default()`"
    };
    Err(Error::failed(format!(
        "{}.{name}: expected no change after ctx.delete(), which would discard it{advice}",
        E::NAME
    )))
}

/// Returns `None` if the run has not ended as it should.
fn rerun<E: Entity>(attempt: Attempt<'_>, until: Rerun) -> Option<Run> {
    // A handler is stopped by unwinding.
    if !cfg!(panic = "unwind") {
        return None;
    }
    let call = task::call::<E>(attempt.task).ok()?;
    let (mut entity, original) = state::load::<E>(attempt.task.state, Some(attempt.reader)).ok()?;
    let mut context = Context::new(attempt, None);
    context.rerun = Some(until);
    let has_ended = panics::catch_unpoisoned(|| entity.handle(&mut context, call)).is_some();
    let run = Run {
        first: original.snapshot(),
        last: state::snapshot(&entity).ok()?,
        deletions: context.deletions,
    };
    (has_ended == (until == Rerun::UntilEnd)).then_some(run)
}
