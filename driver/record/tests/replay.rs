//! Recordings replay, differences are reported, and damaged files are recognised.

use crate::echo::Echo;
use chatroom_machine::Instant;
use chatroom_machine::{
    ApiMisuse, Conn, Dialled, Disconnect, Incoming, ListenerId, Machine, Refused, Rights, Role,
};
use chatroom_record::{Failure, FormatError, Record, Recorder, Records, ReplayReport, replay};
use proptest::prelude::*;
use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

/// A file in memory.
#[derive(Clone, Default)]
struct Disk(Arc<Mutex<Vec<u8>>>);

impl Disk {
    fn bytes(&self) -> Vec<u8> {
        self.0.lock().unwrap().clone()
    }
}

impl Write for Disk {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn recorder(greeting: &str, disk: &Disk) -> Recorder<Echo, Disk> {
    Recorder::new(
        Echo::new(greeting),
        disk.clone(),
        greeting.as_bytes(),
        |error| panic!("{error}"),
    )
    .unwrap()
}

fn drain<M: Machine>(machine: &mut M) {
    while machine.poll().is_some() {}
}

/// Returns a recording with every kind of record, drained after each call.
fn sample() -> Vec<u8> {
    let disk = Disk::default();
    let mut machine = recorder("hello\n", &disk);
    let mut us = 1_000;
    let mut tick = || {
        us += 60_000;
        Instant::from_micros(us)
    };
    machine.handle_start(tick());
    drain(&mut machine);
    machine.handle_timeout(tick());
    drain(&mut machine);
    let dialled = Conn::new(1, 1);
    assert_eq!(
        machine.handle_dialled(tick(), Conn::new(9, 9), Dialled::Failed),
        Err(ApiMisuse::WrongState)
    );
    machine
        .handle_dialled(tick(), dialled, Dialled::Connected)
        .unwrap();
    let accepted = machine
        .handle_accepted(tick(), ListenerId(0), Incoming::default())
        .unwrap();
    for conn in [dialled, accepted] {
        assert_eq!(
            machine.handle_sent(tick(), conn, 99),
            Err(ApiMisuse::TooMuch)
        );
        machine.handle_sent(tick(), conn, 6).unwrap();
        drain(&mut machine);
        drain(&mut machine);
    }
    machine
        .handle_bytes(tick(), dialled, "größer? \u{0} ".as_bytes())
        .unwrap();
    machine
        .handle_bytes(tick(), accepted, b"\xff\xfe!")
        .unwrap();
    drain(&mut machine);
    assert_eq!(
        machine.handle_bytes(tick(), accepted, b"late"),
        Err(ApiMisuse::Stale)
    );
    while machine
        .handle_accepted(tick(), ListenerId(0), Incoming::default())
        .is_ok()
    {}
    machine.handle_accept_failed(tick(), ListenerId(1));
    machine
        .handle_disconnected(tick(), dialled, Disconnect::Finished)
        .unwrap();
    machine
        .handle_disconnected(tick(), dialled, Disconnect::Broken)
        .unwrap();
    machine.handle_timeout(tick());
    drain(&mut machine);
    machine
        .handle_dialled(tick(), Conn::new(1, 4), Dialled::Failed)
        .unwrap_err();
    machine.handle_shutdown(tick());
    drain(&mut machine);
    drop(machine);
    disk.bytes()
}

fn replay_echo(bytes: &[u8]) -> Result<ReplayReport, Failure> {
    replay(bytes, Echo::build)
}

/// Returns the records as debug text, and how many bytes were torn.
fn records(bytes: &[u8]) -> (Vec<String>, u64) {
    let mut records = Records::open(bytes).unwrap();
    let mut all = Vec::new();
    while let Some(record) = records.next_record().unwrap() {
        all.push(format!("{record:?}"));
    }
    (all, records.torn())
}

#[test]
fn truncated_recordings_are_readable_without_a_machine() {
    let bytes = sample();
    let records_of = Records::open(&bytes[..]).unwrap();
    assert_eq!(records_of.header(), b"hello\n");
    let (all, torn) = records(&bytes);
    let report = replay(&bytes[..], Echo::build).unwrap();
    let calls = all.iter().filter(|each| each.starts_with("Call"));
    assert_eq!((calls.count() as u64, torn), (report.calls, 0));
    let first = Record::Call(Instant::from_micros(61_000), chatroom_record::Call::Start);
    assert_eq!(all[0], format!("{first:?}"));
    let opening = 9 + 1 + b"hello\n".len() + 2;
    for end in opening..bytes.len() {
        let (some, torn) = records(&bytes[..end]);
        assert!(some.len() < all.len() && all.starts_with(&some));
        assert!(torn as usize <= end - opening);
    }
}

#[test]
fn every_kind_of_record_replays() {
    let report = replay_echo(&sample()).unwrap();
    assert_eq!(report.torn, 0);
    assert!(report.calls > 15 && report.outputs > report.calls);
    assert!(report.to_string().contains("the same"), "{report}");
}

#[test]
fn format_matches_its_documentation() {
    let disk = Disk::default();
    let mut machine = recorder("ab", &disk);
    machine.handle_start(Instant::from_micros(300));
    drain(&mut machine);
    let mut expected = b"chatrec\n\x03\x02ab".to_vec();
    // FNV-1a of the version and "ab", then also of the bodies that follow, folded.
    let mut hash: u32 = 0x811c_9dc5;
    let mut sum = |bytes: &[u8]| {
        for &byte in bytes {
            hash = (hash ^ u32::from(byte)).wrapping_mul(16_777_619);
        }
        [(hash ^ hash >> 16) as u8, (hash >> 8 ^ hash >> 24) as u8]
    };
    expected.extend(sum(b"\x03ab"));
    for body in [
        &b"\x01\xac\x02"[..], // start at 300
        b"\x29\x01",          // resume accepting at listener 1
        b"\x2d\x00\x00tick",  // nothing until now, suspecting nobody, for "tick"
    ] {
        expected.push(body.len() as u8);
        expected.extend_from_slice(body);
        expected.extend(sum(body));
    }
    assert_eq!(disk.bytes(), expected);
}

#[test]
fn torn_files_replay_all_complete_records() {
    let whole = sample();
    let opening = "chatrec\n\u{1}\u{6}hello\n".len() + 2;
    let mut before = 0;
    let mut boundaries = 0;
    for end in 0..whole.len() {
        let result = replay_echo(&whole[..end]);
        if end < opening {
            assert!(matches!(result, Err(Failure::Format(_))), "{end}");
            continue;
        }
        let report = result.unwrap();
        let records = report.calls + report.outputs;
        assert!(records >= before, "{end}");
        assert_eq!(report.to_string().contains("torn"), report.torn > 0);
        if report.torn == 0 {
            boundaries += 1;
        } else {
            assert_eq!(records, before, "{end}");
        }
        before = records;
    }
    assert!(boundaries > 40);
}

#[test]
fn every_flipped_bit_is_detected() {
    let whole = sample();
    for bit in 0..whole.len() * 8 {
        let mut bytes = whole.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        if let Ok(report) = replay_echo(&bytes) {
            assert!(report.torn > 0, "bit {bit}");
        }
    }
}

#[test]
fn missing_or_moved_records_are_detected() {
    let whole = sample();
    let start = "chatrec\n\u{1}\u{6}hello\n".len() + 2;
    let first = start + usize::from(whole[start]) + 3;
    let second = first + usize::from(whole[first]) + 3;
    let missing = [&whole[..first], &whole[second..]].concat();
    let swapped = [
        &whole[..start],
        &whole[first..second],
        &whole[start..first],
        &whole[second..],
    ]
    .concat();
    for bytes in [missing, swapped] {
        assert!(matches!(
            replay_echo(&bytes),
            Err(Failure::Format(FormatError::Damaged { .. }))
        ));
    }
}

#[test]
fn first_different_output_is_reported() {
    let bytes = sample();
    let failure = replay(&bytes[..], |_| Ok(Echo::new("hellO\n"))).unwrap_err();
    let Failure::Differs(difference) = &failure else {
        panic!("{failure}");
    };
    assert!(difference.call.starts_with("sent 99 on 1.1"), "{failure}");
    assert!(difference.recorded.contains("hello"), "{failure}");
    assert!(difference.got.contains("hellO"), "{failure}");
}

#[test]
fn different_misuse_is_reported() {
    let disk = Disk::default();
    let mut machine = recorder("hello", &disk);
    let conn = machine
        .handle_accepted(Instant::ZERO, ListenerId(0), Incoming::default())
        .unwrap();
    machine.handle_sent(Instant::ZERO, conn, 5).unwrap();
    machine.handle_sent(Instant::ZERO, conn, 0).unwrap();
    drop(machine);
    let silent = replay(&disk.bytes()[..], |_| Ok(Echo::new(""))).unwrap_err();
    assert!(matches!(silent, Failure::Differs(_)), "{silent}");
}

#[test]
fn roles_of_clients_replay() {
    let disk = Disk::default();
    let mut machine = recorder("", &disk);
    let now = Instant::from_micros(7);
    let conn = machine.handle_accepted(now, ListenerId(0), Incoming::default());
    let conn = conn.unwrap();
    for role in Role::ALL {
        assert_eq!(machine.handle_rights(now, conn, Rights::of(role)), Ok(()));
        drain(&mut machine);
    }
    let nobody = Conn::new(9, 9);
    let refused = machine.handle_rights(now, nobody, Rights::of(Role::Read));
    assert_eq!(refused, Err(Refused));
    machine.handle_bytes(now, conn, b"x").unwrap();
    drain(&mut machine);
    drop(machine);
    let bytes = disk.bytes();
    assert_eq!(replay_echo(&bytes).unwrap().calls, 6);
    // `Record` has no variant for roles.
    let (all, _) = records(&bytes);
    assert_eq!(
        all.iter()
            .filter(|record| record.starts_with("Call"))
            .count(),
        2
    );
    // Another role would be another event.
    let speak = bytes
        .windows(4)
        .position(|window| window == [15, 0, 1, 1])
        .unwrap();
    assert_eq!(bytes[speak + 4], Role::Read as u8);
}

#[test]
fn invalid_files_are_rejected_with_the_reason() {
    let refused = |bytes: &[u8]| match replay_echo(bytes).unwrap_err() {
        Failure::Format(error) => error.to_string(),
        other @ (Failure::Differs(_) | _) => panic!("{other}"),
    };
    assert!(refused(b"").contains("not a recording"));
    assert!(refused(b"\x7fELF\x01\x01\x01\0\0\0\0\0").contains("not a recording"));
    assert!(refused(b"chatrec\n\x01\x00").contains("version 1"));
    assert!(refused(b"chatrec\n\x02\x09").contains("header"));
    let error = replay(&sample()[..], |_| Err::<Echo, _>("no such port".into())).unwrap_err();
    assert!(error.to_string().contains("no such port"));
}

#[test]
fn excessive_length_allocates_no_memory() {
    let mut bytes = sample();
    bytes.extend_from_slice(b"\xff\xff\xff\x07");
    assert_eq!(replay_echo(&bytes).unwrap().torn, 4);
    bytes.extend_from_slice(b"\xff");
    let report = replay_echo(&bytes).unwrap();
    assert_eq!(report.torn, 5);
    bytes.truncate(bytes.len() - 5);
    bytes.extend_from_slice(b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01");
    assert!(matches!(
        replay_echo(&bytes),
        Err(Failure::Format(FormatError::Damaged { .. }))
    ));
}

/// A disk with room for a limited number of bytes.
struct Full(usize, Disk);

impl Write for Full {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(self.0);
        if taken == 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.0 -= taken;
        self.1.write(&bytes[..taken])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn full_disk_ends_only_the_recording() {
    for room in 40..120 {
        let disk = Disk::default();
        let errors = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&errors);
        let out = Full(room, disk.clone());
        let mut machine = Recorder::new(Echo::new(""), out, b"", move |error| {
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
            count.fetch_add(1, Ordering::Relaxed);
        })
        .unwrap();
        let conn = machine
            .handle_accepted(Instant::ZERO, ListenerId(0), Incoming::default())
            .unwrap();
        for round in 0..20 {
            let now = Instant::from_micros(round);
            machine.handle_bytes(now, conn, b"more").unwrap();
            assert_eq!(machine.pending(conn, 0), b"more");
            machine.handle_sent(now, conn, 4).unwrap();
            drain(&mut machine);
        }
        assert_eq!(errors.load(Ordering::Relaxed), 1);
        assert_eq!(disk.bytes().len(), room);
        assert!(replay_echo(&disk.bytes()).unwrap().calls >= 1);
    }
}

#[test]
fn flush_handle_writes_buffered_records() {
    let disk = Disk::default();
    let mut machine = recorder("", &disk);
    let handle = machine.flush_handle();
    machine.handle_start(Instant::ZERO);
    assert_eq!(replay_echo(&disk.bytes()).unwrap().calls, 0);
    handle.flush();
    assert_eq!(replay_echo(&disk.bytes()).unwrap().calls, 1);
}

#[test]
fn repeated_sent_bytes_are_stored_once() {
    let greeting = "x".repeat(1000);
    let disk = Disk::default();
    let mut machine = recorder(&greeting, &disk);
    for _ in 0..3 {
        let conn = machine
            .handle_accepted(Instant::ZERO, ListenerId(0), Incoming::default())
            .unwrap();
        machine.handle_sent(Instant::ZERO, conn, 1000).unwrap();
    }
    drain(&mut machine);
    let bytes = disk.bytes();
    // The greeting is stored in the header and in the first `sent` record only.
    assert!(bytes.len() < 2_300, "{}", bytes.len());
    assert_eq!(replay_echo(&bytes).unwrap().torn, 0);
}

/// Generates a call with few handles, so that it often names a live one.
fn any_call() -> impl Strategy<Value = (u8, u32, Vec<u8>)> {
    let bytes = prop::collection::vec(
        prop_oneof![4 => any::<u8>(), 1 => Just(b'!'), 1 => Just(b'?')],
        0..40,
    );
    (0u8..10, 0u32..12, bytes)
}

fn apply(machine: &mut Recorder<Echo, Disk>, now: Instant, (kind, n, bytes): &(u8, u32, Vec<u8>)) {
    let conn = Conn::new(n % 3, *n);
    // Misuse is recorded too.
    match kind {
        0 => machine.handle_start(now),
        1 | 2 => drop(machine.handle_accepted(now, ListenerId(*n as u8), Incoming::default())),
        3 => machine.handle_accept_failed(now, ListenerId(*n as u8)),
        4 => drop(machine.handle_dialled(now, conn, Dialled::Connected)),
        5 => drop(machine.handle_bytes(now, conn, bytes)),
        6 => drop(machine.handle_sent(now, conn, bytes.len())),
        7 => drop(machine.handle_disconnected(now, conn, Disconnect::Broken)),
        8 => machine.handle_timeout(now),
        _ => drain(machine),
    }
}

proptest! {
    #[test]
    fn any_run_replays(
        greeting in ".{0,20}",
        calls in prop::collection::vec((any_call(), 0u64..200_000), 0..60),
    ) {
        let disk = Disk::default();
        let mut machine = recorder(&greeting, &disk);
        let mut us = 0;
        for (call, later) in &calls {
            us += later;
            apply(&mut machine, Instant::from_micros(us), call);
        }
        drop(machine);
        let report = replay_echo(&disk.bytes()).unwrap();
        prop_assert_eq!(report.torn, 0);
        prop_assert!(report.calls <= calls.len() as u64);
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = replay_echo(&bytes);
        let mut behind = sample();
        behind.extend_from_slice(&bytes);
        let _ = replay_echo(&behind);
    }

    #[test]
    fn arbitrary_valid_records_never_panic(
        bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..12), 0..20),
        tags in prop::collection::vec(0u8..50, 20),
    ) {
        let mut hash: u32 = 0x811c_9dc5;
        let mut bytes = b"chatrec\n\x01\x00".to_vec();
        let mut seal = |bytes: &mut Vec<u8>, body: &[u8]| {
            for &byte in body {
                hash = (hash ^ u32::from(byte)).wrapping_mul(16_777_619);
            }
            bytes.extend_from_slice(&((hash ^ hash >> 16) as u16).to_le_bytes());
        };
        seal(&mut bytes, b"");
        for (mut body, tag) in bodies.into_iter().zip(tags) {
            body.insert(0, tag);
            bytes.push(body.len() as u8);
            bytes.extend_from_slice(&body);
            seal(&mut bytes, &body);
        }
        if let Err(failure) = replay_echo(&bytes) {
            prop_assert!(!failure.to_string().is_empty());
        }
    }
}
