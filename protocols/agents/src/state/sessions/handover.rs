//! Passes a replica group's client sessions to the group that takes over one of its key buckets. A
//! group's *clock* is a counter of the uses of its sessions.
//!
//! A session keeps only its last request, but a delayed copy of an earlier one may still be on its
//! way to any bucket. So the receiving group needs all sessions. The first bucket that moves to it
//! takes the whole table of sessions along, and later buckets take only the sessions that were used
//! since the previous handover. At the receiver, all sessions up to the highest id that the sender
//! has evicted expire, even those that are still in use.

use super::{ISSUING_BUCKET, Outcome, Sessions, Waiters, read_session, write_session};
use crate::codec::{Read, Write};
use crate::keys::GroupId;
use alloc::vec::Vec;
use chatroom_store::replica::sessions::Session;
use core::ops::Range;

#[derive(Debug)]
pub(crate) struct Handover {
    from: GroupId,
    /// The sender's clock at its previous handover to the receiver, and at this one.
    period: Range<u64>,
    /// The highest id that the sender has evicted.
    evicted: u64,
    /// The highest id in the sender's table.
    highest: u64,
    issued: Range<u64>,
    /// The sessions that were used during `period`, with their ids.
    sessions: Vec<(u64, Session<Outcome>)>,
    /// The retries that wait for the bucket's answers.
    waiters: Waiters,
}

/// Returns a key that orders the states of one session: by request number, and for the same
/// request, one that still awaits its answer comes first.
const fn progress(session: &Session<Outcome>) -> (u64, bool) {
    (
        session.number,
        !matches!(session.reply, Outcome::Deferred(_)),
    )
}

impl Sessions {
    /// Returns what a bucket takes along, or `None` if the group has never had a session.
    pub(crate) fn export(&mut self, bucket: u16, from: GroupId, to: GroupId) -> Option<Handover> {
        let since = self.exported.get(&to).copied().unwrap_or(0);
        let used = self.table.used_after(since);
        (self.clock > 0 || self.issued.end > 0).then(|| Handover {
            from,
            period: since..self.clock,
            evicted: self.evicted,
            highest: self.table.iter().next_back().map_or(0, |(id, _)| id),
            issued: self.issued.clone(),
            waiters: self.waiters.take_bucket(bucket),
            sessions: used.map(|(id, session)| (id, session.clone())).collect(),
        })
    }

    /// Notes that `to` will have imported the current table before the next export.
    pub(crate) fn note_exported(&mut self, to: GroupId) {
        if self.clock > 0 {
            self.exported.insert(to, self.clock);
        }
    }

    pub(crate) fn import(&mut self, bucket: u16, handover: Handover) {
        let now = self.tick();
        self.waiters.merge(handover.waiters, now);
        if bucket == ISSUING_BUCKET {
            self.issued = handover.issued;
        }
        // A session that the sender has evicted may have had later requests than this group knows.
        // So may any session, if this group has lost its state and with it an earlier handover.
        let mut unknown = handover.evicted;
        let known = self.imported.insert(handover.from, handover.period.end);
        if known.unwrap_or(0) < handover.period.start {
            unknown = unknown.max(handover.highest);
        }
        self.table.remove_through(unknown);
        self.evicted = self.evicted.max(unknown);
        for (id, session) in handover.sessions {
            let own = self.table.get(id);
            if own.map_or(id > self.evicted, |own| progress(own) < progress(&session)) {
                let last_used = self.tick();
                self.insert(
                    id,
                    Session {
                        last_used,
                        ..session
                    },
                );
            }
        }
    }
}

impl Handover {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let Self { period, issued, .. } = self;
        for number in [
            self.from,
            period.start,
            period.end,
            self.evicted,
            self.highest,
            issued.start,
            issued.end,
        ] {
            out.number(number);
        }
        self.waiters.write(out);
        out.list(&self.sessions, |out, (id, session)| {
            write_session(*id, session, out)
        });
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            from: from.number()?,
            period: from.number()?..from.number()?,
            evicted: from.number()?,
            highest: from.number()?,
            issued: from.number()?..from.number()?,
            waiters: Waiters::read(from)?,
            sessions: from.list(read_session)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::{Address, Origin};
    use chatroom_store::replica::sessions::{Capacity, RequestId};

    /// Returns whether a shard applies a request.
    fn applies(shard: &mut Sessions, session: u64, number: u64) -> bool {
        let id = RequestId { session, number };
        let sender = Address::new(Origin::Timer);
        let is_new = shard.admit(id, true).is_none();
        if is_new {
            shard.record(id, &sender, Some(b"ok"), false);
        }
        is_new
    }

    #[test]
    fn an_older_record_does_not_revive_an_evicted_session() {
        let [mut evicts, mut keeps] = <[Sessions; 2]>::default();
        assert!(
            applies(&mut keeps, 1, 1) && applies(&mut evicts, 1, 2) && applies(&mut evicts, 2, 1)
        );
        evicts.evict(Capacity {
            sessions: 1,
            reply_bytes: 0,
        });
        evicts.import(5, keeps.export(5, 1, 0).unwrap());
        keeps.import(6, evicts.export(6, 0, 1).unwrap());
        assert!(!applies(&mut evicts, 1, 2) && !applies(&mut keeps, 1, 2));
        assert!(!applies(&mut keeps, 2, 1) && applies(&mut keeps, 2, 2));
    }

    #[test]
    fn a_lost_handover_repeats_no_request() {
        let [mut sender, mut receiver] = <[Sessions; 2]>::default();
        assert!(applies(&mut sender, 1, 1));
        sender.note_exported(1);
        receiver.import(5, sender.export(5, 0, 1).unwrap());
        assert!(!applies(&mut receiver, 1, 1) && applies(&mut receiver, 2, 1));
    }
}
