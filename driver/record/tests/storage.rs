//! What a machine stores and recovers is recorded and replayed, and recordings older than storage
//! still replay.

use crate::echo::Echo;
use chatroom_machine::{Incoming, Instant, ListenerId, Machine, VolumeId};
use chatroom_record::{Failure, Recorder, Records, replay};
use chatroom_storage::testing::{ADDS, Counter, CounterConfig, Flaw, TOTAL};
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

#[derive(Clone, Default)]
struct MemoryFile(Arc<Mutex<Vec<u8>>>);

impl MemoryFile {
    fn bytes(&self) -> Vec<u8> {
        self.0.lock().unwrap().clone()
    }
}

impl Write for MemoryFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

const CONFIG: CounterConfig = CounterConfig {
    snapshot_every: 3,
    keep_ids: true,
    flaw: Flaw::None,
};

fn drain<M: Machine>(machine: &mut M) {
    while machine.poll().is_some() {}
}

/// Records a counter that recovers two additions, adds two more, takes a snapshot and discards.
fn sample() -> Vec<u8> {
    let file = MemoryFile::default();
    let on_error = |error| panic!("{error}");
    let mut machine = Recorder::new(Counter::new(CONFIG), file.clone(), b"", on_error).unwrap();
    assert_eq!(machine.volumes().len(), 2);
    let now = Instant::from_micros(5);
    let mut record = [0; 64];
    for id in 0..2 {
        record[0] = id;
        machine.handle_recovered(now, ADDS, id.into(), &record);
    }
    machine.handle_recovery_done(now, ADDS, 2);
    machine.handle_recovery_done(now, TOTAL, 0);
    machine.handle_start(now);
    drain(&mut machine);
    let conn = machine
        .handle_accepted(now, ListenerId(0), Incoming::default())
        .unwrap();
    machine
        .handle_bytes(now, conn, b"add 7 70\nadd 8 80\n")
        .unwrap();
    drain(&mut machine);
    assert!(machine.handle_stored(now, ADDS, 3).is_err());
    assert!(machine.handle_stored(now, VolumeId(9), 1).is_err());
    machine.handle_stored(now, ADDS, 2).unwrap();
    drain(&mut machine);
    machine.handle_stored(now, TOTAL, 1).unwrap();
    drain(&mut machine);
    drop(machine);
    file.bytes()
}

#[test]
fn recovered_and_stored_records_replay() {
    let bytes = sample();
    let report = replay(&bytes[..], |_| Ok(Counter::new(CONFIG))).unwrap();
    assert_eq!((report.calls, report.torn), (11, 0));
    let mut records = Records::open(&bytes[..]).unwrap();
    let mut all = String::new();
    while let Some(record) = records.next_record().unwrap() {
        all.push_str(&format!("{record:?}\n"));
    }
    for kind in [
        "Recovered(",
        "RecoveryDone(",
        "Stored(",
        "Store(",
        "Discard(",
    ] {
        assert!(all.contains(kind), "{kind} in {all}");
    }
}

#[test]
fn different_stored_records_are_reported() {
    let never = CounterConfig {
        snapshot_every: 0,
        ..CONFIG
    };
    let failure = replay(&sample()[..], |_| Ok(Counter::new(never))).unwrap_err();
    let Failure::Differs(difference) = &failure else {
        panic!("{failure}");
    };
    assert!(difference.recorded.contains("store volume 1"), "{failure}");

    // This machine returns the same actions but has other records.
    let file = MemoryFile::default();
    let on_error = |error| panic!("{error}");
    let mut machine = Recorder::new(Counter::new(CONFIG), file.clone(), b"", on_error).unwrap();
    let conn = machine
        .handle_accepted(Instant::ZERO, ListenerId(0), Incoming::default())
        .unwrap();
    machine
        .handle_bytes(Instant::ZERO, conn, b"add 7 70\n")
        .unwrap();
    machine.handle_stored(Instant::ZERO, ADDS, 1).unwrap();
    drop(machine);
    let mut bytes = file.bytes();
    let at = bytes.windows(3).position(|w| w == b" 70").unwrap();
    bytes[at + 1] = b'6';
    let sums = with_sums(&bytes, 3);
    let failure = replay(&sums[..], |_| Ok(Counter::new(CONFIG))).unwrap_err();
    assert!(
        failure.to_string().contains("stored 1 in volume 0"),
        "{failure}"
    );
}

/// Returns a recording with another version, and with all its checksums recomputed.
fn with_sums(recording: &[u8], version: u8) -> Vec<u8> {
    let mut sum: u32 = 0x811c_9dc5;
    let mut add = |bytes: &[u8]| {
        for byte in bytes {
            sum = (sum ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        }
        ((sum >> 16) ^ (sum & 0xffff)) as u16
    };
    if version > 2 {
        add(&[version]);
    }
    let mut out = [b"chatrec\n".as_slice(), &[version]].concat();
    let mut rest = &recording[9..];
    while !rest.is_empty() {
        let end = rest.iter().position(|byte| byte & 0x80 == 0).unwrap() + 1;
        let length = rest[..end].iter().rev();
        let length = length.fold(0, |all, byte| all << 7 | usize::from(byte & 0x7f));
        let body = &rest[end..end + length];
        out.extend_from_slice(&rest[..end + length]);
        out.extend_from_slice(&add(body).to_le_bytes());
        rest = &rest[end + length + 2..];
    }
    out
}

/// Version 2 has no storage, and its checksums do not cover the version.
#[test]
fn recordings_of_version_2_still_replay() {
    let file = MemoryFile::default();
    let on_error = |error| panic!("{error}");
    let mut machine = Recorder::new(Echo::new("hi"), file.clone(), b"hi", on_error).unwrap();
    machine.handle_start(Instant::ZERO);
    drain(&mut machine);
    let conn = machine
        .handle_accepted(Instant::ZERO, ListenerId(0), Incoming::default())
        .unwrap();
    machine.handle_bytes(Instant::ZERO, conn, b"echo").unwrap();
    machine.handle_sent(Instant::ZERO, conn, 6).unwrap();
    drain(&mut machine);
    drop(machine);
    let now = file.bytes();
    assert_eq!(now[8], 3);
    assert_eq!(with_sums(&now, 3), now);
    let before = with_sums(&now, 2);
    let report = replay(&before[..], Echo::build).unwrap();
    assert_eq!((report.calls, report.torn), (4, 0));
    let mut mixed = now;
    mixed[8] = 2;
    assert!(replay(&mixed[..], Echo::build).is_err());
}
