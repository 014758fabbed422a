//! Decodes clients' length-prefixed frames. Any word in a frame may be written `LENGTH-BYTES`: its
//! length in decimal, a hyphen, and its raw bytes.

use crate::replica::escape::{HYPHEN, push_word};
use crate::replica::numbers::push_number;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The spare capacity in bytes of a buffer for a decoded frame. Decoding may lengthen a word by one
/// byte, so this much usually avoids a reallocation.
pub const SPARE: usize = 8;

/// Appends `LENGTH-BODY`.
pub fn push_frame(body: &[u8], out: &mut Vec<u8>) {
    push_number(out, body.len() as u64);
    // The hyphen replaces the space after the number.
    out.pop();
    out.push(b'-');
    out.extend_from_slice(body);
}

/// Converts a client's frame to a command line. Each `LENGTH-BYTES` word is re-encoded with
/// [`push_word`]; a literal `-` becomes [`HYPHEN`].
///
/// # Errors
/// What is wrong with the frame, as one line.
pub fn decode(frame: &[u8]) -> Result<Vec<u8>, String> {
    let mut line = Vec::with_capacity(frame.len() + SPARE);
    decode_into(frame, &mut line)?;
    Ok(line)
}

/// Appends the result of [`decode`] to `line`.
///
/// # Errors
/// As [`decode`].
pub fn decode_into(mut frame: &[u8], line: &mut Vec<u8>) -> Result<(), String> {
    loop {
        let digits = frame.iter().take_while(|byte| byte.is_ascii_digit());
        let (length, rest) = frame.split_at(digits.count());
        let length = core::str::from_utf8(length).unwrap_or_default();
        if let Some(rest) = rest.strip_prefix(b"-")
            && !length.is_empty()
        {
            let word = length.parse().ok().and_then(|l| rest.split_at_checked(l));
            let Some((word, after)) = word else {
                let left = rest.len();
                return Err(format!(
                    "a word of {length} bytes, but the frame has only {left} left"
                ));
            };
            match word {
                b"-" => line.extend_from_slice(HYPHEN),
                _ => push_word(word, line),
            }
            frame = after;
        } else {
            let end = frame.iter().position(|byte| *byte == b' ');
            let (word, after) = frame.split_at(end.unwrap_or(frame.len()));
            match core::str::from_utf8(word) {
                Ok(text) if !text.contains('\n') => line.extend_from_slice(word),
                _ => {
                    let word = word[..word.len().min(40)].escape_ascii();
                    return Err(format!("\"{word}\": expected LENGTH-BYTES for such a word"));
                }
            }
            frame = after;
        }
        match frame.split_first() {
            None => return Ok(()),
            Some((b' ', after)) => {
                line.push(b' ');
                frame = after;
            }
            Some(_) => {
                let rest = frame[..frame.len().min(40)].escape_ascii();
                return Err(format!("\"{rest}\" after a word: expected a space"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::escape::last_word;
    use proptest::prelude::*;

    #[test]
    fn words_with_special_bytes_get_their_length() {
        for (frame, read) in [
            (&b"status"[..], &b"status"[..]),
            (b"put 1-a 4-b\n c", b"put a \n4 b\n c"),
            (b"put 1-a 0-", b"put a "),
            (b"cas 1-a - 1--", b"cas a - \n1 -"),
            (b"@5 1 get 2-%\xff", b"@5 1 get \n2 %\xff"),
            (b"scan 0- 1-a", b"scan  a"),
            (
                b"put a 17-seventeen letters",
                b"put a \n17 seventeen letters",
            ),
            (b"", b""),
        ] {
            assert_eq!(decode(frame).as_deref(), Ok(read));
        }
        for (frame, error) in [
            (
                &b"put 1-a 9-b"[..],
                "a word of 9 bytes, but the frame has only 1 left",
            ),
            (b"get 99999999999999999999-a", "a word of 9999"),
            (b"get 1-ab", "\"b\" after a word: expected a space"),
            (b"get a\nb", "\"a\\nb\": expected LENGTH-BYTES"),
            (b"get \xff", "\"\\xff\": expected LENGTH-BYTES"),
        ] {
            let actual = decode(frame).expect_err("it is wrong");
            assert!(actual.starts_with(error), "{actual}");
        }
    }

    proptest! {
        #[test]
        fn any_word_round_trips(word in proptest::collection::vec(any::<u8>(), 0..40)) {
            let frame = [format!("get {}-", word.len()).as_bytes(), &word].concat();
            let line = decode(&frame).expect("it is one");
            let read = line.strip_prefix(b"get ").and_then(last_word);
            prop_assert_eq!(read, Some(word.into()));
        }
    }
}
