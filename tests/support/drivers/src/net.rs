//! Several servers on a network in memory. Each dial, accept, write, read and sync is a *step*,
//! which the test either takes itself or leaves to [`Net::step`].

use crate::{Disk, MASTERS, Solo};
use chatroom_machine::{
    Checks, Conn, Disconnect, Duration, Incoming, Instant, ListenerId, Machine, VolumeId,
};
use std::collections::{BTreeMap, VecDeque};

/// One end of a connection.
#[derive(Default)]
struct End {
    /// The bytes on their way to this end.
    bytes: Vec<u8>,
    is_closed: bool,
    /// The server at this end; `None` for a client.
    server: Option<usize>,
}

/// One of a server's connections, named by who is at its other end.
#[derive(Clone, Copy, Debug)]
pub enum Other {
    /// The newest client.
    Client,
    /// A peer, on the newest link with it.
    Peer(usize),
    /// A peer, on the oldest link with it that the server has not closed.
    OldPeer(usize),
}

struct Host<M: Machine> {
    solo: Solo<M>,
    /// The end of each connection, including those that are being dialled.
    ends: BTreeMap<Conn, usize>,
    /// The ends that wait at each listener, in order of arrival.
    queues: [VecDeque<usize>; 2],
}

#[derive(Clone, Copy)]
enum Step {
    Connect,
    Accept(usize),
    Write(Conn, usize),
    Read(Conn, usize),
    Sync(VolumeId),
}

/// Servers that listen for one another at listener 0, and for clients at listener 1.
pub struct Net<M: Machine> {
    /// The time of the next step.
    pub now: Instant,
    /// The events of each server, in all its runs.
    pub events: Vec<Vec<M::Event>>,
    hosts: Vec<Option<Host<M>>>,
    /// The disks of the servers that are down.
    disks: Vec<Disk>,
    /// The two ends of a connection are at `2 * n` and `2 * n + 1`.
    ends: Vec<End>,
    seed: Option<u64>,
}

impl<M: Machine> Net<M> {
    /// Creates a network whose servers are all down. A seed shuffles the order of steps.
    #[must_use]
    pub fn new(servers: usize, seed: Option<u64>) -> Self {
        Self {
            now: Instant::ZERO,
            events: (0..servers).map(|_| vec![]).collect(),
            hosts: (0..servers).map(|_| None).collect(),
            disks: vec![Disk::default(); servers],
            ends: vec![],
            seed,
        }
    }

    /// Returns a random number below `below`, or 0 without a seed.
    pub fn random(&mut self, below: usize) -> usize {
        let Some(seed) = &mut self.seed else {
            return 0;
        };
        // SplitMix64.
        *seed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = *seed;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % below as u64) as usize
    }

    /// Returns the number of servers, whether up or down.
    #[must_use]
    pub const fn servers(&self) -> usize {
        self.hosts.len()
    }

    /// Returns a server, unless it is down.
    #[must_use]
    pub fn server(&self, at: usize) -> Option<&M> {
        Some(self.hosts[at].as_ref()?.solo.server.machine())
    }

    /// Returns a server's disk.
    #[must_use]
    pub fn disk(&self, at: usize) -> &Disk {
        let host = self.hosts[at].as_ref();
        host.map_or(&self.disks[at], |host| &host.solo.disk)
    }

    /// Starts a server with the contents of its disk.
    pub fn start(&mut self, at: usize, machine: M) {
        assert!(self.hosts[at].is_none(), "server {at} runs");
        let mut solo = Solo::idle(machine, Checks::thorough());
        solo.now = self.now;
        self.hosts[at] = Some(Host {
            solo: solo.boot(std::mem::take(&mut self.disks[at])),
            ends: BTreeMap::new(),
            queues: Default::default(),
        });
        self.call(at, |_| ());
    }

    /// Ends a server as SIGKILL would. Of its bytes in flight, `share` eighths still arrive.
    pub fn kill(&mut self, at: usize, share: usize) {
        let Some(host) = self.hosts[at].take() else {
            return;
        };
        self.disks[at] = host.solo.disk;
        let waiting = host.queues.into_iter().flatten();
        for end in host.ends.into_values().chain(waiting) {
            self.cut(end, share);
        }
    }

    /// Breaks a connection of a server. Of the bytes in flight, `share` eighths still arrive, and
    /// each side notices when it has read them.
    pub fn break_link(&mut self, at: usize, other: Other, share: usize) {
        if let Some((_, end)) = self.pick(at, other) {
            self.cut(end, share);
            self.cut(end ^ 1, share);
        }
    }

    fn cut(&mut self, end: usize, share: usize) {
        let in_flight = &mut self.ends[end ^ 1].bytes;
        in_flight.truncate(in_flight.len() * share / 8);
        self.ends[end].is_closed = true;
    }

    /// Opens a connection to a listener, and returns the near end.
    fn open(&mut self, from: Option<usize>, to: usize, listener: usize) -> usize {
        let near = self.ends.len();
        self.ends.extend([from, Some(to)].map(|server| End {
            server,
            ..End::default()
        }));
        match &mut self.hosts[to] {
            Some(host) => host.queues[listener].push_back(near + 1),
            None => self.ends[near + 1].is_closed = true,
        }
        near
    }

    /// Calls a running server, and carries out what it then asks for.
    fn call(&mut self, at: usize, call: impl FnOnce(&mut Host<M>)) {
        let mut host = self.hosts[at].take().expect("it is running");
        host.solo.now = self.now;
        call(&mut host);
        let Host { solo, ends, .. } = &mut host;
        for (_, end) in ends.iter().filter(|(conn, _)| !solo.open.contains(conn)) {
            self.ends[*end].is_closed = true;
        }
        ends.retain(|conn, _| solo.open.contains(conn));
        for (to, conn) in &solo.dials {
            ends.entry(*conn)
                .or_insert_with(|| self.open(Some(at), *to as usize, 0));
        }
        self.events[at].append(&mut solo.events);
        let has_halted = solo.halt.is_some();
        self.hosts[at] = Some(host);
        if has_halted {
            self.kill(at, 8);
        }
    }

    /// Completes one of a server's dials, if it has any.
    pub fn connect(&mut self, at: usize) {
        if let Some(host) = &self.hosts[at]
            && let Some((&peer, conn)) = host.solo.dials.first_key_value()
        {
            if self.ends[host.ends[conn] ^ 1].is_closed {
                self.call(at, |host| host.solo.dial_fails(peer));
            } else {
                self.call(at, |host| _ = host.solo.connected(peer));
            }
        }
    }

    /// Accepts the connection that has waited longest at a listener, if there is one.
    pub fn accept(&mut self, at: usize, listener: usize) {
        let host = self.hosts[at].as_mut();
        let Some(end) = host.and_then(|host| host.queues[listener].pop_front()) else {
            return;
        };
        let gone = self.ends[end ^ 1].is_closed;
        let mut is_refused = false;
        self.call(at, |host| {
            let remote = Incoming { source: 1, gone };
            let listener = ListenerId(listener as u8);
            let conn = host.solo.try_accept_from(listener, remote);
            host.ends.extend(conn.map(|conn| (conn, end)));
            is_refused = conn.is_err();
        });
        self.ends[end].is_closed |= is_refused;
    }

    /// Returns a server's connections and their ends, apart from those that are being dialled.
    fn connections(&self, at: usize) -> impl Iterator<Item = (Conn, usize)> {
        self.hosts[at].iter().flat_map(|Host { solo, ends, .. }| {
            let ends = ends.iter().map(|(conn, end)| (*conn, *end));
            ends.filter(|(conn, _)| solo.dials.values().all(|dial| dial != conn))
        })
    }

    fn pick(&self, at: usize, other: Other) -> Option<(Conn, usize)> {
        let with = |server| {
            let all = self.connections(at);
            all.filter(move |(_, end)| self.ends[end ^ 1].server == server)
        };
        match other {
            Other::Client => with(None).max_by_key(|(_, end)| *end),
            Other::Peer(peer) => with(Some(peer)).max_by_key(|(_, end)| *end),
            Other::OldPeer(peer) => with(Some(peer)).min_by_key(|(_, end)| *end),
        }
    }

    /// Writes at most `most` bytes on one of a server's connections.
    pub fn write(&mut self, at: usize, to: Other, most: usize) {
        if let Some((conn, end)) = self.pick(at, to) {
            self.write_on(at, conn, end, most);
        }
    }

    fn write_on(&mut self, at: usize, conn: Conn, end: usize, most: usize) {
        let is_broken = self.ends[end].is_closed;
        let mut bytes = vec![];
        self.call(at, |host| bytes = host.solo.take(conn, most));
        if !is_broken {
            self.ends[end ^ 1].bytes.append(&mut bytes);
        }
    }

    /// Reads at most `most` bytes, or the end, on one of a server's connections, unless the server
    /// has paused it.
    pub fn read(&mut self, at: usize, from: Other, most: usize) {
        if let Some((conn, end)) = self.pick(at, from)
            && let Some(host) = &self.hosts[at]
            && !host.solo.paused.contains(&conn)
        {
            self.read_on(at, conn, end, most);
        }
    }

    fn read_on(&mut self, at: usize, conn: Conn, end: usize, most: usize) {
        let waiting = &mut self.ends[end].bytes;
        let later = waiting.split_off(most.min(waiting.len()));
        let bytes = std::mem::replace(waiting, later);
        if !bytes.is_empty() {
            self.call(at, |host| host.solo.bytes(conn, &bytes));
        } else if self.ends[end ^ 1].is_closed {
            self.call(at, |host| host.solo.disconnect(conn, Disconnect::Broken));
        }
    }

    fn steps(&self, at: usize) -> Vec<Step> {
        let Some(Host { solo, queues, .. }) = &self.hosts[at] else {
            return vec![];
        };
        let mut steps = vec![];
        steps.extend((!solo.dials.is_empty()).then_some(Step::Connect));
        for (listener, queue) in queues.iter().enumerate() {
            let is_paused = solo.paused_listeners.contains(&ListenerId(listener as u8));
            steps.extend((!is_paused && !queue.is_empty()).then_some(Step::Accept(listener)));
        }
        for (conn, end) in self.connections(at) {
            let has_output = !solo.server.pending(conn, 0).is_empty();
            steps.extend(has_output.then_some(Step::Write(conn, end)));
            let has_input = !self.ends[end].bytes.is_empty() || self.ends[end ^ 1].is_closed;
            steps.extend(
                (has_input && !solo.paused.contains(&conn)).then_some(Step::Read(conn, end)),
            );
        }
        let volumes = (0..solo.server.volumes().len() as u8).map(VolumeId);
        let unsaved = volumes.filter(|volume| solo.server.unsaved(*volume, 0).is_some());
        steps.extend(unsaved.map(Step::Sync));
        steps
    }

    /// Takes one step, and returns false if there is none.
    pub fn step(&mut self) -> bool {
        let of = |at| self.steps(at).into_iter().map(move |step| (at, step));
        let steps: Vec<_> = (0..self.servers()).flat_map(of).collect();
        if steps.is_empty() {
            return false;
        }
        match steps[self.random(steps.len())] {
            (at, Step::Connect) => self.connect(at),
            (at, Step::Accept(listener)) => self.accept(at, listener),
            (at, Step::Write(conn, end)) => self.write_on(at, conn, end, usize::MAX),
            (at, Step::Read(conn, end)) => self.read_on(at, conn, end, usize::MAX),
            (at, Step::Sync(volume)) => self.call(at, |host| host.solo.sync(volume)),
        }
        true
    }

    /// Advances the clock to the next timeout and handles it. Returns false if none is due by `end`.
    pub fn time_out(&mut self, end: Instant) -> bool {
        let hosts = self.hosts.iter().enumerate();
        let due = hosts
            .filter_map(|(at, host)| Some((host.as_ref()?.solo.server.poll_timeout()?.at, at)));
        let Some((time, at)) = due.min().filter(|(time, _)| *time <= end) else {
            return false;
        };
        self.now = self.now.max(time);
        self.call(at, |host| host.solo.tick());
        true
    }

    /// Takes all steps and handles all timeouts for `ms` milliseconds.
    pub fn run(&mut self, ms: u64) {
        let end = self.now + Duration::from_millis(ms);
        while self.step() || self.time_out(end) {}
        self.now = end;
    }

    /// Connects a client to a server.
    pub fn client(&mut self, to: usize) -> usize {
        self.open(None, to, MASTERS.0.into())
    }

    /// Sends a client's line.
    pub fn send(&mut self, client: usize, line: &str) {
        let in_flight = &mut self.ends[client ^ 1].bytes;
        in_flight.extend_from_slice(line.as_bytes());
        in_flight.push(b'\n');
    }

    /// Returns what a client has received since the last call.
    pub fn take_replies(&mut self, client: usize) -> String {
        String::from_utf8(std::mem::take(&mut self.ends[client].bytes)).expect("UTF-8")
    }
}
