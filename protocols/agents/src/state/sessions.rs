//! Client sessions, with which a request that is retried at any server takes effect once. Each
//! group has its own table of sessions.
//!
//! Bucket 0 of an agent issues the ids, in ascending order. An id is valid on all shards, and each
//! shard adds the session to its table at the first request. To tell a new session from one that it
//! has evicted, a shard remembers the highest id that it has evicted, and adds only higher ones.
//!
//! A retry has the same key as the original request, and so reaches the same bucket. When that
//! bucket moves, its new group must know all requests that the bucket has applied, so a
//! [`Handover`] travels with it.

mod handover;
mod waiters;

pub(crate) use handover::Handover;

use super::turn::Source;
use super::{Effects, Scope, State, Stop};
use crate::agent::Address;
use crate::codec::{Read, Write};
use crate::epoch::first_id;
use crate::keys::{GroupId, mix};
use crate::request::{Header, Request};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use chatroom_core::Limits;
use chatroom_store::replica::sessions::{
    Admission, Capacity, RequestId, Session, SessionTable, no_session,
};
use core::ops::Range;
use waiters::Waiters;

/// The bucket that issues an agent's session ids.
pub(crate) const ISSUING_BUCKET: u16 = 0;
/// The start of the reply to [`Header::Verify`]. The range of issued ids follows as two varints.
const ISSUED: &[u8] = b"issued ";
/// A group holds one session for this many bytes of [`Limits::high_water`], which makes 65,536
/// sessions by default.
const HIGH_WATER_PER_SESSION: usize = 16;
/// The bound on the replies that sessions keep, as a multiple of [`Limits::high_water`].
const MAX_REPLIES: usize = 16;

#[derive(Clone, Debug, Default)]
pub(crate) struct Sessions {
    table: SessionTable<Outcome>,
    /// A logical clock that counts the uses of sessions, and orders them for eviction.
    clock: u64,
    /// Sessions up to this id have expired, unless they are in the table.
    evicted: u64,
    /// The ids that were issued, as far as this group knows. It knows all while it holds
    /// [`ISSUING_BUCKET`]. The range ends at 0 until the first id is chosen.
    pub(crate) issued: Range<u64>,
    /// For each other group, this group's clock at the last handover to it.
    exported: BTreeMap<GroupId, u64>,
    /// For each other group, its clock at the last handover from it.
    imported: BTreeMap<GroupId, u64>,
    /// The deferred requests, by the address that their agent has kept. Not stored in snapshots.
    /// The map may have outdated entries, but at most twice as many entries as there were sessions.
    deferred: BTreeMap<Address, RequestId>,
    waiters: Waiters,
}

/// What has become of a session's last request.
#[derive(Clone, Debug, Default)]
enum Outcome {
    #[default]
    OneWay,
    /// The agent has kept this address, and may answer later.
    Deferred(Box<Address>),
    Answered(Vec<u8>),
}

impl AsRef<[u8]> for Outcome {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Answered(text) => text,
            Self::OneWay | Self::Deferred(_) => &[],
        }
    }
}

/// Returns the range of ids in a successful reply to [`Header::Verify`].
pub(crate) fn issued_ids(reply: &[u8]) -> Option<Range<u64>> {
    let mut numbers = reply.strip_prefix(ISSUED)?;
    Some(numbers.number()?..numbers.number()?)
}

impl Sessions {
    pub(crate) fn has_had(&self, request: RequestId) -> bool {
        self.table.has_had(request)
    }

    const fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn open(&mut self, epoch: u64) -> u64 {
        if self.issued.end == 0 {
            // The group's epoch, which identifies its history, encodes the first id to hand out,
            // unless it is from an earlier release. The ids then start at 48 bits of the epoch's
            // hash, which are below the first ids of all later epochs.
            let first = 1 + first_id(epoch).max(mix(epoch, 0) >> 16);
            self.issued = first..first;
        }
        let id = self.issued.end;
        let now = self.tick();
        self.issued.end += 1;
        self.table.open(id, now);
        id
    }

    fn verify(&self, id: u64) -> Vec<u8> {
        if !self.issued.contains(&id) {
            return no_session(id).into();
        }
        let mut reply = ISSUED.to_vec();
        reply.number(self.issued.start);
        reply.number(self.issued.end);
        reply
    }

    /// Returns `None` if the agent must handle the request, and otherwise what to tell the client.
    fn admit(&mut self, id: RequestId, is_sharded: bool) -> Option<Outcome> {
        let now = self.tick();
        if is_sharded && id.session > self.evicted && self.table.get(id.session).is_none() {
            self.table.open(id.session, now);
        }
        match self.table.admit(id, now) {
            Admission::New => None,
            Admission::Repeated(outcome) => Some(outcome.clone()),
            Admission::Refused(error) => Some(Outcome::Answered(error.into())),
        }
    }

    /// Records what an agent did with a request from `sender`.
    pub(super) fn record(
        &mut self,
        id: RequestId,
        sender: &Address,
        answer: Option<&[u8]>,
        is_one_way: bool,
    ) {
        let outcome = match answer {
            Some(text) => Outcome::Answered(text.into()),
            None if is_one_way => Outcome::OneWay,
            None => Outcome::Deferred(Box::new(sender.clone())),
        };
        self.index(id, &outcome);
        self.table.record(id, outcome);
    }

    fn index(&mut self, id: RequestId, outcome: &Outcome) {
        let Outcome::Deferred(original) = outcome else {
            return;
        };
        if self.deferred.len() >= 2 * self.table.count() {
            self.deferred.retain(|_, id| is_pending(&self.table, *id));
        }
        self.deferred.insert(Address::clone(original), id);
    }

    fn insert(&mut self, id: u64, session: Session<Outcome>) {
        self.index(
            RequestId {
                session: id,
                number: session.number,
            },
            &session.reply,
        );
        self.table.insert(id, session);
    }

    /// Records an agent's answer to an earlier request. Returns the addresses of the retries that
    /// wait for the answer too.
    pub(super) fn answer_deferred(&mut self, to: &Address, text: &[u8]) -> Vec<Address> {
        if let Some(id) = self.deferred.remove(to)
            && is_pending(&self.table, id)
        {
            let reply = Outcome::Answered(text.into());
            let last_used = self.tick();
            self.table.insert(
                id.session,
                Session {
                    number: id.number,
                    reply,
                    last_used,
                },
            );
        }
        core::iter::from_fn(|| self.waiters.pop(to)).collect()
    }

    fn evict(&mut self, capacity: Capacity) {
        self.waiters.limit(capacity.sessions);
        self.evicted = self.evicted.max(self.table.evict(capacity).unwrap_or(0));
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        for number in [self.clock, self.evicted, self.issued.start, self.issued.end] {
            out.number(number);
        }
        for clocks in [&self.exported, &self.imported] {
            out.list(clocks, |out, (group, clock)| {
                out.number(*group);
                out.number(*clock);
            });
        }
        self.waiters.write(out);
        out.list(self.table.iter(), |out, (id, session)| {
            write_session(id, session, out)
        });
    }

    pub(super) fn read(from: &mut &[u8]) -> Option<Self> {
        let clock = |from: &mut &[u8]| from.number().zip(from.number());
        let mut sessions = Self {
            clock: from.number()?,
            evicted: from.number()?,
            issued: from.number()?..from.number()?,
            exported: from.list(clock)?.into_iter().collect(),
            imported: from.list(clock)?.into_iter().collect(),
            waiters: Waiters::read(from)?,
            ..Self::default()
        };
        for (id, session) in from.list(read_session)? {
            sessions.insert(id, session);
        }
        Some(sessions)
    }
}

/// Returns whether a request is deferred, and still the last of its session.
fn is_pending(table: &SessionTable<Outcome>, id: RequestId) -> bool {
    table.get(id.session).is_some_and(|session| {
        session.number == id.number && matches!(session.reply, Outcome::Deferred(_))
    })
}

fn write_session(id: u64, session: &Session<Outcome>, out: &mut Vec<u8>) {
    for number in [id, session.number, session.last_used] {
        out.number(number);
    }
    match &session.reply {
        Outcome::OneWay => out.push(0),
        Outcome::Deferred(original) => {
            out.push(1);
            original.write(out);
        }
        Outcome::Answered(text) => {
            out.push(2);
            out.bytes(text);
        }
    }
}

fn read_session(from: &mut &[u8]) -> Option<(u64, Session<Outcome>)> {
    let id = from.number()?;
    let number = from.number()?;
    let last_used = from.number()?;
    let reply = match from.byte()? {
        0 => Outcome::OneWay,
        1 => Outcome::Deferred(Box::new(Address::read(from)?)),
        2 => Outcome::Answered(from.bytes()?.into()),
        _ => return None,
    };
    Some((
        id,
        Session {
            number,
            reply,
            last_used,
        },
    ))
}

impl State {
    /// Handles a client's request that has a session header.
    pub(super) fn handle_request(
        &mut self,
        scope: Scope<'_>,
        bucket: u16,
        mut source: Source<'_>,
        request: &Request<'_>,
        effects: &mut Effects,
    ) -> Result<(), Stop> {
        let sessions = &mut self.sessions;
        let known = match request.header {
            Header::None => None,
            Header::Open => Some(Outcome::Answered(
                format!("session {}", sessions.open(self.epoch)).into(),
            )),
            Header::Verify { session } => Some(Outcome::Answered(sessions.verify(session))),
            Header::Once(id) => {
                source.request = Some(id);
                sessions.admit(id, scope.agent.is_sharded)
            }
        };
        let (answer, is_one_way) = match known {
            None => return self.handle(scope, bucket, "", source, &request.message, effects),
            Some(Outcome::OneWay) => (None, true),
            Some(Outcome::Deferred(original)) => {
                sessions
                    .waiters
                    .add(*original, source.sender.clone(), bucket, sessions.clock);
                (None, false)
            }
            Some(Outcome::Answered(text)) => (Some(text), false),
        };
        // The first attempt's reply may still wait for the leader's checksum to confirm it, so this
        // reply waits too.
        if let Some(batch) = &mut effects.batch {
            batch.record(0, &[]);
        }
        self.reply_to_client(bucket, source, answer, is_one_way, effects);
        Ok(())
    }

    pub(super) fn evict_sessions(&mut self) {
        let high_water = self
            .bounds
            .map_or_else(|| Limits::default().high_water, |bounds| bounds.high_water);
        self.sessions.evict(Capacity {
            sessions: high_water / HIGH_WATER_PER_SESSION,
            reply_bytes: high_water.saturating_mul(MAX_REPLIES),
        });
    }
}
