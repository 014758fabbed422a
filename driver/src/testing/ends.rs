//! Tests of how runs and connections end.

use super::timing::{repeat_if_stalled, within};
use super::{LONG, Plan, Running, Runtime, expect_echo, pattern, until};
use super::{addresses, checked, dial, host};
use crate::system;
use crate::testing::{FLOOD, ToyEvent};
use crate::{NoObserver, Outcome, Stop};
use socket2::{Domain, SockRef, Socket, Type};
use std::io::{Read, Write};
use std::mem::MaybeUninit;
use std::net::TcpStream;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

#[allow(missing_docs)]
pub fn stop_interrupts_a_blocked_write<R: Runtime>() {
    let running = Running::new::<R>(Plan {
        flood: 1 << 30,
        ..Plan::default()
    });
    let _kept = running.dial(1);
    running.expect_event(ToyEvent::Accepted(FLOOD));
    let begin = Instant::now();
    running.stopper.request();
    running.expect_outcome(Outcome::Unfinished);
    within("the run ends", begin.elapsed(), Duration::from_secs(5));
}

#[allow(missing_docs)]
pub fn idle_run_stops_cleanly<R: Runtime>() {
    let running = Running::new::<R>(Plan::default());
    let mut socket = running.dial(0);
    expect_echo(&mut socket, b"there");
    running.stop();
    assert_eq!(socket.read(&mut [0]).unwrap(), 0);
}

/// The host program fails inside a scope, which waits for the server's thread.
#[allow(missing_docs)]
pub fn early_error_or_panic_stops_a_guarded_run<R: Runtime>() {
    for panics in [false, true] {
        let host = host();
        let (ended, outcome) = channel();
        let program = thread::spawn(move || {
            thread::scope(|scope| {
                let (stopper, stop) = Stop::new().unwrap();
                let _guard = stopper.stop_on_drop();
                let toy = checked(Plan::default());
                scope.spawn(move || ended.send(R::run(toy, addresses(host), NoObserver, &stop)));
                expect_echo(&mut dial(host, 0), b"running");
                assert!(!panics, "the host program panics");
                Err::<(), _>("an early error")
            })
        });
        let outcome = outcome.recv_timeout(LONG).expect("the server stops");
        assert_eq!(outcome.unwrap(), Outcome::Done);
        let expected = (!panics).then_some(Err("an early error"));
        assert_eq!(program.join().ok(), expected);
    }
}

/// Programs that never stop their server drop the `Stopper`.
#[allow(missing_docs)]
pub fn dropped_stopper_stops_nothing<R: Runtime>() {
    let host = host();
    let (stopper, stop) = Stop::new().unwrap();
    drop(stopper);
    let toy = checked(Plan::default());
    let server = thread::spawn(move || R::run(toy, addresses(host), NoObserver, &stop));
    let mut socket = dial(host, 0);
    for _ in 0..10 {
        expect_echo(&mut socket, b"running");
    }
    socket.write_all(b"crash").unwrap();
    assert_eq!(server.join().unwrap().unwrap(), Outcome::Crash);
}

#[allow(missing_docs)]
pub fn crash_ends_the_run<R: Runtime>() {
    let running = Running::new::<R>(Plan::default());
    let _others: Vec<_> = (0..5).map(|_| running.dial(0)).collect();
    running.dial(0).write_all(b"crash").unwrap();
    running.expect_outcome(Outcome::Crash);
}

/// A crash exits promptly although the peer of a lingering connection keeps sending, which would
/// delay a graceful shutdown.
#[allow(missing_docs)]
pub fn crash_does_not_wait_for_lingering_connections<R: Runtime>() {
    let time_to_end = || {
        let running = Running::new::<R>(Plan::default());
        let mut lingering = running.dial(0);
        lingering.write_all(b"bye").unwrap();
        lingering.read_exact(&mut [0; 7]).unwrap();
        lingering.set_nodelay(true).unwrap();
        let sender = thread::spawn(move || {
            while lingering.write_all(b"and another thing").is_ok() {
                thread::sleep(Duration::from_millis(1));
            }
        });
        let mut socket = running.dial(0);
        let begin = Instant::now();
        socket.write_all(b"crash").unwrap();
        running.expect_outcome(Outcome::Crash);
        let took = begin.elapsed();
        sender.join().unwrap();
        took
    };
    ends_within(Duration::from_millis(100), time_to_end);
}

#[allow(missing_docs)]
pub fn final_output_arrives_despite_unread_input<R: Runtime>() {
    let running = Running::new::<R>(Plan::default());
    let mut socket = running.dial(0);
    let mut sent = b"bye".to_vec();
    sent.resize(300_000, b'.');
    socket.write_all(&sent).unwrap();
    let mut words = String::new();
    socket.read_to_string(&mut words).unwrap();
    assert_eq!(words, "so long");
    running.stop();
}

/// `count` clients send all the time, but read nothing until a while after the stop. If a
/// connection is closed too early, it is reset and loses unsent data.
fn stop_with_slow_readers<R: Runtime>(count: usize) {
    // This fits into the socket buffers, so the machine has sent everything.
    let flood = 30_000;
    let running = Running::new::<R>(Plan {
        flood,
        ..Plan::default()
    });
    // Once this works, both listeners are open.
    expect_echo(&mut running.dial(0), b"there");
    let mut sockets = Vec::new();
    for _ in 0..count {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        socket
            .connect(&super::listener(running.host, 1).into())
            .unwrap();
        let socket = TcpStream::from(socket);
        socket.set_read_timeout(Some(LONG)).unwrap();
        sockets.push(socket);
    }
    for _ in 0..count {
        running.expect_event(ToyEvent::Accepted(FLOOD));
    }
    running.stopper.request();
    for _ in 0..15 {
        thread::sleep(Duration::from_millis(20));
        for socket in &mut sockets {
            socket.write_all(b"still there").unwrap();
        }
    }
    assert!(!running.thread.is_finished(), "it did not wait");
    let readers: Vec<_> = sockets
        .into_iter()
        .map(|mut socket| {
            thread::spawn(move || {
                let mut all = Vec::new();
                socket.read_to_end(&mut all).unwrap();
                let received = all.len();
                assert!(
                    all.starts_with(&pattern(flood)),
                    "{received} bytes received"
                );
            })
        })
        .collect();
    for reader in readers {
        reader.join().unwrap();
    }
    running.expect_outcome(Outcome::Done);
}

#[allow(missing_docs)]
pub fn shutdown_waits_for_a_slow_reader<R: Runtime>() {
    repeat_if_stalled(|| stop_with_slow_readers::<R>(1));
}

#[allow(missing_docs)]
pub fn shutdown_waits_for_many_slow_readers<R: Runtime>() {
    repeat_if_stalled(|| stop_with_slow_readers::<R>(70));
}

/// The peer neither reads nor closes, but its host has received everything. If the system cannot
/// tell that, the end takes the 250 ms that every peer gets.
#[allow(missing_docs)]
pub fn shutdown_does_not_wait_for_acknowledged_data<R: Runtime>() {
    let time_to_end = || {
        let running = Running::new::<R>(Plan::default());
        let mut socket = running.dial(0);
        socket.write_all(b"there").unwrap();
        // Wait until the data has arrived, without reading it.
        let socket = SockRef::from(&socket);
        until("the echo arrives", || {
            socket
                .peek(&mut [MaybeUninit::uninit(); 5])
                .is_ok_and(|count| count == 5)
        });
        let begin = Instant::now();
        running.stop();
        begin.elapsed()
    };
    let bound = if system::REPORTS_ACKNOWLEDGED {
        200
    } else {
        450
    };
    ends_within(Duration::from_millis(bound), time_to_end);
}

/// Checks the fastest of five runs, since even an idle machine may delay some of them.
fn ends_within(bound: Duration, time_to_end: impl Fn() -> Duration) {
    let fastest = (0..5).map(|_| time_to_end()).min().unwrap();
    within("the run ends", fastest, bound);
}
