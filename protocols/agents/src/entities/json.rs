//! The little that servers read of JSON: the members of an object, strings and numbers. Workers
//! have written it, so this validates no more than it must.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;

/// Skips white space and `symbol`, if that comes next.
pub(super) fn skip(rest: &mut &str, symbol: char) -> bool {
    let after = rest.trim_ascii_start().strip_prefix(symbol);
    *rest = after.unwrap_or(rest.trim_ascii_start());
    after.is_some()
}

/// Returns the name and the text of each member of an object, as far as it is well formed.
pub(super) fn members(object: &str) -> impl Iterator<Item = (Cow<'_, str>, &str)> {
    let mut rest = object;
    let mut separator = '{';
    core::iter::from_fn(move || {
        if !skip(&mut rest, core::mem::replace(&mut separator, ',')) {
            return None;
        }
        let name = string(take_value(&mut rest)?)?;
        if !skip(&mut rest, ':') {
            return None;
        }
        Some((name, take_value(&mut rest)?))
    })
    .fuse()
}

/// Returns the text of the first member with a name.
pub(super) fn member<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    members(object).find_map(|(other, value)| (other == name).then_some(value))
}

/// Takes the text of a value, up to the punctuation that follows it.
fn take_value<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let mut bytes = rest.bytes().enumerate();
    let mut depth = 0_usize;
    let end = loop {
        match bytes.next()? {
            (at, b',' | b':' | b'}' | b']') if depth == 0 => break at,
            (_, b'{' | b'[') => depth += 1,
            (_, b'}' | b']') => depth -= 1,
            (_, b'"') => {
                while bytes.find(|(_, byte)| matches!(byte, b'"' | b'\\'))?.1 == b'\\' {
                    bytes.next();
                }
            }
            _ => {}
        }
    };
    let value;
    (value, *rest) = rest.split_at(end);
    Some(value.trim_ascii())
}

/// Returns the content of a value that is a string. A lone surrogate becomes U+FFFD.
pub(super) fn string(value: &str) -> Option<Cow<'_, str>> {
    let mut rest = value.strip_prefix('"')?;
    if let Some(plain) = rest.strip_suffix('"')
        && !plain.contains(['"', '\\'])
    {
        return Some(plain.into());
    }
    let units = take_string(&mut rest)?;
    rest.is_empty()
        .then(|| String::from_utf16_lossy(&units).into())
}

/// Takes a string after its first quote, as UTF-16, which is how its escapes spell it.
pub(super) fn take_string(rest: &mut &str) -> Option<Vec<u16>> {
    let mut units = Vec::new();
    loop {
        let (plain, special) = rest.split_at(rest.find(['"', '\\'])?);
        units.extend(plain.encode_utf16());
        if let Some(after) = special.strip_prefix('"') {
            *rest = after;
            return Some(units);
        }
        let (unit, length) = match *special.as_bytes().get(1)? {
            b'u' => (u16::from_str_radix(special.get(2..6)?, 16).ok()?, 6),
            b'b' => (0x8, 2),
            b't' => (0x9, 2),
            b'n' => (0xa, 2),
            b'f' => (0xc, 2),
            b'r' => (0xd, 2),
            symbol @ (b'"' | b'\\' | b'/') => (symbol.into(), 2),
            _ => return None,
        };
        units.push(unit);
        *rest = &special[length..];
    }
}

/// The exact value of a number: `digits` times ten to the `power`.
pub(super) struct Number {
    pub(super) is_negative: bool,
    /// They neither begin nor end with a 0, so zero has none.
    pub(super) digits: String,
    pub(super) power: i64,
}

impl Number {
    pub(super) fn parse(word: &str) -> Option<Self> {
        let (decimal, exponent) = word.split_once(['e', 'E']).unwrap_or((word, "0"));
        let unsigned = decimal.strip_prefix('-');
        let decimal = unsigned.unwrap_or(decimal);
        let (whole, fraction) = decimal.split_once('.').unwrap_or((decimal, ""));
        let digits: String = [whole, fraction].into_iter().collect();
        if whole.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let exponent: i32 = exponent.parse().ok()?;
        let zeros = digits.len() - digits.trim_end_matches('0').len();
        Some(Self {
            is_negative: unsigned.is_some(),
            power: i64::from(exponent) + zeros as i64 - fraction.len() as i64,
            digits: digits.trim_matches('0').into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{member, members};

    #[test]
    fn only_members_of_the_outer_object_are_found() {
        let object = r#" { "a" : {"b":[1,{"c":"}"}]} , "\u0062":"x\",\\" ,"c":-1.5e3}"#;
        assert_eq!(member(object, "a"), Some(r#"{"b":[1,{"c":"}"}]}"#));
        assert_eq!(member(object, "b"), Some(r#""x\",\\""#));
        assert_eq!(member(object, "c"), Some("-1.5e3"));
        for other in ["", "{}", r#"["a",1]"#, r#"{"a":"1}"#, r#"{"b":{"a":1}}"#] {
            assert_eq!(member(other, "a"), None, "{other}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_has_its_members_within_it(text in r#"\{("a":)?[\[\]{}",:\\u0-9a ë]{0,40}"#) {
            assert!(members(&text).map(|(_, value)| value.len()).sum::<usize>() < text.len());
        }
    }
}
