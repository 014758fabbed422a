//! Decodes the replicated log, on which the key-value store and two of the chats run.

use super::Decoder;
use super::facts::{Ballot, Config, GroupId, Message, Proposal, Record, Replica, Value};
use super::wire::Fields;
use chatroom_machine::VolumeId;
use chatroom_paxos::{Change, LOG, Members, NodeEvent, SNAPSHOT};
use chatroom_sim::names::Host;

#[derive(Clone, Debug)]
pub(crate) struct LogDecoder {
    pub(crate) servers: u16,
    pub(crate) is_durable: bool,
}

impl Decoder for LogDecoder {
    type Event = NodeEvent;
    const LOG: VolumeId = LOG;

    fn config(&self, _: GroupId) -> Config {
        Config::single(self.servers.into(), self.is_durable)
    }

    fn message(&mut self, host: Host, _: u64, body: &[u8], mut out: impl FnMut(Replica, Message)) {
        if let Some(message) = message(&mut Fields(body)) {
            out(Replica::of(host), message);
        }
    }

    fn record(&mut self, host: Host, volume: VolumeId, bytes: &[u8]) -> Option<(Replica, Record)> {
        let record = match volume {
            LOG => record(&mut Fields(bytes))?,
            SNAPSHOT => snapshot(&mut Fields(bytes))?,
            _ => return None,
        };
        Some((Replica::of(host), record))
    }
}

fn message(fields: &mut Fields<'_>) -> Option<Message> {
    Some(match fields.word() {
        b"disk" => Message::Disk(fields.number()?),
        b"p1a" => Message::Prepare(ballot(fields)?, fields.number()?),
        b"pvalue" => Message::Report(ballot(fields)?, vote(fields)?),
        b"p1b" => Message::Promise(ballot(fields)?, 0),
        b"p2a" => Message::Propose(Proposal {
            ballot: ballot(fields)?,
            slot: fields.number()?,
            value: value(fields)?,
        }),
        b"p2b" => Message::Vote(ballot(fields)?, fields.slots()?),
        b"decide" => Message::Decide(ballot(fields)?, fields.number()?),
        b"chosen" => Message::Chosen(fields.number()?, value(fields)?),
        _ => return None,
    })
}

fn record(fields: &mut Fields<'_>) -> Option<Record> {
    Some(match fields.word() {
        b"i" => Record::Rewrite,
        b"p" => Record::Promise(ballot(fields)?),
        b"a" => Record::Vote(vote(fields)?),
        b"v" => Record::Chosen(fields.number()?, value(fields)?),
        _ => return None,
    })
}

/// Reads `[#FIRST_ID] [+SINCE MEMBERS MEMBERS] SLOT`.
fn snapshot(fields: &mut Fields<'_>) -> Option<Record> {
    if fields.0.starts_with(b"#") {
        fields.word();
    }
    if fields.0.starts_with(b"+") {
        for _ in 0..3 {
            fields.word();
        }
    }
    fields.number().map(Record::Snapshot)
}

fn ballot(fields: &mut Fields<'_>) -> Option<Ballot> {
    let (round, owner) = fields.pair()?;
    let server = owner.try_into().ok()?;
    Some(chatroom_paxos::Ballot { round, server }.into())
}

fn vote(fields: &mut Fields<'_>) -> Option<Proposal> {
    Some(Proposal {
        slot: fields.number()?,
        ballot: ballot(fields)?,
        value: value(fields)?,
    })
}

fn value(fields: &Fields<'_>) -> Option<Value> {
    Some(match fields.0 {
        b"-" => Value::Noop,
        [b'+', change @ ..] => {
            let (after, members) = str::from_utf8(change).ok()?.split_once(' ')?;
            Value::Members(Change {
                after: after.parse().ok()?,
                members: Members::parse(members)?,
            })
        }
        commands => Value::Data(commands.into()),
    })
}
