//! Messages made from the [examples](crate::Agent::MESSAGES) of an agent, for tests and
//! simulations.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// The values for a placeholder in capitals. They are few, so that messages often share a key.
const WORDS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Generates a message from `example` by replacing its [placeholders](crate::Agent::MESSAGES).
/// `choose(n)` must return a random number below `n`. `REPLY` becomes the last word of `reply`.
///
/// Placeholders may also stand between punctuation, as in `{"name":"NAME","amount":1..9}`. Capitals
/// there may be meant literally, as in `{"method":"GET"}`, so they are replaced only half of the
/// time.
pub fn fill(example: &str, mut choose: impl FnMut(u64) -> u64, reply: &str) -> String {
    let words = example.split(' ').map(|word| {
        if word == "REPLY" {
            let last = reply.rsplit(' ').next().unwrap_or_default();
            if last.is_empty() { "-" } else { last }.to_string()
        } else if is_name(word) {
            WORDS[choose(WORDS.len() as u64) as usize].to_string()
        } else {
            fill_within(word, &mut choose, reply)
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Replaces the placeholders within a word.
fn fill_within(mut rest: &str, choose: &mut impl FnMut(u64) -> u64, reply: &str) -> String {
    let mut filled = String::new();
    while let Some(first) = rest.chars().next() {
        // In `row-1..9` the hyphen is not a minus sign.
        if !filled.ends_with(char::is_alphanumeric)
            && let Some((from, after)) = split_number(rest)
            && let Some((to, after)) = after.strip_prefix("..").and_then(split_number)
            && let Ok(span) = u64::try_from(from.abs_diff(to))
        {
            filled += &(from.min(to) + i128::from(choose(span.saturating_add(1)))).to_string();
            rest = after;
            continue;
        }
        let length = rest.find(is_punctuation).unwrap_or(rest.len());
        let (token, after) = rest.split_at(length.max(first.len_utf8()));
        filled += if token == "REPLY" {
            reply
                .rsplit(is_punctuation)
                .find(|word| !word.is_empty())
                .unwrap_or("0")
        } else if is_name(token) {
            WORDS
                .get(choose(2 * WORDS.len() as u64) as usize)
                .unwrap_or(&token)
        } else {
            token
        };
        rest = after;
    }
    filled
}

/// Returns the integer at the start of a text, and what follows it.
fn split_number(text: &str) -> Option<(i128, &str)> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let rest = unsigned.trim_start_matches(|character: char| character.is_ascii_digit());
    Some((text[..text.len() - rest.len()].parse().ok()?, rest))
}

fn is_punctuation(character: char) -> bool {
    !character.is_alphanumeric() && character != '_'
}

fn is_name(word: &str) -> bool {
    word.starts_with(|character: char| character.is_ascii_uppercase())
        && word
            .bytes()
            .all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_between_punctuation_are_replaced() {
        let json = r#"{"to":"NAME","sums":[-5..5, 9..1],"id":REPLY}"#;
        assert_eq!(
            fill(json, |_| 0, r#"{"id":17}"#),
            r#"{"to":"a","sums":[-5, 1],"id":17}"#
        );
        assert_eq!(
            fill(json, |limit| limit - 1, ""),
            r#"{"to":"NAME","sums":[5, 9],"id":0}"#
        );
        assert_eq!(fill("seat-1..9 to=NAME", |_| 1, ""), "seat-2 to=b");
        let literal = "café… ../1.. userID  A_B 1.5";
        assert_eq!(fill(literal, |_| 0, ""), literal);
    }

    #[test]
    fn words_in_capitals_are_replaced() {
        let highest = |limit| limit - 1;
        assert_eq!(fill("lock NAME 1..2000", highest, ""), "lock e 2000");
        assert_eq!(fill("unlock NAME REPLY", |_| 0, "token 17"), "unlock a 17");
        assert_eq!(fill("say it Now REPLY", |_| 0, ""), "say it Now -");
    }
}
