//! Logs commands until the buckets of the shards that this server [executes](super::executors) have
//! the declared indexes.
//!
//! It compares the two on every sweep, and remembers nothing of what it has logged. So it also
//! mends a bucket that a restore or a move has brought. It includes the buckets that have had no
//! call yet, whose first state is then indexed as it is committed.

use super::declarations::Declarations;
use super::executors::Executors;
use super::server::Server;
use super::supervisors::Supervisors;
use crate::agent::BucketAddress;
use crate::entities::Definition;
use crate::entities::buckets::entity_buckets;
use crate::event::Cx;
use crate::keys::GroupId;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_entity_protocol::Command;
use chatroom_entity_protocol::descriptions::Description;

/// For how many sweeps an index outlives its declaration, so that a rollback need not rebuild it.
const GRACE: u32 = 600;

#[derive(Debug, Default)]
pub(super) struct Indexer {
    /// The groups that were compared since the last sweep or declaration.
    reviewed: BTreeSet<GroupId>,
    /// The group of each command that is on its way through the log, by its request number.
    logging: BTreeMap<u64, GroupId>,
    /// The indexed fields of each group that no supervisor declares, and for how many sweeps.
    undeclared: BTreeMap<GroupId, BTreeMap<String, u32>>,
}

impl Indexer {
    pub(super) fn note_declaration(&mut self) {
        self.reviewed.clear();
    }

    /// Handles the end of a request, if it is one of the indexer's.
    pub(super) fn end_logging(&mut self, request: u64) {
        self.logging.remove(&request);
    }

    pub(super) fn sweep(&mut self, server: &impl Server, executors: &Executors) {
        self.undeclared.retain(|id, fields| {
            fields.values_mut().for_each(|sweeps| *sweeps += 1);
            let group = server.directory().find_group(*id);
            group.is_some_and(|group| executors.is_local(server, group))
        });
        self.reviewed.clear();
    }

    pub(super) fn review(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        executors: &Executors,
        supervisors: &Supervisors,
        declarations: &Declarations,
    ) {
        for &id in executors.own() {
            if !self.reviewed.contains(&id)
                && !self.logging.values().any(|group| *group == id)
                && let Some(group) = server.directory().find_group(id)
                && executors.is_local(server, group)
                && let Some(client) = supervisors.any_of(&server.directory().agent_of(group).name)
                && let Some(commands) = self.commands_for(server, declarations, group)
            {
                self.reviewed.insert(id);
                for (address, command) in commands {
                    let request = server.submit(cx, client, address, command.as_bytes());
                    self.logging.insert(request, id);
                }
            }
        }
    }

    /// Returns what the buckets of a group lack, or `None` if this server has no replica of it.
    fn commands_for(
        &mut self,
        server: &impl Server,
        declarations: &Declarations,
        group: usize,
    ) -> Option<Vec<(BucketAddress, String)>> {
        let state = &server.replica(group)?.state;
        let agent = server.directory().agent_of(group);
        let id = server.directory().group(group).id;
        let declared = declarations.indexes(&agent.name).unwrap_or_default();
        let version = declarations.version(&agent.name);
        let description = |field: &str| declarations.description(&agent.name, field);
        let before = self.undeclared.remove(&id).unwrap_or_default();
        let undeclared = self.undeclared.entry(id).or_default();
        let mut commands = Vec::new();
        for bucket in entity_buckets(agent.is_sharded) {
            let address = BucketAddress {
                agent: agent.id,
                bucket,
            };
            if server.group_of(address) != Some(group) {
                continue;
            }
            let mut missing = declared.clone();
            let entities = state.entities(bucket);
            for kept in entities.iter().flat_map(|entities| entities.definitions()) {
                let field = &*kept.field;
                if let Some(index) = declared.get(field) {
                    if Definition::new(*index).fingerprint() == kept.fingerprint()
                        && description(field) == kept.description.as_ref()
                    {
                        missing.remove(field);
                    }
                    continue;
                }
                let sweeps = before.get(field).copied().unwrap_or(0);
                let is_needed = !declared.is_empty()
                    && kept.description.is_some()
                    && entities.is_some_and(|entities| entities.shows_newer_states(&kept, version));
                if sweeps >= GRACE && !is_needed {
                    commands.push((address, Command::Unindex { field }.to_string()));
                }
                undeclared.insert(kept.field, sweeps);
            }
            for index in missing.into_values() {
                let command = Command::Index(index).to_string();
                commands.push((
                    address,
                    Description::append(command, description(index.field)),
                ));
            }
        }
        Some(commands)
    }
}
