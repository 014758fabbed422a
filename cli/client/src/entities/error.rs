//! Why a request to an entity failed.

use chatroom_entity_protocol as protocol;
use std::{fmt, io};

/// The kind of an [`Error`], for programs to match on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Code {
    /// The handler refused the call on purpose.
    Refused,
    /// The handler raised an exception or exceeded a limit, or an operator skipped the call.
    Failed,
    /// The request or its arguments are wrong.
    Invalid,
    /// There is no such type, or no such handler for clients.
    NotFound,
    /// The request exceeds a size limit.
    TooLong,
    /// The client's certificate or role does not allow the request.
    Forbidden,
    /// Too many calls are waiting, or the entity's shard has reached its quota.
    Full,
    /// No server could take the request in time.
    Unavailable,
    /// The request may have taken effect, or may still do so.
    Uncertain,
    /// The idempotency key was used for a different call, or the entity to repair is not stuck.
    Rejected,
    /// The requested events are not retained.
    Expired,
}

impl Code {
    /// Returns the code's name in the protocol, such as `not-found`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        let code = match self {
            Self::Refused => protocol::Code::Refused,
            Self::Failed => protocol::Code::Failed,
            Self::Invalid => protocol::Code::Invalid,
            Self::NotFound => protocol::Code::NotFound,
            Self::TooLong => protocol::Code::TooLong,
            Self::Forbidden => protocol::Code::Forbidden,
            Self::Full => protocol::Code::Full,
            Self::Unavailable => protocol::Code::Unavailable,
            Self::Uncertain => protocol::Code::Uncertain,
            Self::Rejected => protocol::Code::Rejected,
            Self::Expired => protocol::Code::Expired,
        };
        code.name()
    }

    /// Returns `None` for the codes that end no request.
    pub(super) const fn from_protocol(code: protocol::Code) -> Option<Self> {
        Some(match code {
            protocol::Code::Refused => Self::Refused,
            protocol::Code::Failed => Self::Failed,
            protocol::Code::Invalid => Self::Invalid,
            protocol::Code::NotFound => Self::NotFound,
            protocol::Code::TooLong => Self::TooLong,
            protocol::Code::Forbidden => Self::Forbidden,
            protocol::Code::Full => Self::Full,
            protocol::Code::Unavailable => Self::Unavailable,
            protocol::Code::Uncertain => Self::Uncertain,
            protocol::Code::Rejected => Self::Rejected,
            protocol::Code::Expired => Self::Expired,
            protocol::Code::Pending | protocol::Code::Cancelled | protocol::Code::Timeout => {
                return None;
            }
        })
    }

    /// Returns the code that has this name in the protocol.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        Self::from_protocol(protocol::Code::parse(name)?)
    }
}

/// Why a request failed. The request had no effect, unless the code is [`Code::Uncertain`], or a
/// handler committed and deferred its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Error {
    /// The kind of failure. A timeout is `Unavailable` or `Uncertain`.
    pub code: Code,
    /// A human-readable description. For `Refused`, this is the handler's reason.
    pub message: String,
}

impl Error {
    /// Creates an error.
    pub fn new(code: Code, message: impl fmt::Display) -> Self {
        let message = message.to_string();
        Self { code, message }
    }

    pub(super) fn unexpected(reply: impl AsRef<[u8]>) -> Self {
        crate::Error::unexpected(reply.as_ref()).into()
    }

    /// Returns whether another attempt may succeed.
    pub(super) const fn is_transient(&self) -> bool {
        matches!(self.code, Code::Unavailable | Code::Uncertain)
    }
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        let code = Code::from_name(error.code.name()).unwrap_or(Code::Uncertain);
        Self::new(code, error.message)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        crate::Error::from(error).into()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code.name(), self.message)
    }
}

impl std::error::Error for Error {}
