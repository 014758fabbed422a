//! Names, rooms and texts. Each has a restricted form, so that none can be mistaken for another
//! part of a message.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;

/// The maximum length of a name, in characters.
pub const MAX_NAME_LEN: usize = 24;
/// The maximum length of a room's name with its `#`, in characters.
pub const MAX_ROOM_LEN: usize = 33;
/// The maximum length of a text, in bytes.
pub const MAX_TEXT_LEN: usize = 4096;

/// Why an input is not a valid name, room or text, as a sentence for the person who typed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invalid(&'static str);

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl core::error::Error for Invalid {}

/// A person's name: ASCII letters, digits, `_` and `-`, beginning with a letter or `_`.
///
/// Names are compared without regard to case. They are ASCII so that look-alike letters of other
/// alphabets can't imitate a name.
#[derive(Clone, Debug)]
pub struct Name(Box<str>);

impl Name {
    /// # Errors
    /// The name is empty or too long, or has an invalid character.
    pub fn new(name: &str) -> Result<Self, Invalid> {
        let begins = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
        if begins && name.len() <= MAX_NAME_LEN && name.bytes().all(is_word) {
            return Ok(Self(name.into()));
        }
        Err(Invalid(
            "a name is 1 to 24 letters (a-z), digits, _ or -, and begins with a letter or _",
        ))
    }

    /// Returns the name under which broadcasts that are not a person's message are shown.
    pub(crate) fn program() -> Self {
        Self("program".into())
    }

    /// Returns the name as its owner writes it.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn folded(&self) -> impl Iterator<Item = u8> {
        self.0.bytes().map(|byte| byte.to_ascii_lowercase())
    }
}

impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        self.0.eq_ignore_ascii_case(&other.0)
    }
}

impl Eq for Name {}

impl Ord for Name {
    fn cmp(&self, other: &Self) -> Ordering {
        self.folded().cmp(other.folded())
    }
}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A room's name: `#`, then lower-case ASCII letters, digits, `_` and `-`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Room(Box<str>);

impl Room {
    /// Returns the default room. Broadcasts that are not a person's message appear in it.
    #[must_use]
    pub fn lobby() -> Self {
        Self("#lobby".into())
    }

    /// # Errors
    /// The name is too long, lacks the `#` or a character after it, or has an invalid character.
    pub fn new(room: &str) -> Result<Self, Invalid> {
        let word = |byte: u8| is_word(byte) && !byte.is_ascii_uppercase();
        match room.strip_prefix('#') {
            Some(rest)
                if !rest.is_empty() && room.len() <= MAX_ROOM_LEN && rest.bytes().all(word) =>
            {
                Ok(Self(room.into()))
            }
            _ => Err(Invalid(
                "a room is # and 1 to 32 letters (a-z), digits, _ or -",
            )),
        }
    }

    /// Parses a room as people type it: the `#` is optional, and capitals are allowed.
    ///
    /// # Errors
    /// As [`new`](Self::new).
    pub fn typed(room: &str) -> Result<Self, Invalid> {
        let mut name = room.to_ascii_lowercase();
        if !name.starts_with('#') {
            name.insert(0, '#');
        }
        Self::new(&name)
    }

    /// Returns the name with its `#`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Room {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A text that a person says: 1 to [`MAX_TEXT_LEN`] bytes without control characters, and without a
/// space at the end, which a server would drop.
///
/// It may contain anything else, such as characters that change the direction of writing. A program
/// that displays it must keep them from affecting other text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Text(Box<str>);

impl Text {
    /// # Errors
    /// The text is empty or too long, has a control character, or ends in a space.
    pub fn new(text: &str) -> Result<Self, Invalid> {
        let fits = !text.is_empty() && text.len() <= MAX_TEXT_LEN;
        if fits && !text.ends_with(' ') && !text.contains(char::is_control) {
            return Ok(Self(text.into()));
        }
        Err(Invalid(
            "a text is 1 to 4096 bytes, has no control characters and does not end in a blank",
        ))
    }

    /// Splits typed or pasted input into texts: one per line that is not blank, or more if a line
    /// is too long. Tabs become spaces, and other control characters are removed.
    #[must_use]
    pub fn typed(input: &str) -> Vec<Self> {
        let mut texts = Vec::new();
        for line in input.split(['\n', '\r']) {
            let line: String = line
                .chars()
                .map(|c| if c == '\t' { ' ' } else { c })
                .filter(|c| !c.is_control())
                .collect();
            let mut rest = line.as_str();
            while !rest.is_empty() {
                let fits = (0..=rest.len().min(MAX_TEXT_LEN)).rev();
                let end = fits.into_iter().find(|&end| rest.is_char_boundary(end));
                let (now, later) = rest.split_at(end.unwrap_or(0));
                texts.extend(Self::new(now.trim_end_matches(' ')));
                rest = later;
            }
        }
        texts
    }

    /// Returns the text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

const fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-')
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::borrow::ToOwned;
    use alloc::string::ToString;
    use alloc::vec;

    #[test]
    fn only_valid_names_and_rooms_are_accepted() {
        for name in ["ann", "_", "Ann-2", "abcdefghijklmnopqrstuvwx"] {
            assert_eq!(
                Name::new(name).map(|name| name.to_string()),
                Ok(name.to_owned())
            );
        }
        for name in [
            "",
            "2ann",
            "-",
            "a b",
            "a:",
            "zoë",
            "a\u{200b}",
            "abcdefghijklmnopqrstuvwxy",
        ] {
            assert!(Name::new(name).is_err(), "{name:?}");
        }
        assert_eq!(Name::new("Ann"), Name::new("aNN"));
        assert!(Name::new("ann").ok() < Name::new("Bob").ok());
        for room in ["", "#", "lobby", "#Lobby", "##a", "#a b", "#\u{430}"] {
            assert!(Room::new(room).is_err(), "{room:?}");
        }
        assert_eq!(Room::typed("Lobby"), Ok(Room::lobby()));
        assert_eq!(Room::new("#lobby"), Ok(Room::lobby()));
        assert!(Room::typed(&"a".repeat(MAX_ROOM_LEN - 1)).is_ok());
        assert!(Room::typed(&"a".repeat(MAX_ROOM_LEN)).is_err());
    }

    #[test]
    fn typed_input_becomes_valid_texts() {
        let typed = |input: &str| -> Vec<String> {
            Text::typed(input).iter().map(Text::to_string).collect()
        };
        assert_eq!(
            typed("  a\tb \r\n\n\x1b[31mred\u{9b}\n "),
            ["  a b", "[31mred"]
        );
        let long = "é".repeat(MAX_TEXT_LEN / 2 + 1);
        assert_eq!(
            typed(&(long.clone() + "x")),
            vec!["é".repeat(MAX_TEXT_LEN / 2), "éx".into()]
        );
        assert!(Text::new(&long).is_err());
    }
}
