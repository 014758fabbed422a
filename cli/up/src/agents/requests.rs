//! Reconstructs the path of each request from agent to agent, from the traces of all servers.
//!
//! All times are microseconds on the web UI's clock. A *mark* is the fingerprint by which traces
//! match the sending of a message (its *cause*) with its handling.
//!
//! A sharded agent has an instance for each bucket.

use super::entity_messages::{readable, readable_reply};
use crate::lines::excerpt;
use chatroom_agents::{AgentsEvent, Observed, Table, Turn};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

/// How long events are buffered so that those of all servers can be sorted, in microseconds. An
/// event then waits up to `CAUSE_TIMEOUT` for the matching send, which may predate the trace.
const HOLD: i64 = 50_000;
const CAUSE_TIMEOUT: i64 = 500_000;
/// The ages at which an unanswered request is shown as waiting, in microseconds. There is an upper
/// bound because an agent need not reply.
const WAITING: std::ops::Range<i64> = 20_000..60_000_000;
/// The maximum number of buffered events, and of messages in flight. Beyond it they are dropped,
/// and the paths of their requests stay incomplete.
const MAX_KEPT: usize = 50_000;
/// How many requests are kept. Beyond that the oldest are forgotten.
const MAX_REQUESTS: usize = 10_000;
/// How many hops of a request are kept, and how many bytes of a message.
const MAX_HOPS: usize = 32;
const MAX_TEXT: usize = 120;
/// How many requests the web UI lists, and how many of those that wait.
const LISTED: usize = 30;
const LISTED_WAITING: usize = 5;
/// Once the request list is full, it gains one entry per this many microseconds, to stay readable.
const PACE: i64 = 300_000;

#[derive(Debug)]
pub(super) struct Request {
    id: u64,
    at: i64,
    server: usize,
    agent: Arc<str>,
    message: String,
    /// Whether it was sent from the web UI.
    is_own: bool,
    /// One `[FROM, AGENT, SHARD, SERVER, MESSAGE, SENT, HANDLED]` for each message that an agent
    /// handled for this request. `FROM` is the sending agent, `client` or `timer`. `SENT` and
    /// `HANDLED` are times since the request.
    hops: Vec<Value>,
    /// The reply: its latency, its payload, and whether it is an error.
    answer: Option<(i64, String, bool)>,
}

/// A message that was sent and has not been handled.
#[derive(Debug)]
struct Sent {
    /// The id of the client request that led to this message.
    request: Option<u64>,
    at: i64,
    /// The agent that sent it, unless a client did.
    from: Option<Arc<str>>,
}

/// A time, a server, and the event that it traced. `None` means that the server's trace ended.
type Entry = (i64, usize, Option<AgentsEvent>);

#[derive(Debug, Default)]
pub(super) struct Requests {
    /// The time up to which events have been sorted. `before` is its value in the previous frame.
    now: i64,
    before: i64,
    arrived: Vec<Entry>,
    /// Sorted events whose matching send has not been seen yet.
    early: Vec<Entry>,
    /// The index of the next message, by agent, bucket and epoch. Every replica reports each
    /// message, and only the first report counts.
    next: HashMap<(Arc<str>, u16, u64), u64>,
    /// The messages in flight, by fingerprint, oldest first.
    sent: HashMap<u64, VecDeque<Sent>>,
    requests: BTreeMap<u64, Request>,
    /// The ids of unanswered requests, by fingerprint.
    open: HashMap<u64, u64>,
    /// The server and the payload of the last message that the user sent from the web UI.
    own: Option<(usize, String)>,
    listed: VecDeque<u64>,
    changed: BTreeSet<u64>,
    /// The rate limiter's clock, which advances by [`PACE`] for each listed request.
    paced: i64,
    /// The names of the agents whose messages are those of entities.
    entity_types: BTreeSet<String>,
}

fn text(bytes: &[u8]) -> String {
    let start = &bytes[..bytes.len().min(2 * MAX_TEXT)];
    excerpt(&String::from_utf8_lossy(start), MAX_TEXT)
}

impl Request {
    /// Returns the request's latency in microseconds, if it was answered.
    pub(super) fn latency(&self) -> Option<i64> {
        self.answer.as_ref().map(|(latency, ..)| *latency)
    }

    /// Returns the text that a filter searches, in lower case: the agents and messages on the
    /// request's path, its reply, and `error` or `waits` if that applies.
    fn searchable(&self) -> String {
        let mut parts = vec![&*self.agent, &self.message];
        let hops = self.hops.iter().filter_map(Value::as_array);
        parts.extend(hops.flatten().filter_map(Value::as_str));
        match &self.answer {
            Some((_, reply, true)) => parts.extend(["error", reply]),
            Some((_, reply, false)) => parts.push(reply),
            None => parts.push("waits"),
        }
        parts.join(" ").to_lowercase()
    }

    pub(super) fn describe(&self) -> Value {
        json!({
            "id": self.id, "at": self.at, "server": self.server, "agent": &*self.agent,
            "message": self.message, "own": self.is_own, "hops": self.hops, "answer": self.answer,
        })
    }
}

impl Requests {
    pub(super) fn push(&mut self, at: i64, server: usize, event: Option<AgentsEvent>) {
        if self.arrived.len() + self.early.len() < MAX_KEPT || event.is_none() {
            self.arrived.push((at, server, event));
        }
    }

    pub(super) fn note_entity_types(&mut self, table: &Table) {
        let agents = table.composition().agents.into_iter();
        let entity_types = agents.filter(|agent| agent.kind == "entity");
        self.entity_types = entity_types.map(|agent| agent.name).collect();
    }

    /// Returns the text that stands for a message to `agent`, or `None` if it is not shown.
    fn shown(&self, agent: &str, message: &[u8]) -> Option<String> {
        if self.entity_types.contains(agent) {
            readable(message).map(|message| excerpt(&message, MAX_TEXT))
        } else {
            Some(text(message))
        }
    }

    /// Notes a message that was sent from the web UI, so that it is listed.
    pub(super) fn expect(&mut self, server: usize, message: &str) {
        self.own = Some((server, text(message.trim().as_bytes())));
    }

    pub(super) fn get(&self, id: u64) -> Option<&Request> {
        self.requests.get(&id)
    }

    /// Returns up to `LISTED` requests, newest first, that began by the time `until` and contain
    /// every word of `filter` in any case.
    pub(super) fn find(&self, filter: &str, until: i64) -> Value {
        let filter = filter.to_lowercase();
        let matches = self.requests.values().rev().filter(|request| {
            let text = request.searchable();
            request.at <= until && filter.split_whitespace().all(|word| text.contains(word))
        });
        matches.take(LISTED).map(Request::describe).collect()
    }

    /// Handles the events that are old enough, whose timestamps may be off by `error`. Returns the
    /// ids of the requests that were answered.
    pub(super) fn advance(&mut self, now: i64, error: i64) -> Vec<u64> {
        self.before = self.now;
        self.now = now - HOLD - error;
        self.arrived.sort_by_key(|(at, ..)| *at);
        let due = self.arrived.partition_point(|(at, ..)| *at <= self.now);
        for entry in self.arrived.drain(..due) {
            if let Some(AgentsEvent::Handled {
                agent, observed, ..
            }) = &entry.2
            {
                let bucket = (Arc::clone(agent), observed.bucket, observed.epoch);
                let next = self.next.entry(bucket).or_default();
                if observed.index < *next {
                    continue;
                }
                *next = observed.index + 1;
            }
            self.early.push(entry);
        }
        let mut answered = Vec::new();
        loop {
            let mut early = std::mem::take(&mut self.early);
            let before = early.len();
            // Equal messages are matched with their sends in order, so none may overtake another.
            let mut waiting = BTreeSet::new();
            early.retain(|entry| {
                let mark = match &entry.2 {
                    Some(AgentsEvent::Handled { observed, .. }) => observed.marks.first().copied(),
                    Some(_) | None => None,
                };
                let waits = waiting.contains(&mark) || !self.handle(entry, error, &mut answered);
                waiting.extend(waits.then_some(mark));
                waits
            });
            self.early = early;
            if self.early.len() == before {
                break;
            }
        }
        while self.requests.len() > MAX_REQUESTS {
            self.requests.pop_first();
        }
        let is_open =
            |request: &Request| request.answer.is_none() && now - request.at < WAITING.end;
        let requests = &self.requests;
        self.open
            .retain(|_, id| requests.get(id).is_some_and(is_open));
        if self.sent.values().map(VecDeque::len).sum::<usize>() > MAX_KEPT {
            self.sent.clear();
        }
        answered
    }

    /// Handles an event. Returns false if it must be retried because its send has not been seen
    /// yet.
    fn handle(
        &mut self,
        &(at, server, ref event): &Entry,
        error: i64,
        done: &mut Vec<u64>,
    ) -> bool {
        match event {
            Some(AgentsEvent::Asked {
                sender,
                agent,
                message,
                ..
            }) => match self.shown(agent, message) {
                Some(message) => self.begin(at, server, sender.mark(), agent, message),
                None => self.send(sender.mark(), None, at, None),
            },
            Some(AgentsEvent::Handled {
                agent,
                shard,
                observed,
            }) => return self.hop(at, server, error, agent, *shard, observed),
            Some(AgentsEvent::Answered {
                sender,
                is_error,
                text: answer,
                ..
            }) => {
                let id = self.open.remove(&sender.mark());
                if let Some(request) = id.and_then(|id| self.requests.get_mut(&id)) {
                    let (reply, has_failed) = if self.entity_types.contains(&*request.agent) {
                        readable_reply(&text(answer))
                    } else {
                        (text(answer), false)
                    };
                    request.answer = Some((at - request.at, reply, *is_error || has_failed));
                    done.push(request.id);
                }
            }
            Some(_) => {}
            None => {
                let open = self
                    .requests
                    .values_mut()
                    .filter(|request| request.answer.is_none());
                for request in open.filter(|request| request.server == server) {
                    let why = "unknown, since the page has lost the server".into();
                    request.answer = Some((at - request.at, why, true));
                    done.push(request.id);
                }
            }
        }
        true
    }

    fn begin(&mut self, at: i64, server: usize, mark: u64, agent: &Arc<str>, message: String) {
        let id = self.requests.last_key_value().map_or(0, |(id, _)| id + 1);
        let own = self
            .own
            .take_if(|(via, sent)| *via == server && *sent == message);
        let request = Request {
            id,
            at,
            server,
            agent: Arc::clone(agent),
            message,
            is_own: own.is_some(),
            hops: Vec::new(),
            answer: None,
        };
        self.requests.insert(id, request);
        self.open.insert(mark, id);
        self.send(mark, Some(id), at, None);
        if own.is_some() {
            self.list(id);
        }
    }

    fn send(&mut self, mark: u64, request: Option<u64>, at: i64, from: Option<Arc<str>>) {
        let sent = self.sent.entry(mark).or_default();
        sent.push_back(Sent { request, at, from });
    }

    /// Adds an agent's handling of a message to the path of the request that led to it. Returns
    /// false if the send of that message has not been seen yet, and may still arrive.
    fn hop(
        &mut self,
        at: i64,
        server: usize,
        error: i64,
        agent: &Arc<str>,
        shard: u32,
        observed: &Observed,
    ) -> bool {
        let Some((mark, marks)) = observed.marks.split_first() else {
            return true;
        };
        let mut equal = self.sent.remove(mark).unwrap_or_default();
        let is_cause = equal.front().is_some_and(|sent| sent.at <= at + error);
        let cause = is_cause.then(|| equal.pop_front()).flatten();
        if !equal.is_empty() {
            self.sent.insert(*mark, equal);
        }
        if cause.is_none() && self.before < at + CAUSE_TIMEOUT {
            return false;
        }
        let at = cause.as_ref().map_or(at, |sent| at.max(sent.at));
        let id = cause.as_ref().and_then(|sent| sent.request);
        let message = self.shown(agent, &observed.message);
        let request = id.and_then(|id| self.requests.get_mut(&id));
        if let Some((request, cause)) = request
            .filter(|request| request.hops.len() < MAX_HOPS)
            .zip(cause)
            && let Some(message) = message
        {
            let from = match &*observed.port {
                Turn::TIMER => "timer",
                _ => cause.from.as_deref().unwrap_or("client"),
            };
            let sent = cause.at - request.at;
            let handled = at - request.at;
            let hop = json!([from, &**agent, shard, server, message, sent, handled]);
            request.hops.push(hop);
            self.changed.insert(request.id);
        }
        for mark in marks {
            self.send(*mark, id, at, Some(Arc::clone(agent)));
        }
        true
    }

    fn list(&mut self, id: u64) {
        self.changed.insert(id);
        if !self.listed.contains(&id) {
            self.listed.push_back(id);
        }
        if self.listed.len() > LISTED {
            self.listed.pop_front();
        }
    }

    /// Adds the slowest `answered` requests to the web UI's list. Returns the entries that have
    /// changed, or every entry if `all` is set.
    pub(super) fn take_updates(&mut self, mut answered: Vec<u64>, all: bool) -> Vec<Value> {
        self.changed.extend(&answered);
        answered.sort_by_key(|id| self.get(*id).and_then(Request::latency));
        self.paced = self.paced.max(self.now);
        while self.paced < self.now + LISTED as i64 * PACE
            && let Some(id) = answered.pop()
        {
            self.paced += PACE;
            self.list(id);
        }
        let changed = std::mem::take(&mut self.changed);
        let news = self.listed.iter().filter(|id| all || changed.contains(id));
        let news = news.filter_map(|id| self.get(*id));
        news.map(Request::describe).collect()
    }

    /// Returns the number of unanswered requests whose age is in `WAITING`, and the oldest
    /// `LISTED_WAITING` of them.
    pub(super) fn waiting(&self) -> Value {
        let open: BTreeSet<_> = self.open.values().copied().collect();
        let open = open.iter().filter_map(|id| self.get(*id));
        let waiting = open.filter(|request| WAITING.contains(&(self.now - request.at)));
        let oldest = waiting.clone().take(LISTED_WAITING).map(Request::describe);
        json!([waiting.count(), oldest.into_iter().collect::<Value>()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_agents::Address;
    use chatroom_machine::{Conn, Duration};

    fn handled(agent: &str, index: u64, marks: &[u64]) -> Option<AgentsEvent> {
        Some(AgentsEvent::Handled {
            agent: agent.into(),
            shard: 0,
            observed: Observed {
                epoch: 1,
                version: 1,
                bucket: 0,
                index,
                now: Duration::ZERO,
                port: "".into(),
                sender: "00".parse().unwrap(),
                sent_in: 0,
                message: b"take".into(),
                marks: marks.into(),
            },
        })
    }

    #[test]
    fn a_filter_finds_requests_that_were_never_listed() {
        let mut requests = Requests::default();
        for number in 0..1000 {
            let message = format!("buy Tea{number}");
            requests.begin(number, 0, number as u64, &"till".into(), message);
        }
        let ids = |filter, until| -> Vec<Value> {
            let found = requests.find(filter, until);
            let found = found.as_array().unwrap().iter();
            found.map(|request| request["id"].clone()).collect()
        };
        assert_eq!(ids("tea12 TILL", 121), [121, 120, 12]);
        assert_eq!(ids("waits", 1000).len(), LISTED);
        assert!(ids("tea12 error", 1000).is_empty());
    }

    #[test]
    fn equal_messages_belong_to_their_requests_although_clocks_differ() {
        let mut requests = Requests::default();
        for (number, at) in [(0, 1_000), (1, 1_100)] {
            let sender: Address = format!("0100010{number}").parse().unwrap();
            let marks = [sender.mark(), 7];
            let asked = AgentsEvent::Asked {
                client: Conn::new(0, 0),
                sender,
                agent: "till".into(),
                message: b"buy".into(),
            };
            requests.push(at, 0, Some(asked));
            requests.push(at + 300, 0, handled("till", number, &marks));
            // A replica that follows, and a server whose clock is behind.
            requests.push(at + 900, 1, handled("till", number, &marks));
            requests.push(
                at + 250 + 400 * number as i64,
                2,
                handled("stock", number, &[7]),
            );
        }
        requests.advance(1_000_000, 100);
        for (id, handled) in [(0, 300), (1, 650)] {
            let hops = json!([
                ["client", "till", 0, 0, "take", 0, 300],
                ["till", "stock", 0, 2, "take", 300, handled]
            ]);
            assert_eq!(requests.get(id).unwrap().describe()["hops"], hops);
        }
        assert_eq!(requests.waiting()[0], 2);
        requests.push(1_000_000, 0, None);
        assert_eq!(requests.advance(2_000_000, 100), [0, 1]);
        assert_eq!(requests.waiting(), json!([0, []]));
    }
}
