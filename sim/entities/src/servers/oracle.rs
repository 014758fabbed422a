//! Checks the servers' guarantees that span entities and clients, at the end of a run in which
//! every call has arguments of its own.

use super::quota::EVENT_OVERHEAD;
use crate::feed;
use crate::grid::HISTORY;
use crate::history::{DeadLetter, Delivery, History};
use crate::message::{Call, Effect, Origin, Reply};
use crate::{Checked, MS, violated};
use chatroom_sim::plan::{Change, Plan, PlanError};
use chatroom_sim::sometimes::Sometimes;
use std::collections::{BTreeMap, BTreeSet};

/// The index of each delivery whose cause has not been found yet.
type Unexplained<'a> = BTreeMap<&'a Call, usize>;

pub(super) struct Oracle {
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
            if history.may_lose(&call.target.entity) || delivery.has_code("full") {
                continue;
            }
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
        self.check_events(history)?;
        self.check_dead_letters(history)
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
            let (call, entity) = (&request.call, &request.call.target.entity);
            let code = reply.map_or("", |reply| &reply.code);
            if history.is_feed(entity) && code == "not-found" {
                if unexplained.contains_key(call) {
                    return violated("true-reply", format!("{call} ran, but got `not-found`"));
                }
            } else if history.is_feed(entity) {
                check_feed_call(history, unexplained, call, reply)?;
            } else if code == "full" && matches!(&*call.target.handler, "read" | "delete") {
                return violated("quota", format!("{call} got `full`, but stores nothing"));
            } else if history.has_quota && code == "full" {
                self.counts.hit("refused a call at the quota");
                if request.attempts > 1 && unexplained.remove(&request.call).is_some() {
                    self.counts
                        .hit("exempt: one attempt got `full`, and another took effect");
                }
            } else if code == "failed"
                && !unexplained.contains_key(call)
                && may_have_skipped(history, call)
            {
                self.counts.hit("skipped a call");
            } else {
                let delivery = &history.deliveries[explain(unexplained, &request.call)?];
                check_reply(&request.call, reply, delivery.reply.as_ref())?;
            }
        }
        Ok(())
    }

    /// Checks that each call whose error reached nobody is listed once, and no other.
    fn check_dead_letters(&mut self, history: &History) -> Checked {
        let effects = history.deliveries.iter().flat_map(Delivery::effects);
        let mut one_way = BTreeSet::new();
        for effect in effects {
            if let Effect::Send { call, callback, .. } = effect
                && callback.is_empty()
            {
                one_way.insert(call);
            }
        }
        let mut expected = Vec::new();
        for (index, delivery) in history.deliveries.iter().enumerate() {
            let call = &delivery.task.call;
            let origin = match delivery.task.origin {
                Origin::Entity if one_way.contains(call) => "entity",
                Origin::Timer { .. } => "timer",
                Origin::Callback(_) => "callback",
                Origin::Client | Origin::Entity => continue,
            };
            if let Some(reply) = history.error_of(index) {
                expected.push(DeadLetter {
                    origin: origin.into(),
                    call: call.clone(),
                    code: reply.code.clone(),
                });
            }
        }
        let entities = history.entities.values();
        for letter in entities.flat_map(|entity| entity.dead_letters.iter().flatten()) {
            let Some(index) = expected.iter().position(|known| known == letter) else {
                return violated(
                    "dead-letters",
                    format!("{letter:?} is listed twice, or did not fail so with nobody listening"),
                );
            };
            expected.remove(index);
            self.counts.hit("kept a dead letter");
        }
        match expected.first() {
            None => {}
            Some(_) if history.has_quota => self
                .counts
                .hit("exempt: a full shard evicted a dead letter"),
            Some(DeadLetter { call, code, .. }) => {
                return violated(
                    "dead-letters",
                    format!("{call} got `{code}` with nobody listening, and is no dead letter"),
                );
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

/// Returns whether a client's call that the model takes for refused may have been skipped instead.
fn may_have_skipped(history: &History, call: &Call) -> bool {
    let mut deliveries = history.deliveries.iter();
    deliveries.any(|delivery| delivery.task.call == *call)
        && history.entities[&call.target.entity].may_skip
}

/// Checks that each committed send arrived in order, and that its callback got its result.
fn check_messages(history: &History, unexplained: &mut Unexplained<'_>) -> Checked {
    let stored = Reply::new("ok", "\"ok\"");
    let mut latest = BTreeMap::new();
    for delivery in &history.deliveries {
        let sender = delivery.task.entity();
        for effect in delivery.effects() {
            let (Effect::Send {
                callback, context, ..
            }
            | Effect::Ask {
                callback, context, ..
            }) = effect
            else {
                continue;
            };
            let callback = Call::new(&sender.kind, &sender.key, callback, context);
            let result = callback_result(history, unexplained, &callback)?;
            let expected = if let Effect::Send { call, .. } = effect {
                if history.is_feed(&call.target.entity) {
                    check_feed_call(history, unexplained, call, result)?;
                    continue;
                }
                let index = explain(unexplained, call)?;
                if latest.insert((sender, &call.target.entity), index) > Some(index) {
                    return violated(
                        "in-order",
                        format!("{call} overtook an earlier send of {sender}"),
                    );
                }
                history.deliveries[index].reply.as_ref()
            } else {
                Some(&stored)
            };
            if result.is_some() {
                check_reply(&callback, result, expected)?;
            }
        }
    }
    Ok(())
}

/// Returns what a callback got, or `None` if the send had no callback.
fn callback_result<'a>(
    history: &'a History,
    unexplained: &mut Unexplained<'_>,
    callback: &Call,
) -> Checked<Option<&'a Reply>> {
    if callback.target.handler.is_empty() {
        return Ok(None);
    }
    match &history.deliveries[explain(unexplained, callback)?]
        .task
        .origin
    {
        Origin::Callback(reply) => Ok(Some(reply)),
        Origin::Client | Origin::Entity | Origin::Timer { .. } => violated(
            "true-reply",
            format!("the callback {callback} got no result"),
        ),
    }
}

/// Checks a call of the feed, and the reply if anybody waited for one.
fn check_feed_call(
    history: &History,
    unexplained: &mut Unexplained<'_>,
    call: &Call,
    reply: Option<&Reply>,
) -> Checked {
    let may_fail = history.may_lose(&call.target.entity);
    if !may_fail {
        explain(unexplained, call)?;
    }
    if reply.is_none_or(|reply| may_fail && !reply.is_ok()) {
        return Ok(());
    }
    check_reply(call, reply, Some(&feed::result(call)))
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
