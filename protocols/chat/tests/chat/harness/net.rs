//! Several machines on an in-memory network. The test triggers each accept, dial result, write and
//! read, separately for each connection.

use chatroom_machine::{
    Action, Checked, Checks, Conn, Dialled, Disconnect, Halt, Incoming, Instant, ListenerId,
    Machine,
};
use std::collections::{BTreeMap, VecDeque};

/// One direction of a connection.
#[derive(Default)]
struct Direction {
    bytes: VecDeque<u8>,
    /// The disconnect that follows the bytes.
    end: Option<Disconnect>,
}

/// One end of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// A machine, with its handle once it has one.
    Host(usize, Option<Conn>),
    /// The test.
    Client,
    Gone,
}

struct Pipe {
    /// The dialling end, then the accepting end.
    ends: [End; 2],
    /// The bytes to the dialling end, then to the accepting end.
    directions: [Direction; 2],
}

pub struct Host<M> {
    pub machine: Checked<M>,
    /// The pipe and side of each connection.
    conns: BTreeMap<Conn, (usize, usize)>,
    /// Pending dials, each with its pipe if the target was running.
    dials: VecDeque<(Conn, Option<usize>)>,
    /// The pipes waiting at each listener, in order of arrival.
    queues: [VecDeque<usize>; 2],
}

/// Machines that listen for one another at listener 0 and for clients at listener 1.
pub struct Net<M> {
    pub now: Instant,
    pub hosts: Vec<Option<Host<M>>>,
    pipes: Vec<Pipe>,
}

impl<M: Machine> Net<M> {
    pub fn new(hosts: usize) -> Self {
        Self {
            now: Instant::ZERO,
            hosts: (0..hosts).map(|_| None).collect(),
            pipes: vec![],
        }
    }

    pub fn start(&mut self, at: usize, machine: M) {
        assert!(self.hosts[at].is_none());
        self.hosts[at] = Some(Host {
            machine: Checked::new(machine, Checks::thorough().panicking()),
            conns: BTreeMap::new(),
            dials: VecDeque::new(),
            queues: [VecDeque::new(), VecDeque::new()],
        });
        self.call(at, |m, now| m.handle_start(now));
    }

    /// Ends the machine as SIGKILL would. Of its bytes in flight, `share` eighths still arrive.
    pub fn kill(&mut self, at: usize, share: usize) {
        let Some(host) = self.hosts[at].take() else {
            return;
        };
        let waiting = host.queues.into_iter().flatten().map(|pipe| (pipe, 1));
        let dialled = host
            .dials
            .into_iter()
            .filter_map(|(_, pipe)| pipe.map(|p| (p, 0)));
        for (pipe, side) in host.conns.into_values().chain(waiting).chain(dialled) {
            let direction = &mut self.pipes[pipe].directions[1 - side];
            let keep = direction.bytes.len() * share / 8;
            direction.bytes.truncate(keep);
            self.close_end(pipe, side, Disconnect::Broken);
        }
    }

    fn close_end(&mut self, pipe: usize, side: usize, disconnect: Disconnect) {
        let pipe = &mut self.pipes[pipe];
        pipe.ends[side] = End::Gone;
        pipe.directions[side].bytes.clear();
        pipe.directions[1 - side].end.get_or_insert(disconnect);
    }

    /// Calls the machine and drains it.
    fn call<R>(
        &mut self,
        at: usize,
        what: impl FnOnce(&mut Checked<M>, Instant) -> R,
    ) -> Option<R> {
        let now = self.now;
        let result = what(&mut self.hosts[at].as_mut()?.machine, now);
        while let Some(host) = self.hosts[at].as_mut()
            && let Some(action) = host.machine.poll()
        {
            match action {
                Action::Dial { conn, to } => {
                    let target = to.0 as usize;
                    let pipe = self.pipes.len();
                    let is_running = self.hosts[target].is_some();
                    if let Some(target) = &mut self.hosts[target] {
                        target.queues[0].push_back(pipe);
                    }
                    if is_running {
                        self.pipes.push(Pipe {
                            ends: [End::Host(at, None), End::Host(to.0 as usize, None)],
                            directions: Default::default(),
                        });
                    }
                    if let Some(host) = &mut self.hosts[at] {
                        host.dials.push_back((conn, is_running.then_some(pipe)));
                    }
                }
                Action::Close(conn) => {
                    let dial = host.dials.iter().position(|d| d.0 == conn);
                    let dialled = dial.and_then(|i| host.dials.remove(i)).and_then(|d| d.1);
                    let end = host.conns.remove(&conn).or(dialled.map(|p| (p, 0)));
                    if let Some((pipe, side)) = end {
                        self.close_end(pipe, side, Disconnect::Finished);
                    }
                }
                Action::Halt(Halt::Crash | Halt::Done | Halt::Unfinished) => self.kill(at, 8),
                // The test moves all bytes itself.
                Action::Send(_) | Action::Pause(_) | Action::Resume(_) => {}
                Action::PauseAccept(_) | Action::ResumeAccept(_) | Action::Event(_) => {}
                Action::Store(_) | Action::Discard { .. } => panic!("a chat has no volumes"),
            }
        }
        Some(result)
    }

    /// Completes the machine's oldest dial.
    pub fn connect(&mut self, at: usize) -> bool {
        let Some(host) = &mut self.hosts[at] else {
            return false;
        };
        let Some((conn, pipe)) = host.dials.pop_front() else {
            return false;
        };
        let open = pipe.filter(|&p| self.pipes[p].ends[1] != End::Gone);
        let outcome = match open {
            Some(pipe) => {
                host.conns.insert(conn, (pipe, 0));
                self.pipes[pipe].ends[0] = End::Host(at, Some(conn));
                Dialled::Connected
            }
            None => Dialled::Failed,
        };
        self.call(at, |m, now| m.handle_dialled(now, conn, outcome))
            .expect("it is running")
            .expect("being dialled");
        true
    }

    /// Accepts the connection that has waited longest at a listener.
    pub fn accept(&mut self, at: usize, listener: usize) -> bool {
        let Some(host) = &mut self.hosts[at] else {
            return false;
        };
        let Some(pipe) = host.queues[listener].pop_front() else {
            return false;
        };
        match host.machine.handle_accepted(
            self.now,
            ListenerId(listener as u8),
            Incoming::default(),
        ) {
            Ok(conn) => {
                host.conns.insert(conn, (pipe, 1));
                self.pipes[pipe].ends[1] = End::Host(at, Some(conn));
            }
            Err(_) => self.close_end(pipe, 1, Disconnect::Finished),
        }
        self.call(at, |_, _| ());
        true
    }

    fn pick(&self, at: usize, which: usize) -> Option<(Conn, usize, usize)> {
        let conns = &self.hosts[at].as_ref()?.conns;
        let (&conn, &(pipe, side)) = conns.iter().nth(which % conns.len().max(1))?;
        Some((conn, pipe, side))
    }

    /// Writes at most `most` bytes on one of the machine's connections.
    pub fn write(&mut self, at: usize, which: usize, most: usize) -> bool {
        let Some((conn, pipe, side)) = self.pick(at, which) else {
            return false;
        };
        let host = self.hosts[at].as_ref().expect("it is running");
        let chunk = host.machine.pending(conn, 0);
        let count = chunk.len().min(most);
        if count == 0 {
            return false;
        }
        if self.pipes[pipe].ends[1 - side] != End::Gone {
            self.pipes[pipe].directions[1 - side]
                .bytes
                .extend(&chunk[..count]);
        }
        self.call(at, |m, now| m.handle_sent(now, conn, count))
            .expect("it is running")
            .expect("it was pending");
        true
    }

    /// Reads at most `most` bytes, or the end, on one of the machine's connections.
    pub fn read(&mut self, at: usize, which: usize, most: usize) -> bool {
        let Some((conn, pipe, side)) = self.pick(at, which) else {
            return false;
        };
        let direction = &mut self.pipes[pipe].directions[side];
        if direction.bytes.is_empty() {
            let Some(disconnect) = direction.end else {
                return false;
            };
            self.hosts[at]
                .as_mut()
                .expect("it is running")
                .conns
                .remove(&conn);
            self.close_end(pipe, side, disconnect);
            self.call(at, |m, now| {
                m.handle_disconnected(now, conn, Disconnect::Broken)
            })
            .expect("it is running")
            .expect("it was open");
            return true;
        }
        let count = most.min(direction.bytes.len());
        let bytes: Vec<u8> = direction.bytes.drain(..count).collect();
        self.call(at, |m, now| m.handle_bytes(now, conn, &bytes))
            .expect("it is running")
            .expect("it was open");
        true
    }

    /// Advances the clock to `to` and handles every timeout that is due by then.
    pub fn advance(&mut self, to: Instant) {
        loop {
            let due = self.hosts.iter().enumerate().filter_map(|(at, host)| {
                let timeout = host.as_ref()?.machine.poll_timeout()?;
                Some((timeout.at, at))
            });
            let Some((at, host)) = due.min().filter(|&(t, _)| t <= to) else {
                break;
            };
            self.now = self.now.max(at);
            self.call(host, |m, now| m.handle_timeout(now));
        }
        self.now = to;
    }

    /// Connects, accepts, writes and reads until nothing is left to do.
    pub fn round(&mut self) {
        let mut moved = true;
        while moved {
            moved = false;
            for at in 0..self.hosts.len() {
                moved |= self.connect(at) | self.accept(at, 0) | self.accept(at, 1);
                let conns = self.hosts[at].as_ref().map_or(0, |h| h.conns.len());
                for which in 0..conns {
                    moved |= self.write(at, which, 1 << 20);
                    moved |= self.read(at, which, 1 << 20);
                }
            }
        }
    }

    /// Runs `count` rounds, a millisecond apart.
    pub fn rounds(&mut self, count: u64) {
        for _ in 0..count {
            self.round();
            self.advance(super::at_ms(self.now.as_micros() / 1000 + 1));
        }
    }

    /// Connects a client to a machine's second listener and returns its pipe.
    pub fn client(&mut self, to: usize) -> Option<usize> {
        let host = self.hosts[to].as_mut()?;
        let pipe = self.pipes.len();
        host.queues[1].push_back(pipe);
        self.pipes.push(Pipe {
            ends: [End::Client, End::Host(to, None)],
            directions: Default::default(),
        });
        Some(pipe)
    }

    pub fn send(&mut self, client: usize, bytes: &[u8]) {
        if self.pipes[client].ends[1] != End::Gone {
            self.pipes[client].directions[1].bytes.extend(bytes);
        }
    }

    /// Returns what a client received since the last call.
    pub fn receive(&mut self, client: usize) -> Vec<u8> {
        self.pipes[client].directions[0].bytes.drain(..).collect()
    }

    pub fn machine(&self, at: usize) -> Option<&M> {
        self.hosts[at].as_ref().map(|h| h.machine.machine())
    }
}
