//! The messages between servers. Each is a line of text, so that traces are easy to read.

use super::Context;
use super::log::{Entry, Position};

#[derive(Clone, Debug)]
pub(super) struct Message {
    /// The sender's term.
    pub(super) term: u64,
    pub(super) body: Body,
}

#[derive(Clone, Debug)]
pub(super) enum Body {
    /// Asks for a vote for the sender, whose log ends at `last`.
    RequestVote { last: Position },
    /// Grants a vote. A server that denies its vote stays silent.
    Vote,
    /// Raft's `AppendEntries`.
    Append(Append),
    /// The sender's durable log matches the leader's up to `index`.
    Accepted { index: usize, round: u64 },
    /// The sender lacks an append's previous entry, and suggests an earlier index.
    Rejected { retry_after: usize },
    /// Answers a request from an older term, so that its sender learns the current term.
    Outdated,
}

#[derive(Clone, Debug)]
pub(super) struct Append {
    /// The entry that precedes `entries` in the leader's log.
    pub(super) previous: Position,
    /// The leader's commit index.
    pub(super) commit: usize,
    /// The leader's latest round of heartbeats, which the follower echoes.
    pub(super) round: u64,
    pub(super) entries: Vec<Entry>,
}

impl Message {
    /// Sends the message immediately. It is lost if the link to `peer` is down.
    pub(super) fn send(&self, cx: &mut Context<'_>, peer: u32) {
        cx.send(peer, self.encode().as_bytes());
    }

    pub(super) fn encode(&self) -> String {
        let term = self.term;
        match &self.body {
            Body::RequestVote { last } => {
                format!("request-vote {term} {} {}", last.term, last.index)
            }
            Body::Vote => format!("vote {term}"),
            Body::Append(append) => format!(
                "append {term} {} {} {} {}{}",
                append.previous.term,
                append.previous.index,
                append.commit,
                append.round,
                Entry::encode_all(&append.entries)
            ),
            Body::Accepted { index, round } => format!("accepted {term} {index} {round}"),
            Body::Rejected { retry_after } => format!("rejected {term} {retry_after}"),
            Body::Outdated => format!("outdated {term}"),
        }
    }

    pub(super) fn parse(line: &[u8]) -> Option<Self> {
        let words: Vec<_> = str::from_utf8(line).ok()?.split(' ').collect();
        let ([kind, term], fields) = words.split_first_chunk()?;
        let position = |term: &str, index: &str| {
            let term = term.parse().ok()?;
            let index = index.parse().ok()?;
            Some(Position { term, index })
        };
        let body = match (*kind, fields) {
            ("request-vote", [term, index]) => Body::RequestVote {
                last: position(term, index)?,
            },
            ("vote", []) => Body::Vote,
            ("append", [term, index, commit, round, entries @ ..]) => Body::Append(Append {
                previous: position(term, index)?,
                commit: commit.parse().ok()?,
                round: round.parse().ok()?,
                entries: Entry::parse_all(entries)?,
            }),
            ("accepted", [index, round]) => Body::Accepted {
                index: index.parse().ok()?,
                round: round.parse().ok()?,
            },
            ("rejected", [index]) => Body::Rejected {
                retry_after: index.parse().ok()?,
            },
            ("outdated", []) => Body::Outdated,
            _ => return None,
        };
        let term = term.parse().ok()?;
        Some(Self { term, body })
    }
}
