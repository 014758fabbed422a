//! Checks what is left to check of batches and early runs. The model itself objects to a run that
//! commits on another state than it has seen, after its call was cancelled, or with an id in use.

use super::reads::states_between;
use crate::effect::Effect;
use crate::history::{Delivery, History, Request};
use crate::message::{Place, Task};
use crate::{Checked, violated};
use chatroom_sim::sometimes::Sometimes;

/// Checks that the time of an entity's calls does not go back.
pub(super) fn check(history: &History, counts: &mut Sometimes) -> Checked {
    for entity in history.entities.values() {
        // The latest call, and the latest that has changed the state.
        let mut latest = None::<&Task>;
        let mut seen = None;
        for version in &entity.versions.0 {
            let Some(index) = version.made_by else {
                continue;
            };
            let Delivery { task, runs, .. } = &history.deliveries[index];
            let earlier = match task.place {
                // It may have run before a call that has left the entity as it was.
                Place::Early => seen,
                // In a full shard, a client's call may overtake older ones.
                Place::First | Place::Further => latest.filter(|_| !history.may_be_full),
            };
            if let Some(earlier) = earlier.filter(|earlier| task.time < earlier.time) {
                let text = format!(
                    "{} had the time {} µs, after {} had {} µs",
                    task.call, task.time, earlier.call, earlier.time
                );
                return violated("in-order", text);
            }
            latest = Some(task);
            if runs.iter().all(|run| run.state != version.state) {
                // A deleted entity is like one that never existed, and remembers no time.
                seen = latest.filter(|_| !version.state.is_empty());
            }
        }
    }
    for ahead in &history.ahead {
        if ahead.is_early_result() && ahead.changes_state() && !ahead.is_committed {
            counts.hit("discarded an early run");
        }
    }
    Ok(())
}

/// Returns whether a request without a delivery has got its reply from a purge, or from an early run
/// that has done nothing else.
pub(super) fn explains(
    history: &History,
    request: &Request,
    counts: &mut Sometimes,
) -> Checked<bool> {
    let call = &request.made.call;
    let Some(reply) = &request.reply else {
        return Ok(false);
    };
    if reply.code == "failed" && history.purges.values().any(|purged| purged == call) {
        counts.hit("purged a call of a batch");
        return Ok(true);
    }
    let only_reply = [Effect::Return(reply.clone())];
    let runs = history.ahead.iter().filter(|ahead| {
        ahead.is_early_result()
            && ahead.task.call == *call
            && ahead.run.answer.effects() == only_reply
    });
    let seen: Vec<_> = runs.map(|ahead| &*ahead.run.state).collect();
    if seen.is_empty() {
        return Ok(false);
    }
    let entity = &call.target.entity;
    let states = states_between(history, entity, request.began_at, request.replied_at);
    if !seen.iter().any(|state| states.contains(state)) {
        let text = format!("{call} got {reply} from a run on {seen:?}: expected one of {states:?}");
        return violated("linearizable", text);
    }
    Ok(true)
}
