//! What clients sent and read, according to the recordings of their servers.

use super::clocks::{Clocks, SAMPLES};
use chatroom_cli::failure::Failure;
use chatroom_cli::output::print_error;
use chatroom_core::MASTERS;
use chatroom_record::{Call, Output, Record, Records};
use chatroom_serve::settings;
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
    /// The agent that the client had selected, if any.
    pub(super) agent: Option<String>,
    pub(super) message: String,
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
            (self.lines_left, self.last) = (count, self.waiting.pop_front().flatten());
            return None;
        }
        // This answers `agent NAME`, which gets no reply when it succeeds.
        if line.starts_with("error ") && line.contains(" there is no agent \"") {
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
    /// The incomplete lines that the client has sent, and read.
    sent: Vec<u8>,
    read: Vec<u8>,
    has_codes: bool,
    agent: Option<String>,
    dialogue: Dialogue,
}

#[derive(Debug, Default)]
struct Input<'a> {
    requests: Vec<Request>,
    /// For each recording, the index in `requests` after its last request.
    ends: Vec<usize>,
    clocks: Clocks,
    connections: usize,
    bytes: usize,
    /// The recording of each server's incarnation, and whether it began with stored state.
    recordings: BTreeMap<(u32, u64), (&'a Path, bool)>,
    /// The name and the size of the grid.
    grid: Option<(String, u32)>,
}

/// Returns the lines that some bytes complete.
fn lines(rest: &mut Vec<u8>, bytes: &[u8]) -> Vec<String> {
    let mut lines = Vec::new();
    for chunk in bytes.split_inclusive(|byte| *byte == b'\n') {
        rest.extend_from_slice(chunk);
        if rest.pop_if(|last| *last == b'\n').is_some() {
            lines.push(String::from_utf8_lossy(&std::mem::take(rest)).into_owned());
        }
    }
    lines
}

/// Reads the requests of all recordings, in chronological order. Warns if a server has no
/// recording, or started with stored state that the replay won't have.
pub(super) fn read(files: &[PathBuf]) -> Result<Vec<Request>, Failure> {
    let hint = "`serve --grid FILE --record FOLDER` records a server with agents";
    let mut input = Input::default();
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
        if !settings::has_agents(records.header()) {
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
        let (mut clients, mut links) = (BTreeMap::new(), BTreeMap::new());
        let (mut is_client, mut has_state) = (false, false);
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
        for line in lines(&mut client.sent, bytes) {
            let line = line.trim_ascii();
            if let Some(agent) = line.strip_prefix("agent ") {
                client.agent = Some(agent.chars().take(MAX_LINE / 100).collect());
            } else if line == "codes" || line == "status" || line.starts_with("@grid ") {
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
                    agent: client.agent.clone(),
                    message: start.map(|(_, character)| character).collect(),
                    reply: None,
                });
            }
        }
    }

    fn handle_read(&mut self, client: &mut Connection, at: u64, bytes: &[u8]) {
        for line in lines(&mut client.read, bytes) {
            if let Some(index) = client.dialogue.pair(&line) {
                extend(&mut self.requests[index].reply, at, &line);
            }
        }
    }
}
