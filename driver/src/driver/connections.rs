//! The connections of a machine (a server's logic without I/O), and the actions that it requests
//! for them.

use super::urgent::Priority;
use super::{Change, Driver, LARGE_READ_SIZE, Observer, Outcome, Progress, READ_SIZE};
use crate::{Attempt, InjectedFault, System};
use chatroom_machine::Duration;
use chatroom_machine::{Action, Conn, Dialled, Disconnect, Halt, Machine, RemoteId, pieces};
use std::io::IoSlice;
use std::sync::Arc;

/// The number of bytes written to one connection before others get their turn.
const WRITE_BUDGET: usize = 1024 * 1024;
/// Once a vectored write has gathered this many bytes, no further chunks are added.
const GATHER_SIZE: usize = LARGE_READ_SIZE;
/// The maximum number of chunks in one vectored write.
const MAX_CHUNKS: usize = 16;
/// The maximum number of resumed connections that are read immediately, before others get their
/// turn.
const MAX_RESUMED: usize = 16;
/// The minimum interval between calls of [`Observer::inspect`].
const INSPECTION_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct Connection<T> {
    pub(super) conn: Conn,
    pub(super) socket: Arc<T>,
    pub(super) stage: Stage,
    pub(super) priority: Priority,
    pub(super) paused: bool,
    /// Writing has stopped: a [`Change::Write`] was reported, or writing failed.
    pub(super) blocked: bool,
    /// Writing failed. The connection is read to its end, then reported as broken.
    pub(super) write_failed: bool,
    /// Something was sent, which the peer may not have read yet.
    pub(super) has_sent: bool,
    /// The round (one pass over the machine's queued actions) in which the connection was last
    /// written to; 0 if it has been read from since.
    pub(super) written_in: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Dialling,
    Open,
    /// The peer has finished sending. There may still be bytes to send to it.
    Finished,
}

impl<T> Connection<T> {
    pub(super) fn new(conn: Conn, socket: T, stage: Stage) -> Self {
        Self {
            conn,
            socket: Arc::new(socket),
            stage,
            priority: Priority::Link,
            paused: false,
            blocked: false,
            write_failed: false,
            has_sent: false,
            written_in: 0,
        }
    }

    /// Returns whether input is passed to the machine.
    pub(super) fn is_read(&self) -> bool {
        self.stage == Stage::Open && !self.paused
    }
}

/// Returns the connection of a handle, if it still exists.
pub(super) fn get<T>(connections: &[Option<Connection<T>>], conn: Conn) -> Option<&Connection<T>> {
    let connection = connections.get(conn.slot())?.as_ref()?;
    (connection.conn == conn).then_some(connection)
}

impl<M: Machine, O: Observer<M>, S: System> Driver<M, O, S> {
    pub(super) fn connection(&self, conn: Conn) -> Option<&Connection<S::Stream>> {
        get(&self.connections, conn)
    }

    pub(super) fn connection_mut(&mut self, conn: Conn) -> Option<&mut Connection<S::Stream>> {
        let connection = self.connections.get_mut(conn.slot())?.as_mut()?;
        (connection.conn == conn).then_some(connection)
    }

    pub(super) fn insert(&mut self, connection: Connection<S::Stream>) {
        let slot = connection.conn.slot();
        if self.connections.len() <= slot {
            self.connections.resize_with(slot + 1, || None);
        }
        self.connections[slot] = Some(connection);
    }

    pub(super) fn remove(&mut self, conn: Conn) -> Option<Connection<S::Stream>> {
        self.watch_client(conn, false);
        let connection = self.connections.get_mut(conn.slot())?;
        let connection = connection.take_if(|connection| connection.conn == conn)?;
        self.changes.push(Change::Closed(conn));
        Some(connection)
    }

    /// Reads once, at most `limit` bytes, regardless of what waits on other connections.
    pub(super) fn read_up_to(&mut self, conn: Conn, limit: usize) -> Progress {
        if self.outcome.is_some() {
            return Progress::Over;
        }
        let Some(Some(connection)) = self.connections.get_mut(conn.slot()) else {
            return Progress::Over;
        };
        if connection.conn != conn || connection.stage == Stage::Finished {
            return Progress::Over;
        }
        if connection.paused || connection.stage == Stage::Dialling {
            return Progress::Idle;
        }
        connection.written_in = 0;
        let size = self
            .machine
            .input_room(conn)
            .clamp(READ_SIZE, LARGE_READ_SIZE)
            .min(limit);
        let received = self
            .system
            .receive(&connection.socket, &mut self.buffer[..size]);
        // Read the clock after the socket, so that input is never backdated.
        self.now = self.system.now();
        match received {
            Attempt::Done(0) if connection.write_failed => {
                self.report_broken(conn);
                Progress::Over
            }
            Attempt::Done(0) => {
                connection.stage = Stage::Finished;
                self.watch_client(conn, false);
                ignore_stale(self.machine.handle_disconnected(
                    self.now,
                    conn,
                    Disconnect::Finished,
                ));
                Progress::Over
            }
            Attempt::Done(count) => {
                if let Some(batch) = &mut self.batch {
                    batch.input += count;
                }
                ignore_stale(
                    self.machine
                        .handle_bytes(self.now, conn, &self.buffer[..count]),
                );
                if count >= READ_SIZE {
                    Progress::More
                } else {
                    Progress::Wait
                }
            }
            Attempt::Blocked => Progress::Wait,
            Attempt::Broken => {
                self.report_broken(conn);
                Progress::Over
            }
        }
    }

    pub(super) fn end_dial(&mut self, conn: Conn) {
        let Some(Some(connection)) = self.connections.get_mut(conn.slot()) else {
            return;
        };
        let dialled = self.system.end_dial(&connection.socket);
        self.now = self.system.now();
        match dialled {
            Attempt::Done(()) => {
                connection.stage = Stage::Open;
                self.changes.push(Change::Opened(conn));
                ignore_stale(
                    self.machine
                        .handle_dialled(self.now, conn, Dialled::Connected),
                );
                // The machine may have requested a `Send` during the dial.
                self.send(conn);
            }
            Attempt::Blocked => self.changes.push(Change::Write(conn)),
            Attempt::Broken => {
                self.remove(conn);
                ignore_stale(self.machine.handle_dialled(self.now, conn, Dialled::Failed));
            }
        }
    }

    /// Removes a broken connection and reports it to the machine.
    pub(super) fn report_broken(&mut self, conn: Conn) {
        if let Some(connection) = self.remove(conn) {
            self.system.shutdown(&connection.socket);
            ignore_stale(
                self.machine
                    .handle_disconnected(self.now, conn, Disconnect::Broken),
            );
        }
    }

    /// Executes the machine's actions until there are none left.
    ///
    /// Connections that the machine resumes are read immediately. This quickly clears the backlog
    /// of a peer that reconnected repeatedly, where each connection is resumed only when the
    /// previous one ends.
    pub(super) fn drain(&mut self) {
        self.execute_actions();
        for _ in 0..MAX_RESUMED {
            let Some(conn) = self.resumed.pop_front() else {
                break;
            };
            // The runtime finds out whether there is more input.
            let _ = self.read(conn);
            self.execute_actions();
        }
        self.resumed.clear();
        self.report_store();
        if self.now >= self.next_inspection || self.observer.awaits_inspection() {
            self.next_inspection = self.now + INSPECTION_INTERVAL;
            self.observer.inspect(self.now, &self.machine);
        }
    }

    fn execute_actions(&mut self) {
        while self.outcome.is_none()
            && let Some(action) = self.machine.poll()
        {
            match action {
                Action::Dial { conn, to } => self.dial(conn, to),
                Action::Send(conn) => self.send_or_defer(conn),
                Action::Pause(conn) => {
                    if let Some(connection) = self.connection_mut(conn) {
                        connection.paused = true;
                        if connection.write_failed {
                            self.report_broken(conn);
                        } else {
                            self.changes.push(Change::Paused(conn));
                            self.watch_client(conn, false);
                        }
                    }
                }
                Action::Resume(conn) => {
                    if let Some(connection) = self.connection_mut(conn) {
                        connection.paused = false;
                        self.resumed.push_back(conn);
                        self.changes.push(Change::Resumed(conn));
                        self.watch_client(conn, true);
                    }
                }
                Action::Close(conn) => self.close(conn),
                Action::PauseAccept(listener) => self.set_open(listener, false),
                Action::ResumeAccept(listener) => self.set_open(listener, true),
                Action::Store(volume) => {
                    let known = self.batcher.store(volume);
                    debug_assert!(known, "the machine has no volume {volume}");
                }
                Action::Discard { volume, through } => {
                    let known = self.batcher.discard(volume, through);
                    debug_assert!(known, "record {through} of volume {volume} is not stored");
                }
                Action::Event(event) => self.observer.handle_event(self.now, &event),
                Action::Halt(Halt::Crash) => self.outcome = Some(Outcome::Crash),
                Action::Halt(Halt::Done) => self.outcome = Some(Outcome::Done),
                Action::Halt(Halt::Unfinished) => self.outcome = Some(Outcome::Unfinished),
            }
        }
        self.round += 1;
    }

    fn dial(&mut self, conn: Conn, to: RemoteId) {
        let address = self.remotes.address(to);
        let Some(Ok((socket, connected))) = address.map(|address| self.system.dial(address)) else {
            ignore_stale(self.machine.handle_dialled(self.now, conn, Dialled::Failed));
            return;
        };
        self.insert(Connection::new(conn, socket, Stage::Dialling));
        if connected {
            self.end_dial(conn);
        } else {
            self.changes.push(Change::Write(conn));
        }
    }

    pub(super) fn send(&mut self, conn: Conn) {
        let Some(Some(connection)) = self.connections.get_mut(conn.slot()) else {
            return;
        };
        if connection.conn != conn || connection.stage == Stage::Dialling || connection.blocked {
            return;
        }
        let mut budget = WRITE_BUDGET;
        loop {
            let mut slices = [IoSlice::new(&[]); MAX_CHUNKS];
            let count = fill(&mut slices, pieces(&self.machine, conn, budget));
            let sent = match count {
                0 if budget > 0 || self.machine.pending(conn, 0).is_empty() => return,
                0 => Attempt::Blocked,
                _ => self.system.send(&connection.socket, &slices[..count]),
            };
            match sent {
                Attempt::Done(count) => {
                    connection.has_sent = true;
                    connection.written_in = self.round;
                    budget -= count;
                    ignore_stale(self.machine.handle_sent(self.now, conn, count));
                }
                Attempt::Blocked => {
                    connection.blocked = true;
                    if S::INJECTED_FAULT != Some(InjectedFault::LostWakeUp) {
                        self.changes.push(Change::Write(conn));
                    }
                    return;
                }
                Attempt::Broken => {
                    // Input may still be unread. If the connection is being read, report the break
                    // only after that input has been delivered.
                    if connection.paused || connection.stage == Stage::Finished {
                        self.report_broken(conn);
                    } else {
                        connection.blocked = true;
                        connection.write_failed = true;
                    }
                    return;
                }
            }
        }
    }

    /// Closes a connection that the machine no longer uses.
    pub(super) fn close(&mut self, conn: Conn) {
        let Some(connection) = self.remove(conn) else {
            return;
        };
        if !connection.has_sent || S::INJECTED_FAULT == Some(InjectedFault::NoLinger) {
            self.system.shutdown(&connection.socket);
            return;
        }
        self.lingering
            .add(&mut self.system, self.now, connection.socket);
        if self.stopping.is_none() {
            self.lingering.enforce_limit(&mut self.system);
        }
    }
}

/// Collects the chunks for one send, and returns their number. The array is filled in place:
/// returning it would cost as much as sending a small message.
fn fill<'a>(
    slices: &mut [IoSlice<'a>; MAX_CHUNKS],
    pieces: impl Iterator<Item = &'a [u8]>,
) -> usize {
    let mut count = 0;
    let mut length = 0;
    for (slice, chunk) in slices.iter_mut().zip(pieces) {
        *slice = IoSlice::new(chunk);
        count += 1;
        length += chunk.len();
        if length >= GATHER_SIZE {
            break;
        }
    }
    count
}

/// Ignores the result of a correct call. The only possible error is `Stale`, for a connection that
/// the machine has closed but whose `Close` was not polled yet. `Checked` detects all others.
pub(super) fn ignore_stale(_result: Result<(), chatroom_machine::ApiMisuse>) {}
