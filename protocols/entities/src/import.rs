//! The fields of the request `import`, which gives an entity a state and maps without a call.

use crate::fields::Fields;
use crate::outcome::{Code, Failure};
use core::fmt;

/// All of an entity or, if it is too large for one message, some of its items. The parts of an
/// entity are sent one at a time, and none has an effect until the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part<'a> {
    /// A random number that is the same in all parts of the entity.
    pub id: u64,
    /// How many items the earlier parts had.
    pub earlier: u64,
    /// Whether this part completes the entity.
    pub is_last: bool,
    /// Whether to replace an entity that has a state or items.
    pub overwrites: bool,
    /// The state, or empty for none. Only that of the last part counts.
    pub state: &'a str,
    /// The fields `MAP KEY VALUE` of each item.
    pub items: &'a str,
}

impl<'a> Part<'a> {
    pub(crate) fn parse(mut fields: Fields<'a>) -> Result<Self, Failure> {
        let part = Self {
            id: fields.number("id")?,
            earlier: fields.number("earlier items")?,
            is_last: fields.number_in("last", 0..=1)? == 1,
            overwrites: fields.number_in("overwrite", 0..=1)? == 1,
            state: fields.payload("a state")?,
            items: fields.rest(),
        };
        while !fields.is_empty() {
            fields.name("map")?;
            fields.name("item's key")?;
            fields.payload("an item")?;
        }
        if part.items.is_empty() && (part.state.is_empty() || !part.is_whole()) {
            let reason = "the part has no items: expected some, or a whole entity with a state";
            return Err(Failure::new(Code::Invalid, reason));
        }
        Ok(part)
    }

    /// Returns whether the entity has no other part.
    #[must_use]
    pub const fn is_whole(&self) -> bool {
        self.earlier == 0 && self.is_last
    }

    /// Returns the map, the key and the value of each item.
    pub fn items(&self) -> impl Iterator<Item = [&'a str; 3]> + use<'a> {
        let mut fields = Fields::new(self.items);
        core::iter::from_fn(move || {
            (!fields.is_empty()).then(|| core::array::from_fn(|_| fields.text()))
        })
    }
}

impl fmt::Display for Part<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}\t{}\t{}\t{}\t{}\t{}",
            self.id,
            self.earlier,
            u8::from(self.is_last),
            u8::from(self.overwrites),
            self.state,
            self.items
        )
    }
}

/// What a [`Part`] has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Imported {
    /// The entity had neither a state nor items, and now has those of the import.
    Added,
    /// Its state and items were overwritten.
    Replaced,
    /// It already had the data of this part.
    Unchanged,
    /// It has other data, which was left as it is.
    Differs,
    /// The items are kept for the last part.
    Staged,
}

impl Imported {
    /// Returns the word in a reply.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Added => "added",
            Self::Replaced => "replaced",
            Self::Unchanged => "unchanged",
            Self::Differs => "differs",
            Self::Staged => "staged",
        }
    }

    /// Parses what follows the `ok` of a result.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        let all = [
            Self::Added,
            Self::Replaced,
            Self::Unchanged,
            Self::Differs,
            Self::Staged,
        ];
        all.into_iter().find(|known| known.name() == word)
    }
}
