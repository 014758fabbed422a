//! Migrates a sharded [`Store`] from hashing keys as they are written (rules V0) to hashing their
//! [canonical spelling](Respelled).
//!
//! 1. When a group's log switches to later rules, the group stops accepting requests and moving
//!    buckets away. Senders keep and repeat their requests, as when a bucket moves.
//! 2. Its buckets send each misplaced key-value pair to the right bucket. These are messages
//!    between agents, so they take effect exactly once through crashes. A bucket whose pairs are
//!    all acknowledged is *clean*, and stays so.
//! 3. Any bucket may have had a pair for any other, so the group resumes once its leader has found
//!    all buckets of the store clean (`replica/rehash.rs`).
//!
//! If a key had several values, the one under the canonical spelling stays, or else the first to
//! arrive. The others go to `KEY.conflict-1`, `KEY.conflict-2` and so on. A sharded store has no
//! `scan` under V1, and the server's log suppresses repeated warnings, so the store lists
//! these keys under [`CONFLICTS`].
//!
//! A request that was addressed under V0 can arrive at any later time. Its old bucket forwards
//! it, and the new one replies to the original sender.

use super::turn::Source;
use super::{Bucket, Effects, Scope, State, Stop, bucket_address};
use crate::agent::Address;
use crate::codec::{Read, Write};
use crate::keys::{BUCKETS, bucket_of};
use crate::message::{AgentMessage, Endpoint, OutboxEntry};
use crate::types::{Respelled, Store};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The ports (labels of an agent's inputs) at which a store's buckets send each other key-value
/// pairs, the names of conflicting keys, and forwarded requests.
const PAIR: &str = "pair";
const CONFLICT: &str = "conflict";
const FORWARDED: &str = "forwarded";
/// The key that counts the values which the migration renamed after a conflict. The keys
/// `chatroom.conflicts-1` and so on hold their new names.
const CONFLICTS: &str = "chatroom.conflicts";
/// Once this many bytes of pairs are in flight, further buckets wait until all are acknowledged.
const BATCH: usize = 512 << 10;
/// The bytes that a key-value pair counts towards [`BATCH`], in addition to its own size.
const OVERHEAD: usize = 64;

/// A group's progress in migrating a store's keys to their canonical buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rehash {
    /// Keys are hashed as written: the group is under V0, or is not part of a sharded store.
    #[default]
    Verbatim,
    Migrating {
        /// The buckets that may still have misplaced pairs.
        unchecked: BTreeSet<u16>,
    },
    /// Every bucket of the store, in all groups, has handed over its misplaced keys.
    Finished,
    /// The group began with canonical hashing, and knows nothing about the others.
    Unneeded,
}

impl Rehash {
    pub(crate) const fn is_migrating(&self) -> bool {
        matches!(self, Self::Migrating { .. })
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Verbatim => out.push(0),
            Self::Migrating { unchecked } => {
                out.push(1);
                out.list(unchecked, |out, id| out.number((*id).into()));
            }
            Self::Finished => out.push(2),
            Self::Unneeded => out.push(3),
        }
    }

    pub(super) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(match from.byte()? {
            0 => Self::Verbatim,
            1 => Self::Migrating {
                unchecked: from.numbers()?.into_iter().collect(),
            },
            2 => Self::Finished,
            3 => Self::Unneeded,
            _ => return None,
        })
    }
}

/// A key-value pair that is migrating to its correct bucket, in canonical spelling.
#[derive(Clone, Copy)]
struct Pair<'a> {
    key: &'a str,
    value: &'a str,
    /// How many keys were tried for this value and found occupied.
    conflicts: u64,
}

impl<'a> Pair<'a> {
    /// Returns the key to try next: `KEY`, or `KEY.conflict-N` after N conflicts.
    fn name(self) -> String {
        match self.conflicts {
            0 => self.key.into(),
            number => format!("{}.conflict-{number}", self.key),
        }
    }

    fn to_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.bytes(self.key.as_bytes());
        bytes.bytes(self.value.as_bytes());
        bytes.number(self.conflicts);
        bytes
    }

    fn read(mut from: &'a [u8]) -> Option<Self> {
        Some(Self {
            key: from.text()?,
            value: from.text()?,
            conflicts: from.number()?,
        })
    }
}

impl Scope<'_> {
    /// Returns whether the group belongs to a sharded store, and the sender is a bucket of that
    /// store.
    pub(crate) fn is_sibling(self, sender: Endpoint) -> bool {
        matches!(sender, Endpoint::Agent(address) if address.agent == self.agent.id)
            && self.agent.is_sharded_store()
    }
}

impl Bucket {
    /// Returns the oldest unacknowledged message to each bucket of its own agent.
    pub(crate) fn outgoing_to_siblings(
        &self,
        scope: Scope<'_>,
    ) -> impl Iterator<Item = &OutboxEntry> {
        let [first, end] = [0, BUCKETS].map(|id| Endpoint::Agent(bucket_address(scope, id)));
        self.outbox
            .range(first..end)
            .filter_map(|(_, stream)| stream.waiting.front())
    }
}

/// Returns whether `message` is migration traffic for `port`. A store has no routes, so any message
/// from its own buckets belongs to the migration.
fn is_internal(scope: Scope<'_>, message: &AgentMessage<'_>, port: &str) -> bool {
    matches!(message.from, Endpoint::Agent(address) if address.agent == scope.agent.id)
        && message.port == port
}

impl State {
    /// Starts the key migration if the group has just become a sharded store with canonical keys. A new
    /// group, for which `had_begun` is false, has no keys to migrate.
    pub(super) fn begin_rehash(&mut self, scope: Scope<'_>, had_begun: bool) {
        let is_canonical = self.rules.has_canonical_keys()
            && self.has_begun()
            && scope.agent.is_sharded
            && self.kind(scope).is_store();
        if is_canonical && self.rehash == Rehash::Verbatim {
            self.rehash = if had_begun {
                Rehash::Migrating {
                    unchecked: self.buckets.keys().copied().collect(),
                }
            } else {
                Rehash::Unneeded
            };
        }
    }

    /// Includes a bucket that has just moved here in the migration, since its source may have been
    /// under V0.
    pub(super) fn rehash_arrival(&mut self, id: u16) {
        if let Rehash::Migrating { unchecked } = &mut self.rehash {
            unchecked.insert(id);
        } else if self.rehash == Rehash::Unneeded
            && let Some(store) = self.buckets.get(&id).and_then(Bucket::agent_as::<Store>)
            && !store.misplaced(id).is_empty()
        {
            self.rehash = Rehash::Migrating {
                unchecked: [id].into(),
            };
        }
    }

    /// Sends the next batch of misplaced pairs, if the last one is acknowledged.
    pub(super) fn continue_rehash(&mut self, scope: Scope<'_>, effects: &mut Effects) {
        if !self.rehash.is_migrating() || self.has_pairs_in_flight(scope) {
            return;
        }
        let mut size = 0;
        while size < BATCH
            && let Rehash::Migrating { unchecked } = &mut self.rehash
            && let Some(id) = unchecked.pop_first()
        {
            let pairs = self.store_mut(id).map(|store| store.take_misplaced(id));
            for (key, value) in pairs.iter().flatten() {
                size += key.len() + value.len() + OVERHEAD;
                self.send_pair(
                    scope,
                    id,
                    Pair {
                        key,
                        value,
                        conflicts: 0,
                    },
                    effects,
                );
            }
        }
    }

    pub(super) fn finish_rehash(&mut self, effects: &mut Effects) {
        if self.rehash.is_migrating() {
            self.rehash = Rehash::Finished;
            effects.resumed = true;
        }
    }

    /// Returns whether this group's buckets have handed over all their misplaced keys.
    pub(crate) fn is_clean(&self, scope: Scope<'_>) -> bool {
        match &self.rehash {
            Rehash::Verbatim => false,
            Rehash::Migrating { unchecked } => {
                unchecked.is_empty() && !self.has_pairs_in_flight(scope)
            }
            Rehash::Finished | Rehash::Unneeded => true,
        }
    }

    /// Returns whether a message must wait for the end of the key migration.
    pub(crate) fn defers(&self, scope: Scope<'_>, message: &AgentMessage<'_>) -> bool {
        self.rehash.is_migrating()
            && !is_internal(scope, message, PAIR)
            && !is_internal(scope, message, CONFLICT)
    }

    /// Handles migration traffic, and forwards a request that was addressed to its key's old
    /// bucket. Returns `false` for any other message.
    pub(super) fn intercept(
        &mut self,
        scope: Scope<'_>,
        message: &AgentMessage<'_>,
        effects: &mut Effects,
    ) -> Result<bool, Stop> {
        if self.rehash == Rehash::Verbatim || !self.kind(scope).is_store() {
            return Ok(false);
        }
        let id = message.bucket;
        let mut body = message.body;
        if is_internal(scope, message, PAIR)
            && let Some(pair) = Pair::read(body)
        {
            self.adopt_pair(scope, id, pair, effects);
        } else if is_internal(scope, message, CONFLICT) {
            self.list_conflict(scope, id, body, effects);
        } else if is_internal(scope, message, FORWARDED)
            && let Some(sender) = Address::read(&mut body)
            && let Some(sent_in) = body.number()
            && let Some(port) = body.text()
        {
            self.handle(
                scope,
                id,
                port,
                Source::new(&sender, sent_in),
                body,
                effects,
            )?;
        } else if let Some(buckets) = Respelled::of(body).filter(|buckets| buckets.verbatim == id) {
            let mut request = message.sender.to_bytes();
            request.number(message.at.epoch);
            request.bytes(message.port.as_bytes());
            request.extend(body);
            let to = Endpoint::Agent(bucket_address(scope, buckets.canonical));
            self.send_internal(id, to, FORWARDED, request, effects);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Returns whether a bucket's message to a store could overtake one with the same key that was
    /// addressed under V0.
    pub(crate) fn would_overtake(
        &self,
        scope: Scope<'_>,
        from: u16,
        to: Endpoint,
        outgoing: &OutboxEntry,
    ) -> bool {
        let Endpoint::Agent(mut receiver) = to else {
            return false;
        };
        let Some(agent) = scope.directory.agent(receiver.agent) else {
            return false;
        };
        let respelled = |outgoing: &OutboxEntry| match outgoing {
            OutboxEntry::Message {
                reply_port: route,
                body,
                ..
            } if !route.is_empty() => scope.directory.agents[agent].respelled(body),
            OutboxEntry::Message { .. }
            | OutboxEntry::Answer { .. }
            | OutboxEntry::OneWay { .. }
            | OutboxEntry::Full { .. } => None,
        };
        let Some(buckets) =
            respelled(outgoing).filter(|buckets| buckets.canonical == receiver.bucket)
        else {
            return false;
        };
        receiver.bucket = buckets.verbatim;
        let old = self
            .buckets
            .get(&from)
            .and_then(|bucket| bucket.outbox.get(&Endpoint::Agent(receiver)));
        old.is_some_and(|stream| {
            stream
                .waiting
                .iter()
                .any(|earlier| respelled(earlier) == Some(buckets))
        })
    }

    /// Returns whether any migrated pair is unacknowledged. Forwarded requests, which a bucket may
    /// bring from a group that has finished, don't count: they wait for the end of the migration.
    /// Checking each stream's oldest entry suffices, because pairs are sent before any such
    /// request.
    fn has_pairs_in_flight(&self, scope: Scope<'_>) -> bool {
        let mut outgoing = self
            .buckets
            .values()
            .flat_map(|bucket| bucket.outgoing_to_siblings(scope));
        outgoing.any(|outgoing| matches!(outgoing, OutboxEntry::Message { port, .. } if **port != *FORWARDED))
    }

    fn store_mut(&mut self, id: u16) -> Option<&mut Store> {
        self.reset_caches();
        self.buckets.get_mut(&id)?.agent_as_mut()
    }

    fn adopt_pair(&mut self, scope: Scope<'_>, id: u16, pair: Pair<'_>, effects: &mut Effects) {
        let name = pair.name();
        if !self
            .store_mut(id)
            .is_some_and(|store| store.adopt(&name, pair.value))
        {
            let conflicts = pair.conflicts.saturating_add(1);
            self.send_pair(scope, id, Pair { conflicts, ..pair }, effects);
        } else if pair.conflicts > 0 {
            effects.conflicts.push(format!(
                "the key {} had a value under another spelling, which is now at the key {name}: keep the right \
                 value, and delete that key. `get {CONFLICTS}` counts such keys, `get {CONFLICTS}-1` names the first",
                pair.key
            ));
            let to = Endpoint::Agent(bucket_address(scope, bucket_of(CONFLICTS.as_bytes())));
            self.send_internal(id, to, CONFLICT, name.into(), effects);
        }
    }

    fn list_conflict(&mut self, scope: Scope<'_>, id: u16, name: &[u8], effects: &mut Effects) {
        if let Some(number) = self
            .store_mut(id)
            .and_then(|store| store.increment(CONFLICTS))
        {
            let key = &format!("{CONFLICTS}-{number}");
            let value = &String::from_utf8_lossy(name);
            self.send_pair(
                scope,
                id,
                Pair {
                    key,
                    value,
                    conflicts: 0,
                },
                effects,
            );
        }
    }

    fn send_pair(&mut self, scope: Scope<'_>, from: u16, pair: Pair<'_>, effects: &mut Effects) {
        let to = Endpoint::Agent(bucket_address(scope, bucket_of(pair.name().as_bytes())));
        self.send_internal(from, to, PAIR, pair.to_bytes(), effects);
    }

    /// Adds migration traffic directly to the outbox. No user code produced it, so it need not wait
    /// for the leader's checksum.
    fn send_internal(
        &mut self,
        from: u16,
        to: Endpoint,
        port: &str,
        body: Vec<u8>,
        effects: &mut Effects,
    ) {
        let outgoing = OutboxEntry::Message {
            port: port.into(),
            reply_port: "".into(),
            body,
        };
        self.backlog.add(to, &outgoing);
        self.enqueue(from, to, outgoing);
        effects.touched.insert((from, to));
    }
}
