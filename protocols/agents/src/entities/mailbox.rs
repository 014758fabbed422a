//! The mailbox of each key, and the attempts to run its oldest call.
//!
//! A call that may run has a ticket, which a worker's result must quote. A failed attempt voids the
//! ticket, and the call gets a new one after a backoff. A *parked* call gets none until an operator
//! retries it.

use super::records::{Counter, Kind, number_of, owner_of, text};
use super::sizes::size_of_call;
use super::traces::{self, read_lineage, write_lineage};
use super::{Bug, Entities};
use crate::agent::{Address, Turn};
use crate::codec::{Read, Write, to_text};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::limits::{MAX_BACKOFF, MAX_CRASHES, MIN_BACKOFF};
use chatroom_entity_protocol::reply::Status;
use chatroom_entity_protocol::{Invocation, Lineage, Origin, OriginKind, Outcome, Task, Ticket};
use chatroom_machine::Duration;
use core::num::NonZeroU64;

/// How many characters are kept of the reason for a failure.
pub(super) const MAX_KEPT_REASON: usize = 1_000;

/// How an attempt has ended without a result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AttemptFailure {
    Postponed,
    Crashed,
}

/// Who has made a call, and so gets its result.
#[derive(Clone, Debug)]
pub(super) enum Caller<'a> {
    /// A client. `record` is the key under which the result is kept for its retries.
    Client {
        record: &'a [u8],
        /// Whether the shard was full when the call came, so that it counts against the reserve.
        uses_reserve: bool,
    },
    /// An entity or agent, with its address if it wants the result.
    Entity(Option<Address>),
    /// The timer that is stored under the key `record`.
    Timer { record: &'a [u8] },
    /// The arrival of `result`, which answers a message that this entity has sent.
    Callback { result: Outcome<'a> },
}

impl<'a> Caller<'a> {
    /// Returns whether anybody receives the call's result.
    pub(super) const fn listens(&self) -> bool {
        matches!(self, Self::Client { .. } | Self::Entity(Some(_)))
    }

    pub(super) const fn origin(&self) -> Origin<'a> {
        match self {
            Self::Client { .. } => Origin::Client,
            Self::Entity(_) => Origin::Entity,
            Self::Timer { .. } => Origin::Timer,
            Self::Callback { result } => Origin::Callback(*result),
        }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Client {
                record,
                uses_reserve,
            } => {
                out.push(if *uses_reserve { 4 } else { 0 });
                out.bytes(record);
            }
            Self::Entity(address) => {
                out.push(1);
                out.list(address, |out, address| address.write(out));
            }
            Self::Timer { record } => {
                out.push(2);
                out.bytes(record);
            }
            Self::Callback { result } => {
                out.push(3);
                out.bytes(result.encode().as_bytes());
            }
        }
    }

    pub(super) fn read(from: &mut &'a [u8]) -> Option<Self> {
        Some(match from.byte()? {
            tag @ (0 | 4) => Self::Client {
                record: from.bytes()?,
                uses_reserve: tag == 4,
            },
            1 => Self::Entity(from.list(Address::read)?.pop()),
            2 => Self::Timer {
                record: from.bytes()?,
            },
            3 => Self::Callback {
                result: Outcome::parse(from.text()?).ok()?,
            },
            _ => return None,
        })
    }
}

pub(super) fn write_invocation(out: &mut Vec<u8>, invocation: Invocation<'_>) {
    out.bytes(invocation.handler.as_bytes());
    out.bytes(invocation.arguments.as_bytes());
}

pub(super) fn read_invocation<'a>(from: &mut &'a [u8]) -> Option<Invocation<'a>> {
    Some(Invocation {
        handler: from.text()?,
        arguments: from.text()?,
    })
}

/// What only some calls have, and none before version 3 of the rules.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Details<'a> {
    pub(super) lineage: Lineage<'a>,
    /// The date at which its timer was due.
    pub(super) date: Option<u64>,
    /// The name of the pending request whose callback it is, while that name can cancel it.
    pub(super) name: &'a str,
}

impl<'a> From<Lineage<'a>> for Details<'a> {
    fn from(lineage: Lineage<'a>) -> Self {
        Self {
            lineage,
            ..Self::default()
        }
    }
}

impl<'a> Details<'a> {
    fn write(&self, out: &mut Vec<u8>) {
        write_lineage(out, self.lineage);
        out.numbers(self.date.as_slice());
        out.bytes(self.name.as_bytes());
    }

    fn read(from: &mut &'a [u8]) -> Option<Self> {
        Some(Self {
            lineage: read_lineage(from)?,
            date: from.numbers()?.pop(),
            name: from.text()?,
        })
    }
}

/// A call in a mailbox.
pub(super) struct Call<'a> {
    pub(super) id: &'a str,
    /// The log time in milliseconds at which the call joined the mailbox.
    pub(super) time: u64,
    pub(super) invocation: Invocation<'a>,
    pub(super) caller: Caller<'a>,
    /// Whether an operator has moved it. Its dead letter is then no new load, and evicts no other.
    pub(super) is_repaired: bool,
    pub(super) details: Details<'a>,
}

impl<'a> Call<'a> {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.invocation.arguments.len() + 160);
        out.bytes(self.id.as_bytes());
        out.number(self.time);
        write_invocation(&mut out, self.invocation);
        self.caller.write(&mut out);
        if self.is_repaired || self.details != Details::default() {
            out.push(self.is_repaired.into());
            self.details.write(&mut out);
        }
        out
    }

    /// Returns its first attempt, without a state.
    pub(super) const fn task(&self, entity_type: &'a str, key: &'a str) -> Task<'a> {
        Task {
            entity_type,
            key,
            id: self.id,
            time: self.time,
            crashes: 0,
            origin: self.caller.origin(),
            invocation: self.invocation,
            state: "",
            lineage: self.details.lineage,
            date: self.details.date,
        }
    }

    pub(super) fn decode(mut from: &'a [u8]) -> Self {
        let mut read = || {
            Some(Self {
                id: from.text()?,
                time: from.number()?,
                invocation: read_invocation(&mut from)?,
                caller: Caller::read(&mut from)?,
                is_repaired: from.flag().unwrap_or(false),
                details: if from.is_empty() {
                    Details::default()
                } else {
                    Details::read(&mut from).unwrap_or_default()
                },
            })
        };
        read().expect("the call was encoded here")
    }
}

/// The attempts at the oldest call of a mailbox.
#[derive(Debug, Default)]
pub(super) struct Head {
    /// The number of the valid ticket. There is none during a backoff and while the call is parked.
    ticket: Option<NonZeroU64>,
    failures: u64,
    /// How many of the failures were crashes of a worker.
    crashes: u64,
    /// Why the last attempt has failed.
    pub(super) reason: String,
    /// The number of the stuck call that this one has overtaken, and the attempts at that.
    overtaken: Option<(u64, Box<Self>)>,
}

impl Head {
    pub(super) const fn is_stuck(&self) -> bool {
        self.failures > 0
    }

    /// A single failure may be that of the worker, or of another call in it.
    pub(super) const fn keeps_failing(&self) -> bool {
        self.failures >= MAX_CRASHES
    }

    pub(super) const fn has_overtaken(&self) -> bool {
        self.overtaken.is_some()
    }

    pub(super) const fn status(&self) -> Status {
        if self.crashes >= MAX_CRASHES {
            Status::Parked
        } else if self.is_stuck() {
            Status::Retrying
        } else {
            Status::Busy
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let ticket = self.ticket.map_or(0, NonZeroU64::get);
        for number in [ticket, self.failures, self.crashes] {
            out.number(number);
        }
        out.bytes(self.reason.as_bytes());
        if let Some((number, head)) = &self.overtaken {
            out.number(*number);
            out.extend(head.encode());
        }
        out
    }

    fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            ticket: NonZeroU64::new(from.number()?),
            failures: from.number()?,
            crashes: from.number()?,
            reason: from.text()?.into(),
            overtaken: match from.number() {
                Some(number) => Some((number, Self::read(from)?.into())),
                None => None,
            },
        })
    }
}

impl Entities {
    pub(super) fn head(&self, key: &str) -> Option<Head> {
        self.records.read(&Kind::Head.key(key), Head::read)
    }

    /// Returns how many calls of `key` run or wait.
    pub(crate) fn mailbox_len(&self, key: &str) -> usize {
        self.records.count(Kind::Call.key(key))
    }

    fn oldest_number(&self, key: &str) -> Option<u64> {
        Some(number_of(self.records.first(&Kind::Call.key(key))?.key))
    }

    pub(super) fn oldest_call(&self, key: &str) -> Option<Call<'_>> {
        Some(Call::decode(
            self.records.first(&Kind::Call.key(key))?.value,
        ))
    }

    pub(crate) fn state(&self, key: &str) -> &str {
        self.records.get(&Kind::State.key(key)).map_or("", text)
    }

    /// Appends a call to a mailbox, and returns the call's number.
    pub(super) fn enqueue(
        &mut self,
        turn: &Turn<'_>,
        key: &str,
        invocation: Invocation<'_>,
        caller: Caller<'_>,
        mut details: Details<'_>,
    ) -> u64 {
        if !turn.rules.has_call_details() {
            details = Details::default();
        } else if !traces::is_valid(details.lineage.trace) {
            details.lineage.trace = "";
        }
        let number = self.next_number();
        let address = turn.address;
        let call = Call {
            // The epoch keeps ids distinct if a restore from backup takes the numbers back.
            id: &to_text(format_args!(
                "{:x}-{:x}-{}-{number}",
                address.agent, turn.epoch, address.bucket
            )),
            time: turn.now().as_micros() / 1_000,
            invocation,
            caller,
            is_repaired: false,
            details,
        };
        self.append(key, number, &call);
        number
    }

    pub(super) fn append(&mut self, key: &str, number: u64, call: &Call<'_>) {
        self.records
            .put(&Kind::Call.numbered(key, number), &call.encode());
        if let Caller::Client {
            uses_reserve: true, ..
        } = call.caller
        {
            self.records
                .add(Counter::Reserve, size_of_call(call.invocation));
        }
        if self.is_idle(key) {
            self.issue_ticket(key, Head::default());
        }
    }

    /// Removes the first call whose record's key has a prefix, and returns it encoded.
    pub(super) fn take_call(&mut self, prefix: &[u8]) -> Vec<u8> {
        let (record, encoded) = self.records.pop_first(prefix).expect("the call exists");
        let call = Call::decode(&encoded);
        if !call.details.name.is_empty() {
            self.records
                .remove(&Kind::Name.with(owner_of(&record), call.details.name));
        }
        match call.caller {
            Caller::Timer { record } => self.end_timer(record),
            Caller::Client {
                uses_reserve: true, ..
            } => {
                self.records
                    .subtract(Counter::Reserve, size_of_call(call.invocation));
            }
            Caller::Client { .. } | Caller::Entity(_) | Caller::Callback { .. } => {}
        }
        encoded
    }

    /// Returns whether the oldest call of `key` is a client's.
    pub(crate) fn serves_client(&self, key: &str) -> bool {
        self.oldest_call(key)
            .is_some_and(|call| matches!(call.caller, Caller::Client { .. }))
    }

    pub(super) fn issue_ticket(&mut self, key: &str, mut head: Head) {
        let ticket = self.next_number();
        head.ticket = NonZeroU64::new(ticket);
        self.records
            .put(&Kind::Ready.numbered("", ticket), key.as_bytes());
        self.records.put(&Kind::Head.key(key), &head.encode());
    }

    /// Voids the ticket of a key, and returns the attempts so far.
    fn void_ticket(&mut self, key: &str) -> Head {
        let mut head = self.head(key).unwrap_or_default();
        if let Some(ticket) = head.ticket.take() {
            self.records.remove(&Kind::Ready.numbered("", ticket.get()));
        }
        head
    }

    /// Lets the oldest call of a key run again, and voids a run that has begun.
    pub(super) fn restart_oldest(&mut self, key: &str) {
        if self.ticket_of(key).is_some() {
            let head = self.void_ticket(key);
            self.issue_ticket(key, head);
        }
    }

    pub(crate) fn is_valid(&self, ticket: u64) -> bool {
        self.holder_of(ticket).is_some()
    }

    /// Returns the key that has a ticket, while that is valid.
    pub(crate) fn holder_of(&self, ticket: u64) -> Option<&str> {
        self.records
            .get(&Kind::Ready.numbered("", ticket))
            .map(text)
    }

    pub(crate) fn ticket_of(&self, key: &str) -> Option<u64> {
        Some(self.head(key)?.ticket?.get())
    }

    /// Returns the kind of origin and the handler of a key's oldest call.
    pub(crate) fn kind_of_call(&self, key: &str) -> Option<(OriginKind, &str)> {
        let call = self.oldest_call(key)?;
        Some((call.caller.origin().kind(), call.invocation.handler))
    }

    pub(super) fn holds_ticket(&self, turn: &Turn<'_>, key: &str, ticket: Ticket) -> bool {
        ticket.epoch == turn.epoch
            && self.head(key).is_some_and(|head| {
                head.ticket == NonZeroU64::new(ticket.number) || self.injects(Bug::StaleResult)
            })
    }

    /// Returns the ticket and the key of each call that may run, oldest first.
    pub(crate) fn tickets(&self) -> impl Iterator<Item = (u64, &str)> {
        self.tickets_after(0)
    }

    pub(crate) fn tickets_after(&self, last: u64) -> impl Iterator<Item = (u64, &str)> {
        self.records
            .starting_at(&Kind::Ready.numbered("", last + 1))
            .take_while(|pair| Kind::Ready.is_kind_of(pair.key))
            .map(|pair| (number_of(pair.key), text(pair.value)))
    }

    /// Returns what a worker needs to run the oldest call of a key.
    pub(crate) fn task<'a>(&'a self, entity_type: &'a str, key: &'a str) -> Option<Task<'a>> {
        Some(Task {
            crashes: self.head(key)?.crashes,
            state: self.state(key),
            ..self.bare_task(entity_type, key)?
        })
    }

    /// Returns the oldest call of a key as a first attempt, without a state.
    pub(crate) fn bare_task<'a>(&'a self, entity_type: &'a str, key: &'a str) -> Option<Task<'a>> {
        Some(self.oldest_call(key)?.task(entity_type, key))
    }

    /// Moves the call `number` ahead of the stuck one, and lets it run.
    pub(super) fn overtake(&mut self, key: &str, number: u64) {
        let Some(stuck @ 1..) = self.oldest_number(key) else {
            return;
        };
        let (_, call) = self
            .records
            .pop_first(&Kind::Call.numbered(key, number))
            .expect("the call exists");
        self.records
            .put(&Kind::Call.numbered(key, stuck - 1), &call);
        self.records.remove(&Kind::Stuck.key(key));
        let overtaken = Some((stuck, self.void_ticket(key).into()));
        self.issue_ticket(
            key,
            Head {
                overtaken,
                ..Head::default()
            },
        );
    }

    /// Forgets the attempts at a key, and lets its oldest call run, if it has one. A call that was
    /// overtaken is as stuck as before.
    pub(super) fn start_oldest(&mut self, key: &str) {
        let ended = self.void_ticket(key);
        if ended.is_stuck() {
            self.records.remove(&Kind::Stuck.key(key));
        }
        let Some(oldest) = self.oldest_number(key) else {
            return self.records.remove(&Kind::Head.key(key));
        };
        match ended.overtaken.filter(|(number, _)| *number >= oldest) {
            Some((number, head)) if number == oldest => {
                self.records.put(&Kind::Stuck.key(key), &[]);
                if head.status() == Status::Parked {
                    self.records.put(&Kind::Head.key(key), &head.encode());
                } else {
                    self.issue_ticket(key, *head);
                }
            }
            overtaken => self.issue_ticket(
                key,
                Head {
                    overtaken,
                    ..Head::default()
                },
            ),
        }
    }

    /// Records a failed attempt, and schedules the next one or parks the call.
    pub(super) fn back_off(
        &mut self,
        turn: &Turn<'_>,
        key: &str,
        last_failure: AttemptFailure,
        reason: &str,
    ) {
        let mut head = self.void_ticket(key);
        let pause = MAX_BACKOFF.min(MIN_BACKOFF * (1 << head.failures.min(16)));
        let pause = Duration::from_micros(pause.as_micros() as u64);
        head.failures += 1;
        head.crashes += u64::from(last_failure == AttemptFailure::Crashed);
        head.reason = reason.chars().take(MAX_KEPT_REASON).collect();
        let record = Kind::Head.key(key);
        if head.crashes < MAX_CRASHES {
            self.records
                .put_until(&record, &head.encode(), (turn.now() + pause).as_micros());
        } else {
            self.records.put(&record, &head.encode());
        }
        self.records.put(&Kind::Stuck.key(key), &[]);
    }
}
