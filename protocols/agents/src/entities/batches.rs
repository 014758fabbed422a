//! Commits runs that have begun before the calls ahead of them had committed. Only handlers without
//! I/O run so, because such a run may turn out to have seen a state that never was.
//!
//! The *further calls* of a batch follow a call that has a ticket, each on the state that the one
//! before has left. They hold as long as nothing has taken one of them out of the mailbox.
//!
//! An *early run* precedes its call's log entry, so no ticket can protect it. It holds if the call
//! then finds just what the handler has seen, which a hash called the *basis* tells.
//!
//! A run that does not hold is dropped. Its call stays in the mailbox, and runs again.

use super::mailbox::{Call, Caller};
use super::records::Kind;
use super::{Bug, Entities, traces};
use crate::agent::Turn;
use crate::keys::{hash, mix};
use crate::log_rules::LogRules;
use chatroom_entity_protocol::{
    CallEffects, Code, EarlyRun, Effect, Invocation, Lineage, Outcome, Task,
};

/// By how many milliseconds the time that an early run was told may precede its call's admission. A
/// call is held for at most a second, but the clock of a replica may be further behind.
const MAX_LEAD: u64 = 2_000;

impl Entities {
    /// Returns whether the mailbox of `key` is empty.
    pub(crate) fn is_idle(&self, key: &str) -> bool {
        self.records.get(&Kind::Head.key(key)).is_none()
    }

    /// Returns the calls that may run in one batch with the oldest call of a key.
    pub(crate) fn further_tasks<'a>(
        &'a self,
        entity_type: &'a str,
        key: &'a str,
    ) -> impl Iterator<Item = Task<'a>> {
        // A call that has failed runs alone, so that it gets the blame if it fails again.
        let is_stuck = self
            .head(key)
            .is_some_and(|head| head.is_stuck() || head.has_overtaken());
        let calls = self.records.numbered(Kind::Call, key, 0..=u64::MAX);
        calls
            .skip(1)
            .map(|(_, call)| Call::decode(call))
            .take_while(move |call| !is_stuck && may_follow(call))
            .map(move |call| call.task(entity_type, key))
    }

    /// Ends the calls that follow the first of a batch.
    pub(super) fn commit_further<'a>(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        runs: impl Iterator<Item = CallEffects<'a>>,
    ) {
        let ignores_ids = self.injects(Bug::BatchIgnoresCallIds);
        for run in runs {
            let is_next = |call: Call<'_>| (call.id == run.id || ignores_ids) && may_follow(&call);
            // The limits depend on the earlier calls' effects, so no server could check them before.
            if !self.oldest_call(key).is_some_and(is_next)
                || self.check_limits(key, &run.effects).is_err()
            {
                return;
            }
            let call = self.take_call(&Kind::Call.key(key));
            self.end_call(turn, key, Call::decode(&call), &run.effects);
        }
    }

    /// Returns a hash of a client's call, and of all that its handler can see of the entity `key`.
    pub(crate) fn basis(
        &self,
        rules: LogRules,
        epoch: u64,
        key: &str,
        invocation: Invocation<'_>,
        lineage: Lineage<'_>,
    ) -> u64 {
        let trace = Some(lineage.trace).filter(|trace| traces::is_valid(trace));
        let call = [
            invocation.handler,
            invocation.arguments,
            lineage.caller,
            trace.unwrap_or_default(),
        ];
        let basis = call
            .iter()
            .fold(epoch, |sum, text| mix(sum, hash(text.as_bytes())));
        if self.injects(Bug::EarlyResultOnStaleState) {
            return basis;
        }
        let entity = [
            hash(self.state(key).as_bytes()),
            self.last_event(epoch, key),
        ];
        let deleted = self
            .last_deleted_event(key)
            .filter(|_| rules.has_deletions_in_basis());
        entity
            .into_iter()
            .chain(deleted)
            .chain(self.map_versions(key))
            .fold(basis, mix)
    }

    /// Ends the oldest call of `key` with the effects of an early run, if that holds.
    pub(super) fn commit_early(&mut self, turn: &mut Turn<'_>, key: &str, run: EarlyRun<'_>) {
        let (Some(call), Ok(effects)) = (self.oldest_call(key), Effect::parse_all(run.effects))
        else {
            return;
        };
        // The result of a call to a full shard must be checked with its ticket.
        let holds = matches!(call.caller, Caller::Client { uses_reserve, .. } if !uses_reserve)
            && call
                .time
                .checked_sub(run.time)
                .is_some_and(|lead| lead <= MAX_LEAD)
            && run.basis
                == self.basis(
                    turn.rules,
                    turn.epoch,
                    key,
                    call.invocation,
                    call.details.lineage,
                )
            && self.head(key).is_some_and(|head| !head.is_stuck())
            && self.upgrade_error(turn, key, &effects).is_none()
            && self.check_limits(key, &effects).is_ok();
        if holds {
            let call = self.take_call(&Kind::Call.key(key));
            let call = Call {
                id: run.id,
                time: run.time,
                ..Call::decode(&call)
            };
            self.end_call(turn, key, call, &effects);
            self.start_oldest(key);
        }
    }
}

/// Returns whether a call may be a further one of a batch. A cancelled callback keeps its id, so a
/// run for it may have seen the result that it had before.
const fn may_follow(call: &Call<'_>) -> bool {
    let Caller::Callback { result } = call.caller else {
        return true;
    };
    !matches!(result, Outcome::Error(Code::Cancelled, _))
}
