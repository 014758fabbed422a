//! Indexes, and searches in several buckets.

use super::maps::commit;
use super::{HOUR, ask};
use crate::entities::Entities;
use crate::entities::search::search;
use crate::findings::{Findings, Page};
use crate::harness::Alone;
use crate::types::Store;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_entity_protocol::find::Find;
use chatroom_entity_protocol::{Code, Failure, Fields};
use chatroom_machine::Duration;
use chatroom_store::replica::usage::Usage;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

type Bucket = Alone<Entities>;

/// Returns the merged page of some shards, and their work.
fn page(shards: &[&[Bucket]], request: &str, after: &[u8]) -> (Result<Page, Failure>, usize) {
    let request = request.replace('|', "\t");
    let find = Find::parse(Fields::new(&request)).unwrap();
    let mut merged = Findings::default();
    let mut total = 0;
    for shard in shards {
        let buckets: Vec<_> = shard.iter().map(|bucket| &bucket.agent).collect();
        let usage = Usage {
            used: buckets.iter().map(|bucket| bucket.used()).sum(),
            quota: Store::quota(&shard[0].attributes),
        };
        let (findings, work) = search(&buckets, &find, after, 1, usage);
        merged.merge(&findings, find.direction, find.limit as usize);
        total += work;
    }
    (merged.page, total)
}

/// Returns the keys of all pages.
pub(super) fn find_in(shards: &[&[Bucket]], request: &str) -> Result<Vec<String>, Failure> {
    let mut keys = Vec::new();
    let mut after = Some(Vec::new());
    while let Some(position) = after {
        let found = page(shards, request, &position).0?;
        after = found.cursor().map(Vec::from);
        keys.extend(found.rows.into_iter().map(|row| row.key));
    }
    Ok(keys)
}

fn find(bucket: &Bucket, request: &str) -> Result<Vec<String>, Code> {
    find_in(&[core::slice::from_ref(bucket)], request).map_err(|failure| failure.code)
}

fn with_states(count: usize) -> Bucket {
    let mut host = Bucket::default();
    for key in 0..count {
        let state = format!(r#"{{"n":{key}}}"#);
        host.agent.set_state(&format!("{key:04}"), &state);
    }
    host
}

#[test]
fn a_backfill_goes_in_steps_beside_changes_and_other_indexes() {
    let host = &mut with_states(1_000);
    ask(host, "index|old|plain|7");
    host.wait(HOUR);
    ask(host, "index|n|plain|null");
    host.wait(Duration::from_millis(3));
    assert_eq!(find(host, "|asc|9||n|lt|2"), Err(Code::Unavailable));
    assert_eq!(find(host, "|asc|999||old|eq|7").unwrap().len(), 1_000);
    commit(host, "0000", r#"state|{"n":5000}"#);
    commit(host, "0999", r#"state|{"n":-1}"#);
    commit(host, "0998", "delete");
    host.wait(HOUR);
    assert_eq!(find(host, "n|asc|9||n|lt|2").unwrap(), ["0999", "0001"]);
    assert_eq!(find(host, "n|desc|9||n|ge|997").unwrap(), ["0000", "0997"]);
}

#[test]
fn only_a_changed_index_is_rebuilt_and_a_dropped_one_leaves_nothing() {
    let host = &mut with_states(1_000);
    let before = host.agent.used();
    for default in ["1", "2"] {
        ask(host, &format!("index|x|plain|{default}"));
        assert_eq!(find(host, "x|asc|9"), Err(Code::Unavailable));
        host.wait(HOUR);
        ask(host, &format!("index|x|plain|{default}.0"));
        let found = find(host, "|asc|999||x|ge|2").unwrap();
        assert_eq!(found.len(), if default == "2" { 1_000 } else { 0 });
    }
    ask(host, "unindex|x");
    host.wait(HOUR);
    assert_eq!(host.agent.used(), before);
    assert!(!host.agent.has_had_calls(), "a restore needs that");
}

#[test]
fn a_backfill_without_room_says_so_and_goes_on_when_there_is_some() {
    let host = &mut with_states(2_000);
    let quota = host.agent.used() * 3 / 2;
    host.attributes
        .insert("quota".into(), quota.to_string().into());
    ask(host, "index|n|plain|null");
    host.wait(Duration::from_millis(60_000));
    assert!(host.agent.used() < quota);
    assert_eq!(find(host, "n|asc|9"), Err(Code::Full));
    host.attributes.clear();
    host.wait(Duration::from_millis(6_000));
    assert_eq!(find(host, "n|asc|999").unwrap().len(), 2_000);
}

#[test]
fn long_strings_meet_conditions_exactly() {
    let host = &mut Bucket::default();
    ask(host, "index|s|plain|null");
    let long = |end: &str| format!("\"{}{end}\"", "x".repeat(1_021));
    let ends = ["", "a", "aa", "aaa", "aaaa", "aaab", "ab", "b"];
    for (key, end) in ends.iter().enumerate() {
        commit(
            host,
            &key.to_string(),
            &format!("state|{{\"s\":{}}}", long(end)),
        );
    }
    for (rank, end) in ends.iter().enumerate() {
        for (comparison, keys) in [
            ("eq", rank..rank + 1),
            ("lt", 0..rank),
            ("le", 0..rank + 1),
            ("gt", rank + 1..ends.len()),
            ("ge", rank..ends.len()),
        ] {
            let keys: Vec<_> = keys.map(|key| key.to_string()).collect();
            for order in ["", "s"] {
                let request = format!("{order}|asc|2||s|{comparison}|{}", long(end));
                assert_eq!(find(host, &request).unwrap(), keys, "{comparison} {end}");
            }
        }
    }
}

/// Returns a shard of orders. One owner has 60 of them, and a third are open.
fn orders(count: usize) -> [Bucket; 8] {
    let mut shard: [Bucket; 8] = Default::default();
    for bucket in &mut shard {
        for field in ["owner", "open", "date"] {
            ask(bucket, &format!("index|{field}|plain|null"));
        }
    }
    for date in 0..count {
        let owner = date % (count / 60);
        let open = date % 3 == 0;
        let state = format!(r#"{{"owner":{owner},"open":{open},"date":{date}}}"#);
        let key = (date * 7_919 % count).to_string();
        shard[date % 8].agent.set_state(&key, &state);
    }
    shard
}

#[test]
fn the_work_for_a_page_does_not_grow_with_the_shard() {
    let [small, large] = [1_200, 30_000].map(orders);
    for request in [
        "|asc|50",
        "date|desc|50||owner|eq|7",
        "|asc|50||open|eq|true",
        "date|desc|50||open|eq|true",
        "date|asc|50||date|ge|500",
        "|asc|50||date|ge|500|date|lt|600",
    ] {
        let [(_, little), (found, work)] = [&small, &large].map(|all| page(&[all], request, &[]));
        assert_eq!(found.unwrap().rows.len(), 50, "{request}");
        assert!(work <= little * 3 / 2, "{request}: {little} and {work}");
    }
    // Both fields have too many candidates for one page, and the matches are at the far end.
    let request = "|asc|50||date|ge|1|owner|ge|1";
    assert_eq!(find_in(&[&large], request).unwrap().len(), 30_000 - 60);
}

#[test]
fn a_search_that_runs_out_of_work_ends_its_page_early_and_skips_nothing() {
    let mut shards: [[Bucket; 1]; 2] = Default::default();
    let padding = " ".repeat(200_000);
    for (shard, padding) in shards.iter_mut().zip([&*padding, ""]) {
        ask(&mut shard[0], "index|n|plain|null");
        ask(&mut shard[0], "index|m|plain|null");
        for n in 0..100 {
            let state = format!(r#"{{"n":{n},"m":{}}}{padding}"#, u8::from(n >= 50));
            shard[0]
                .agent
                .set_state(&format!("{n}-{}", padding.len()), &state);
        }
    }
    let shards = [&shards[0][..], &shards[1]];
    let request = "n|asc|1000||m|eq|1";
    let first = page(&shards, request, &[]).0.unwrap();
    assert!(first.rows.is_empty() && first.end.is_some());
    let expected = (50..100).flat_map(|n| [format!("{n}-0"), format!("{n}-200000")]);
    assert_eq!(
        find_in(&shards, request).unwrap(),
        expected.collect::<Vec<_>>()
    );
    // This page pauses among keys that do not match, of which its cursor must tell nothing.
    let first = page(&shards, "n|asc|60||m|eq|0", &[]).0.unwrap();
    let second = page(&shards, "n|asc|1000||m|eq|0", first.cursor().unwrap());
    let second = second.0.unwrap();
    assert_ne!(second.cursor(), second.end.as_deref());
    assert!(second.cursor().unwrap().ends_with(b"49-200000"));
}

const FIELDS: [&str; 3] = ["a", "b", "c"];
/// In ascending order.
const VALUES: [&str; 7] = ["null", "true", "-1", "0", "2.5", r#""""#, r#""a""#];
const DEFAULT: usize = 3;

/// The index into [`VALUES`] of each field that a state has.
type State = [Option<usize>; 3];

fn meets(state: &State, conditions: &[(usize, &str, usize)]) -> bool {
    conditions.iter().all(|&(field, comparison, bound)| {
        let value = state[field].unwrap_or(DEFAULT);
        match comparison {
            "eq" => conditions.contains(&(field, "eq", value)),
            _ if value == 0 || bound == 0 => false,
            "lt" => value < bound,
            "le" => value <= bound,
            "gt" => value > bound,
            _ => value >= bound,
        }
    })
}

proptest! {
    #[test]
    fn find_agrees_with_a_filter_and_a_sort(
        writes in vec(("[ab]{1,5}", prop::option::weighted(0.9, [(); 3].map(|()| prop::option::of(0..7_usize)))), 0..120),
        indexed_from in 0..120_usize,
        conditions in vec((0..3_usize, select(&["eq", "eq", "lt", "le", "gt", "ge"][..]), 0..7_usize), 0..4),
        order in prop::option::of(0..3_usize),
        direction in select(&["asc", "desc"][..]),
        limit in 1..12,
    ) {
        let mut buckets: [Bucket; 4] = Default::default();
        let mut model = BTreeMap::new();
        let (earlier, later) = writes.split_at(indexed_from.min(writes.len()));
        for writes in [earlier, later] {
            for (key, state) in writes {
                let text = state.map_or_else(String::new, |state: State| {
                    let members = FIELDS.iter().zip(state);
                    let members = members.filter_map(|(field, value)| Some(format!("\"{field}\":{}", VALUES[value?])));
                    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
                });
                buckets[crate::keys::hash(key.as_bytes()) as usize % 4].agent.set_state(key, &text);
                model.insert(key.clone(), *state);
            }
            for bucket in &mut buckets {
                bucket.wait(Duration::from_millis(1));
                for field in FIELDS {
                    ask(bucket, &format!("index|{field}|plain|{}", VALUES[DEFAULT]));
                }
                bucket.wait(Duration::from_millis(1));
            }
        }
        for bucket in &mut buckets {
            bucket.wait(HOUR);
        }
        let states = model.into_iter().filter_map(|(key, state)| Some((key, state?)));
        let mut expected: Vec<_> = states.filter(|(_, state)| meets(state, &conditions)).collect();
        expected.sort_by_key(|(_, state)| order.map(|field| state[field].unwrap_or(DEFAULT)));
        if direction == "desc" {
            expected.reverse();
        }
        let mut request = format!("{}|{direction}|{limit}|", order.map_or("", |field| FIELDS[field]));
        for (field, comparison, value) in conditions {
            request += &format!("|{}|{comparison}|{}", FIELDS[field], VALUES[value]);
        }
        let found = find_in(&[&buckets[..3], &buckets[3..]], &request).unwrap();
        prop_assert_eq!(found, expected.into_iter().map(|(key, _)| key).collect::<Vec<_>>());
    }
}
