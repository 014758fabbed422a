//! Reads what users supply: files, with a size limit and in the encodings that editors produce, and
//! values with units.

use chatroom_core::units::{EXPECTED_DURATION, EXPECTED_SIZE, parse_duration, parse_size};
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

/// Reads a file of at most `most` bytes.
///
/// # Errors
/// The file cannot be read, or exceeds the limit. The length of a regular file is checked before it
/// is read.
pub fn read(path: &Path, most: usize) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    if length > most as u64 {
        return Err(too_long(format_args!("{length}"), most));
    }
    read_all(file, most)
}

/// Reads `input` to its end, which must come within `most` bytes.
///
/// # Errors
/// Reading fails, or the input exceeds the limit.
pub fn read_all(input: impl Read, most: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(most as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > most {
        Err(too_long(format_args!("more than {most}"), most))
    } else {
        Ok(bytes)
    }
}

/// Converts UTF-16 and UTF-32, which some Windows programs write, to UTF-8, and removes a byte order
/// mark. Any other input is returned unchanged.
#[must_use]
pub fn utf8(mut bytes: Vec<u8>) -> Vec<u8> {
    // Without a byte order mark, UTF-16 shows in the zero byte of its first ASCII character.
    let (mark, unit): (_, fn([u8; 2]) -> u16) = match bytes[..] {
        [0xef, 0xbb, 0xbf, ..] => {
            bytes.drain(..3);
            return bytes;
        }
        [0xff, 0xfe, 0, 0, ..] => return from_utf32(&bytes[4..], u32::from_le_bytes),
        [0, 0, 0xfe, 0xff, ..] => return from_utf32(&bytes[4..], u32::from_be_bytes),
        [0xff, 0xfe, ..] => (2, u16::from_le_bytes),
        [0xfe, 0xff, ..] => (2, u16::from_be_bytes),
        [1..=255, 0, ..] => (0, u16::from_le_bytes),
        [0, 1..=255, ..] => (0, u16::from_be_bytes),
        _ => return bytes,
    };
    let pairs = bytes[mark..].as_chunks().0.iter().copied();
    let units: Vec<u16> = pairs.map(unit).collect();
    String::from_utf16_lossy(&units).into_bytes()
}

fn from_utf32(bytes: &[u8], unit: fn([u8; 4]) -> u32) -> Vec<u8> {
    let decode = |four: &[u8]| char::from_u32(unit(four.try_into().ok()?));
    let characters = bytes
        .chunks(4)
        .map(|four| decode(four).unwrap_or('\u{fffd}'));
    characters.collect::<String>().into_bytes()
}

/// Converts the contents of a file to text.
///
/// # Errors
/// The contents are neither UTF-8 nor UTF-16. The error names the first invalid line.
pub fn text(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(utf8(bytes)).map_err(|error| {
        let line = error.as_bytes()[..error.utf8_error().valid_up_to()]
            .split(|byte| *byte == b'\n')
            .count();
        let what = format!("line {line} is not text in UTF-8");
        io::Error::new(ErrorKind::InvalidData, what)
    })
}

/// Returns a suffix for an error message that names the line's first non-ASCII character, as in `
/// (the line contains U+201C)`, or an empty string. Such characters often look like ASCII: no-break
/// spaces, typographic quotes, letters of other alphabets.
#[must_use]
pub fn odd_character(line: &str) -> String {
    let odd = line
        .chars()
        .find(|character| !character.is_ascii())
        .map(u32::from);
    odd.map_or_else(String::new, |code| {
        format!(" (the line contains U+{code:04X})")
    })
}

fn too_long(found: std::fmt::Arguments<'_>, most: usize) -> io::Error {
    let what = format!("it has {found} bytes: expected at most {most}");
    io::Error::new(ErrorKind::InvalidData, what)
}

/// Parses a duration, as in `500ms`, `60s`, `10m`, `2h` or `7d`.
///
/// # Errors
/// If the number or its unit is invalid.
pub fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text).ok_or_else(|| EXPECTED_DURATION.into())
}

/// Parses a number of bytes, as in `4096` or `256MiB`.
///
/// # Errors
/// If the number or its unit is invalid.
pub fn size<T: FromStr + TryFrom<usize>>(text: &str) -> Result<T, &'static str> {
    let with_unit = || parse_size(text)?.try_into().ok();
    text.parse().ok().or_else(with_unit).ok_or(EXPECTED_SIZE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_files_are_refused() {
        let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        file.set_len(5).unwrap();
        assert_eq!(read(&path, 5).unwrap(), [0; 5]);
        // A sparse file that would not fit into memory.
        file.set_len(1 << 42).unwrap();
        let error = read(&path, 5).unwrap_err().to_string();
        assert_eq!(error, "it has 4398046511104 bytes: expected at most 5");
        let error = read_all(io::repeat(b'a'), 5).unwrap_err().to_string();
        assert_eq!(error, "it has more than 5 bytes: expected at most 5");
    }

    #[test]
    fn the_first_line_that_is_not_text_is_named() {
        assert_eq!(text(b"caf\xc3\xa9".to_vec()).unwrap(), "café");
        let error = text(b"one\ncaf\xe9\n".to_vec()).unwrap_err().to_string();
        assert_eq!(error, "line 2 is not text in UTF-8");
        assert_eq!(text("\u{feff}one".into()).unwrap(), "one");
        for wide in [
            &b"\xff\xfeo\0\xe9\0"[..],
            b"\xfe\xff\0o\0\xe9",
            b"o\0\xe9\0",
            b"\0o\0\xe9",
            b"\xff\xfe\0\0o\0\0\0\xe9\0\0\0",
            b"\0\0\xfe\xff\0\0\0o\0\0\0\xe9",
        ] {
            assert_eq!(text(wide.to_vec()).unwrap(), "oé");
        }
    }
}
