//! Rounds: transactions that three-phase commit votes on and decides together, and the state of a
//! server's rounds.

use crate::merge::is_bookmark;
use crate::servers::Servers;
use crate::transaction::{Decision, Op, Pending, Txn};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

/// Transactions that run together. They share messages and records, but each has its own votes and
/// outcome. Without a pipeline, a round has one transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Round {
    /// The id of the first transaction. The others have the following slots, in the same term.
    pub txn: Txn,
    /// The operations, each with a flag that is `false` if it must be aborted, as after a NO vote.
    pub ops: Arc<Vec<(Op, bool)>>,
}

impl Round {
    /// Returns the slot after the last transaction.
    pub(crate) fn end(&self) -> u64 {
        self.txn.seq + self.ops.len() as u64
    }

    /// Returns whether any transaction is to be committed.
    pub(crate) fn commits(&self) -> bool {
        self.ops.iter().any(|(_, yes)| *yes)
    }

    /// Returns the round with all transactions aborted.
    pub(crate) fn aborted(mut self) -> Self {
        let ops = Arc::make_mut(&mut self.ops);
        ops.iter_mut().for_each(|(_, yes)| *yes = false);
        self
    }

    /// Returns an endless sequence of transaction ids, starting with the round's first.
    fn txns(&self) -> impl Iterator<Item = Txn> {
        let Txn { seq, term } = self.txn;
        (seq..).map(move |seq| Txn { seq, term })
    }

    /// Returns the slots of the transactions that must be aborted.
    pub(crate) fn refused(&self) -> Vec<u64> {
        let each = (self.txn.seq..).zip(&*self.ops);
        let refused = each.filter(|(_, (_, yes))| !yes);
        refused.map(|(slot, _)| slot).collect()
    }

    /// Returns the decision on each transaction of a decided round.
    pub(crate) fn decisions(&self) -> impl Iterator<Item = Decision> {
        self.txns()
            .zip(&*self.ops)
            .map(|(txn, (op, yes))| Decision {
                txn,
                op: op.clone(),
                commit: *yes,
            })
    }

    /// Returns the decisions that events report, which leaves out the bookmarks of a merge.
    pub(crate) fn song_decisions(&self) -> impl Iterator<Item = Decision> {
        let all = self.decisions();
        all.filter(|decision| !is_bookmark(decision.op.song()))
    }

    /// Returns whether the round is part of a merge that keeps bookmarks. Armed crashes leave such a
    /// round alone: a script means them for its own transactions, and expects the survivors to go on.
    pub(crate) fn has_bookmark(&self) -> bool {
        let last = self.ops.last();
        last.is_some_and(|(op, _)| is_bookmark(op.song()))
    }

    fn write_ops(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let marked = self.commits();
        self.ops.iter().try_for_each(|(op, yes)| {
            let mark = if *yes || !marked { "" } else { "not " };
            write!(f, " {mark}{op}")
        })
    }
}

/// Formats a decided round.
impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = if self.commits() { "commit" } else { "abort" };
        write!(f, "{word} {}", self.txn)?;
        self.write_ops(f)
    }
}

/// A round that a server has recorded, but whose decision it does not know.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PendingRound {
    /// The round. Until the pre-commit, a participant's flags in it reflect only its own votes.
    pub round: Round,
    /// The servers that vote on the round.
    pub participants: Servers,
    /// Whether a pre-commit has arrived, which means that all servers voted YES on the transactions
    /// whose flag is `true`. Otherwise the server is uncertain.
    pub committable: bool,
}

impl PendingRound {
    /// Returns each transaction that may be committed.
    pub(crate) fn transactions(&self) -> impl Iterator<Item = Pending> {
        let open = self
            .round
            .song_decisions()
            .filter(|decision| decision.commit);
        open.map(|Decision { txn, op, .. }| Pending {
            txn,
            op,
            participants: self.participants.clone(),
            committable: self.committable,
        })
    }
}

impl fmt::Display for PendingRound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.committable {
            "committable"
        } else {
            "uncertain"
        };
        write!(f, "{state} {} {}", self.round.txn, self.participants)?;
        self.round.write_ops(f)
    }
}

/// The state of a server's rounds, from which termination and recovery decide.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Report {
    /// The last decided round. The server also knows the effects of all earlier rounds.
    pub last: Option<Round>,
    /// The undecided round after `last`, if the server has a record of it.
    pub pending: Option<PendingRound>,
}

impl Report {
    /// Returns whether something may have been decided: a round that is committable may also have
    /// been committed, since decisions are recorded later.
    pub(crate) fn may_have_decided(&self) -> bool {
        self.last.is_some() || self.committable().is_some()
    }

    /// Returns the pending round, if it has been pre-committed.
    pub(crate) fn committable(&self) -> Option<&Round> {
        let pending = self.pending.as_ref().filter(|pending| pending.committable);
        pending.map(|pending| &pending.round)
    }

    /// Returns the id of the last decided round's first transaction. Of two reports, the one with
    /// the greater id has the newer playlist.
    pub(crate) fn position(&self) -> Option<Txn> {
        self.last.as_ref().map(|last| last.txn)
    }

    /// Returns the slot of the next transaction.
    pub(crate) fn next_seq(&self) -> u64 {
        self.last.as_ref().map_or(1, Round::end)
    }

    /// Returns whether the pending round is the one that starts with `txn`.
    pub(crate) fn has_pending(&self, txn: Txn) -> bool {
        self.pending
            .as_ref()
            .is_some_and(|pending| pending.round.txn == txn)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.last {
            Some(last) => write!(f, "{last} ")?,
            None => f.write_str("- ")?,
        }
        match &self.pending {
            Some(pending) => write!(f, "{pending}"),
            None => f.write_str("-"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WORD_MAX;
    use crate::message::{Message, parse};
    use crate::transaction::Rank;
    use alloc::format;
    use alloc::string::{String, ToString};

    fn add(song: &str, url: &str) -> Op {
        let song = String::from(song);
        let url = String::from(url);
        Op::Add { song, url }
    }

    fn round(ops: &[(Op, bool)]) -> Round {
        Round {
            txn: Txn { seq: 7, term: 2 },
            ops: Arc::new(ops.to_vec()),
        }
    }

    #[test]
    fn formatted_rounds_parse_back() {
        let song = String::from("not");
        let one = add("s", "u");
        let two = add("add", "not");
        let three = Op::Delete { song };
        let partly = round(&[(one.clone(), true), (two.clone(), false), (three, true)]);
        let single = round(&[(one, true)]);
        for (decided, text) in [
            (single.clone(), "commit 7.2 add s u"),
            (single.clone().aborted(), "abort 7.2 add s u"),
            (
                partly.clone(),
                "commit 7.2 add s u not add add not delete not",
            ),
            (
                partly.clone().aborted(),
                "abort 7.2 add s u add add not delete not",
            ),
        ] {
            assert_eq!(decided.to_string(), text);
            let rank = Rank { term: 2, number: 0 };
            for message in [
                Message::Decide(rank, decided.clone()),
                Message::Report(
                    rank,
                    Report {
                        last: Some(decided),
                        pending: Some(PendingRound {
                            round: partly.clone(),
                            participants: [0, 2].into_iter().collect(),
                            committable: true,
                        }),
                    },
                ),
            ] {
                let line = message.to_string();
                assert_eq!(parse(&line, 3, false), Some(message), "{line}");
                assert_eq!(parse(&(line + " x"), 3, false), None);
            }
        }
        assert_eq!(parse("decide 2.0 commit 7.2", 3, false), None);
        assert_eq!(parse("decide 2.0 commit 7.2 not", 3, false), None);
    }

    /// A server panics if it has to send a message that is too long.
    #[test]
    fn operations_that_no_client_can_request_are_rejected() {
        let word = "x".repeat(WORD_MAX);
        for (number, fits) in [(1, true), (7, true), (8, false)] {
            let ops = format!(" add {word} {word}").repeat(number);
            let line = format!("decide 2.0 commit 7.2{ops}");
            assert_eq!(parse(&line, 3, false).is_some(), fits, "{number}");
        }
        assert_eq!(parse(&format!("propose 1 delete {word}x"), 3, false), None);
    }

    #[test]
    fn each_transaction_has_its_own_slot_and_outcome() {
        let round = round(&[(add("a", "1"), true), (add("b", "2"), false)]);
        let decided = round.decisions().map(|decision| decision.to_string());
        let decided: Vec<_> = decided.collect();
        assert_eq!(decided, ["commit 7.2 add a 1", "abort 8.2 add b 2"]);
        assert_eq!((round.refused(), round.end()), (Vec::from([8]), 9));
    }
}
