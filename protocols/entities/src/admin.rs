//! The requests with which an operator cancels work, and erases and imports entities. They need the
//! role `admin`, and a server that does not know them answers `invalid`.

use crate::fields::Fields;
use crate::import::Part;
use crate::outcome::Failure;
use crate::reply::OK;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

const ABORT: &str = "abort";
const ERASE: &str = "erase";
const IMPORT: &str = "import";
const SCRUB: &str = "scrub";

/// What the log of a shard does for an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminCommand<'a> {
    /// Cancels a timer, send or background task.
    Abort {
        /// The entity.
        key: &'a str,
        /// The name of its work.
        name: &'a str,
    },
    /// Removes all of an entity. The result says what is left, and the client repeats the request
    /// until that is empty.
    Erase {
        /// The entity.
        key: &'a str,
    },
    /// Sets the state and the maps of an entity. The result is an
    /// [`Imported`](crate::import::Imported).
    Import {
        /// The entity.
        key: &'a str,
        /// Its data.
        part: Part<'a>,
    },
}

impl<'a> AdminCommand<'a> {
    /// Returns the key of its entity.
    #[must_use]
    pub const fn key(&self) -> &'a str {
        let (Self::Abort { key, .. } | Self::Erase { key } | Self::Import { key, .. }) = *self;
        key
    }

    /// Returns `None` for any other message of a log.
    #[must_use]
    pub fn parse(message: &'a [u8]) -> Option<Self> {
        // Every call passes here, so the first word decides before the rest is read.
        let word = [ABORT, ERASE, IMPORT]
            .into_iter()
            .find(|word| message.starts_with(word.as_bytes()))?;
        let fields = Fields::parse(message[word.len()..].strip_prefix(b"\t")?).ok()?;
        Self::parse_fields(word, fields).ok()
    }

    fn parse_fields(word: &str, mut fields: Fields<'a>) -> Result<Self, Failure> {
        let key = fields.name("key")?;
        match word {
            ERASE => Ok(Self::Erase { key }),
            IMPORT => Part::parse(fields).map(|part| Self::Import { key, part }),
            _ => fields.name("name").map(|name| Self::Abort { key, name }),
        }
    }
}

impl fmt::Display for AdminCommand<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Abort { key, name } => write!(f, "{ABORT}\t{key}\t{name}"),
            Self::Erase { key } => write!(f, "{ERASE}\t{key}"),
            Self::Import { key, part } => write!(f, "{IMPORT}\t{key}\t{part}"),
        }
    }
}

/// An operator's request, without its tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminRequest<'a> {
    /// A command for an entity of this type.
    Entity(&'a str, AdminCommand<'a>),
    /// Has all servers rewrite their files without what was removed so far. The client draws the
    /// number at random, and repeats it to ask for the [`ScrubProgress`].
    Scrub(u64),
}

impl<'a> AdminRequest<'a> {
    /// Returns `None` if the message is another one.
    #[must_use]
    pub fn parse(message: &'a [u8]) -> Option<Result<Self, Failure>> {
        let mut fields = Fields::parse(message).ok()?;
        let word = fields.text();
        let _tag = fields.text();
        match word {
            ABORT | ERASE | IMPORT => {
                let entity_type = fields.text();
                let command = AdminCommand::parse_fields(word, fields);
                Some(command.map(|command| Self::Entity(entity_type, command)))
            }
            SCRUB => Some(fields.number("id").map(Self::Scrub)),
            _ => None,
        }
    }

    /// Returns the first word.
    #[must_use]
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Entity(_, AdminCommand::Abort { .. }) => ABORT,
            Self::Entity(_, AdminCommand::Erase { .. }) => ERASE,
            Self::Entity(_, AdminCommand::Import { .. }) => IMPORT,
            Self::Scrub(_) => SCRUB,
        }
    }

    /// Returns the message.
    pub fn encode(&self, tag: impl fmt::Display) -> String {
        match self {
            Self::Entity(entity_type, command) => {
                command
                    .to_string()
                    .replacen('\t', &format!("\t{tag}\t{entity_type}\t"), 1)
            }
            Self::Scrub(id) => format!("{SCRUB}\t{tag}\t{id}"),
        }
    }
}

/// The servers that have yet to finish an [`AdminRequest::Scrub`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubProgress {
    /// Those that are at it.
    pub working: Vec<u32>,
    /// Those that are down or cut off.
    pub unreachable: Vec<u32>,
    /// Those of `working` that wait for disk space, each with the MiB that it lacks.
    pub short_of_space: Vec<(u32, u64)>,
}

impl ScrubProgress {
    /// Parses what follows the `ok` of a result.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = Fields::new(text);
        let mut list = || -> Option<Vec<u32>> {
            fields
                .text()
                .split_terminator(',')
                .map(|id| id.parse().ok())
                .collect()
        };
        let working = list()?;
        let unreachable = list()?;
        let shortages = fields.text().split_terminator(',').map(|shortage| {
            let (id, missing) = shortage.split_once(':')?;
            Some((id.parse().ok()?, missing.parse().ok()?))
        });
        Some(Self {
            working,
            unreachable,
            short_of_space: shortages.collect::<Option<_>>()?,
        })
    }

    /// Says what the scrub waits for.
    #[must_use]
    pub fn describe(&self) -> String {
        let mut text = format!(
            "the servers {:?} have yet to rewrite their files",
            self.working
        );
        for (id, missing) in &self.short_of_space {
            text += &format!("; server {id} waits for {missing} MiB more free disk space");
        }
        text
    }

    /// Returns the result.
    #[must_use]
    pub fn encode(&self) -> String {
        let list = |ids: &[u32]| ids.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
        let mut result = format!("{OK}\t{}\t{}", list(&self.working), list(&self.unreachable));
        for (index, (id, missing)) in self.short_of_space.iter().enumerate() {
            let separator = if index == 0 { '\t' } else { ',' };
            result += &format!("{separator}{id}:{missing}");
        }
        result
    }
}
