//! Which connections use a thread, and what happens when no more can be started. This is a single
//! test in its own process, because it counts the threads and limits the memory of the process.

use chatroom_driver::testing::{Plan, Toy, ToyEvent, checked};
use chatroom_driver::{Addresses, Observer, Outcome, Remotes, Stop};
use chatroom_machine::Checked;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration as StdDuration, Instant as StdInstant};

const LONG: StdDuration = StdDuration::from_secs(30);

struct EventSender(Sender<ToyEvent>);

impl Observer<Checked<Toy>> for EventSender {
    fn handle_event(&mut self, _now: chatroom_machine::Instant, event: &ToyEvent) {
        let _ = self.0.send(*event);
    }

    fn inspect(&mut self, _now: chatroom_machine::Instant, _machine: &Checked<Toy>) {}
}

fn dial(listener: SocketAddr) -> TcpStream {
    let begin = StdInstant::now();
    loop {
        match TcpStream::connect(listener) {
            Ok(socket) => {
                socket.set_read_timeout(Some(LONG)).unwrap();
                return socket;
            }
            Err(e) => assert!(begin.elapsed() < LONG, "no listener: {e}"),
        }
        thread::sleep(StdDuration::from_millis(2));
    }
}

fn expect_echo(socket: &mut TcpStream) {
    socket.write_all(b"word").unwrap();
    let mut back = [0; 4];
    socket.read_exact(&mut back).unwrap();
    assert_eq!(&back, b"word");
}

fn chatter(socket: &mut TcpStream) {
    (0..20).for_each(|_| expect_echo(socket));
}

/// Sends and receives without a pause until the process has `count` threads.
fn keep_busy(sockets: &mut [TcpStream], count: usize) {
    let begin = StdInstant::now();
    while threads() != count {
        assert!(begin.elapsed() < LONG, "{} instead of {count}", threads());
        sockets.iter_mut().for_each(chatter);
    }
}

fn expect_events(events: &Receiver<ToyEvent>, expected: ToyEvent, times: usize) {
    let mut left = times;
    while left > 0 {
        left -= usize::from(events.recv_timeout(LONG) == Ok(expected));
    }
}

fn threads() -> usize {
    fs::read_dir("/proc/self/task").unwrap().count()
}

/// Waits until the process has `count` threads.
fn wait_for_threads(count: usize) {
    let begin = StdInstant::now();
    while threads() != count {
        assert!(begin.elapsed() < LONG, "{} instead of {count}", threads());
        thread::sleep(StdDuration::from_millis(2));
    }
}

/// Leaves no memory for further threads.
fn limit_memory() {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let size = status.lines().find_map(|l| l.strip_prefix("VmSize:"));
    let size = size.and_then(|l| l.trim().strip_suffix(" kB")).unwrap();
    let bytes = (size.parse::<u64>().unwrap() + 128) * 1024;
    set_limit(Some(bytes));
}

fn set_limit(current: Option<u64>) {
    let maximum = getrlimit(Resource::As).maximum;
    let current = current.or(maximum);
    setrlimit(Resource::As, Rlimit { current, maximum }).unwrap();
}

#[test]
fn only_busy_connections_use_threads() {
    let [.., a, b] = process::id().to_be_bytes();
    let host = Ipv4Addr::new(127, 128 | a, b, 255);
    let listeners = [20_000, 20_001].map(|port| SocketAddr::from((host, port)));
    let addresses = Addresses {
        listeners: listeners.to_vec(),
        remotes: Remotes::default(),
        state: None,
    };
    let (sender, events) = channel();
    let (stopper, stop) = Stop::new().unwrap();
    let plan = Plan {
        ignores_accept_failure: true,
        ..Plan::default()
    };
    let counts = Arc::clone(&plan.counts);
    let run = thread::spawn(move || {
        chatroom_runtime_std::run(checked(plan), addresses, EventSender(sender), &stop)
    });
    let accepted = ToyEvent::Accepted(chatroom_driver::testing::ECHO);
    drop(dial(listeners[0]));
    expect_events(&events, accepted, 1);
    let before = threads();

    let mut silent: Vec<_> = (0..100).map(|_| dial(listeners[0])).collect();
    for _ in 0..100 {
        dial(listeners[0]).write_all(b"word").unwrap();
    }
    expect_events(&events, accepted, 200);
    wait_for_threads(before);

    for socket in &mut silent {
        expect_echo(socket);
    }
    wait_for_threads(before);
    keep_busy(&mut silent[..1], before + 1);

    limit_memory();
    silent.push(dial(listeners[0]));
    let busy = &mut silent[90..];
    // Each connection without a thread is reported once at both listeners. If memory became free,
    // one may have got a thread after all.
    let begin = StdInstant::now();
    let failed = || counts.handle_accept_failed.load(Relaxed);
    while failed() / 2 + threads() - (before + 1) < 11 {
        busy.iter_mut().for_each(chatter);
        assert!(begin.elapsed() < LONG, "reported {} times", failed());
    }
    assert!((2..=22).contains(&failed()), "reported {} times", failed());

    set_limit(None);
    keep_busy(busy, before + 12);
    stopper.request();
    assert_eq!(run.join().unwrap().unwrap(), Outcome::Done);
}
