//! The canonical spelling of a store's key, whose hash selects the key's bucket.
//!
//! `a/b`, `a%2fb` and `a%2Fb` are one key. The canonical spelling is the one that `scan` prints:
//! lowercase `%xx` for `%`, spaces, control characters and invalid UTF-8, and nothing else escaped.
//! It is part of the stored format, and the migration relies on `scan` printing it.

use super::store::{Store, canonical_bucket};
use crate::agent::{Agent, Key};
use crate::keys::bucket_of;
use alloc::vec::Vec;
use chatroom_store::KeyValue;
use chatroom_store::replica::{Request, StateMachine};

/// The old and the new bucket of a command whose key hashes differently once it is spelled
/// canonically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Respelled {
    /// The bucket of the key as it is written, which version 0 of the log's rules uses.
    pub(crate) verbatim: u16,
    pub(crate) canonical: u16,
}

impl Respelled {
    /// Returns the command's two buckets, or `None` if they are equal or it has no single key.
    pub(crate) fn of(command: &[u8]) -> Option<Self> {
        let Key::One(word) = Store::key(command) else {
            return None;
        };
        if word
            .iter()
            .all(|byte| byte.is_ascii_graphic() && *byte != b'%')
        {
            return None;
        }
        let verbatim = bucket_of(word);
        let canonical = canonical_bucket(&decode_key(command, word)?);
        (verbatim != canonical).then_some(Self {
            verbatim,
            canonical,
        })
    }
}

/// Returns the bytes of a command's key, which begins with `word`.
fn decode_key(command: &[u8], word: &[u8]) -> Option<Vec<u8>> {
    // Unlike clients, agents can send a newline, which the store reads as the start of a
    // length-prefixed key.
    if word.contains(&b'\n')
        && let Ok(Request::Read(_, query)) = KeyValue::parse(command, usize::MAX)
    {
        return unescape(query.strip_prefix("get ")?.as_bytes());
    }
    let Some(length) = word.strip_prefix(b"\n") else {
        return unescape(word);
    };
    let length = str::from_utf8(length).ok()?.parse().ok()?;
    let bytes = command.splitn(3, |byte| *byte == b' ').nth(2)?;
    bytes.get(..length).map(Vec::from)
}

fn unescape(word: &[u8]) -> Option<Vec<u8>> {
    let mut key = Vec::with_capacity(word.len());
    let mut rest = word.iter();
    while let Some(&byte) = rest.next() {
        let mut digit = || char::from(*rest.next()?).to_digit(16);
        key.push(if byte == b'%' {
            (digit()? << 4 | digit()?) as u8
        } else {
            byte
        });
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::Alone;
    use alloc::format;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_command_goes_to_the_bucket_of_the_key_that_the_store_sees(
            word in "([ab/é\t\u{85}-]|%[0-9a-fA-F]{2}){1,4}|\n3 [a %\n]{3}"
        ) {
            let mut store = Alone::<Store>::default();
            prop_assert_eq!(store.tell("", &format!("put {word} 1")), ["ok"]);
            let pairs = store.ask("scan").remove(0);
            let expected = bucket_of(pairs.split(' ').nth(4).unwrap().as_bytes());
            let as_written = bucket_of(word.split(' ').next().unwrap().as_bytes());
            for command in ["put K 1", "get K", "cas K 1 2", "cad K 1", "delete K"] {
                let respelled = Respelled::of(command.replace('K', &word).as_bytes());
                prop_assert_eq!(respelled.map_or(as_written, |buckets| buckets.canonical), expected);
            }
            for command in ["put K 1", "get K", "stat K", "ttl 100 K 1", "commit rev K 1 delete K"] {
                prop_assert_eq!(Store::bucket(command.replace('K', &word).as_bytes()), Some(expected));
            }
        }
    }
}
