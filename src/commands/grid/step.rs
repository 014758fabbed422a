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
        self.kind == Kind::Delete && self.concerns(name)
    }

    /// Returns whether this step can be part of a change that only adds entity types.
    pub(super) fn adds_entity_type(&self) -> bool {
        // The metadata follows the agent with the most voters, which may be the new type.
        matches!(self.kind, Kind::AddEntityType | Kind::Finish) || self.concerns(".table")
    }

    /// Returns whether this step changes the agent `name`.
    fn concerns(&self, name: &str) -> bool {
        self.action.split(' ').nth(1) == Some(name)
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
