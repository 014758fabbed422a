//! One server with the test as its driver.

use crate::{Disk, LINKS, MASTERS};
use chatroom_machine::{
    Action, Checked, Checks, Conn, Dialled, Disconnect, Duration, Halt, Incoming, Instant,
    ListenerId, Machine, Refused, Side, VolumeId, gather,
};
use std::collections::{BTreeMap, BTreeSet};

/// A server, and what it has asked for. Its output and its records wait until the test takes them.
pub struct Solo<M: Machine> {
    /// The test may call it directly, and then [`drain`](Self::drain) it.
    pub server: Checked<M>,
    /// The time of the next call.
    pub now: Instant,
    /// What the server has stored.
    pub disk: Disk,
    /// The connections that are open or being dialled.
    pub open: BTreeSet<Conn>,
    /// The pending dials by remote id.
    pub dials: BTreeMap<u32, Conn>,
    /// The connections that must not be read.
    pub paused: BTreeSet<Conn>,
    /// The listeners that must not accept.
    pub paused_listeners: BTreeSet<ListenerId>,
    /// The connections that the server has closed, in that order.
    pub closed: Vec<Conn>,
    /// All events so far.
    pub events: Vec<M::Event>,
    /// How the server has ended.
    pub halt: Option<Halt>,
}

impl<M: Machine> Solo<M> {
    /// Wraps a machine, and does not start it.
    pub fn idle(machine: M, checks: Checks) -> Self {
        Self {
            server: Checked::new(machine, checks.panicking().only(Side::Machine)),
            now: Instant::ZERO,
            disk: Disk::default(),
            open: BTreeSet::new(),
            dials: BTreeMap::new(),
            paused: BTreeSet::new(),
            paused_listeners: BTreeSet::new(),
            closed: vec![],
            events: vec![],
            halt: None,
        }
    }

    /// Starts a machine on an empty disk.
    pub fn started(machine: M) -> Self {
        Self::recovered(machine, Disk::default())
    }

    /// Starts a machine on a disk.
    pub fn recovered(machine: M, disk: Disk) -> Self {
        Self::idle(machine, Checks::thorough()).boot(disk)
    }

    /// Starts an [idle](Self::idle) machine on a disk.
    #[must_use]
    pub fn boot(mut self, disk: Disk) -> Self {
        disk.recover(&mut self.server, self.now);
        self.disk = disk;
        self.server.handle_start(self.now);
        self.drain();
        self
    }

    /// Drains and records the server's actions.
    pub fn drain(&mut self) {
        while let Some(action) = self.server.poll() {
            match action {
                Action::Dial { conn, to } => {
                    self.open.insert(conn);
                    let earlier = self.dials.insert(to.0, conn);
                    assert!(earlier.is_none(), "two dials of {to:?}");
                }
                Action::Send(_) | Action::Store(_) => {}
                Action::Pause(conn) => assert!(self.paused.insert(conn)),
                Action::Resume(conn) => assert!(self.paused.remove(&conn)),
                Action::Close(conn) => {
                    self.forget(conn);
                    self.closed.push(conn);
                }
                Action::Discard { volume, through } => self.disk.discard(volume, through),
                Action::PauseAccept(listener) => _ = self.paused_listeners.insert(listener),
                Action::ResumeAccept(listener) => _ = self.paused_listeners.remove(&listener),
                Action::Event(event) => self.events.push(event),
                Action::Halt(halt) => self.halt = Some(halt),
            }
        }
    }

    fn forget(&mut self, conn: Conn) {
        self.open.remove(&conn);
        self.paused.remove(&conn);
        self.dials.retain(|_, dial| *dial != conn);
    }

    /// Calls `handle_timeout`, whether or not a timeout is due.
    pub fn tick(&mut self) {
        self.server.handle_timeout(self.now);
        self.drain();
    }

    /// Advances the clock to `to`, handling each timeout at its exact time.
    pub fn advance_to(&mut self, to: Instant) {
        while let Some(next) = self.server.poll_timeout().filter(|next| next.at <= to) {
            self.now = self.now.max(next.at);
            self.tick();
        }
        self.now = to;
    }

    /// Advances the clock by `duration`, handling each timeout at its exact time.
    pub fn advance(&mut self, duration: Duration) {
        self.advance_to(self.now + duration);
    }

    /// Handles the timeouts that are due now.
    pub fn handle_due_timeouts(&mut self) {
        self.advance_to(self.now);
    }

    /// Offers the server a connection.
    pub fn try_accept(&mut self, listener: ListenerId) -> Result<Conn, Refused> {
        self.try_accept_from(listener, Incoming::default())
    }

    /// Offers the server a connection from `remote`.
    pub fn try_accept_from(
        &mut self,
        listener: ListenerId,
        remote: Incoming,
    ) -> Result<Conn, Refused> {
        let conn = self.server.handle_accepted(self.now, listener, remote);
        self.open.extend(conn);
        self.drain();
        conn
    }

    /// Opens a connection from `source`.
    pub fn accept_from(&mut self, listener: ListenerId, source: u128) -> Conn {
        let remote = Incoming {
            source,
            gone: false,
        };
        self.try_accept_from(listener, remote).expect("accepted")
    }

    /// Opens a connection.
    pub fn accept(&mut self, listener: ListenerId) -> Conn {
        self.try_accept(listener).expect("accepted")
    }

    /// Opens a client's connection.
    pub fn client(&mut self) -> Conn {
        self.accept(MASTERS)
    }

    /// Starts a session with a peer of a higher id.
    pub fn peer(&mut self, id: u32) -> Conn {
        let conn = self.accept(LINKS);
        self.ask(conn, &format!("ping {id}"));
        conn
    }

    /// Completes the pending dial of `peer`.
    pub fn connected(&mut self, peer: u32) -> Conn {
        self.end_dial(peer, Dialled::Connected)
    }

    /// Fails the pending dial of `peer`.
    pub fn dial_fails(&mut self, peer: u32) {
        self.open.remove(&self.dials[&peer]);
        self.end_dial(peer, Dialled::Failed);
    }

    fn end_dial(&mut self, peer: u32, outcome: Dialled) -> Conn {
        let conn = self.dials.remove(&peer).expect("a dial is under way");
        let handled = self.server.handle_dialled(self.now, conn, outcome);
        handled.expect("it is being dialled");
        self.drain();
        conn
    }

    /// Lets the server read bytes.
    pub fn bytes(&mut self, conn: Conn, bytes: &[u8]) {
        let handled = self.server.handle_bytes(self.now, conn, bytes);
        handled.expect("it is open");
        self.drain();
    }

    /// Lets the server read text.
    pub fn send(&mut self, conn: Conn, text: &str) {
        self.bytes(conn, text.as_bytes());
    }

    /// Takes at most `most` of the bytes pending on `conn`.
    pub fn take(&mut self, conn: Conn, most: usize) -> Vec<u8> {
        let mut out = vec![];
        while let taken = gather(&self.server, conn, most - out.len()).into_owned()
            && !taken.is_empty()
        {
            let handled = self.server.handle_sent(self.now, conn, taken.len());
            handled.expect("it was pending");
            out.extend(taken);
            assert!(out.len() <= 1 << 28, "replies without end");
            self.drain();
        }
        out
    }

    /// Takes all text pending on `conn`.
    pub fn read(&mut self, conn: Conn) -> String {
        String::from_utf8(self.take(conn, usize::MAX)).expect("UTF-8")
    }

    /// Sends a line and returns the reply.
    pub fn ask(&mut self, conn: Conn, line: &str) -> String {
        self.send(conn, &format!("{line}\n"));
        self.read(conn)
    }

    /// Ends a connection from the other side.
    pub fn disconnect(&mut self, conn: Conn, disconnect: Disconnect) {
        if disconnect == Disconnect::Broken {
            self.forget(conn);
        }
        let handled = self.server.handle_disconnected(self.now, conn, disconnect);
        handled.expect("it is open");
        self.drain();
    }

    /// Makes the unsaved records of a volume durable.
    pub fn sync(&mut self, volume: VolumeId) {
        self.sync_some(volume, usize::MAX);
    }

    /// Makes up to `most` records of a volume durable, and returns how many there were.
    pub fn sync_some(&mut self, volume: VolumeId, most: usize) -> usize {
        let mut count = 0;
        for record in (0..most).map_while(|skip| self.server.unsaved(volume, skip)) {
            let kind = self.server.volumes()[volume.index()].kind;
            self.disk.store(volume, kind, record);
            count += 1;
        }
        if count > 0 {
            self.disk.syncs += 1;
            let handled = self.server.handle_stored(self.now, volume, count);
            handled.expect("they were unsaved");
            self.drain();
        }
        count
    }
}
