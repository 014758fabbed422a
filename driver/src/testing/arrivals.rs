//! Tests of new connections, and of the cost of an idle run.

use super::{Counts, Plan, Running, Runtime, expect_echo, run_blocked, until};
use crate::system;
use crate::testing::{ECHO, FLOOD, ToyEvent};
use chatroom_machine::{Disconnect, Duration};
use socket2::SockRef;
use std::fs::File;
use std::io::Write;
use std::net::Shutdown;
use std::process;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration as StdDuration, Instant};

/// Set in the process in which a single case runs.
const CHILD: &str = "CHATROOM_TEST_ALONE";

/// Runs the calling case again in its own process, with at most `descriptors` file descriptors.
/// Returns `true` there.
fn in_child_process(descriptors: u32) -> bool {
    if std::env::var_os(CHILD).is_some() {
        return true;
    }
    let current = thread::current();
    let case = current.name().expect("a test's thread has its name");
    let ran = process::Command::new("sh")
        .args([
            "-c",
            &format!("ulimit -n {descriptors}; exec \"$0\" \"$@\""),
        ])
        .arg(std::env::current_exe().unwrap())
        .args([case, "--exact", "--nocapture"])
        .env(CHILD, "1")
        .stdin(process::Stdio::null())
        .output()
        .unwrap();
    std::io::stderr().write_all(&ran.stderr).unwrap();
    assert!(ran.status.success(), "it failed in a process of its own");
    let passed = b"1 passed";
    let mut output = ran.stdout.windows(passed.len());
    assert!(output.any(|words| words == passed), "it did not run");
    false
}

/// The machine keeps one connection at a time. Forty clients connect, send something and leave
/// while it is blocked.
#[allow(missing_docs)]
pub fn input_is_read_before_the_next_accept<R: Runtime>() {
    for reset in [false, true] {
        let (running, go) = run_blocked::<R>(Plan {
            evict_at: 1,
            ..Plan::default()
        });
        let mut first = running.dial(0);
        first.write_all(b"stand still").unwrap();
        running.expect_event(ToyEvent::Bytes(11));
        for _ in 0..40 {
            let mut socket = running.dial(0);
            socket.write_all(b"one word").unwrap();
            if reset {
                SockRef::from(&socket)
                    .set_linger(Some(StdDuration::ZERO))
                    .unwrap();
            }
        }
        go.send(()).unwrap();
        for _ in 0..40 {
            running.expect_event(ToyEvent::Accepted(ECHO));
            let mut next = running.events.recv_timeout(super::LONG);
            if system::DETECTS_CLOSED_PEERS || reset || next == Ok(ToyEvent::Gone) {
                assert_eq!(next, Ok(ToyEvent::Gone));
                next = running.events.recv_timeout(super::LONG);
            }
            assert_eq!(next, Ok(ToyEvent::Bytes(8)));
        }
        running.stop();
    }
}

/// While the machine is blocked, an accepted client, a new client and a link send something.
#[allow(missing_docs)]
pub fn urgent_input_precedes_a_link<R: Runtime>() {
    let (running, go) = run_blocked::<R>(Plan::default());
    let mut link = running.dial(0);
    running.expect_event(ToyEvent::Accepted(ECHO));
    let mut accepted = running.dial(1);
    running.expect_event(ToyEvent::Accepted(FLOOD));
    link.write_all(b"stand still").unwrap();
    running.expect_event(ToyEvent::Bytes(11));
    accepted.write_all(b"a").unwrap();
    let mut new = running.dial(1);
    new.write_all(b"bc").unwrap();
    link.write_all(b"msg").unwrap();
    go.send(()).unwrap();
    let events = std::iter::from_fn(|| running.events.recv_timeout(super::LONG).ok());
    let reads = events.filter(|event| matches!(event, ToyEvent::Bytes(_)));
    let reads: Vec<_> = reads.take(3).collect();
    assert_eq!(reads.last(), Some(&ToyEvent::Bytes(3)), "{reads:?}");
    running.stop();
}

/// Waits until the runtime has finished its work, and hardly calls the machine any more.
#[track_caller]
fn expect_no_wakeups(counts: &Counts) {
    until("at most 10 calls of `poll_timeout` in 300 ms", || {
        let before = counts.poll_timeout.load(Relaxed);
        thread::sleep(StdDuration::from_millis(300));
        counts.poll_timeout.load(Relaxed) - before <= 10
    });
}

#[allow(missing_docs)]
pub fn no_timeout_causes_no_wakeups<R: Runtime>() {
    let plan = Plan {
        silence: Some(Duration::from_millis(20)),
        ..Plan::default()
    };
    let counts = Arc::clone(&plan.counts);
    let running = Running::new::<R>(plan);
    // Make sure that a timer has fired before.
    let _silent = running.dial(0);
    running.expect_event(ToyEvent::Silent);
    expect_no_wakeups(&counts);
    running.stop();
}

/// If `poll_timeout` returns `None`, the driver must wait only for the sockets, even if a timer has
/// fired before.
#[allow(missing_docs)]
pub fn no_timeout_causes_no_wakeups_with_connections<R: Runtime>() {
    let plan = Plan {
        once: Some(Duration::from_millis(50)),
        ..Plan::default()
    };
    let counts = Arc::clone(&plan.counts);
    let running = Running::new::<R>(plan);
    let mut open = running.dial(0);
    expect_echo(&mut open, b"there");
    running.expect_event(ToyEvent::Once);
    expect_no_wakeups(&counts);
    expect_echo(&mut open, b"still there");
    running.stop();
}

/// The peer has finished, but does not read what is sent to it.
#[allow(missing_docs)]
pub fn half_closed_connection_causes_no_wakeups<R: Runtime>() {
    let plan = Plan {
        flood: 20 << 20,
        ..Plan::default()
    };
    let counts = Arc::clone(&plan.counts);
    let running = Running::new::<R>(plan);
    let socket = running.dial(1);
    socket.shutdown(Shutdown::Write).unwrap();
    running.expect_event(ToyEvent::Disconnected(Disconnect::Finished));
    expect_no_wakeups(&counts);
    // Unread input makes the system reset the connection.
    drop(socket);
    running.expect_event(ToyEvent::Disconnected(Disconnect::Broken));
    running.stop();
}

#[allow(missing_docs)]
pub fn failed_accept_pauses_the_listener<R: Runtime>() {
    if !in_child_process(64) {
        return;
    }
    // A driver must not spin even if the machine leaves the listener open.
    let plan = Plan {
        ignores_accept_failure: true,
        ..Plan::default()
    };
    let counts = Arc::clone(&plan.counts);
    let running = Running::new::<R>(plan);
    // This client stays, so that its descriptor is not released.
    let mut first = running.dial(0);
    expect_echo(&mut first, b"here");
    // `accept` may fail as soon as the descriptors run out, even before a client waits.
    let begin = Instant::now();
    let mut files = Vec::new();
    while let Ok(file) = File::open("/dev/null") {
        files.push(file);
    }
    // One descriptor for the client. There is none for the other end.
    files.pop();
    let mut waits = running.dial(0);
    until("`accept` fails 6 times", || {
        counts.handle_accept_failed.load(Relaxed) >= 6
    });
    // There is a pause of 100 ms after each failure.
    let took = begin.elapsed();
    assert!(took >= StdDuration::from_millis(500), "it took {took:?}");
    drop(files);
    expect_echo(&mut waits, b"let in");
    running.stop();
}

/// Clients must not be able to use up all descriptors, because failing to open a data file is
/// fatal.
#[allow(missing_docs)]
pub fn accepted_connections_leave_descriptors_free<R: Runtime>() {
    if !in_child_process(64) {
        return;
    }
    let plan = Plan::default();
    let counts = Arc::clone(&plan.counts);
    let running = Running::new::<R>(plan);
    let mut clients = Vec::new();
    while counts.handle_accept_failed.load(Relaxed) == 0 {
        clients.push(running.dial(0));
        // The last one is not accepted.
        let _ = running.events.recv_timeout(StdDuration::from_millis(500));
    }
    let files = (0..4).map(|_| File::open("/dev/null"));
    let files: Vec<_> = files.map(Result::unwrap).collect();
    drop((files, clients));
    running.stop();
}
