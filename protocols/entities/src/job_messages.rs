//! The messages between the owner of a [background task](crate::job) and the type that keeps it.

use crate::fields::Fields;
use crate::job::Policy;
use crate::lineage::Lineage;
use crate::operation::Syntax;
use crate::outcome::{Failure, Outcome};
use crate::words::messages;
use core::fmt;

messages! {
    /// What an owner wants of a background task.
    pub enum Action<'a>: ActionKind {
        /// Runs it. Each [`News`] of it is a reply to this message.
        "start" => Start {
            /// The key of the owner.
            owner: &'a str,
            /// How it is run.
            policy: Policy,
            /// The arguments of its function.
            arguments: &'a str,
            /// What it has inherited.
            lineage: Lineage<'a>,
        },
        /// Stops it.
        "cancel" => Cancel,
        /// Asks whether it is still kept. The only reply is [`News::Lost`].
        "check" => Check,
    }
}

/// A message from the owner of a background task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobRequest<'a> {
    /// The background task's function, which is the key that keeps it.
    pub function: &'a str,
    /// The background task's id.
    pub id: &'a str,
    /// What to do.
    pub action: Action<'a>,
}

impl<'a> JobRequest<'a> {
    /// Returns `None` for a message with another first word.
    #[must_use]
    pub fn parse(message: &'a [u8]) -> Option<Result<Self, Failure>> {
        let word = message.split(|byte| *byte == b'\t').next()?;
        let kind = ActionKind::parse(str::from_utf8(word).ok()?)?;
        Some(Fields::parse(message).and_then(|fields| Self::parse_fields(kind, fields)))
    }

    fn parse_fields(kind: ActionKind, mut fields: Fields<'a>) -> Result<Self, Failure> {
        fields.text();
        let function = fields.name("function")?;
        let id = fields.name("task")?;
        let action = match kind {
            ActionKind::Start => Action::Start {
                owner: fields.name("owner")?,
                policy: Policy::parse(&mut fields)?,
                arguments: fields.payload("arguments")?,
                lineage: Lineage::parse(&mut fields, Syntax::V3)?,
            },
            ActionKind::Cancel => Action::Cancel,
            ActionKind::Check => Action::Check,
        };
        Ok(Self {
            function,
            id,
            action,
        })
    }
}

impl fmt::Display for JobRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\t{}\t{}", self.action.kind(), self.function, self.id)?;
        match self.action {
            Action::Start {
                owner,
                policy,
                arguments,
                lineage,
            } => {
                write!(f, "\t{owner}\t{policy}\t{arguments}")?;
                lineage.write_if_any(f)
            }
            Action::Cancel | Action::Check => Ok(()),
        }
    }
}

messages! {
    /// A message to the owner of a background task.
    pub enum News<'a>: NewsKind {
        /// It has ended, and no attempt runs.
        "ended" => Ended(Outcome<'a>),
        /// An attempt has these events, with tabs between them.
        "events" => Events(&'a str),
        /// An attempt has had no result, and another follows. The text is for people.
        "setback" => Setback(&'a str),
        /// The background task is not kept. Unless its result came earlier, its type has lost it.
        "lost" => Lost,
    }
}

impl<'a> News<'a> {
    /// Returns `None` for any other reply, such as the error for a route that is gone.
    #[must_use]
    pub fn parse(message: &'a [u8]) -> Option<Self> {
        let mut fields = Fields::parse(message).ok()?;
        Some(match NewsKind::parse(fields.text())? {
            NewsKind::Ended => Self::Ended(Outcome::parse(fields.rest()).ok()?),
            NewsKind::Events => Self::Events(fields.rest()),
            NewsKind::Setback => Self::Setback(fields.text()),
            NewsKind::Lost => Self::Lost,
        })
    }
}

impl fmt::Display for News<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.kind().fmt(f)?;
        match self {
            Self::Ended(result) => write!(f, "\t{result}"),
            Self::Events(text) | Self::Setback(text) => write!(f, "\t{text}"),
            Self::Lost => Ok(()),
        }
    }
}
