//! A hash of a call's arguments that is the same however a client has spelled their JSON: with its
//! fields in any order, any white space and escapes, and `5.0` for `5`.

use super::json::{Number, skip, take_string};
use crate::keys::{hash, mix};
use alloc::vec::Vec;
use chatroom_entity_protocol::limits::MAX_DEPTH;

/// Returns the hash of a JSON value, or that of the text if it is none.
pub(super) fn hash_json(text: &str) -> u64 {
    let mut rest = text;
    value(&mut rest, 0)
        .filter(|_| rest.trim_ascii().is_empty())
        .unwrap_or_else(|| hash(text.as_bytes()))
}

fn value(rest: &mut &str, depth: usize) -> Option<u64> {
    // Deeper values are no valid arguments, and must not exhaust the stack.
    if depth > MAX_DEPTH {
        None
    } else if skip(rest, '{') {
        let fields = items(rest, '}', |rest| {
            let name = value(rest, depth + 1)?;
            if !skip(rest, ':') {
                return None;
            }
            Some(mix(name, value(rest, depth + 1)?))
        })?;
        let sum = fields.into_iter().fold(0, u64::wrapping_add);
        Some(mix('{'.into(), sum))
    } else if skip(rest, '[') {
        let elements = items(rest, ']', |rest| value(rest, depth + 1))?;
        Some(elements.into_iter().fold('['.into(), mix))
    } else if skip(rest, '"') {
        string(rest)
    } else {
        let end = rest.find([',', ']', '}', ' ']).unwrap_or(rest.len());
        let word;
        (word, *rest) = rest.split_at(end);
        match word {
            "true" | "false" | "null" => Some(hash(word.as_bytes())),
            _ => number(word),
        }
    }
}

/// Reads items that are separated by commas, and the symbol `end`.
fn items(
    rest: &mut &str,
    end: char,
    mut item: impl FnMut(&mut &str) -> Option<u64>,
) -> Option<Vec<u64>> {
    let mut hashes = Vec::new();
    while !skip(rest, end) {
        if !hashes.is_empty() && !skip(rest, ',') {
            return None;
        }
        hashes.push(item(rest)?);
    }
    Some(hashes)
}

/// Reads the rest of a string.
fn string(rest: &mut &str) -> Option<u64> {
    let bytes: Vec<_> = take_string(rest)?
        .into_iter()
        .flat_map(u16::to_be_bytes)
        .collect();
    Some(mix('"'.into(), hash(&bytes)))
}

/// Hashes a number as its sign, its significant digits and their power of ten.
fn number(word: &str) -> Option<u64> {
    let number = Number::parse(word)?;
    if number.digits.is_empty() {
        return Some(0);
    }
    let magnitude = mix(hash(number.digits.as_bytes()), number.power.cast_unsigned());
    Some(mix(number.is_negative.into(), magnitude))
}

#[cfg(test)]
mod tests {
    use super::hash_json;

    #[test]
    fn only_the_spelling_does_not_matter() {
        let values: &[&[&str]] = &[
            &[r#"{"a":1,"b":[2,3]}"#, r#" { "b" : [ 2 , 3 ] , "a" : 1 } "#],
            &[r#"{"a":1,"b":[3,2]}"#],
            &[r#"{"b":1,"a":[2,3]}"#],
            &[r#""ë/😀\n""#, r#""\u00EB\/\ud83d\ude00\u000a""#],
            &["50", "50.0", "5e1", "0.5E+02"],
            &["5"],
            &["-5"],
            &[r#""5""#],
            &["0", "-0.0"],
            &["9007199254740992"],
            &["9007199254740993"],
            &["{}"],
            &["[]"],
            &["null"],
            &["{\"a\":"],
            &["5 5"],
        ];
        let numbered = values.iter().enumerate();
        let all = numbered.flat_map(|(value, texts)| texts.iter().map(move |text| (value, text)));
        for (value, text) in all.clone() {
            for (other_value, other) in all.clone() {
                let is_equal = hash_json(text) == hash_json(other);
                assert_eq!(is_equal, value == other_value, "{text} and {other}");
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_has_a_hash(text in r#"[\[\]{}",:\\u0-9eE. ë-]{0,40}"#) {
            let padded = alloc::format!("{}{text}", "[".repeat(100_000));
            assert_ne!(hash_json(&text), hash_json(&padded));
        }
    }
}
