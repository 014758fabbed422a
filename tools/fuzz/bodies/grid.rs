//! Servers of agents in memory, whose links and disks take no time.

use chatroom_agents::{Agents, Composition, entity_type, types};
use chatroom_core::{Config, LINKS, MASTERS, Node};
use chatroom_machine::*;
use std::collections::{BTreeMap, VecDeque};

const AGENTS: [&str; 5] = [
    "store type=kv",
    "locks type=locks by=chain",
    "shards type=kv shards=2",
    "A type=entity shards=2 routes.store=store",
    "B type=entity servers=0 voters=1 attrs.quota=4096 attrs.history=100",
];
/// Ends an exchange in which changed frames make servers answer each other for ever.
const MAX_ROUNDS: usize = 100;

/// A server, and one of its connections.
pub(crate) type End = (usize, Conn);

/// Lets `skip` frames between servers pass, and overwrites the next one with `bytes` at `offset`.
pub(crate) struct Edit {
    pub(crate) skip: u8,
    pub(crate) offset: usize,
    /// How many of the bytes are inserted instead.
    pub(crate) inserted: usize,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Default)]
struct Client {
    is_framed: bool,
    unsent: Vec<u8>,
    received: Vec<u8>,
}

#[derive(Default)]
pub(crate) struct Grid {
    size: usize,
    now: Instant,
    /// The servers that have not halted.
    servers: BTreeMap<usize, Checked<Node<Agents>>>,
    links: BTreeMap<End, End>,
    clients: BTreeMap<End, Client>,
    paused: Vec<End>,
    pub(crate) edits: VecDeque<Edit>,
}

impl Grid {
    /// Returns a grid whose agents have leaders.
    pub(crate) fn new(size: usize) -> Self {
        Self::with_further(size, &[])
    }

    pub(crate) fn with_further(size: usize, agents: &[&str]) -> Self {
        let spec = |line: &str| line.replacen(' ', &format!(" voters={size} "), 1).parse();
        let composition = Composition {
            types: [types(), vec![entity_type()]].concat(),
            agents: AGENTS
                .iter()
                .chain(agents)
                .map(|line| spec(line).expect("an agent"))
                .collect(),
            has_table: true,
            ..Composition::default()
        };
        let mut grid = Self {
            size,
            ..Self::default()
        };
        for id in 0..size {
            let mut config = Config::new(id as u32, size as u32);
            config.incarnation = id as u64 + 1;
            config.protocol = composition.clone();
            let server = Node::new(config).expect("a valid configuration");
            let mut server = Checked::new(server, Checks::quick().panicking().only(Side::Machine));
            assert_eq!(server.refusal(), None);
            server.handle_start(grid.now);
            grid.servers.insert(id, server);
        }
        grid.run(Duration::from_millis(500));
        grid
    }

    pub(crate) fn has_halted(&self) -> bool {
        self.servers.len() < self.size
    }

    pub(crate) fn connect(&mut self, id: usize, is_framed: bool) -> End {
        let conn = self.accept(id, MASTERS).expect("room");
        let client = Client {
            is_framed,
            ..Client::default()
        };
        self.clients.insert((id, conn), client);
        self.send((id, conn), b"codes");
        (id, conn)
    }

    pub(crate) fn send(&mut self, end: End, message: &[u8]) {
        match self.clients.get_mut(&end) {
            Some(client) if client.is_framed => client.unsent.extend(frame(message)),
            Some(client) => client.unsent.extend([message, b"\n"].concat()),
            None => {}
        }
    }

    /// Returns what a client has received, except for the reply to `codes`.
    pub(crate) fn take_replies(&mut self, end: End) -> Vec<Vec<u8>> {
        let Some(client) = self.clients.get_mut(&end) else {
            return Vec::new();
        };
        let received = std::mem::take(&mut client.received);
        let mut rest = &received[..];
        let mut replies = Vec::new();
        while !rest.is_empty() {
            // `@grid trace` and `@grid clock` answer with lines on any connection.
            let reply = if client.is_framed && !rest.starts_with(b"trace ") {
                take_frame(&mut rest)
            } else {
                take_until(&mut rest, b'\n')
            };
            if reply != b"codes" {
                replies.push(reply.into());
            }
        }
        replies
    }

    pub(crate) fn disconnect(&mut self, end: End) {
        if self.is_open(end) {
            self.close(end);
            self.report_broken(end);
        }
    }

    pub(crate) fn break_links(&mut self) {
        for end in self.links.keys().copied().collect::<Vec<_>>() {
            if end.0 + 1 == self.size {
                self.disconnect(end);
            }
        }
    }

    pub(crate) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            for _ in 0..MAX_ROUNDS {
                if !self.exchange() {
                    break;
                }
            }
            if self.now == end {
                return;
            }
            let timeouts = self.servers.values().filter_map(Machine::poll_timeout);
            let next = timeouts.map(|timeout| timeout.at).min().unwrap_or(end);
            self.now = next.max(self.now + Duration::from_millis(5)).min(end);
        }
    }

    /// Handles due timeouts, and moves all pending bytes. Returns whether there was any work.
    fn exchange(&mut self) -> bool {
        let mut has_worked = false;
        for id in 0..self.size {
            if let Some(server) = self.servers.get_mut(&id)
                && server.poll_timeout().is_some_and(|due| due.at <= self.now)
            {
                server.handle_timeout(self.now);
                has_worked = true;
            }
            self.perform(id);
        }
        for (from, to) in self.links.clone() {
            if self.links.contains_key(&from) && !self.paused.contains(&to) {
                let sent = self.take_output(from);
                let bytes = self.edit(sent, from.0);
                has_worked |= self.deliver(to, &bytes);
            }
        }
        for end in self.clients.keys().copied().collect::<Vec<_>>() {
            let output = self.take_output(end);
            let Some(client) = self.clients.get_mut(&end) else {
                continue;
            };
            client.received.extend(output);
            if !self.paused.contains(&end) {
                let bytes = std::mem::take(&mut client.unsent);
                has_worked |= self.deliver(end, &bytes);
            }
        }
        has_worked
    }

    /// Applies the next edits to the frames among a link's lines.
    fn edit(&mut self, sent: Vec<u8>, sender: usize) -> Vec<u8> {
        if self.edits.is_empty() {
            return sent;
        }
        let prefix = format!("agents {sender} ");
        let mut rest = &sent[..];
        let mut edited = Vec::new();
        while !rest.is_empty() {
            let line = take_until(&mut rest, b'\n');
            let mut body = match line.strip_prefix(prefix.as_bytes()) {
                Some([]) => Vec::from(take_frame(&mut rest).strip_suffix(b"\n").expect("an end")),
                Some(body) => body.into(),
                None => {
                    edited.extend([line, b"\n"].concat());
                    continue;
                }
            };
            if let Some(edit) = self.edits.pop_front() {
                if let Some(skip) = edit.skip.checked_sub(1) {
                    self.edits.push_front(Edit { skip, ..edit });
                } else {
                    let begin = edit.offset % (body.len() + 1);
                    let end = begin + edit.bytes.len().saturating_sub(edit.inserted);
                    body.splice(begin..end.min(body.len()), edit.bytes);
                }
            }
            body.push(b'\n');
            edited.extend([prefix.as_bytes(), b"\n", &frame(&body)].concat());
        }
        edited
    }

    fn is_open(&self, end: End) -> bool {
        self.clients.contains_key(&end) || self.links.contains_key(&end)
    }

    fn take_output(&mut self, end @ (id, conn): End) -> Vec<u8> {
        let mut output = Vec::new();
        while self.is_open(end)
            && let Some(server) = self.servers.get_mut(&id)
            && let piece @ [_, ..] = server.pending(conn, 0)
        {
            output.extend_from_slice(piece);
            let count = piece.len();
            server.handle_sent(self.now, conn, count).expect("pending");
            self.perform(id);
        }
        output
    }

    fn deliver(&mut self, end @ (id, conn): End, bytes: &[u8]) -> bool {
        if !bytes.is_empty()
            && self.is_open(end)
            && let Some(server) = self.servers.get_mut(&id)
        {
            server.handle_bytes(self.now, conn, bytes).expect("open");
            self.perform(id);
        }
        !bytes.is_empty()
    }

    fn accept(&mut self, id: usize, listener: ListenerId) -> Option<Conn> {
        let server = self.servers.get_mut(&id)?;
        server
            .handle_accepted(self.now, listener, Incoming::default())
            .ok()
    }

    /// Forgets a connection, and tells the server at its other end.
    fn close(&mut self, end: End) {
        self.clients.remove(&end);
        if let Some(other) = self.links.remove(&end) {
            self.links.remove(&other);
            self.report_broken(other);
        }
    }

    fn report_broken(&mut self, (id, conn): End) {
        if let Some(server) = self.servers.get_mut(&id) {
            // The server may have closed it too.
            let _ = server.handle_disconnected(self.now, conn, Disconnect::Broken);
            self.perform(id);
        }
    }

    fn perform(&mut self, id: usize) {
        while let Some(server) = self.servers.get_mut(&id)
            && let Some(action) = server.poll()
        {
            match action {
                Action::Dial { conn, to } => self.dial((id, conn), to.0 as usize),
                Action::Store(volume) => {
                    let unsaved = (0..).map_while(|skip| server.unsaved(volume, skip));
                    let stored = server.handle_stored(self.now, volume, unsaved.count());
                    stored.expect("they were unsaved");
                }
                Action::Pause(conn) => self.paused.push((id, conn)),
                Action::Resume(conn) => self.paused.retain(|end| *end != (id, conn)),
                Action::Close(conn) => self.close((id, conn)),
                Action::Halt(_) => drop(self.servers.remove(&id)),
                Action::Send(_)
                | Action::PauseAccept(_)
                | Action::ResumeAccept(_)
                | Action::Discard { .. }
                | Action::Event(_) => {}
            }
        }
    }

    fn dial(&mut self, near: End, peer: usize) {
        let mut outcome = Dialled::Failed;
        if let Some(conn) = self.accept(peer, LINKS) {
            self.links
                .extend([(near, (peer, conn)), ((peer, conn), near)]);
            outcome = Dialled::Connected;
        }
        let server = self.servers.get_mut(&near.0).expect("it dials");
        server
            .handle_dialled(self.now, near.1, outcome)
            .expect("being dialled");
    }
}

fn frame(bytes: &[u8]) -> Vec<u8> {
    [format!("{}-", bytes.len()).as_bytes(), bytes].concat()
}

fn take_until<'a>(rest: &mut &'a [u8], end: u8) -> &'a [u8] {
    let length = rest.iter().position(|byte| *byte == end).expect("an end");
    &rest.split_off(..=length).expect("it was found")[..length]
}

fn take_frame<'a>(rest: &mut &'a [u8]) -> &'a [u8] {
    let digits = str::from_utf8(take_until(rest, b'-')).expect("digits");
    let length: usize = digits.parse().expect("a length");
    rest.split_off(..length).expect("a whole frame")
}
