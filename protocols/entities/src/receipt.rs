//! The request with which a supervisor learns when a report has left its server's queue.

use crate::fields::Fields;
use crate::task::TaskId;
use core::fmt;

const WORD: &str = "receipt\t";

/// Follows a report, and is answered once that no longer waits for the log. A server that does not
/// know this request answers `invalid` at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt<'a> {
    /// What its reply repeats.
    pub tag: &'a str,
    /// The task of the report.
    pub task: TaskId,
}

impl<'a> Receipt<'a> {
    /// Returns `None` for any other message.
    #[must_use]
    pub fn parse(message: &'a [u8]) -> Option<Self> {
        let mut fields = Fields::parse(message.strip_prefix(WORD.as_bytes())?).ok()?;
        let tag = fields.name("tag").ok()?;
        let task = TaskId::parse(fields.text())?;
        Some(Self { tag, task })
    }
}

impl fmt::Display for Receipt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{WORD}{}\t{}", self.tag, self.task.0)
    }
}
