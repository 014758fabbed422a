//! Why a server refused a command, for programs.

/// Why a server refused a command, for programs; people read the sentence after it. A client that
/// has sent `codes` receives `error CODE SENTENCE`, every other one `error SENTENCE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorCode {
    /// No such command, or its arguments are wrong. It would be refused again.
    Invalid,
    /// The command or its text is longer than this server, or one of its peers, accepts.
    TooLong,
    /// The client's [role](chatroom_machine::Role) does not allow it.
    Forbidden,
    /// There is no room for what it would add.
    Full,
    /// It has no effect now, but may have one later or on another server.
    Unavailable,
    /// It may have taken effect, or may still do so.
    Uncertain,
    /// It is valid, but does not fit the current state.
    Rejected,
    /// The session, lease or revision that it names is not there any more.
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
