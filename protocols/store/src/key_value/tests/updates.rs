//! Transactions, leases, revisions and restorations.

use super::super::leases::{MAX_HELD, MAX_LEASES};
use super::*;
use crate::replica::Sessions;
use alloc::collections::BTreeMap;
use proptest::prelude::*;

const SECOND: u64 = 1_000_000_000;
/// A date in 2027.
const DATE: u64 = 1_800_000_000 * SECOND;

/// Executes a line as a server does.
pub(super) fn ask<S: StateMachine>(store: &mut S, line: impl AsRef<[u8]>) -> String {
    match S::parse(line.as_ref(), 64 << 10) {
        Ok(Request::Command(command)) => match store.apply(ORIGIN, &command) {
            Reply::Client(line) => line.into_owned(),
            Reply::None | Reply::AllClients(_) | Reply::Delivered => panic!("{command:?}"),
        },
        Ok(Request::Read(_, query)) => store.read(&query).head,
        Err(error) => error,
    }
}

/// Executes lines of the form `COMMAND => REPLY`. A reply that ends with `…` is the beginning of
/// one.
pub(super) fn dialogue(store: &mut impl StateMachine, lines: &str) {
    for line in lines.lines() {
        let (line, wanted) = line.trim_start().split_once(" => ").expect("two parts");
        let reply = ask(store, line);
        match wanted.strip_suffix('…') {
            Some(begin) => assert!(reply.starts_with(begin), "{line}: {reply}"),
            None => assert_eq!(reply, wanted, "{line}"),
        }
    }
}

pub(super) fn code(reply: &str) -> Option<ErrorCode> {
    reply
        .strip_prefix("error ")
        .map(Sessions::<KeyValue>::error_code)
}

/// Returns the store that the smallest parts of its snapshot make.
pub(super) fn through_snapshot(store: &KeyValue) -> KeyValue {
    let mut from = Vec::new();
    let mut all = Vec::new();
    while !store.write_snapshot(&mut from, all.len() + 8, &mut all) {}
    KeyValue::restore(&all).expect("it is one")
}

/// Returns the lines of a restoration, after the first.
pub(super) fn steps(backup: &KeyValue) -> Vec<Vec<u8>> {
    let lines = backup.restoration(0, 0).into_iter().map(|words| {
        let mut line = b"restore 0".to_vec();
        for word in words {
            line.push(b' ');
            push_word(&word, &mut line);
        }
        line
    });
    lines.collect()
}

#[test]
fn transactions_write_all_or_nothing() {
    dialogue(
        &mut KeyValue::default(),
        "txn absent a absent b put a 1 put b %- => ok
         txn is a 1 absent b put c 3 => differs
         txn is a 1 is b %- delete a put c x%20y delete d => ok
         txn put e 5 hold 7 f 6 => error no lease 7…
         scan => pairs 2 of 2 b  c x%20y
         cad c x => differs
         cad c x y => ok
         cad c x y => differs
         cas b %- - => ok
         cad b - => ok
         put a %- => ok
         scan a => pairs 1 of 1 a …",
    );
}

#[test]
fn mistakes_name_the_word_and_what_was_expected() {
    let many = "txn".to_string() + &" absent a".repeat(129);
    let lines = format!(
        r#"txn => txn: expected is K V, rev K REVISION or absent K, and after these put K V…
         txn put a 1 is a 1 => txn: "is": expected is K V, rev K REVISION or absent K, and after these…
         txn put a => txn: expected a value at its end
         txn put a 1 delete a => txn: "a" is written twice: expected once
         txn delete %- => txn: an empty word: expected a key
         {many} => txn: too many steps: expected at most 128
         {} => ok
         lease 99 => lease: "99": expected milliseconds from 100 to 86400000
         lease 86400001 => lease: "86400001"…
         lease 100 => lease 1
         lease 86400000 => lease 2
         renew me => renew: "me": expected the number of a lease
         revision 1 => revision: "1": expected nothing more
         cad a => "cad a": expected put…
         hold 1 a => "hold 1 a": expected put…
         watch x => "watch x": expected put…
         watch 1 a b => "watch 1 a b": expected put…
         expire 1 => "expire 1": expected put…
         %ff expire 1 => "%ff expire 1": expected put…"#,
        &many[..many.len() - 9]
    );
    dialogue(&mut KeyValue::default(), &lines);
}

#[test]
fn keys_end_with_their_lease_unless_it_was_renewed() {
    let store = &mut KeyValue::default();
    dialogue(
        store,
        "revision => revision 0
         lease 500 => lease 1
         txn absent a hold 1 a 1 hold 1 b 2 hold 1 c 3 => ok
         put c kept => ok
         renew 1 => ok",
    );
    assert!(store.timers().eq([(2, Duration::from_millis(500))]));
    store.apply(ORIGIN, &KeyValue::timer_command(1));
    assert_eq!(ask(store, "get a"), "value 1", "that timer is gone");
    store.apply(ORIGIN, &KeyValue::timer_command(2));
    dialogue(
        store,
        "scan => pairs 1 of 1 c kept
         watch 2 => changes 3 2 3 delete a 3 delete b
         revoke 1 => error no lease 1…
         lease 500 => lease 3
         hold 3 d two words => ok
         revoke 3 => ok
         get d => none",
    );
    assert_eq!(code(&ask(store, "renew 1")), Some(ErrorCode::Expired));
    assert_eq!((store.timers().count(), store.leases.size), (0, 0));
}

#[test]
fn leases_and_their_keys_are_bounded() {
    let store = &mut KeyValue::default();
    for _ in 0..MAX_LEASES {
        assert_eq!(code(&ask(store, "lease 100")), None);
    }
    assert_eq!(code(&ask(store, "lease 100")), Some(ErrorCode::Full));
    let hold = |i: usize| format!("hold 1 {i:0992} v");
    for i in (0..MAX_HELD / 1_024).chain([0]) {
        assert_eq!(ask(store, hold(i)), "ok");
    }
    assert_eq!(code(&ask(store, "hold 1 a v")), Some(ErrorCode::Full));
}

#[test]
fn watch_goes_on_from_a_revision() {
    let store = &mut KeyValue::default();
    assert_eq!(code(&ask(store, "watch 0")), Some(ErrorCode::Expired));
    dialogue(
        store,
        "put old 0 => ok
         revision => revision 0
         put a/1 x y => ok
         cas b 1 2 => differs
         put b 2 => ok
         txn delete a/1 put a/2 3 => ok
         watch 0 a/ => changes 3 3 1 put a/1 x%20y 3 delete a/1 3 put a/2 3
         watch 1 b => changes 3 1 2 put b 2
         watch 3 => changes 3 0
         watch 4 => error no revision 4: the store has 0 to 3…",
    );
    let mut query = "watch 2 b".to_string();
    assert!(store.has_no_news(&mut query));
    assert_eq!(query, "watch 3 b");
    for query in ["watch 1 b", "watch 4", "get a"] {
        assert!(!store.has_no_news(&mut query.into()), "{query}");
    }
    assert_eq!(
        KeyValue::frame("changes 3 3 1 put put x%20y 3 delete put 3 put a "),
        &b"changes 3 3 1 put 3-put 3-x y 3 delete 3-put 3 put 1-a 0-"[..]
    );
}

#[test]
fn pages_have_whole_revisions_and_old_ones_go() {
    let store = &mut KeyValue::default();
    let value = "v".repeat(25_000);
    ask(store, "revision");
    for _ in 0..100 {
        assert_eq!(ask(store, format!("txn put a {value} put b {value}")), "ok");
    }
    let oldest = store.history.kept_after.expect("they are kept");
    assert_eq!(oldest, 100 - (4 << 20) / 50_040);
    let gone = ask(store, format!("watch {}", oldest - 1));
    assert_eq!(code(&gone), Some(ErrorCode::Expired));
    let page = ask(store, format!("watch {oldest}"));
    assert!(page.starts_with(&format!("changes {} 4 ", oldest + 2)));
}

#[test]
fn logged_commands_have_their_mark_and_role() {
    let store = &mut Sessions::<KeyValue>::default();
    let command = |line: &str| match Sessions::<KeyValue>::parse(line.as_bytes(), 99) {
        Ok(Request::Command(command)) => command.into_owned(),
        other => panic!("{other:?}"),
    };
    assert_eq!(command("put a %-"), b"=put a ");
    ask(store, "put a 1");
    assert_eq!(snapshot_of(store), "0 1 a 1 ");
    for (line, is_marked, role) in [
        ("session", false, Role::Speak),
        ("put a 1", false, Role::Speak),
        ("@1 2 cad a 1", true, Role::Speak),
        ("revision", true, Role::Read),
    ] {
        let command = command(line);
        assert_eq!(str::from_utf8(&command).is_err(), is_marked, "{line}");
        assert_eq!(Sessions::<KeyValue>::needed_role(&command), role, "{line}");
    }
}

#[test]
fn nobody_sees_half_a_restoration() {
    let backup = &mut KeyValue::default();
    let longest = "v".repeat((64 << 10) - "put long ".len());
    dialogue(backup, "lease 900 => lease 1\nhold 1 lock me => ok");
    assert_eq!(ask(backup, format!("put long {longest}")), "ok");
    (0..300).for_each(|i| assert_eq!(ask(backup, format!("put k{i} %00")), "ok"));
    let steps = steps(backup);
    let store = &mut Sessions::<KeyValue>::default();
    dialogue(store, "session => session 0\nrestore => restore 0");
    for step in &steps[..2] {
        assert_eq!(ask(store, step), "ok");
    }
    assert_eq!(store.timers().count(), 0);
    for line in ["get k1", "scan", "put a 1", "lease 100", "@0 1 put a 1"] {
        assert_eq!(code(&ask(store, line)), Some(ErrorCode::Unavailable));
    }
    dialogue(
        store,
        "restore 0 end 302 0 => error 128 keys were restored: expected 302
         restore 0 pairs put stray 1 => ok
         restore 9 pairs put a 1 => error restoration 9 is over…
         restore => restore 0",
    );
    for step in &steps {
        assert_eq!(ask(store, step), "ok");
    }
    assert_eq!(store.service().get(b"long"), Some(longest.as_bytes()));
    assert_eq!(store.timers().count(), 1);
    dialogue(
        store,
        "get stray => none
         get k299 => value %00
         revision => revision 281474976710656
         watch 302 => error no revision 302…
         restore => error the store has 302 keys and 1 leases: expected a new group…
         @0 1 put a 1 => ok
         revoke 1 => ok
         get lock => none",
    );
}

fn any_line() -> impl Strategy<Value = String> {
    const FORMS: [&str; 11] = [
        "ttl 100 K V",
        "commit rev K N put K V",
        "put K V",
        "delete K",
        "cas K - V",
        "cad K V",
        "lease 100",
        "hold N K V",
        "renew N",
        "revoke N",
        "txn absent K hold N K V delete b put c V",
    ];
    let key = prop::sample::select(&["a", "b", "c", "d%00.and.some.more.letters"]);
    let value = prop::sample::select(&["1", "%-", "%ff.and.some.more.letters"]);
    (prop::sample::select(&FORMS), key, value, 1..5_u8).prop_map(|(form, key, value, lease)| {
        let line = form.replace('K', key).replace('V', value);
        line.replace('N', &lease.to_string())
    })
}

proptest! {
    /// One store is restored from its snapshot after each command, and a client follows its
    /// changes.
    #[test]
    fn snapshots_backups_and_watchers_have_the_whole_store(
        lines in prop::collection::vec(any_line(), 1..40),
        switch_at in 0..40_usize,
    ) {
        let mut store = KeyValue::default();
        let mut copy = KeyValue::default();
        let mut seen = BTreeMap::new();
        let mut revision = "0".to_string();
        for (index, line) in ["revision".into()].iter().chain(&lines).enumerate() {
            if index == switch_at {
                store.set_rules_version(1);
                copy.set_rules_version(1);
            }
            prop_assert_eq!(ask(&mut store, line), ask(&mut copy, line));
            copy = through_snapshot(&copy);
            let page = ask(&mut copy, format!("watch {revision}"));
            let mut words = page.split(' ').skip(1).map(String::from);
            let mut word = || words.next().expect("it is whole");
            revision = word();
            for _ in 0..word().parse().expect("a number") {
                match (word(), &*word(), word()) {
                    (_, "put", key) => seen.insert(key, word()),
                    (_, _, key) => seen.remove(&key),
                };
            }
            let pairs: String = seen.iter().map(|(key, value)| format!(" {key} {value}")).collect();
            prop_assert_eq!(ask(&mut store, "scan"), format!("pairs {0} of {0}{pairs}", seen.len()));
        }
        let text = snapshot_of(&store);
        let of_text = KeyValue::restore(text.as_bytes()).expect("it is one");
        prop_assert_eq!(&snapshot_of(&copy), &text);
        prop_assert_eq!((of_text.used(), of_text.history.size), (store.used(), store.history.size));
        let mut restored = KeyValue::default();
        ask(&mut restored, "restore");
        for step in steps(&store) {
            prop_assert_eq!(ask(&mut restored, step), "ok");
        }
        prop_assert_eq!(restored.timers().count(), store.timers().count());
        let named = store.leases.iter().filter(|lease| !lease.is_private);
        let revocations: Vec<_> = named.map(|lease| format!("revoke {}", lease.id)).collect();
        for line in revocations.iter().flat_map(|line| ["scan", line]).chain(["scan"]) {
            prop_assert_eq!(ask(&mut restored, line), ask(&mut store, line));
        }
    }
}

#[test]
fn each_restore_of_a_backup_has_its_own_ids_above_those_of_the_backup() {
    let mut original = KeyValue::default();
    original.set_first_id(9_000);
    dialogue(
        &mut original,
        "lease 500 => lease 9001\nhold 9001 lock ann => ok",
    );
    // As if it had begun with 0.1.6, far ahead of the date.
    original.advance_ids(4 << 48);
    let number = |reply: String| {
        reply
            .rsplit(' ')
            .next()
            .and_then(|word| word.parse::<u64>().ok())
            .expect("an id")
    };
    let mut earlier =
        ["lease 500", "revision"].map(|line| number(ask(&mut original.clone(), line)));
    for (first_id, date) in [(2_000, DATE), (1_000, DATE + SECOND)] {
        let mut store = KeyValue::default();
        store.set_first_id(first_id);
        let begun = ask(&mut store, "restore");
        for step in through_snapshot(&original).restoration(first_id, date) {
            let line = [begun.as_bytes(), &step.join(&b' ')].join(&b' ');
            assert_eq!(ask(&mut store, line), "ok");
        }
        let own = ["lease 500", "revision"].map(|line| number(ask(&mut store, line)));
        assert!(own.iter().min() > earlier.iter().max(), "{own:?}");
        let [lease, revision] = core::mem::replace(&mut earlier, own);
        for line in [format!("renew {lease}"), format!("watch {revision}")] {
            assert_eq!(
                code(&ask(&mut store, &line)),
                Some(ErrorCode::Expired),
                "{line}"
            );
        }
        dialogue(&mut store, "renew 9001 => ok\nget lock => value ann");
    }
}

proptest! {
    /// Each store starts empty or from the backup of any earlier one, perhaps long after its own start.
    #[test]
    fn revisions_rise_from_store_to_store_and_fit_a_double(
        stores in proptest::collection::vec((1..1_000_000_u64, any::<Option<usize>>(), any::<bool>()), 1..60),
    ) {
        let mut date = DATE;
        let mut backups: Vec<KeyValue> = Vec::new();
        let mut highest = 0;
        for (seconds, backup, is_standby) in stores {
            let before = date;
            date += seconds * SECOND;
            let backup = backup.and_then(|index| backups.get(index.checked_rem(backups.len())?));
            let started = if is_standby && backup.is_some() { before } else { date };
            let first_id = crate::replica::dated_ids::at(started).expect("it is a date");
            let mut store = KeyValue::default();
            store.set_first_id(first_id);
            if let Some(backup) = backup {
                let begun = ask(&mut store, "restore");
                for step in backup.restoration(first_id, date) {
                    let line = [begun.as_bytes(), &step.join(&b' ')].join(&b' ');
                    prop_assert_eq!(ask(&mut store, line), "ok");
                }
            }
            ask(&mut store, "put a 1");
            prop_assert!((highest + 1..1 << 53).contains(&store.history.revision));
            backups.push(through_snapshot(&store));
            ask(&mut store, "put a 2");
            highest = store.history.revision;
        }
    }
}
