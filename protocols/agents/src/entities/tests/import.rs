//! Imports of whole entities and of parts.

use super::find::find_in;
use super::maps::commit;
use super::{HOUR, ask};
use crate::entities::Entities;
use crate::harness::Alone;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

/// The state of `ann`, and each `MAP|KEY` with its value.
type Data = (String, BTreeMap<String, String>);

fn stored(host: &Alone<Entities>) -> Data {
    let mut all = BTreeMap::new();
    for (map, items) in host.agent.whole_maps("ann") {
        all.extend(items.map(|(key, value)| (format!("{map}|{key}"), value.to_string())));
    }
    (host.agent.state("ann").into(), all)
}

/// Returns the requests that import `data`, each with up to `size` items.
fn parts(id: u64, (state, items): &Data, size: usize, overwrites: bool) -> Vec<String> {
    let items: Vec<_> = items
        .iter()
        .map(|(name, value)| format!("{name}|{value}"))
        .collect();
    let part = |earlier: usize| {
        let end = items.len().min(earlier + size);
        let flags = [end == items.len(), overwrites].map(u8::from);
        let own = items[earlier..end].join("|");
        format!(
            "import|ann|{id}|{earlier}|{}|{}|{state}|{own}",
            flags[0], flags[1]
        )
    };
    (0..items.len().max(1)).step_by(size).map(part).collect()
}

fn data() -> impl Strategy<Value = Data> {
    (r#"(\{"x":[12]\})?"#, btree_map(r"[mn]\|[ab]", "[12]", 0..4))
        .prop_filter("it is not empty", |data| *data != Data::default())
}

proptest! {
    #[test]
    fn an_entity_changes_whole_or_not_at_all(
        imports in vec((data(), 1..4_usize, any::<bool>(), 1..5_usize, any::<bool>()), 1..6),
    ) {
        let host = &mut Alone::default();
        ask(host, "index|x|plain|null");
        host.wait(HOUR);
        let unused = host.agent.used();
        let mut expected = Data::default();
        for (id, (data, size, overwrites, sent, repeats)) in (1..).zip(imports) {
            let all = parts(id, &data, size, overwrites);
            let exists = expected != Data::default();
            let mut reply = String::new();
            for part in all.iter().take(sent) {
                prop_assert_eq!(&stored(host), &expected);
                reply = ask(host, part);
                if repeats {
                    let again = ask(host, part);
                    prop_assert!(again == reply || again == "ok|unchanged", "{}", again);
                }
                if reply == "ok|differs" {
                    break;
                }
            }
            if sent >= all.len() {
                let is_compared = !overwrites || all.len() == 1;
                let word = match exists {
                    false => "added",
                    true if data == expected && is_compared => "unchanged",
                    true if overwrites => "replaced",
                    true => "differs",
                };
                prop_assert_eq!(reply, format!("ok|{word}"));
                if word != "differs" {
                    expected = data;
                }
            }
            prop_assert_eq!(&stored(host), &expected);
            let found = find_in(&[core::slice::from_ref(host)], "|asc|9||x|eq|1").unwrap();
            prop_assert_eq!(found.len(), usize::from(expected.0 == r#"{"x":1}"#));
        }
        commit(host, "ann", "delete");
        host.wait(HOUR.times(26));
        prop_assert_eq!(host.agent.used(), unused);
    }
}

#[test]
fn a_run_that_has_seen_the_old_state_takes_no_effect() {
    let host = &mut Alone::<Entities>::default();
    ask(host, "call|ann|h|{}|c|1|1");
    let ticket = host.agent.ticket_of("ann").unwrap();
    assert_eq!(ask(host, "import|ann|1|0|1|0|{\"x\":1}"), "ok|added");
    ask(host, &format!("done|ann|1|{ticket}|return|ok|0|state|{{}}"));
    assert_eq!(host.agent.state("ann"), "{\"x\":1}");
    assert_eq!(host.agent.tickets().count(), 1, "the call runs again");
}

#[test]
fn an_imported_state_prevents_a_restore() {
    let host = &mut Alone::<Entities>::default();
    ask(host, "import|ann|1|0|1|0|{}");
    assert!(host.agent.has_had_calls());
}

#[test]
fn staged_items_go_with_an_erasure_another_import_or_time() {
    let interruptions: [fn(&mut Alone<Entities>); 3] = [
        |host| drop(ask(host, "erase|ann")),
        |host| drop(ask(host, "import|ann|2|0|0|1||m|b|2")),
        |host| drop(host.wait(HOUR)),
    ];
    for interrupt in interruptions {
        let host = &mut Alone::default();
        assert_eq!(ask(host, "import|ann|1|0|0|1||m|a|1"), "ok|staged");
        interrupt(host);
        assert!(ask(host, "import|ann|1|1|1|1|{}|m|c|3").starts_with("rejected|"));
        assert_eq!(stored(host), Data::default());
    }
}

#[test]
fn the_limits_of_maps_and_the_quota_hold() {
    let host = &mut Alone::default();
    let maps: String = (0..256).map(|name| format!("|{name}|a|1")).collect();
    assert_eq!(
        ask(host, &format!("import|ann|1|0|0|0|{maps}")),
        "ok|staged"
    );
    assert!(ask(host, "import|ann|1|256|1|0||m|a|1").starts_with("full|the entity would have 257"));
    host.attributes.insert("quota".into(), "100".into());
    assert!(ask(host, "import|bob|1|0|1|0|{}").starts_with("full|the shard holds"));
}

#[test]
fn an_entity_that_does_not_fit_gives_its_room_back() {
    let host = &mut Alone::<Entities>::default();
    host.attributes.insert("quota".into(), "1000".into());
    let large = "1".repeat(1_000);
    assert_eq!(
        ask(host, &format!("import|ann|1|0|0|0||m|a|{large}")),
        "ok|staged"
    );
    assert!(ask(host, "import|ann|1|1|1|0|{}|m|b|1").starts_with("full|"));
    host.wait(chatroom_machine::Duration::from_millis(1_000));
    assert_eq!(ask(host, "import|bob|1|0|1|0|{}"), "ok|added");
}

proptest! {
    #[test]
    fn a_full_shard_takes_a_replacement_unless_it_is_larger(sizes in [1..4_usize, 1..4, 1..4, 1..4]) {
        let host = &mut Alone::<Entities>::default();
        let import = |digit: &str, state, item| {
            let [state, item] = [state, item].map(|size| digit.repeat(size));
            format!("import|ann|1|0|1|1|{{\"x\":{state}}}|m|a|{item}")
        };
        let [old_state, old_item, state, item] = sizes;
        ask(host, &import("1", old_state, old_item));
        host.attributes.insert("quota".into(), "1".into());
        let reply = ask(host, &import("2", state, item));
        let is_larger = state + item > old_state + old_item;
        prop_assert!(reply.starts_with(if is_larger { "full|" } else { "ok|replaced" }), "{}", reply);
    }
}
