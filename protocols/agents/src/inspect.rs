//! Extracts the consensus messages and records from what servers send and store, for the
//! simulator's monitor. This is not a stable interface.

use crate::codec::Read;
use crate::composition::Composition;
use crate::consensus_codec::read_record;
use crate::frame::{Item, Payload};
use crate::journal::{BEGIN, BEGIN_WITH_FORMAT, CHUNK, END, Owner, RECORD};
use crate::keys::{GroupId, mix};
use crate::replica::{ToReplica, slot_of_snapshot};
use crate::table::{self, Table};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_consensus::{Bytes, Message, Record};

/// The sender of a message, or the owner of a record.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Replica {
    /// The id of the replica's group.
    pub group: u64,
    /// How often the group has restarted empty. Always 0 for a durable group.
    pub generation: u64,
    /// The replica's id within the group.
    pub id: u32,
    /// The table version that created the replica.
    pub since: u64,
}

/// What all table versions so far say about a replica group.
#[derive(Debug)]
#[non_exhaustive]
pub struct Group {
    /// The agent and the shard, in words.
    pub name: String,
    /// Whether the agent is durable.
    pub is_durable: bool,
    /// How many replicas bootstrap the log.
    pub initial_voters: u32,
    /// The replica ids of each chain that the group has had, head first.
    pub chains: BTreeSet<Vec<u32>>,
}

/// What a journal record adds to a replica's state.
#[derive(Debug)]
#[non_exhaustive]
pub enum Stored {
    /// A consensus record.
    Record(Record<Bytes>),
    /// A complete checkpoint of the slots below this one.
    Checkpoint(u64),
}

/// One direction of a session between two servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Session {
    sender: u32,
    link: u64,
    /// The far end, if the session runs in a tunnel.
    tunnel_to: Option<u32>,
}

/// Decodes the frames and journals of all servers of a grid.
#[derive(Debug, Default)]
pub struct Inspector {
    groups: BTreeMap<GroupId, Group>,
    /// The replicas by table version, group and server.
    placed: BTreeMap<(u64, GroupId, u32), Replica>,
    owners: BTreeMap<(u32, Owner), Replica>,
    /// The table version in each session's latest hello. The sender's current table would not do,
    /// because a queued message may outlive its replica.
    versions: BTreeMap<Session, u64>,
    /// The slot of each unfinished checkpoint, once its first chunk is known.
    checkpoints: BTreeMap<(u32, Owner), Option<u64>>,
}

impl Inspector {
    /// Creates an inspector for a grid that starts with these agents. `sizes` are the numbers of
    /// servers in the servers' configuration files, each of which implies a table of version 0.
    #[must_use]
    pub fn new(composition: &Composition, sizes: &[u32]) -> Self {
        let mut inspector = Self::default();
        let composition = composition.clone().with_implicit_routes();
        for &servers in sizes {
            inspector.add_table(&Table::of(&composition, servers));
        }
        inspector
    }

    /// Adds a table that a server has installed.
    pub fn add_table(&mut self, table: &Table) {
        for agent in &table.agents {
            for (shard, group) in agent.groups.iter().enumerate() {
                let known = self.groups.entry(group.id).or_insert_with(|| Group {
                    name: format!("shard {shard} of the agent {}", agent.spec.name),
                    is_durable: agent.spec.durable,
                    initial_voters: group.initial_voters,
                    chains: BTreeSet::new(),
                });
                if let Some(chain) = &group.chain {
                    let ids = chain
                        .members
                        .iter()
                        .filter_map(|member| group.replica_id(member.server));
                    known.chains.insert(ids.collect());
                }
                self.add_replicas(table.version, group);
            }
        }
    }

    fn add_replicas(&mut self, version: u64, group: &table::Group) {
        for (id, host) in (0..).zip(&group.replicas) {
            if let Some(since) = host.since {
                let replica = Replica {
                    group: group.id,
                    generation: 0,
                    id,
                    since,
                };
                self.placed
                    .insert((version, group.id, host.server), replica);
                self.owners
                    .insert((host.server, mix(group.id, since)), replica);
            }
        }
    }

    /// Returns the group with this id.
    #[must_use]
    pub fn group(&self, id: u64) -> Option<&Group> {
        self.groups.get(&id)
    }

    /// Passes the consensus messages in a frame to `out`, except those that `sender` only relays.
    /// `link` identifies the connection.
    pub fn frame(
        &mut self,
        sender: u32,
        link: u64,
        frame: &[u8],
        out: &mut dyn FnMut(Replica, Message<Bytes>),
    ) {
        self.items(
            Session {
                sender,
                link,
                tunnel_to: None,
            },
            frame,
            out,
        );
    }

    fn items(
        &mut self,
        session: Session,
        mut frame: &[u8],
        out: &mut dyn FnMut(Replica, Message<Bytes>),
    ) {
        while let Some(item) = Item::read(&mut frame) {
            if let Item::Replica(group, mut bytes) = item
                && let Some(generation) = bytes.number()
                && let Some(ToReplica::Consensus(message)) = ToReplica::read(&mut bytes, u32::MAX)
                && let Some(replica) = self.sender(session, group)
            {
                out(
                    Replica {
                        generation,
                        ..replica
                    },
                    message,
                );
            } else if let Item::Hello(hello) = &item {
                self.versions.insert(session, hello.version);
            } else if let Item::Tunnel(packet) = item
                && let Payload::Frame(inner) = packet.payload
                && packet.from == session.sender
            {
                let tunnel_to = Some(packet.to);
                self.items(
                    Session {
                        tunnel_to,
                        ..session
                    },
                    inner,
                    out,
                );
            }
        }
    }

    fn sender(&self, session: Session, group: GroupId) -> Option<Replica> {
        // The first server with a new table may send its hello before it emits the table.
        let ((latest, ..), _) = self.placed.last_key_value()?;
        let version = self.versions.get(&session)?.min(latest);
        self.placed.get(&(*version, group, session.sender)).copied()
    }

    /// Decodes the next record of a server's journal.
    pub fn record(&mut self, server: u32, mut bytes: &[u8]) -> Option<(Replica, Stored)> {
        let tag = bytes.byte()?;
        let owner = (server, bytes.number()?);
        let replica = *self.owners.get(&owner)?;
        let stored = match tag {
            RECORD => Stored::Record(read_record(&mut bytes, u32::MAX)?),
            END => Stored::Checkpoint(self.checkpoints.remove(&owner)??),
            BEGIN | BEGIN_WITH_FORMAT => {
                self.checkpoints.insert(owner, None);
                return None;
            }
            CHUNK => {
                let slot = self.checkpoints.get_mut(&owner)?;
                *slot = slot.or_else(|| slot_of_snapshot(bytes));
                return None;
            }
            _ => return None,
        };
        Some((replica, stored))
    }
}
