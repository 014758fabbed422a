//! The request with which a client stops waiting for another.

use crate::fields::Fields;
use core::fmt;

const WORD: &str = "cancel\t";

/// Ends an open query, and does nothing to any other request. A server that does not know this
/// request answers `invalid`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cancel<'a> {
    /// What its own reply repeats.
    pub tag: &'a str,
    /// The tag of the other request.
    pub target: &'a str,
}

impl<'a> Cancel<'a> {
    /// Creates the request.
    #[must_use]
    pub const fn new(tag: &'a str, target: &'a str) -> Self {
        Self { tag, target }
    }

    /// Returns `None` for any other message.
    #[must_use]
    pub fn parse(message: &'a [u8]) -> Option<Self> {
        let mut fields = Fields::parse(message.strip_prefix(WORD.as_bytes())?).ok()?;
        Some(Self::new(fields.name("tag").ok()?, fields.text()))
    }
}

impl fmt::Display for Cancel<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{WORD}{}\t{}", self.tag, self.target)
    }
}
