//! Several servers with an in-memory network and disks. Each transfer of bytes or records is one
//! step; the steps are taken in turn, or in an order chosen by a seed. Virtual time, no threads.
//!
//! An *incarnation* is one run of a server's process.
#![allow(unreachable_pub, missing_docs)]

use chatroom_commit::{CommitEvent, CommitServer, Config, LINKS, MASTERS, NodeEvent, Options};
use chatroom_machine::{
    Action, Checked, Checks, Conn, Dialled, Disconnect, Duration, Halt, Incoming, Instant, Machine,
    VolumeId,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const LOG: VolumeId = VolumeId(0);

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Host(usize),
    Client,
    Gone,
}

#[derive(Debug)]
struct Pipe {
    ends: [End; 2],
    /// The bytes in flight to each end.
    bytes: [Vec<u8>; 2],
}

#[derive(Default)]
struct Host {
    machine: Option<Checked<CommitServer>>,
    /// Records by number, and the number of the next.
    disk: BTreeMap<u64, Vec<u8>>,
    next: u64,
    conns: BTreeMap<Conn, (usize, usize)>,
    /// The connections that must not be read.
    paused: BTreeSet<Conn>,
    /// Whether it accepts no more connections.
    ends: bool,
    dials: VecDeque<(Conn, usize)>,
    queues: [VecDeque<usize>; 2],
    /// The events of all its incarnations.
    events: Vec<CommitEvent>,
    incarnation: u32,
    syncs: u32,
}

/// A step that can be taken.
#[derive(Clone, Copy, Debug)]
enum Step {
    Dial(usize),
    Accept(usize, usize),
    Write(usize, Conn),
    Read(usize, Conn),
    Store(usize),
}

pub struct SteppedGrid {
    pub now: Instant,
    options: Options,
    hosts: Vec<Host>,
    pipes: Vec<Pipe>,
    /// The bytes received by each client that the test has not taken.
    received: BTreeMap<usize, Vec<u8>>,
    seed: Option<u64>,
}

impl SteppedGrid {
    pub fn new(servers: usize) -> Self {
        Self::with_options(servers, Options::default(), None)
    }

    /// Creates a grid. A seed chooses the order of steps.
    pub fn with_options(servers: usize, options: Options, seed: Option<u64>) -> Self {
        Self {
            now: Instant::from_micros(1),
            options,
            hosts: (0..servers).map(|_| Host::default()).collect(),
            pipes: vec![],
            received: BTreeMap::new(),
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

    pub fn server(&self, at: usize) -> Option<&CommitServer> {
        self.hosts[at].machine.as_ref().map(Checked::machine)
    }

    pub fn servers(&self) -> usize {
        self.hosts.len()
    }

    pub fn is_up(&self, at: usize) -> bool {
        self.hosts[at].machine.is_some()
    }

    pub fn events(&self, at: usize) -> &[CommitEvent] {
        &self.hosts[at].events
    }

    /// Returns how often a server has made records durable.
    pub fn syncs(&self, at: usize) -> u32 {
        self.hosts[at].syncs
    }

    /// Starts a server with the contents of its disk.
    pub fn start(&mut self, at: usize) {
        assert!(!self.is_up(at), "server {at} runs");
        let host = &mut self.hosts[at];
        host.incarnation += 1;
        let mut config = Config::new(at as u32, self.hosts.len() as u32);
        config.observe = true;
        config.seed = u64::from(self.hosts[at].incarnation);
        config.protocol = self.options.clone();
        let node = CommitServer::new(config).expect("within bounds");
        let mut machine = Checked::new(node, Checks::thorough().panicking());
        let host = &mut self.hosts[at];
        for (&number, record) in &host.disk {
            machine.handle_recovered(self.now, LOG, number, record);
        }
        machine.handle_recovery_done(self.now, LOG, host.next);
        host.machine = Some(machine);
        self.call(at, |m, now| m.handle_start(now));
    }

    /// Kills a server: bytes it has not written and records it has not stored are lost.
    pub fn kill(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.machine = None;
        host.dials.clear();
        host.paused.clear();
        host.ends = false;
        let queued = host.queues.iter_mut().flat_map(|queue| queue.drain(..));
        let pipes: Vec<_> = queued
            .map(|pipe| (pipe, 1))
            .chain(core::mem::take(&mut host.conns).into_values())
            .collect();
        for (pipe, side) in pipes {
            self.disconnect(pipe, side);
        }
    }

    fn disconnect(&mut self, pipe: usize, side: usize) {
        self.pipes[pipe].ends[side] = End::Gone;
        self.pipes[pipe].bytes[side].clear();
    }

    fn call<R>(
        &mut self,
        at: usize,
        what: impl FnOnce(&mut Checked<CommitServer>, Instant) -> R,
    ) -> Option<R> {
        let now = self.now;
        let result = what(self.hosts[at].machine.as_mut()?, now);
        while let Some(machine) = &mut self.hosts[at].machine
            && let Some(action) = machine.poll()
        {
            match action {
                Action::Dial { conn, to } => self.hosts[at].dials.push_back((conn, to.0 as usize)),
                Action::Close(conn) => {
                    self.hosts[at].dials.retain(|dial| dial.0 != conn);
                    if let Some((pipe, side)) = self.hosts[at].conns.remove(&conn) {
                        self.disconnect(pipe, side);
                    }
                }
                Action::Halt(Halt::Crash | Halt::Done | Halt::Unfinished) => self.kill(at),
                Action::Discard { through, .. } => {
                    let kept = self.hosts[at].disk.split_off(&(through + 1));
                    self.hosts[at].disk = kept;
                }
                Action::Event(NodeEvent::Protocol(event)) => self.hosts[at].events.push(event),
                Action::Pause(conn) => {
                    self.hosts[at].paused.insert(conn);
                }
                Action::Resume(conn) => {
                    self.hosts[at].paused.remove(&conn);
                }
                Action::Send(_) | Action::Store(_) => {}
                // Only a server that ends pauses its listeners here.
                Action::PauseAccept(_) => self.hosts[at].ends = true,
                Action::ResumeAccept(_) | Action::Event(_) => {}
            }
        }
        Some(result)
    }

    fn steps(&self) -> Vec<Step> {
        let mut steps = vec![];
        for (at, host) in self.hosts.iter().enumerate() {
            let Some(machine) = &host.machine else {
                continue;
            };
            if !host.dials.is_empty() {
                steps.push(Step::Dial(at));
            }
            for listener in 0..2 {
                if !host.ends && !host.queues[listener].is_empty() {
                    steps.push(Step::Accept(at, listener));
                }
            }
            for (&conn, &(pipe, side)) in &host.conns {
                if !machine.pending(conn, 0).is_empty() {
                    steps.push(Step::Write(at, conn));
                }
                let pipe = &self.pipes[pipe];
                if host.paused.contains(&conn) {
                    continue;
                }
                if !pipe.bytes[side].is_empty() || pipe.ends[1 - side] == End::Gone {
                    steps.push(Step::Read(at, conn));
                }
            }
            if machine.unsaved(LOG, 0).is_some() {
                steps.push(Step::Store(at));
            }
        }
        steps
    }

    /// Takes one step; returns false if there is none.
    pub fn step(&mut self) -> bool {
        let steps = self.steps();
        if steps.is_empty() {
            return false;
        }
        let which = self.random(steps.len());
        match steps[which] {
            Step::Dial(at) => self.dial(at),
            Step::Accept(at, listener) => self.accept(at, listener),
            Step::Write(at, conn) => self.write(at, conn),
            Step::Read(at, conn) => self.read(at, conn),
            Step::Store(at) => self.store(at),
        }
        true
    }

    fn dial(&mut self, at: usize) {
        let Some((conn, to)) = self.hosts[at].dials.pop_front() else {
            return;
        };
        let outcome = if self.is_up(to) {
            let pipe = self.pipes.len();
            self.pipes.push(Pipe {
                ends: [End::Host(at), End::Host(to)],
                bytes: Default::default(),
            });
            self.hosts[to].queues[0].push_back(pipe);
            self.hosts[at].conns.insert(conn, (pipe, 0));
            Dialled::Connected
        } else {
            Dialled::Failed
        };
        let result = self.call(at, |m, now| m.handle_dialled(now, conn, outcome));
        result
            .expect("it is running")
            .expect("it was being dialled");
    }

    fn accept(&mut self, at: usize, listener: usize) {
        let Some(pipe) = self.hosts[at].queues[listener].pop_front() else {
            return;
        };
        let listener = if listener == 0 { LINKS } else { MASTERS };
        let gone = self.pipes[pipe].ends[0] == End::Gone;
        let remote = Incoming { source: 1, gone };
        let result = self.call(at, |m, now| m.handle_accepted(now, listener, remote));
        match result.expect("it is running") {
            Ok(conn) => {
                self.hosts[at].conns.insert(conn, (pipe, 1));
            }
            Err(_) => self.disconnect(pipe, 1),
        }
    }

    fn write(&mut self, at: usize, conn: Conn) {
        let Some(&(pipe, side)) = self.hosts[at].conns.get(&conn) else {
            return;
        };
        let Some(machine) = &self.hosts[at].machine else {
            return;
        };
        let chunk = machine.pending(conn, 0).to_vec();
        match self.pipes[pipe].ends[1 - side] {
            End::Host(_) => self.pipes[pipe].bytes[1 - side].extend(&chunk),
            End::Client => self.received.entry(pipe).or_default().extend(&chunk),
            End::Gone => {}
        }
        let result = self.call(at, |m, now| m.handle_sent(now, conn, chunk.len()));
        result.expect("it is running").expect("it was pending");
    }

    fn read(&mut self, at: usize, conn: Conn) {
        let Some(&(pipe, side)) = self.hosts[at].conns.get(&conn) else {
            return;
        };
        let bytes = core::mem::take(&mut self.pipes[pipe].bytes[side]);
        if bytes.is_empty() {
            self.hosts[at].conns.remove(&conn);
            self.disconnect(pipe, side);
            let result = self.call(at, |m, now| {
                m.handle_disconnected(now, conn, Disconnect::Broken)
            });
            result.expect("it is running").expect("it was open");
        } else {
            let result = self.call(at, |m, now| m.handle_bytes(now, conn, &bytes));
            result.expect("it is running").expect("it was open");
        }
    }

    fn store(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let Some(machine) = &host.machine else {
            return;
        };
        host.syncs += 1;
        let mut count = 0;
        while let Some(record) = machine.unsaved(LOG, count) {
            host.disk.insert(host.next, record.to_vec());
            host.next += 1;
            count += 1;
        }
        let result = self.call(at, |m, now| m.handle_stored(now, LOG, count));
        result.expect("it is running").expect("they were unsaved");
    }

    /// Runs for `ms` milliseconds.
    pub fn run(&mut self, ms: u64) {
        let end = self.now + Duration::from_millis(ms);
        while self.advance(end) {}
        self.now = end;
    }

    /// Takes one step, or else handles the next timeout. Returns false if none is due until `end`.
    pub fn advance(&mut self, end: Instant) -> bool {
        if self.step() {
            return true;
        }
        let due = self.hosts.iter().enumerate().filter_map(|(at, host)| {
            let timeout = host.machine.as_ref()?.poll_timeout()?;
            Some((timeout.at, at))
        });
        let Some((when, at)) = due.min().filter(|&(when, _)| when <= end) else {
            return false;
        };
        self.now = self.now.max(when);
        self.call(at, |m, now| m.handle_timeout(now));
        true
    }

    /// Connects a client to a running server.
    pub fn client(&mut self, to: usize) -> usize {
        let pipe = self.pipes.len();
        self.pipes.push(Pipe {
            ends: [End::Client, End::Host(to)],
            bytes: Default::default(),
        });
        self.hosts[to].queues[usize::from(MASTERS.0)].push_back(pipe);
        pipe
    }

    pub fn send(&mut self, client: usize, line: &str) {
        if self.pipes[client].ends[1] != End::Gone {
            self.pipes[client].bytes[1].extend(line.as_bytes());
            self.pipes[client].bytes[1].push(b'\n');
        }
    }

    /// Returns what a client received since the last call.
    pub fn take_replies(&mut self, client: usize) -> String {
        let bytes = self.received.remove(&client).unwrap_or_default();
        String::from_utf8(bytes).expect("UTF-8")
    }

    /// Sends a line as a client and returns what it receives within half a second.
    pub fn request(&mut self, client: usize, line: &str) -> String {
        self.send(client, line);
        self.run(500);
        self.take_replies(client)
    }
}
