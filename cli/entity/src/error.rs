//! The errors that a call can end with.

use chatroom_entity_protocol::{Code, Outcome};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt::{self, Display};

/// The result of a handler, which is also what a callback receives.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason a call failed. The call had no effect, unless its handler committed and deferred the
/// reply. A failed task may have taken effect, as may work that was cancelled or timed out.
///
/// `?` turns any standard error into one of the kind [`ErrorKind::Failed`]. To allow that
/// conversion, this type does not implement [`std::error::Error`] itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Error {
    kind: ErrorKind,
    reason: String,
}

/// Lets an enum with callbacks derive its schema. No client sees this one.
#[cfg(feature = "schemars")]
impl schemars::JsonSchema for Error {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Error".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        true.into()
    }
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
    /// The entity cancelled the send or task, or reused its name.
    Cancelled,
    /// A send, or the last attempt of a task, has taken too long.
    Timeout,
}

impl ErrorKind {
    /// Returns the code with which a call ends, unless it is retried.
    pub(crate) const fn code(self) -> Option<Code> {
        match self {
            Self::Refused => Some(Code::Refused),
            Self::Failed => Some(Code::Failed),
            Self::Invalid => Some(Code::Invalid),
            Self::NotFound => Some(Code::NotFound),
            Self::Cancelled => Some(Code::Cancelled),
            Self::Timeout => Some(Code::Timeout),
            Self::Retry => None,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        self.code().map_or("retry", Code::name)
    }

    /// Counts the codes that no callback gets as failures.
    pub(crate) fn from_code(code: Code) -> Self {
        [
            Self::Refused,
            Self::Invalid,
            Self::NotFound,
            Self::Cancelled,
            Self::Timeout,
        ]
        .into_iter()
        .find(|kind| kind.code() == Some(code))
        .unwrap_or(Self::Failed)
    }
}

/// Reads a result of the protocol.
pub(crate) fn from_outcome<T: DeserializeOwned>(
    outcome: Outcome<'_>,
) -> serde_json::Result<Result<T>> {
    match outcome {
        Outcome::Ok(value) => serde_json::from_str(value).map(Ok),
        Outcome::Error(code, reason) => Ok(Err(Error::new(ErrorKind::from_code(code), reason))),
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

    /// Retries the call after a delay that starts at 100 ms and doubles up to 10 s. The caller and
    /// later calls to the same key wait.
    #[must_use]
    pub fn retry(reason: impl Display) -> Self {
        Self::new(ErrorKind::Retry, reason)
    }

    /// Returns the category.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the human-readable explanation.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

impl Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.kind.name(), self.reason)
    }
}

impl<E: std::error::Error> From<E> for Error {
    fn from(error: E) -> Self {
        let causes = std::iter::successors(error.source(), |cause| cause.source());
        Self::failed(causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}")))
    }
}
