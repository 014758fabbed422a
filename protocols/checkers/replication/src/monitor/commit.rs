//! Decodes Paxos Commit.
//!
//! The leader's `begin` proposes a transaction for a slot, and leaves the outcome open. The
//! participants' YES and NO only determine that outcome: the votes of Paxos are the acceptors'.

use super::Decoder;
use super::facts::{Ballot, Config, GroupId, Message, Proposal, Record, Replica, Value};
use super::wire::Fields;
use chatroom_commit::NodeEvent;
use chatroom_machine::VolumeId;
use chatroom_sim::names::Host;

#[derive(Clone, Debug)]
pub(crate) struct CommitDecoder {
    pub(crate) servers: u16,
    pub(crate) acceptors: u32,
}

impl CommitDecoder {
    fn ballot(&self, round: u64) -> Ballot {
        Ballot {
            round,
            owner: (round % u64::from(self.servers)) as u32,
            shows_owner: false,
        }
    }

    fn proposal(&self, fields: &mut Fields<'_>) -> Option<Proposal> {
        Some(Proposal {
            ballot: self.ballot(fields.number()?),
            slot: fields.number()?,
            value: value(fields)?,
        })
    }

    fn decode(&self, fields: &mut Fields<'_>, mut out: impl FnMut(Message)) -> Option<()> {
        let ballot = |fields: &mut Fields<'_>| Some(self.ballot(fields.number()?));
        match fields.word() {
            b"prepare" => out(Message::Prepare(ballot(fields)?, fields.number()?)),
            b"accepted" => out(Message::Report(ballot(fields)?, self.proposal(fields)?)),
            b"promise" => out(Message::Promise(ballot(fields)?, fields.number()?)),
            b"begin" => {
                let _state = fields.word();
                let (slot, term) = fields.pair()?;
                out(Message::Propose(Proposal {
                    ballot: self.ballot(term),
                    slot,
                    value: Value::Transaction((slot, term), None),
                }));
            }
            b"accept" => out(Message::Propose(self.proposal(fields)?)),
            b"stored" => out(Message::Vote(ballot(fields)?, fields.slots()?)),
            b"decide" => out(Message::Chosen(fields.number()?, value(fields)?)),
            b"decided" => {
                let term = fields.number()?;
                let slots = fields.slots()?;
                let commits = Some(fields.word() == b"yes");
                for slot in slots {
                    out(Message::Chosen(
                        slot,
                        Value::Transaction((slot, term), commits),
                    ));
                }
            }
            _ => {}
        }
        Some(())
    }
}

impl Decoder for CommitDecoder {
    type Event = NodeEvent;
    const LOG: VolumeId = VolumeId(0);

    fn config(&self, _: GroupId) -> Config {
        Config {
            first_slot: 1,
            ..Config::single(self.acceptors, true)
        }
    }

    fn message(&mut self, host: Host, _: u64, body: &[u8], mut out: impl FnMut(Replica, Message)) {
        self.decode(&mut Fields(body), |message| out(Replica::of(host), message));
    }

    fn record(&mut self, host: Host, volume: VolumeId, bytes: &[u8]) -> Option<(Replica, Record)> {
        let fields = &mut Fields(bytes);
        let record = match (volume, fields.word()) {
            (Self::LOG, b"promised") => Record::Promise(self.ballot(fields.number()?)),
            (Self::LOG, b"accepted") => Record::Vote(self.proposal(fields)?),
            (Self::LOG, b"decided") => Record::Chosen(fields.number()?, value(fields)?),
            (Self::LOG, b"state") => Record::Snapshot(fields.number()?),
            _ => return None,
        };
        Some((Replica::of(host), record))
    }
}

fn value(fields: &mut Fields<'_>) -> Option<Value> {
    Some(match fields.word() {
        b"-" => Value::Noop,
        outcome => Value::Transaction(fields.pair()?, Some(outcome == b"commit")),
    })
}
