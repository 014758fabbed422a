//! The steps of a change, as a server replies to `@grid plan`.

use chatroom_host::failure::Failure;
use std::fmt;

/// What a step does, as far as this command decides by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    AddEntityType,
    /// Completes an earlier change, and begins nothing.
    Finish,
    /// Deletes an agent with its state.
    Delete,
    Other,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) kind: Kind,
    action: String,
    /// The rest of the description, with the sizes that change under load.
    estimate: String,
}

impl Step {
    /// Returns a text that is the same whenever a server plans this step.
    pub(super) fn action(&self) -> &str {
        &self.action
    }

    /// Returns whether this step deletes the agent `name`.
    pub(super) fn deletes(&self, name: &str) -> bool {
        self.kind == Kind::Delete && self.action.split(' ').nth(1) == Some(name)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.action, self.estimate)
    }
}

/// Parses typed steps, which have three fields each.
pub(super) fn parse(fields: &[String]) -> Result<Vec<Step>, Failure> {
    let (steps, []) = fields.as_chunks() else {
        let what = format!("the server planned {fields:?}: expected three fields for each step");
        return Err(Failure::denied(
            what,
            "use the program that the servers run",
        ));
    };
    let step = |[kind, action, estimate]: &[String; 3]| Step {
        kind: match kind.as_str() {
            "add-entity-type" => Kind::AddEntityType,
            "finish" => Kind::Finish,
            "delete" => Kind::Delete,
            _ => Kind::Other,
        },
        action: action.clone(),
        estimate: estimate.clone(),
    };
    Ok(steps.iter().map(step).collect())
}

/// Translates the steps of servers of version 0.1.0, which send only sentences.
pub(super) fn parse_old(sentences: &[String]) -> Vec<Step> {
    let step = |sentence: &String| {
        let (kind, separator) = match sentence.split(' ').next() {
            Some("add") if sentence.contains(", of type entity;") => (Kind::AddEntityType, ':'),
            Some("finish") => (Kind::Finish, ':'),
            Some("delete") => (Kind::Delete, ','),
            _ => (Kind::Other, ':'),
        };
        let (action, estimate) =
            sentence.split_at(sentence.find(separator).unwrap_or(sentence.len()));
        Step {
            kind,
            action: action.into(),
            estimate: estimate.into(),
        }
    };
    sentences.iter().map(step).collect()
}

/// During an upgrade, a change may be planned by an old server and then again by a new one.
#[test]
fn old_servers_steps_equal_typed_ones() {
    for fields in [
        [
            "add-entity-type",
            "add Cart, of type entity; waits for server 0",
            "",
        ],
        ["other", "add stock, of type kv; waits for server 0", ""],
        [
            "other",
            "split stock from 1 to 2 shards",
            ": moves 128 buckets, under 100 kB",
        ],
        [
            "finish",
            "finish what remains of the last change, as far as it is still wanted",
            "",
        ],
        ["delete", "delete stock with its state", ", about 120 kB"],
    ] {
        let typed = parse(&fields.map(String::from)).unwrap();
        assert_eq!(parse_old(&[typed[0].to_string()]), typed);
    }
}
