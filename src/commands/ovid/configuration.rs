//! Reads GoOvid's configurations: `{"ID": {"type": T, "box": "IP:PORT", "attrs": {…},
//! "routes": {"VIRTUAL": {"PHYSICAL": PORT}}}}`.
//!
//! `ID` names an agent, and `T` is its type. A route maps `VIRTUAL`, an id to which the agent
//! sends, to the ids of actual agents (`PHYSICAL`). The `PORT` in a route is not a TCP port: it
//! numbers the input on which that agent receives.

use super::limits::{self, abridge};
use chatroom_agents::MAX_AGENTS;
use chatroom_core::MAX_SERVERS;
use serde::de::{self, Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use std::fmt;
use std::marker::PhantomData;
use std::net::SocketAddr;

/// The agents of a grid, in the order of the file.
#[derive(Debug)]
pub(super) struct Configuration(pub(super) Vec<(String, AgentConfig)>);

/// What the file says of an agent.
#[derive(Debug, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AgentConfig {
    #[serde(rename = "type")]
    pub(super) kind: String,
    /// The address of its box, the server process that hosts it.
    #[serde(rename = "box", deserialize_with = "address")]
    pub(super) at: SocketAddr,
    #[serde(default)]
    pub(super) attrs: Members<Attribute>,
    /// For each virtual id the agents that it stands for, with the port at which each receives.
    #[serde(default)]
    pub(super) routes: Members<Members<u32>>,
}

/// The members of an object in their order. Keys may be repeated.
#[derive(Debug)]
pub(super) struct Members<V>(pub(super) Vec<(String, V)>);

/// The value of an attribute as text; a list has commas between its elements.
#[derive(Debug)]
pub(super) struct Attribute(pub(super) String);

impl Configuration {
    /// # Errors
    /// The text is malformed or exceeds a limit. The error says what was expected.
    pub(super) fn read(text: &str) -> Result<Self, String> {
        let agents = limits::check(text).and_then(|()| serde_json::from_str(text));
        let Members(agents) = agents.map_err(|error| abridge(&error.to_string()))?;
        if agents.len() > MAX_AGENTS {
            return Err(format!(
                "it has {} agents: expected at most {MAX_AGENTS}",
                agents.len()
            ));
        }
        let configuration = Self(agents);
        let boxes = configuration.boxes().len();
        if boxes > MAX_SERVERS as usize {
            return Err(format!(
                "it has {boxes} boxes: expected at most {MAX_SERVERS}"
            ));
        }
        Ok(configuration)
    }

    /// Returns the addresses of all boxes, sorted as strings. A box's index is its server id.
    pub(super) fn boxes(&self) -> Vec<SocketAddr> {
        let mut boxes: Vec<_> = self.0.iter().map(|(_, agent)| agent.at).collect();
        boxes.sort_by_cached_key(ToString::to_string);
        boxes.dedup();
        boxes
    }
}

fn address<'de, D: Deserializer<'de>>(from: D) -> Result<SocketAddr, D::Error> {
    let text = String::deserialize(from)?;
    let expected = || format!("box {text:?}: expected IP:PORT, as in 127.0.0.1:5000");
    text.parse().map_err(|_| de::Error::custom(expected()))
}

impl<V> Default for Members<V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<'de, V: Deserialize<'de>> Deserialize<'de> for Members<V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Object<V>(PhantomData<V>);
        impl<'de, V: Deserialize<'de>> Visitor<'de> for Object<V> {
            type Value = Members<V>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Members<V>, A::Error> {
                let mut members = Vec::new();
                while let Some(member) = map.next_entry()? {
                    members.push(member);
                }
                Ok(Members(members))
            }
        }
        from.deserialize_map(Object(PhantomData))
    }
}

impl<'de> Deserialize<'de> for Attribute {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        fn text(value: &Value) -> Option<String> {
            match value {
                Value::String(text) => Some(text.clone()),
                Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
                Value::Array(values) => {
                    let texts: Option<Vec<_>> = values.iter().map(text).collect();
                    Some(texts?.join(","))
                }
                Value::Null | Value::Object(_) => None,
            }
        }
        let value = Value::deserialize(from)?;
        let expected = || format!("{value}: expected a text, a number or a list of them");
        let text = text(&value).ok_or_else(|| de::Error::custom(expected()))?;
        Ok(Self(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_place_and_the_expectation() {
        for (text, expected) in [
            ("[]", "invalid type: sequence, expected an object at line 1"),
            (
                "{\n\"1\": {\"type\": \"chat\", \"boxx\": \"\"}}",
                "unknown field `boxx`, expected one of `type`, `box`, `attrs`, `routes` at line 2",
            ),
            (
                r#"{"1": {"type": "chat", "box": "here"}}"#,
                r#"box "here": expected IP:PORT, as in 127.0.0.1:5000 at line 1"#,
            ),
            (
                r#"{"1": {"attrs": {"log": null}}}"#,
                "null: expected a text, a number or a list of them at line 1",
            ),
            (
                r#"{"1": {"routes": {"2": {"3": "4"}}}}"#,
                r#"invalid type: string "4", expected u32 at line 1"#,
            ),
        ] {
            let error = Configuration::read(text).unwrap_err();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }

    #[test]
    fn boxes_are_in_the_order_of_their_texts() {
        let agent = |port| format!(r#""{port}": {{"type": "dummy", "box": "127.0.0.1:{port}"}}"#);
        let text = [5001, 10_000, 5000, 5001].map(agent).join(",");
        let boxes = Configuration::read(&format!("{{{text}}}")).unwrap().boxes();
        let ports: Vec<_> = boxes.iter().map(SocketAddr::port).collect();
        assert_eq!(ports, [10_000, 5000, 5001]);
    }
}
