//! A test suite for all runtimes, over real sockets. [`suite!`](crate::suite) generates the tests
//! for a given runtime.

mod arrivals;
mod ends;
mod storage;
mod timing;
mod toy;

pub use crate::Runtime;
pub use arrivals::*;
pub use ends::*;
pub use storage::*;
pub use toy::{Counts, ECHO, FLOOD, Plan, Toy, ToyEvent};

use crate::{Addresses, Error, Observer, Outcome, Stop, Stopper};
use chatroom_machine::{Checked, Checks, Dialled, Disconnect, RemoteId, Side};
use chatroom_machine::{Duration, Instant};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration as StdDuration, Instant as StdInstant};
use timing::repeat_if_stalled;

/// The time limit for every expected event.
const LONG: StdDuration = StdDuration::from_secs(30);

/// Generates a test for each case of the suite, for a given runtime.
#[macro_export]
macro_rules! suite {
    ($runtime:ty) => {
        $crate::suite!($runtime:
            echoes_ten_megabytes_in_order,
            dialled_connection_carries_bytes,
            bytes_queued_during_a_dial_are_sent,
            dial_without_a_listener_fails,
            slow_reader_does_not_block_others,
            queued_bytes_are_sent_after_a_half_close,
            stop_interrupts_a_blocked_write,
            idle_run_stops_cleanly,
            early_error_or_panic_stops_a_guarded_run,
            dropped_stopper_stops_nothing,
            crash_ends_the_run,
            crash_does_not_wait_for_lingering_connections,
            bind_error_names_the_listener,
            final_output_arrives_despite_unread_input,
            paused_listener_accepts_no_connections,
            unread_input_prevents_suspicion,
            silent_connection_times_out,
            slot_is_reused_immediately,
            reset_affects_no_other_connection,
            input_before_a_reset_is_read,
            serves_a_hundred_connections,
            input_is_read_before_the_next_accept,
            urgent_input_precedes_a_link,
            no_timeout_causes_no_wakeups,
            no_timeout_causes_no_wakeups_with_connections,
            half_closed_connection_causes_no_wakeups,
            failed_accept_pauses_the_listener,
            accepted_connections_leave_descriptors_free,
            shutdown_waits_for_a_slow_reader,
            shutdown_waits_for_many_slow_readers,
            shutdown_does_not_wait_for_acknowledged_data
        );
    };
    ($runtime:ty: $($case:ident),*) => {
        $(
            #[test]
            fn $case() {
                $crate::testing::$case::<$runtime>();
            }
        )*
    };
}

/// A toy machine on a runtime, in its own thread.
struct Running {
    host: Ipv4Addr,
    events: Receiver<ToyEvent>,
    stopper: Stopper,
    thread: JoinHandle<Result<Outcome, Error>>,
}

struct EventSender(Sender<ToyEvent>);

impl Observer<Checked<Toy>> for EventSender {
    fn handle_event(&mut self, _now: Instant, event: &ToyEvent) {
        // The test may have dropped the receiver.
        let _ = self.0.send(*event);
    }

    fn inspect(&mut self, _now: Instant, _machine: &Checked<Toy>) {}
}

/// Creates a toy machine whose contract with the driver is checked. A violation by either side
/// panics.
#[must_use]
pub fn checked(plan: Plan) -> Checked<Toy> {
    let mut checks = Checks::thorough().panicking();
    if plan.ignores_accept_failure {
        checks = checks.only(Side::Driver);
    }
    Checked::new(Toy::new(plan), checks)
}

/// Returns an address that no other test uses.
fn host() -> Ipv4Addr {
    static USED: AtomicU8 = AtomicU8::new(1);
    let [.., a, b] = process::id().to_be_bytes();
    Ipv4Addr::new(127, 128 | a, b, USED.fetch_add(1, Ordering::Relaxed))
}

fn listener(host: Ipv4Addr, at: u16) -> SocketAddr {
    (host, 20_000 + at).into()
}

fn addresses(host: Ipv4Addr) -> Addresses {
    Addresses {
        listeners: vec![listener(host, 0), listener(host, 1)],
        remotes: [listener(host, 2).into()].into_iter().collect(),
        state: None,
    }
}

impl Running {
    fn new<R: Runtime>(plan: Plan) -> Self {
        let (sender, events) = channel();
        Self::with_observer::<R, _>(host(), plan, EventSender(sender), events)
    }

    fn with_observer<R: Runtime, O: Observer<Checked<Toy>> + Send + 'static>(
        host: Ipv4Addr,
        plan: Plan,
        observer: O,
        events: Receiver<ToyEvent>,
    ) -> Self {
        let (stopper, stop) = Stop::new().unwrap();
        let thread = thread::spawn(move || R::run(checked(plan), addresses(host), observer, &stop));
        Self {
            host,
            events,
            stopper,
            thread,
        }
    }

    fn dial(&self, at: u16) -> TcpStream {
        dial(self.host, at)
    }

    fn expect_event(&self, expected: ToyEvent) {
        let begin = StdInstant::now();
        while self.events.recv_timeout(LONG) != Ok(expected) {
            assert!(begin.elapsed() < LONG, "no event {expected}");
        }
    }

    fn expect_outcome(self, outcome: Outcome) {
        assert_eq!(self.thread.join().unwrap().unwrap(), outcome);
    }

    fn stop(self) {
        self.stopper.request();
        self.expect_outcome(Outcome::Done);
    }
}

/// Connects to a listener, as soon as it is open.
fn dial(host: Ipv4Addr, at: u16) -> TcpStream {
    let begin = StdInstant::now();
    loop {
        match TcpStream::connect(listener(host, at)) {
            Ok(socket) => {
                socket.set_read_timeout(Some(LONG)).unwrap();
                socket.set_write_timeout(Some(LONG)).unwrap();
                return socket;
            }
            Err(e) => assert!(begin.elapsed() < LONG, "no listener {at}: {e}"),
        }
        thread::sleep(StdDuration::from_millis(2));
    }
}

/// Waits until `holds` returns true.
#[track_caller]
fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let begin = StdInstant::now();
    while !holds() {
        assert!(begin.elapsed() < LONG, "not in time: {what}");
        thread::sleep(StdDuration::from_millis(2));
    }
}

fn expect_echo(socket: &mut TcpStream, text: &[u8]) {
    socket.write_all(text).unwrap();
    let mut back = vec![0; text.len()];
    socket.read_exact(&mut back).unwrap();
    assert_eq!(back, text);
}

/// Returns `count` bytes in a pattern that reveals lost or swapped bytes.
fn pattern(count: usize) -> Vec<u8> {
    (0..=250).cycle().take(count).collect()
}

#[allow(missing_docs)]
pub fn echoes_ten_megabytes_in_order<R: Runtime>() {
    let running = Running::new::<R>(Plan::default());
    let mut socket = running.dial(0);
    let bytes = pattern(10 << 20);
    let mut writes = socket.try_clone().unwrap();
    let sent = bytes.clone();
    let writer = thread::spawn(move || writes.write_all(&sent).unwrap());
    // Start to read only after the machine has stopped reading.
    running.expect_event(ToyEvent::Paused);
    let mut back = vec![0; bytes.len()];
    socket.read_exact(&mut back).unwrap();
    writer.join().unwrap();
    assert!(back == bytes, "bytes were lost, changed or swapped");
    running.expect_event(ToyEvent::Resumed);
    running.stop();
}

#[allow(missing_docs)]
pub fn dialled_connection_carries_bytes<R: Runtime>() {
    let host = host();
    let listener = TcpListener::bind(listener(host, 2)).unwrap();
    let (sender, events) = channel();
    let plan = Plan {
        dial: Some(RemoteId(0)),
        ..Plan::default()
    };
    let running = Running::with_observer::<R, _>(host, plan, EventSender(sender), events);
    let (mut socket, _) = listener.accept().unwrap();
    socket.set_read_timeout(Some(LONG)).unwrap();
    let mut hello = [0; 5];
    socket.read_exact(&mut hello).unwrap();
    assert_eq!(&hello, b"hello");
    expect_echo(&mut socket, b"and back");
    running.expect_event(ToyEvent::Dialled(Dialled::Connected));
    running.stop();
}

/// The machine requests the send only once, during the dial.
#[allow(missing_docs)]
pub fn bytes_queued_during_a_dial_are_sent<R: Runtime>() {
    let host = host();
    let listener = TcpListener::bind(listener(host, 2)).unwrap();
    let plan = Plan {
        dial: Some(RemoteId(0)),
        eager: true,
        ..Plan::default()
    };
    let (sender, events) = channel();
    let running = Running::with_observer::<R, _>(host, plan, EventSender(sender), events);
    let (mut socket, _) = listener.accept().unwrap();
    socket.set_read_timeout(Some(LONG)).unwrap();
    let mut hello = [0; 5];
    socket.read_exact(&mut hello).unwrap();
    assert_eq!(&hello, b"hello");
    running.stop();
}

#[allow(missing_docs)]
pub fn dial_without_a_listener_fails<R: Runtime>() {
    let running = Running::new::<R>(Plan {
        dial: Some(RemoteId(0)),
        ..Plan::default()
    });
    running.expect_event(ToyEvent::Dialled(Dialled::Failed));
    expect_echo(&mut running.dial(0), b"goes on");
    running.stop();
}

#[allow(missing_docs)]
pub fn slow_reader_does_not_block_others<R: Runtime>() {
    let flood = 20 << 20;
    let running = Running::new::<R>(Plan {
        flood,
        ..Plan::default()
    });
    let mut slow = running.dial(1);
    running.expect_event(ToyEvent::Accepted(FLOOD));
    let mut quick = running.dial(0);
    for _ in 0..100 {
        expect_echo(&mut quick, b"meanwhile");
    }
    let mut all = vec![0; flood];
    slow.read_exact(&mut all).unwrap();
    assert!(all == pattern(flood), "bytes were lost, changed or swapped");
    running.stop();
}

#[allow(missing_docs)]
pub fn queued_bytes_are_sent_after_a_half_close<R: Runtime>() {
    let running = Running::new::<R>(Plan {
        flood: 20 << 20,
        ..Plan::default()
    });
    let mut socket = running.dial(1);
    socket.shutdown(Shutdown::Write).unwrap();
    running.expect_event(ToyEvent::Disconnected(Disconnect::Finished));
    let mut all = Vec::new();
    socket.read_to_end(&mut all).unwrap();
    assert!(all == pattern(20 << 20), "{} bytes received", all.len());
    running.stop();
}

#[allow(missing_docs)]
pub fn bind_error_names_the_listener<R: Runtime>() {
    let host = host();
    let _taken = TcpListener::bind(listener(host, 1)).unwrap();
    let (sender, events) = channel();
    let running =
        Running::with_observer::<R, _>(host, Plan::default(), EventSender(sender), events);
    match running.thread.join().unwrap() {
        Err(Error::Bind {
            listener: at,
            address,
            cause,
        }) => {
            assert_eq!((at, address), (FLOOD, listener(host, 1)));
            assert_eq!(cause.kind(), std::io::ErrorKind::AddrInUse);
        }
        other => panic!("{other:?}"),
    }
}

#[allow(missing_docs)]
pub fn paused_listener_accepts_no_connections<R: Runtime>() {
    let running = Running::new::<R>(Plan {
        max_connections: 1,
        ..Plan::default()
    });
    let mut first = running.dial(0);
    // The listener is paused before this event.
    running.expect_event(ToyEvent::Accepted(ECHO));
    let mut second = running.dial(0);
    second.write_all(b"let me in").unwrap();
    expect_echo(&mut first, b"alone");
    while let Ok(event) = running.events.try_recv() {
        assert_ne!(event, ToyEvent::Accepted(ECHO), "accepted while paused");
    }
    drop(first);
    let mut back = [0; 9];
    second.read_exact(&mut back).unwrap();
    assert_eq!(&back, b"let me in");
    running.stop();
}

/// Blocks the machine when it receives its first bytes, like a process that is not scheduled.
struct BlockingObserver {
    sender: Sender<ToyEvent>,
    resume: Option<Receiver<()>>,
}

impl Observer<Checked<Toy>> for BlockingObserver {
    fn handle_event(&mut self, _now: Instant, event: &ToyEvent) {
        let _ = self.sender.send(*event);
        if matches!(event, ToyEvent::Bytes(_))
            && let Some(resume) = self.resume.take()
        {
            resume.recv_timeout(LONG).unwrap();
        }
    }

    fn inspect(&mut self, _now: Instant, _machine: &Checked<Toy>) {}
}

/// Runs a toy machine that blocks at its first bytes until it is told to continue.
fn run_blocked<R: Runtime>(plan: Plan) -> (Running, Sender<()>) {
    let (sender, events) = channel();
    let (go, resume) = channel();
    let observer = BlockingObserver {
        sender,
        resume: Some(resume),
    };
    (
        Running::with_observer::<R, _>(host(), plan, observer, events),
        go,
    )
}

#[allow(missing_docs)]
pub fn unread_input_prevents_suspicion<R: Runtime>() {
    repeat_if_stalled(|| {
        let silence = StdDuration::from_millis(1000);
        for _ in 0..3 {
            let (running, go) = run_blocked::<R>(Plan {
                silence: Some(Duration::from_millis(1000)),
                ..Plan::default()
            });
            let mut sockets: Vec<_> = (0..8).map(|_| running.dial(0)).collect();
            sockets[0].write_all(b"stand still").unwrap();
            running.expect_event(ToyEvent::Bytes(11));
            for socket in &mut sockets {
                socket.write_all(b"x").unwrap();
            }
            // After this, every connection would count as silent without those bytes.
            thread::sleep(silence + StdDuration::from_millis(100));
            go.send(()).unwrap();
            let mut bytes = 0;
            while bytes < sockets.len() {
                let event = running.events.recv_timeout(LONG).unwrap();
                if let ToyEvent::Bytes(count) = event {
                    bytes += count;
                } else {
                    assert_eq!(event, ToyEvent::Accepted(ECHO));
                }
            }
            running.stop();
        }
    });
}

#[allow(missing_docs)]
pub fn silent_connection_times_out<R: Runtime>() {
    let running = Running::new::<R>(Plan {
        silence: Some(Duration::from_millis(50)),
        ..Plan::default()
    });
    let mut socket = running.dial(0);
    running.expect_event(ToyEvent::Silent);
    assert_eq!(socket.read(&mut [0]).unwrap(), 0);
    running.stop();
}

#[allow(missing_docs)]
pub fn slot_is_reused_immediately<R: Runtime>() {
    let running = Running::new::<R>(Plan {
        evict_at: 1,
        ..Plan::default()
    });
    let mut before = running.dial(0);
    expect_echo(&mut before, b"here");
    for _ in 0..200 {
        let mut next = running.dial(0);
        expect_echo(&mut next, b"and gone");
        assert_eq!(before.read(&mut [0]).unwrap(), 0);
        before = next;
    }
    running.stop();
}

#[allow(missing_docs)]
pub fn reset_affects_no_other_connection<R: Runtime>() {
    let running = Running::new::<R>(Plan {
        flood: 20 << 20,
        ..Plan::default()
    });
    let mut sound = running.dial(0);
    let mut resets = running.dial(1);
    resets.read_exact(&mut [0; 1000]).unwrap();
    // Unread input makes the system reset the connection.
    drop(resets);
    running.expect_event(ToyEvent::Disconnected(Disconnect::Broken));
    expect_echo(&mut sound, b"unharmed");
    running.stop();
}

#[allow(missing_docs)]
pub fn input_before_a_reset_is_read<R: Runtime>() {
    for _ in 0..5 {
        let (running, go) = run_blocked::<R>(Plan {
            flood: 20 << 20,
            ..Plan::default()
        });
        let mut other = running.dial(0);
        let mut resets = running.dial(1);
        running.expect_event(ToyEvent::Accepted(FLOOD));
        other.write_all(b"stand still").unwrap();
        running.expect_event(ToyEvent::Bytes(11));
        resets.write_all(b"the last word").unwrap();
        // Unread input makes the system reset the connection.
        drop(resets);
        go.send(()).unwrap();
        running.expect_event(ToyEvent::Bytes(13));
        running.expect_event(ToyEvent::Disconnected(Disconnect::Broken));
        running.stop();
    }
}

#[allow(missing_docs)]
pub fn serves_a_hundred_connections<R: Runtime>() {
    let running = Running::new::<R>(Plan::default());
    let mut sockets: Vec<_> = (0..100).map(|_| running.dial(0)).collect();
    for (i, socket) in sockets.iter_mut().enumerate() {
        expect_echo(socket, format!("this is {i}").as_bytes());
    }
    drop(sockets);
    for _ in 0..100 {
        running.expect_event(ToyEvent::Disconnected(Disconnect::Finished));
    }
    expect_echo(&mut running.dial(0), b"once more");
    running.stop();
}
