//! Machine-readable codes in error replies.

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
