//! Why a call failed.

use chatroom_core::ErrorCode;
use chatroom_tls::rustls;
use std::fmt;
use std::io::{self, ErrorKind};

/// The protocol's fixed token, followed by an id, with which the error for a lost session begins.
const NO_SESSION: &str = "no session ";

/// Translates the sentences of the first release, whose servers send no codes. They no longer
/// change, and this is the only place that reads them.
fn code_of_old_server(sentence: &str) -> ErrorCode {
    if sentence.starts_with("no session") {
        ErrorCode::Expired
    } else if sentence.starts_with("no quorum") || sentence.starts_with("the reply is lost") {
        ErrorCode::Uncertain
    } else {
        ErrorCode::Rejected
    }
}

/// Why a call failed. The call had no effect, unless the code is [`ErrorCode::Uncertain`], or an
/// agent changed its state and then replied with this error.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Error {
    /// The kind of failure, for programs to match on. A timeout is `Unavailable` or `Uncertain`.
    pub code: ErrorCode,
    /// A human-readable description. It may quote a server.
    pub message: String,
}

impl Error {
    pub(crate) fn new(code: ErrorCode, message: impl fmt::Display) -> Self {
        let message = message.to_string();
        Self { code, message }
    }

    /// Parses what follows `error` in a reply. An agent's own reply need not have a code.
    pub(crate) fn parse(text: &str, has_codes: bool) -> Self {
        if !has_codes {
            return Self::new(code_of_old_server(text), text);
        }
        let (code, message) = ErrorCode::split(text).unwrap_or((ErrorCode::Rejected, text));
        Self::new(code, message)
    }

    /// Creates the error for a reply that is not valid for the command that was sent.
    pub(crate) fn unexpected(reply: &[u8]) -> Self {
        let begin = reply[..reply.len().min(40)].escape_ascii();
        let message = format!("unexpected reply \"{begin}\": is this the right kind of server?");
        Self::new(ErrorCode::Invalid, message)
    }

    /// Returns the same error for a call that may have taken effect.
    pub(crate) fn in_doubt(self) -> Self {
        Self::new(ErrorCode::Uncertain, self.message)
    }

    /// Returns whether the servers no longer have this session. A lease expires with the same code.
    pub(crate) fn is_loss_of(&self, session: u64) -> bool {
        self.code == ErrorCode::Expired
            && self.message.starts_with(&format!("{NO_SESSION}{session}"))
    }

    /// Returns whether each server decides on this error by itself, so that another server may have
    /// accepted the same request.
    pub(crate) fn depends_on_server(&self) -> bool {
        matches!(
            self.code,
            ErrorCode::Invalid | ErrorCode::TooLong | ErrorCode::Forbidden
        ) || self.is_low_disk()
    }

    /// Returns whether a server has refused for lack of disk space, without asking the log. The quota
    /// has the same code.
    pub(crate) fn is_low_disk(&self) -> bool {
        self.code == ErrorCode::Full && self.message.contains("low on disk space")
    }

    /// Returns whether the cause may be a server of an earlier release, which lacks the command.
    pub(crate) const fn may_be_unsupported(&self) -> bool {
        matches!(self.code, ErrorCode::Invalid | ErrorCode::Rejected)
    }

    /// Returns whether another attempt may succeed.
    pub(crate) const fn is_transient(&self) -> bool {
        matches!(self.code, ErrorCode::Unavailable | ErrorCode::Uncertain)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        let is_tls = error
            .get_ref()
            .is_some_and(|inner| inner.is::<rustls::Error>());
        if is_tls || error.kind() == ErrorKind::PermissionDenied {
            Self::new(ErrorCode::Forbidden, error)
        } else {
            Self::new(ErrorCode::Unavailable, error)
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code.name(), self.message)
    }
}

impl std::error::Error for Error {}
