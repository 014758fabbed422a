//! The built-in agent type `entity`, which stores many small states and replicates the *results*
//! of their handlers. The handlers run in another process, the *worker*, and so may do I/O.
//!
//! 1. A call joins the *mailbox* of its key.
//! 2. The oldest call of a mailbox gets a *ticket*, a number that no other attempt has.
//! 3. A server sends the call and the key's state to a worker, and logs the result with the ticket.
//! 4. The result applies only if the ticket is still valid. So one of a handler's runs takes effect.
//!
//! Handlers without I/O may also run ahead of the log, in [`batches`].
//!
//! States, arguments and results are opaque text, except to [`indexes`], and [`chatroom_entity_protocol`] parses the messages
//! that carry them. Servers validate a request before they log it. Logs are replayed, so a change to
//! what a message does here needs a new version of the [`LogRules`].

mod background_tasks;
mod batches;
pub(crate) mod buckets;
mod chores;
mod collation;
mod dated;
mod dates;
mod dead_letters;
#[cfg(feature = "simulation")]
pub mod driver;
mod effects;
mod erase;
mod events;
pub(crate) mod extension;
mod fingerprint;
#[cfg(feature = "simulation")]
mod flawed;
mod idempotency;
mod import;
mod indexes;
mod injected_bugs;
mod inspect;
mod json;
mod mailbox;
mod maps;
mod pending;
mod pending_requests;
mod ports;
pub(crate) mod quota;
mod reads;
mod records;
mod repair;
mod request_record;
mod retries;
#[cfg(feature = "simulation")]
pub mod saved;
mod search;
mod sends;
mod sizes;
#[cfg(test)]
mod tests;
mod timers;
pub(crate) mod traces;
mod upgrades;
mod versions;

pub(crate) use events::POLL_LIFE;
#[cfg(feature = "simulation")]
pub use flawed::ENTITY_BUGS;
pub(crate) use indexes::Definition;
pub(crate) use inspect::list_prefix;
pub(crate) use search::still_building;
pub(crate) use sizes::OVERHEAD;
pub(crate) use timers::MAX_DUE;

use crate::agent::{Agent, Key, Origin, Turn};
use crate::agent_type::AgentType;
use crate::codec::{Read, Write};
use crate::log_rules::LogRules;
use crate::types::Store;
use alloc::vec::Vec;
use chatroom_entity_protocol::admin::AdminCommand;
use chatroom_entity_protocol::descriptions::Description;
use chatroom_entity_protocol::job::Ending;
use chatroom_entity_protocol::job_messages::JobRequest;
use chatroom_entity_protocol::{
    AgentCall, Code, Command, Failure, Operation, Outcome, Report, Syntax, Wakeup, reply,
};
use idempotency::RETENTION;
use injected_bugs::Bug;
use mailbox::AttemptFailure;
use records::Records;
use repair::Bulk;
use retries::Awaits;

const SNAPSHOT_VERSION: u8 = 1;

/// Returns the agent type `entity`, whose handlers run in worker processes.
///
/// It is not among the [`types`](crate::types), where it could hide a program's own type of the
/// same name.
#[must_use]
pub const fn entity_type() -> AgentType {
    AgentType::of::<Entities>("entity").built_in()
}

impl From<LogRules> for Syntax {
    fn from(rules: LogRules) -> Self {
        match rules {
            LogRules::V0 | LogRules::V1 | LogRules::V2 => Self::V2,
            LogRules::V3 | LogRules::V4 | LogRules::V5 | LogRules::V6 => Self::V3,
        }
    }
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

    /// Parses a message as its sender's kind requires, and handles it.
    fn receive(&mut self, turn: &mut Turn<'_>, message: &[u8]) -> Result<(), Failure> {
        match &turn.sender.0 {
            Origin::Client { .. } => {
                if turn.rules.has_admin_commands()
                    && let Some(command) = AdminCommand::parse(message)
                {
                    match command {
                        AdminCommand::Abort { key, name } => {
                            self.cancel_for_operator(turn, key, name)?
                        }
                        AdminCommand::Erase { key } => self.erase(turn, key),
                        AdminCommand::Import { key, part } => {
                            let imported = self.import(turn, key, part)?;
                            turn.reply(Outcome::Ok(imported.name()).encode());
                        }
                    }
                    return Ok(());
                }
                let command = Command::parse(message, turn.rules.into())?;
                self.handle_command(turn, command, message)?;
            }
            Origin::Agent(_, reply_port) if reply_port.is_empty() => {
                self.receive_reply(turn, message);
            }
            Origin::Agent(..) => match JobRequest::parse(message) {
                Some(request) if turn.rules.has_background_tasks() => {
                    self.receive_background_task_request(turn, request?);
                }
                Some(_) | None => self.receive_call(turn, AgentCall::parse(message)?),
            },
            Origin::Timer => match Wakeup::parse(message)? {
                Wakeup::Alarm => self.handle_alarm(turn),
                Wakeup::Retention => self.follow_retention(turn),
                Wakeup::Abandon { route, last, cause } => {
                    self.abandon_route(turn, route, last, cause);
                }
            },
        }
        Ok(())
    }

    /// Handles what a server has logged for a client or a supervisor.
    fn handle_command(
        &mut self,
        turn: &mut Turn<'_>,
        command: Command<'_>,
        message: &[u8],
    ) -> Result<(), Failure> {
        match command {
            Command::Client { key, operation } => return self.operate(turn, key, operation),
            Command::Report { key, ticket, .. } | Command::NoRoom { key, ticket, .. }
                if !self.holds_ticket(turn, key, ticket) => {}
            Command::Report { key, report, .. } => match report {
                Report::Done { effects } => self.commit(turn, key, effects),
                Report::Again { reason } => {
                    self.back_off(turn, key, AttemptFailure::Postponed, reason)
                }
                Report::Crashed { reason } => {
                    self.back_off(turn, key, AttemptFailure::Crashed, reason)
                }
            },
            Command::NoRoom { key, reason, .. } => self.hold_off(turn, key, reason),
            Command::Early { key, run } => self.commit_early(turn, key, run),
            Command::Index(index) => {
                let description = Description::in_command(message);
                self.add_index(
                    turn,
                    index,
                    description.filter(|_| turn.rules.has_index_descriptions()),
                );
            }
            Command::Unindex { field } => self.drop_index(turn, field),
            Command::Date { today } => self.fire_dates(turn, today),
            Command::Plan { key, plan } => self.plan(turn, key, plan),
            Command::Forget { client } => self.forget_client(client),
        }
        turn.reply(reply::OK);
        Ok(())
    }

    /// Handles a client's request. A call and a poll may get their reply in a later turn.
    fn operate(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        operation: Operation<'_>,
    ) -> Result<(), Failure> {
        let result = match operation {
            Operation::Call(call) => return self.admit_call(turn, key, call, Awaits::Result),
            Operation::Submit(call) => return self.admit_call(turn, key, call, Awaits::Admission),
            Operation::Result { id, waits, caller } => {
                return self.fetch_result(turn, &retries::scoped(key, id, caller), waits);
            }
            Operation::Events(position) => return self.poll_events(turn, key, position),
            Operation::Show => self.show(turn.epoch, key),
            Operation::Dead { after } => self.list_dead_letters(turn, key, after),
            Operation::Retry => self.retry(turn, key).map(|()| reply::OK.into())?,
            Operation::Skip => self.skip(turn, key).map(|()| reply::OK.into())?,
            Operation::Redrive(numbers) => self.repair_in_bulk(turn, key, Bulk::Redrive, numbers),
            Operation::Drop(numbers) => self.repair_in_bulk(turn, key, Bulk::Drop, numbers),
            Operation::Purge(numbers) => self.repair_in_bulk(turn, key, Bulk::Purge, numbers),
            Operation::Pending { after } => self.list_pending(turn, key, after)?,
            Operation::Hold(hold) => self.hold(turn, key, hold),
            Operation::Emit(lease, progress) => self.emit(turn, key, lease, progress)?,
            Operation::End(_, Ending::Result(Outcome::Error(code @ Code::Invalid, _)))
                if !turn.rules.has_invalid_task_results() =>
            {
                return Err(Ending::unknown(code.name()));
            }
            Operation::End(lease, ending) => {
                self.end_lease(turn, key, lease, ending);
                reply::OK.into()
            }
        };
        turn.reply(result);
        Ok(())
    }

    /// Reads what precedes the records in a snapshot.
    fn read_header(&mut self, from: &mut &[u8]) -> Option<()> {
        from.byte().filter(|version| *version == SNAPSHOT_VERSION)?;
        self.last_number = from.number()?;
        self.event_floor = from.number()?;
        self.alarms = from.numbers()?;
        Some(())
    }
}

impl Agent for Entities {
    const MESSAGES: &'static [&'static str] = &[];
    const ROUTES: &'static [&'static str] = &["*"];
    const ATTRIBUTES: &'static [&'static str] = &[Store::QUOTA, events::HISTORY, RETENTION];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        if let Err(failure) = self.receive(turn, message) {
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
            self.read_header(&mut rest)?;
        }
        self.records.read_part(&mut rest, size)?;
        if rest.is_empty() {
            self.inject_lost_mailboxes();
        }
        Some(snapshot.len() - rest.len())
    }

    fn key(message: &[u8]) -> Key<'_> {
        Key::One(Command::routing_key(message))
    }
}
