//! Parses the space-separated fields of messages and log records. Each parser returns `None` for
//! invalid input.

use crate::round::{PendingRound, Report, Round};
use crate::servers::Servers;
use crate::transaction::{Decision, Op, Pending, Rank, Txn};
use crate::{ROUND_MAX, WORD_MAX};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::{Display, Write};
use core::str::FromStr;

/// The maximum size of an encoded operation in bytes, not counting its song and URL.
pub(crate) const OP_OVERHEAD: usize = " not delete  ".len();

/// Formats a message or a record. Faster than `format!`, whose buffer grows in small steps.
pub(crate) fn to_line(item: &impl Display) -> String {
    let mut line = String::with_capacity(128);
    let _ = write!(line, "{item}");
    line
}

/// The words of a line, in order.
#[derive(Clone, Debug)]
pub(crate) struct Words<'a> {
    /// What follows the last word and its space; `None` after the end of the line.
    rest: Option<&'a str>,
    /// The number of servers in the grid; ids are below it.
    servers: u32,
}

impl<'a> Words<'a> {
    pub(crate) fn new(line: &'a str, servers: u32) -> Self {
        Self {
            rest: Some(line),
            servers,
        }
    }

    /// Returns the next word, which is never empty.
    pub(crate) fn word(&mut self) -> Option<&'a str> {
        let word = self.peek()?;
        // The next word begins behind a space.
        self.rest = self.rest?.get(word.len() + 1..);
        Some(word).filter(|word| !word.is_empty())
    }

    /// Returns the next word without consuming it.
    fn peek(&self) -> Option<&'a str> {
        // Most words are short, for which a loop is faster than a search.
        let rest = self.rest?;
        let end = rest.bytes().position(|byte| byte == b' ');
        Some(&rest[..end.unwrap_or(rest.len())])
    }

    /// Returns the next word, a song or a URL, as a `String`.
    pub(crate) fn text(&mut self) -> Option<String> {
        let word = self.word().filter(|word| word.len() <= WORD_MAX);
        word.map(String::from)
    }

    pub(crate) fn number<T: FromStr>(&mut self) -> Option<T> {
        digits(self.word()?)
    }

    /// Returns `None` if there are more words.
    pub(crate) fn end(&mut self) -> Option<()> {
        self.rest.is_none().then_some(())
    }

    fn pair(&mut self) -> Option<(u64, u64)> {
        let (a, b) = self.word()?.split_once('.')?;
        Some((digits(a)?, digits(b)?))
    }

    pub(crate) fn rank(&mut self) -> Option<Rank> {
        let (term, number) = self.pair()?;
        Some(Rank { term, number })
    }

    pub(crate) fn txn(&mut self) -> Option<Txn> {
        let (seq, term) = self.pair()?;
        Some(Txn { seq, term })
    }

    /// Parses all remaining words as numbers.
    pub(crate) fn numbers(&mut self) -> Option<Vec<u64>> {
        let mut numbers = Vec::new();
        while self.peek().is_some() {
            numbers.push(self.number()?);
        }
        Some(numbers)
    }

    /// Parses an optional field: `-` gives `Some(None)`, and anything else is passed to `read`.
    pub(crate) fn maybe<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Option<Option<T>> {
        let before = self.clone();
        if self.word()? == "-" {
            return Some(None);
        }
        *self = before;
        read(self).map(Some)
    }

    pub(crate) fn servers(&mut self) -> Option<Servers> {
        let list = self.maybe(Self::word)?;
        let ids = list.into_iter().flat_map(|list| list.split(','));
        ids.map(|id| digits(id).filter(|&id| id < self.servers))
            .collect()
    }

    pub(crate) fn op(&mut self) -> Option<Op> {
        match self.word()? {
            "add" => Some(Op::Add {
                song: self.text()?,
                url: self.text()?,
            }),
            "delete" => Some(Op::Delete { song: self.text()? }),
            _ => None,
        }
    }

    fn committable(&mut self) -> Option<bool> {
        match self.word()? {
            "committable" => Some(true),
            "uncertain" => Some(false),
            _ => None,
        }
    }

    fn commit(&mut self) -> Option<bool> {
        match self.word()? {
            "commit" => Some(true),
            "abort" => Some(false),
            _ => None,
        }
    }

    pub(crate) fn pending(&mut self) -> Option<Pending> {
        let committable = self.committable()?;
        let txn = self.txn()?;
        let participants = self.servers()?;
        Some(Pending {
            txn,
            op: self.op()?,
            participants,
            committable,
        })
    }

    pub(crate) fn decision(&mut self) -> Option<Decision> {
        let commit = self.commit()?;
        Some(Decision {
            txn: self.txn()?,
            op: self.op()?,
            commit,
        })
    }

    /// Parses the operations of a round; the prefix `not` marks one to abort. Rejects a round above
    /// [`ROUND_MAX`], which would not fit into the messages that repeat it.
    fn ops(&mut self) -> Option<Vec<(Op, bool)>> {
        let mut ops = Vec::new();
        while let Some(word @ ("add" | "delete" | "not")) = self.peek() {
            let yes = word != "not";
            if !yes {
                self.word()?;
            }
            ops.push((self.op()?, yes));
        }
        let bytes: usize = ops.iter().map(|(op, _)| op.len() + OP_OVERHEAD).sum();
        Some(ops).filter(|ops| ops.len() == 1 || bytes > 0 && bytes <= ROUND_MAX)
    }

    pub(crate) fn pending_round(&mut self) -> Option<PendingRound> {
        let committable = self.committable()?;
        let txn = self.txn()?;
        let participants = self.servers()?;
        let ops = self.ops()?;
        Some(PendingRound {
            round: Round {
                txn,
                ops: Arc::new(ops),
            },
            participants,
            committable,
        })
    }

    /// Parses a decided round.
    pub(crate) fn round(&mut self) -> Option<Round> {
        let commit = self.commit()?;
        let txn = self.txn()?;
        let ops = self.ops()?;
        let ops = Arc::new(ops);
        let round = Round { txn, ops };
        Some(if commit { round } else { round.aborted() })
    }

    pub(crate) fn report(&mut self) -> Option<Report> {
        Some(Report {
            last: self.maybe(Self::round)?,
            pending: self.maybe(Self::pending_round)?,
        })
    }
}

/// Parses a number written in plain digits.
pub(crate) fn digits<T: FromStr>(word: &str) -> Option<T> {
    let plain = !word.is_empty() && word.bytes().all(|b| b.is_ascii_digit());
    plain.then(|| word.parse().ok()).flatten()
}
