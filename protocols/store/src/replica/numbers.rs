//! Numbers in messages, records and snapshots: decimal, each with a space after it.

use alloc::string::String;
use alloc::vec::Vec;

/// The number of decimal digits that always fit into 64 bits.
const SAFE_DIGITS: usize = 19;

/// Parses a number of digits only, and the space after it. Every command is parsed several times on
/// its way, so this makes a single pass.
pub fn number(bytes: &mut &[u8]) -> Option<u64> {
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
        number = if at < SAFE_DIGITS {
            number * 10 + u64::from(digit)
        } else {
            number.checked_mul(10)?.checked_add(digit.into())?
        };
    }
    None
}

/// Parses a field that has only digits.
#[must_use]
pub fn whole_number<T: TryFrom<u64>>(field: &[u8]) -> Option<T> {
    let number = field.iter().try_fold(0_u64, |number, byte| {
        let digit = Some(byte.wrapping_sub(b'0')).filter(|digit| *digit <= 9)?;
        number.checked_mul(10)?.checked_add(digit.into())
    });
    number.filter(|_| !field.is_empty())?.try_into().ok()
}

/// Appends a number and a space.
pub fn push_number(out: &mut Vec<u8>, number: u64) {
    let digit = |place: u64| b'0' + (number / place % 10) as u8;
    // The usual lengths of commands need no loop and no call.
    match number {
        0..10 => out.extend_from_slice(&[digit(1), b' ']),
        10..100 => out.extend_from_slice(&[digit(10), digit(1), b' ']),
        100..1_000 => out.extend_from_slice(&[digit(100), digit(10), digit(1), b' ']),
        _ => {
            let (digits, first) = digits(number);
            out.extend_from_slice(&digits[first..]);
        }
    }
}

/// Appends a number and a space to a text.
pub fn push_number_text(text: &mut String, number: u64) {
    let (digits, first) = digits(number);
    text.extend(digits[first..].iter().copied().map(char::from));
}

/// Formats a number and a space at the end of a buffer, and returns the buffer and the offset of
/// the first digit. `core::fmt` is several times slower, and every command has five numbers.
fn digits(mut number: u64) -> ([u8; 21], usize) {
    let mut digits = [b' '; 21];
    let mut first = digits.len() - 1;
    // Each division depends on the previous one, so take four digits at a time from long numbers
    // such as epochs.
    while number >= 10_000 {
        let part = (number % 10_000) as u16;
        number /= 10_000;
        first -= 4;
        let part = [part / 1_000, part / 100 % 10, part / 10 % 10, part % 10];
        digits[first..][..4].copy_from_slice(&part.map(|digit| b'0' + digit as u8));
    }
    while number > 0 || first == digits.len() - 1 {
        first -= 1;
        digits[first] = b'0' + (number % 10) as u8;
        number /= 10;
    }
    (digits, first)
}

/// Parses a number in a text like [`number`].
pub fn number_text(text: &mut &str) -> Option<u64> {
    let mut rest = text.as_bytes();
    let number = number(&mut rest)?;
    *text = &text[text.len() - rest.len()..];
    Some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_every_length_round_trip() {
        let powers = (0..20).map(|power| 10u64.pow(power));
        for value in powers
            .flat_map(|power| [power - 1, power, power + power / 3])
            .chain([u64::MAX])
        {
            let mut bytes = Vec::new();
            push_number(&mut bytes, value);
            assert_eq!(bytes, alloc::format!("{value} ").as_bytes());
            assert_eq!(number(&mut &bytes[..]), Some(value));
        }
        assert_eq!(number(&mut &b"18446744073709551616 "[..]), None);
    }
}
