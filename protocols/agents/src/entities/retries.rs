//! Admits the calls of clients, and keeps their results so that a retry takes no further effect.
//!
//! A client numbers its calls, and says with each which is the oldest that it may still repeat.
//! Older results are then dropped, and a late copy of such a call is refused. An application's
//! idempotency key is treated as a client with a single call.

use super::mailbox::Caller;
use super::records::{Kind, number_of};
use super::syntax::{ClientCall, Failure, Fields};
use super::timers::coarse_deadline;
use super::{Bug, Entities};
use crate::agent::{Address, Turn};
use crate::codec::{Read, Write};
use crate::keys::{hash, mix};
use crate::types::Store;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::Duration;

/// The number of calls in a mailbox at which those of clients are refused.
const MAX_MAILBOX: usize = 1_024;
/// How many attempts of one call wait for its result. A further one replaces the oldest, whose
/// server then tells its client to ask again.
const MAX_WAITERS: usize = 16;
const HOUR: Duration = Duration::from_millis(3_600_000);
/// How long a client's results are kept after its last attempt, at least.
const RETENTION: Duration = HOUR.times(24);

/// What is known of a client's call.
struct Outcome {
    /// A hash of the call, which reveals an idempotency key that is reused for another call.
    fingerprint: u64,
    /// Empty until the call has ended.
    result: String,
    waiters: Vec<Address>,
}

impl Outcome {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.result.len() + 32);
        out.checksum(self.fingerprint);
        out.bytes(self.result.as_bytes());
        out.list(&self.waiters, |out, waiter| waiter.write(out));
        out
    }

    fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            fingerprint: from.checksum()?,
            result: from.text()?.into(),
            waiters: from.list(Address::read)?,
        })
    }
}

impl Entities {
    /// Adds a client's call to its mailbox, or attaches a retry to the first attempt.
    pub(super) fn admit_call(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        fields: Fields<'_>,
    ) -> Result<(), Failure> {
        let ClientCall {
            invocation,
            client,
            number,
            oldest,
        } = ClientCall::parse(fields)?;
        let client = if number == 0 {
            &[key, client].join("\t")
        } else {
            client
        };
        let known_oldest = self.records.read(&Kind::Client.key(client), Read::number);
        let oldest = oldest.max(known_oldest.unwrap_or(0));
        if number < oldest {
            let reason = format!("call {number} is forgotten: expected a number from {oldest} on");
            return Err(Failure::new(ErrorCode::Expired, reason));
        }
        let record = Kind::Result.numbered(client, number);
        let parts = [key, invocation.handler, invocation.arguments];
        let fingerprint = parts
            .map(|part| hash(part.as_bytes()))
            .into_iter()
            .fold(0, mix);
        let known = self.records.read(&record, Outcome::read);
        let mut outcome = match known.filter(|_| self.injected_bug != Some(Bug::ForgetsRetries)) {
            Some(outcome) if outcome.fingerprint == fingerprint => outcome,
            Some(_) => {
                let reason = "the idempotency key was used for another call: expected the same handler and arguments";
                return Err(Failure::new(ErrorCode::Rejected, reason));
            }
            None => {
                self.check_room(turn, key)?;
                self.enqueue(turn, key, invocation, Caller::Client { record: &record });
                Outcome {
                    fingerprint,
                    result: String::new(),
                    waiters: Vec::new(),
                }
            }
        };
        self.remember_client(turn, client, oldest);
        if outcome.result.is_empty() {
            if outcome.waiters.len() == MAX_WAITERS {
                outcome.waiters.remove(0);
            }
            outcome.waiters.push(turn.sender.clone());
            self.records.put(&record, &outcome.encode());
        } else {
            turn.reply(outcome.result);
        }
        Ok(())
    }

    fn check_room(&self, turn: &Turn<'_>, key: &str) -> Result<(), Failure> {
        let (used, quota) = (
            turn.used_by_others + self.used(),
            Store::quota(turn.attributes),
        );
        let calls = self.records.count(Kind::Call.key(key));
        let reason = if used >= quota {
            format!(
                "the shard holds {used} bytes, and its quota is {quota}: raise the agent's `attrs.quota` with `chatroom grid apply`"
            )
        } else if calls >= MAX_MAILBOX {
            format!(
                "{calls} calls already wait for the key {key:?}: expected fewer than {MAX_MAILBOX}"
            )
        } else {
            return Ok(());
        };
        Err(Failure::new(ErrorCode::Full, reason))
    }

    /// Renews a client's record, and drops its results with numbers below `oldest`.
    fn remember_client(&mut self, turn: &Turn<'_>, client: &str, oldest: u64) {
        let (mut value, results) = (Vec::new(), Kind::Result.key(client));
        value.number(oldest);
        let expiry = coarse_deadline(turn, RETENTION, HOUR);
        self.records
            .put_until(&Kind::Client.key(client), &value, expiry);
        while let Some(first) = self.records.first(&results)
            && number_of(first.key) < oldest
        {
            self.records.remove(&Vec::from(first.key));
        }
    }

    /// Drops a client's records, unless one of its calls has yet to end: a retry of a call that is
    /// parked for days must not join the mailbox again.
    pub(super) fn expire_client(&mut self, turn: &Turn<'_>, client: &str) {
        let prefix = Kind::Result.key(client);
        let is_waiting = (self.records.starting_at(&prefix))
            .take_while(|record| record.key.starts_with(&prefix))
            .filter_map(|mut record| Outcome::read(&mut record.value))
            .any(|outcome| outcome.result.is_empty());
        if is_waiting {
            let oldest = self.records.read(&Kind::Client.key(client), Read::number);
            return self.remember_client(turn, client, oldest.unwrap_or(0));
        }
        self.records.remove(&Kind::Client.key(client));
        self.records.remove_all(&prefix);
    }

    /// Stores a result under the key `record`, and sends it to the attempts that wait for it. Does
    /// nothing if the client has given the call up.
    pub(super) fn answer_client(&mut self, turn: &mut Turn<'_>, record: &[u8], result: &str) {
        if let Some(mut outcome) = self.records.read(record, Outcome::read) {
            for waiter in outcome.waiters.drain(..) {
                turn.answer(&waiter, result);
            }
            outcome.result = result.into();
            self.records.put(record, &outcome.encode());
        }
    }
}
