//! Decides which requests the checker understands. The store accepts more than the generator sends,
//! and a plan that was written by hand must not be judged by a model that misreads it.

use std::collections::BTreeMap;

/// Whether each key is a register, which only `get`, `put`, `cas` and `delete` use. The model of a
/// register knows no other command.
#[derive(Clone, Debug, Default)]
pub(super) struct Scope(BTreeMap<String, bool>);

impl Scope {
    /// Returns whether the checker understands `command` after the earlier ones.
    pub(super) fn admit(&mut self, command: &str) -> bool {
        let words: Vec<_> = command.split(' ').collect();
        let has_model = match words[..] {
            ["get" | "delete", key] | ["put", key, _] | ["cas", key, _, _] => {
                !is_reserved(key) && self.claim(key, true)
            }
            ["cad", key, _] | ["ttl" | "hold", _, key, _] => self.claim(key, false),
            // Any of these words may be a key.
            ["txn" | "commit" | "restore", ref rest @ ..] => {
                rest.iter().all(|word| self.claim(word, false))
            }
            ["stat" | "scan" | "revision" | "watch" | "backup", ..]
            | ["lease" | "renew" | "revoke" | "session" | "service", ..]
            | ["add" | "remove" | "replace", ..]
            | ["wait", _, "subscribe", _] => true,
            _ => false,
        };
        has_model && words.into_iter().all(is_verbatim)
    }

    fn claim(&mut self, key: &str, is_register: bool) -> bool {
        *self.0.entry(key.into()).or_insert(is_register) == is_register
    }
}

/// Returns whether the checks of fencing or of leases give a key a meaning.
fn is_reserved(key: &str) -> bool {
    let lease = key.strip_prefix('h').map(str::parse::<u64>);
    key == "fence" || matches!(lease, Some(Ok(_)))
}

/// Returns whether replies spell a word as the request does, since the checker compares texts.
fn is_verbatim(word: &str) -> bool {
    let stays_escaped = |code: &str| {
        matches!(
            code.as_bytes(),
            [b'0' | b'1', b'0'..=b'9' | b'a'..=b'f', ..] | [b'f', b'f', ..]
        )
    };
    let gets_escaped = |c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER;
    !word.is_empty() && !word.contains(gets_escaped) && word.split('%').skip(1).all(stays_escaped)
}
