//! Turns a JSON value into a *sort key*: bytes that compare as the value does in a [`Collation`].
//!
//! No sort key is a prefix of another, so whatever follows one does not disturb the order.

use super::json::{self, Number};
use alloc::vec::Vec;
use chatroom_entity_protocol::find::Collation;
use chatroom_entity_protocol::instant;

/// The first byte of a sort key.
#[repr(u8)]
enum Tag {
    Null,
    False,
    True,
    Negative,
    Zero,
    Positive,
    Text,
    Instant,
}

/// The sort key of `null`, which is the lowest.
pub(super) const NULL: [u8; 1] = [Tag::Null as u8];

/// Returns `None` for an array, an object, and a string that the collation can't read.
pub(super) fn sort_key(collation: Collation, value: &str) -> Option<Vec<u8>> {
    let value = value.trim_ascii();
    let Some(text) = json::string(value) else {
        return match value {
            "null" => Some(NULL.into()),
            "false" => Some([Tag::False as u8].into()),
            "true" => Some([Tag::True as u8].into()),
            _ => number(value),
        };
    };
    match collation {
        // UTF-8 never has the highest byte, so all can make way for the terminator.
        Collation::Plain => Some(tagged(Tag::Text, text.bytes().map(|byte| byte + 1))),
        Collation::Decimal => number(&text),
        Collation::Instant => instant(&text),
    }
}

/// Describes the values that have a sort key, for an error.
pub(super) const fn expected(collation: Collation) -> &'static str {
    match collation {
        Collation::Plain => "a JSON string, number, boolean or null",
        Collation::Decimal => "a decimal number, or null",
        Collation::Instant => "a JSON string with an RFC 3339 date, or null",
    }
}

fn tagged(tag: Tag, bytes: impl Iterator<Item = u8>) -> Vec<u8> {
    [tag as u8].into_iter().chain(bytes).chain([0]).collect()
}

/// Returns five bytes that sort as a number of up to 40 bits does.
fn signed(number: i64) -> impl Iterator<Item = u8> {
    (number + (1 << 39)).to_be_bytes().into_iter().skip(3)
}

/// Numbers sort by the place of their first digit, and then by their digits.
fn number(text: &str) -> Option<Vec<u8>> {
    let number = Number::parse(text)?;
    if number.digits.is_empty() {
        return Some([Tag::Zero as u8].into());
    }
    let place = signed(number.power + number.digits.len() as i64);
    let mut key = tagged(Tag::Positive, place.chain(number.digits.bytes()));
    if number.is_negative {
        key.iter_mut().for_each(|byte| *byte = !*byte);
        key[0] = Tag::Negative as u8;
    }
    Some(key)
}

/// Instants sort by their seconds in UTC, and then by the digits of their fraction.
fn instant(text: &str) -> Option<Vec<u8>> {
    let (whole, fraction) = instant::parse(text)?;
    Some(tagged(Tag::Instant, signed(whole).chain(fraction.bytes())))
}

#[cfg(test)]
mod tests {
    use super::{Collation, sort_key};
    use alloc::format;

    /// Checks that each group has equal values, and that the groups ascend.
    fn assert_order(collation: Collation, groups: &[&[&str]]) {
        let numbered = groups.iter().enumerate();
        let all = numbered.flat_map(|(rank, texts)| texts.iter().map(move |text| (rank, text)));
        for (rank, text) in all.clone() {
            for (other_rank, other) in all.clone() {
                let [key, other_key] = [text, other].map(|text| sort_key(collation, text).unwrap());
                assert_eq!(key.cmp(&other_key), rank.cmp(&other_rank), "{text} {other}");
                assert_eq!(key.starts_with(&other_key), rank == other_rank);
            }
        }
    }

    #[test]
    fn plain_values_sort_by_their_kind_and_their_exact_value() {
        let groups: &[&[&str]] = &[
            &["null"],
            &["false"],
            &["true"],
            &["-1e300"],
            &["-10.5"],
            &["-10", "-1e1"],
            &["-0.01"],
            &["0", "-0.0", "0e5"],
            &["1e-300"],
            &["0.5", "5E-1"],
            &["9007199254740992"],
            &["9007199254740993"],
            &[r#""""#],
            &[r#""\u0000""#],
            &[r#""10""#],
            &[r#""9""#],
            &[r#""a""#, r#""\u0061""#],
            &[r#""a\u0000""#],
            &[r#""a\"""#],
            &[r#""\uffff""#],
            &[r#""😀""#, r#""\ud83d\ude00""#],
        ];
        assert_order(Collation::Plain, groups);
    }

    #[test]
    fn decimals_may_be_strings() {
        let groups: &[&[&str]] = &[
            &["null"],
            &[r#""-1""#],
            &[r#""9.90""#, "9.9"],
            &[r#""1E+1""#],
        ];
        assert_order(Collation::Decimal, groups);
    }

    #[test]
    fn instants_sort_across_offsets_and_leap_days() {
        let groups: &[&[&str]] = &[
            &[r#""0000-01-01T00:00:00+23:59""#],
            &[r#""1900-02-28T23:00:00-01:00""#, r#""1900-03-01""#],
            &[r#""2000-02-29T23:00:00-01:00""#, r#""2000-03-01T00:00:00""#],
            &[
                r#""2024-12-31t23:30:00z""#,
                r#""2025-01-01 05:00:00.000+05:30""#,
            ],
            &[r#""2024-12-31T23:30:00.000000001Z""#],
            &[r#""2024-12-31T23:30:00.1Z""#],
            &[r#""9999-12-31T23:59:60-23:59""#],
        ];
        assert_order(Collation::Instant, groups);
    }

    #[test]
    fn other_values_have_no_key() {
        for (collation, value) in [
            (Collation::Plain, "[1]"),
            (Collation::Plain, "ann"),
            (Collation::Plain, r#""a"b""#),
            (Collation::Decimal, r#""NaN""#),
            (Collation::Instant, r#""2023-02-29""#),
            (Collation::Instant, r#""2024-00-01""#),
            (Collation::Instant, r#""2024-01-01T24:00:00Z""#),
            (Collation::Instant, r#""2024-01-01T00:00:00Z1""#),
        ] {
            assert_eq!(sort_key(collation, value), None, "{value}");
        }
    }

    proptest::proptest! {
        #[test]
        fn numbers_sort_as_integers_do(a: i32, b: i32, shifts in [0..9_u32, 0..9]) {
            let key = |number, shift| sort_key(Collation::Plain, &format!("{number}e-{shift}"));
            let scaled = |number, shift| i64::from(number) * 10_i64.pow(9 - shift);
            let expected = scaled(a, shifts[0]).cmp(&scaled(b, shifts[1]));
            assert_eq!(key(a, shifts[0]).cmp(&key(b, shifts[1])), expected);
        }
    }
}
