//! Checks the servers' guarantees that span entities and clients, at the end of a run in which
//! every call has arguments of its own.

use crate::grid::{HISTORY, QUOTA};
use crate::history::{Delivery, History};
use crate::message::{Call, Effect, Origin, Reply};
use crate::{Checked, MS, violated};
use chatroom_sim::plan::{Change, Plan, PlanError};
use chatroom_sim::sometimes::Sometimes;
use std::collections::BTreeMap;

/// The most that servers may count for a retained event, beyond its bytes.
const EVENT_OVERHEAD: usize = 64;

/// The index of each delivery whose cause has not been found yet.
type Unexplained<'a> = BTreeMap<&'a Call, usize>;

pub(super) struct Oracle {
    has_quota: bool,
    retained_bytes: usize,
    /// The sum of the plan's clock jumps.
    jumps: u64,
    /// The plan's fastest clock drift, in parts per million.
    drift: u64,
    pub(super) counts: Sometimes,
}

impl Oracle {
    pub(super) fn new(plan: &Plan) -> Result<Self, PlanError> {
        let (mut jumps, mut drift) = (0, 0);
        for event in &plan.events {
            if let Change::Jump(_, by) = event.change {
                jumps += by.as_micros();
            } else if let Change::Drift(_, ppm) = event.change {
                drift = u64::try_from(ppm).unwrap_or(0).max(drift);
            }
        }
        Ok(Self {
            has_quota: plan.notes.contains_key(QUOTA.name),
            retained_bytes: HISTORY.get(plan)? as usize,
            jumps,
            drift,
            counts: Sometimes::new(),
        })
    }

    pub(super) fn check(&mut self, history: &History) -> Checked {
        let mut unexplained = Unexplained::new();
        for (index, delivery) in history.deliveries.iter().enumerate() {
            let call = &delivery.task.call;
            if delivery.timer.is_none() && unexplained.insert(call, index).is_some() {
                return violated("exactly-once", format!("{call} took effect twice"));
            }
            if delivery.runs.iter().filter(|run| run.may_commit()).count() > 1 {
                self.counts.hit("two results of a call raced");
            }
            self.check_timer(history, delivery)?;
        }
        self.check_requests(history, &mut unexplained)?;
        check_messages(history, &mut unexplained)?;
        if let Some(call) = unexplained.keys().next() {
            return violated(
                "atomic",
                format!("{call} ran, but no accepted request or committed run made that call"),
            );
        }
        self.check_events(history)
    }

    fn check_timer(&self, history: &History, delivery: &Delivery) -> Checked {
        let Some(timer) = &delivery.timer else {
            return Ok(());
        };
        // Log time has whole milliseconds.
        let tolerance = self.jumps + timer.delay * self.drift / 1_000_000 + MS;
        let due_in_log = history.deliveries[timer.set_by].task.time + timer.delay;
        if delivery.at + tolerance < timer.due || delivery.task.time < due_in_log {
            return violated(
                "timers",
                format!(
                    "the timer {} ran at {} µs (log time {}), but was due at {} µs (log time {due_in_log})",
                    timer.call, delivery.at, delivery.task.time, timer.due
                ),
            );
        }
        Ok(())
    }

    fn check_requests(&mut self, history: &History, unexplained: &mut Unexplained<'_>) -> Checked {
        for request in &history.requests {
            let reply = request.reply.as_ref();
            if self.has_quota && reply.is_some_and(|reply| reply.code == "full") {
                self.counts.hit("refused a call at the quota");
                if request.attempts > 1 && unexplained.remove(&request.call).is_some() {
                    self.counts
                        .hit("exempt: one attempt got `full`, and another took effect");
                }
            } else {
                let delivery = &history.deliveries[explain(unexplained, &request.call)?];
                check_reply(&request.call, reply, delivery.reply.as_ref())?;
            }
        }
        Ok(())
    }

    fn check_events(&mut self, history: &History) -> Checked {
        for (address, entity) in &history.entities {
            for (number, event) in &entity.received {
                let published = entity.events.get(number - 1);
                if published != Some(event) {
                    return violated(
                        "no-gap",
                        format!(
                            "event {number} of {address} arrived as {event}: expected {published:?}"
                        ),
                    );
                }
            }
            let missed =
                (1..=entity.events.len()).rfind(|number| !entity.received.contains_key(number));
            let Some(missed) = missed.max(entity.expired.last().copied()) else {
                continue;
            };
            let sizes = entity
                .events
                .iter()
                .skip(missed - 1)
                .map(|event| event.len() + EVENT_OVERHEAD);
            if sizes.sum::<usize>() <= self.retained_bytes {
                return violated(
                    "no-gap",
                    format!(
                        "the subscriber of {address} missed event {missed}, which must be retained"
                    ),
                );
            }
            self.counts
                .hit("exempt: a subscriber fell behind the retained events");
        }
        Ok(())
    }
}

/// Checks that each committed send arrived in order, and that its callback got its result.
fn check_messages(history: &History, unexplained: &mut Unexplained<'_>) -> Checked {
    let stored = Reply::new("ok", "\"ok\"");
    let mut latest = BTreeMap::new();
    for delivery in &history.deliveries {
        let sender = delivery.task.entity();
        for effect in delivery.effects() {
            let (callback, context, expected) = if let Effect::Send {
                call,
                callback,
                context,
            } = effect
            {
                let index = explain(unexplained, call)?;
                if latest.insert((sender, &call.target.entity), index) > Some(index) {
                    return violated(
                        "in-order",
                        format!("{call} overtook an earlier send of {sender}"),
                    );
                }
                (callback, context, history.deliveries[index].reply.as_ref())
            } else if let Effect::Ask {
                callback, context, ..
            } = effect
            {
                (callback, context, Some(&stored))
            } else {
                continue;
            };
            if !callback.is_empty() {
                let call = Call::new(&sender.kind, &sender.key, callback, context);
                let Origin::Callback(reply) =
                    &history.deliveries[explain(unexplained, &call)?].task.origin
                else {
                    return violated("true-reply", format!("the callback {call} got no result"));
                };
                check_reply(&call, Some(reply), expected)?;
            }
        }
    }
    Ok(())
}

/// Returns the delivery of a call that must have run.
fn explain(unexplained: &mut Unexplained<'_>, call: &Call) -> Checked<usize> {
    unexplained
        .remove(call)
        .map_or_else(|| violated("exactly-once", format!("{call} never ran")), Ok)
}

fn check_reply(call: &Call, got: Option<&Reply>, expected: Option<&Reply>) -> Checked {
    // The reason of a failure is the servers' own text.
    let has_failed = |reply: Option<&Reply>| reply.is_some_and(|reply| reply.code == "failed");
    if got == expected || (has_failed(got) && has_failed(expected)) {
        return Ok(());
    }
    violated(
        "true-reply",
        format!("{call} got {got:?}: expected {expected:?}"),
    )
}
