//! How a request or a call ends: with a value, or with a code and a reason.

use crate::words::words;
use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;

/// The first field of a successful result.
pub(crate) const OK: &str = "ok";

words! {
    /// Why a request or a call has no value.
    pub enum Code {
        /// The handler has refused the call on purpose.
        "refused" => Refused,
        /// The handler raised an exception or exceeded a limit, or an operator ended the call.
        "failed" => Failed,
        /// The request or its arguments are wrong.
        "invalid" => Invalid,
        /// There is no such type, or no such handler for clients.
        "not-found" => NotFound,
        /// A field exceeds its size limit.
        "too-long" => TooLong,
        /// The client's role does not allow the request.
        "forbidden" => Forbidden,
        /// The mailbox or the shard has no room.
        "full" => Full,
        /// The request had no effect, and may succeed later or at another server.
        "unavailable" => Unavailable,
        /// The request may have taken effect, or may still do so.
        "uncertain" => Uncertain,
        /// The idempotency key was used for another call, or the entity is not stuck.
        "rejected" => Rejected,
        /// The requested events or result are no longer kept.
        "expired" => Expired,
        /// The call is in its mailbox, and has no result yet.
        "pending" => Pending,
        /// The entity has cancelled its send or background task. Only a callback gets this.
        "cancelled" => Cancelled,
        /// A send or the last attempt of a background task has taken too long. Only a callback gets
        /// this.
        "timeout" => Timeout,
    }
}

impl Code {
    /// The codes with which a handler may end a call. The server's own are not among them, because
    /// they would make a client retry a call whose result is final.
    pub const OF_HANDLERS: [Self; 4] = [Self::Refused, Self::Failed, Self::Invalid, Self::NotFound];
}

/// The result of a call or a request: `ok VALUE`, or `CODE REASON`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome<'a> {
    /// A call's value as JSON, or the [fields of another reply](crate::reply).
    Ok(&'a str),
    /// An error, with a reason for people.
    Error(Code, &'a str),
}

/// An error whose code a later version has added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownCode<'a> {
    /// The word in place of a [`Code`].
    pub code: &'a str,
    /// The reason for people.
    pub reason: &'a str,
}

impl<'a> Outcome<'a> {
    /// Parses a result that a server has sent or stored.
    pub fn parse(result: &'a str) -> Result<Self, UnknownCode<'a>> {
        let (code, text) = result.split_once('\t').unwrap_or((result, ""));
        Self::from_fields(code, text)
    }

    pub(crate) fn from_fields(code: &'a str, text: &'a str) -> Result<Self, UnknownCode<'a>> {
        match Code::parse(code) {
            Some(code) => Ok(Self::Error(code, text)),
            None if code == OK => Ok(Self::Ok(text)),
            None => Err(UnknownCode { code, reason: text }),
        }
    }

    /// Returns `ok` or the code's name, and the value or the reason.
    #[must_use]
    pub const fn fields(self) -> [&'a str; 2] {
        match self {
            Self::Ok(value) => [OK, value],
            Self::Error(code, reason) => [code.name(), reason],
        }
    }

    /// Returns the size of the encoding in bytes.
    #[must_use]
    pub const fn size(self) -> usize {
        let [code, text] = self.fields();
        code.len() + 1 + text.len()
    }

    /// Returns the encoding, like `to_string`, with one allocation.
    #[must_use]
    pub fn encode(self) -> String {
        self.fields().join("\t")
    }
}

impl fmt::Display for Outcome<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [code, text] = self.fields();
        write!(f, "{code}\t{text}")
    }
}

/// Why a message can't be parsed, or a server refuses it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The code for programs.
    pub code: Code,
    /// The reason for people.
    pub reason: String,
}

impl Failure {
    /// Creates a failure.
    pub fn new(code: Code, reason: impl Into<String>) -> Self {
        Self {
            code,
            reason: reason.into(),
        }
    }

    /// Creates an [invalid](Code::Invalid) failure that quotes the beginning of a wrong value.
    #[must_use]
    pub fn unexpected(field: &str, value: &str, expected: &str) -> Self {
        let value: String = value.chars().take(40).collect();
        let reason = format!("{field} {value:?}: expected {expected}");
        Self::new(Code::Invalid, reason)
    }

    pub(crate) fn too_long(what: &str, size: usize, limit: usize) -> Self {
        let reason = format!("{what} of {size} bytes: expected at most {limit}");
        Self::new(Code::TooLong, reason)
    }

    /// Returns the reason without control characters, so that it fits into one field.
    #[must_use]
    pub fn plain_reason(&self) -> String {
        self.reason.replace(char::is_control, " ")
    }

    /// Returns the encoded [`Outcome`].
    #[must_use]
    pub fn to_result(&self) -> String {
        Outcome::Error(self.code, &self.plain_reason()).to_string()
    }
}
