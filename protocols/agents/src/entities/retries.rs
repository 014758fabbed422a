//! Admits the calls of clients, and keeps their results so that a retry takes no further effect.
//!
//! A client numbers its calls, and says with each which is the oldest that it may still repeat.
//! Older results are then dropped, and a late copy of such a call is refused. A call with an
//! application's idempotency key has [a record of its own](super::idempotency).

use super::fingerprint::hash_json;
use super::idempotency::retention;
use super::mailbox::Caller;
use super::records::{Counter, Kind, number_of, owner_of};
use super::sizes::size_of_text;
use super::timers::{HOUR, coarse_deadline};
use super::{Bug, Entities};
use crate::agent::{Address, Turn};
use crate::codec::{Read, Write};
use crate::keys::{hash, mix};
use crate::types::Store;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::{CallId, ClientCall, Code, Failure, Invocation, Outcome, reply};
use chatroom_machine::Duration;

/// How many attempts of one call wait for its result. A further one replaces the oldest, whose
/// server then tells its client to ask again.
const MAX_WAITERS: usize = 16;
/// The range of how long a client's results are kept after its last attempt. It follows the type's
/// retention, but a short one must not let a late copy of a call take effect again.
const MIN_RETENTION: Duration = HOUR;
const MAX_RETENTION: Duration = HOUR.times(24);
/// The bits that mark a fingerprint [with a key](with_key).
const KEYED: u64 = 0xffff << 48;

/// What a client's request waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Awaits {
    Result,
    Admission,
}

/// What is kept of a client's call.
struct Kept {
    /// A hash of the call, which reveals an idempotency key that is reused for another call.
    fingerprint: u64,
    /// The encoded result, once the call has ended.
    result: Option<String>,
    waiters: Vec<Address>,
    /// Whether the shard was full when the result came, so that it counts against the reserve.
    uses_reserve: bool,
    /// Whether a client was told that the call is accepted, and may fetch its result later.
    is_submitted: bool,
}

impl Kept {
    fn encode(&self) -> Vec<u8> {
        let result = self.result.as_deref().unwrap_or_default();
        let mut out = Vec::with_capacity(result.len() + 32);
        out.checksum(self.fingerprint);
        out.bytes(result.as_bytes());
        out.list(&self.waiters, |out, waiter| waiter.write(out));
        if self.uses_reserve || self.is_submitted {
            out.push(self.uses_reserve.into());
        }
        out.extend(self.is_submitted.then_some(1));
        out
    }

    fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            fingerprint: from.checksum()?,
            result: Some(from.text()?)
                .filter(|result| !result.is_empty())
                .map(String::from),
            waiters: from.list(Address::read)?,
            uses_reserve: from.flag().unwrap_or(false),
            is_submitted: from.flag().unwrap_or(false),
        })
    }

    fn add_waiter(&mut self, waiter: &Address) {
        if self.waiters.len() == MAX_WAITERS {
            self.waiters.remove(0);
        }
        self.waiters.push(waiter.clone());
    }
}

/// Returns the name under which an idempotency key is kept. It applies to one entity and one caller.
pub(super) fn scoped(key: &str, id: &str, caller: &str) -> String {
    if caller.is_empty() {
        [key, id].join("\t")
    } else {
        [key, id, caller].join("\t")
    }
}

fn fingerprint(key: &str, invocation: Invocation<'_>, hash_arguments: fn(&str) -> u64) -> u64 {
    let names = [key, invocation.handler].map(|name| hash(name.as_bytes()));
    mix(
        names.into_iter().fold(0, mix),
        hash_arguments(invocation.arguments),
    )
}

/// Returns the fingerprint of a numbered call from version 4 of the rules on. Its record is kept under its
/// client, so only this tells an erasure whose result it is. It has 16 bits of ones, 32 of the key's
/// hash, and 16 of the plain fingerprint.
fn with_key(fingerprint: u64, key: &str) -> u64 {
    KEYED | (mix(0, hash(key.as_bytes())) << 16) | (fingerprint & 0xffff)
}

/// Returns whether a numbered call's fingerprint names `key`, or is too old to name any.
fn may_be_of(fingerprint: u64, key: &str) -> bool {
    fingerprint < KEYED || fingerprint == with_key(fingerprint, key)
}

impl Entities {
    /// Adds a client's call to its mailbox, or attaches a retry to the first attempt.
    pub(super) fn admit_call(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        call: ClientCall<'_>,
        awaits: Awaits,
    ) -> Result<(), Failure> {
        let invocation = call.invocation;
        // Earlier rules treat an idempotency key as a client whose single call has the number 0.
        let scoped_key;
        let (client, number) = match call.id {
            CallId::Numbered { client, number } => (client, number.get()),
            CallId::Idempotent(name) => {
                scoped_key = scoped(key, name, call.lineage.caller);
                (&*scoped_key, 0)
            }
        };
        let known_oldest = self.records.read(&Kind::Client.key(client), Read::number);
        if matches!(call.id, CallId::Idempotent(_))
            && known_oldest.is_none()
            && turn.rules.has_idempotency_records()
        {
            let record = self.idempotent_record(client);
            let fingerprint = fingerprint(key, invocation, hash_json);
            if self.attach(turn, key, call, awaits, &record, fingerprint)? {
                self.renew_idempotent(turn, &record);
            }
            return Ok(());
        }
        let oldest = call.oldest.max(known_oldest.unwrap_or(0));
        if number < oldest {
            let reason = format!("call {number} is forgotten: expected a number from {oldest} on");
            return Err(Failure::new(Code::Expired, reason));
        }
        // The results that this drops may be what the reserve lacks.
        if known_oldest.is_some() && turn.rules.has_quota_reserve() && self.is_full(turn) {
            self.remember_client(turn, client, oldest);
        }
        let record = Kind::Result.numbered(client, number);
        let fingerprint = fingerprint(key, invocation, |text| hash(text.as_bytes()));
        self.attach(turn, key, call, awaits, &record, fingerprint)?;
        self.remember_client(turn, client, oldest);
        Ok(())
    }

    /// Returns whether the bucket keeps a client's call, or has been told to forget it.
    pub(crate) fn has_had(&self, key: &str, call: ClientCall<'_>) -> bool {
        let oldest = |client| self.records.read(&Kind::Client.key(client), Read::number);
        match call.id {
            CallId::Numbered { client, number } => {
                let record = Kind::Result.numbered(client, number.get());
                self.records.get(&record).is_some() || oldest(client) > Some(number.get())
            }
            CallId::Idempotent(name) => {
                let client = scoped(key, name, call.lineage.caller);
                let record = self.idempotent_record(&client);
                self.records.get(&record).is_some() || oldest(&client).is_some()
            }
        }
    }

    /// Returns whether the client of the call under the key `record` was told that it is accepted.
    pub(super) fn is_submitted(&self, record: &[u8]) -> bool {
        let kept = self.records.read(record, Kept::read);
        kept.is_some_and(|kept| kept.is_submitted)
    }

    /// Lets the sender wait for the call that is kept under the key `record`, and adds that
    /// call if it is new. Returns whether it has already ended.
    fn attach(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        call: ClientCall<'_>,
        awaits: Awaits,
        record: &[u8],
        fingerprint: u64,
    ) -> Result<bool, Failure> {
        let known = self.records.read(record, Kept::read);
        let stored = match call.id {
            CallId::Numbered { .. } if turn.rules.has_keyed_fingerprints() => {
                with_key(fingerprint, key)
            }
            CallId::Numbered { .. } | CallId::Idempotent(_) => fingerprint,
        };
        let mut kept = match known.filter(|_| !self.injects(Bug::ForgetsRetries)) {
            Some(kept) if [stored, fingerprint].contains(&kept.fingerprint) => kept,
            Some(_) => {
                let reason = "the idempotency key was used for another call: expected the same handler and arguments";
                return Err(Failure::new(Code::Rejected, reason));
            }
            None => {
                let overtakes = self.may_overtake(turn, key, call.invocation.handler);
                if !overtakes {
                    self.check_room(turn, key)?;
                }
                if awaits == Awaits::Admission {
                    self.check_room_for_result(turn, record)?;
                }
                let caller = Caller::Client {
                    record,
                    uses_reserve: self.is_full(turn),
                };
                let number = self.enqueue(turn, key, call.invocation, caller, call.lineage.into());
                if overtakes {
                    self.overtake(key, number);
                }
                Kept {
                    fingerprint: stored,
                    result: None,
                    waiters: Vec::new(),
                    uses_reserve: false,
                    is_submitted: false,
                }
            }
        };
        match (awaits, &kept.result) {
            (Awaits::Admission, _) => turn.reply(reply::OK),
            (Awaits::Result, Some(result)) => turn.reply(&**result),
            (Awaits::Result, None) => kept.add_waiter(turn.sender),
        }
        if kept.result.is_none() {
            kept.is_submitted |= awaits == Awaits::Admission;
            self.records.put(record, &kept.encode());
        }
        Ok(kept.result.is_some())
    }

    /// Handles the request `result` for a [`scoped`] idempotency key.
    pub(super) fn fetch_result(
        &mut self,
        turn: &mut Turn<'_>,
        name: &str,
        waits: bool,
    ) -> Result<(), Failure> {
        // Calls from before `LogRules::V3` have the second kind of record.
        let records = [self.idempotent_record(name), Kind::Result.numbered(name, 0)];
        let read = |record: Vec<u8>| Some((self.records.read(&record, Kept::read)?, record));
        let Some((mut kept, record)) = records.into_iter().find_map(read) else {
            let reason =
                "no call of this entity and caller has that id, or its result is no longer kept";
            return Err(Failure::new(Code::Expired, reason));
        };
        match kept.result {
            Some(result) => turn.reply(result),
            None if waits => {
                kept.add_waiter(turn.sender);
                self.records.put(&record, &kept.encode());
            }
            None => return Err(Failure::new(Code::Pending, "the call has no result yet")),
        }
        Ok(())
    }

    /// Renews a client's record, and drops its results with numbers below `oldest`.
    fn remember_client(&mut self, turn: &Turn<'_>, client: &str, oldest: u64) {
        let mut value = Vec::new();
        value.number(oldest);
        let retention = if turn.rules.has_configurable_retention() {
            retention(turn).clamp(MIN_RETENTION, MAX_RETENTION)
        } else {
            MAX_RETENTION
        };
        let expiry = coarse_deadline(turn, retention, HOUR);
        self.records
            .put_until(&Kind::Client.key(client), &value, expiry);
        let results = Kind::Result.key(client);
        while let Some(first) = self.records.first(&results)
            && number_of(first.key) < oldest
        {
            self.remove_result(&Vec::from(first.key));
        }
    }

    /// Drops a client's records, unless one of its calls has yet to end: a retry of a call that is
    /// parked for days must not join the mailbox again.
    pub(super) fn expire_client(&mut self, turn: &Turn<'_>, client: &str) {
        let prefix = Kind::Result.key(client);
        let is_waiting = self
            .records
            .starting_at(&prefix)
            .take_while(|record| record.key.starts_with(&prefix))
            .filter_map(|mut record| Kept::read(&mut record.value))
            .any(|kept| kept.result.is_none());
        if is_waiting {
            let oldest = self.records.read(&Kind::Client.key(client), Read::number);
            return self.remember_client(turn, client, oldest.unwrap_or(0));
        }
        self.forget_client(client);
    }

    /// Drops all records of a client.
    pub(super) fn forget_client(&mut self, client: &str) {
        self.records.remove(&Kind::Client.key(client));
        while let Some(first) = self.records.first(&Kind::Result.key(client)) {
            self.remove_result(&Vec::from(first.key));
        }
    }

    /// Replaces the results of the numbered calls of `key`, so that a retry still takes no effect.
    pub(super) fn erase_results(&mut self, key: &str) {
        // Calls with an idempotency key were clients of their own before `LogRules::V3`.
        let clients = [&[Kind::Client as u8], scoped(key, "", "").as_bytes()].concat();
        while let Some((client, _)) = self.records.pop_first(&clients) {
            self.forget_client(owner_of(&client));
        }
        let own: Vec<_> = self
            .records
            .with_prefix([Kind::Result as u8].into())
            .filter(|pair| number_of(pair.key) > 0)
            .filter_map(|mut pair| Some((pair.key, Kept::read(&mut pair.value)?)))
            .filter(|(_, kept)| kept.result.is_some() && may_be_of(kept.fingerprint, key))
            .map(|(record, kept)| (record.to_vec(), kept))
            .collect();
        for (record, mut kept) in own {
            self.remove_result(&record);
            kept.result =
                Some(Outcome::Error(Code::Expired, "the call's result was erased").encode());
            kept.uses_reserve = false;
            self.records.put(&record, &kept.encode());
        }
    }

    pub(super) fn remove_result(&mut self, record: &[u8]) {
        if let Some(kept) = self.records.read(record, Kept::read)
            && kept.uses_reserve
            && let Some(result) = &kept.result
        {
            self.records
                .subtract(Counter::Reserve, size_of_text(result));
        }
        self.records.remove(record);
    }

    /// Stores a result under the key `record`, and sends it to the attempts that wait for it. Does
    /// nothing if the client has given the call up.
    pub(super) fn answer_client(
        &mut self,
        turn: &mut Turn<'_>,
        record: &[u8],
        result: Outcome<'_>,
    ) {
        let Some(mut kept) = self.records.read(record, Kept::read) else {
            return;
        };
        if kept.is_submitted && self.injects(Bug::SubmittedResultLost) && kept.waiters.is_empty() {
            return self.records.remove(record);
        }
        let result = result.encode();
        for waiter in kept.waiters.drain(..) {
            turn.answer(&waiter, &*result);
        }
        kept.uses_reserve = turn.rules.has_quota_reserve()
            && self.is_full(turn)
            && self.has_reserve_for(record, Store::quota(turn.attributes));
        if kept.uses_reserve {
            self.records.add(Counter::Reserve, size_of_text(&result));
        }
        kept.result = Some(result);
        self.records.put(record, &kept.encode());
        if Kind::Idempotent.is_kind_of(record) {
            self.renew_idempotent(turn, record);
        }
    }

    /// Ends a call as if it had never been admitted, so that its client may make it again. A submitted
    /// call was accepted, so it keeps the refusal as its result.
    pub(super) fn refuse_client(&mut self, turn: &mut Turn<'_>, record: &[u8], refusal: &Failure) {
        if let Some(kept) = self.records.read(record, Kept::read) {
            if kept.is_submitted {
                let reason = refusal.plain_reason();
                return self.answer_client(turn, record, Outcome::Error(refusal.code, &reason));
            }
            for waiter in &kept.waiters {
                turn.answer(waiter, refusal.to_result());
            }
            self.remove_result(record);
        }
    }
}
