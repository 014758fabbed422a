//! A toy protocol for tests of the simulator. Each host dials those with lower numbers, sends a
//! numbered stream on every connection, and checks the one it receives.

use chatroom_machine::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Event as MachineEvent, Halt, Incoming, Level,
    ListenerId, Machine, Refused, RemoteId, Timeout,
};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::engine::{Spawn, World};
use chatroom_sim::generate::{Draft, Profile};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, Plan, PlanError};
use chatroom_sim::subject::Subject;
use std::collections::VecDeque;
use std::fmt;

/// The listener for clients, which echoes what it receives.
pub(crate) const ECHO: ListenerId = ListenerId(1);

/// A bug injected into the toy protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InjectedBug {
    /// No injected bug.
    None,
    /// It panics on the tenth byte.
    Panics,
    /// It requests its next timeout for the present moment.
    RepeatsTimeout,
    /// It emits this many actions at once.
    ManyActions(u32),
    /// It sends on a connection that it has closed.
    SendsAfterClose,
    /// It returns an error for received bytes.
    RejectsBytes,
    /// It returns an error for the outcome of a dial.
    RejectsDials,
    /// It returns an error for sent bytes.
    RejectsSent,
    /// It returns an error for the end of a connection.
    RejectsDisconnects,
    /// It allocates the same handle twice.
    ReusesSlot,
    /// It allocates a handle that is too large.
    LargeHandle,
    /// It closes each connection at once.
    ClosesAtOnce,
    /// It requests no timeout.
    NoTimeout,
    /// It crashes after a second.
    Crashes,
}

/// An event of a toy: a stream was wrong, or accepting failed.
#[derive(Debug)]
pub(crate) struct ToyEvent(pub(crate) String);

impl fmt::Display for ToyEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl MachineEvent for ToyEvent {
    fn level(&self) -> Level {
        Level::Warn
    }
}

#[derive(Debug)]
pub(crate) struct Connection {
    /// The connection's handle.
    pub(crate) conn: Conn,
    dialling: Option<u32>,
    echo: bool,
    /// The number of bytes received.
    pub(crate) received: u64,
    /// The number of bytes added to `output`.
    pub(crate) written: u64,
    output: Vec<u8>,
    finished: bool,
}

#[derive(Debug)]
pub(crate) struct Toy {
    args: Spawn,
    bug: InjectedBug,
    every: Duration,
    size: u64,
    answers: u64,
    /// The connections, by slot.
    pub(crate) connections: Vec<Option<Connection>>,
    generations: Vec<u32>,
    redial: Vec<u32>,
    tick: Instant,
    actions: VecDeque<Action<ToyEvent>>,
    halted: bool,
}

/// Returns the `index`-th byte of every stream.
fn byte(index: u64) -> u8 {
    (index % 251) as u8
}

impl Toy {
    fn allocate(&mut self, dialling: Option<u32>, echo: bool) -> Conn {
        let slot = match self.connections.iter().position(Option::is_none) {
            Some(slot) if self.bug != InjectedBug::ReusesSlot => slot,
            Some(_) | None => {
                self.connections.push(None);
                self.generations.push(0);
                self.connections.len() - 1
            }
        };
        let slot = if self.bug == InjectedBug::ReusesSlot {
            0
        } else {
            slot
        };
        if self.bug == InjectedBug::LargeHandle {
            return Conn::new(65_536, 0);
        }
        let conn = Conn::new(u32::try_from(slot).unwrap(), self.generations[slot]);
        self.generations[slot] += 1;
        self.connections[slot] = Some(Connection {
            conn,
            dialling,
            echo,
            received: 0,
            written: 0,
            output: Vec::new(),
            finished: false,
        });
        conn
    }

    fn dial(&mut self, remote: u32) {
        let conn = self.allocate(Some(remote), false);
        self.actions.push_back(Action::Dial {
            conn,
            to: RemoteId(remote),
        });
    }

    fn connection(&mut self, conn: Conn) -> Result<&mut Connection, ApiMisuse> {
        self.connections
            .get_mut(conn.slot())
            .and_then(Option::as_mut)
            .filter(|connection| connection.conn == conn)
            .ok_or(ApiMisuse::Stale)
    }

    fn remove(&mut self, conn: Conn) {
        if let Some(connection) = self.connections[conn.slot()].take()
            && let Some(remote) = connection.dialling
        {
            self.redial.push(remote);
        }
    }

    fn close_if_defective(&mut self, conn: Conn) {
        if self.bug == InjectedBug::ClosesAtOnce {
            self.remove(conn);
            self.actions.push_back(Action::Close(conn));
        }
    }

    fn send(&mut self, conn: Conn, bytes: &[u8]) {
        let Ok(connection) = self.connection(conn) else {
            return;
        };
        let idle = connection.output.is_empty();
        connection.output.extend_from_slice(bytes);
        connection.written += bytes.len() as u64;
        if idle && !connection.output.is_empty() {
            self.actions.push_back(Action::Send(conn));
        }
    }
}

impl Machine for Toy {
    type Event = ToyEvent;

    fn handle_start(&mut self, now: Instant) {
        self.tick = now + self.every;
        for remote in 0..u32::from(self.args.host.0) {
            self.dial(remote);
        }
    }

    fn handle_accepted(
        &mut self,
        _: Instant,
        listener: ListenerId,
        _: Incoming,
    ) -> Result<Conn, Refused> {
        if self.connections.len() >= 200 {
            return Err(Refused);
        }
        let conn = self.allocate(None, listener == ECHO);
        self.close_if_defective(conn);
        Ok(conn)
    }

    fn handle_accept_failed(&mut self, _: Instant, listener: ListenerId) {
        self.actions.push_back(Action::PauseAccept(listener));
        self.actions
            .push_back(Action::Event(ToyEvent("accept failed".into())));
    }

    fn handle_dialled(
        &mut self,
        _: Instant,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        self.connection(conn)?;
        if self.bug == InjectedBug::RejectsDials {
            return Err(ApiMisuse::WrongState);
        }
        match outcome {
            Dialled::Connected => self.close_if_defective(conn),
            Dialled::Failed => self.remove(conn),
        }
        Ok(())
    }

    fn handle_bytes(&mut self, _: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        let bug = self.bug;
        let answers = self.answers;
        let connection = self.connection(conn)?;
        if bug == InjectedBug::RejectsBytes {
            return Err(ApiMisuse::WrongState);
        }
        if connection.finished {
            return Err(ApiMisuse::WrongState);
        }
        if connection.echo {
            connection.received += bytes.len() as u64;
            self.send(conn, bytes);
            return Ok(());
        }
        for each in bytes {
            if *each != byte(connection.received) {
                let text = format!("byte {} of {conn} is {each}", connection.received);
                self.actions.push_back(Action::Event(ToyEvent(text)));
                return Ok(());
            }
            connection.received += 1;
            assert!(
                bug != InjectedBug::Panics || connection.received < 10,
                "ten bytes are too many"
            );
        }
        if answers > 0 {
            let from = connection.written;
            let answer: Vec<u8> = (from..from + answers * bytes.len() as u64)
                .map(byte)
                .collect();
            self.send(conn, &answer);
        } else if bug == InjectedBug::SendsAfterClose && connection.received > 50 {
            self.remove(conn);
            self.actions.push_back(Action::Close(conn));
            self.actions.push_back(Action::Send(conn));
        }
        Ok(())
    }

    fn handle_sent(&mut self, _: Instant, conn: Conn, count: usize) -> Result<(), ApiMisuse> {
        let bug = self.bug;
        let connection = self.connection(conn)?;
        if count > connection.output.len() || bug == InjectedBug::RejectsSent {
            return Err(ApiMisuse::TooMuch);
        }
        connection.output.drain(..count);
        Ok(())
    }

    fn handle_disconnected(
        &mut self,
        _: Instant,
        conn: Conn,
        loss: Disconnect,
    ) -> Result<(), ApiMisuse> {
        let bug = self.bug;
        let connection = self.connection(conn)?;
        if bug == InjectedBug::RejectsDisconnects {
            return Err(ApiMisuse::Stale);
        }
        connection.finished = true;
        let open = loss == Disconnect::Finished;
        self.remove(conn);
        if open {
            self.actions.push_back(Action::Close(conn));
        }
        Ok(())
    }

    fn handle_timeout(&mut self, now: Instant) {
        if now < self.tick || self.halted {
            return;
        }
        self.tick = now + self.every;
        if self.bug == InjectedBug::RepeatsTimeout && now > Instant::from_micros(1_000_000) {
            self.tick = now;
        }
        if self.bug == InjectedBug::Crashes && now > Instant::from_micros(1_000_000) {
            self.halted = true;
            self.actions.push_back(Action::Halt(Halt::Crash));
            return;
        }
        for remote in std::mem::take(&mut self.redial) {
            self.dial(remote);
        }
        for slot in 0..self.connections.len() {
            let Some(connection) = &self.connections[slot] else {
                continue;
            };
            if !connection.echo && connection.output.len() < 10_000 {
                let conn = connection.conn;
                let from = connection.written;
                let bytes: Vec<u8> = (from..from + self.size).map(byte).collect();
                // Bytes queued before the dial succeeds are sent once it does.
                self.send(conn, &bytes);
            }
        }
    }

    fn handle_shutdown(&mut self, _: Instant) {
        if !self.halted {
            self.halted = true;
            self.actions.push_back(Action::Halt(Halt::Done));
        }
    }

    fn poll(&mut self) -> Option<Action<ToyEvent>> {
        if let InjectedBug::ManyActions(left @ 1..) = self.bug {
            self.bug = InjectedBug::ManyActions(left - 1);
            return Some(match left % 2 {
                0 => Action::PauseAccept(ListenerId(0)),
                _ => Action::ResumeAccept(ListenerId(0)),
            });
        }
        self.actions.pop_front()
    }

    fn pending(&self, conn: Conn, skip: usize) -> &[u8] {
        self.connections
            .get(conn.slot())
            .and_then(Option::as_ref)
            .filter(|connection| connection.conn == conn)
            .and_then(|connection| connection.output.get(skip..))
            .unwrap_or(&[])
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        let has_no_timeout = self.halted || self.bug == InjectedBug::NoTimeout;
        (!has_no_timeout).then_some(Timeout {
            at: self.tick,
            reason: "tick",
            suspects_at: Some(self.tick),
        })
    }
}

/// A grid of toys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Toys {
    /// The bug injected into the last host.
    pub(crate) bug: InjectedBug,
    /// The time between two writes.
    pub(crate) every: Duration,
    /// The number of bytes in each write.
    pub(crate) size: u64,
    /// With how many bytes a host answers each byte of a peer.
    pub(crate) answers: u64,
}

impl Default for Toys {
    fn default() -> Self {
        Self {
            bug: InjectedBug::None,
            every: Duration::from_millis(100),
            size: 20,
            answers: 0,
        }
    }
}

impl World for Toys {
    type Machine = Toy;

    fn spawn(&self, args: &Spawn) -> Toy {
        let has_bug = args.host == Host(args.hosts - 1);
        Toy {
            args: *args,
            bug: if has_bug { self.bug } else { InjectedBug::None },
            every: self.every,
            size: self.size,
            answers: self.answers,
            connections: Vec::new(),
            generations: Vec::new(),
            redial: Vec::new(),
            tick: Instant::ZERO,
            actions: VecDeque::new(),
            halted: false,
        }
    }
}

impl Subject for Toys {
    type World = Self;
    type Judge = ();

    /// Three hosts run for ten seconds without a fault.
    fn draft(&self, seed: u64, _: Profile) -> Draft<'_> {
        let mut plan = Plan::new(seed, 3, Instant::from_micros(10_000_000));
        for host in 0..plan.hosts {
            plan.push(Instant::ZERO, Change::Start(Host(host)));
        }
        plan.into()
    }

    fn prepare(&self, _: &Plan) -> Result<(Self, ()), PlanError> {
        Ok((*self, ()))
    }
}
