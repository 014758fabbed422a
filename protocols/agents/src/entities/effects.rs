//! Commits the effects of a handler: all of them, or none if one is invalid.

use super::dead_letters::Work;
use super::mailbox::{AttemptFailure, Call, Caller};
use super::records::Kind;
use super::request_record::{History, PendingRequest, Target};
use super::timers::{Timer, timer_deadline};
use super::traces::passed_on;
use super::{Bug, Entities};
use crate::agent::Turn;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use chatroom_entity_protocol::dates::UNNAMED;
use chatroom_entity_protocol::job::JOB_TYPE_PREFIX;
use chatroom_entity_protocol::limits::MAX_PENDING;
use chatroom_entity_protocol::{AgentCall, CallEffects, Code, Effect, Failure, Outcome};

impl Entities {
    /// Ends the oldest call of `key` with these encoded effects, and any further calls of its batch.
    /// Then starts the next one.
    pub(super) fn commit(&mut self, turn: &mut Turn<'_>, key: &str, effects: &str) {
        let mut runs = CallEffects::parse_each(effects);
        match runs.next().expect("there is a first call") {
            Ok(first) => {
                if let Some(reason) = self.upgrade_error(turn, key, &first.effects) {
                    return self.back_off(turn, key, AttemptFailure::Postponed, reason);
                }
                let call = self.take_call(&Kind::Call.key(key));
                self.end_call(turn, key, Call::decode(&call), &first.effects);
                self.commit_further(turn, key, runs.flatten());
                self.start_oldest(key);
            }
            Err(failure) => self.fail_oldest(turn, key, failure.code, &failure.plain_reason()),
        }
    }

    pub(super) fn fail_oldest(&mut self, turn: &mut Turn<'_>, key: &str, code: Code, reason: &str) {
        let call = self.take_call(&Kind::Call.key(key));
        self.finish(turn, key, Call::decode(&call), Outcome::Error(code, reason));
        self.start_oldest(key);
    }

    /// Ends a call that was taken from its mailbox.
    pub(super) fn end_call(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        call: Call<'_>,
        effects: &[Effect<'_>],
    ) {
        if let [Effect::Return(result)] = effects {
            self.finish(turn, key, call, *result);
        } else {
            self.apply(turn, key, &call, effects);
        }
    }

    /// Ends a call that has no effect beside its result, as any that fails.
    pub(super) fn finish(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        call: Call<'_>,
        result: Outcome<'_>,
    ) {
        if call.caller.listens() || matches!(result, Outcome::Ok(_)) {
            self.answer(turn, &call.caller, result);
        } else {
            if let Caller::Timer { record } = call.caller
                && self.injects(Bug::FailureEndsSchedule)
            {
                self.cancel_timer(record);
            }
            self.keep_dead_letter(turn, key, Work::Call(call), result);
        }
    }

    /// Checks the numbers of maps, timers and deferred replies that the oldest call of `key` would leave
    /// with these effects. Only that call can change them, so this may precede the log.
    pub(crate) fn check_limits(&self, key: &str, effects: &[Effect<'_>]) -> Result<(), Failure> {
        self.check_maps(key, effects)?;
        let grows = effects.iter().any(|effect| {
            matches!(
                effect,
                Effect::Timer { .. } | Effect::At { .. } | Effect::Every { .. } | Effect::Defer
            )
        });
        if !grows {
            return Ok(());
        }
        let Some(call) = self.oldest_call(key) else {
            return Ok(());
        };
        // Whether each record that the call touches exists after it.
        let mut touched = BTreeMap::new();
        if let Caller::Timer { record } = call.caller
            && !self.is_schedule(record)
        {
            touched.insert(record.to_vec(), false);
        }
        touched.extend(effects.iter().filter_map(|effect| match effect {
            Effect::Timer { name, .. } | Effect::At { name, .. } | Effect::Every { name, .. } => {
                Some((Kind::Timer.with(key, name), true))
            }
            Effect::Cancel(name) => Some((Kind::Timer.with(key, name), false)),
            Effect::Post { name, .. } | Effect::Start { name, .. } => {
                let record = Kind::Timer.with(key, name);
                (!self.is_unnamed(&record)).then_some((record, false))
            }
            Effect::Defer => Some((Kind::Deferred.with(key, call.id), true)),
            Effect::Reply { id, .. } => Some((Kind::Deferred.with(key, id), false)),
            Effect::Return(_)
            | Effect::State(_)
            | Effect::Delete
            | Effect::Send { .. }
            | Effect::Ask { .. }
            | Effect::Event(_)
            | Effect::Trace(_)
            | Effect::Put { .. }
            | Effect::Remove { .. }
            | Effect::Clear(_) => None,
        }));
        for (what, kind) in [
            ("timers", Kind::Timer),
            ("deferred replies", Kind::Deferred),
        ] {
            let mut count = self.records.count(kind.key(key));
            for (record, exists) in touched.iter().filter(|(record, _)| kind.is_kind_of(record)) {
                count += usize::from(*exists);
                count -= usize::from(self.records.get(record).is_some());
            }
            if count > MAX_PENDING {
                let reason =
                    format!("the entity would have {count} {what}: expected at most {MAX_PENDING}");
                return Err(Failure::new(Code::Full, reason));
            }
        }
        Ok(())
    }

    fn apply(&mut self, turn: &mut Turn<'_>, key: &str, call: &Call<'_>, effects: &[Effect<'_>]) {
        // This comes first, because the handler may also have replied to the call that it deferred.
        if effects.iter().any(|effect| matches!(effect, Effect::Defer)) {
            self.defer(turn, key, call);
        }
        let mut events = Vec::new();
        let mut is_deleted = false;
        let mut earlier_timers = 0;
        let mut starts = 0;
        let mut lineage = call.details.lineage;
        let trace;
        let begins_no_work = effects.iter().all(|effect| {
            matches!(
                effect,
                Effect::Return(_) | Effect::State(_) | Effect::Put { .. }
            )
        });
        if turn.rules.has_call_details() && !begins_no_work {
            trace = passed_on(call.id, lineage.trace, effects);
            lineage.trace = &trace;
        }
        if self.injects(Bug::CallerNotInherited) {
            lineage.caller = "";
        }
        for (index, effect) in effects.iter().enumerate() {
            let is_unnamed = turn.rules.has_unnamed_schedules()
                && effects[..index].ends_with(&[Effect::Cancel(UNNAMED)]);
            self.free_name(turn, key, effect, is_unnamed);
            match *effect {
                Effect::Return(result) => self.answer(turn, &call.caller, result),
                Effect::Defer | Effect::Cancel(_) | Effect::Trace(_) => {}
                Effect::Reply { id, result } => {
                    self.answer_deferred(turn, &Kind::Deferred.with(key, id), result);
                    self.finish_unheard(turn, key, &Kind::Unheard.with(key, id), result);
                }
                Effect::State(state) => self.set_state(key, state),
                Effect::Delete => is_deleted = true,
                Effect::Send {
                    route,
                    key: receiver,
                    invocation,
                    callback,
                } => {
                    let call = AgentCall {
                        key: receiver,
                        invocation,
                        wants_reply: callback.is_some(),
                        lineage,
                    };
                    self.send(turn, key, route, call, callback);
                }
                Effect::Ask {
                    route,
                    message,
                    callback,
                } => self.ask(turn, key, route, message, callback, lineage),
                Effect::Timer {
                    name,
                    millis,
                    invocation,
                } => {
                    let due = timer_deadline(turn, millis, earlier_timers);
                    let timer = Timer::new(invocation, lineage, None);
                    self.store_timer(&Kind::Timer.with(key, name), &timer, due);
                    earlier_timers += 1;
                }
                Effect::Event(event) => events.push(event),
                Effect::At {
                    name,
                    date,
                    invocation,
                } => {
                    self.set_dated(
                        &Kind::Timer.with(key, name),
                        date,
                        None,
                        invocation,
                        lineage,
                    );
                }
                Effect::Every {
                    name,
                    schedule,
                    invocation,
                } => {
                    let record = Kind::Timer.with(key, name);
                    if !self.repeats(&record, schedule, invocation) {
                        self.set_dated(&record, schedule.from, Some(schedule), invocation, lineage);
                    }
                    self.set_unnamed(&record, is_unnamed);
                }
                Effect::Post {
                    name,
                    delay,
                    timeout,
                    route,
                    key: receiver,
                    invocation,
                    callback,
                } => {
                    let target = Target::Entity {
                        key: receiver,
                        timeout,
                    };
                    let history = History::default();
                    let request = PendingRequest {
                        name,
                        route,
                        target,
                        invocation,
                        callback,
                        lineage,
                        history,
                    };
                    self.begin_request(turn, key, delay, request);
                }
                Effect::Start {
                    name,
                    delay,
                    policy,
                    invocation,
                    callback,
                } => {
                    starts += 1;
                    let id = &format!("{}.{starts}", call.id);
                    let route = &[JOB_TYPE_PREFIX, invocation.handler].concat();
                    let target = Target::BackgroundTask { id, policy };
                    let history = History::default();
                    let request = PendingRequest {
                        name,
                        route,
                        target,
                        invocation,
                        callback,
                        lineage,
                        history,
                    };
                    self.begin_request(turn, key, delay, request);
                }
                Effect::Put {
                    map,
                    key: item,
                    value,
                } => self.set_item(key, map, item, Some(value)),
                Effect::Remove { map, key: item } => self.set_item(key, map, item, None),
                Effect::Clear(map) => self.clear_map(turn, key, map),
            }
        }
        if !events.is_empty() {
            self.publish(turn, key, &events);
        }
        if is_deleted {
            self.delete(turn, key, "the entity deleted itself before it replied");
        }
    }

    /// Cancels what an effect replaces. The application has not chosen the name of an unnamed
    /// schedule, so that and a pending request don't replace each other.
    fn free_name(&mut self, turn: &mut Turn<'_>, key: &str, effect: &Effect<'_>, is_unnamed: bool) {
        let timer = |name: &str| Kind::Timer.with(key, name);
        match *effect {
            Effect::Every {
                name,
                schedule,
                invocation,
            } if self.repeats(&timer(name), schedule, invocation) => {}
            Effect::Every { name, .. } if is_unnamed => self.cancel_timer(&timer(name)),
            Effect::Post { name, .. } | Effect::Start { name, .. }
                if self.is_unnamed(&timer(name)) =>
            {
                self.cancel_request(turn, key, name);
            }
            // This may be meant, as to pause the schedule.
            Effect::Timer { name, .. } | Effect::At { name, .. }
                if self.is_unnamed(&timer(name)) =>
            {
                turn.warning = Some(format!(
                    "the timer {name:?} of the key {key:?} has ended the schedule of the handler {name}: expected another name, or a `cancel` first"
                ));
                self.cancel(turn, key, name);
            }
            Effect::Cancel(name)
            | Effect::Timer { name, .. }
            | Effect::At { name, .. }
            | Effect::Every { name, .. }
            | Effect::Post { name, .. }
            | Effect::Start { name, .. } => self.cancel(turn, key, name),
            Effect::Return(_)
            | Effect::Defer
            | Effect::Reply { .. }
            | Effect::State(_)
            | Effect::Delete
            | Effect::Send { .. }
            | Effect::Ask { .. }
            | Effect::Event(_)
            | Effect::Put { .. }
            | Effect::Remove { .. }
            | Effect::Clear(_)
            | Effect::Trace(_) => {}
        }
    }

    pub(super) fn answer(&mut self, turn: &mut Turn<'_>, caller: &Caller<'_>, result: Outcome<'_>) {
        match caller {
            Caller::Client { record, .. } => self.answer_client(turn, record, result),
            Caller::Entity(Some(address)) => turn.answer(address, result.encode()),
            Caller::Entity(None) | Caller::Timer { .. } | Caller::Callback { .. } => {}
        }
    }

    fn defer(&mut self, turn: &Turn<'_>, key: &str, call: &Call<'_>) {
        if call.caller.listens() {
            let mut caller = Vec::new();
            call.caller.write(&mut caller);
            self.records
                .put(&Kind::Deferred.with(key, call.id), &caller);
        } else if turn.rules.has_dead_letters() {
            // Nobody misses a reply to these, so a handler may never send one, and must not fail.
            if self.records.count(Kind::Unheard.key(key)) >= MAX_PENDING {
                self.records.pop_first(&Kind::Unheard.key(key));
            }
            self.records
                .put(&Kind::Unheard.with(key, call.id), &call.encode());
        }
    }

    /// Ends a deferred call whose result nobody receives, if there is one under the key `record`.
    fn finish_unheard(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        record: &[u8],
        result: Outcome<'_>,
    ) {
        if let Some(call) = self.records.get(record).map(Vec::from) {
            self.records.remove(record);
            self.finish(turn, key, Call::decode(&call), result);
        }
    }

    fn answer_deferred(&mut self, turn: &mut Turn<'_>, record: &[u8], result: Outcome<'_>) {
        if let Some(caller) = self.records.get(record).map(Vec::from) {
            self.records.remove(record);
            let caller = Caller::read(&mut &*caller).expect("the caller was encoded here");
            self.answer(turn, &caller, result);
        }
    }

    /// Deletes an entity. Its deferred calls fail with `reason`.
    pub(super) fn delete(&mut self, turn: &mut Turn<'_>, key: &str, reason: &str) {
        self.set_state(key, "");
        self.clear_maps(turn, key);
        while let Some(timer) = self.records.first(&Kind::Timer.key(key)) {
            self.cancel_timer(&Vec::from(timer.key));
        }
        let result = Outcome::Error(Code::Failed, reason);
        while let Some(deferred) = self.records.first(&Kind::Deferred.key(key)) {
            self.answer_deferred(turn, &Vec::from(deferred.key), result);
        }
        while let Some(unheard) = self.records.first(&Kind::Unheard.key(key)) {
            self.finish_unheard(turn, key, &Vec::from(unheard.key), result);
        }
        self.orphan_requests(key);
        self.close_stream(turn, key);
    }
}
