//! Checks the servers' guarantees that span entities and clients, at the end of a run in which
//! every call has arguments of its own.

mod ahead;
mod background_tasks;
mod lineage;
mod posts;
mod reads;
mod timers;
mod tolerance;

use super::exerciser::PEEK;
use super::extras::is_progress;
use super::quota::{EVENT_OVERHEAD, Quota};
use crate::effect::{Effect, PendingRequest};
use crate::feed;
use crate::grid::HISTORY;
use crate::history::{DeadLetter, Delivery, Entity, History};
use crate::message::{Address, Call, Origin, Reply};
use crate::{Checked, violated};
use chatroom_machine::Instant;
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::Cause;
use std::collections::{BTreeMap, BTreeSet};
use tolerance::Tolerance;

const FULL_ATTEMPT: Cause = Cause::new("one attempt of a call got `full`, and another took effect");
const EVICTED: Cause = Cause::new("a half-full shard evicted a dead letter for a newer one");
const SLOW_SUBSCRIBER: Cause = Cause::new("a subscriber fell behind the retained events");

/// The index of each delivery whose cause has not been found yet.
type Unexplained<'a> = BTreeMap<&'a Call, usize>;

pub(super) struct Oracle {
    retained_bytes: usize,
    /// Whether the plan leaves room for all events.
    retains_all: bool,
    tolerance: Tolerance,
    quota: Quota,
    pub(super) counts: Sometimes,
}

impl Oracle {
    pub(super) fn new(plan: &Plan) -> Result<Self, PlanError> {
        Ok(Self {
            retained_bytes: HISTORY.get(plan)? as usize,
            retains_all: !plan.notes.contains_key(HISTORY.name),
            tolerance: Tolerance::new(plan),
            quota: Quota::new(plan)?,
            counts: Sometimes::new(),
        })
    }

    pub(super) fn awaits_dead_letter(&self, history: &History) -> bool {
        background_tasks::all(history, self.tolerance)
            .any(|background_task| background_task.lacks_dead_letter())
    }

    pub(super) fn check(&mut self, history: &History) -> Checked {
        let mut unexplained = Unexplained::new();
        for (index, delivery) in history.deliveries.iter().enumerate() {
            let call = &delivery.task.call;
            let is_void = delivery.has_code("full") || delivery.is_superseded;
            if is_void || history.may_lose(&call.target.entity) {
                continue;
            }
            let is_tagged = delivery.timer.is_some() || delivery.task.pending_request.is_some();
            if !is_tagged && unexplained.insert(call, index).is_some() {
                return violated("exactly-once", format!("{call} took effect twice"));
            }
            if delivery.runs.iter().filter(|run| run.may_commit()).count() > 1 {
                self.counts.hit("two results of a call raced");
            }
        }
        ahead::check(history, &mut self.counts)?;
        timers::check(history, self.tolerance, &mut self.counts)?;
        posts::check(history, self.tolerance, &mut self.counts)?;
        background_tasks::check(history, self.tolerance, &mut self.counts)?;
        self.check_requests(history, &mut unexplained)?;
        check_messages(history, &mut unexplained)?;
        if let Some(call) = unexplained.keys().next() {
            return violated(
                "atomic",
                format!("{call} ran, but no accepted request or committed run made that call"),
            );
        }
        self.check_events(history)?;
        self.check_dead_letters(history)?;
        reads::check(history, self.retains_all, &mut self.counts)?;
        lineage::check(history)
    }

    fn excuse(&mut self, property: &'static str, cause: Cause, history: &History) {
        self.counts
            .excuse(property, cause, Instant::from_micros(history.now));
    }

    fn check_requests(&mut self, history: &History, unexplained: &mut Unexplained<'_>) -> Checked {
        for request in &history.requests {
            let reply = request.reply.as_ref();
            let call = &request.made.call;
            let entity = &call.target.entity;
            let code = reply.map_or("", |reply| &reply.code);
            if history.is_feed(entity) && code == "not-found" {
                if unexplained.contains_key(call) {
                    return violated("true-reply", format!("{call} ran, but got `not-found`"));
                }
            } else if history.is_feed(entity) && !(code == "full" && history.fills_a_disk) {
                check_feed_call(history, unexplained, call, reply)?;
            } else if code == "full" && history.may_be_full {
                let stores_nothing = matches!(&*call.target.handler, "read" | "delete" | PEEK);
                if stores_nothing && !history.fills_a_disk {
                    return violated("quota", format!("{call} got `full`, but stores nothing"));
                }
                self.counts.hit("refused a call at the quota");
                // A full disk discards even a result that only returns, and the state can't show that.
                let only_returns = |index: &usize| {
                    let effects = history.deliveries[*index].effects();
                    history.is_feed(entity) || matches!(effects, [Effect::Return(_)])
                };
                if history.fills_a_disk && unexplained.get(call).is_some_and(only_returns) {
                    unexplained.remove(call);
                } else if request.attempts > 1 && unexplained.remove(call).is_some() {
                    self.excuse("true-reply", FULL_ATTEMPT, history);
                }
            } else if code == "failed"
                && !unexplained.contains_key(call)
                && may_have_skipped(history, call)
            {
                self.counts.hit("skipped a call");
            } else if !unexplained.contains_key(call)
                && ahead::explains(history, request, &mut self.counts)?
            {
                // It has ended without a delivery.
            } else if call.target.handler == PEEK && code == "ok" {
                // It may have run without the log, so its reply is checked among the reads.
                unexplained.remove(call);
            } else {
                let delivery = &history.deliveries[explain(unexplained, call)?];
                check_reply(call, reply, delivery.reply.as_ref())?;
            }
        }
        Ok(())
    }

    /// Checks that each call whose error reached nobody is listed once, and no other.
    fn check_dead_letters(&mut self, history: &History) -> Checked {
        let effects = history.deliveries.iter().flat_map(Delivery::effects);
        let mut one_way = BTreeSet::new();
        for effect in effects {
            if let Effect::Send { call, callback, .. }
            | Effect::PendingRequest(PendingRequest { call, callback, .. }) = effect
                && callback.is_empty()
            {
                one_way.insert(call);
            }
        }
        let mut expected = Vec::new();
        let mut deferred = BTreeSet::new();
        for (index, delivery) in history.deliveries.iter().enumerate() {
            let call = &delivery.task.call;
            let origin = match delivery.task.origin {
                Origin::Entity if one_way.contains(call) => "entity",
                Origin::Timer { .. } => "timer",
                Origin::Callback(_) => "callback",
                Origin::Client | Origin::Entity | Origin::Query | Origin::BackgroundTask(_) => {
                    continue;
                }
            };
            if let Some(reply) = history.error_of(index) {
                expected.push(DeadLetter {
                    origin: origin.into(),
                    call: call.clone(),
                    code: reply.code.clone(),
                });
                if delivery.effects().contains(&Effect::Defer) {
                    deferred.insert(call);
                }
            }
        }
        let letters = || {
            let entities = history.entities.values();
            entities.flat_map(|entity| entity.dead_letters.iter().flatten())
        };
        let mut is_listed = vec![false; expected.len()];
        for letter in letters().filter(|letter| letter.origin != "task") {
            let is_it = |index: &usize| !is_listed[*index] && expected[*index] == *letter;
            let Some(index) = (0..expected.len()).rfind(is_it) else {
                return violated(
                    "dead-letters",
                    format!("{letter:?} is listed twice, or did not fail so with nobody listening"),
                );
            };
            is_listed[index] = true;
            self.counts.hit("kept a dead letter");
        }
        let mut with_older_letter = BTreeSet::new();
        for (DeadLetter { call, code, .. }, is_listed) in expected.iter().zip(is_listed) {
            let entity = &call.target.entity;
            if is_listed {
                // A call that has deferred its reply may have failed after later calls.
                with_older_letter.extend((!deferred.contains(call)).then_some(entity));
                continue;
            }
            // A new letter evicts the oldest ones of a key, and only in a shard that is half full.
            let may_be_evicted = self.quota.may_have_been_half_full(history, &entity.kind)
                && !with_older_letter.contains(entity)
                && letters().any(|newer| newer.call.target.entity.kind == entity.kind);
            if !may_be_evicted {
                return violated(
                    "dead-letters",
                    format!("{call} got `{code}` with nobody listening, and is no dead letter"),
                );
            }
            self.excuse("dead-letters", EVICTED, history);
        }
        Ok(())
    }

    fn check_events(&mut self, history: &History) -> Checked {
        for (address, entity) in &history.entities {
            check_progress(history, address, entity)?;
            let own = entity
                .received
                .iter()
                .filter(|(_, event)| !is_progress(event));
            for (number, event) in own {
                let earlier = entity.received.range(..number);
                let of_background_tasks = earlier.filter(|(_, event)| is_progress(event)).count();
                let published = entity.events.get(number - 1 - of_background_tasks);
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
            self.excuse("no-gap", SLOW_SUBSCRIBER, history);
        }
        Ok(())
    }
}

/// Checks that the events of an entity's background tasks have arrived once, and those of an
/// attempt in order.
fn check_progress(history: &History, address: &Address, entity: &Entity) -> Checked {
    let mut rest: Vec<_> = entity
        .received
        .values()
        .filter(|event| is_progress(event))
        .collect();
    for attempt in &history.attempts {
        let starter = history
            .starter(attempt)
            .map(|call| &history.deliveries[call].task);
        if starter.is_none_or(|starter| starter.entity() != address) {
            continue;
        }
        let arrived: Vec<_> = rest
            .extract_if(.., |event| attempt.events.contains(event))
            .collect();
        if !arrived
            .iter()
            .copied()
            .eq(attempt.events.iter().take(arrived.len()))
        {
            let text = format!(
                "{attempt} emitted {:?}, but {arrived:?} arrived",
                attempt.events
            );
            return violated("no-gap", text);
        }
    }
    rest.first().map_or(Ok(()), |event| {
        violated(
            "no-gap",
            format!("{address} has the event {event}, which none of its jobs emitted"),
        )
    })
}

/// Returns whether a client's call that the model takes for refused may have been skipped instead.
fn may_have_skipped(history: &History, call: &Call) -> bool {
    let delivered = history.deliveries.iter().map(|delivery| &delivery.task);
    let mut tasks = delivered.chain(history.ahead.iter().map(|ahead| &ahead.task));
    tasks.any(|task| task.call == *call) && history.entities[&call.target.entity].may_skip
}

/// Checks that each committed send arrived in order, and that its callback got its result.
fn check_messages(history: &History, unexplained: &mut Unexplained<'_>) -> Checked {
    let stored = Reply::new("ok", "\"ok\"");
    let mut latest = BTreeMap::new();
    for commit in &history.commits {
        let delivery = &history.deliveries[*commit];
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
        Origin::Client
        | Origin::Entity
        | Origin::Timer { .. }
        | Origin::Query
        | Origin::BackgroundTask(_) => violated(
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
