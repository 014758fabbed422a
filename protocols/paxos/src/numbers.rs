//! Numbers in messages, records and snapshots: decimal, each with a space after it.

use alloc::string::String;
use alloc::vec::Vec;

/// The number of decimal digits that always fit into 64 bits.
const SAFE_DIGITS: usize = 19;

/// Parses a number of digits only, and the space after it. Every command is parsed several times on
/// its way, so this makes a single pass.
#[inline]
pub(crate) fn number(bytes: &mut &[u8]) -> Option<u64> {
    let mut number: u64 = 0;
    for (at, &byte) in bytes.iter().enumerate() {
        if byte == b' ' && at > 0 {
            *bytes = &bytes[at + 1..];
            return Some(number);
        }
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        number = match at < SAFE_DIGITS {
            true => number * 10 + u64::from(digit),
            false => number.checked_mul(10)?.checked_add(digit.into())?,
        };
    }
    None
}

/// Appends a number and a space.
pub(crate) fn push_number(out: &mut Vec<u8>, number: u64) {
    let (digits, first) = digits(number);
    out.extend_from_slice(&digits[first..]);
}

/// Appends a number and a space to a text.
pub(crate) fn push_number_text(text: &mut String, number: u64) {
    let (digits, first) = digits(number);
    text.extend(digits[first..].iter().copied().map(char::from));
}

/// Returns the digits of a number and a space, and where they begin. `core`'s formatter is several times
/// slower, which is noticeable because every command has five numbers.
fn digits(mut number: u64) -> ([u8; 21], usize) {
    let mut digits = [b' '; 21];
    let mut first = digits.len() - 1;
    while number > 0 || first == digits.len() - 1 {
        first -= 1;
        digits[first] = b'0' + (number % 10) as u8;
        number /= 10;
    }
    (digits, first)
}
