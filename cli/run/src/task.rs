//! A task: one attempt to run a call of an entity.

/// Identifies one connection to a server. Ids are never reused.
pub(crate) type ConnectionId = u64;

/// Splits a message after its first field.
pub(crate) fn first_field(message: &str) -> (&str, &str) {
    message.split_once('\t').unwrap_or((message, ""))
}

#[derive(Debug)]
pub(crate) struct Task {
    /// Where the answer goes. `None` once that connection has closed.
    pub(crate) connection: Option<ConnectionId>,
    /// The server's number for this task. Workers get another, because the numbers of different
    /// connections may be equal.
    pub(crate) number: u64,
    /// The fields after the number: `TYPE KEY ID TIME CRASHES ORIGIN HANDLER …`.
    pub(crate) fields: Box<str>,
    /// How often the call has been reported as `crashed`.
    pub(crate) crashes: u32,
}

impl Task {
    /// Parses the fields that follow the word `task`.
    pub(crate) fn parse(connection: ConnectionId, message: &str) -> Option<Self> {
        let (number, fields) = first_field(message);
        Some(Self {
            connection: Some(connection),
            number: number.parse().ok()?,
            crashes: fields.split('\t').nth(4)?.parse().ok()?,
            fields: fields.into(),
        })
    }

    /// Returns the entity's type, its key, and the handler.
    pub(crate) fn names(&self) -> [&str; 3] {
        [0, 1, 6].map(|index| self.fields.split('\t').nth(index).unwrap_or_default())
    }
}
