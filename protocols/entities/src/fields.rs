//! Reads and validates the tab-separated fields of a message.

use crate::limits::{MAX_NAME, MAX_PAYLOAD};
use crate::outcome::{Code, Failure, OK, Outcome};
use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;
use core::ops::RangeInclusive;

/// Returns whether a text can be a key, or the name of a route, handler, timer, client or tag.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let is_plain = || text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    (1..=MAX_NAME).contains(&text.len()) && (is_plain() || !text.contains(char::is_control))
}

/// Returns the index of the first tab. Most fields end before `str::find` would have begun to search.
fn find_tab(text: &str) -> Option<usize> {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let mut rest = text.as_bytes();
    while let Some((word, after)) = rest.split_first_chunk() {
        // Tabs become zeros, and the first zero is the first byte that borrows in the subtraction.
        let word = u64::from_le_bytes(*word) ^ u64::from_le_bytes([b'\t'; 8]);
        let borrows = word.wrapping_sub(ONES) & !word & (ONES << 7);
        if borrows != 0 {
            return Some(text.len() - rest.len() + borrows.trailing_zeros() as usize / 8);
        }
        rest = after;
    }
    let at = rest.iter().position(|byte| *byte == b'\t')?;
    Some(text.len() - rest.len() + at)
}

/// A handler's name with its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invocation<'a> {
    /// The handler's name.
    pub handler: &'a str,
    /// A JSON object, with each argument under its name.
    pub arguments: &'a str,
}

impl fmt::Display for Invocation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\t{}", self.handler, self.arguments)
    }
}

/// Writes a value, or an empty field for `None`.
pub(crate) struct Optional<T>(pub(crate) Option<T>);

impl<T: fmt::Display> fmt::Display for Optional<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_ref().map_or(Ok(()), |value| value.fmt(f))
    }
}

/// The unread fields of a message. Fields beyond the end are empty. A method's `what` names the
/// field in its error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fields<'a>(&'a str);

impl<'a> Fields<'a> {
    /// Begins to read a text that is known to be one line.
    #[must_use]
    pub const fn new(message: &'a str) -> Self {
        Self(message)
    }

    /// Begins to read a message, if it is one line of UTF-8.
    pub fn parse(message: &'a [u8]) -> Result<Self, Failure> {
        match str::from_utf8(message) {
            Ok(text) if !message.contains(&b'\n') && !message.contains(&b'\r') => Ok(Self(text)),
            _ => {
                let text = String::from_utf8_lossy(message);
                Err(Failure::unexpected("message", &text, "one line of UTF-8"))
            }
        }
    }

    /// Returns all unread fields as one text.
    #[must_use]
    pub const fn rest(self) -> &'a str {
        self.0
    }

    /// Returns whether nothing is left to read.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Reads any field.
    pub fn text(&mut self) -> &'a str {
        let (field, rest) = match find_tab(self.0) {
            Some(at) => (&self.0[..at], &self.0[at + 1..]),
            None => (self.0, ""),
        };
        self.0 = rest;
        field
    }

    pub(crate) fn bounded(&mut self, what: &str, limit: usize) -> Result<&'a str, Failure> {
        let field = self.text();
        if field.len() > limit {
            return Err(Failure::too_long(what, field.len(), limit));
        }
        Ok(field)
    }

    /// Reads a [name](is_name).
    pub fn name(&mut self, what: &str) -> Result<&'a str, Failure> {
        let name = self.text();
        if !is_name(name) {
            let expected = format!("1 to {MAX_NAME} bytes without control characters");
            return Err(Failure::unexpected(what, name, &expected));
        }
        Ok(name)
    }

    /// Reads a name, or an empty field.
    pub(crate) fn optional_name(&mut self, what: &str) -> Result<&'a str, Failure> {
        match self.text() {
            "" => Ok(""),
            name => Self(name).name(what),
        }
    }

    pub(crate) fn payload(&mut self, what: &str) -> Result<&'a str, Failure> {
        self.bounded(what, MAX_PAYLOAD)
    }

    /// Reads a decimal number.
    pub fn number(&mut self, what: &str) -> Result<u64, Failure> {
        let field = self.text();
        field
            .parse()
            .map_err(|_| Failure::unexpected(what, field, "a number"))
    }

    /// Reads a decimal number, or an empty field.
    pub(crate) fn optional_number(&mut self, what: &str) -> Result<Option<u64>, Failure> {
        match self.text() {
            "" => Ok(None),
            number => Self(number).number(what).map(Some),
        }
    }

    pub(crate) fn number_in(
        &mut self,
        what: &str,
        range: RangeInclusive<u64>,
    ) -> Result<u64, Failure> {
        let number = self.number(what)?;
        let expected = if number < *range.start() {
            format!("at least {}", range.start())
        } else if number > *range.end() {
            format!("at most {}", range.end())
        } else {
            return Ok(number);
        };
        Err(Failure::unexpected(what, &number.to_string(), &expected))
    }

    /// Reads the result of a handler, which has one of [its codes](Code::OF_HANDLERS).
    pub fn outcome(&mut self) -> Result<Outcome<'a>, Failure> {
        let word = self.text();
        let code = Code::parse(word).filter(|code| Code::OF_HANDLERS.contains(code));
        if code.is_none() && word != OK {
            let expected = format!("{OK}, {}", Code::OF_HANDLERS.map(Code::name).join(", "));
            return Err(Failure::unexpected("code", word, &expected));
        }
        let text = self.payload("a result")?;
        Ok(code.map_or(Outcome::Ok(text), |code| Outcome::Error(code, text)))
    }

    /// Reads a handler's name and its arguments.
    pub fn invocation(&mut self) -> Result<Invocation<'a>, Failure> {
        Ok(Invocation {
            handler: self.name("handler")?,
            arguments: self.payload("arguments")?,
        })
    }
}
