//! Messages between entities, and between entities and other agents.
//!
//! A reply finds its callback by its [port](super::ports). The sender also records each callback
//! that waits, so that it can fail them if their receiver is removed and never replies.

use super::Entities;
use super::dead_letters::Work;
use super::mailbox::Caller;
use super::pending_requests::REQUEST_MARK;
use super::ports::{Callback, OnReply, Port, Receipt, Receiver};
use super::records::{Kind, number_of, owner_of, text};
use super::timers::{HOUR, coarse_deadline};
use crate::agent::{Turn, is_error};
use crate::codec::Read;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_entity_protocol::limits::MAX_PAYLOAD;
use chatroom_entity_protocol::{
    AgentCall, Code, Failure, Fields, Invocation, Lineage, Outcome, Wakeup,
};
use chatroom_machine::Duration;
use core::fmt::Write;

/// An agent need not reply, so the record of such a callback expires. The callback remains valid.
const AWAIT_AGENT: Duration = HOUR.times(24);
/// How many callbacks one timer fails.
const MAX_ABANDONED: usize = 1_024;

impl Entities {
    /// Calls an entity on behalf of the entity `key`.
    pub(super) fn send(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        route: &str,
        call: AgentCall<'_>,
        callback: Option<Invocation<'_>>,
    ) {
        let on_reply = match callback {
            Some(callback) => {
                self.await_reply(turn, key, route, Receiver::Entity, callback, call.lineage)
            }
            None => OnReply::Ignore,
        };
        turn.send(&Port { route, on_reply }.to_string(), call.to_string());
    }

    /// Sends a message to an agent on behalf of the entity `key`.
    pub(super) fn ask(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        route: &str,
        message: &str,
        callback: Option<Invocation<'_>>,
        lineage: Lineage<'_>,
    ) {
        let on_reply = match callback {
            Some(callback) => {
                self.await_reply(turn, key, route, Receiver::Agent, callback, lineage)
            }
            None if turn.rules.has_dead_letters() => OnReply::Unheard { key, message },
            None => OnReply::Ignore,
        };
        turn.send(&Port { route, on_reply }.to_string(), message);
    }

    /// Records that a callback of the entity `key` waits for a reply on `route`.
    fn await_reply<'a>(
        &mut self,
        turn: &Turn<'_>,
        key: &'a str,
        route: &str,
        receiver: Receiver,
        invocation: Invocation<'a>,
        lineage: Lineage<'a>,
    ) -> OnReply<'a> {
        let mut callback = Callback {
            key,
            invocation,
            receipt: None,
            lineage,
        };
        if turn.rules.tracks_awaited_replies() {
            let number = self.next_number();
            callback.receipt = Some(Receipt {
                number,
                epoch: turn.epoch,
            });
            let record = Kind::Awaited.numbered(route, number);
            let value = callback.to_string();
            match receiver {
                Receiver::Entity => self.records.put(&record, value.as_bytes()),
                Receiver::Agent => {
                    let expiry = coarse_deadline(turn, AWAIT_AGENT, HOUR);
                    self.records.put_until(&record, value.as_bytes(), expiry);
                }
            }
        }
        OnReply::Call(receiver, callback)
    }

    /// Drops the callbacks of `key`. An agent's reply needs no record to call back, so a mark stays.
    pub(super) fn erase_callbacks(&mut self, key: &str) {
        let prefix = format!("{key}\t");
        let own: Vec<_> = self
            .records
            .with_prefix([Kind::Awaited as u8].into())
            .filter(|pair| pair.value.starts_with(prefix.as_bytes()))
            .map(|pair| pair.key.to_vec())
            .collect();
        for record in own {
            self.records.remove(&record);
            self.records.put(
                &Kind::Abandoned.numbered(owner_of(&record), number_of(&record)),
                &[],
            );
        }
    }

    /// Handles an [abandoning timer](super::extension::BucketExtension::abandoning_timer).
    pub(super) fn abandon_route(
        &mut self,
        turn: &mut Turn<'_>,
        route: &str,
        last: u64,
        cause: &str,
    ) {
        let reason = format!("{cause}, so the call may or may not have taken effect");
        let result = Outcome::Error(Code::Failed, &reason);
        let awaited = self.records.numbered(Kind::Awaited, route, 0..=last);
        let awaited = awaited.map(|(number, value)| (number, String::from(text(value))));
        let awaited: Vec<_> = awaited.take(MAX_ABANDONED).collect();
        if awaited.len() == MAX_ABANDONED {
            let again = Wakeup::Abandon { route, last, cause };
            turn.wake(Duration::ZERO, again.to_string());
        }
        for (number, callback) in awaited {
            self.records.remove(&Kind::Awaited.numbered(route, number));
            if let Some(key) = callback.strip_prefix(REQUEST_MARK) {
                self.abandon_request(turn, &Kind::PendingRequest.numbered(key, number), result);
                continue;
            }
            self.records.put_number(&Kind::Abandoned.key(route), number);
            // A worker may name a callback that no handler can have. It gets no reply either.
            if let Some(callback) = Callback::parse(&callback) {
                let caller = Caller::Callback { result };
                self.enqueue(
                    turn,
                    callback.key,
                    callback.invocation,
                    caller,
                    callback.lineage.into(),
                );
            }
        }
    }

    /// Adds the call of an entity or agent to its mailbox. The sender has committed the call, so no
    /// limit may refuse it. The leader of a shard that is far over its quota delays it instead.
    pub(super) fn receive_call(&mut self, turn: &Turn<'_>, call: AgentCall<'_>) {
        let reply_to = call.wants_reply.then(|| turn.sender.clone());
        self.enqueue(
            turn,
            call.key,
            call.invocation,
            Caller::Entity(reply_to),
            call.lineage.into(),
        );
    }

    /// Adds a call of the callback that a reply's port names. An error without one becomes a dead
    /// letter.
    pub(super) fn receive_reply(&mut self, turn: &mut Turn<'_>, reply: &[u8]) {
        let Port { route, on_reply } = Port::parse(turn.port);
        match on_reply {
            OnReply::Unheard { key, message } if is_error(reply) => {
                let work = Work::Ask { route, message };
                self.keep_dead_letter(turn, key, work, AgentReply::new(reply).outcome());
            }
            OnReply::Unheard { .. } | OnReply::Ignore => {}
            OnReply::PendingRequest(key, receipt) => {
                self.receive_request_reply(turn, key, receipt, reply)
            }
            OnReply::Call(receiver, callback) => {
                if self.take_receipt(turn, route, receiver, callback) {
                    self.call_back(turn, receiver, callback, reply);
                }
            }
        }
    }

    /// Removes the record of a callback that waits. Returns whether the callback gets this reply.
    fn take_receipt(
        &mut self,
        turn: &Turn<'_>,
        route: &str,
        receiver: Receiver,
        callback: Callback<'_>,
    ) -> bool {
        let Some(Receipt { number, .. }) = callback.receipt else {
            return true;
        };
        let record = Kind::Awaited.numbered(route, number);
        if self
            .records
            .get(&record)
            .map(text)
            .and_then(Callback::parse)
            == Some(callback)
        {
            self.records.remove(&record);
            return true;
        }
        // The callback has had its result. A second one can only be right if an agent replies again,
        // or if the route has several receivers.
        let abandoned = self.records.read(&Kind::Abandoned.key(route), Read::number);
        let receivers = turn.routes.get(route).map_or(0, Vec::len);
        (receiver == Receiver::Agent || receivers > 1)
            && Some(number) > abandoned
            && self
                .records
                .get(&Kind::Abandoned.numbered(route, number))
                .is_none()
    }

    fn call_back(
        &mut self,
        turn: &Turn<'_>,
        receiver: Receiver,
        callback: Callback<'_>,
        reply: &[u8],
    ) {
        let converted;
        let result = if receiver == Receiver::Entity
            && let Ok(result) = Fields::parse(reply).and_then(|mut fields| fields.outcome())
        {
            result
        } else {
            converted = AgentReply::new(reply);
            converted.outcome()
        };
        let caller = Caller::Callback { result };
        self.enqueue(
            turn,
            callback.key,
            callback.invocation,
            caller,
            callback.lineage.into(),
        );
    }
}

/// An agent's reply as a handler's result.
enum AgentReply {
    /// A JSON string.
    Value(String),
    Error(Code, String),
}

impl AgentReply {
    fn new(reply: &[u8]) -> Self {
        let text = String::from_utf8_lossy(reply);
        let converted = if is_error(reply) {
            let reason = text["error".len()..].trim_start_matches([' ', ':']);
            let failure = Failure::new(Code::Refused, reason);
            Self::Error(failure.code, failure.plain_reason())
        } else {
            Self::Value(json_string(&text))
        };
        match converted.outcome().size() {
            ..=MAX_PAYLOAD => converted,
            size => {
                let reason = format!(
                    "the agent's reply has {size} bytes as JSON: expected at most {MAX_PAYLOAD}"
                );
                Self::Error(Code::Failed, reason)
            }
        }
    }

    fn outcome(&self) -> Outcome<'_> {
        match self {
            Self::Value(value) => Outcome::Ok(value),
            Self::Error(code, reason) => Outcome::Error(*code, reason),
        }
    }
}

fn json_string(text: &str) -> String {
    let mut json = String::from('"');
    for character in text.chars() {
        if character < ' ' || character == '"' || character == '\\' {
            let _ = write!(json, "\\u{:04x}", u32::from(character));
        } else {
            json.push(character);
        }
    }
    json + "\""
}
