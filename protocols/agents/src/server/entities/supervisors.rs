//! Tracks the *supervisors*, the clients that run entities' handlers, and chooses the server whose
//! supervisors run a shard's calls.
//!
//! That server, the *executor*, is the shard's leader if possible. Any replica will do, because it
//! sees only committed states and the log accepts one result for each call. So restarting a
//! supervisor needs no election, and servers that briefly disagree only run a handler twice.

use super::EntityHost;
use super::dispatch::Task;
use crate::format::Format;
use crate::frame::Item;
use crate::replica::Replica;
use crate::server::{Agents, Cx};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use chatroom_machine::Conn;

/// After this many checks without a message, one a second, a supervisor loses its tasks.
const MAX_SILENCE: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct Supervisors {
    pub(super) by_client: BTreeMap<Conn, Supervisor>,
    /// The entity types for which a supervisor takes tasks.
    types: BTreeSet<String>,
    have_changed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Supervisor {
    pub(super) types: BTreeSet<String>,
    window: usize,
    /// The tasks without a result, by their numbers.
    pub(super) tasks: BTreeMap<u64, Task>,
    silence: u32,
}

impl Supervisor {
    const fn is_active(&self) -> bool {
        self.window > 0 && self.silence < MAX_SILENCE
    }
}

impl Supervisors {
    pub(super) fn are_present(&self) -> bool {
        !self.by_client.is_empty()
    }

    /// Handles the request `work`.
    pub(super) fn enlist(&mut self, client: Conn, window: usize, types: &[&str]) {
        let supervisor = self.by_client.entry(client).or_default();
        supervisor.window = window;
        supervisor.types = types.iter().copied().map(String::from).collect();
        self.have_changed = true;
    }

    /// Notes a sign of life from a client, if it is a supervisor.
    pub(super) fn hear(&mut self, client: Conn) {
        if let Some(supervisor) = self.by_client.get_mut(&client) {
            self.have_changed |= core::mem::take(&mut supervisor.silence) >= MAX_SILENCE;
        }
    }

    /// Returns the supervisors that can take another task now.
    pub(super) fn with_room(
        &mut self,
        cx: &Cx<'_>,
    ) -> impl Iterator<Item = (&Conn, &mut Supervisor)> {
        self.by_client.iter_mut().filter(|(client, supervisor)| {
            supervisor.is_active()
                && supervisor.tasks.len() < supervisor.window
                && !cx.is_backpressured(**client)
        })
    }
}

impl EntityHost {
    /// Takes the tasks of a supervisor that has left, so that they are handed out again.
    pub(in crate::server) fn dismiss(&mut self, client: Conn) {
        if let Some(supervisor) = self.supervisors.by_client.remove(&client) {
            self.supervisors.have_changed = true;
            self.dispatcher.release(supervisor.tasks.into_values());
        }
    }

    /// Returns whether [`Agents::serve_entities`] has to act on a change of supervisors.
    pub(in crate::server) const fn has_news(&self) -> bool {
        self.supervisors.have_changed
    }

    pub(super) fn expire_supervisors(&mut self) {
        for supervisor in self.supervisors.by_client.values_mut() {
            supervisor.silence = supervisor.silence.saturating_add(1);
            if supervisor.silence == MAX_SILENCE {
                self.supervisors.have_changed = true;
                self.dispatcher
                    .release(core::mem::take(&mut supervisor.tasks).into_values());
            }
        }
    }
}

impl Agents {
    /// Finds the replica groups whose calls this server can run, and tells the peers of a change.
    pub(super) fn announce_supervisors(&mut self, cx: &mut Cx<'_>) {
        let (directory, supervisors) = (&self.directory, &mut self.entities.supervisors);
        if core::mem::take(&mut supervisors.have_changed) {
            let active = supervisors
                .by_client
                .values()
                .filter(|supervisor| supervisor.is_active());
            supervisors.types = active
                .flat_map(|supervisor| supervisor.types.clone())
                .collect();
        }
        let runnable = (supervisors.types.iter())
            .filter_map(|name| directory.find_entity(name))
            .flat_map(|agent| directory.groups_of(directory.agents[agent].id))
            .filter(|group| {
                self.replicas[*group]
                    .as_ref()
                    .is_some_and(Replica::follows_log)
            })
            .map(|group| directory.group(group).id);
        let announced = &mut self.peers[self.id as usize].runnable;
        if !runnable.clone().eq(announced.iter().copied()) {
            *announced = runnable.collect();
            for peer in 0..self.peers.len() as u32 {
                self.send_runnable(cx, peer);
            }
        }
    }

    /// Tells a peer that has just connected whose calls this server can run, if any.
    pub(in crate::server) fn introduce_supervisors(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if !self.peers[self.id as usize].runnable.is_empty() {
            self.send_runnable(cx, peer);
        }
    }

    fn send_runnable(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if self.peers[peer as usize].is_up && self.version_of(cx, peer) >= Format::V2 as u32 {
            let groups = self.peers[self.id as usize].runnable.clone();
            self.push(cx, peer, &Item::Runnable(groups));
        }
    }

    /// Returns the server that should run the calls of a replica group: its leader if that can,
    /// and otherwise the first voter that can.
    pub(super) fn executor(&self, index: usize) -> Option<u32> {
        let group = self.directory.group(index);
        let mut candidates = self
            .leader(index)
            .into_iter()
            .chain(group.voters.iter().copied());
        candidates.find(|server| self.peers[*server as usize].runnable.contains(&group.id))
    }

    /// Returns an entity type of which this server has a replica, but for which it has no
    /// supervisor.
    pub(in crate::server) fn unsupervised_type(&self) -> Option<&str> {
        let agents = self
            .owners
            .values()
            .map(|group| self.directory.agent_of(*group));
        let mut names = agents
            .filter(|agent| agent.kind.is_entity())
            .map(|agent| &*agent.name);
        names.find(|name| !self.entities.supervisors.types.contains(*name))
    }
}
