//! Queries over the entities of a type, and their paginated results.

use super::request::name;
use super::{Code, Error};
use chatroom_entity_protocol::find as protocol;
use chatroom_entity_protocol::read::Direction;

/// How an indexed field is compared with a value. A field that is `null` matches only `Equal`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Comparison {
    /// The field equals the value. If a field has several `Equal` conditions, any of them may
    /// match.
    Equal,
    /// The field is less than the value.
    Below,
    /// The field is less than or equal to the value.
    AtMost,
    /// The field is greater than the value.
    Above,
    /// The field is greater than or equal to the value.
    AtLeast,
}

/// A query for [`Entities::find`](super::Entities::find).
///
/// ```
/// use chatroom_client::entities::{Comparison, Find};
///
/// let find = Find::new().filter("owner", Comparison::Equal, r#""ann""#);
/// let newest = find.order_by("placed").descending().limit(50);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Find {
    conditions: Vec<(String, protocol::Comparison, String)>,
    order: String,
    direction: Direction,
    limit: usize,
    after: String,
}

impl Default for Find {
    fn default() -> Self {
        Self::new()
    }
}

impl Find {
    /// Creates a query for the first 100 keys, sorted by key.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            conditions: Vec::new(),
            order: String::new(),
            direction: Direction::Ascending,
            limit: 100,
            after: String::new(),
        }
    }

    /// Adds a condition on an indexed field. `json` must not contain tabs or line breaks.
    #[must_use]
    pub fn filter(mut self, field: &str, comparison: Comparison, json: &str) -> Self {
        let comparison = match comparison {
            Comparison::Equal => protocol::Comparison::Equal,
            Comparison::Below => protocol::Comparison::Below,
            Comparison::AtMost => protocol::Comparison::AtMost,
            Comparison::Above => protocol::Comparison::Above,
            Comparison::AtLeast => protocol::Comparison::AtLeast,
        };
        self.conditions
            .push((field.into(), comparison, json.into()));
        self
    }

    /// Orders the keys by an indexed field.
    #[must_use]
    pub fn order_by(mut self, field: &str) -> Self {
        self.order = field.into();
        self
    }

    /// Sorts in descending order.
    #[must_use]
    pub const fn descending(mut self) -> Self {
        self.direction = Direction::Descending;
        self
    }

    /// Sets the maximum number of keys per page, from 1 to 1,000.
    #[must_use]
    pub const fn limit(mut self, limit: usize) -> Self {
        self.limit = limit;
        self
    }

    /// Continues from a [`Page::next`] cursor that the same query returned.
    #[must_use]
    pub fn after(mut self, cursor: &str) -> Self {
        self.after = cursor.into();
        self
    }

    /// Checks that no field can spill into the next. The server checks the rest.
    pub(super) fn check(&self) -> Result<(), Error> {
        for (field, _, json) in &self.conditions {
            name("field", field)?;
            one_field("value", json)?;
        }
        one_field("order", &self.order)?;
        one_field("cursor", &self.after)
    }

    pub(super) fn borrow(&self) -> protocol::Find<'_> {
        let conditions = self.conditions.iter();
        let conditions = conditions.map(|(field, comparison, value)| protocol::Condition {
            field,
            comparison: *comparison,
            value,
        });
        protocol::Find {
            order: &self.order,
            direction: self.direction,
            limit: self.limit as u64,
            after: &self.after,
            conditions: conditions.collect(),
        }
    }
}

pub(super) fn one_field(what: &str, text: &str) -> Result<(), Error> {
    if text.contains(['\t', '\n', '\r']) {
        let begin: String = text.chars().take(40).collect();
        let message = format!("{what} {begin:?}: expected no tabs and line breaks");
        return Err(Error::new(Code::Invalid, message));
    }
    Ok(())
}

/// One page of matching keys. Pages do not form a snapshot: an entity that changes between two
/// requests may appear on both pages, or on neither.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// The keys. Servers limit the work that they do per page, so even an empty page may be
    /// followed by more.
    pub keys: Vec<String>,
    /// The cursor for [`Find::after`], unless this is the last page.
    pub next: Option<String>,
}

/// Parses the reply to `find`.
#[must_use]
pub fn parse_found(reply: &str) -> Page {
    let protocol::Found { next, keys } = protocol::Found::parse(reply);
    Page {
        keys: keys.into_iter().map(String::from).collect(),
        next: (!next.is_empty()).then(|| next.into()),
    }
}
