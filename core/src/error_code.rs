//! Machine-readable codes in error replies.

use alloc::string::String;

/// The machine-readable reason why a command failed. A client opts in with the command `codes`, and
/// then receives `error CODE SENTENCE` instead of `error SENTENCE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorCode {
    /// The command is unknown, or its arguments are invalid. Retrying will not help.
    Invalid,
    /// The command or its payload is longer than this server, or one of its peers, accepts.
    TooLong,
    /// The client's [role](chatroom_machine::Role) does not allow the command.
    Forbidden,
    /// The command would exceed a capacity limit.
    Full,
    /// The command had no effect. A retry may succeed later or on another server.
    Unavailable,
    /// The outcome is unknown: the command may have taken effect, or may still do so.
    Uncertain,
    /// The command is well-formed, but not allowed in the current state.
    Rejected,
    /// The command refers to a session, lease or revision that no longer exists.
    Expired,
}

impl ErrorCode {
    /// All codes.
    pub const ALL: &[Self] = &[
        Self::Invalid,
        Self::TooLong,
        Self::Forbidden,
        Self::Full,
        Self::Unavailable,
        Self::Uncertain,
        Self::Rejected,
        Self::Expired,
    ];

    /// Returns the word that clients receive.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Invalid => "invalid",
            Self::TooLong => "too-long",
            Self::Forbidden => "forbidden",
            Self::Full => "full",
            Self::Unavailable => "unavailable",
            Self::Uncertain => "uncertain",
            Self::Rejected => "rejected",
            Self::Expired => "expired",
        }
    }

    /// Splits `CODE SENTENCE`.
    #[must_use]
    pub fn split(text: &str) -> Option<(Self, &str)> {
        let (word, sentence) = text.split_once(' ')?;
        let code = Self::ALL.iter().find(|code| code.name() == word)?;
        Some((*code, sentence))
    }
}

/// Tells apart errors that share a code, where a client must handle them differently. A client that
/// has sent `codes` receives `error CODE SENTENCE [CAUSE]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// With `full`: one server lacks disk space, and has refused without consulting the log. Unlike
    /// a refusal by the quota, this says nothing about earlier attempts.
    LowDisk,
    /// With `expired`: the request's session is gone, rather than a lease or revision that it names.
    NoSession,
    /// With an entity's `pending`: the call is a query, so its attempt has left nothing behind.
    QueryRetried,
}

impl Cause {
    /// Returns the cause that an error with this code may have. With another code, the same words
    /// belong to the sentence, which may be a user's.
    #[must_use]
    pub const fn of(code: ErrorCode) -> Option<Self> {
        match code {
            ErrorCode::Full => Some(Self::LowDisk),
            ErrorCode::Expired => Some(Self::NoSession),
            ErrorCode::Invalid
            | ErrorCode::TooLong
            | ErrorCode::Forbidden
            | ErrorCode::Unavailable
            | ErrorCode::Uncertain
            | ErrorCode::Rejected => None,
        }
    }

    const fn suffix(self) -> &'static str {
        match self {
            Self::LowDisk => " [low-disk]",
            Self::NoSession => " [no-session]",
            Self::QueryRetried => " [query-retried]",
        }
    }

    /// Returns `SENTENCE [CAUSE]`.
    #[must_use]
    pub fn append_to(self, sentence: &str) -> String {
        [sentence, self.suffix()].concat()
    }

    /// Returns the sentence of a reason that ends with this cause.
    #[must_use]
    pub fn strip_from(self, reason: &str) -> Option<&str> {
        reason.strip_suffix(self.suffix())
    }

    /// Returns the sentence of an error's reason, whether or not it has a cause.
    #[must_use]
    pub fn sentence(code: ErrorCode, reason: &str) -> &str {
        let sentence = Self::of(code).and_then(|cause| cause.strip_from(reason));
        sentence.unwrap_or(reason)
    }
}
