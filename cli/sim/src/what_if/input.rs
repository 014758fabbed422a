//! What clients sent and read, according to the recordings of their servers.

use super::clocks::{Clocks, SAMPLES};
use super::syntax::{self, Splitter};
use chatroom_agents::Composition;
use chatroom_agents::reasons::UNKNOWN_AGENT;
use chatroom_core::MASTERS;
use chatroom_entity_protocol::GREETING;
use chatroom_host::failure::Failure;
use chatroom_host::output::print_error;
use chatroom_host::parts::has_agents;
use chatroom_record::{Call, Output, Record, Records};
use chatroom_serve::settings;
use chatroom_store::replica::sessions::{NO_SESSION, RequestId};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::fs::File;
use std::path::{Path, PathBuf};

/// The limit on client traffic in all recordings together, in bytes. Each line counts [`LINE_COST`]
/// bytes extra.
const MAX_BYTES: usize = 256 << 20;
const LINE_COST: usize = 128;
/// Requests are truncated to this many bytes. The simulated server rejects the truncated line as
/// too long, as it would the whole one.
const MAX_LINE: usize = 1_000_000;

/// A client's message.
#[derive(Debug)]
pub(super) struct Request {
    /// The request's position among all requests, from 1.
    pub(super) number: usize,
    /// When its server read it, in microseconds since 1970.
    pub(super) at: u64,
    pub(super) server: u32,
    /// Identifies the client connection that carried the request.
    pub(super) connection: usize,
    /// Whether the client has asked for the codes of errors.
    pub(super) has_codes: bool,
    /// Whether the request and its reply were length-prefixed frames instead of lines.
    pub(super) is_framed: bool,
    /// The agent that the client had selected, if any.
    pub(super) agent: Option<String>,
    /// The session and the number that all attempts of this request had.
    id: Option<RequestId>,
    pub(super) message: String,
    /// Whether the server reported that the agent had handled the message without answering.
    pub(super) is_one_way: bool,
    /// The time and the lines of the recorded reply, if there was one.
    pub(super) reply: Option<(u64, String)>,
}

/// Pairs the replies on a connection with its requests, which have the same order.
#[derive(Debug, Default)]
pub(super) struct Dialogue {
    /// The indices of the unanswered requests, oldest first. `None` stands for a line that the
    /// server answers itself.
    pub(super) waiting: VecDeque<Option<usize>>,
    last: Option<usize>,
    /// How many lines are left of a reply that began with `@lines COUNT`.
    lines_left: usize,
}

impl Dialogue {
    /// Returns the index of the waiting request if `line` says that it gets no answer.
    fn one_way(&self, line: &str) -> Option<usize> {
        let next = self.waiting.front().copied().flatten();
        next.filter(|_| self.lines_left == 0 && line == "@lines 0")
    }

    /// Returns the index of the request that a reply line answers. If no request is waiting, the
    /// line continues the previous reply.
    pub(super) fn pair(&mut self, line: &str) -> Option<usize> {
        if self.lines_left > 0 {
            self.lines_left -= 1;
            return self.last;
        }
        if let Some(count) = line
            .strip_prefix("@lines ")
            .and_then(|count| count.parse().ok())
        {
            self.lines_left = count;
            self.last = self.waiting.pop_front().flatten();
            return None;
        }
        // This answers `agent NAME`, which gets no reply when it succeeds.
        if line.starts_with("error ") && line.contains(&format!(" {UNKNOWN_AGENT}\"")) {
            return None;
        }
        self.last = self.waiting.pop_front().unwrap_or(self.last);
        self.last
    }
}

/// Appends `line` to `reply`. The first line also sets the reply's time to `at`.
pub(super) fn extend<T>(reply: &mut Option<(T, String)>, at: T, line: &str) {
    match reply {
        Some((_, lines)) => lines.extend(["\n", line]),
        None => *reply = Some((at, line.into())),
    }
}

#[derive(Debug, Default)]
struct Connection {
    number: usize,
    sent: Splitter,
    read: Splitter,
    /// `None` until the client has sent its first bytes.
    is_framed: Option<bool>,
    has_codes: bool,
    /// Whether the client has switched to the protocol of entities, whose calls only the
    /// application can answer.
    calls_entities: bool,
    agent: Option<String>,
    dialogue: Dialogue,
}

#[derive(Debug, Default)]
struct Input<'a> {
    /// The selections (`None` for the default) that lead to an agent of the type `kv`.
    stores: Vec<Option<&'a str>>,
    requests: Vec<Request>,
    /// For each recording, the index in `requests` after its last request.
    ends: Vec<usize>,
    clocks: Clocks,
    connections: usize,
    has_entity_clients: bool,
    bytes: usize,
    /// The recording of each server's incarnation (one run of its process), and whether it began
    /// with stored state.
    recordings: BTreeMap<(u32, u64), (&'a Path, bool)>,
    /// The name and the size of the grid.
    grid: Option<(String, u32)>,
}

/// Keeps only the first attempt of each request in a session, with the reply to the last attempt.
/// `requests` must be in chronological order.
fn merge_retries(requests: Vec<Request>) -> Vec<Request> {
    let mut merged = Vec::<Request>::new();
    let mut first_attempts = BTreeMap::new();
    for request in requests {
        let Some(id) = request.id else {
            merged.push(request);
            continue;
        };
        // The client sends such a request again in a new session.
        let is_expired = |(_, reply): &(u64, String)| {
            reply.starts_with("error ") && reply.contains(&format!("{NO_SESSION}{}", id.session))
        };
        if request.reply.as_ref().is_some_and(is_expired) {
            continue;
        }
        match first_attempts.entry((id.session, id.number, request.agent.clone())) {
            Entry::Vacant(entry) => {
                entry.insert(merged.len());
                merged.push(request);
            }
            Entry::Occupied(entry) if request.reply.is_some() || request.is_one_way => {
                let first = &mut merged[*entry.get()];
                first.reply = request.reply;
                first.is_one_way = request.is_one_way;
            }
            Entry::Occupied(_) => {}
        }
    }
    merged
}

/// Reads the requests of all recordings, in chronological order. Warns if a server has no
/// recording, or started with stored state that the replay won't have.
pub(super) fn read(files: &[PathBuf], agents: &Composition) -> Result<Vec<Request>, Failure> {
    let hint = "`serve --grid FILE --record FOLDER` records a server with agents";
    let mut input = Input::default();
    for (index, agent) in agents.agents.iter().enumerate() {
        if agent.kind == "kv" {
            input.stores.push(Some(&agent.name));
            input.stores.extend((index == 0).then_some(None));
        }
    }
    for path in files {
        let read = input.read(path);
        read.map_err(|why| Failure::denied(format!("{}: {why}", path.display()), hint))?;
    }
    if input.requests.iter().all(|request| request.reply.is_none()) {
        let why = "the recordings have no message to an agent that was answered";
        return Err(Failure::denied(why, "give those of servers with clients"));
    }
    for server in 0..input.grid.map_or(0, |(_, servers)| servers) {
        let mut own = input.recordings.range((server, 0)..=(server, u64::MAX));
        let warning = match own.next() {
            None => format!("server {server} has no recording, so its clients are missing"),
            Some((_, (path, true))) => format!(
                "{} begins with stored state, but the replay with none",
                path.display()
            ),
            Some(_) => continue,
        };
        print_error(format!("warning: {warning}\n").as_bytes());
    }
    if input.has_entity_clients {
        print_error(b"warning: calls to entities are left out, since they need the application\n");
    }
    let mut requests = input.requests;
    let corrections = input.clocks.corrections(input.ends.len());
    for (index, request) in requests.iter_mut().enumerate() {
        let by = corrections[input.ends.partition_point(|end| *end <= index)];
        let replied = request.reply.as_mut().map(|(at, _)| at);
        for at in replied.into_iter().chain([&mut request.at]) {
            *at = at.saturating_add_signed(by);
        }
    }
    requests.sort_by_key(|request| request.at);
    let mut requests = merge_retries(requests);
    requests
        .iter_mut()
        .zip(1..)
        .for_each(|(request, number)| request.number = number);
    Ok(requests)
}

impl<'a> Input<'a> {
    fn read(&mut self, path: &'a Path) -> Result<(), Box<dyn Error>> {
        let mut records = Records::open(File::open(path)?)?;
        let (config, _) = settings::parse(records.header())?;
        if !has_agents(records.header()) {
            return Err("this is the recording of a server without agents".into());
        }
        let own = (config.grid.to_string(), config.servers);
        let (name, size) = self.grid.get_or_insert_with(|| own.clone());
        if (&*name, *size) != (&own.0, own.1) {
            let (own, servers) = own;
            let why = format!("this is of {own}, a grid of {servers}: expected {name}, of {size}");
            return Err(why.into());
        }
        let identity = (config.id, config.incarnation);
        if let Some((other, _)) = self.recordings.get(&identity) {
            return Err(format!("this is the same recording as {}", other.display()).into());
        }
        // An incarnation is the time of its start in nanoseconds, and so about the zero of its
        // clock.
        let zero = config.incarnation / 1_000;
        let mut clients = BTreeMap::new();
        let mut links = BTreeMap::new();
        let mut is_client = false;
        let mut has_state = false;
        while let Some(record) = records.next_record()? {
            if let Record::Call(_, Call::Accepted(listener, _)) = record {
                is_client = listener == MASTERS;
            } else if let Record::Output(Output::Accepted(conn)) = record
                && is_client
            {
                self.connections += 1;
                let client: &mut Connection = clients.entry(conn).or_default();
                client.number = self.connections;
            } else if let Record::Output(Output::Close(conn)) = record {
                clients.remove(&conn);
                links.remove(&conn);
            } else if let Record::Call(_, Call::Recovered(..)) = record {
                has_state = true;
            } else if let Record::Call(now, call) = record
                && let Call::Bytes(conn, bytes) | Call::Sent(conn, _, bytes) = call
            {
                let at = zero.saturating_add(now.as_micros());
                let is_received = matches!(call, Call::Bytes(..));
                if let Some(client) = clients.get_mut(&conn) {
                    if client.calls_entities {
                        continue;
                    }
                    self.bytes += bytes.len();
                    if is_received {
                        self.handle_sent(client, (at, config.id), bytes)
                    } else {
                        self.handle_read(client, at, bytes)
                    }
                } else if let left @ 1.. = links.entry(conn).or_insert(SAMPLES) {
                    *left -= 1;
                    self.clocks.note(self.ends.len(), at, bytes, is_received);
                }
                if self.bytes + self.requests.len() * LINE_COST > MAX_BYTES {
                    let why = format!("with this, clients sent and read over {MAX_BYTES} bytes");
                    return Err(why.into());
                }
            }
        }
        self.ends.push(self.requests.len());
        self.recordings.insert(identity, (path, has_state));
        Ok(())
    }

    fn handle_sent(&mut self, client: &mut Connection, (at, server): (u64, u32), bytes: &[u8]) {
        let is_framed = *client
            .is_framed
            .get_or_insert_with(|| syntax::begins_frames(bytes, self.stores.contains(&None)));
        for line in client.sent.split(bytes, is_framed) {
            let is_store = self.stores.contains(&client.agent.as_deref());
            let (id, line) = syntax::split_session(line.trim_ascii(), is_store);
            if line == GREETING {
                client.calls_entities = true;
                self.has_entity_clients = true;
                return;
            }
            let is_for_server = ["codes", "status"].contains(&line)
                || line.starts_with("@grid ")
                || is_store && (line == "session" || line.starts_with("backup"));
            if let Some(agent) = line.strip_prefix("agent ") {
                client.agent = Some(agent.chars().take(MAX_LINE / 100).collect());
            } else if is_for_server {
                client.has_codes |= line == "codes";
                // Recorded reconfigurations are skipped: the replay uses the agents of the given
                // grid file.
                if !line.starts_with("@grid want ") {
                    client.dialogue.waiting.push_back(None);
                }
            } else {
                client.dialogue.waiting.push_back(Some(self.requests.len()));
                let start = line.char_indices().take_while(|(at, _)| *at < MAX_LINE);
                self.requests.push(Request {
                    number: 0,
                    at,
                    server,
                    connection: client.number,
                    has_codes: client.has_codes,
                    is_framed,
                    agent: client.agent.clone(),
                    id,
                    message: start.map(|(_, character)| character).collect(),
                    is_one_way: false,
                    reply: None,
                });
            }
        }
    }

    fn handle_read(&mut self, client: &mut Connection, at: u64, bytes: &[u8]) {
        for line in client.read.split(bytes, client.is_framed == Some(true)) {
            if let Some(index) = client.dialogue.one_way(&line) {
                self.requests[index].is_one_way = true;
            }
            if let Some(index) = client.dialogue.pair(&line) {
                extend(&mut self.requests[index].reply, at, &line);
            }
        }
    }
}
