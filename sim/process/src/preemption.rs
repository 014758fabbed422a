//! Tests of a driver that is paused in the middle of a call.
//!
//! The engine pauses a process only between two calls. Here one scenario runs once for each of its
//! system calls, with a long pause before that call, during which clients connect and send.

use crate::disk::DriverDisk;
use crate::kernel::{Descriptor, Kernel};
use crate::observed::Shared;
use chatroom_driver::{Accept, Addresses, Attempt, Driver, NoObserver, Progress, System, Token};
use chatroom_machine::{
    Action, ApiMisuse, Checked, Checks, Conn, Dialled, Disconnect, Duration, Event, Incoming,
    Instant, Level, ListenerId, Machine, Refused, Timeout,
};
use chatroom_sim::random::Choice;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::VecDeque;
use std::fmt;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::sync::Arc;

const LISTENER: ListenerId = ListenerId(0);
const LINKS: ListenerId = ListenerId(1);
/// The handle of the link, in the scenarios that have one.
const LINK: Conn = Conn::new(0, 0);
/// The length of a pause, and the silence after which the machine suspects a client.
const SECOND: Duration = Duration::from_millis(1000);

/// A kernel that pauses its process before one system call.
///
/// Each byte, and the source address of each connection, is the second in which it arrived.
#[derive(Debug)]
struct Preempting {
    kernel: RefCell<Kernel<NoEvent, 0>>,
    sockets: RefCell<Vec<Conn>>,
    calls: Cell<u32>,
    pause_before: u32,
}

impl Preempting {
    /// Lets a second pass. Then one more client connects, and all clients send.
    fn pass_second(&self) {
        let mut kernel = self.kernel.borrow_mut();
        let mut sockets = self.sockets.borrow_mut();
        let now = kernel.now() + SECOND;
        kernel.set_now(now);
        let incoming = Incoming {
            source: second(now).into(),
            gone: false,
        };
        sockets.push(kernel.accepted(LISTENER, incoming));
        for socket in &*sockets {
            kernel.arrived(*socket, &[second(now)]);
        }
    }

    fn enter(&self) -> RefMut<'_, Kernel<NoEvent, 0>> {
        if self.calls.replace(self.calls.get() + 1) == self.pause_before {
            self.pass_second();
        }
        self.kernel.borrow_mut()
    }
}

fn second(time: Instant) -> u8 {
    u8::try_from(time.as_micros() / SECOND.as_micros()).unwrap()
}

macro_rules! system_calls {
    ($($name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(fn $name(&mut self, $($argument: $type),*) $(-> $result)? {
            self.enter().$name($($argument),*)
        })*
    };
}

impl System for Preempting {
    type Listener = ListenerId;
    type Stream = Descriptor;
    type Disk = DriverDisk;

    fn now(&self) -> Instant {
        self.enter().now()
    }

    system_calls! {
        listen(address: SocketAddr) -> io::Result<(ListenerId, SocketAddr)>;
        accept(listener: &ListenerId) -> Accept<Descriptor>;
        is_gone(socket: &Descriptor) -> bool;
        dial(address: SocketAddr) -> io::Result<(Descriptor, bool)>;
        end_dial(socket: &Descriptor) -> Attempt<()>;
        send(socket: &Descriptor, chunks: &[IoSlice<'_>]) -> Attempt<usize>;
        receive(socket: &Descriptor, buffer: &mut [u8]) -> Attempt<usize>;
        shutdown_write(socket: &Descriptor);
        shutdown(socket: &Descriptor);
        wait(sockets: &[&Descriptor], timeout: Duration) -> Vec<usize>;
        is_acknowledged(socket: &Descriptor) -> Option<bool>;
        readable_watched(most: usize) -> Vec<Token>;
        watch(socket: &Arc<Descriptor>, conn: Conn, on: bool);
        watch_listener(listener: &Arc<ListenerId>, id: ListenerId, on: bool);
        peek(socket: &Descriptor, buffer: &mut [u8]) -> Attempt<usize>;
        unread(socket: &Descriptor) -> Attempt<usize>;
    }
}

#[derive(Debug)]
enum NoEvent {}

impl fmt::Display for NoEvent {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {}
    }
}

impl Event for NoEvent {
    fn level(&self) -> Level {
        match *self {}
    }
}

/// A machine that records what is wrong with the times that it is given.
#[derive(Debug, Default)]
struct Probe {
    /// When each client was last heard, by the index of its connection.
    heard: Vec<Instant>,
    actions: VecDeque<Action<NoEvent>>,
    last_timeout: Instant,
    backdated: Vec<String>,
    suspected: Vec<usize>,
    /// Bytes that were sent in this second pause the listener until the next timeout.
    busy_second: Option<u8>,
    is_busy: bool,
    /// Every byte, in the order of delivery.
    received: Vec<(Conn, u8)>,
}

impl Probe {
    fn check_arrival(&mut self, what: &str, arrived: u128, now: Instant) {
        if arrived > second(now).into() {
            self.backdated
                .push(format!("{what} of second {arrived} at {now}"));
        }
    }
}

impl Machine for Probe {
    type Event = NoEvent;

    fn handle_accepted(
        &mut self,
        now: Instant,
        _: ListenerId,
        remote: Incoming,
    ) -> Result<Conn, Refused> {
        self.check_arrival("a connection", remote.source, now);
        let conn = Conn::new(self.heard.len().try_into().unwrap(), 0);
        self.heard.push(now);
        Ok(conn)
    }

    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        for byte in bytes {
            self.check_arrival("a byte", (*byte).into(), now);
            self.received.push((conn, *byte));
        }
        self.heard[conn.slot()] = now;
        if self
            .busy_second
            .take_if(|busy| bytes.contains(busy))
            .is_some()
        {
            self.is_busy = true;
            self.actions.push_back(Action::PauseAccept(LISTENER));
        }
        // The driver reads from a resumed connection within the same call.
        self.actions
            .extend([Action::Pause(conn), Action::Resume(conn)]);
        Ok(())
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.last_timeout = now;
        if std::mem::take(&mut self.is_busy) {
            self.actions.push_back(Action::ResumeAccept(LISTENER));
        }
        let silent = (0..self.heard.len()).filter(|slot| self.heard[*slot] + SECOND <= now);
        self.suspected.extend(silent);
    }

    fn poll(&mut self) -> Option<Action<NoEvent>> {
        self.actions.pop_front()
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        let at = self.last_timeout + SECOND;
        Some(Timeout {
            at: if self.actions.is_empty() {
                at
            } else {
                Instant::ZERO
            },
            reason: "silence",
            suspects_at: Some(at),
        })
    }

    fn client_listener(&self) -> Option<ListenerId> {
        Some(LISTENER)
    }

    fn urgent_input(&self, _: Conn, bytes: &[u8]) -> Option<usize> {
        Some(bytes.len())
    }

    fn handle_start(&mut self, _: Instant) {}

    fn handle_shutdown(&mut self, _: Instant) {}

    fn handle_accept_failed(&mut self, _: Instant, _: ListenerId) {}

    fn handle_dialled(&mut self, _: Instant, _: Conn, _: Dialled) -> Result<(), ApiMisuse> {
        Err(ApiMisuse::WrongState)
    }

    fn handle_sent(&mut self, _: Instant, _: Conn, _: usize) -> Result<(), ApiMisuse> {
        Err(ApiMisuse::TooMuch)
    }

    fn handle_disconnected(&mut self, _: Instant, _: Conn, _: Disconnect) -> Result<(), ApiMisuse> {
        Ok(())
    }

    fn pending(&self, _: Conn, _: usize) -> &[u8] {
        &[]
    }
}

fn start(probe: Probe, pause_before: u32) -> Driver<Checked<Probe>, NoObserver, Preempting> {
    let system = Preempting {
        kernel: RefCell::new(Kernel::new(Shared::new(), Choice::seed(0), 2)),
        sockets: RefCell::default(),
        calls: Cell::new(0),
        pause_before,
    };
    let addresses = Addresses {
        listeners: vec![([127, 0, 0, 1], 0).into(), ([127, 0, 0, 1], 1).into()],
        remotes: std::iter::empty::<chatroom_driver::Remote>().collect(),
        state: None,
    };
    let machine = Checked::new(probe, Checks::quick());
    let mut driver = Driver::with_system(system, None, machine, addresses, NoObserver).unwrap();
    driver.start().unwrap();
    driver
}

/// Runs the scenario with each possible pause, and passes the paused call's number and the machine
/// to `check`.
fn with_each_pause(check: impl Fn(u32, &Probe)) {
    for pause_before in 0.. {
        let mut driver = start(Probe::default(), pause_before);
        for _ in 0..3 {
            driver.system().pass_second();
            while driver.accept(LISTENER) == Progress::More {}
            driver.system().pass_second();
            let _ = driver.readable(Conn::new(0, 0));
            driver.expire();
        }
        let breaches = driver.machine().breaches();
        let probe = driver.machine().machine();
        assert!(breaches.is_empty(), "pause {pause_before}: {breaches:?}");
        assert!(probe.heard.len() >= 5 && second(probe.last_timeout) >= 6);
        check(pause_before, probe);
        if driver.system().calls.get() <= pause_before {
            return;
        }
    }
}

#[test]
fn input_never_has_a_time_before_its_arrival() {
    with_each_pause(|call, probe| assert_eq!(probe.backdated, [""; 0], "pause {call}"));
}

#[test]
fn no_client_is_suspected_while_its_bytes_wait() {
    with_each_pause(|call, probe| assert_eq!(probe.suspected, [0_usize; 0], "pause {call}"));
}

#[test]
fn a_connection_waits_if_earlier_input_pauses_its_listener() {
    let probe = Probe {
        busy_second: Some(2),
        ..Probe::default()
    };
    let mut driver = start(probe, u32::MAX);
    // The driver accepts the second client, then reads what the first one has sent meanwhile.
    for _ in 0..2 {
        driver.system().pass_second();
        let _ = driver.accept(LISTENER);
    }
    assert_eq!(driver.machine().machine().heard.len(), 1);
    // The backlog is empty, so only the deadline can bring the runtime back after the pause.
    while driver.deadline() <= driver.system().now() {
        driver.expire();
    }
    assert_eq!(driver.machine().machine().heard.len(), 2);
    assert!(driver.machine().breaches().is_empty());
}

/// Starts a driver with a link, on which a peer sends whenever the clients do.
fn start_with_link(pause_before: u32) -> Driver<Checked<Probe>, NoObserver, Preempting> {
    let mut driver = start(Probe::default(), pause_before);
    let system = driver.system_mut();
    let link = system.kernel.get_mut().accepted(LINKS, Incoming::default());
    system.sockets.get_mut().push(link);
    let _ = driver.accept(LINKS);
    driver
}

#[test]
fn a_link_never_overtakes_urgent_input() {
    for pause_before in 0.. {
        let mut driver = start_with_link(pause_before);
        for _ in 0..2 {
            driver.system().pass_second();
            driver.system().pass_second();
            let _ = driver.readable(LINK);
            driver.system().pass_second();
            driver.expire();
        }
        assert!(driver.machine().breaches().is_empty());
        let received = &driver.machine().machine().received;
        assert!(received.contains(&(LINK, 6)));
        for (at, &(conn, second)) in received.iter().enumerate() {
            // There are as many clients as seconds have passed.
            let earlier = received[..at].iter().filter(|(_, byte)| *byte == second);
            let is_last = earlier.count() == second.into();
            assert!(
                conn != LINK || is_last,
                "pause {pause_before}: {received:?}"
            );
        }
        if driver.system().calls.get() <= pause_before {
            return;
        }
    }
}

#[test]
fn a_link_does_not_wait_for_a_crowd() {
    let mut driver = start_with_link(u32::MAX);
    for _ in 0..20 {
        driver.system().pass_second();
        let _ = driver.accept(LISTENER);
    }
    let before = driver.machine().machine().received.len();
    let _ = driver.readable(LINK);
    assert_eq!(driver.machine().machine().received[before], (LINK, 1));
}
