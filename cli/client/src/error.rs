//! Why a call failed.

use chatroom_core::{Cause, ErrorCode};
use chatroom_tls::rustls;
use std::fmt;
use std::io::{self, ErrorKind};

/// Servers of 0.1.6 name no causes, so their sentences stand for them. Nothing else in this crate
/// reads an error's text.
const SENTENCES_OF_0_1_6: [(&str, Cause); 3] = [
    ("the query is retried: ", Cause::QueryRetried),
    ("the servers are low on disk space", Cause::LowDisk),
    (": use session to open a new one;", Cause::NoSession),
];

/// Returns the sentence of the reason in an error reply, if the error has this cause.
pub(crate) fn sentence_with(cause: Cause, reason: &str) -> Option<&str> {
    let mut known = SENTENCES_OF_0_1_6.iter();
    let is_implied = known.any(|(words, implied)| *implied == cause && reason.contains(words));
    cause.strip_from(reason).or(is_implied.then_some(reason))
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
    cause: Option<Cause>,
}

impl Error {
    pub(crate) fn new(code: ErrorCode, message: impl fmt::Display) -> Self {
        let message = message.to_string();
        Self {
            code,
            message,
            cause: None,
        }
    }

    /// Parses what follows `error` in a reply. An agent's own reply need not have a code.
    pub(crate) fn parse(text: &str) -> Self {
        let (code, reason) = ErrorCode::split(text).unwrap_or((ErrorCode::Rejected, text));
        let cause = Cause::of(code);
        let sentence = cause.and_then(|cause| sentence_with(cause, reason));
        Self {
            cause: sentence.and(cause),
            ..Self::new(code, sentence.unwrap_or(reason))
        }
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

    /// Returns whether the servers no longer have the request's session.
    pub(crate) fn is_session_lost(&self) -> bool {
        self.cause == Some(Cause::NoSession)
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
        self.cause == Some(Cause::LowDisk)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_code_has_a_cause() {
        for code in ["full", "expired", "rejected", "invalid"] {
            for (cause, owner) in [(Cause::LowDisk, "full"), (Cause::NoSession, "expired")] {
                let reason = cause.append_to("no item named");
                let error = Error::parse(&format!("{code} {reason}"));
                if code == owner {
                    assert_eq!(
                        (&*error.message, error.cause),
                        ("no item named", Some(cause))
                    );
                } else {
                    assert_eq!((error.message, error.cause), (reason, None));
                }
            }
        }
    }
}
