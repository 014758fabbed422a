//! Messages between entities, and between entities and other agents.
//!
//! An agent's reply arrives at a *port* that is named like the route of the request. An entity
//! appends its key and its callback to the route's name, so a reply finds its handler although the
//! sender stores nothing and the receiver knows nothing of entities.

use super::Entities;
use super::mailbox::Caller;
use super::syntax::{Body, Failure, Fields, Invocation, MAX_PAYLOAD, Outgoing};
use crate::agent::{Turn, is_error};
use alloc::format;
use alloc::string::String;
use core::fmt::Write;

/// Marks the port of a reply that is an entity's result, and so needs no conversion.
const FROM_ENTITY: &str = "e";
const FROM_AGENT: &str = "a";

/// Sends a message on behalf of the entity `sender`.
pub(super) fn send(turn: &mut Turn<'_>, sender: &str, outgoing: Outgoing<'_>) {
    let Outgoing {
        route,
        body,
        callback,
    } = outgoing;
    let (source, message) = match body {
        Body::ToEntity { key, invocation } => {
            let verb = if callback.is_some() { "call" } else { "send" };
            (
                FROM_ENTITY,
                [verb, key, invocation.handler, invocation.arguments].join("\t"),
            )
        }
        Body::ToAgent(message) => (FROM_AGENT, message.into()),
    };
    match callback {
        Some(Invocation { handler, arguments }) => {
            turn.send(
                &[route, source, sender, handler, arguments].join("\t"),
                message,
            );
        }
        None => turn.send(route, message),
    }
}

impl Entities {
    /// Adds the call of an entity or agent to its mailbox. The sender has committed the call, so no
    /// limit may refuse it. The leader of a shard that is far over its quota delays it instead.
    pub(super) fn receive_call(&mut self, turn: &Turn<'_>, message: &[u8]) -> Result<(), Failure> {
        let mut fields = Fields::parse(message)?;
        let reply_to = match fields.next() {
            "call" => Some(turn.sender.clone()),
            "send" => None,
            other => {
                let expected = "call or send, a key, a handler and arguments, separated by tabs";
                return Err(Failure::unexpected("message", other, expected));
            }
        };
        self.enqueue(
            turn,
            fields.name("key")?,
            fields.invocation()?,
            Caller::Entity(reply_to),
        );
        Ok(())
    }

    /// Adds a call of the callback that a reply's port names. Drops a reply that has none.
    pub(super) fn receive_reply(&mut self, turn: &Turn<'_>, reply: &[u8]) {
        let mut port = Fields(turn.port);
        let (_route, source) = (port.next(), port.next());
        if let (Ok(key), Ok(invocation)) = (port.name("key"), port.invocation()) {
            let result = (source == FROM_ENTITY)
                .then(|| Fields::parse(reply).ok()?.result().ok())
                .flatten()
                .unwrap_or_else(|| to_result(reply));
            self.enqueue(turn, key, invocation, Caller::Callback { result: &result });
        }
    }
}

/// Converts an agent's reply to a handler's result: a JSON string, or an error.
fn to_result(reply: &[u8]) -> String {
    let text = String::from_utf8_lossy(reply);
    let result = if is_error(reply) {
        let reason = text["error".len()..].trim_start_matches([' ', ':']).into();
        Failure {
            code: "refused",
            reason,
        }
        .to_result()
    } else {
        let mut result = String::from("ok\t\"");
        for character in text.chars() {
            if character < ' ' || character == '"' || character == '\\' {
                let _ = write!(result, "\\u{:04x}", u32::from(character));
            } else {
                result.push(character);
            }
        }
        result + "\""
    };
    match result.len() {
        ..=MAX_PAYLOAD => result,
        length => format!(
            "failed\tthe agent's reply has {length} bytes as JSON: expected at most {MAX_PAYLOAD}"
        ),
    }
}
