//! What code tells of its indexes beyond their [declaration](crate::find::Declaration).

use crate::fields::Fields;
use crate::limits::MAX_CONTEXT;
use crate::outcome::Failure;
use crate::request::Verb;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// The field of a state that has its version, if that is above 1.
pub const VERSION_FIELD: &str = "$version";

const DESCRIBE: &str = "describe";
const INDEXES: &str = "indexes";
const OUTDATED: &str = "outdated";

/// What an indexed field means to the code that declares it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Description {
    /// The field.
    pub field: String,
    /// The version to which the code upgrades states, or else 1.
    pub version: u64,
    /// JSON that tells clients which values the field has. Servers don't read it.
    pub kind: String,
}

impl Description {
    /// Describes a field.
    #[must_use]
    pub fn new(field: &str, version: u64, kind: &str) -> Self {
        Self {
            field: field.into(),
            version,
            kind: kind.into(),
        }
    }

    /// Parses all remaining fields.
    pub fn parse_all(mut fields: Fields<'_>) -> Result<Vec<Self>, Failure> {
        let mut all = Vec::new();
        while !fields.is_empty() {
            all.push(Self::new(
                fields.name("field")?,
                fields.number_in("version", 1..=u64::MAX)?,
                fields.bounded("a kind", MAX_CONTEXT)?,
            ));
        }
        Ok(all)
    }

    /// Appends descriptions to a message.
    pub fn append<'a>(mut message: String, all: impl IntoIterator<Item = &'a Self>) -> String {
        message.extend(all.into_iter().map(|each| format!("\t{each}")));
        message
    }

    /// Returns the description that follows the fields of a [`Command::Index`](crate::Command).
    #[must_use]
    pub fn in_command(command: &[u8]) -> Option<Self> {
        let rest = command.splitn(5, |byte| *byte == b'\t').nth(4)?;
        Fields::parse(rest).and_then(Self::parse_all).ok()?.pop()
    }
}

impl fmt::Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\t{}\t{}", self.field, self.version, self.kind)
    }
}

/// A request about descriptions, without its tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexRequest<'a> {
    /// Describes the indexes of a supervisor's next declaration.
    Describe(Vec<Description>),
    /// Asks for the descriptions that the shards of this type have.
    Indexes(&'a str),
    /// Asks which types have states below their described version, in the shards whose calls this
    /// server hands out. The result is like that of `types`.
    Outdated,
}

impl<'a> IndexRequest<'a> {
    /// Returns `None` if the message is another one.
    #[must_use]
    pub fn parse(message: &'a [u8]) -> Option<Result<Self, Failure>> {
        let mut fields = Fields::parse(message).ok()?;
        let word = fields.text();
        let _tag = fields.text();
        match word {
            DESCRIBE => Some(Description::parse_all(fields).map(Self::Describe)),
            INDEXES => Some(Ok(Self::Indexes(fields.text()))),
            OUTDATED => Some(Ok(Self::Outdated)),
            _ => None,
        }
    }

    /// Returns the request that this one prepares, and whose role it needs.
    #[must_use]
    pub const fn prepares(&self) -> Verb {
        match self {
            Self::Describe(_) | Self::Outdated => Verb::Declare,
            Self::Indexes(_) => Verb::Find,
        }
    }

    /// Returns the message.
    pub fn encode(&self, tag: impl fmt::Display) -> String {
        match self {
            Self::Describe(all) => Description::append(format!("{DESCRIBE}\t{tag}"), all),
            Self::Indexes(entity_type) => format!("{INDEXES}\t{tag}\t{entity_type}"),
            Self::Outdated => format!("{OUTDATED}\t{tag}"),
        }
    }
}
