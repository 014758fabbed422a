//! Encodes arbitrary bytes as space-separated words in commands and snapshots.
//!
//! A word has one of two forms. An *escaped* word is text in which `%XX` stands for a byte, as in a
//! URL. A *length-prefixed* word is a newline, the length in decimal, a space, and the raw bytes.
//! Line-based clients understand only escaped words. Escaped text contains no
//! newline, so a newline always starts a length-prefixed word.

use crate::replica::numbers::{number, push_number};
use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;

/// Returns whether `bytes` are ASCII and need no escaping, which is the usual case.
fn is_plain(bytes: &[u8]) -> bool {
    // Without an early exit, the compiler vectorises the loop.
    bytes.iter().fold(true, |plain, &byte| {
        plain & byte.is_ascii_graphic() & (byte != b'%')
    })
}

/// Splits off everything before the first space. Words are short, so a plain loop is faster than a
/// general search.
#[must_use]
pub fn split_word(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b' ')?;
    Some((&bytes[..end], &bytes[end + 1..]))
}

/// A literal hyphen as a length-prefixed word. A bare `-` means "no value" in `cas`.
pub const HYPHEN: &[u8] = b"\n1 -";

/// Words of up to this many bytes get a length prefix only if they would need escaping; longer ones
/// also if they are not ASCII. This keeps every word at most 25 % larger than its escaped form, so
/// that the snapshot of a full store fits into one storage record.
const SHORT: usize = 16;

/// Appends a word either verbatim or length-prefixed, never with `%XX` escapes.
pub fn push_word(word: &[u8], out: &mut Vec<u8>) {
    let is_text = is_plain(word) || word.len() <= SHORT && count_escaped(word) == word.len();
    if !is_text {
        out.push(b'\n');
        push_number(out, word.len() as u64);
    }
    out.extend_from_slice(word);
}

/// Parses a length-prefixed word after its leading newline. Returns the word and the remaining
/// input.
fn split_bytes(mut rest: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = usize::try_from(number(&mut rest)?).ok()?;
    rest.split_at_checked(length)
}

/// Parses a word, and removes it and the space behind it.
pub fn next_word<'a>(bytes: &mut &'a [u8]) -> Option<Cow<'a, [u8]>> {
    // One comparison for each byte of a usual word: the space and the newline are below the `%`.
    let end = bytes.iter().position(|byte| *byte <= b'%')?;
    if let (word, [b' ', rest @ ..]) = bytes.split_at(end) {
        *bytes = rest;
        return Some(word.into());
    }
    next_rare_word(bytes)
}

fn next_rare_word<'a>(bytes: &mut &'a [u8]) -> Option<Cow<'a, [u8]>> {
    let Some(rest) = bytes.strip_prefix(b"\n") else {
        let (word, rest) = split_word(bytes)?;
        *bytes = rest;
        return unescape(word);
    };
    let (word, rest) = split_bytes(rest)?;
    *bytes = rest.strip_prefix(b" ")?;
    Some(word.into())
}

/// Parses the last word, which may contain spaces.
#[must_use]
pub fn last_word(bytes: &[u8]) -> Option<Cow<'_, [u8]>> {
    let Some(rest) = bytes.strip_prefix(b"\n") else {
        return unescape(bytes);
    };
    let (word, rest) = split_bytes(rest)?;
    rest.is_empty().then_some(word.into())
}

/// Converts a command or snapshot to escaped text, which people and line-based clients can read.
#[must_use]
pub fn to_text(bytes: &[u8]) -> Cow<'_, str> {
    let split = |bytes: &'_ [u8]| bytes.iter().position(|byte| *byte == b'\n');
    let mut next = split(bytes);
    let mut text = String::from_utf8_lossy(&bytes[..next.unwrap_or(bytes.len())]);
    let mut rest = bytes;
    while let Some(at) = next {
        let behind = &rest[at + 1..];
        let (word, behind) = split_bytes(behind).unwrap_or((b"\n", behind));
        match word {
            b"-" => text.to_mut().push_str("%2d"),
            _ => escape(word, false, text.to_mut()),
        }
        next = split(behind);
        rest = behind;
        let plain = String::from_utf8_lossy(&rest[..next.unwrap_or(rest.len())]);
        text.to_mut().push_str(&plain);
    }
    text
}

/// Returns the length of a character after escaping, spaces included.
fn escaped_char_len(char: char) -> usize {
    match char {
        '%' | ' ' => 3,
        _ if char.is_control() => 3 * char.len_utf8(),
        _ => char.len_utf8(),
    }
}

/// Returns the length of `bytes` after escaping, spaces included.
#[must_use]
pub fn escaped_len(bytes: &[u8]) -> usize {
    if is_plain(bytes) {
        bytes.len()
    } else {
        count_escaped(bytes)
    }
}

fn count_escaped(bytes: &[u8]) -> usize {
    let mut length = 0;
    let mut rest = bytes;
    while let [first, others @ ..] = rest {
        let width = match first {
            ..0x80 => {
                length += escaped_char_len(char::from(*first));
                rest = others;
                continue;
            }
            0xc2..0xe0 => 2,
            0xe0..0xf0 => 3,
            0xf0..0xf5 => 4,
            _ => 1,
        };
        let char = rest.get(..width).map(core::str::from_utf8);
        if let Some(Ok(char)) = char {
            length += char.chars().map(escaped_char_len).sum::<usize>();
            rest = &rest[width..];
        } else {
            length += 3;
            rest = others;
        }
    }
    length
}

/// Appends `bytes` to a text. Escapes `%`, control characters, invalid UTF-8, and spaces unless
/// `keep_spaces` is set.
pub fn escape(bytes: &[u8], keep_spaces: bool, text: &mut String) {
    if is_plain(bytes)
        && let Ok(plain) = core::str::from_utf8(bytes)
    {
        return text.push_str(plain);
    }
    text.reserve(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            if char == '%' || char.is_control() || char == ' ' && !keep_spaces {
                // All of these characters have one or two bytes.
                let mut bytes = [0; 4];
                char.encode_utf8(&mut bytes)
                    .bytes()
                    .for_each(|byte| hex(byte, text));
            } else {
                text.push(char);
            }
        }
        chunk.invalid().iter().for_each(|byte| hex(*byte, text));
    }
}

/// Appends `%XX`. `core`'s formatter is ten times slower.
fn hex(byte: u8, text: &mut String) {
    let digit = |digit: u8| char::from(b"0123456789abcdef"[usize::from(digit)]);
    text.extend(['%', digit(byte >> 4), digit(byte & 15)]);
}

/// Returns the bytes that a text stands for, or `None` if a `%` is not followed by two hexadecimal
/// digits. `%-` stands for no bytes, because a line loses the spaces at its end.
#[must_use]
pub fn unescape(text: &[u8]) -> Option<Cow<'_, [u8]>> {
    if text.contains(&b'%') {
        replace_escapes(text).map(Cow::Owned)
    } else {
        Some(text.into())
    }
}

fn replace_escapes(text: &[u8]) -> Option<Vec<u8>> {
    if text == b"%-" {
        return Some(Vec::new());
    }
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.iter();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'%' => (digit(rest.next()?)? << 4 | digit(rest.next()?)?) as u8,
            _ => *byte,
        });
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use proptest::prelude::*;

    #[test]
    fn only_special_bytes_are_escaped() {
        let mut text = String::new();
        escape(b"a b%\n\xff\xc3\xa4", false, &mut text);
        assert_eq!(text, "a%20b%25%0a%ff\u{e4}");
        assert_eq!(unescape(b"%2D%2d").as_deref(), Some(&b"--"[..]));
        for wrong in ["%", "a%2", "%+1", "%xy", "%\u{e4}"] {
            assert_eq!(unescape(wrong.as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn word_takes_at_most_a_quarter_more_room_than_as_text() {
        for first in [" ", "\u{e4}"] {
            for more in 0..120 {
                let word = String::from(first) + &"x".repeat(more);
                let mut out = vec![];
                push_word(word.as_bytes(), &mut out);
                let text = escaped_len(word.as_bytes());
                assert!(4 * (out.len() + 1) <= 5 * (text + 1), "{word:?}");
            }
        }
    }

    #[test]
    fn incomplete_words_are_refused() {
        for mut wrong in [&b"\n"[..], b"\n3 ab", b"\n3 abcd", b"\n3", b"\n-1 a", b"%"] {
            assert_eq!(last_word(wrong), None, "{wrong:?}");
            assert_eq!(next_word(&mut wrong), None, "{wrong:?}");
        }
        assert_eq!(to_text(b"a \n9 b \xff"), "a %0a9 b \u{fffd}");
    }

    proptest! {
        #[test]
        fn any_bytes_round_trip(bytes in proptest::collection::vec(any::<u8>(), 0..40), keep_spaces: bool) {
            let mut text = String::new();
            escape(&bytes, keep_spaces, &mut text);
            prop_assert!(keep_spaces || text.len() == escaped_len(&bytes));
            prop_assert!(!text.contains('\n') && (keep_spaces || !text.contains(' ')));
            prop_assert_eq!(unescape(text.as_bytes()), Some(bytes.into()));
        }

        #[test]
        fn text_has_its_escaped_length(text in "[a-z %\u{7f}-\u{100}\u{2000}\u{10000}]{0,30}") {
            let mut escaped = String::new();
            escape(text.as_bytes(), false, &mut escaped);
            prop_assert_eq!(escaped.len(), escaped_len(text.as_bytes()));
        }

        #[test]
        fn words_are_read_as_they_were_written(
            words in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 1..5)
        ) {
            let mut all = vec![];
            let mut text = String::new();
            for word in &words {
                push_word(word, &mut all);
                all.push(b' ');
                escape(word, false, &mut text);
                text.push(' ');
            }
            prop_assert_eq!(&*to_text(&all), &*text);
            for mut rest in [&all[..], text.as_bytes()] {
                for word in &words {
                    let read = next_word(&mut rest);
                    prop_assert_eq!(read.as_deref(), Some(&word[..]));
                }
                prop_assert!(rest.is_empty());
            }
        }
    }
}
