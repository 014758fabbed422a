//! Tests of this system's poller, or with the feature `portable`, of the one for every Unix.

use chatroom_driver::{Events, Interest, PollMode, Poller, Stop};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

const LONG: Duration = Duration::from_secs(30);
const BOTH: Interest = Interest {
    read: true,
    write: true,
};

fn pair() -> (Arc<UnixStream>, UnixStream) {
    let (here, there) = UnixStream::pair().unwrap();
    (Arc::new(here), there)
}

/// Returns the events that are ready now.
fn poll_now(poller: &Poller) -> Vec<Event> {
    let mut events = Events::with_capacity(8);
    poller.wait(&mut events, Some(Duration::ZERO)).unwrap();
    assert_eq!(events.is_empty(), events.iter().next().is_none());
    let found = all(&events);
    assert_eq!(found.len(), events.len());
    found
}

/// Waits for events.
fn wait_for_events(poller: &Poller) -> Vec<Event> {
    let mut events = Events::with_capacity(8);
    let begin = Instant::now();
    while events.is_empty() {
        poller.wait(&mut events, Some(LONG)).unwrap();
        assert!(begin.elapsed() < LONG, "no event");
    }
    all(&events)
}

/// The key, what is ready, and whether the source is broken.
type Event = (u64, Interest, bool);

fn event(key: u64, ready: Interest) -> Event {
    (key, ready, false)
}

fn all(events: &Events) -> Vec<Event> {
    let all = events.iter();
    all.map(|event| (event.key, event.ready, event.broken))
        .collect()
}

#[test]
fn events_are_in_the_order_of_their_keys() {
    let poller = Poller::new().unwrap();
    let _sockets = [7, 2, 5].map(|key| {
        let (here, mut there) = pair();
        let read = Interest::READ;
        let level = PollMode::Level;
        poller.add(&here, key, read, level).unwrap();
        there.write_all(b"x").unwrap();
        (here, there)
    });
    assert_eq!(
        poll_now(&poller),
        [2, 5, 7].map(|key| event(key, Interest::READ))
    );
}

#[test]
fn level_repeats_events_and_oneshot_does_not() {
    let poller = Poller::new().unwrap();
    let (level, mut one) = pair();
    let (once, mut other) = pair();
    poller
        .add(&level, 1, Interest::READ, PollMode::Level)
        .unwrap();
    poller
        .add(&once, u64::MAX, Interest::READ, PollMode::Oneshot)
        .unwrap();
    assert_eq!(poll_now(&poller), []);
    one.write_all(b"x").unwrap();
    other.write_all(b"x").unwrap();
    let first = event(1, Interest::READ);
    let second = event(u64::MAX, Interest::READ);
    assert_eq!(poll_now(&poller), [first, second]);
    assert_eq!(poll_now(&poller), [first]);
    (&*level).read_exact(&mut [0]).unwrap();
    assert_eq!(poll_now(&poller), []);
    poller
        .modify(&once, u64::MAX, BOTH, PollMode::Oneshot)
        .unwrap();
    assert_eq!(poll_now(&poller), [event(u64::MAX, BOTH)]);
    assert_eq!(poll_now(&poller), []);
}

#[test]
fn deleted_and_unwanted_sources_are_not_reported() {
    let poller = Poller::new().unwrap();
    let (source, mut there) = pair();
    let added = |interest| poller.add(&source, 5, interest, PollMode::Level);
    added(Interest::WRITE).unwrap();
    let again = added(Interest::WRITE).unwrap_err();
    assert_eq!(again.kind(), ErrorKind::AlreadyExists);
    there.write_all(b"x").unwrap();
    assert_eq!(poll_now(&poller), [event(5, Interest::WRITE)]);
    poller
        .modify(&source, 5, Interest::NONE, PollMode::Level)
        .unwrap();
    assert_eq!(poll_now(&poller), []);
    poller
        .modify(&source, 5, Interest::READ, PollMode::Level)
        .unwrap();
    assert_eq!(poll_now(&poller), [event(5, Interest::READ)]);
    poller.delete(&source, 5).unwrap();
    assert_eq!(poll_now(&poller), []);
    let gone = poller.modify(&source, 5, BOTH, PollMode::Level);
    assert_eq!(gone.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(
        poller.delete(&source, 5).unwrap_err().kind(),
        ErrorKind::NotFound
    );
    added(Interest::READ).unwrap();
    assert_eq!(poll_now(&poller), [event(5, Interest::READ)]);
}

#[test]
fn forgotten_source_is_closed() {
    let poller = Poller::new().unwrap();
    let (source, mut there) = pair();
    poller
        .add(&source, 5, Interest::READ, PollMode::Level)
        .unwrap();
    drop(source);
    poller.forget(5);
    poller.forget(6);
    assert_eq!(there.read(&mut [0]).unwrap(), 0, "the other end is closed");
    assert_eq!(poll_now(&poller), []);
}

#[test]
fn end_of_stream_is_reported() {
    let poller = Poller::new().unwrap();
    let (source, there) = pair();
    poller
        .add(&source, 5, Interest::READ, PollMode::Level)
        .unwrap();
    drop(there);
    let [(5, ready, broken)] = wait_for_events(&poller)[..] else {
        panic!("not the source's end")
    };
    assert!(ready.read || broken);
}

#[test]
fn changes_by_other_threads_affect_a_wait() {
    let poller = Poller::new().unwrap();
    let (added, mut one) = pair();
    let (modified, _other) = pair();
    one.write_all(b"x").unwrap();
    poller
        .add(&modified, 2, Interest::READ, PollMode::Level)
        .unwrap();
    for (key, ready) in [
        (1, Interest::READ),
        (2, Interest::WRITE),
        (3, Interest::READ),
    ] {
        thread::scope(|scope| {
            let waits = scope.spawn(|| wait_for_events(&poller));
            thread::sleep(Duration::from_millis(20));
            match key {
                1 => poller.add(&added, key, ready, PollMode::Oneshot).unwrap(),
                2 => poller
                    .modify(&modified, key, ready, PollMode::Oneshot)
                    .unwrap(),
                _ => {
                    // The timer is set while another thread waits.
                    let timer = poller.timer(key).unwrap();
                    timer.set(Duration::from_millis(1)).unwrap();
                    assert_eq!(waits.join().unwrap(), [event(key, ready)]);
                    return;
                }
            }
            assert_eq!(waits.join().unwrap(), [event(key, ready)]);
        });
    }
}

#[test]
fn timer_fires_once_on_time() {
    let poller = Poller::new().unwrap();
    let timer = poller.timer(7).unwrap();
    assert_eq!(poll_now(&poller), []);
    let begin = Instant::now();
    timer.set(Duration::from_secs(3600)).unwrap();
    timer.set(Duration::from_millis(20)).unwrap();
    assert_eq!(wait_for_events(&poller), [event(7, Interest::READ)]);
    assert!(begin.elapsed() >= Duration::from_millis(20));
    assert_eq!(poll_now(&poller), [], "it fired twice");
    // The timer is set again before the event is polled.
    timer.set(Duration::ZERO).unwrap();
    timer.set(Duration::from_secs(3600)).unwrap();
    assert_eq!(poll_now(&poller), []);
    timer.set(Duration::ZERO).unwrap();
    assert_eq!(wait_for_events(&poller), [event(7, Interest::READ)]);
    for long in [Duration::MAX, Duration::from_secs(24 * 60 * 60)] {
        timer.set(long).unwrap();
        assert_eq!(poll_now(&poller), []);
    }
}

#[test]
fn stop_request_wakes_the_poller() {
    let poller = Poller::new().unwrap();
    let (stopper, stop) = Stop::new().unwrap();
    poller
        .add(stop.source(), 0, Interest::READ, PollMode::Oneshot)
        .unwrap();
    assert_eq!(poll_now(&poller), []);
    stopper.request();
    assert_eq!(wait_for_events(&poller), [event(0, Interest::READ)]);
    assert_eq!(poll_now(&poller), []);
}
