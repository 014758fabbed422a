//! Why a call has no result.

use serde::{Deserialize, Serialize};
use std::fmt::{self, Display};

/// The result of a handler, which is also what a callback receives.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call failed. It had no effect, unless its handler committed and deferred its reply.
///
/// `?` turns any standard error into one of the kind [`ErrorKind::Failed`]. To allow that
/// conversion, this type does not implement [`std::error::Error`] itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Error {
    kind: ErrorKind,
    reason: String,
}

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The handler refused the call on purpose.
    Refused,
    /// The handler panicked, met an unexpected error or exceeded a limit, or an operator skipped
    /// the call.
    Failed,
    /// The arguments are wrong.
    Invalid,
    /// There is no such type or handler.
    NotFound,
    /// The call can't run now and will be retried. Callers never receive this kind.
    Retry,
}

impl ErrorKind {
    pub(crate) fn code(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Failed => "failed",
            Self::Invalid => "invalid",
            Self::NotFound => "not-found",
            Self::Retry => "retry",
        }
    }

    /// Counts the codes that a newer server may add as failures.
    pub(crate) fn from_code(code: &str) -> Self {
        [Self::Refused, Self::Invalid, Self::NotFound]
            .into_iter()
            .find(|kind| kind.code() == code)
            .unwrap_or(Self::Failed)
    }
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, reason: impl Display) -> Self {
        let reason = reason.to_string();
        Self { kind, reason }
    }

    /// Refuses the call on purpose. The caller gets the reason, and nothing is logged.
    #[must_use]
    pub fn refused(reason: impl Display) -> Self {
        Self::new(ErrorKind::Refused, reason)
    }

    /// Fails the call because of something unexpected. The caller gets the reason, the worker logs
    /// it, and `chatroom test` counts it as a bug.
    #[must_use]
    pub fn failed(reason: impl Display) -> Self {
        Self::new(ErrorKind::Failed, reason)
    }

    /// Runs the call again after a pause that doubles from 100 ms to 10 s. The caller and the
    /// key's later calls wait.
    #[must_use]
    pub fn retry(reason: impl Display) -> Self {
        Self::new(ErrorKind::Retry, reason)
    }

    /// Returns the category.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the explanation for people.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

impl Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.kind.code(), self.reason)
    }
}

impl<E: std::error::Error> From<E> for Error {
    fn from(error: E) -> Self {
        let causes = std::iter::successors(error.source(), |cause| cause.source());
        Self::failed(causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}")))
    }
}
