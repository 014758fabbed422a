//! Parses and encodes transactions and the lease, revision and restore commands, both as clients
//! send them and as the log stores them.
//!
//! `Rules::V0` and `Rules::V1` are the old and the new version of what the store's commands do.

use super::leases::TTL_RANGE;
use crate::replica::escape::{last_word, next_word, push_word, split_word, to_text};
use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

/// The prefix of this module's commands in the log. Stored logs contain it.
pub(super) const MARK: &[u8] = b"\n1 \xff ";
/// [`MARK`] in a command that was converted to escaped text.
const TEXT_MARK: &[u8] = b"%ff ";
/// The maximum number of steps of a transaction.
pub(super) const MAX_STEPS: usize = 128;
/// The valid lease ids, timer ids and revisions. The bound keeps the counters from overflowing.
pub(super) const NUMBERS: RangeInclusive<u64> = 0..=1 << 62;

pub(super) type Words<'a> = Vec<Cow<'a, [u8]>>;

#[derive(Debug)]
pub(super) enum Update<'a> {
    Transaction(Transaction<'a>),
    /// Grants a lease with this TTL in milliseconds.
    Lease(u64),
    Renew(u64),
    Revoke(u64),
    /// Expires the lease with this timer id, unless it was renewed. Only servers send this command.
    Expire(u64),
    Revision,
    /// The query `stat`, which a server sends through the log so that the store switches to
    /// `Rules::V1`, under which keys have revisions.
    Stat(&'a [u8]),
    BeginRestoration,
    /// A step of the restore from backup that has this id.
    Restore(u64, Restore<'a>),
}

#[derive(Debug)]
pub(super) enum Restore<'a> {
    /// Leases to recreate, each as its id and its TTL in milliseconds.
    Leases(Vec<(u64, u64)>),
    Pairs(Transaction<'a>),
    /// Completes the restore. Holds the expected number of keys, and the number from which
    /// revisions and lease ids continue.
    End(u64, u64),
}

#[derive(Debug, Default)]
pub(super) struct Transaction<'a> {
    /// Keys, and what must hold for each.
    pub(super) conditions: Vec<(&'a [u8], Condition<'a>)>,
    /// The writes to make if all conditions hold. No key occurs twice.
    pub(super) writes: Vec<Write<'a>>,
    /// Whether the command is `commit` rather than `txn`.
    pub(super) returns_revision: bool,
}

#[derive(Debug)]
pub(super) enum Condition<'a> {
    /// `None` stands for an absent key.
    Value(Option<&'a [u8]>),
    /// The revision of the key's last write; 0 for an absent key.
    Revision(u64),
}

#[derive(Debug)]
pub(super) struct Write<'a> {
    pub(super) key: &'a [u8],
    /// `None` deletes the key.
    pub(super) value: Option<&'a [u8]>,
    pub(super) lifetime: Lifetime,
}

/// How long a key lasts unless it is written again.
#[derive(Clone, Copy, Debug)]
pub(super) enum Lifetime {
    Unlimited,
    Lease(u64),
    Millis(u64),
}

impl Transaction<'_> {
    /// Returns the key that all steps name, unless they name several, or a lease, which other keys
    /// may share.
    pub(super) fn only_key(&self) -> Option<&[u8]> {
        let read = self.conditions.iter().map(|(key, _)| *key);
        let mut keys = read.chain(self.writes.iter().map(|write| write.key));
        let has_lease = self
            .writes
            .iter()
            .any(|write| matches!(write.lifetime, Lifetime::Lease(_)));
        keys.next()
            .filter(|first| !has_lease && keys.all(|key| key == *first))
    }
}

/// The words of a command that are not parsed yet.
struct Rest<'a>(&'a [Cow<'a, [u8]>]);

/// Returns the beginning of a word, for an error.
fn echo(word: &[u8]) -> String {
    format!("{:?}", to_text(word).chars().take(40).collect::<String>())
}

impl<'a> Rest<'a> {
    fn word(&mut self, expected: &str) -> Result<&'a [u8], String> {
        let word = self.0.split_off_first();
        Ok(word.ok_or_else(|| format!("expected {expected} at its end"))?)
    }

    fn key(&mut self) -> Result<&'a [u8], String> {
        match self.word("a key")? {
            [] => Err("an empty word: expected a key".into()),
            key => Ok(key),
        }
    }

    fn number(&mut self, name: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
        let word = self.word(name)?;
        let number = to_text(word).parse().ok();
        number
            .filter(|number| range.contains(number))
            .ok_or_else(|| {
                let (least, most) = range.into_inner();
                if most >= *NUMBERS.end() {
                    format!("{}: expected {name}", echo(word))
                } else {
                    format!("{}: expected {name} from {least} to {most}", echo(word))
                }
            })
    }

    fn lease(&mut self) -> Result<u64, String> {
        self.number("the number of a lease", NUMBERS)
    }

    fn ttl(&mut self) -> Result<u64, String> {
        self.number("milliseconds", TTL_RANGE)
    }

    fn condition(&mut self, step: &[u8]) -> Result<Condition<'a>, String> {
        Ok(match step {
            b"is" => Condition::Value(Some(self.word("a value")?)),
            b"rev" => Condition::Revision(self.number("a revision", 0..=u64::MAX)?),
            _ => Condition::Value(None),
        })
    }

    fn write(&mut self, step: &[u8]) -> Result<Write<'a>, String> {
        Ok(Write {
            lifetime: match step {
                b"hold" => Lifetime::Lease(self.lease()?),
                b"ttl" => Lifetime::Millis(self.ttl()?),
                _ => Lifetime::Unlimited,
            },
            key: self.key()?,
            value: (step != b"delete")
                .then(|| self.word("a value"))
                .transpose()?,
        })
    }

    fn transaction(&mut self) -> Result<Transaction<'a>, String> {
        const STEP: &str = "is K V, rev K REVISION or absent K, and after these put K V, ttl MS K V, \
                            hold LEASE K V or delete K";
        let mut all = Transaction::default();
        for _ in 0..MAX_STEPS {
            match self.word(STEP)? {
                step @ (b"is" | b"rev" | b"absent") if all.writes.is_empty() => {
                    all.conditions.push((self.key()?, self.condition(step)?));
                }
                step @ (b"put" | b"ttl" | b"hold" | b"delete") => {
                    let write = self.write(step)?;
                    if all.writes.iter().any(|earlier| earlier.key == write.key) {
                        return Err(format!(
                            "{} is written twice: expected once",
                            echo(write.key)
                        ));
                    }
                    all.writes.push(write);
                }
                step => return Err(format!("{}: expected {STEP}", echo(step))),
            }
            if self.0.is_empty() {
                return Ok(all);
            }
        }
        Err(format!("too many steps: expected at most {MAX_STEPS}"))
    }

    fn restore(&mut self) -> Result<Update<'a>, String> {
        const STEP: &str = "leases, pairs or end";
        if self.0.is_empty() {
            return Ok(Update::BeginRestoration);
        }
        let restoration = self.number("the number of a restoration", NUMBERS)?;
        let step = match self.word(STEP)? {
            b"leases" => {
                let mut leases = Vec::new();
                while !self.0.is_empty() {
                    leases.push((self.lease()?, self.ttl()?));
                }
                Restore::Leases(leases)
            }
            b"pairs" => Restore::Pairs(self.transaction()?),
            b"end" => Restore::End(
                self.number("the number of keys", NUMBERS)?,
                self.number("a revision", NUMBERS)?,
            ),
            other => return Err(format!("{}: expected {STEP}", echo(other))),
        };
        Ok(Update::Restore(restoration, step))
    }
}

impl<'a> Update<'a> {
    /// Returns whether the command is unknown under `Rules::V0`.
    pub(super) fn needs_v1(&self) -> bool {
        let (Self::Transaction(all) | Self::Restore(_, Restore::Pairs(all))) = self else {
            return matches!(self, Self::Stat(_));
        };
        all.returns_revision
            || all
                .conditions
                .iter()
                .any(|(_, condition)| matches!(condition, Condition::Revision(_)))
            || all
                .writes
                .iter()
                .any(|write| matches!(write.lifetime, Lifetime::Millis(_)))
    }

    /// Parses the [words](words_of) of a client's line. An error begins with the command's name.
    pub(super) fn parse_request(line: &[u8], words: &'a [Cow<'a, [u8]>]) -> Result<Self, String> {
        let name = split_word(line).map_or(line, |(name, _)| name);
        Self::parse(words).map_err(|why| format!("{}: {why}", to_text(name)))
    }

    pub(super) fn parse(words: &'a [Cow<'a, [u8]>]) -> Result<Self, String> {
        let rest = &mut Rest(words);
        let update = match rest.word("a command")? {
            b"txn" => Self::Transaction(rest.transaction()?),
            b"commit" => Self::Transaction(Transaction {
                returns_revision: true,
                ..rest.transaction()?
            }),
            b"stat" => Self::Stat(rest.word("a key")?),
            b"lease" => Self::Lease(rest.ttl()?),
            b"renew" => Self::Renew(rest.lease()?),
            b"revoke" => Self::Revoke(rest.lease()?),
            b"expire" => Self::Expire(rest.number("a timer", NUMBERS)?),
            b"revision" => Self::Revision,
            b"restore" => rest.restore()?,
            other => return Err(format!("{}: expected a command", echo(other))),
        };
        match rest.0.first() {
            Some(more) => Err(format!("{}: expected nothing more", echo(more))),
            None => Ok(update),
        }
    }
}

/// Splits words, each of which has a space behind it.
fn split(mut bytes: &[u8]) -> Option<Words<'_>> {
    let mut words = Vec::new();
    while !bytes.is_empty() {
        words.push(next_word(&mut bytes)?);
    }
    Some(words)
}

/// Splits a command from the log into words. Returns `None` if it is malformed or lacks [`MARK`].
pub(super) fn decode(command: &[u8]) -> Option<Words<'_>> {
    split(
        command
            .strip_prefix(MARK)
            .or_else(|| command.strip_prefix(TEXT_MARK))?,
    )
}

/// Encodes a command for the log.
pub(super) fn encode(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    // A length prefix and the space after a word take at most 12 bytes.
    let length: usize = words.iter().map(|word| word.as_ref().len() + 12).sum();
    let mut command = Vec::with_capacity(MARK.len() + length);
    command.extend_from_slice(MARK);
    for word in words {
        push_word(word.as_ref(), &mut command);
        command.push(b' ');
    }
    command
}

/// Splits a client's line into the words of a command. Returns `None` if the line is not a
/// transaction or a lease, revision or restore command.
pub(super) fn words_of(line: &[u8]) -> Option<Words<'_>> {
    let (name, mut rest) = split_word(line).unwrap_or((line, b""));
    let rest = &mut rest;
    let word = |word: &'static [u8]| Some(Cow::Borrowed(word));
    match name {
        // As in `put`, the last argument of `cad`, `hold` and `ttl` may contain spaces.
        b"cad" if split_word(rest).is_some() => {
            let key = next_word(rest);
            let is = word(b"is");
            let old = last_word(rest);
            let words = [word(b"txn"), is, key.clone(), old, word(b"delete"), key];
            words.into_iter().collect()
        }
        b"hold" | b"ttl" => {
            let lifetime = next_word(rest);
            let key = next_word(rest);
            let words = [
                word(b"txn"),
                Some(name.into()),
                lifetime,
                key,
                last_word(rest),
            ];
            words.into_iter().collect()
        }
        b"txn" | b"commit" | b"lease" | b"renew" | b"revoke" | b"revision" | b"restore" => {
            split_line(line)
        }
        _ => None,
    }
}

/// Splits words that have spaces between them.
fn split_line(mut line: &[u8]) -> Option<Words<'_>> {
    let mut words = Vec::new();
    loop {
        let mut rest = line;
        let Some(word) = next_word(&mut rest) else {
            // A malformed word also fails as the last one.
            words.push(last_word(line)?);
            return Some(words);
        };
        words.push(word);
        line = rest;
    }
}
