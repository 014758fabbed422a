//! What version 1 of the rules adds: revisions of keys, `ttl`, and a quota in real bytes.

use super::super::leases::MAX_LEASES;
use super::updates::{ask, code, dialogue, steps, through_snapshot};
use super::*;
use crate::replica::state_machine::write_all;

fn new_store() -> KeyValue {
    let mut store = KeyValue::default();
    store.set_rules_version(1);
    store
}

fn host(quota: usize, millis: u64) -> Host {
    Host {
        quota,
        now: Some(Duration::from_millis(millis)),
        max_value: 1 << 20,
        ..Host::of_state_machine(0)
    }
}

fn put(key: &str, length: usize) -> Vec<u8> {
    [
        format!("put {key} \n{length} ").into_bytes(),
        [0xff].repeat(length),
    ]
    .concat()
}

#[test]
fn revision_tells_equal_values_apart() {
    dialogue(
        &mut new_store(),
        r#"stat lock => none
         commit rev lock 0 put lock ann => revision 1
         commit rev lock 0 put lock bob => differs
         put other x y => ok
         stat other => stat 2 x y
         commit rev lock 1 => revision 2
         commit rev lock 1 delete lock => revision 3
         put lock ann => ok
         stat lock => stat 4 ann
         txn rev lock 1 put data 1 => differs
         txn rev lock x => txn: "x": expected a revision"#,
    );
}

#[test]
fn new_commands_have_no_effect_until_the_rules_switch() {
    let store = &mut KeyValue::default();
    ask(store, "put a 1");
    for line in ["stat a", "commit put a 2", "txn rev a 1", "ttl 100 a 2"] {
        assert_eq!(code(&ask(store, line)), Some(ErrorCode::Unavailable));
    }
    assert_eq!(snapshot_of(store), "1 a 1 ");
    store.set_rules_version(1);
    dialogue(
        store,
        "stat a => stat 1 1\ncommit rev a 1 put a 1 => revision 2",
    );
}

#[test]
fn restores_raise_the_revisions_of_keys() {
    let mut original = new_store();
    let mut restored = new_store();
    ask(&mut original, "put a 1");
    ask(&mut restored, "restore");
    for step in steps(&original) {
        assert_eq!(ask(&mut restored, step), "ok");
    }
    original.advance_ids((1 << 48) - 1);
    for store in [original, restored] {
        dialogue(
            &mut through_snapshot(&store),
            "stat a => stat 281474976710656 1\ncommit put a 2 => revision 281474976710657",
        );
    }
}

#[test]
fn quota_counts_real_bytes_and_lets_a_store_shrink() {
    let mut store = new_store();
    let mut run = |quota, request: &[u8]| code(&store.execute(&host(quota, 0), request));
    assert_eq!(run(1_000, &put("a", 1_000)), Some(ErrorCode::Full));
    assert_eq!(run(1_000, &put("a", 999)), None);
    for line in ["put b 1", "lease 100", "ttl 100 b 1", "txn put b 1"] {
        assert_eq!(run(1_000, line.as_bytes()), Some(ErrorCode::Full));
    }
    assert_eq!(run(10, &put("a", 500)), None);
    assert_eq!(run(10, b"txn delete a put b 1"), None);
    assert_eq!(
        run(MAX_SIZE, &put("a", (1 << 20) + 1)),
        Some(ErrorCode::TooLong)
    );
}

#[test]
fn many_leases_need_one_alarm_and_leave_nothing() {
    let mut store = new_store();
    let mut alarms = Vec::new();
    for key in (0..=MAX_LEASES).chain([0; 9]) {
        assert_eq!(
            store.execute(&host(MAX_SIZE, 0), format!("ttl 500 {key} v").as_bytes()),
            "ok"
        );
        alarms.extend(store.next_alarm(Duration::ZERO));
    }
    assert_eq!(alarms, [Duration::from_millis(500)]);
    assert_eq!(store.timers().count(), MAX_LEASES + 1);
    let mut store = through_snapshot(&store);
    dialogue(
        &mut store,
        "revoke 2 => error no lease 2…\nput 1 kept => ok",
    );
    store.handle_alarm(&host(MAX_SIZE, 499));
    assert_eq!(store.pairs.len(), MAX_LEASES + 1);
    while store.next_alarm(Duration::from_millis(500)).is_some() {
        store.handle_alarm(&host(MAX_SIZE, 500));
    }
    assert_eq!(
        (&*ask(&mut store, "scan"), store.used()),
        ("pairs 1 of 1 1 kept", 5)
    );
}

#[test]
fn history_of_large_values_uses_the_spare_quota() {
    for (quota, oldest) in [(MAX_SIZE, 0), (2 << 20, 6)] {
        let mut store = new_store();
        ask(&mut store, "revision");
        for _ in 0..10 {
            assert_eq!(store.execute(&host(quota, 0), &put("a", 1 << 20)), "ok");
        }
        assert_eq!(store.history.kept_after, Some(oldest));
    }
}

#[test]
fn frames_say_what_lines_say() {
    let store = &mut new_store();
    dialogue(
        store,
        "revision => revision 0\ntxn put a%ff %00%20 put b %- => ok\ndelete b => ok",
    );
    for query in [
        "get a%ff",
        "stat a%ff",
        "stat b",
        "scan",
        "watch 0",
        "watch 9",
    ] {
        let line = ask(store, query);
        assert_eq!(store.read_frame(query), *KeyValue::frame(&line), "{query}");
        assert_eq!(store.query(query.as_bytes(), true), store.read_frame(query));
    }
}

#[test]
fn snapshot_streams_and_damage_never_panics() {
    let mut store = new_store();
    let mut bytes = Vec::new();
    dialogue(
        &mut store,
        "revision => revision 0\nttl 100 a 1 => ok\nput b 2 => ok",
    );
    write_all(&store, &mut bytes);
    let mut copy = KeyValue::default();
    let mut at = 0;
    for end in 1..=bytes.len() {
        let (consumed, is_done) = copy.restore_blocks(&bytes[at..end]).expect("it is valid");
        at += consumed;
        assert_eq!(is_done, end == bytes.len());
        assert_eq!(KeyValue::restore(&bytes[..end]).is_some(), is_done);
        for flipped in [1, 0x80] {
            let mut damaged = bytes.clone();
            damaged[end - 1] ^= flipped;
            let _ = KeyValue::restore(&damaged);
        }
    }
    assert_eq!(snapshot_of(&copy), snapshot_of(&store));
}
