//! The built-in agent type `entity`, which stores many small states and replicates the *results*
//! of their handlers. The handlers run in another process, the *worker*, and so may do I/O.
//!
//! 1. A call joins the *mailbox* of its key.
//! 2. The oldest call of a mailbox gets a *ticket*, a number that no other attempt has.
//! 3. A server sends the call and the key's state to a worker, and logs the result with the ticket.
//! 4. The result applies only if the ticket is still valid. So one of a handler's runs takes effect.
//!
//! States, arguments and results are opaque text. docs/entities/ENTITY-PROTOCOL.md describes their
//! syntax. Servers validate a request before they log it. Logs are replayed, so a change to what a
//! message does here needs a new [`Format`](crate::format::Format).

mod dead_letters;
mod effects;
mod events;
mod fingerprint;
mod idempotency;
mod injected_bugs;
mod inspect;
mod mailbox;
pub(crate) mod quota;
mod records;
mod repair;
mod retries;
mod sends;
pub(crate) mod syntax;
#[cfg(test)]
mod tests;
mod timers;

pub(crate) use events::Position;
pub(crate) use idempotency::{EXPECTED_RETENTION, RETENTION, parse_retention};
pub use injected_bugs::ENTITY_BUGS;
pub(crate) use inspect::FILTERS;

use crate::agent::{Agent, Key, Origin, Turn};
use crate::agent_type::AgentType;
use crate::codec::{Read, Write};
use crate::format::Format;
use crate::types::Store;
use alloc::vec::Vec;
use injected_bugs::Bug;
use records::Records;
use repair::Bulk;
use syntax::{Failure, Fields};

const SNAPSHOT_VERSION: u8 = 1;

/// Returns the agent type `entity`, whose handlers run in worker processes.
///
/// It is not among the [`types`](crate::types), where it could hide a program's own type of the
/// same name.
#[must_use]
pub const fn entity_type() -> AgentType {
    AgentType::of::<Entities>("entity").built_in()
}

/// The entities of one type whose keys hash to the same bucket, or all of them without sharding.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Entities {
    records: Records,
    /// The last number that was given to a call, a ticket, a callback or a dead letter.
    last_number: u64,
    /// The highest event number of any removed stream. New streams count from here, so that a
    /// subscriber can't mistake their events for the continuation of an earlier stream.
    event_floor: u64,
    /// When the pending timers of the agent fire, in microseconds, latest first.
    alarms: Vec<u64>,
    injected_bug: Option<Bug>,
}

impl Entities {
    /// Returns how many bytes count against the shard's quota.
    pub(crate) const fn used(&self) -> usize {
        self.records.used()
    }

    const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Handles a request that a server has logged for a client or a worker.
    fn handle_request(&mut self, turn: &mut Turn<'_>, message: &[u8]) -> Result<(), Failure> {
        let mut fields = Fields::parse(message)?;
        let (verb, key) = (fields.next(), fields.name("key")?);
        let is_v3 = turn.format >= Format::V3;
        match verb {
            "call" => return self.admit_call(turn, key, fields),
            "events" => return self.poll_events(turn, key, fields),
            "show" => {
                turn.reply(self.show(turn.epoch, key));
                return Ok(());
            }
            "retry" => self.retry(key)?,
            "skip" => self.skip(turn, key)?,
            "done" | "again" | "crashed" => self.handle_report(turn, key, verb, fields)?,
            "full" if is_v3 => self.handle_report(turn, key, verb, fields)?,
            "dead" if is_v3 => {
                turn.reply(self.list_dead_letters(turn, key, fields.number("dead letter")?));
                return Ok(());
            }
            "redrive" if is_v3 => return self.repair_in_bulk(turn, key, Bulk::Redrive, fields),
            "drop" if is_v3 => return self.repair_in_bulk(turn, key, Bulk::Drop, fields),
            "purge" if is_v3 => return self.repair_in_bulk(turn, key, Bulk::Purge, fields),
            // This concerns the whole bucket, and has a client in place of the key.
            "forget" if is_v3 => self.forget_client(key),
            _ => return Err(Failure::unexpected("request", verb, "one for entities")),
        }
        turn.reply("ok");
        Ok(())
    }

    /// Handles the outcome of a run of a handler, unless its ticket is void.
    fn handle_report(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        verb: &str,
        mut fields: Fields<'_>,
    ) -> Result<(), Failure> {
        let (epoch, ticket) = (fields.number("epoch")?, fields.number("ticket")?);
        if epoch == turn.epoch && self.holds_ticket(key, ticket) {
            match verb {
                "done" => self.commit(turn, key, fields),
                "full" => self.hold_off(turn, key, fields.next()),
                _ => self.back_off(turn, key, verb == "crashed", fields.next()),
            }
        }
        Ok(())
    }
}

impl Agent for Entities {
    const MESSAGES: &'static [&'static str] = &[];
    const ROUTES: &'static [&'static str] = &["*"];
    const ATTRIBUTES: &'static [&'static str] = &[Store::QUOTA, events::HISTORY, RETENTION];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let handled = match &turn.sender.0 {
            Origin::Client { .. } => self.handle_request(turn, message),
            Origin::Agent(_, reply_port) if reply_port.is_empty() => {
                self.receive_reply(turn, message);
                Ok(())
            }
            Origin::Agent(..) => self.receive_call(turn, message),
            Origin::Timer if message.starts_with(sends::ABANDON.as_bytes()) => {
                self.abandon_route(turn, message)
            }
            Origin::Timer if message == RETENTION.as_bytes() => {
                self.follow_retention(turn);
                Ok(())
            }
            Origin::Timer => {
                self.handle_alarm(turn);
                Ok(())
            }
        };
        if let Err(failure) = handled {
            turn.reply(failure.to_result());
        }
        self.set_alarm(turn);
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        self.snapshot_part(&mut Vec::new(), usize::MAX, out);
    }

    fn snapshot_part(&self, from: &mut Vec<u8>, size: usize, out: &mut Vec<u8>) -> bool {
        if from.is_empty() {
            out.push(SNAPSHOT_VERSION);
            out.number(self.last_number);
            out.number(self.event_floor);
            out.numbers(&self.alarms);
        }
        self.records.write_part(from, size, out)
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let mut entities = Self::default();
        entities.restore_part(snapshot, 0, usize::MAX)?;
        Some(entities)
    }

    fn restore_part(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize> {
        let mut rest = snapshot.get(at..)?;
        if at == 0 {
            rest.byte().filter(|version| *version == SNAPSHOT_VERSION)?;
            self.last_number = rest.number()?;
            self.event_floor = rest.number()?;
            self.alarms = rest.numbers()?;
        }
        self.records.read_part(&mut rest, size)?;
        if rest.is_empty() {
            self.inject_lost_mailboxes();
        }
        Some(snapshot.len() - rest.len())
    }

    fn key(message: &[u8]) -> Key<'_> {
        let mut fields = message.split(|byte| *byte == b'\t');
        Key::One(fields.nth(1).unwrap_or_default())
    }
}
