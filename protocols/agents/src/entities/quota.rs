//! What a full shard still does. It refuses growth, but serves reads, deletions and the results
//! that drain it.
//!
//! Only its result shows whether a call grows the shard. So a full shard admits clients' calls, and
//! the server that runs a handler checks the result before it logs it. The calls themselves, and
//! the results that are kept for their retries, come out of a bounded *reserve*.

use super::buckets::ENTITY_BUCKETS;
use super::mailbox::{AttemptFailure, Call, Caller};
use super::ports::{OnReply, Port};
use super::records::{Counter, Kind, number_of};
use super::sizes::{OVERHEAD, size_of_call, size_of_text};
use super::{Bug, Entities};
use crate::agent::Turn;
use crate::bounds::Backpressure;
use crate::types::Store;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::job_messages::News;
use chatroom_entity_protocol::limits::MAX_MAILBOX;
use chatroom_entity_protocol::{Code, Effect, Failure};

/// The multiples of its quota up to which a shard lets each kind of work grow it. Clients' calls to a
/// full shard stop first, so that earlier ones, timers and deletions have room to finish. Calls
/// between entities stop last, because they drain the mailboxes that [`MESSAGE_LIMIT`] has let fill.
const NEW_WORK_LIMIT: usize = 1;
const ACCEPTED_LIMIT: usize = 2;
const CALL_LIMIT: usize = 3;
/// The multiple of its quota at which a shard leaves incoming messages with their senders.
pub(crate) const MESSAGE_LIMIT: usize = 2;
/// The smallest reserve of a bucket in bytes, which holds a few of the largest results.
const MIN_RESERVE: usize = 1 << 20;
const MIN_KEYED_RESERVE: usize = 64 << 10;

/// By how much a result would grow its shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Growth {
    pub(crate) bytes: usize,
    /// The multiple of the quota up to which the shard has room for it.
    pub(crate) limit: usize,
    /// If it sends messages, how full the shard's outboxes must be to hold it off.
    pub(crate) held_at: Option<Backpressure>,
}

/// Who has made a call, which decides what happens if its result finds no room on the disks.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Claim {
    /// A client that waits for the result, and can be refused.
    Waiting,
    /// A client that was told that the call is accepted.
    Submitted,
    /// A timer, an entity or an agent.
    Internal,
}

/// Returns the error or the reason to wait for a shard without room.
pub(crate) fn no_room(used: usize, quota: usize) -> String {
    format!(
        "the shard holds {used} bytes, and its quota is {quota}: raise the agent's `attrs.quota` with `chatroom grid apply`, or make room. States, calls, dead letters, events and results with idempotency keys count"
    )
}

/// What the caller of a call means for its growth.
struct Allowance {
    /// The bytes that the end of the call frees.
    freed: usize,
    /// Whether its result takes room.
    keeps_result: bool,
    limit: usize,
    /// These are in the same order as the limits.
    held_at: Backpressure,
}

impl Entities {
    pub(super) fn is_full(&self, turn: &Turn<'_>) -> bool {
        turn.used_by_others + self.used() >= Store::quota(turn.attributes)
    }

    /// Returns whether the reserve takes a result that is to be kept under the key `record`. Those
    /// with idempotency keys pile up for a day, so they get only a part, and lock no call out.
    pub(super) fn has_reserve_for(&self, record: &[u8], quota: usize) -> bool {
        let part = MIN_KEYED_RESERVE.max(quota / usize::from(ENTITY_BUCKETS) / 2);
        !Kind::Idempotent.is_kind_of(record) || self.records.counter(Counter::Reserve) < part
    }

    /// Checks that a client's new call may join the mailbox of `key`.
    pub(super) fn check_room(&self, turn: &Turn<'_>, key: &str) -> Result<(), Failure> {
        let quota = Store::quota(turn.attributes);
        let mut reserve = MIN_RESERVE.max(quota / usize::from(ENTITY_BUCKETS));
        if self.injects(Bug::FullRefusesReads) {
            reserve = 0;
        }
        let has_reserve =
            || turn.rules.has_quota_reserve() && self.records.counter(Counter::Reserve) < reserve;
        let calls = self.mailbox_len(key);
        let reason = if self.is_full(turn) && !has_reserve() {
            no_room(turn.used_by_others + self.used(), quota)
        } else if calls >= MAX_MAILBOX {
            format!(
                "{calls} calls already wait for the key {key:?}: expected fewer than {MAX_MAILBOX}"
            )
        } else {
            return Ok(());
        };
        Err(Failure::new(Code::Full, reason))
    }

    /// Checks that the result of a submitted call can be kept under the key `record`, even if it is
    /// only that the call has found no room.
    pub(super) fn check_room_for_result(
        &self,
        turn: &Turn<'_>,
        record: &[u8],
    ) -> Result<(), Failure> {
        let quota = Store::quota(turn.attributes);
        if self.is_full(turn) && !self.has_reserve_for(record, quota) {
            let reason = no_room(turn.used_by_others + self.used(), quota);
            return Err(Failure::new(Code::Full, reason));
        }
        Ok(())
    }

    /// Returns whether the bucket takes a message beyond [`MESSAGE_LIMIT`]. Pending requests hold
    /// their room until their results come, so a shard that they have filled could not drain
    /// without those. A result that is larger than what it frees waits until the earlier calls have
    /// run.
    pub(crate) fn is_drained_by(&self, port: &str, message: &[u8]) -> bool {
        let OnReply::PendingRequest(key, receipt) = Port::parse(port).on_reply else {
            return false;
        };
        let Some(request) = self
            .records
            .get(&Kind::PendingRequest.numbered(key, receipt.number))
        else {
            // It is dropped, and must not hold up the results behind it.
            return true;
        };
        !matches!(News::parse(message), Some(News::Events(_)))
            && (message.len() <= request.len() || self.count_calls() == 0)
    }

    fn allowance(&self, call: &Call<'_>, deletes: bool, quota: usize) -> Option<Allowance> {
        let size = size_of_call(call.invocation);
        let between_entities = |freed| Allowance {
            freed,
            keeps_result: call.caller.listens(),
            limit: CALL_LIMIT,
            held_at: Backpressure::Timers,
        };
        Some(match call.caller {
            Caller::Client {
                record,
                uses_reserve,
            } => Allowance {
                freed: 0,
                keeps_result: !self.has_reserve_for(record, quota),
                limit: if uses_reserve && !deletes {
                    NEW_WORK_LIMIT
                } else {
                    ACCEPTED_LIMIT
                },
                held_at: Backpressure::Clients,
            },
            Caller::Timer { .. } if self.injects(Bug::TimersIgnoreQuota) => {
                return None;
            }
            Caller::Timer { record } => Allowance {
                // A schedule makes its call again.
                freed: if self.is_schedule(record) { 0 } else { size },
                keeps_result: false,
                limit: ACCEPTED_LIMIT,
                held_at: Backpressure::Agents,
            },
            Caller::Entity(_) => between_entities(size),
            Caller::Callback { result } => between_entities(size + result.size()),
        })
    }

    /// Returns the growth that `effects` of the oldest call of `key` would cause, if any.
    pub(crate) fn growth(&self, key: &str, effects: &[Effect<'_>], quota: usize) -> Option<Growth> {
        let call = self.oldest_call(key)?;
        let deletes = effects.contains(&Effect::Delete);
        let allowance = self.allowance(&call, deletes, quota)?;
        let old_state = self.state(key);
        let mut new_state = old_state;
        let (mut added, mut freed) = self.item_growth(key, effects);
        freed += allowance.freed + old_state.len();
        let mut sends = false;
        for effect in effects {
            match *effect {
                Effect::State(state) => new_state = state,
                Effect::Return(result) if allowance.keeps_result => added += result.size(),
                Effect::Return(_) | Effect::Delete | Effect::Trace(_) => {}
                Effect::Defer if call.caller.listens() => added += OVERHEAD,
                Effect::Defer => added += size_of_call(call.invocation),
                Effect::Reply { result, .. } => added += result.size(),
                Effect::Send {
                    invocation,
                    callback,
                    ..
                } => {
                    added += size_of_call(invocation) + callback.map_or(0, size_of_call);
                    sends = true;
                }
                Effect::Ask {
                    message, callback, ..
                } => {
                    added += size_of_text(message) + callback.map_or(0, size_of_call);
                    sends = true;
                }
                Effect::Post {
                    name,
                    invocation,
                    callback,
                    ..
                }
                | Effect::Start {
                    name,
                    invocation,
                    callback,
                    ..
                } => {
                    added += size_of_call(invocation) + callback.map_or(0, size_of_call);
                    freed += self.pending_timer(key, name).map_or(0, size_of_call);
                    sends = true;
                }
                Effect::Timer {
                    name, invocation, ..
                }
                | Effect::At {
                    name, invocation, ..
                }
                | Effect::Every {
                    name, invocation, ..
                } => {
                    added += size_of_call(invocation);
                    freed += self.pending_timer(key, name).map_or(0, size_of_call);
                }
                Effect::Cancel(name) => {
                    freed += self.pending_timer(key, name).map_or(0, size_of_call);
                }
                Effect::Event(event) => added += size_of_text(event),
                Effect::Put { .. } | Effect::Remove { .. } | Effect::Clear(_) => {}
            }
        }
        if !deletes {
            added += new_state.len();
        }
        (added > freed).then(|| Growth {
            bytes: added - freed,
            limit: allowance.limit,
            held_at: sends.then_some(allowance.held_at),
        })
    }

    /// Returns who has made the oldest call of `key`.
    pub(crate) fn claim(&self, key: &str) -> Claim {
        match self.oldest_call(key).map(|call| call.caller) {
            Some(Caller::Client { record, .. }) if self.is_submitted(record) => Claim::Submitted,
            Some(Caller::Client { .. }) => Claim::Waiting,
            Some(Caller::Timer { .. } | Caller::Entity(_) | Caller::Callback { .. }) | None => {
                Claim::Internal
            }
        }
    }

    /// Returns `growth` with the limits of a call between entities, if the oldest call of `key` is
    /// a timer that holds one up. Without this priority inheritance, the calls behind a timer could
    /// take the room that it waits for.
    pub(crate) fn inherit_limits(&self, key: &str, growth: Growth) -> Option<Growth> {
        if self.injects(Bug::TimerBlocksDrain) {
            return None;
        }
        let mut callers = self
            .records
            .numbered(Kind::Call, key, 0..=u64::MAX)
            .map(|(_, call)| Call::decode(call).caller);
        let inherits = matches!(callers.next(), Some(Caller::Timer { .. }))
            && callers.any(|caller| matches!(caller, Caller::Entity(_) | Caller::Callback { .. }));
        inherits.then_some(Growth {
            limit: CALL_LIMIT,
            held_at: growth.held_at.and(Some(Backpressure::Timers)),
            ..growth
        })
    }

    /// Handles the report that the shard has no room for the result of the oldest call of `key`.
    /// A client is refused. Any other call waits, but lets clients pass, who may make room.
    pub(super) fn hold_off(&mut self, turn: &mut Turn<'_>, key: &str, reason: &str) {
        let Some((number, call)) = self.first_client_call(key) else {
            return self.back_off(turn, key, AttemptFailure::Postponed, reason);
        };
        let oldest = self.records.first(&Kind::Call.key(key));
        let oldest = number_of(oldest.expect("a head has a call").key);
        let record = Kind::Call.numbered(key, number);
        if number > oldest {
            self.records.remove(&record);
            self.records
                .put(&Kind::Call.numbered(key, oldest - 1), &call);
        } else if let Caller::Client { record: kept, .. } = Call::decode(&call).caller {
            self.take_call(&record);
            self.refuse_client(turn, kept, &Failure::new(Code::Full, reason));
        }
        self.start_oldest(key);
    }

    /// Returns the number and the encoding of the oldest call that a client has made to `key`.
    fn first_client_call(&self, key: &str) -> Option<(u64, Vec<u8>)> {
        self.records
            .numbered(Kind::Call, key, 0..=u64::MAX)
            // No client's call is admitted further back.
            .take(MAX_MAILBOX)
            .find(|(_, call)| matches!(Call::decode(call).caller, Caller::Client { .. }))
            .map(|(number, call)| (number, call.into()))
    }
}
