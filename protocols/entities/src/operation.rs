//! What a client asks of one entity. A [request](crate::Request) carries it to a server, and a
//! [command](crate::Command) into the log.

use crate::fields::{Fields, Invocation};
use crate::job::{Ending, Hold, Lease, Progress};
use crate::limits::MAX_CONTEXT;
use crate::lineage::Lineage;
use crate::outcome::Failure;
use crate::words::messages;
use alloc::string::ToString;
use core::fmt;
use core::num::NonZeroU64;

/// How the commands at a position of a log are parsed. The names are those of the agents' log rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Syntax {
    /// The syntax of version 0.1.0.
    V2,
    /// The syntax of version 0.1.1.
    V3,
}

messages! {
    /// What a client asks of one entity.
    pub enum Operation<'a>: OperationKind {
        /// Calls a handler. The reply is its result.
        "call" => Call(ClientCall<'a>),
        /// Waits for the next [events](crate::reply::Events).
        "events" => Events(Position<'a>),
        /// Asks for a [summary](crate::reply::Summary).
        "show" => Show,
        /// Lists [dead letters](crate::reply::DeadLetter).
        "dead" => Dead {
            /// The number above which the list begins.
            after: u64,
        },
        /// Runs the stuck call again at once.
        "retry" => Retry,
        /// Fails the stuck call.
        "skip" => Skip,
        /// Runs a [batch](crate::reply::Batch) of dead letters again.
        "redrive" => Redrive(Numbers),
        /// Deletes a batch of dead letters.
        "drop" => Drop(Numbers),
        /// Fails a batch of calls in the mailbox.
        "purge" => Purge(Numbers),
        /// Calls a handler with an idempotency key. The reply comes once the call is in its mailbox.
        "submit" => Submit(ClientCall<'a>),
        /// Asks for the result of a call with an idempotency key.
        "result" => Result {
            /// That key.
            id: &'a str,
            /// Whether the reply waits like that of a call, or is `pending` at once.
            waits: bool,
            /// The call's caller, or empty.
            caller: &'a str,
        },
        /// Lists [timers, sends and background tasks](crate::activity::Pending).
        "pending" => Pending {
            /// The cursor after which the list begins, or empty.
            after: &'a str,
        },
        /// Takes or renews leases on background tasks. The reply says which are
        /// [held](crate::job::Held).
        "hold" => Hold(Hold<'a>),
        /// Publishes events of a background task. The reply is that of a `hold` of its lease.
        "emit" => Emit(Lease<'a>, Progress<'a>),
        /// Ends an attempt of a background task.
        "end" => End(Lease<'a>, Ending<'a>),
    }
}

impl OperationKind {
    /// Returns the first syntax that has the operation.
    #[must_use]
    pub(crate) const fn since(self) -> Syntax {
        match self {
            Self::Call | Self::Events | Self::Show | Self::Retry | Self::Skip => Syntax::V2,
            Self::Dead | Self::Redrive | Self::Drop | Self::Purge => Syntax::V3,
            Self::Submit | Self::Result | Self::Pending => Syntax::V3,
            Self::Hold | Self::Emit | Self::End => Syntax::V3,
        }
    }
}

impl<'a> Operation<'a> {
    /// Parses the fields after the key.
    pub(crate) fn parse(
        kind: OperationKind,
        mut fields: Fields<'a>,
        syntax: Syntax,
    ) -> Result<Self, Failure> {
        Ok(match kind {
            OperationKind::Call => Self::Call(ClientCall::parse(fields, syntax)?),
            OperationKind::Events => Self::Events(Position::parse(fields, syntax)?),
            OperationKind::Show => Self::Show,
            OperationKind::Dead => Self::Dead {
                after: fields.number("dead letter")?,
            },
            OperationKind::Retry => Self::Retry,
            OperationKind::Skip => Self::Skip,
            OperationKind::Redrive => Self::Redrive(Numbers::parse(fields)?),
            OperationKind::Drop => Self::Drop(Numbers::parse(fields)?),
            OperationKind::Purge => Self::Purge(Numbers::parse(fields)?),
            OperationKind::Submit => {
                let call = ClientCall::parse(fields, syntax)?;
                if let CallId::Numbered { number, .. } = call.id {
                    return Err(Failure::unexpected("number", &number.to_string(), "0"));
                }
                Self::Submit(call)
            }
            OperationKind::Result => Self::Result {
                id: fields.name("idempotency key")?,
                waits: fields.number_in("wait", 0..=1)? == 1,
                caller: fields.optional_name("caller")?,
            },
            OperationKind::Pending => Self::Pending {
                after: fields.bounded("a cursor", MAX_CONTEXT)?,
            },
            OperationKind::Hold => Self::Hold(Hold::parse(fields)?),
            OperationKind::Emit => Self::Emit(Lease::parse(&mut fields)?, Progress::parse(fields)?),
            OperationKind::End => Self::End(Lease::parse(&mut fields)?, Ending::parse(fields)?),
        })
    }

    /// Writes the fields after the key, each after a tab.
    pub(crate) fn write_fields(&self, out: &mut impl fmt::Write) -> fmt::Result {
        match self {
            Self::Show | Self::Retry | Self::Skip => Ok(()),
            Self::Call(call) | Self::Submit(call) => write!(out, "\t{call}"),
            Self::Result { id, waits, caller } => {
                write!(out, "\t{id}\t{}\t{caller}", u8::from(*waits))
            }
            Self::Pending { after } => write!(out, "\t{after}"),
            Self::Hold(hold) => write!(out, "\t{hold}"),
            Self::Emit(lease, Progress { earlier, events }) => {
                write!(out, "\t{lease}\t{earlier}\t{events}")
            }
            Self::End(lease, ending) => write!(out, "\t{lease}\t{ending}"),
            Self::Events(position) => write!(out, "\t{position}"),
            Self::Dead { after } => write!(out, "\t{after}"),
            Self::Redrive(numbers) | Self::Drop(numbers) | Self::Purge(numbers) => {
                write!(out, "\t{numbers}")
            }
        }
    }
}

/// How servers recognise the retries of a client's call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallId<'a> {
    /// The client numbers its calls.
    Numbered {
        /// A random name that the client has chosen.
        client: &'a str,
        /// The call's number among those of the client.
        number: NonZeroU64,
    },
    /// The application has chosen this idempotency key, which applies to one entity.
    Idempotent(&'a str),
}

/// A client's call of a handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientCall<'a> {
    /// The handler.
    pub invocation: Invocation<'a>,
    /// The same in each retry.
    pub id: CallId<'a>,
    /// The results of the client's calls with lower numbers may be forgotten.
    pub oldest: u64,
    /// An idempotency key applies to one caller.
    pub lineage: Lineage<'a>,
}

impl<'a> ClientCall<'a> {
    fn parse(mut fields: Fields<'a>, syntax: Syntax) -> Result<Self, Failure> {
        let invocation = fields.invocation()?;
        let client = fields.name("client or idempotency key")?;
        let id = match NonZeroU64::new(fields.number("number")?) {
            Some(number) => CallId::Numbered { client, number },
            None => CallId::Idempotent(client),
        };
        Ok(Self {
            invocation,
            id,
            oldest: fields.number("oldest number")?,
            lineage: Lineage::parse(&mut fields, syntax)?,
        })
    }
}

impl fmt::Display for ClientCall<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (client, number) = match self.id {
            CallId::Numbered { client, number } => (client, number.get()),
            CallId::Idempotent(key) => (key, 0),
        };
        write!(
            f,
            "{}\t{client}\t{number}\t{}",
            self.invocation, self.oldest
        )?;
        self.lineage.write_if_any(f)
    }
}

/// The event after which a subscriber continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum After {
    /// The entity's last one. The reply comes at once, with its number.
    Now,
    /// The one with this number. With 0, the subscriber begins at the oldest retained event.
    Event(u64),
}

/// A subscriber's place in the events of an entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position<'a> {
    /// The last event that it has.
    pub after: After,
    /// The name of the history that the number belongs to, or empty to ask for that name. Without
    /// one, the number holds for any history.
    pub history: Option<&'a str>,
}

const NOW: &str = "now";

impl<'a> Position<'a> {
    fn parse(mut fields: Fields<'a>, syntax: Syntax) -> Result<Self, Failure> {
        let named = { fields }.text().split_once('@');
        let mut history = None;
        if let Some((number, name)) = named.filter(|_| syntax >= Syntax::V3) {
            if !name.is_empty() {
                Fields::new(name).name("history")?;
            }
            fields = Fields::new(number);
            history = Some(name);
        }
        let after = match fields.rest() {
            NOW => After::Now,
            _ => After::Event(fields.number("event")?),
        };
        Ok(Self { after, history })
    }
}

impl fmt::Display for Position<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.after {
            After::Now => f.write_str(NOW)?,
            After::Event(number) => write!(f, "{number}")?,
        }
        self.history.map_or(Ok(()), |name| write!(f, "@{name}"))
    }
}

/// A range of numbers of calls or dead letters, with both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Numbers {
    /// The lowest number.
    pub first: u64,
    /// The highest number, or `None` for the newest, which the reply then gives.
    pub last: Option<u64>,
}

impl Numbers {
    fn parse(mut fields: Fields<'_>) -> Result<Self, Failure> {
        let first = fields.number("first number")?;
        let last = if fields.is_empty() {
            None
        } else {
            Some(fields.number("last number")?)
        };
        Ok(Self { first, last })
    }
}

impl fmt::Display for Numbers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.first)?;
        self.last.map_or(Ok(()), |last| write!(f, "\t{last}"))
    }
}
