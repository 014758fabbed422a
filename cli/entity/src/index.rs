//! The declaration of an index.

use chatroom_entity_protocol::find::Collation;

/// A state field by which clients can find entities, identified by its serialized name.
///
/// Servers read the field from the stored JSON, where it must be null, a boolean, a number or a
/// string. The constructor says how its values are ordered.
#[derive(Clone, Copy, Debug)]
pub struct Index {
    pub(crate) field: &'static str,
    pub(crate) collation: Collation,
}

impl Index {
    /// For booleans, numbers, strings and enums without fields, or an `Option` of those.
    #[must_use]
    pub const fn plain(field: &'static str) -> Self {
        let collation = Collation::Plain;
        Self { field, collation }
    }

    /// For numbers that are written as strings, such as `"12.50"`.
    #[must_use]
    pub const fn decimal(field: &'static str) -> Self {
        let collation = Collation::Decimal;
        Self { field, collation }
    }

    /// For dates in RFC 3339 format, which `jiff`, `chrono` and `time` can write. A `SystemTime`
    /// serializes as an object, and can't be indexed.
    #[must_use]
    pub const fn instant(field: &'static str) -> Self {
        let collation = Collation::Instant;
        Self { field, collation }
    }
}
