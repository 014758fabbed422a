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
/// How many callbacks one request fails.
const MAX_ABANDONED: usize = 1_024;
/// Begins the payload of a timer that a restore sets. A route and a callback's number follow.
pub(super) const RESTORED: &str = "restored";

/// Sends a message on behalf of the entity `sender`. `awaited` is the number of its callback's
/// record.
pub(super) fn send(
    turn: &mut Turn<'_>,
    sender: &str,
    outgoing: Outgoing<'_>,
    awaited: Option<u64>,
) {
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
    let mut port = match callback {
        Some(Invocation { handler, arguments }) => {
            [route, source, sender, handler, arguments].join("\t")
        }
        None if source == FROM_AGENT && turn.format >= Format::V3 => {
            [route, UNHEARD, sender, &message].join("\t")
        }
        None => route.into(),
    };
    port.extend(awaited.map(|number| format!("\t{number}")));
    turn.send(&port, message);
}

impl Entities {
    /// Sends a message on behalf of the entity `key`, and records its callback.
    pub(super) fn send(&mut self, turn: &mut Turn<'_>, key: &str, outgoing: Outgoing<'_>) {
        let callback = outgoing.callback.filter(|_| turn.format >= Format::V3);
        let Some(Invocation { handler, arguments }) = callback else {
            return send(turn, key, outgoing, None);
        };
        let number = self.next_number();
        let record = Kind::Awaited.numbered(outgoing.route, number);
        let value = [key, handler, arguments].join("\t");
        match outgoing.body {
            Body::ToEntity { .. } => self.records.put(&record, value.as_bytes()),
            Body::ToAgent(_) => {
                let expiry = coarse_deadline(turn, AWAIT_AGENT, HOUR);
                self.records.put_until(&record, value.as_bytes(), expiry);
            }
        }
        send(turn, key, outgoing, Some(number));
    }

    /// Returns the routes on which callbacks wait, with the highest number that they may have.
    pub(crate) fn awaited_routes(&self) -> impl Iterator<Item = (&str, u64)> {
        self.records
            .first_of_each(Kind::Awaited as u8, &[])
            .map(|first| (owner_of(first.key), self.last_number))
    }

    /// Returns the payloads of timers that fail the callbacks which wait on the routes that a restore
    /// has `cut`.
    pub(crate) fn abandoning_timers(
        &self,
        cut: impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = Vec<u8>> {
        self.awaited_routes()
            .filter(move |(route, _)| cut(route))
            .map(|(route, last)| format!("{RESTORED}\t{route}\t{last}").into())
    }

    pub(super) fn abandon_after_restore(
        &mut self,
        turn: &mut Turn<'_>,
        timer: &[u8],
    ) -> Result<(), Failure> {
        let mut fields = Fields::parse(&timer[RESTORED.len() + 1..])?;
        let route = fields.next();
        let last = fields.number("callback")?;
        let cause = format!("this type was restored without its messages to and from {route}");
        self.abandon_route(turn, route, last, &cause);
        let has_more = self
            .records
            .numbered(Kind::Awaited, route, 0..=last)
            .next()
            .is_some();
        if has_more {
            turn.wake(Duration::ZERO, timer);
        }
        Ok(())
    }

    /// Fails callbacks with numbers up to `last`, because no reply will come on their route.
    pub(super) fn abandon_route(&mut self, turn: &Turn<'_>, route: &str, last: u64, cause: &str) {
        let result = format!("failed\t{cause}, so the call may or may not have taken effect");
        let awaited = self.records.numbered(Kind::Awaited, route, 0..=last);
        let awaited = awaited.map(|(number, value)| (number, String::from(text(value))));
        for (number, callback) in Vec::from_iter(awaited.take(MAX_ABANDONED)) {
            self.records.remove(&Kind::Awaited.numbered(route, number));
            let mut abandoned = Vec::new();
            abandoned.number(number);
            self.records.put(&Kind::Abandoned.key(route), &abandoned);
            let mut fields = Fields(&callback);
            let key = fields.next();
            let invocation = fields.invocation().expect("the callback was valid");
            self.enqueue(turn, key, invocation, Caller::Callback { result: &result });
        }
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
        if let Ok(number) = port.0.parse() {
            let abandoned = self.records.read(&Kind::Abandoned.key(route), Read::number);
            if Some(number) <= abandoned {
                return;
            }
            self.records.remove(&Kind::Awaited.numbered(route, number));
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
