//! Dead letters: the calls that have failed with nobody to tell. They are kept until an operator
//! runs them again or drops them, and do not block their key.
//!
//! An application may refuse sends as a matter of course, so dead letters must not fill its shard.
//! All are kept while the shard is less than half full. From then on, a bucket that has more than
//! its share evicts about as many bytes as it adds.

use super::buckets::ENTITY_BUCKETS;
use super::mailbox::{Call, Caller, MAX_KEPT_REASON};
use super::records::{Counter, Kind, number_of, text};
use super::request_record::{History, PendingRequest};
use super::{Bug, Entities};
use crate::agent::Turn;
use crate::codec::{Read, Write};
use crate::types::Store;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::{
    EffectKind, Fields, Invocation, Lineage, OriginKind, Outcome, reply,
};

/// The size in bytes at which a listing takes no more letters.
const PAGE: usize = 32 << 10;
/// The shares of all buckets add up to the quota divided by this.
const QUOTA_DIVISOR: usize = 4;

/// The work that a dead letter stands for.
pub(super) enum Work<'a> {
    /// A send, a timer or a callback, whose handler has failed or refused it.
    Call(Call<'a>),
    /// A message to an agent, which has replied with an error.
    Ask { route: &'a str, message: &'a str },
    /// A background task without a callback, which has failed or was refused.
    BackgroundTask(PendingRequest<'a>),
}

impl<'a> Work<'a> {
    /// Returns the origin and the call that a listing shows.
    const fn describe(&self) -> (&'static str, Invocation<'a>) {
        match self {
            Self::Call(call) => (call.caller.origin().kind().name(), call.invocation),
            Self::BackgroundTask(request) => (OriginKind::Job.name(), request.invocation),
            Self::Ask { route, message } => {
                let invocation = Invocation {
                    handler: route,
                    arguments: message,
                };
                (EffectKind::Ask.name(), invocation)
            }
        }
    }
}

struct DeadLetter<'a> {
    /// The log time of the failure, in microseconds.
    time: u64,
    /// An encoded [`Outcome`].
    error: &'a str,
    work: Work<'a>,
}

impl<'a> DeadLetter<'a> {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.number(self.time);
        out.bytes(self.error.as_bytes());
        match &self.work {
            Work::Call(call) => {
                out.push(0);
                out.extend(call.encode());
            }
            Work::Ask { route, message } => {
                out.push(1);
                out.bytes(route.as_bytes());
                out.bytes(message.as_bytes());
            }
            Work::BackgroundTask(request) => {
                out.push(2);
                out.extend(request.encode());
            }
        }
        out
    }

    fn decode(mut from: &'a [u8]) -> Self {
        let mut read = || {
            Some(Self {
                time: from.number()?,
                error: from.text()?,
                work: match from.byte()? {
                    0 => Work::Call(Call::decode(from)),
                    2 => Work::BackgroundTask(PendingRequest::decode(from)),
                    _ => Work::Ask {
                        route: from.text()?,
                        message: from.text()?,
                    },
                },
            })
        };
        read().expect("the dead letter was encoded here")
    }
}

/// Decodes a dead letter as a listing shows it. `now` is the log time in microseconds.
pub(super) fn listed(number: u64, letter: &[u8], now: u64) -> reply::DeadLetter<'_> {
    let DeadLetter { time, error, work } = DeadLetter::decode(letter);
    let (origin, invocation) = work.describe();
    let mut error = Fields::new(error);
    reply::DeadLetter {
        number,
        age: now.saturating_sub(time) / 1_000,
        origin,
        invocation,
        code: error.text(),
        reason: error.rest(),
    }
}

impl Entities {
    /// Keeps `work` of the entity `key`, which has ended with `error`.
    pub(super) fn keep_dead_letter(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        work: Work<'_>,
        error: Outcome<'_>,
    ) {
        if !turn.rules.has_dead_letters() {
            return;
        }
        if self.injects(Bug::DropsDeadLetter)
            && matches!(&work, Work::Call(call) if matches!(call.caller, Caller::Timer { .. }))
        {
            return;
        }
        let error: String = error.encode().chars().take(MAX_KEPT_REASON).collect();
        let (origin, Invocation { handler, .. }) = work.describe();
        let mut warning = format!(
            "the key {key:?} has a dead letter, {handler} ({origin}), {}. `chatroom entity dead-letters` lists it",
            error.replacen('\t', ": ", 1)
        );
        let is_repaired = match &work {
            Work::Call(call) => call.is_repaired,
            Work::BackgroundTask(request) => request.history.is_repaired,
            Work::Ask { .. } => false,
        };
        let letter = DeadLetter {
            time: turn.now().as_micros(),
            error: &error,
            work,
        }
        .encode();
        if !is_repaired && self.evict_dead_letters(turn, key, letter.len()) {
            warning += ". Older ones were evicted, because the shard is half full";
        }
        turn.warning = Some(warning);
        let number = self.next_number();
        self.records.put(&Kind::Dead.numbered(key, number), &letter);
        self.records
            .put(&Kind::DeadKey.numbered("", number), key.as_bytes());
        self.records.add(Counter::DeadBytes, letter.len());
    }

    /// Makes room for `size` bytes, if room is short. Returns whether it has evicted any letter.
    fn evict_dead_letters(&mut self, turn: &Turn<'_>, key: &str, size: usize) -> bool {
        let quota = Store::quota(turn.attributes);
        let share = quota / QUOTA_DIVISOR / usize::from(ENTITY_BUCKETS);
        let before = self.records.counter(Counter::DeadBytes);
        if turn.used_by_others + self.used() < quota / 2 || before <= share {
            return false;
        }
        // The slack lets one letter make way for another that is a little longer.
        while before - self.records.counter(Counter::DeadBytes) < size - size / 8
            && let Some((owner, number)) = self.next_to_evict(key)
        {
            self.take_dead_letter(&owner, number);
            self.records.add(Counter::Evicted, 1);
        }
        true
    }

    /// Prefers the letters of `key`, so that a key which keeps failing displaces only its own.
    fn next_to_evict(&self, key: &str) -> Option<(String, u64)> {
        if let Some(own) = self.records.first(&Kind::Dead.key(key)) {
            return Some((key.into(), number_of(own.key)));
        }
        let oldest = self.records.first(&Kind::DeadKey.key(""))?;
        Some((text(oldest.value).into(), number_of(oldest.key)))
    }

    /// Removes a dead letter, which must exist, and returns its record's value.
    pub(super) fn take_dead_letter(&mut self, key: &str, number: u64) -> Vec<u8> {
        let (_, letter) = self
            .records
            .pop_first(&Kind::Dead.numbered(key, number))
            .expect("the dead letter exists");
        self.records.remove(&Kind::DeadKey.numbered("", number));
        self.records.subtract(Counter::DeadBytes, letter.len());
        letter
    }

    /// Runs a dead letter again. A call or a background task keeps its id, by which outside
    /// services recognise it.
    pub(super) fn redrive(&mut self, turn: &mut Turn<'_>, key: &str, number: u64) {
        let letter = self.take_dead_letter(key, number);
        match DeadLetter::decode(&letter).work {
            Work::Call(mut call) => {
                // Its name may have another holder by now.
                call.details.name = "";
                if let Caller::Timer { record } = &mut call.caller {
                    *record = &[];
                }
                call.is_repaired = true;
                let number = self.next_number();
                self.append(key, number, &call);
            }
            Work::Ask { route, message } => {
                self.ask(turn, key, route, message, None, Lineage::default())
            }
            Work::BackgroundTask(mut request) => {
                request.name = "";
                request.history = History::default();
                request.history.is_repaired = true;
                self.begin_request(turn, key, 0, request);
            }
        }
    }

    /// Returns the reply to the request `dead`: the next letters of `key` above the number `after`.
    pub(super) fn list_dead_letters(&self, turn: &Turn<'_>, key: &str, after: u64) -> String {
        let numbers = after.saturating_add(1)..=u64::MAX;
        let letters = self.records.numbered(Kind::Dead, key, numbers);
        let letters =
            letters.map(|(number, letter)| listed(number, letter, turn.now().as_micros()));
        reply::DeadLetter::encode_page(letters, PAGE)
    }

    pub(crate) fn count_dead_letters(&self) -> usize {
        self.records.count([Kind::Dead as u8].into())
    }

    pub(crate) fn count_evicted(&self) -> usize {
        self.records.counter(Counter::Evicted)
    }
}
