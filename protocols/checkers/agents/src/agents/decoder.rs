//! Decodes the agents, whose servers multiplex many replica groups over one link and one journal.

use chatroom_agents::inspect::{self, Inspector, Stored};
use chatroom_agents::{AgentsEvent, Composition};
use chatroom_consensus::{self as consensus, Bytes, Members};
use chatroom_core::NodeEvent;
use chatroom_machine::VolumeId;
use chatroom_replication_checker::monitor::Decoder;
use chatroom_replication_checker::monitor::facts::{
    Config, GroupId, Message, Proposal, Record, Replica, Value,
};
use chatroom_sim::names::Host;

#[derive(Debug)]
pub(super) struct AgentsDecoder {
    inspector: Inspector,
    has_disks: bool,
}

impl AgentsDecoder {
    pub(super) fn new(composition: &Composition, sizes: &[u32], has_disks: bool) -> Self {
        Self {
            inspector: Inspector::new(composition, sizes),
            has_disks,
        }
    }
}

impl Decoder for AgentsDecoder {
    type Event = NodeEvent<AgentsEvent>;
    const LOG: VolumeId = VolumeId(0);

    fn config(&self, group: GroupId) -> Config {
        let group = self
            .inspector
            .group(group.id)
            .expect("the inspector has named the group");
        Config {
            name: Some(group.name.clone()),
            is_durable: self.has_disks && group.is_durable,
            first_slot: 0,
            initial_members: Members::initial(0..group.initial_voters),
            chains: if self.has_disks {
                group.chains.iter().cloned().collect()
            } else {
                Vec::new()
            },
        }
    }

    fn message(
        &mut self,
        host: Host,
        link: u64,
        body: &[u8],
        mut out: impl FnMut(Replica, Message),
    ) {
        self.inspector
            .frame(host.0.into(), link, body, &mut |sender, sent| {
                if let Some(message) = message(sent) {
                    out(replica(sender), message);
                }
            });
    }

    fn record(&mut self, host: Host, volume: VolumeId, bytes: &[u8]) -> Option<(Replica, Record)> {
        if volume != Self::LOG {
            return None;
        }
        let (owner, stored) = self.inspector.record(host.0.into(), bytes)?;
        Some((replica(owner), record(stored)?))
    }

    fn event(&mut self, event: &Self::Event) {
        if let NodeEvent::Protocol(AgentsEvent::Table(table)) = event {
            self.inspector.add_table(table);
        }
    }
}

const fn replica(replica: inspect::Replica) -> Replica {
    Replica {
        group: GroupId {
            id: replica.group,
            generation: replica.generation,
        },
        id: replica.id,
        since: replica.since,
    }
}

fn message(message: consensus::Message<Bytes>) -> Option<Message> {
    use consensus::Message as Wire;
    Some(match message {
        Wire::Disk(disk) => Message::Disk(disk),
        Wire::P1a(ballot, from) => Message::Prepare(ballot.into(), from),
        Wire::Pvalue(ballot, slot, voted, bytes) => {
            Message::Report(ballot.into(), proposal(voted, slot, bytes))
        }
        Wire::P1b(ballot) => Message::Promise(ballot.into(), 0),
        Wire::P2a(ballot, slot, bytes) => Message::Propose(proposal(ballot, slot, bytes)),
        Wire::P2b(ballot, slot, count) => Message::Vote(ballot.into(), slot..slot + count),
        Wire::Decide(ballot, slot) => Message::Decide(ballot.into(), slot),
        Wire::Chosen(slot, bytes) => Message::Chosen(slot, value(bytes)),
        Wire::Status(_)
        | Wire::PreVote(..)
        | Wire::PreVoteGranted(_)
        | Wire::Nack(_)
        | Wire::Learn(_)
        | Wire::Tip(_) => return None,
    })
}

fn record(stored: Stored) -> Option<Record> {
    use consensus::Record::{Accepted, Learned, Promised};
    Some(match stored {
        Stored::Record(Promised(ballot)) => Record::Promise(ballot.into()),
        Stored::Record(Accepted(slot, ballot, bytes)) => {
            Record::Vote(proposal(ballot, slot, bytes))
        }
        Stored::Record(Learned(slot, bytes)) => Record::Chosen(slot, value(bytes)),
        Stored::Checkpoint(slot) => Record::Snapshot(slot),
        Stored::Record(_) | _ => return None,
    })
}

fn proposal(ballot: consensus::Ballot, slot: u64, bytes: Bytes) -> Proposal {
    Proposal {
        ballot: ballot.into(),
        slot,
        value: value(bytes),
    }
}

fn value(bytes: Bytes) -> Value {
    match bytes {
        Bytes::Noop => Value::Noop,
        Bytes::Change(change) => Value::Members(change),
        Bytes::Data(data) => Value::Data(data),
    }
}
