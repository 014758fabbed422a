//! The chat as a model for the explorer: clients broadcast, and after every input each server is
//! asked for its log and for the servers that are alive.

use super::judge::{
    ACCURACY, ARRIVAL_TIME, COMPLETENESS, EMPTY_START, FIFO, INCARNATION_ORDER, NO_CREATION,
    NO_DUPLICATION, OWN, PREFIX, REPLIES, VALIDITY, how_to_skip,
};
use super::{Chat, delivery};
use crate::explored::{violated, without_timeouts};
use chatroom_chat::{Config, NodeEvent};
use chatroom_core::{LINKS, MASTERS};
use chatroom_machine::{Instant, ListenerId};
use chatroom_sim::explore::{Cause, Model, State, Wire};
use chatroom_sim::observer::Violation;
use chatroom_sim::trace::{Record, RecordKind};
use std::collections::BTreeMap;
use std::hash::Hash;

/// Chat servers for the explorer, created by a function from their configuration.
#[derive(Clone, Copy, Debug)]
pub struct Explored<F> {
    make: F,
    checks_arrivals: bool,
}

impl<F> Explored<F> {
    /// Creates a model whose servers are created by `make`.
    pub const fn new(make: F) -> Self {
        Self {
            make,
            checks_arrivals: true,
        }
    }

    /// Leaves out optional checks. Without `arrival-time`, the explorer no longer knows an entry's
    /// session, and so finds a gap only while that session lasts.
    #[must_use]
    pub fn without(mut self, checks: &[&'static str]) -> Self {
        self.checks_arrivals = !checks.contains(&ARRIVAL_TIME);
        self
    }
}

/// A broadcast, identified by server, incarnation and number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Id {
    host: u8,
    incarnation: u8,
    number: u8,
}

/// What the explorer's checks remember about one server.
#[derive(Clone, Debug, Default, Hash)]
pub struct Memory {
    /// The connection of each session, by peer.
    sessions: BTreeMap<u8, Wire>,
    /// The last reply to `get`, and the broadcasts in it.
    reply: Vec<u8>,
    log: Vec<Id>,
}

/// What the explorer's checks remember about one side of a connection.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub struct End {
    /// The number of broadcasts that this side's incarnation had made when the session began here.
    first: Option<u8>,
    /// The number of messages delivered here.
    got: u8,
}

/// Returns the payload of a broadcast. No message is a prefix of another.
fn text_of(id: Id) -> String {
    format!("s{}l{}n{}.", id.host, id.incarnation, id.number)
}

fn id_of(text: &[u8]) -> Option<Id> {
    let text = std::str::from_utf8(text).ok()?;
    let (host, rest) = text.strip_prefix('s')?.split_once('l')?;
    let (incarnation, number) = rest.strip_suffix('.')?.split_once('n')?;
    let id = Id {
        host: host.parse().ok()?,
        incarnation: incarnation.parse().ok()?,
        number: number.parse().ok()?,
    };
    (text_of(id) == text).then_some(id)
}

impl<S, F> Model for Explored<F>
where
    S: Chat + Clone + Hash,
    F: Fn(Config) -> S,
{
    type Server = S;
    type Memory = Memory;
    type End = End;
    type History = ();

    const LINKS: ListenerId = LINKS;
    const CLIENTS: ListenerId = MASTERS;
    const HORIZON: Instant = Instant::from_micros(1_000_000);

    /// Uses the shipped configuration, except that only the backoff before a dial ever expires:
    /// heartbeats, suspicions and greetings lie beyond the horizon.
    fn spawn(&self, host: u8, _incarnation: u8, servers: u8) -> S {
        let mut config = Config::new(host.into(), servers.into());
        config.observe = true;
        config.times = without_timeouts();
        (self.make)(config)
    }

    fn command(&self, host: u8, incarnation: u8, number: u8) -> Vec<u8> {
        let id = Id {
            host,
            incarnation,
            number,
        };
        format!("broadcast {}\n", text_of(id)).into_bytes()
    }

    fn emitted(&self, state: &mut State<Self>, host: u8, event: &NodeEvent) {
        if let NodeEvent::Down { peer, .. } = event
            && let Ok(peer) = u8::try_from(*peer)
        {
            state.memory_mut(host).sessions.remove(&peer);
        } else if let NodeEvent::Up { conn, .. } = event
            && let Some((wire, side)) = state.wire(host, *conn)
        {
            let sessions = &mut state.memory_mut(host).sessions;
            sessions.insert(wire.host(1 - side), wire);
            let count = state.commands_sent(host, state.incarnation(host));
            let first = &mut state.ends_mut(wire)[side].memory.first;
            first.get_or_insert(count);
        }
    }

    fn check(&self, state: &mut State<Self>, host: u8, cause: Cause) -> Result<(), Violation> {
        let reply = state.reply_to(host, b"get\n");
        let body = reply
            .strip_prefix(b"messages ")
            .and_then(|rest| rest.strip_suffix(b"\n"));
        let Some(body) = body else {
            return violated(REPLIES, format!("server {host} does not reply to get"));
        };
        let memory = state.memory_mut(host);
        let Some(new) = body.strip_prefix(&*memory.reply) else {
            let text = format!(
                "server {host} replied to get with a log that does not extend the previous one"
            );
            return violated(REPLIES, text);
        };
        let mut log = memory.log.clone();
        let known = log.len();
        let entries = new.split(|b| *b == b',').filter(|entry| !entry.is_empty());
        for entry in entries {
            let id = check_entry(state, host, &log, entry)?;
            log.push(id);
            if self.checks_arrivals {
                check_arrival(state, host, cause, id)?;
            }
        }
        if cause == Cause::Command && log.len() == known {
            let own = text_of(last_of(state, host));
            return violated(
                OWN,
                format!("server {host} broadcast {own}, which is missing from its log"),
            );
        }
        check_alive(state, host)?;
        let memory = state.memory_mut(host);
        memory.reply = body.to_vec();
        memory.log = log;
        Ok(())
    }

    fn check_quiescent(&self, state: &State<Self>) -> Result<(), Violation> {
        for host in 0..state.servers() {
            let Some(memory) = state.memory(host) else {
                continue;
            };
            for other in 0..state.servers() {
                let up = state.server(other).is_some();
                let session = memory.sessions.contains_key(&other);
                if other == host || up == session {
                    continue;
                }
                let text = if up {
                    format!(
                        "when quiescent, server {host} has no session with running server {other}"
                    )
                } else {
                    format!("when quiescent, server {host} has a session with dead server {other}")
                };
                return violated(if up { ACCURACY } else { COMPLETENESS }, text);
            }
        }
        for (wire, ends) in state.links() {
            if !ends
                .iter()
                .all(|end| end.open && end.memory.first.is_some())
            {
                continue;
            }
            for side in 0..2 {
                let host = wire.host(side);
                let peer = wire.host(1 - side);
                let end = &ends[1 - side];
                let log = state.memory(host).map_or(&[][..], |memory| &memory.log);
                let incarnation = end.incarnation;
                let mut due = end.memory.first.unwrap_or(0)..state.commands_sent(peer, incarnation);
                if !due.all(|number| {
                    log.contains(&Id {
                        host: peer,
                        incarnation,
                        number,
                    })
                }) {
                    let text = format!(
                        "when quiescent, server {host} has not received all broadcasts of server {peer} on {wire}"
                    );
                    return violated(VALIDITY, text);
                }
            }
        }
        Ok(())
    }

    fn shows_violation(&self, property: &str, record: &Record) -> bool {
        match property {
            COMPLETENESS | ACCURACY => {
                record.kind == RecordKind::Event && delivery(record).is_none()
            }
            // A missing message has no event.
            VALIDITY => false,
            _ => delivery(record).is_some(),
        }
    }
}

/// Returns the last broadcast of a server that has made one.
fn last_of<M: Model>(state: &State<M>, host: u8) -> Id {
    let incarnation = state.incarnation(host);
    Id {
        host,
        incarnation,
        number: state.commands_sent(host, incarnation).saturating_sub(1),
    }
}

/// Checks one new entry of a log, and returns its broadcast.
fn check_entry<M: Model>(
    state: &State<M>,
    host: u8,
    log: &[Id],
    entry: &[u8],
) -> Result<Id, Violation> {
    let shown = String::from_utf8_lossy(entry);
    let known = id_of(entry).filter(|id| id.number < state.commands_sent(id.host, id.incarnation));
    let Some(id) = known else {
        let text = format!("server {host} has {shown} in its log, which was never broadcast");
        return violated(NO_CREATION, text);
    };
    if log.contains(&id) {
        return violated(
            NO_DUPLICATION,
            format!("server {host} has {shown} in its log twice"),
        );
    }
    let last = log.iter().rfind(|e| e.host == id.host);
    if let Some(last) = last {
        let text = format!(
            "server {host} has {shown} in its log after {}",
            text_of(*last)
        );
        if last.incarnation > id.incarnation {
            return violated(INCARNATION_ORDER, text);
        }
        if last.incarnation == id.incarnation && last.number > id.number {
            return violated(FIFO, text);
        }
    }
    Ok(id)
}

/// Checks that a new entry is the one that was due on the link that the server has just read.
fn check_arrival<M: Model<End = End>>(
    state: &mut State<M>,
    host: u8,
    cause: Cause,
    id: Id,
) -> Result<(), Violation> {
    let shown = text_of(id);
    if cause == Cause::Command && id == last_of(state, host) {
        return Ok(());
    }
    let Cause::Line(wire, side) = cause else {
        let text = format!("server {host} delivered {shown}, which it had not just received");
        return violated(ARRIVAL_TIME, text + &how_to_skip(ARRIVAL_TIME));
    };
    let ends = state.ends_mut(wire);
    let first = ends[1 - side].memory.first;
    let due = first.map(|first| first + ends[side].memory.got);
    let peer = (wire.host(1 - side), ends[1 - side].incarnation);
    ends[side].memory.got += 1;
    if (id.host, id.incarnation) != peer {
        let text = format!("server {host} delivered {shown} from a link of another incarnation");
        return violated(ARRIVAL_TIME, text + &how_to_skip(ARRIVAL_TIME));
    }
    let Some(due) = due.filter(|due| id.number >= *due) else {
        let text = format!("server {host} delivered {shown} from before the session {wire}");
        return violated(EMPTY_START, text);
    };
    if id.number > due {
        let dead = state.server(peer.0).is_none() || state.incarnation(peer.0) != peer.1;
        let text = format!("server {host} delivered {shown} on {wire}, expected number {due}");
        return violated(if dead { PREFIX } else { FIFO }, text);
    }
    Ok(())
}

/// Checks that `alive` lists the server itself and the peers that it has a session with.
fn check_alive<M: Model<Memory = Memory>>(state: &State<M>, host: u8) -> Result<(), Violation> {
    let sessions = state.memory(host).map(|memory| &memory.sessions);
    let up = |other: &u8| *other == host || sessions.is_some_and(|peers| peers.contains_key(other));
    let all: Vec<String> = (0..state.servers())
        .filter(up)
        .map(|id| id.to_string())
        .collect();
    let expected = format!("alive {}", all.join(","));
    let reply = state.reply_to(host, b"alive\n");
    let reply = String::from_utf8_lossy(&reply);
    if reply.strip_suffix('\n') == Some(&*expected) {
        return Ok(());
    }
    let text = format!(
        "server {host} replied {:?}, expected {expected:?}",
        reply.trim_end()
    );
    violated(REPLIES, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_identifies_its_broadcast_only_if_complete() {
        let id = Id {
            host: 2,
            incarnation: 1,
            number: 10,
        };
        let text = text_of(id);
        assert_eq!(id_of(text.as_bytes()), Some(id));
        for end in 0..text.len() {
            assert_eq!(id_of(&text.as_bytes()[..end]), None);
        }
    }
}
