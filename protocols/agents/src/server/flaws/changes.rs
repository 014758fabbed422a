//! The flaws that concern changes of the table.

use super::{Agents, Cx, Flaw, Flawed};
use crate::keys::hash;
use crate::letter::{Entry, Part, Party};
use crate::parcel::{Content, Parcel};
use crate::replica::Replica;
use crate::state::{ALL, Packed, Scope};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::PAUSE;

impl Flawed {
    /// Changes part of a bucket that a peer sent, and returns it as an entry.
    pub(super) fn alter_part(&mut self, mut part: Part<'_>) -> Vec<u8> {
        let (directory, mut entry) = (Arc::clone(&self.agents.directory), Vec::new());
        let group = directory.find_group(part.from);
        let scope = group.map(|group| Scope::new(&directory, group));
        let packed = scope.and_then(|scope| Some((scope, Packed::read(scope, part.bytes)?)));
        let bytes = packed.map_or_else(|| part.bytes.into(), |(scope, it)| self.spoil(scope, it));
        if part.bytes.len() as u64 == part.length {
            (part.length, part.sum) = (bytes.len() as u64, hash(&bytes));
        }
        if self.has(Flaw::TakenTwice) {
            let counts = self.replicas().map(|it| it.state.moves.count(part.bucket));
            part.count = part.count.max(counts.max().unwrap_or_default() + 1);
        }
        if self.has(Flaw::ArrivedEarly) {
            let content = Content::Arrived((part.bucket, part.count), ALL);
            let to = Party::Group(part.from);
            self.agents.parcels.push_back((0, Parcel { to, content }));
        }
        Entry::Part(Part {
            bytes: &bytes,
            ..part
        })
        .write(&mut entry);
        entry
    }

    fn spoil(&self, scope: Scope<'_>, mut packed: Packed) -> Vec<u8> {
        let bucket = &mut packed.bucket;
        match self.flaw {
            Some(Flaw::MovedWithoutState) => bucket.agent = (scope.agent.kind.new)().into(),
            Some(Flaw::MovedWithoutInbox) => bucket.inbox.clear(),
            Some(Flaw::MovedWithoutOutbox) => bucket.outbox.clear(),
            Some(Flaw::MovedWithoutTimers) => packed.timers.clear(),
            Some(Flaw::MovedWithoutIndex) => bucket.handled = 0,
            // The log of a new shard has just begun.
            Some(Flaw::MovedWithoutTime) => packed.now = 0,
            _ => {}
        }
        packed.to_bytes()
    }

    /// Called before the server does what follows from its input.
    pub(super) fn spoil_change(&mut self, cx: &mut Cx<'_>) {
        let (agents, flaw) = (&mut self.agents, self.flaw);
        let directory = Arc::clone(&agents.directory);
        for group in 0..agents.replicas.len() {
            let scope = Scope::new(&directory, group);
            if flaw == Some(Flaw::DeletedEarly) && scope.group.is_changing {
                agents
                    .peers
                    .iter_mut()
                    .for_each(|it| it.done.extend([scope.group.id]));
                agents.versions.done.insert(scope.group.id);
            }
            if flaw == Some(Flaw::JoinedEarly) {
                let peers = agents.peers.iter_mut().map(|it| &mut it.done);
                let all = peers.chain([&mut agents.versions.done]);
                all.for_each(|done| done.extend([scope.group.chain_report()]));
            }
            let Some(Replica { state, next, .. }) = &mut agents.replicas[group] else {
                continue;
            };
            match flaw {
                Some(Flaw::AnswersNotSent) if scope.group.is_changing => {
                    state.orders.steady = (0..agents.peers.len() as u32).collect();
                }
                Some(Flaw::UpgradedLocally)
                    if state.has_begun() && state.settings != scope.agent.settings =>
                {
                    let _ = state.set(scope, (*scope.agent.settings).clone());
                }
                Some(Flaw::UpgradedEmpty)
                    if state.has_begun() && state.settings.kind != scope.agent.settings.kind =>
                {
                    let new = state.kind(scope).new;
                    state
                        .buckets
                        .values_mut()
                        .for_each(|it| it.agent = new().into());
                }
                Some(Flaw::NewcomersBegin)
                    if *next == 0
                        && scope.group.founders == 0
                        && scope.group.voters == [agents.id]
                        && !self.founded.contains(&scope.group.id) =>
                {
                    self.founded.push(scope.group.id);
                    found(agents, cx, group);
                }
                _ => {}
            }
        }
    }
}

/// Replaces a replica by one that takes itself for the only founder of its group.
fn found(agents: &mut Agents, cx: &mut Cx<'_>, group: usize) {
    let directory = Arc::clone(&agents.directory);
    let mut alone = directory.group(group).clone();
    let mut here = agents.here(cx, &directory, group);
    alone.seats.retain(|it| it.server == agents.id);
    alone.founders = 1;
    here.scope.group = &alone;
    agents.replicas[group] = Some(Replica::new(here, false, PAUSE));
    agents.start_replica(cx, group);
}
