//! The messages in the log of a shard of entities. The second field of each is the key by which it
//! is routed, unless its server logs it for a bucket of its own choice.

use crate::batch::EarlyRun;
use crate::dates::Plan;
use crate::fields::{Fields, Invocation};
use crate::find::Index;
use crate::lineage::Lineage;
use crate::operation::{ClientCall, Operation, OperationKind, Syntax};
use crate::outcome::Failure;
use crate::report::{Report, ReportKind};
use core::fmt;

const NO_ROOM: &str = "full";
const EARLY: &str = "early";
const FORGET: &str = "forget";
const DATE: &str = "date";
const PLAN: &str = "plan";
const INDEX: &str = "index";
const UNINDEX: &str = "unindex";

/// Identifies one attempt at a call. A report applies only while its ticket is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    /// The history of the call's bucket. Numbers repeat after a state loss or a restore.
    pub epoch: u64,
    /// No other attempt in that history has it.
    pub number: u64,
}

impl Ticket {
    pub(crate) fn parse(fields: &mut Fields<'_>) -> Result<Self, Failure> {
        Ok(Self {
            epoch: fields.number("epoch")?,
            number: fields.number("ticket")?,
        })
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\t{}", self.epoch, self.number)
    }
}

/// What a server logs for a client or a supervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// A client's request.
    Client {
        /// The entity.
        key: &'a str,
        /// What to do.
        operation: Operation<'a>,
    },
    /// A supervisor's report on the oldest call of an entity.
    Report {
        /// The entity.
        key: &'a str,
        /// The attempt.
        ticket: Ticket,
        /// How it has ended.
        report: Report<'a>,
    },
    /// Stands in for a report whose effects the shard has no room for.
    NoRoom {
        /// The entity.
        key: &'a str,
        /// The attempt.
        ticket: Ticket,
        /// What is full, for people.
        reason: &'a str,
    },
    /// Ends the oldest call of an entity, if a handler has run on just what that call would see.
    Early {
        /// The entity.
        key: &'a str,
        /// What the handler has seen and done.
        run: EarlyRun<'a>,
    },
    /// Builds an index in a bucket, in place of another one of the same field.
    Index(Index<'a>),
    /// Drops an index of a bucket.
    Unindex {
        /// The indexed field.
        field: &'a str,
    },
    /// Fires the first timers of a bucket whose dates have come.
    Date {
        /// What the server's supervisors have told it.
        today: u64,
    },
    /// Sets the next date of a schedule.
    Plan {
        /// The entity.
        key: &'a str,
        /// The schedule and its date.
        plan: Plan<'a>,
    },
    /// Drops the results that a bucket keeps for a client, which has said goodbye.
    Forget {
        /// The name under which it has numbered its calls.
        client: &'a str,
    },
}

impl<'a> Command<'a> {
    /// Parses a command as the voters of a log do that have agreed on `syntax`.
    pub fn parse(message: &'a [u8], syntax: Syntax) -> Result<Self, Failure> {
        let mut fields = Fields::parse(message)?;
        let word = fields.text();
        let key = fields.name("key")?;
        if let Some(kind) = OperationKind::parse(word).filter(|kind| kind.since() <= syntax) {
            let operation = Operation::parse(kind, fields, syntax)?;
            return Ok(Self::Client { key, operation });
        }
        if let Some(kind) = ReportKind::parse(word) {
            let ticket = Ticket::parse(&mut fields)?;
            let rest = match kind {
                ReportKind::Done => fields.rest(),
                ReportKind::Again | ReportKind::Crashed => fields.text(),
            };
            return Ok(Self::Report {
                key,
                ticket,
                report: Report::new(kind, rest),
            });
        }
        match word {
            NO_ROOM if syntax >= Syntax::V3 => Ok(Self::NoRoom {
                key,
                ticket: Ticket::parse(&mut fields)?,
                reason: fields.text(),
            }),
            EARLY if syntax >= Syntax::V3 => Ok(Self::Early {
                key,
                run: EarlyRun::parse(fields)?,
            }),
            INDEX if syntax >= Syntax::V3 => Index::parse(key, &mut fields).map(Self::Index),
            UNINDEX if syntax >= Syntax::V3 => Ok(Self::Unindex { field: key }),
            DATE if syntax >= Syntax::V3 => Ok(Self::Date {
                today: Fields::new(key).number("date")?,
            }),
            PLAN if syntax >= Syntax::V3 => Ok(Self::Plan {
                key,
                plan: Plan::parse(fields)?,
            }),
            FORGET if syntax >= Syntax::V3 => Ok(Self::Forget { client: key }),
            _ => Err(Failure::unexpected("request", word, "one for entities")),
        }
    }

    /// Returns the key and the call, if this is a client's `call`.
    #[must_use]
    pub const fn call(self) -> Option<(&'a str, ClientCall<'a>)> {
        if let Self::Client {
            key,
            operation: Operation::Call(call),
        } = self
        {
            return Some((key, call));
        }
        None
    }

    /// Returns the key by which a command or an [`AgentCall`] is routed, without validating it.
    #[must_use]
    pub fn routing_key(message: &[u8]) -> &[u8] {
        let mut fields = message.split(|byte| *byte == b'\t');
        fields.nth(1).unwrap_or_default()
    }
}

impl fmt::Display for Command<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Client { key, operation } => {
                write!(f, "{}\t{key}", operation.kind())?;
                operation.write_fields(f)
            }
            Self::Report {
                key,
                ticket,
                report,
            } => write!(f, "{}\t{key}\t{ticket}\t{}", report.kind(), report.rest()),
            Self::NoRoom {
                key,
                ticket,
                reason,
            } => write!(f, "{NO_ROOM}\t{key}\t{ticket}\t{reason}"),
            Self::Early { key, run } => write!(f, "{EARLY}\t{key}\t{run}"),
            Self::Index(index) => write!(f, "{INDEX}\t{index}"),
            Self::Unindex { field } => write!(f, "{UNINDEX}\t{field}"),
            Self::Date { today } => write!(f, "{DATE}\t{today}"),
            Self::Plan { key, plan } => write!(f, "{PLAN}\t{key}\t{plan}"),
            Self::Forget { client } => write!(f, "{FORGET}\t{client}"),
        }
    }
}

/// The call of an entity by another entity or by an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgentCall<'a> {
    /// The receiver.
    pub key: &'a str,
    /// Its handler.
    pub invocation: Invocation<'a>,
    /// Whether the sender gets the result.
    pub wants_reply: bool,
    /// What it inherits.
    pub lineage: Lineage<'a>,
}

impl<'a> AgentCall<'a> {
    const CALL: &'static str = "call";
    const SEND: &'static str = "send";

    /// Parses a message that has come along a route.
    pub fn parse(message: &'a [u8]) -> Result<Self, Failure> {
        let mut fields = Fields::parse(message)?;
        let wants_reply = match fields.text() {
            Self::CALL => true,
            Self::SEND => false,
            other => {
                let expected = "call or send, a key, a handler and arguments, separated by tabs";
                return Err(Failure::unexpected("message", other, expected));
            }
        };
        Ok(Self {
            key: fields.name("key")?,
            invocation: fields.invocation()?,
            wants_reply,
            // A log may have calls with any further fields, so those are no error.
            lineage: Lineage::parse(&mut fields, Syntax::V3).unwrap_or_default(),
        })
    }
}

impl fmt::Display for AgentCall<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = if self.wants_reply {
            Self::CALL
        } else {
            Self::SEND
        };
        write!(f, "{word}\t{}\t{}", self.key, self.invocation)?;
        self.lineage.write_if_any(f)
    }
}
