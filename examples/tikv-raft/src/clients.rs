//! Clients' requests. A write is answered when its entry is applied. A read bypasses the log: it is
//! answered when the library has confirmed a read index, and that entry is applied.

use crate::{Context, Store, server_id};
use chatroom_machine::Conn;
use raft::{ReadState, StateRole};
use std::collections::BTreeMap;
use std::mem;

/// How many requests may wait for a reply. Further ones are answered with `busy`.
const MAX_PENDING: usize = 1024;

/// `ID get KEY` or `ID set KEY VALUE`. The reply repeats the id, because replies may be reordered.
pub(crate) struct Request {
    id: String,
    key: String,
    /// The value to write, or `None` for a read.
    pub(crate) value: Option<String>,
}

impl Request {
    pub(crate) fn parse(line: &str) -> Result<Self, String> {
        let words: Vec<_> = line.split_whitespace().collect();
        let (id, key, value) = match words[..] {
            [id, "get", key] => (id, key, None),
            [id, "set", key, value] => (id, key, Some(value.to_owned())),
            _ => {
                let expected = "ID get KEY or ID set KEY VALUE";
                return Err(format!("unknown request {line:?}: expected {expected}"));
            }
        };
        let id = id.to_owned();
        let key = key.to_owned();
        Ok(Self { id, key, value })
    }
}

/// Where a reply goes.
pub(crate) struct Caller {
    client: Conn,
    id: String,
}

impl Caller {
    fn reply(self, cx: &mut Context<'_>, text: &str) {
        cx.reply(self.client, format!("{} {text}\n", self.id).as_bytes());
    }
}

pub(crate) struct PendingRead {
    caller: Caller,
    key: String,
    round: u64,
    /// The entry that must be applied first, once the library has confirmed the round.
    pub(crate) index: Option<u64>,
}

/// The requests that a leader has yet to answer.
#[derive(Default)]
pub(crate) struct Clients {
    /// The writes, by the index of their entry.
    pub(crate) writes: BTreeMap<u64, Caller>,
    pub(crate) reads: Vec<PendingRead>,
    /// The reads of one round share a read index. The round's number is its context in the library,
    /// and must not repeat within a term: a late reply to an old heartbeat would confirm it.
    next_round: u64,
}

impl Clients {
    pub(crate) fn is_waiting(&self, client: Conn) -> bool {
        self.writes.values().any(|caller| caller.client == client)
            || self.reads.iter().any(|read| read.caller.client == client)
    }

    /// Gives up on all requests when the leader is deposed. The library forgets the reads, and the
    /// next leader may commit other entries at the indexes of the writes.
    pub(crate) fn abandon(&mut self, cx: &mut Context<'_>) {
        for caller in mem::take(&mut self.writes).into_values() {
            caller.reply(cx, "unknown");
        }
        for read in self.reads.drain(..) {
            read.caller.reply(cx, "not-leader");
        }
    }

    pub(crate) fn answer_write(&mut self, cx: &mut Context<'_>, index: u64) {
        if let Some(caller) = self.writes.remove(&index) {
            caller.reply(cx, "ok");
        }
    }

    pub(crate) fn confirm_reads(&mut self, states: &[ReadState]) {
        for state in states {
            for read in &mut self.reads {
                if state.request_ctx == read.round.to_be_bytes() {
                    read.index = Some(state.index);
                }
            }
        }
    }
}

impl Store {
    pub(crate) fn on_request(&mut self, cx: &mut Context<'_>, client: Conn, request: Request) {
        let Request { id, key, value } = request;
        let caller = Caller { client, id };
        if self.node.raft.state != StateRole::Leader {
            match server_id(self.node.raft.leader_id) {
                Some(leader) => caller.reply(cx, &format!("not-leader {leader}")),
                None => caller.reply(cx, "not-leader"),
            }
        } else if self.clients.writes.len() + self.clients.reads.len() >= MAX_PENDING {
            caller.reply(cx, "busy");
        } else if let Some(value) = value {
            let data = format!("{key} {value}").into_bytes();
            let result = self.node.propose(Vec::new(), data);
            result.expect("a leader with this configuration accepts every proposal");
            let index = self.node.raft.raft_log.last_index();
            self.clients.writes.insert(index, caller);
        } else {
            self.clients.reads.push(PendingRead {
                caller,
                key,
                round: self.clients.next_round,
                index: None,
            });
        }
    }

    /// Starts a round for the new reads. They must wait until the leader has committed an entry of
    /// its own term, because the library silently drops earlier requests.
    pub(crate) fn request_read_index(&mut self) {
        let round = self.clients.next_round;
        let newest = self.clients.reads.last().map(|read| read.round);
        if newest == Some(round) && self.node.raft.commit_to_current_term() {
            self.node.read_index(round.to_be_bytes().into());
            self.clients.next_round += 1;
        }
    }

    pub(crate) fn answer_reads(&mut self, cx: &mut Context<'_>) {
        let applied = self.node.raft.raft_log.applied;
        let is_due = |read: &mut PendingRead| read.index.is_some_and(|index| index <= applied);
        for read in self.clients.reads.extract_if(.., is_due) {
            match self.values.get(&read.key) {
                Some(value) => read.caller.reply(cx, &format!("value {value}")),
                None => read.caller.reply(cx, "none"),
            }
        }
    }
}
