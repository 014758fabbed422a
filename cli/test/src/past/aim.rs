//! Aims the calls of a workload, which knows only its own keys, at the entities of the past.
//! A session keeps its keys, since it asserts what it knows of them.

use super::Past;
use crate::directive::ClientCall;
use crate::message::Address;
use chatroom_sim::random::Choice;
use serde_json::Value;
use std::collections::BTreeMap;

/// How many of 1,000 keys are replaced. The others stay new, as some will in production.
const RATE: u32 = 750;

/// The keys that have been replaced in one run.
#[derive(Default)]
pub(crate) struct Aim {
    /// Each as JSON, by the JSON of the workload's key. For a key of several types, the first counts.
    aliases: BTreeMap<String, String>,
}

impl Aim {
    /// Returns the entity of the past that stands for `entity`, if one does. The choice does not
    /// change when others leave the sample.
    pub(crate) fn alias<'a>(
        &mut self,
        past: &'a Past,
        seed: u64,
        entity: &Address,
    ) -> Option<&'a Address> {
        let choice = Choice::seed(seed)
            .on("aim")
            .on(&entity.kind)
            .on(&entity.key);
        if past.entities.contains_key(entity) || !choice.chance(RATE) {
            return None;
        }
        let peers = past.entities.keys().filter(|peer| peer.kind == entity.kind);
        let alias = peers.max_by_key(|peer| choice.on(&peer.key).bits())?;
        let [own, real] = [entity, alias].map(|entity| Value::from(&*entity.key).to_string());
        self.aliases.entry(own).or_insert(real);
        Some(alias)
    }

    /// Replaces the key of a call, and each argument that is a replaced key.
    pub(crate) fn redirect(&mut self, past: &Past, seed: u64, made: &mut ClientCall) {
        let ClientCall { call, lineage, .. } = made;
        if let Some(alias) = self.alias(past, seed, &call.target.entity) {
            call.target.entity = alias.clone();
            // An entity may serve only its owner, who has caused its pending work.
            let mut callers = past.entities[alias].work.iter().map(|(caller, _)| caller);
            let choice = Choice::seed(seed).on("caller").on(&lineage.caller);
            if let Some(caller) = callers.find(|caller| !caller.is_empty())
                && !lineage.caller.is_empty()
                && choice.chance(500)
            {
                lineage.caller.clone_from(caller);
            }
        }
        call.arguments = self.replace_values(&call.arguments);
    }

    /// Works on the text, since parsing it would round large numbers and reorder members.
    fn replace_values(&self, mut json: &str) -> String {
        let mut replaced = String::new();
        while let Some(start) = json.find('"') {
            let mut strings = serde_json::Deserializer::from_str(&json[start..]).into_iter();
            let Some(Ok::<String, _>(_)) = strings.next() else {
                break;
            };
            let (string, rest) = json[start..].split_at(strings.byte_offset());
            let is_name = rest.trim_start().starts_with(':');
            let alias = self.aliases.get(string).filter(|_| !is_name);
            replaced.extend([&json[..start], alias.map_or(string, |alias| alias)]);
            json = rest;
        }
        replaced + json
    }
}

#[test]
fn only_whole_values_are_replaced() {
    let aim = Aim {
        aliases: [(r#""ann""#.into(), r#""u7""#.into())].into(),
    };
    assert_eq!(
        aim.replace_values(r#"{"ann":["ann","\"ann","anna"],"n":1e400,"to":"ann"}"#),
        r#"{"ann":["u7","\"ann","anna"],"n":1e400,"to":"u7"}"#
    );
    assert_eq!(
        aim.replace_values(r#"{"ann"    :"ann"}"#),
        r#"{"ann"    :"u7"}"#
    );
}
