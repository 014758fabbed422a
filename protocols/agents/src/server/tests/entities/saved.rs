//! Decodes the backups of a busy grid. *Tokens* go round through every kind of pending work, and the
//! worker that passes them on is the oracle: each backup must have each token once, at a step that
//! the token has had while the backup was taken.

use super::super::{End, Grid, spec};
use crate::AgentSpec;
use crate::backup::Manifest;
use crate::backup::saved::{Due, Entry, SavedEntities, Waiter};
use crate::backup_format::Record;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use chatroom_entity_protocol::{Assignment, Invocation, Origin, Task};
use chatroom_store::replica::framing::push_frame;
use core::cell::Cell;

const TOKENS: usize = 24;

/// Returns the token and its step, which are the first two arguments.
fn token_of(invocation: Invocation<'_>) -> (usize, u64) {
    let mut numbers = invocation.arguments.trim_matches(['[', ']']).split(',');
    let mut next = || numbers.next().unwrap().parse::<u64>().unwrap();
    (next() as usize, next())
}

/// Returns the effects that pass a token on. A callback is two steps after the call that sets it.
fn effects(task: &Task<'_>) -> String {
    let (token, step) = token_of(task.invocation);
    let [next, then] = [1, 2].map(|ahead| format!("[{token},{}]", step + ahead));
    let other = format!("k{}", (token as u64 + step) % 5);
    let effects = match task.invocation.handler {
        "begin" => format!("timer|t{token}|40|call|{next}"),
        "call" => format!("send|B|{other}|defer|{next}|post|[{token},{}]", step + 3),
        "defer" => {
            let id = task.id;
            let step = step + 1;
            return format!("defer|timer|t{token}|30|reply|[{token},{step},{id}]");
        }
        "reply" => {
            let id = task.invocation.arguments.rsplit(',').next().unwrap();
            format!("reply|{}|ok|1", id.trim_end_matches(']'))
        }
        "post" => format!("post|p{token}|30|600000|B|{other}|answer|{next}|start|{then}"),
        "answer" => return "return|ok|1".into(),
        "start" => format!("start|j{token}|20|9|600000|0|16|f|{next}|ask|{then}"),
        "ask" => format!("ask|store|get a|pass|{next}"),
        _ => format!("send|A|{other}|begin|{next}||"),
    };
    format!("return|ok|0|state|{step}|{effects}")
}

struct Relay {
    grid: Grid,
    supervisor: End,
    /// The last step of each token that the worker has been given.
    steps: [u64; TOKENS],
    /// Whether each background task emits an event.
    emits: bool,
}

impl Relay {
    fn new(shards: Option<u32>) -> Self {
        let entities = |name, servers: &[u32]| AgentSpec {
            shards,
            routes: [("store".into(), ["store".into()].into())].into(),
            ..spec(name, "entity", servers)
        };
        let agents = [
            entities("A", &[0, 1, 2]),
            entities("B", &[1]),
            entities("task-f", &[1]),
            spec("store", "kv", &[2]),
        ];
        let mut grid = Grid::new(3, &agents);
        let client = grid.greet(0);
        let supervisor = grid.greet(1);
        for token in 0..TOKENS {
            let call = format!("submit\ts\tA\tk{token}\tbegin\t[{token},1]\tid\t0\t0\n");
            grid.say(client, &call);
        }
        grid.say(supervisor, "work\tw\t64\tA\tB\ttask-f\n");
        grid.run(500);
        Self {
            grid,
            supervisor,
            steps: [0; TOKENS],
            emits: false,
        }
    }

    fn step(&mut self) {
        self.grid.run(10);
        let read = &mut self.grid.clients.get_mut(&self.supervisor).unwrap().read;
        let whole = read.rfind('\n').map_or(0, |end| end + 1);
        let lines: String = read.drain(..whole).collect();
        let mut answers = String::from("ping|p\n");
        for line in lines.lines() {
            let Some(Assignment { id, task }) = Assignment::parse(line) else {
                continue;
            };
            let task = Task::parse(task).unwrap();
            let (token, step) = token_of(task.invocation);
            self.steps[token] = self.steps[token].max(step);
            if self.emits
                && let Origin::Job(attempt) = task.origin
            {
                answers += &format!("emit|m|task-f|f|holder|{}|0|{step}\n", attempt.ticket);
            }
            answers += &match task.origin {
                Origin::Job(attempt) => {
                    format!("end|e|task-f|f|holder|{}|ok|1\n", attempt.ticket)
                }
                Origin::Client | Origin::Entity | Origin::Timer | Origin::Callback(_) => {
                    format!("done|{id}|{}\n", effects(&task))
                }
                Origin::Query | Origin::Authorize | Origin::Unknown => unreachable!("{line}"),
            };
        }
        self.grid.say(self.supervisor, &answers.replace('|', "\t"));
    }

    /// Returns the manifest and the parts of a backup, during which the tokens go on.
    fn back_up(&mut self) -> (Manifest, Vec<Vec<u8>>) {
        let backup = (0..5).find_map(|_| self.try_backup());
        backup.expect("not every backup is interrupted")
    }

    fn try_backup(&mut self) -> Option<(Manifest, Vec<Vec<u8>>)> {
        let end = self.grid.connect(0, "5-codes");
        self.grid.clients.get_mut(&end).unwrap().bytes = Some(Vec::new());
        assert_eq!(self.next_frame(end), b"codes");
        let mut parts = Vec::<Vec<u8>>::new();
        let mut request = &b"@grid backup"[..];
        loop {
            push_frame(
                request,
                &mut self.grid.clients.get_mut(&end).unwrap().unsent,
            );
            request = b"@grid backup more";
            let reply = self.next_frame(end);
            if reply.starts_with(b"error expired") {
                return None;
            }
            let Some(part) = reply.strip_prefix(b"part ") else {
                assert_eq!(String::from_utf8_lossy(&reply), "done");
                return Some((Manifest::read(&parts.remove(0)).unwrap(), parts));
            };
            parts.push(part.to_vec());
        }
    }

    fn next_frame(&mut self, end: End) -> Vec<u8> {
        for _ in 0..1_000 {
            self.step();
            let client = self.grid.clients.get_mut(&end).unwrap();
            let bytes = client.bytes.as_mut().unwrap();
            if let Some(dash) = bytes.iter().position(|byte| *byte == b'-') {
                let length: usize = str::from_utf8(&bytes[..dash]).unwrap().parse().unwrap();
                if bytes.len() > dash + length {
                    return core::mem::take(bytes).split_off(dash + 1);
                }
            }
        }
        panic!("the backup gets no reply");
    }
}

/// Returns the steps at which each token is found, and adds the kinds of their places to `seen`.
fn find_tokens(saved: &SavedEntities, seen: &mut BTreeSet<String>) -> Vec<Vec<u64>> {
    let mut found = vec![Vec::new(); TOKENS];
    // Who waits for whom, as the callers and as the receivers tell it.
    let mut awaited = BTreeSet::new();
    let mut owed = BTreeSet::new();
    for entity in saved.iter() {
        let work = entity.work();
        assert_eq!(saved.get(entity.kind, entity.key).unwrap().work(), work);
        let mut add = |place: &str, invocation: Invocation<'_>| {
            let (token, step) = token_of(invocation);
            found[token].push(step);
            seen.insert(format!("{place} {}", invocation.handler));
        };
        let mut waiters = BTreeMap::new();
        for call in &work.calls {
            add("call", call.invocation);
            if ["defer", "answer"].contains(&call.invocation.handler) {
                waiters.insert(token_of(call.invocation).0, call.waiter);
            }
        }
        for timer in &work.timers {
            assert!(matches!(timer.due, Due::After(..=40)), "{timer:?}");
            add("timer", timer.invocation);
        }
        work.sends
            .iter()
            .for_each(|send| add("send", send.invocation));
        work.jobs
            .iter()
            .for_each(|task| add("job", task.invocation));
        for ask in &work.asks {
            assert_eq!((ask.route, ask.message), ("store", Some("get a")));
            add("ask", ask.callback.unwrap().invocation);
        }
        let own = work.calls.iter().map(|call| call.invocation);
        let own = own.chain(work.timers.iter().map(|timer| timer.invocation));
        let replies: Vec<_> = own.filter(|own| own.handler == "reply").collect();
        assert_eq!(replies.len(), work.deferred.len());
        for deferred in &work.deferred {
            let id = format!(",{}]", deferred.id);
            let reply = replies.iter().find(|reply| reply.arguments.ends_with(&id));
            waiters.insert(token_of(*reply.unwrap()).0, deferred.waiter);
        }
        for (token, waiter) in waiters {
            let Waiter::Entity {
                kind,
                key,
                callback,
                ..
            } = waiter
            else {
                panic!("nobody waits for the token {token} in {entity:?}");
            };
            assert_eq!(token_of(callback.invocation).0, token);
            if callback.invocation.handler == "start" {
                assert_eq!(callback.name, format!("p{token}"));
                assert!((590_000..=600_000).contains(&callback.timeout.unwrap()));
            }
            owed.insert((kind, key, entity.kind, entity.key));
        }
        let awaits = work.awaits.iter();
        awaited.extend(awaits.map(|(kind, key)| (entity.kind, entity.key, *kind, *key)));
    }
    assert_eq!(awaited, owed);
    found
}

/// Compares an export with the same backup in memory. Returns the highest number of an event that
/// was in flight.
fn assert_export_is_whole(manifest: &Manifest, parts: &[Vec<u8>]) -> Option<u64> {
    let describe = |kind: &str, key: &str, entry: Entry<'_>| format!("{kind} {key} {entry:?}");
    let mut expected = Vec::new();
    for entity in SavedEntities::read(manifest, parts.to_vec())
        .unwrap()
        .iter()
    {
        let mut work = entity.work();
        let mut entries: Vec<_> = work.timers.drain(..).map(Entry::Timer).collect();
        let events = (1..).zip(entity.events());
        entries.extend(events.map(|(number, value)| Entry::Event { number, value }));
        if !entity.state.is_empty() {
            entries.push(Entry::State(entity.state));
        }
        if !work.is_empty() {
            entries.push(Entry::Work(&work));
        }
        expected.extend(
            entries
                .iter()
                .map(|entry| describe(entity.kind, entity.key, *entry)),
        );
    }
    let is_read = Cell::new(false);
    let end = core::iter::from_fn(|| {
        is_read.set(true);
        None
    });
    let mut exported = Vec::new();
    let mut in_flight = None;
    let parts = parts.iter().cloned().chain(end);
    SavedEntities::export::<String>(manifest, parts, |kind, key, entry| {
        if is_read.get()
            && let Entry::Event { number, .. } = entry
        {
            in_flight = in_flight.max(Some(number));
        }
        exported.push(describe(kind, key, entry));
        Ok(())
    })
    .unwrap();
    exported.sort();
    expected.sort();
    assert_eq!(exported, expected);
    in_flight
}

#[test]
fn an_event_in_flight_continues_the_numbers_of_the_exported_ones() {
    let mut relay = Relay::new(None);
    relay.emits = true;
    let is_caught = (0..50).any(|round| {
        (0..round % 7).for_each(|_| relay.step());
        let (manifest, parts) = relay.back_up();
        assert_export_is_whole(&manifest, &parts) > Some(2)
    });
    assert!(is_caught, "no backup has caught such an event");
}

#[test]
fn each_piece_of_work_is_in_each_backup_once() {
    for shards in [None, Some(2)] {
        let mut relay = Relay::new(shards);
        let mut seen = BTreeSet::new();
        for round in 0..25 {
            (0..round % 7).for_each(|_| relay.step());
            let before = relay.steps;
            let (manifest, parts) = relay.back_up();
            assert_export_is_whole(&manifest, &parts);
            let saved = SavedEntities::read(&manifest, parts).unwrap();
            assert!(saved.types().eq(["A", "B"]));
            for (token, steps) in find_tokens(&saved, &mut seen).iter().enumerate() {
                let possible = before[token]..=relay.steps[token] + 1;
                assert!(
                    matches!(&**steps, [step] if possible.contains(step)),
                    "round {round}: token {token} is at {steps:?}: expected one of {possible:?}"
                );
            }
        }
        // The calls of nine handlers, two timers, a send, a background task and an ask.
        assert_eq!(seen.len(), 14, "{seen:?}");
    }
}

#[test]
fn a_backup_that_lacks_a_part_or_entities_is_refused() {
    let (manifest, parts) = Relay::new(None).back_up();
    let read = |parts: &[Vec<u8>]| SavedEntities::read(&manifest, parts.to_vec()).map(drop);
    assert_eq!(read(&parts), Ok(()));
    for cut in 0..parts.len() {
        assert!(read(&parts[..cut]).unwrap_err().ends_with("is missing"));
        let mut parts = parts.clone();
        parts[cut].pop();
        assert!(read(&parts).unwrap_err().starts_with("is damaged"));
    }
    let store = SavedEntities::read(&manifest.only("store").unwrap(), parts);
    let expected = r#"has no entities, but only the agents ["store"]"#;
    assert_eq!(store.map(drop), Err(expected.to_string()));
}

#[test]
fn a_bucket_may_be_cut_into_records_anywhere() {
    let (manifest, parts) = Relay::new(None).back_up();
    let mut small = Vec::new();
    for mut part in parts.iter().map(Vec::as_slice) {
        while let Some(record) = Record::read(&mut part) {
            for bytes in record
                .bytes
                .chunks(1)
                .chain(record.bytes.is_empty().then_some(&[][..]))
            {
                Record { bytes, ..record }.write(&mut small);
            }
        }
    }
    let [whole, cut] = [parts, vec![small]].map(|parts| {
        let saved = SavedEntities::read(&manifest, parts).unwrap();
        saved
            .iter()
            .map(|entity| format!("{entity:?} {} {:?}", entity.state, entity.work()))
            .collect::<Vec<_>>()
    });
    assert_eq!(whole, cut);
}
