//! A layer between a machine and its driver, which checks their contract and records what passes.

use crate::event::{DriverDiskEvent, DriverEvent};
use chatroom_machine::{
    Action, ApiMisuse, Checked, Checks, Conn, Dialled, Disconnect, Incoming, Instant, ListenerId,
    Machine, Refused, VolumeId, forward, gather,
};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

/// The state shared by the parts of a process: the actions for the engine, and the mapping between
/// handles.
#[derive(Debug)]
pub(crate) struct Shared<N> {
    pub(crate) out: RefCell<VecDeque<Action<DriverEvent<N>>>>,
    /// By the machine's slot: the machine's handle of a connection, and the kernel's.
    sockets: RefCell<Vec<Option<(Conn, Conn)>>>,
    /// The machine's handle of the connection that the driver is about to dial.
    pub(crate) dialling: Cell<Conn>,
    /// The kernel's handle of the socket that the driver is about to admit.
    pub(crate) admitting: Cell<Conn>,
}

impl<N> Shared<N> {
    pub(crate) fn new() -> Rc<Self> {
        let nobody = Cell::new(Conn::new(0, 0));
        Rc::new(Self {
            out: RefCell::default(),
            sockets: RefCell::default(),
            dialling: nobody.clone(),
            admitting: nobody,
        })
    }

    pub(crate) fn push(&self, action: Action<DriverEvent<N>>) {
        self.out.borrow_mut().push_back(action);
    }

    pub(crate) fn emit(&self, event: DriverEvent<N>) {
        self.push(Action::Event(event));
    }

    pub(crate) fn bind(&self, conn: Conn, socket: Conn) {
        let mut sockets = self.sockets.borrow_mut();
        if sockets.len() <= conn.slot() {
            sockets.resize(conn.slot() + 1, None);
        }
        sockets[conn.slot()] = Some((conn, socket));
    }

    /// Returns the kernel's handle, or `None` for a dial that never reached the kernel.
    fn socket(&self, conn: Conn) -> Option<Conn> {
        let (name, socket) = (*self.sockets.borrow().get(conn.slot())?)?;
        (name == conn).then_some(socket)
    }

    fn emit_for(&self, conn: Conn, event: impl FnOnce(Conn) -> DriverEvent<N>) {
        if let Some(socket) = self.socket(conn) {
            self.emit(event(socket));
        }
    }
}

/// A machine whose driver is observed.
#[derive(Debug)]
pub(crate) struct ObservedMachine<M: Machine> {
    pub(crate) machine: Checked<M>,
    shared: Rc<Shared<M::Event>>,
    /// By storage volume: the number of the first record that was not reported as stored.
    next: Vec<u64>,
}

impl<M: Machine> ObservedMachine<M> {
    pub(crate) fn new(machine: M, shared: Rc<Shared<M::Event>>) -> Self {
        Self {
            next: vec![0; machine.volumes().len()],
            machine: Checked::new(machine, Checks::quick()),
            shared,
        }
    }
}

impl<M: Machine> Machine for ObservedMachine<M> {
    type Event = M::Event;

    forward!(self, self.machine => volumes, refusal, handle_start, handle_accept_failed,
        handle_remotes, handle_timeout, handle_shutdown, pending, unsaved, poll_timeout,
        check_invariants, handle_free_space, take_abandoned, client_listener, urgent_input);

    fn handle_recovered(&mut self, now: Instant, volume: VolumeId, number: u64, record: &[u8]) {
        let event = DriverDiskEvent::Recovered(volume, number, record.into());
        self.shared.emit(DriverEvent::Disk(event, self.volumes()));
        self.machine.handle_recovered(now, volume, number, record);
    }

    fn handle_recovery_done(&mut self, now: Instant, volume: VolumeId, next: u64) {
        let event = DriverDiskEvent::RecoveryDone(volume, next);
        self.shared.emit(DriverEvent::Disk(event, self.volumes()));
        self.next[volume.index()] = next;
        self.machine.handle_recovery_done(now, volume, next);
    }

    fn handle_accepted(
        &mut self,
        now: Instant,
        listener: ListenerId,
        remote: Incoming,
    ) -> Result<Conn, Refused> {
        let socket = self.shared.admitting.get();
        let accepted = self.machine.handle_accepted(now, listener, remote);
        self.shared.emit(match accepted {
            Ok(conn) => {
                self.shared.bind(conn, socket);
                DriverEvent::Opened {
                    conn,
                    socket,
                    listener: Some(listener),
                }
            }
            Err(Refused) => DriverEvent::Refused { socket, listener },
        });
        accepted
    }

    fn handle_dialled(
        &mut self,
        now: Instant,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        self.shared.emit_for(conn, |socket| match outcome {
            Dialled::Connected => DriverEvent::Opened {
                conn,
                socket,
                listener: None,
            },
            Dialled::Failed => DriverEvent::DialFailed { conn, socket },
        });
        self.machine.handle_dialled(now, conn, outcome)
    }

    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        self.shared.emit_for(conn, |socket| DriverEvent::Received {
            conn,
            socket,
            bytes: bytes.into(),
        });
        self.machine.handle_bytes(now, conn, bytes)
    }

    fn handle_sent(&mut self, now: Instant, conn: Conn, count: usize) -> Result<(), ApiMisuse> {
        self.shared.emit_for(conn, |socket| DriverEvent::Sent {
            conn,
            socket,
            bytes: gather(&self.machine, conn, count).into(),
        });
        self.machine.handle_sent(now, conn, count)
    }

    fn handle_disconnected(
        &mut self,
        now: Instant,
        conn: Conn,
        loss: Disconnect,
    ) -> Result<(), ApiMisuse> {
        self.shared
            .emit_for(conn, |socket| DriverEvent::Lost { conn, socket, loss });
        self.machine.handle_disconnected(now, conn, loss)
    }

    fn handle_stored(
        &mut self,
        now: Instant,
        volume: VolumeId,
        count: usize,
    ) -> Result<(), ApiMisuse> {
        let next = &mut self.next[volume.index()];
        let event = DriverDiskEvent::Stored(volume, *next, count);
        *next += count as u64;
        self.shared.emit(DriverEvent::Disk(event, self.volumes()));
        self.machine.handle_stored(now, volume, count)
    }

    fn poll(&mut self) -> Option<Action<M::Event>> {
        loop {
            let action = self.machine.poll()?;
            match &action {
                Action::Dial { conn, .. } => self.shared.dialling.set(*conn),
                Action::Close(conn) => {
                    let conn = *conn;
                    self.shared
                        .emit_for(conn, |socket| DriverEvent::Closed { conn, socket });
                }
                _ => {}
            }
            let Action::Event(event) = action else {
                return Some(action);
            };
            self.shared.emit(DriverEvent::Emitted(event));
        }
    }
}
