//! The requests of clients and supervisors. Each has a *tag*, which its reply repeats.

use crate::fields::{Fields, Optional};
use crate::find::{Declaration, Find};
use crate::limits::MAX_WINDOW;
use crate::operation::{Operation, OperationKind, Syntax};
use crate::outcome::Failure;
use crate::words::{one_of, words};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::{self, Write};

/// The command with which a connection switches to the protocol of entities.
pub const GREETING: &str = "@grid entities";
/// A server's answer to the [`GREETING`].
pub const ACCEPTED: &str = "entities";

words! {
    /// Which keys to list, and with what detail.
    pub enum Filter {
        /// The keys with a state, each with that state.
        "all" => All,
        /// The keys with a call in their mailbox, each with its status.
        "busy" => Busy,
        /// The keys that are retrying or parked, each with that status.
        "stuck" => Stuck,
        /// The keys with dead letters, each with their number.
        "dead" => Dead,
    }
}

/// The role that a client's certificate needs for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The request changes no entity.
    Read,
    /// The request calls a handler.
    Write,
    /// The request repairs entities, or runs their calls.
    Admin,
}

/// The first word of a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// The verb of [`Request::Entity`].
    Entity(OperationKind),
    /// The verb of [`Request::Types`].
    Types,
    /// The verb of [`Request::Keys`].
    Keys,
    /// The verb of [`Request::Ping`].
    Ping,
    /// The verb of [`Request::Bye`].
    Bye,
    /// The verb of [`Request::Work`].
    Work,
    /// The verb of [`Request::Find`].
    Find,
    /// The verb of [`Request::Recent`].
    Recent,
    /// The verb of [`Request::Declare`].
    Declare,
    /// The verb of [`Request::Next`].
    Next,
}

impl Verb {
    pub(crate) fn parse(word: &str) -> Result<Self, Failure> {
        let operations = OperationKind::ALL.iter().copied().map(Self::Entity);
        // Errors list the verbs in the order of the specification's table.
        let verbs = operations
            .clone()
            .take(2)
            .chain([Self::Types, Self::Keys])
            .chain(operations.skip(2))
            .chain([Self::Find, Self::Recent, Self::Ping, Self::Bye])
            .chain([Self::Work, Self::Declare, Self::Next]);
        let found = verbs.clone().find(|verb| verb.name() == word);
        found.ok_or_else(|| Failure::unexpected("request", word, &one_of(verbs.map(Self::name))))
    }

    /// Returns the word in messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Entity(operation) => operation.name(),
            Self::Types => "types",
            Self::Keys => "keys",
            Self::Ping => "ping",
            Self::Bye => "bye",
            Self::Work => "work",
            Self::Find => "find",
            Self::Recent => "recent",
            Self::Declare => "declare",
            Self::Next => "next",
        }
    }

    /// Returns the role that the request needs.
    #[must_use]
    pub const fn access(self) -> Access {
        use OperationKind::{Call, Dead, Drop, Events, Purge, Redrive, Retry, Show, Skip};
        use OperationKind::{Emit, End, Hold, Pending, Submit};
        match self {
            Self::Types | Self::Keys | Self::Ping | Self::Bye => Access::Read,
            Self::Entity(Events | Show | Dead | Pending) | Self::Find | Self::Recent => {
                Access::Read
            }
            Self::Entity(Call | Submit | OperationKind::Result) => Access::Write,
            Self::Entity(Hold | Emit | End) | Self::Declare | Self::Next => Access::Admin,
            Self::Entity(Retry | Skip | Redrive | Drop | Purge) | Self::Work => Access::Admin,
        }
    }
}

/// A request without its tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request<'a> {
    /// Concerns one entity, and goes through the log of its shard.
    Entity {
        /// The entity's type.
        entity_type: &'a str,
        /// The entity's key.
        key: &'a str,
        /// What to do.
        operation: Operation<'a>,
    },
    /// Asks for the [names of all types](crate::reply::parse_types).
    Types,
    /// Asks for a [page of keys](crate::reply::parse_keys).
    Keys {
        /// Their type.
        entity_type: &'a str,
        /// Which of them.
        filter: Filter,
        /// The key above which the page begins, or empty for the first page.
        after: &'a str,
    },
    /// Tells a slow call from a server that hangs, and shows that a supervisor lives.
    Ping {
        /// A supervisor's date.
        date: Option<u64>,
    },
    /// Lets servers forget the results of this connection's numbered calls.
    Bye,
    /// Makes the client a supervisor, or changes what it takes.
    Work {
        /// How many tasks it takes at a time.
        window: usize,
        /// The types whose tasks it takes.
        types: Vec<&'a str>,
    },
    /// Asks for a page of [keys whose states match](crate::find::Found).
    Find {
        /// Their type.
        entity_type: &'a str,
        /// Which of them.
        find: Find<'a>,
    },
    /// Asks for the [latest runs](crate::activity::Recent) at this server. Empty fields match all.
    Recent {
        /// Their entity's type.
        entity_type: &'a str,
        /// Their entity's key.
        key: &'a str,
        /// The id of their trace.
        trace: &'a str,
    },
    /// Replaces what a supervisor has declared of a type.
    Declare(Declaration<'a>),
    /// Answers a [`When`](crate::dates::When).
    Next {
        /// Its number.
        question: u64,
        /// The date, unless the supervisor knows none.
        date: Option<u64>,
    },
}

impl<'a> Request<'a> {
    /// Parses the fields after the tag. A type's name is not checked, since the server looks it up.
    pub(crate) fn parse(
        verb: Verb,
        mut fields: Fields<'a>,
        syntax: Syntax,
    ) -> Result<Self, Failure> {
        match verb {
            Verb::Entity(kind) => Ok(Self::Entity {
                entity_type: fields.text(),
                key: fields.name("key")?,
                operation: Operation::parse(kind, fields, syntax)?,
            }),
            Verb::Types => Ok(Self::Types),
            Verb::Keys => Self::parse_keys(fields),
            Verb::Ping => Ok(Self::Ping {
                date: fields.text().parse().ok(),
            }),
            Verb::Find => Ok(Self::Find {
                entity_type: fields.text(),
                find: Find::parse(fields)?,
            }),
            Verb::Recent => Ok(Self::Recent {
                entity_type: fields.text(),
                key: fields.text(),
                trace: fields.text(),
            }),
            Verb::Declare => Declaration::parse(fields).map(Self::Declare),
            Verb::Next => Ok(Self::Next {
                question: fields.number("question")?,
                date: fields.optional_number("date")?,
            }),
            Verb::Bye => Ok(Self::Bye),
            Verb::Work => Self::parse_work(fields),
        }
    }

    fn parse_keys(mut fields: Fields<'a>) -> Result<Self, Failure> {
        let entity_type = fields.text();
        let word = fields.text();
        let Some(filter) = Filter::parse(word) else {
            let expected = one_of(Filter::ALL.iter().map(|filter| filter.name()));
            return Err(Failure::unexpected("filter", word, &expected));
        };
        let after = if fields.is_empty() {
            ""
        } else {
            fields.name("key")?
        };
        Ok(Self::Keys {
            entity_type,
            filter,
            after,
        })
    }

    fn parse_work(mut fields: Fields<'a>) -> Result<Self, Failure> {
        let number = fields.number("window")?;
        let Ok(window @ ..=MAX_WINDOW) = usize::try_from(number) else {
            let expected = format!("at most {MAX_WINDOW}");
            return Err(Failure::unexpected(
                "window",
                &number.to_string(),
                &expected,
            ));
        };
        let mut types = Vec::new();
        while !fields.is_empty() {
            types.push(fields.name("entity type")?);
        }
        Ok(Self::Work { window, types })
    }

    /// Returns the first word.
    #[must_use]
    pub(crate) const fn verb(&self) -> Verb {
        match self {
            Self::Entity { operation, .. } => Verb::Entity(operation.kind()),
            Self::Types => Verb::Types,
            Self::Keys { .. } => Verb::Keys,
            Self::Ping { .. } => Verb::Ping,
            Self::Find { .. } => Verb::Find,
            Self::Recent { .. } => Verb::Recent,
            Self::Declare(_) => Verb::Declare,
            Self::Next { .. } => Verb::Next,
            Self::Bye => Verb::Bye,
            Self::Work { .. } => Verb::Work,
        }
    }

    /// Returns the message.
    pub fn encode(&self, tag: impl fmt::Display) -> String {
        // Most requests then need one allocation.
        let mut out = String::with_capacity(128);
        self.write(&mut out, &tag).expect("writes to memory");
        out
    }

    fn write(&self, out: &mut String, tag: &dyn fmt::Display) -> fmt::Result {
        write!(out, "{}\t{tag}", self.verb().name())?;
        match self {
            Self::Entity {
                entity_type,
                key,
                operation,
            } => {
                write!(out, "\t{entity_type}\t{key}")?;
                operation.write_fields(out)
            }
            Self::Keys {
                entity_type,
                filter,
                after,
            } => {
                let separator = if after.is_empty() { "" } else { "\t" };
                write!(out, "\t{entity_type}\t{filter}{separator}{after}")
            }
            Self::Work { window, types } => write!(out, "\t{window}\t{}", types.join("\t")),
            Self::Find { entity_type, find } => write!(out, "\t{entity_type}\t{find}"),
            Self::Recent {
                entity_type,
                key,
                trace,
            } => write!(out, "\t{entity_type}\t{key}\t{trace}"),
            Self::Declare(declaration) => write!(out, "\t{declaration}"),
            Self::Next { question, date } => write!(out, "\t{question}\t{}", Optional(*date)),
            Self::Ping { date: Some(date) } => write!(out, "\t{date}"),
            Self::Types | Self::Ping { date: None } | Self::Bye => Ok(()),
        }
    }
}
