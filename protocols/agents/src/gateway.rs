//! The clients of a server, and what they wait for. Towards agents the server is a sender like any other:
//! it numbers its clients' messages, and repeats them until they took effect.

use crate::agent::{Address, Origin, Place};
use crate::codec::Write;
use crate::letter::{Entry, Letter, Party, Position, RESEND};
use crate::parcel::{Content, Parcel};
use crate::state::Text;
use crate::window::{Window, find};
use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_consensus::Attempt;
use chatroom_core::ErrorCode;
use chatroom_machine::{Conn, Duration, Instant};

/// The size of all waiting messages in bytes beyond which clients are not read from, until half of it is
/// left.
const MAX_WAITING: usize = 4 << 20;
/// What is counted for each of them in addition to its text.
const OVERHEAD: usize = 128;
/// How many requests of a client that its agent handled without an answer may be answered later. Beyond
/// that the oldest one is forgotten.
const MAX_UNANSWERED: usize = 1_024;
/// The size in bytes beyond which a letter gets no more messages.
const RUN: usize = 16 << 10;
/// The room in bytes with which a place begins: to grow step by step costs more than its messages.
const USUAL: usize = 1_000;
/// From how many places with messages on their way each place gets its next ones only with the answers to
/// those. Otherwise a client that alternates between many agents has a slot decided for nearly each message.
const CROWD: usize = 8;
/// How many messages are worth a letter even then.
const WORTH: usize = 64;
/// How many times longer a message may wait while its agent has a leader or elects one: the disks or
/// links are just slow.
const WITH_LEADER: u64 = 16;

/// What a client is sent: nothing if an agent has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Text(Option<Text>),
    Error(ErrorCode, String),
}

impl Reply {
    pub(crate) fn text(text: impl Into<Vec<u8>>) -> Self {
        Self::Text(Some(Text::Owned(text.into())))
    }
}

/// What clients may be sent now, each after the number of its request.
pub(crate) type Replies = Vec<(Conn, u64, Reply)>;

#[derive(Debug, Default)]
pub(crate) struct Gateway {
    server: u32,
    incarnation: u64,
    /// The number of the last request.
    last: u64,
    pub(crate) clients: BTreeMap<Conn, Client>,
    /// Who sent each request that may still be answered, unless the server itself did, and to which place.
    requests: Window<(Option<Conn>, Option<Place>)>,
    /// The replies to the server's own requests.
    pub(crate) own: Vec<(u64, Reply)>,
    /// The last request whose answer this server may have missed, because its replicas changed.
    doubtful: u64,
    pub(crate) streams: BTreeMap<Place, Stream>,
    /// How many of them have messages that wait.
    busy: usize,
    /// The places with messages that may be due to be sent.
    pub(crate) unsent: Vec<Place>,
    /// The last answer of each place that this server was sent.
    answered: BTreeMap<Place, Position>,
    size: usize,
    is_full: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Client {
    /// The name of the agent that it chose.
    agent: Option<String>,
    /// The lines that describe the agents which it wants, as an operator.
    wants: String,
    /// Its requests in order, each with what to send once all earlier ones are answered.
    pub(crate) replies: VecDeque<(u64, Option<Reply>)>,
    /// Requests that an agent handled without an answer.
    unanswered: VecDeque<u64>,
}

/// What was sent to a place and is not known to have taken effect.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) last: Position,
    /// In ascending order of numbers and of requests.
    pub(crate) waiting: VecDeque<Waiting>,
    /// How many of the last ones were not sent yet.
    unsent: usize,
    sent: Attempt,
    /// Their texts, from the offset `dropped` among all that it ever had.
    texts: Vec<u8>,
    dropped: u64,
}

#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) number: u64,
    request: u64,
    /// The offset and the length of its text.
    text: (u64, usize),
    since: Instant,
}

impl Stream {
    fn text(&self, of: &Waiting) -> &[u8] {
        &self.texts[(of.text.0 - self.dropped) as usize..][..of.text.1]
    }

    /// Returns whether anything was sent that still waits.
    fn is_under_way(&self) -> bool {
        self.waiting.len() > self.unsent
    }

    /// Removes the message of a request, and returns its length.
    fn remove(&mut self, request: u64) -> Option<usize> {
        let removed = match find(&self.waiting, request, |it| it.request)? {
            0 => self.waiting.pop_front(),
            at => self.waiting.remove(at),
        };
        let (_, length) = removed?.text;
        match self.waiting.front() {
            None => (self.texts, self.dropped) = (Vec::new(), 0),
            Some(first) => {
                let unused = (first.text.0 - self.dropped) as usize;
                if unused > self.texts.len() / 2 {
                    self.texts.drain(..unused);
                    self.dropped = first.text.0;
                }
            }
        }
        Some(length)
    }
}

impl Gateway {
    pub(crate) fn new(server: u32, incarnation: u64) -> Self {
        Self {
            server,
            incarnation,
            ..Self::default()
        }
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns whether any message waits.
    pub(crate) const fn is_waiting(&self) -> bool {
        self.size > 0
    }

    /// Returns whether a client waits for anything.
    pub(crate) fn owes(&self, conn: Conn) -> bool {
        let client = self.clients.get(&conn);
        client.is_some_and(|it| !it.replies.is_empty() || !it.unanswered.is_empty())
    }

    /// Forgets clients that are gone.
    pub(crate) fn keep(&mut self, is_open: impl Fn(Conn) -> bool) {
        self.clients.retain(|conn, _| is_open(*conn));
        // Those that wait are kept until they took effect, or their time is up.
        let waiting = self.streams.values().flat_map(|it| &it.waiting);
        let waiting: BTreeSet<_> = waiting.map(|it| it.request).collect();
        self.requests
            .retain(|request, (conn, _)| conn.is_none_or(&is_open) || waiting.contains(&request));
    }

    pub(crate) fn knows(&self, conn: Conn) -> bool {
        self.clients.contains_key(&conn)
    }

    pub(crate) fn choose(&mut self, conn: Conn, agent: &str) {
        let chosen = self
            .clients
            .entry(conn)
            .or_default()
            .agent
            .get_or_insert_default();
        agent.clone_into(chosen);
    }

    pub(crate) fn agent_of(&self, conn: Conn) -> Option<&str> {
        self.clients.get(&conn)?.agent.as_deref()
    }

    pub(crate) fn wants(&mut self, conn: Conn) -> &mut String {
        &mut self.clients.entry(conn).or_default().wants
    }

    fn begin(&mut self, conn: Option<Conn>, place: Option<Place>) -> u64 {
        self.last += 1;
        if let Some(conn) = conn {
            let client = self.clients.entry(conn).or_default();
            client.replies.push_back((self.last, None));
        }
        self.requests.push(self.last, (conn, place));
        self.last
    }

    /// Gives a reply of the server itself, in order with the answers to earlier messages.
    pub(crate) fn reply(&mut self, conn: Conn, reply: Reply) -> Replies {
        let request = self.begin(Some(conn), None);
        self.complete(request, reply)
    }

    /// Does the same for an answer that needs no log. Returns the number of the request too.
    pub(crate) fn answer(&mut self, conn: Conn, text: Vec<u8>) -> (u64, Replies) {
        let request = self.begin(Some(conn), None);
        (request, self.complete(request, Reply::text(text)))
    }

    pub(crate) fn refuse(&mut self, conn: Conn, code: ErrorCode, why: String) -> Replies {
        self.reply(conn, Reply::Error(code, why))
    }

    /// Returns how agents know the sender of a request.
    pub(crate) const fn sender(&self, request: u64) -> Address {
        Address(Origin::Client {
            server: self.server,
            incarnation: self.incarnation,
            request,
        })
    }

    /// Sends a message to a place: a client's, or the server's own. Returns the number of the request.
    pub(crate) fn submit(
        &mut self,
        now: Instant,
        (conn, message): (Option<Conn>, &[u8]),
        place: Place,
    ) -> u64 {
        let request = self.begin(conn, Some(place));
        let epoch = self.incarnation;
        let stream = self.streams.entry(place).or_insert_with(|| Stream {
            last: Position { epoch, number: 0 },
            waiting: VecDeque::new(),
            unsent: 0,
            sent: Attempt::default(),
            texts: Vec::new(),
            dropped: 0,
        });
        if stream.waiting.is_empty() {
            stream.texts.reserve(USUAL);
            self.busy += 1;
            stream.sent = Attempt::first(now);
        }
        stream.last.number += 1;
        stream.waiting.push_back(Waiting {
            number: stream.last.number,
            request,
            text: (stream.dropped + stream.texts.len() as u64, message.len()),
            since: now,
        });
        stream.texts.extend_from_slice(message);
        self.size += message.len() + OVERHEAD;
        self.is_full |= self.size >= MAX_WAITING;
        stream.unsent += 1;
        if stream.unsent == 1 || stream.unsent == WORTH {
            self.unsent.push(place);
        }
        request
    }

    /// Sends what was submitted, as far as it is due.
    pub(crate) fn flush(&mut self, now: Instant, parcels: &mut Vec<Parcel>) {
        for place in core::mem::take(&mut self.unsent) {
            let Some(stream) = self.streams.get_mut(&place) else {
                continue;
            };
            let count = stream.unsent;
            if !stream.is_under_way() {
                stream.sent = Attempt::first(now);
            } else if self.busy >= CROWD && count < WORTH {
                continue;
            }
            self.send(place, count, parcels);
        }
    }

    /// Sends the last `count` messages to a place.
    fn send(&mut self, place: Place, count: usize, parcels: &mut Vec<Parcel>) {
        let Some(stream) = self.streams.get_mut(&place) else {
            return;
        };
        stream.unsent = 0;
        let stream = &self.streams[&place];
        let skip = stream.waiting.len().saturating_sub(count);
        let before = skip.checked_sub(1).and_then(|at| stream.waiting.get(at));
        let mut after = before.map_or(0, |it| it.number);
        let mut waiting = stream.waiting.range(skip..).peekable();
        let others = waiting.len().saturating_sub(1);
        let mut more = Vec::with_capacity(RUN.min(others * OVERHEAD));
        while let Some(first) = waiting.next() {
            let (mut last, body) = (first, stream.text(first));
            more.clear();
            while body.len() + more.len() < RUN
                && let Some(next) = waiting.next_if(|it| it.number == last.number + 1)
            {
                more.number(next.request - last.request);
                more.bytes(stream.text(next));
                last = next;
            }
            let mut entry = Vec::with_capacity(body.len() + more.len() + 64);
            Entry::Letter(Letter {
                bucket: place.bucket,
                from: Party::Server(self.server),
                at: Position {
                    number: first.number,
                    ..stream.last
                },
                after,
                port: "",
                sender: self.sender(first.request),
                body,
                more: (last.number - first.number, &more),
            })
            .write(&mut entry);
            after = last.number;
            parcels.push(Parcel {
                to: Party::Agent(place),
                content: Content::Letter(entry),
            });
        }
    }

    /// Sends everything again that waits for a place.
    pub(crate) fn send_all(&mut self, place: Place, parcels: &mut Vec<Parcel>) {
        self.send(place, usize::MAX, parcels);
    }

    /// Handles answers, each after the incarnation and the number of its request.
    pub(crate) fn handle_answers(&mut self, answers: Vec<(u64, u64, Option<Text>)>) -> Replies {
        let mut sends = Vec::with_capacity(answers.len());
        for (incarnation, request, text) in answers {
            if incarnation == self.incarnation {
                self.complete_into(request, Reply::Text(text), &mut sends);
            }
        }
        sends
    }

    /// Handles an answer that an agent keeps until it is told that it arrived.
    pub(crate) fn receive(
        &mut self,
        from: Place,
        (at, after): (Position, u64),
        parcels: &mut Vec<Parcel>,
    ) -> bool {
        let known = self.answered.entry(from).or_default();
        if known.epoch != at.epoch {
            // An answer that arrives again does no harm.
            *known = Position { number: 0, ..at };
        }
        let is_new = known.admit(at, after);
        parcels.push(Parcel {
            to: Party::Agent(from),
            content: Content::Took(Party::Server(self.server), *known),
        });
        is_new
    }

    /// Notes the answer to a request, and returns everything that clients may be sent now.
    fn complete(&mut self, request: u64, reply: Reply) -> Replies {
        let mut sends = Vec::new();
        self.complete_into(request, reply, &mut sends);
        sends
    }

    fn complete_into(&mut self, request: u64, reply: Reply, sends: &mut Replies) {
        let Some((conn, place)) = self.requests.get(request).copied() else {
            return;
        };
        if let Some(place) = place
            && let Some(stream) = self.streams.get_mut(&place)
            && let Some(length) = stream.remove(request)
        {
            stream.sent.reset();
            stream.unsent = stream.unsent.min(stream.waiting.len());
            if stream.waiting.is_empty() {
                self.busy -= 1;
            } else if !stream.is_under_way() {
                self.unsent.push(place);
            }
            self.size -= length + OVERHEAD;
            self.is_full &= self.size > MAX_WAITING / 2;
        }
        let Some(conn) = conn else {
            self.requests.remove(request);
            return self.own.push((request, reply));
        };
        let Some(client) = self.clients.get_mut(&conn) else {
            return self.requests.remove(request);
        };
        let is_answer = !matches!(reply, Reply::Text(None));
        if is_answer {
            self.requests.remove(request);
        }
        // Usually the oldest request is answered, and the next one is not yet.
        if is_answer
            && client.replies.front().is_some_and(|it| it.0 == request)
            && client.replies.get(1).is_none_or(|it| it.1.is_none())
        {
            client.replies.pop_front();
            sends.push((conn, request, reply));
        } else if let Some(at) = find(&client.replies, request, |it| it.0) {
            client.replies[at].1 = Some(reply);
            if !is_answer {
                client.unanswered.push_back(request);
            }
            if client.unanswered.len() > MAX_UNANSWERED
                && let Some(oldest) = client.unanswered.pop_front()
            {
                self.requests.remove(oldest);
            }
            while client.replies.front().is_some_and(|(_, it)| it.is_some())
                && let Some((request, Some(reply))) = client.replies.pop_front()
            {
                sends.push((conn, request, reply));
            }
        } else if is_answer {
            // The agent answers later than it handled the message.
            client.unanswered.retain(|it| *it != request);
            sends.push((conn, request, reply));
        }
    }

    /// Handles the news of how far this server's messages to a place took effect. Only matters if that
    /// place knows a later epoch, as after a clock went back: then none of them did.
    pub(crate) fn handle_taken(&mut self, place: Place, at: Position, parcels: &mut Vec<Parcel>) {
        if let Some(stream) = self.streams.get_mut(&place)
            && at.epoch > stream.last.epoch
        {
            stream.last.epoch = at.epoch + 1;
            self.send(place, usize::MAX, parcels);
        }
    }

    /// Gives up the messages to a place that took effect up to this position without an answer, because
    /// this server's replica has skipped them.
    pub(crate) fn skip(&mut self, place: Place, at: Position) -> Replies {
        let stream = self.streams.get(&place);
        let stream = stream.filter(|stream| stream.last.epoch == at.epoch);
        let waiting = stream.into_iter().flat_map(|stream| &stream.waiting);
        let skipped = waiting.take_while(|it| it.number <= at.number);
        let skipped: Vec<_> = skipped.map(|it| it.request).collect();
        let why = "this server was behind and has missed the answer";
        let error = Reply::Error(ErrorCode::Uncertain, why.into());
        let complete = |request| self.complete(request, error.clone());
        skipped.into_iter().flat_map(complete).collect()
    }

    /// Lets all messages that wait now be given up as early as if their agents had no leader.
    pub(crate) const fn doubt(&mut self) {
        self.doubtful = self.last;
    }

    /// Gives up all messages to agents that were removed.
    pub(crate) fn forget(&mut self, removed: &BTreeSet<u64>) -> Replies {
        let is_removed = |place: &Place| removed.contains(&place.agent);
        let requests = self.requests.iter();
        let requests = requests.filter(|(_, (_, place))| place.as_ref().is_some_and(is_removed));
        let requests: Vec<_> = requests.map(|(request, _)| request).collect();
        let error = Reply::Error(ErrorCode::Uncertain, "the agent was removed".into());
        let complete = |request| self.complete(request, error.clone());
        let replies = requests.into_iter().flat_map(complete).collect();
        self.streams.retain(|place, _| !is_removed(place));
        self.answered.retain(|place, _| !is_removed(place));
        replies
    }

    /// Returns the places to which something was sent that waits.
    pub(crate) fn places(&self) -> Vec<Place> {
        let waiting = self.streams.iter().filter(|(_, it)| !it.waiting.is_empty());
        waiting.map(|(place, _)| *place).collect()
    }

    /// Sends everything again that waits for a place, if that is due, and gives up what has waited for
    /// too long.
    pub(crate) fn tick(
        &mut self,
        now: Instant,
        place: Place,
        (has_leader, timeout): (bool, Duration),
        parcels: &mut Vec<Parcel>,
    ) -> Replies {
        let Some(stream) = self.streams.get_mut(&place) else {
            return Vec::new();
        };
        let limit = |it: &Waiting| match has_leader && it.request > self.doubtful {
            true => timeout.times(WITH_LEADER),
            false => timeout,
        };
        let late = { stream.waiting.iter() }.take_while(|it| now.since(it.since) >= limit(it));
        let late: Vec<_> = late.map(|it| it.request).collect();
        if late.is_empty() && stream.sent.is_late(now, RESEND) {
            stream.sent.repeat(now);
            self.send(place, usize::MAX, parcels);
        }
        let why = match has_leader {
            true => "the agent has not answered in time",
            false => "too few replicas of the agent are up to decide anything",
        };
        let error = Reply::Error(ErrorCode::Uncertain, why.into());
        let complete = |request| self.complete(request, error.clone());
        late.into_iter().flat_map(complete).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the messages of each letter that is due.
    fn letters(gateway: &mut Gateway) -> Vec<Vec<u8>> {
        let mut parcels = Vec::new();
        gateway.flush(Instant::ZERO, &mut parcels);
        let texts = |parcel: Parcel| {
            let Content::Letter(entry) = parcel.content else {
                panic!("{parcel:?}");
            };
            let Some(Entry::Letter(mut letter)) = Entry::read(&mut &*entry) else {
                panic!("{entry:?}");
            };
            let mut texts = letter.body.to_vec();
            while letter.advance().is_some() {
                texts.extend(letter.body);
            }
            texts
        };
        parcels.into_iter().map(texts).collect()
    }

    fn submit(gateway: &mut Gateway, agent: usize, text: &[u8]) -> u64 {
        let (agent, bucket) = (agent as u64, 0);
        gateway.submit(Instant::ZERO, (None, text), Place { agent, bucket })
    }

    #[test]
    fn in_a_crowd_messages_wait_for_earlier_answers() {
        for places in [CROWD - 1, CROWD, CROWD + 1] {
            let gateway = &mut Gateway::new(0, 1);
            let first: Vec<_> = (0..places).map(|it| submit(gateway, it, b"a")).collect();
            assert_eq!(letters(gateway).len(), places);
            submit(gateway, 0, b"b");
            if places < CROWD {
                assert_eq!(letters(gateway), [b"b"]);
                continue;
            }
            assert!(letters(gateway).is_empty());
            submit(gateway, 0, b"c");
            gateway.handle_answers([(1, first[0], None)].into());
            assert_eq!(letters(gateway), [b"bc"]);
            for _ in 1..WORTH {
                submit(gateway, 0, b"d");
                assert!(letters(gateway).is_empty());
            }
            submit(gateway, 0, b"d");
            assert_eq!(letters(gateway), [[b'd'; WORTH]]);
        }
    }
}
