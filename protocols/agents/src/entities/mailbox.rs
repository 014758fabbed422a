//! The mailbox of each key, and the attempts to run its oldest call.
//!
//! A call that may run has a *ticket*, which a worker's result must quote. A failed attempt voids
//! the ticket, and the call gets a new one after a backoff. A *parked* call gets none until an
//! operator retries it.

use super::quota::size_of_call;
use super::records::{Counter, Kind, number_of, text};
use super::syntax::Invocation;
use super::{Bug, Entities};
use crate::agent::{Address, Turn};
use crate::codec::{Read, Write};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// The number of calls in a mailbox at which those of clients are refused.
pub(super) const MAX_MAILBOX: usize = 1_024;
/// How many workers a call may crash before it is parked.
const MAX_CRASHES: u64 = 3;
/// The pause after a call's first failed attempt. It doubles with each further one.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_millis(10_000);
/// How many characters are kept of the reason for a failure.
pub(super) const MAX_REASON: usize = 1_000;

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
    Callback { result: &'a str },
}

impl<'a> Caller<'a> {
    /// Returns whether anybody receives the call's result.
    pub(super) const fn listens(&self) -> bool {
        matches!(self, Self::Client { .. } | Self::Entity(Some(_)))
    }

    pub(super) const fn origin(&self) -> &'static str {
        match self {
            Self::Client { .. } => "client",
            Self::Entity(_) => "entity",
            Self::Timer { .. } => "timer",
            Self::Callback { .. } => "callback",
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
                out.bytes(result.as_bytes());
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
                result: from.text()?,
            },
            _ => return None,
        })
    }
}

/// A call in a mailbox.
pub(super) struct Call<'a> {
    pub(super) id: &'a str,
    /// The log time in milliseconds at which the call joined the mailbox.
    time: u64,
    pub(super) invocation: Invocation<'a>,
    pub(super) caller: Caller<'a>,
    /// Whether an operator has moved it. Its dead letter is then no new load, and evicts no other.
    pub(super) is_repaired: bool,
}

impl<'a> Call<'a> {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.invocation.arguments.len() + 160);
        out.bytes(self.id.as_bytes());
        out.number(self.time);
        out.bytes(self.invocation.handler.as_bytes());
        out.bytes(self.invocation.arguments.as_bytes());
        self.caller.write(&mut out);
        out.extend(self.is_repaired.then_some(1));
        out
    }

    pub(super) fn decode(mut from: &'a [u8]) -> Self {
        let mut read = || {
            Some(Self {
                id: from.text()?,
                time: from.number()?,
                invocation: Invocation {
                    handler: from.text()?,
                    arguments: from.text()?,
                },
                caller: Caller::read(&mut from)?,
                is_repaired: from.byte().is_some(),
            })
        };
        read().expect("the call was encoded here")
    }
}

/// The attempts at the oldest call of a mailbox.
#[derive(Debug, Default)]
pub(super) struct Head {
    /// The valid ticket, or 0 during a backoff and while the call is parked.
    ticket: u64,
    failures: u64,
    /// How many of the failures were crashes of a worker.
    crashes: u64,
    /// Why the last attempt has failed.
    pub(super) reason: String,
}

impl Head {
    pub(super) const fn is_stuck(&self) -> bool {
        self.failures > 0
    }

    pub(super) const fn status(&self) -> &'static str {
        if self.crashes >= MAX_CRASHES {
            "parked"
        } else if self.is_stuck() {
            "retrying"
        } else {
            "busy"
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for number in [self.ticket, self.failures, self.crashes] {
            out.number(number);
        }
        out.bytes(self.reason.as_bytes());
        out
    }
}

impl Entities {
    pub(super) fn head(&self, key: &str) -> Option<Head> {
        self.records.read(&Kind::Head.key(key), |from| {
            Some(Head {
                ticket: from.number()?,
                failures: from.number()?,
                crashes: from.number()?,
                reason: from.text()?.into(),
            })
        })
    }

    pub(super) fn oldest_call(&self, key: &str) -> Option<Call<'_>> {
        Some(Call::decode(
            self.records.first(&Kind::Call.key(key))?.value,
        ))
    }

    pub(super) fn state(&self, key: &str) -> &str {
        self.records.get(&Kind::State.key(key)).map_or("", text)
    }

    /// Appends a call to a mailbox, and returns the call's number.
    pub(super) fn enqueue(
        &mut self,
        turn: &Turn<'_>,
        key: &str,
        invocation: Invocation<'_>,
        caller: Caller<'_>,
    ) -> u64 {
        let (number, address) = (self.next_number(), turn.address);
        let call = Call {
            // The epoch keeps ids distinct if a restore from backup takes the numbers back.
            id: &format!(
                "{:x}-{:x}-{}-{number}",
                address.agent, turn.epoch, address.bucket
            ),
            time: turn.now().as_micros() / 1_000,
            invocation,
            caller,
            is_repaired: false,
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
        if self.head(key).is_none() {
            self.issue_ticket(key, Head::default());
        }
    }

    /// Removes the first call whose record's key has a prefix, and returns it encoded.
    pub(super) fn take_call(&mut self, prefix: &[u8]) -> Vec<u8> {
        let (_, encoded) = self.records.pop_first(prefix).expect("the call exists");
        let call = Call::decode(&encoded);
        match call.caller {
            Caller::Timer { record } => self.records.remove(record),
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
        head.ticket = self.next_number();
        self.records
            .put(&Kind::Ready.numbered("", head.ticket), key.as_bytes());
        self.records.put(&Kind::Head.key(key), &head.encode());
    }

    /// Voids the ticket of a key, and returns the attempts so far.
    fn void_ticket(&mut self, key: &str) -> Head {
        let mut head = self.head(key).unwrap_or_default();
        let ticket = core::mem::take(&mut head.ticket);
        self.records.remove(&Kind::Ready.numbered("", ticket));
        head
    }

    pub(crate) fn is_valid(&self, ticket: u64) -> bool {
        self.records
            .get(&Kind::Ready.numbered("", ticket))
            .is_some()
    }

    pub(super) fn holds_ticket(&self, key: &str, ticket: u64) -> bool {
        self.head(key).is_some_and(|head| {
            head.ticket == ticket || self.injected_bug == Some(Bug::StaleResult)
        })
    }

    /// Returns the ticket and the key of each call that may run, oldest first.
    pub(crate) fn tickets(&self) -> impl Iterator<Item = (u64, &str)> {
        self.records
            .starting_at(&[Kind::Ready as u8])
            .take_while(|pair| Kind::Ready.is_kind_of(pair.key))
            .map(|pair| (number_of(pair.key), text(pair.value)))
    }

    /// Returns what a worker needs to run the oldest call of a key: the fields of the message
    /// `task`, from the key on.
    pub(crate) fn task(&self, key: &str) -> Option<String> {
        let Call {
            id,
            time,
            invocation,
            caller,
            ..
        } = self.oldest_call(key)?;
        let Invocation { handler, arguments } = invocation;
        let origin = caller.origin();
        let result = match caller {
            Caller::Client { .. } | Caller::Entity(_) | Caller::Timer { .. } => "\t",
            Caller::Callback { result } => result,
        };
        let (crashes, state) = (self.head(key)?.crashes, self.state(key));
        Some(format!(
            "{key}\t{id}\t{time}\t{crashes}\t{origin}\t{handler}\t{arguments}\t{state}\t{result}"
        ))
    }

    /// Forgets the attempts at a key, and lets its oldest call run, if it has one.
    pub(super) fn start_oldest(&mut self, key: &str) {
        if self.void_ticket(key).is_stuck() {
            self.records.remove(&Kind::Stuck.key(key));
        }
        if self.records.first(&Kind::Call.key(key)).is_some() {
            self.issue_ticket(key, Head::default());
        } else {
            self.records.remove(&Kind::Head.key(key));
        }
    }

    /// Records a failed attempt, and schedules the next one or parks the call.
    pub(super) fn back_off(&mut self, turn: &Turn<'_>, key: &str, is_crash: bool, reason: &str) {
        let mut head = self.void_ticket(key);
        let pause = MIN_BACKOFF
            .times(1 << head.failures.min(16))
            .min(MAX_BACKOFF);
        head.failures += 1;
        head.crashes += u64::from(is_crash);
        head.reason = reason.chars().take(MAX_REASON).collect();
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
