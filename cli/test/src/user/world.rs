//! Writes the messages `check` and `rest`, which show entities and calls to a worker's invariants.

use super::worker::Worker;
use crate::directive::ClientCall;
use crate::history::{History, Request, Version};
use crate::message::Address;
use crate::rollout::Code;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

impl Worker {
    pub(super) fn check_request(
        &self,
        code: Code,
        kind: &str,
        key: &str,
        version: &Version,
    ) -> String {
        let state = self.whole_state(code, kind, version);
        format!("check\t{kind}\t{key}\t{state}\n")
    }

    /// `own_mocks` says that another process has run some handlers, with mocks of its own.
    pub(super) fn rest_request(&self, code: Code, history: &History, own_mocks: bool) -> String {
        let end = history
            .entities
            .iter()
            .map(|(address, entity)| (address, entity.versions.latest().clone(), &*entity.events));
        let mut world = self.world(code, end);
        let calls: Vec<_> = history.requests.iter().filter_map(answered_call).collect();
        world.push(("calls", array(&calls)));
        if !history.past.entities.is_empty() {
            let start = history
                .past
                .entities
                .iter()
                .map(|(address, saved)| (address, saved.version(), &*saved.events));
            world.push(("start", object(self.world(code, start))));
            world.push(("sample", "true".into()));
        }
        if own_mocks {
            world.push(("own_mocks", "true".into()));
        }
        format!("rest\t{}\n", object(world))
    }

    /// Returns a state with each of its maps as an object.
    fn whole_state(&self, code: Code, kind: &str, version: &Version) -> String {
        let mut state = version.state.clone();
        for name in self.maps(code, kind) {
            let items = version.maps.get(name).into_iter().flatten();
            let items: Vec<_> = items.map(|(key, json)| (&**key, json.clone())).collect();
            insert_map(&mut state, name, items);
        }
        state
    }

    /// Returns the members `entities` and `events` of a world. The application's JSON is passed on
    /// as text, since parsing it would round large numbers.
    fn world<'a>(
        &self,
        code: Code,
        entities: impl Iterator<Item = (&'a Address, Version, &'a [String])>,
    ) -> Vec<(&'static str, String)> {
        let entities: Vec<_> = entities.into_iter().collect();
        let mut states = Vec::new();
        let mut events = Vec::new();
        for kind in &self.greeting(code).kinds {
            let own = entities.iter().filter(|(entity, ..)| entity.kind == *kind);
            let stored = own
                .clone()
                .filter(|(_, version, _)| !version.state.is_empty())
                .map(|(entity, version, _)| (&*entity.key, self.whole_state(code, kind, version)));
            states.push((&**kind, object(stored)));
            let published = own
                .filter(|(.., events)| !events.is_empty())
                .map(|(entity, _, events)| (&*entity.key, array(events)));
            events.push((&**kind, object(published)));
        }
        vec![("entities", object(states)), ("events", object(events))]
    }
}

/// Adds a map to a state as an object. The other fields keep their order and their spelling, since
/// Python's workers mark them with spaces.
fn insert_map(state: &mut String, name: &str, items: Vec<(&str, String)>) {
    let Ok(members) = serde_json::from_str::<BTreeMap<String, &RawValue>>(state) else {
        return;
    };
    match members.get(name).map(|json| json.get()) {
        // A field that an earlier version has stored keeps its items until a call moves them.
        Some(_) if items.is_empty() => {}
        Some(old) => {
            let start = old.as_ptr().addr() - state.as_ptr().addr();
            let range = start..start + old.len();
            state.replace_range(range, &object(items));
        }
        None => {
            let comma = if members.is_empty() { "" } else { "," };
            let end = state.rfind('}').expect("it is an object");
            state.insert_str(end, &format!("{comma}{}:{}", string(name), object(items)));
        }
    }
}

fn answered_call(Request { made, reply, .. }: &Request) -> Option<String> {
    let reply = reply.as_ref()?;
    let ClientCall { call, lineage, .. } = made;
    let caller = (!lineage.caller.is_empty()).then(|| ("caller", string(&lineage.caller)));
    let members = [
        ("type", string(&call.target.entity.kind)),
        ("key", string(&call.target.entity.key)),
        ("handler", string(&call.target.handler)),
        ("arguments", call.arguments.clone()),
        ("code", string(&reply.code)),
        if reply.is_ok() {
            ("value", reply.value.clone())
        } else {
            ("reason", string(&reply.value))
        },
    ];
    Some(object(members.into_iter().chain(caller)))
}

fn string(text: &str) -> String {
    Value::from(text).to_string()
}

fn array(items: &[String]) -> String {
    format!("[{}]", items.join(","))
}

fn object<'a>(members: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let members = members
        .into_iter()
        .map(|(name, json)| format!("{}:{json}", string(name)));
    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
}

#[test]
fn a_map_leaves_the_order_and_the_marks_of_other_fields() {
    for (state, has_item, expected) in [
        ("", true, ""),
        ("{}", false, r#"{"m":{}}"#),
        (
            r#"{"z"    :1,"a" :2}"#,
            true,
            r#"{"z"    :1,"a" :2,"m":{"k":5}}"#,
        ),
        (
            r#"{"m"    :{"o":1},"a":2}"#,
            true,
            r#"{"m"    :{"k":5},"a":2}"#,
        ),
        (r#"{"m"    :{"o":1}}"#, false, r#"{"m"    :{"o":1}}"#),
    ] {
        let mut state = state.to_owned();
        let items = has_item.then(|| ("k", "5".to_owned()));
        insert_map(&mut state, "m", items.into_iter().collect());
        assert_eq!(state, expected);
    }
}
