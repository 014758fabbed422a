//! Messages between entities, and between entities and other agents.
//!
//! An agent's reply arrives at a *port* that is named like the route of the request. An entity
//! appends its key and its callback to the route's name, so a reply finds its handler although the
//! receiver knows nothing of entities. The sender also records each callback that waits, so that it
//! can fail them if their receiver is removed and never replies.

use super::Entities;
use super::dead_letters::Work;
use super::mailbox::Caller;
use super::records::{Kind, owner_of, text};
use super::syntax::{Body, Failure, Fields, Invocation, MAX_PAYLOAD, Outgoing};
use super::timers::coarse_deadline;
use crate::agent::{Turn, is_error};
use crate::codec::{Read, Write as _};
use crate::format::Format;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::Duration;
use core::fmt::Write;

/// Marks the port of a reply that is an entity's result, and so needs no conversion.
const FROM_ENTITY: &str = "e";
const FROM_AGENT: &str = "a";
/// Marks the port of an agent's reply that has no callback. The message follows in its place, so
/// that an error can become a dead letter.
const UNHEARD: &str = "u";
const HOUR: Duration = Duration::from_millis(3_600_000);
/// An agent need not reply, so the record of such a callback expires. The callback remains valid.
const AWAIT_AGENT: Duration = HOUR.times(24);
/// How many callbacks one timer fails.
const MAX_ABANDONED: usize = 1_024;
/// Begins the payload of a timer that fails callbacks. A route, the number of the last callback and
/// the cause follow.
pub(super) const ABANDON: &str = "abandon\t";

/// Sends a message on behalf of the entity `sender`. If it has a callback, `receipt` follows that in
/// the reply's port.
fn post(turn: &mut Turn<'_>, sender: &str, outgoing: Outgoing<'_>, receipt: &str) {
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
    let port = match callback {
        Some(Invocation { handler, arguments }) => {
            [route, source, sender, handler, arguments].join("\t") + receipt
        }
        None if source == FROM_AGENT && turn.format >= Format::V3 => {
            [route, UNHEARD, sender, &message].join("\t")
        }
        None => route.into(),
    };
    turn.send(&port, message);
}

impl Entities {
    /// Sends a message on behalf of the entity `key`, and records its callback.
    pub(super) fn send(&mut self, turn: &mut Turn<'_>, key: &str, outgoing: Outgoing<'_>) {
        let callback = outgoing.callback.filter(|_| turn.format >= Format::V3);
        let Some(Invocation { handler, arguments }) = callback else {
            return post(turn, key, outgoing, "");
        };
        let number = self.next_number();
        let record = Kind::Awaited.numbered(outgoing.route, number);
        // Numbers repeat after a restore, but epochs don't.
        let receipt = format!("\t{number}\t{:x}", turn.epoch);
        let value = [key, handler, arguments].join("\t") + &receipt;
        match outgoing.body {
            Body::ToEntity { .. } => self.records.put(&record, value.as_bytes()),
            Body::ToAgent(_) => {
                let expiry = coarse_deadline(turn, AWAIT_AGENT, HOUR);
                self.records.put_until(&record, value.as_bytes(), expiry);
            }
        }
        post(turn, key, outgoing, &receipt);
    }

    /// Returns the routes on which callbacks wait.
    pub(crate) fn awaited_routes(&self) -> impl Iterator<Item = &str> {
        self.records
            .first_of_each(Kind::Awaited as u8, &[])
            .map(|first| owner_of(first.key))
    }

    /// Returns the payload of a timer that fails the callbacks which now wait on `route`, because
    /// no reply will come.
    pub(crate) fn abandoning_timer(&self, route: &str, cause: &str) -> Vec<u8> {
        format!("{ABANDON}{route}\t{}\t{cause}", self.last_number).into()
    }

    /// Handles an [abandoning timer](Self::abandoning_timer).
    pub(super) fn abandon_route(
        &mut self,
        turn: &mut Turn<'_>,
        timer: &[u8],
    ) -> Result<(), Failure> {
        let mut fields = Fields::parse(&timer[ABANDON.len()..])?;
        let route = fields.next();
        let last = fields.number("callback")?;
        let cause = fields.next();
        let result = format!("failed\t{cause}, so the call may or may not have taken effect");
        let awaited = self.records.numbered(Kind::Awaited, route, 0..=last);
        let awaited = awaited.map(|(number, value)| (number, String::from(text(value))));
        let awaited = Vec::from_iter(awaited.take(MAX_ABANDONED));
        if awaited.len() == MAX_ABANDONED {
            turn.wake(Duration::ZERO, timer);
        }
        for (number, callback) in awaited {
            self.records.remove(&Kind::Awaited.numbered(route, number));
            let mut abandoned = Vec::new();
            abandoned.number(number);
            self.records.put(&Kind::Abandoned.key(route), &abandoned);
            let mut fields = Fields(&callback);
            let key = fields.next();
            let invocation = fields.invocation().expect("the callback was valid");
            self.enqueue(turn, key, invocation, Caller::Callback { result: &result });
        }
        Ok(())
    }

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

    /// Adds a call of the callback that a reply's port names. An error without one becomes a dead
    /// letter.
    pub(super) fn receive_reply(&mut self, turn: &mut Turn<'_>, reply: &[u8]) {
        let mut port = Fields(turn.port);
        let (route, source) = (port.next(), port.next());
        let callback = port.0;
        let Ok(key) = port.name("key") else {
            return;
        };
        if source == UNHEARD {
            if is_error(reply) {
                let message = port.0;
                self.keep_dead_letter(turn, key, Work::Ask { route, message }, &to_result(reply));
            }
            return;
        }
        let Ok(invocation) = port.invocation() else {
            return;
        };
        if let Ok(number) = port.number("callback") {
            let record = Kind::Awaited.numbered(route, number);
            if self.records.get(&record) == Some(callback.as_bytes()) {
                self.records.remove(&record);
            } else {
                // The callback has had its result. A second one can only be right if an agent replies
                // again, or if the route has several receivers.
                let abandoned = self.records.read(&Kind::Abandoned.key(route), Read::number);
                let receivers = turn.routes.get(route).map_or(0, Vec::len);
                if source == FROM_ENTITY && receivers <= 1 || Some(number) <= abandoned {
                    return;
                }
            }
        }
        let result = (source == FROM_ENTITY)
            .then(|| Fields::parse(reply).ok()?.result().ok())
            .flatten()
            .unwrap_or_else(|| to_result(reply));
        self.enqueue(turn, key, invocation, Caller::Callback { result: &result });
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
