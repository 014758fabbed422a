//! Finding entities by the fields of their states, and declaring the indexes for that.

use crate::fields::Fields;
use crate::limits::{MAX_CONDITIONS, MAX_CONTEXT, MAX_INDEXES, MAX_PAGE};
use crate::outcome::{Failure, OK};
use crate::read::Direction;
use crate::words::{one_of, words};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

words! {
    /// How the values of a field are ordered. In each, `null` is the lowest.
    pub enum Collation {
        /// Booleans, then numbers by their value, then strings by their UTF-8.
        "plain" => Plain,
        /// Numbers by their value, also if they are written as strings.
        "decimal" => Decimal,
        /// RFC 3339 strings by the instant that they name. One without an offset is in UTC.
        "instant" => Instant,
    }
}

/// The index of one field of a type's states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Index<'a> {
    /// The field.
    pub field: &'a str,
    /// The order of its values.
    pub collation: Collation,
    /// The JSON that counts for a state without the field.
    pub default: &'a str,
}

impl<'a> Index<'a> {
    /// Parses all remaining fields.
    pub fn parse_all(text: &'a str) -> Result<Vec<Self>, Failure> {
        let mut fields = Fields::new(text);
        let mut indexes = Vec::new();
        while !fields.is_empty() {
            let field = fields.name("field")?;
            if indexes.len() == MAX_INDEXES {
                let expected = format!("at most {MAX_INDEXES} indexes");
                return Err(Failure::unexpected("index", field, &expected));
            }
            indexes.push(Self::parse(field, &mut fields)?);
        }
        Ok(indexes)
    }

    /// Reads what follows the `field`.
    pub(crate) fn parse(field: &'a str, fields: &mut Fields<'a>) -> Result<Self, Failure> {
        let word = fields.text();
        let Some(collation) = Collation::parse(word) else {
            let expected = one_of(Collation::ALL.iter().map(|kind| kind.name()));
            return Err(Failure::unexpected("collation", word, &expected));
        };
        Ok(Self {
            field,
            collation,
            default: fields.bounded("an index's default", MAX_CONTEXT)?,
        })
    }
}

impl fmt::Display for Index<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\t{}\t{}", self.field, self.collation, self.default)
    }
}

/// What a supervisor's code declares of one type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declaration<'a> {
    /// The type. The grid need not have it yet.
    pub entity_type: &'a str,
    /// The handlers that only read. Their names have no spaces.
    pub queries: Vec<&'a str>,
    /// Whether its handlers may do I/O. Otherwise they may run in a [`Batch`](crate::Batch).
    pub io: bool,
    /// Its indexes.
    pub indexes: Vec<Index<'a>>,
}

impl<'a> Declaration<'a> {
    pub(crate) fn parse(mut fields: Fields<'a>) -> Result<Self, Failure> {
        Ok(Self {
            entity_type: fields.name("entity type")?,
            queries: fields.text().split_whitespace().collect(),
            io: fields.text() != "0",
            indexes: Index::parse_all(fields.rest())?,
        })
    }
}

impl fmt::Display for Declaration<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let queries = self.queries.join(" ");
        let io = u8::from(self.io);
        write!(f, "{}\t{queries}\t{io}", self.entity_type)?;
        self.indexes
            .iter()
            .try_for_each(|index| write!(f, "\t{index}"))
    }
}

words! {
    /// How a field is compared with a value.
    pub enum Comparison {
        /// It equals this value, or that of another such condition on the same field.
        "eq" => Equal,
        /// It is below the value.
        "lt" => Below,
        /// It is at most the value.
        "le" => AtMost,
        /// It is above the value.
        "gt" => Above,
        /// It is at least the value.
        "ge" => AtLeast,
    }
}

/// A condition on an indexed field. A field that is `null` meets only an equality.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Condition<'a> {
    /// The field.
    pub field: &'a str,
    /// How it is compared.
    pub comparison: Comparison,
    /// With which JSON.
    pub value: &'a str,
}

/// Asks for a page of the keys whose states meet all conditions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Find<'a> {
    /// The indexed field that orders the keys, or empty to order them by themselves.
    pub order: &'a str,
    /// The direction of that order.
    pub direction: Direction,
    /// The most keys to return.
    pub limit: u64,
    /// The [cursor](Found::next) of the previous page, or empty.
    pub after: &'a str,
    /// The conditions.
    pub conditions: Vec<Condition<'a>>,
}

impl<'a> Find<'a> {
    /// Parses the fields after the type.
    pub fn parse(mut fields: Fields<'a>) -> Result<Self, Failure> {
        let mut find = Self {
            order: fields.optional_name("order")?,
            direction: Direction::read(&mut fields)?,
            limit: fields.number_in("limit", 1..=MAX_PAGE)?,
            after: fields.bounded("a cursor", MAX_CONTEXT)?,
            conditions: Vec::new(),
        };
        while !fields.is_empty() {
            let field = fields.name("field")?;
            if find.conditions.len() == MAX_CONDITIONS {
                let expected = format!("at most {MAX_CONDITIONS} conditions");
                return Err(Failure::unexpected("condition on", field, &expected));
            }
            let word = fields.text();
            let Some(comparison) = Comparison::parse(word) else {
                let expected = one_of(Comparison::ALL.iter().map(|kind| kind.name()));
                return Err(Failure::unexpected("comparison", word, &expected));
            };
            find.conditions.push(Condition {
                field,
                comparison,
                value: fields.bounded("a condition's value", MAX_CONTEXT)?,
            });
        }
        Ok(find)
    }

    /// Returns each field that must have an index, once.
    pub fn fields(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let mut fields: BTreeSet<_> = self.conditions.iter().map(|each| each.field).collect();
        fields.extend(Some(self.order).filter(|order| !order.is_empty()));
        fields.into_iter()
    }
}

impl fmt::Display for Find<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            order,
            direction,
            limit,
            after,
            conditions,
        } = self;
        write!(f, "{order}\t{direction}\t{limit}\t{after}")?;
        conditions.iter().try_for_each(|condition| {
            let Condition {
                field,
                comparison,
                value,
            } = condition;
            write!(f, "\t{field}\t{comparison}\t{value}")
        })
    }
}

/// The result of `find`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found<'a> {
    /// The cursor at which the next page begins, or empty after the last page. It is safe in a URL.
    pub next: &'a str,
    /// The keys. A shard limits its work for a page, so even one without keys need not be the last.
    pub keys: Vec<&'a str>,
}

impl<'a> Found<'a> {
    /// Parses the fields after `ok`.
    #[must_use]
    pub fn parse(fields: &'a str) -> Self {
        let mut fields = Fields::new(fields);
        Self {
            next: fields.text(),
            keys: fields.rest().split_terminator('\t').collect(),
        }
    }

    /// Returns the result.
    #[must_use]
    pub fn encode(&self) -> String {
        [&[OK, self.next], &*self.keys].concat().join("\t")
    }
}
