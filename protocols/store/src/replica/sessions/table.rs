//! The table of client sessions, with which a retried request takes effect only once. It has the
//! last request of each session, the reply to that request, and the order of eviction.

use crate::replica::numbers::number;
use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use chatroom_core::Cause;
use core::cmp::Ordering;

/// The prefix of the error message for an unknown or evicted session. Clients match it.
pub const NO_SESSION: &str = "no session ";
const NO_SESSION_ADVICE: &str =
    ": use session to open a new one; unanswered commands may have taken effect";
/// Replies of up to this many bytes are limited only by the number of sessions, so that releases
/// which word an error differently still evict the same sessions.
const SHORT_REPLY: usize = 256;

/// Identifies a request across its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId {
    /// The id of the session.
    pub session: u64,
    /// Higher than the numbers of the session's earlier requests.
    pub number: u64,
}

impl RequestId {
    /// Removes `ID NUMBER `, the session's id and the request's number, from the start of a
    /// client's request.
    pub fn parse(request: &mut &[u8]) -> Option<Self> {
        let session = number(request).filter(|id| *id < u64::MAX)?;
        let number = number(request).filter(|number| (1..u64::MAX).contains(number))?;
        Some(Self { session, number })
    }
}

/// Returns the reply to the request `number` of a session that has gone on to `last`.
#[must_use]
pub fn superseded(number: u64, last: u64) -> String {
    format!("error command {number} is older than the last one, {last}")
}

/// Returns the reply to a request in an unknown or evicted session. Its wording is fixed, because
/// the logged checksums of an agent's outputs can cover it.
#[must_use]
pub fn no_session(id: u64) -> String {
    format!("error {NO_SESSION}{id}{NO_SESSION_ADVICE}")
}

/// Returns the reason of a replica's error as clients get it. That of [`no_session`] gains its cause.
#[must_use]
pub fn with_cause(reason: &str) -> Cow<'_, str> {
    if reason.starts_with(NO_SESSION) && reason.ends_with(NO_SESSION_ADVICE) {
        Cause::NoSession.append_to(reason).into()
    } else {
        reason.into()
    }
}

/// The limits beyond which the least recently used sessions are evicted.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// The maximum number of sessions.
    pub sessions: usize,
    /// The maximum total size of the replies in bytes, not counting the first `SHORT_REPLY` bytes
    /// of each.
    pub reply_bytes: usize,
}

/// The state of one session. `R` is the type in which the table's owner keeps a reply.
#[derive(Clone, Debug, Default, Hash)]
pub struct Session<R> {
    /// The number of the last request, or 0 before the first.
    pub number: u64,
    /// The reply to that request.
    pub reply: R,
    /// When the session was last used, on a counter that all replicas share.
    pub last_used: u64,
}

/// What to do with a request in a session.
#[derive(Debug, PartialEq, Eq)]
pub enum Admission<'a, R> {
    /// Apply the request, and [record](SessionTable::record) its reply.
    New,
    /// The request was applied before, with this reply.
    Repeated(&'a R),
    /// Send this error reply.
    Refused(String),
}

/// The sessions of one replicated log. Using or evicting a session takes logarithmic time.
#[derive(Clone, Debug, Default, Hash)]
pub struct SessionTable<R> {
    sessions: BTreeMap<u64, Session<R>>,
    /// All sessions as (last use, id).
    by_use: BTreeSet<(u64, u64)>,
    reply_bytes: usize,
}

fn cost(reply: &impl AsRef<[u8]>) -> usize {
    reply.as_ref().len().saturating_sub(SHORT_REPLY)
}

impl<R: AsRef<[u8]> + Default> SessionTable<R> {
    /// Returns the number of sessions.
    #[must_use]
    pub fn count(&self) -> usize {
        self.sessions.len()
    }

    /// Looks a session up without using it.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<&Session<R>> {
        self.sessions.get(&id)
    }

    /// Returns whether a request would only repeat a reply, or be refused as too old.
    #[must_use]
    pub fn has_had(&self, request: RequestId) -> bool {
        let session = self.get(request.session);
        session.is_some_and(|session| request.number <= session.number)
    }

    /// Returns the sessions in ascending order of id.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, &Session<R>)> + ExactSizeIterator {
        self.sessions.iter().map(|(id, session)| (*id, session))
    }

    /// Returns the sessions that were used after `time`, least recently used first.
    pub fn used_after(&self, time: u64) -> impl Iterator<Item = (u64, &Session<R>)> {
        let used = self.by_use.range((time.saturating_add(1), 0)..);
        used.map(|(_, id)| (*id, &self.sessions[id]))
    }

    /// Adds a session without requests.
    pub fn open(&mut self, id: u64, now: u64) {
        self.insert(
            id,
            Session {
                last_used: now,
                ..Session::default()
            },
        );
    }

    /// Adds or replaces a session.
    pub fn insert(&mut self, id: u64, session: Session<R>) {
        self.remove(id);
        self.reply_bytes += cost(&session.reply);
        self.by_use.insert((session.last_used, id));
        self.sessions.insert(id, session);
    }

    fn remove(&mut self, id: u64) {
        if let Some(session) = self.sessions.remove(&id) {
            self.reply_bytes -= cost(&session.reply);
            self.by_use.remove(&(session.last_used, id));
        }
    }

    /// Removes the sessions with ids up to and including `last`.
    pub fn remove_through(&mut self, last: u64) {
        while let Some((&id, _)) = self.sessions.range(..=last).next() {
            self.remove(id);
        }
    }

    /// Marks a request's session as used, and decides whether to apply the request.
    pub fn admit(&mut self, request: RequestId, now: u64) -> Admission<'_, R> {
        let RequestId {
            session: id,
            number,
        } = request;
        let Some(session) = self.sessions.get_mut(&id) else {
            return Admission::Refused(no_session(id));
        };
        self.by_use.remove(&(session.last_used, id));
        self.by_use.insert((now, id));
        session.last_used = now;
        match number.cmp(&session.number) {
            Ordering::Greater => Admission::New,
            Ordering::Equal => Admission::Repeated(&session.reply),
            Ordering::Less => Admission::Refused(superseded(number, session.number)),
        }
    }

    /// Keeps the reply to a request for its retries.
    pub fn record(&mut self, request: RequestId, reply: R) {
        if let Some(session) = self.sessions.get_mut(&request.session) {
            self.reply_bytes = self.reply_bytes - cost(&session.reply) + cost(&reply);
            session.number = request.number;
            session.reply = reply;
        }
    }

    /// Evicts the least recently used sessions until the rest fit, or only one is left. Returns the
    /// highest id that was evicted.
    pub fn evict(&mut self, capacity: Capacity) -> Option<u64> {
        let mut highest = None;
        while (self.count() > capacity.sessions || self.reply_bytes > capacity.reply_bytes)
            && self.count() > 1
            && let Some(&(_, id)) = self.by_use.first()
        {
            self.remove(id);
            highest = highest.max(Some(id));
        }
        highest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn the_least_recently_used_are_evicted_by_count_and_by_size() {
        let capacity = Capacity {
            sessions: 3,
            reply_bytes: 1_000,
        };
        let mut table = SessionTable::<String>::default();
        (1..=4).for_each(|id| table.open(id, id));
        let first = |session| RequestId { session, number: 1 };
        assert_eq!(table.admit(first(1), 5), Admission::New);
        table.record(first(1), "a".repeat(1_000));
        assert_eq!(table.evict(capacity), Some(2));
        assert_eq!(table.admit(first(2), 6), Admission::Refused(no_session(2)));
        assert_eq!(table.admit(first(3), 7), Admission::New);
        table.record(first(3), "b".repeat(2_000));
        assert_eq!(table.evict(capacity), Some(4));
        assert_eq!(table.iter().map(|(id, _)| id).collect::<Vec<_>>(), [3]);
        assert_eq!(
            table.admit(first(3), 8),
            Admission::Repeated(&"b".repeat(2_000))
        );
    }
}
