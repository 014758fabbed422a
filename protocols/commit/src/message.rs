//! Messages between servers, one line each.

use crate::round::{PendingRound, Report, Round};
use crate::servers::Servers;
use crate::transaction::{Op, Rank, Txn};
use crate::words::Words;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// The role of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mode {
    /// The server is not a member, and takes no part in decisions.
    Out,
    /// The server is not a member yet, but leads the servers that are forming a group or recovering
    /// from a total failure.
    Lead,
    /// The server takes part in transactions.
    Member,
}

impl Mode {
    const fn word(self) -> &'static str {
        match self {
            Self::Out => "out",
            Self::Lead => "lead",
            Self::Member => "member",
        }
    }
}

/// A server's status, sent to each newly connected peer, and to the peers concerned when its role
/// or the membership changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Status {
    pub(crate) mode: Mode,
    /// The highest rank that the sender knows, if any.
    pub(crate) rank: Option<Rank>,
    /// Whether the sender has announced itself to its clients as the coordinator.
    pub(crate) announced: bool,
    /// The sender and the servers connected to it.
    pub(crate) alive: Servers,
    /// The current members if the sender is one, and otherwise the last membership that it stored.
    pub(crate) up: Servers,
    /// The rank at which `up` was stored; `None` if the sender has never stored a membership.
    pub(crate) up_as_of: Option<Rank>,
    /// Identifies the group to which `up` belongs.
    pub(crate) grid: Option<Rank>,
    pub(crate) report: Report,
}

/// A message between servers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Message {
    Status(Status),
    /// The coordinator requests votes.
    VoteReq(Rank, PendingRound),
    /// A YES vote on a whole round, which is identified by its first transaction.
    Yes(Txn),
    /// NO to the transactions of a round in these slots, or to all of it if the list is empty.
    No(Txn, Vec<u64>),
    /// A pre-commit that carries the whole round, as the termination protocol needs.
    PreCommit(Rank, PendingRound),
    /// A short pre-commit for a round that the receiver has voted on. It lists, in ascending order,
    /// the slots of the transactions to abort.
    PreCommitVoted(Rank, Txn, Vec<u64>),
    /// Acknowledges a pre-commit once it is durable.
    Ack(Rank, Txn),
    /// The coordinator's decision.
    Decide(Rank, Round),
    /// A short commit decision for a round whose pre-commit the receiver already has.
    Commit(Rank, Txn),
    /// Acknowledges a decision or a copied playlist.
    Done(Rank),
    /// A new coordinator requests a member's report.
    StateReq(Rank),
    /// The coordinator of the first rank hands the role over to that of the second.
    Resign(Rank, Rank),
    Report(Rank, Report),
    /// The coordinator requests a whole playlist.
    Pull(Rank),
    /// Starts the transfer of a playlist. The round is the last decision that it includes.
    State(Rank, Option<Round>),
    /// An entry of the playlist.
    Song(String, String),
    /// Ends the playlist.
    StateEnd(Rank),
    /// Asks the receiver to store a new membership before it takes effect. Holds the coordinator's
    /// rank, the rank that identifies the group, and the members.
    Install {
        rank: Rank,
        grid: Rank,
        servers: Servers,
    },
    Installed(Rank),
    /// All servers have stored the new members, which now take effect.
    Begin(Rank),
    /// Acknowledges `Begin`: the new membership has taken effect at the sender.
    Begun(Rank),
    /// A client's request, forwarded to the coordinator with the sender's sequence number.
    Propose(u64, Op),
    /// Whether the forwarded request with this sequence number was committed.
    Outcome(u64, bool),
    /// The coordinator of another group is about to [merge](crate::merge) the receiver's.
    Seal(Rank),
    /// The group with the first rank has been merged into another, up to the second rank.
    Merged(Rank, Rank),
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = |commit: &bool| if *commit { "commit" } else { "abort" };
        match self {
            Self::Status(status) => {
                let rank =
                    |rank: Option<Rank>| rank.map_or(String::from("-"), |rank| format!("{rank}"));
                let known = rank(status.rank);
                let up_as_of = rank(status.up_as_of);
                let grid = rank(status.grid);
                let mode = status.mode.word();
                let announced = u8::from(status.announced);
                let Status {
                    alive, up, report, ..
                } = status;
                write!(
                    f,
                    "status {mode} {known} {up_as_of} {grid} {announced} {alive} {up} {report}"
                )
            }
            Self::VoteReq(rank, pending) => write!(f, "vote-req {rank} {pending}"),
            Self::Yes(txn) => write!(f, "yes {txn}"),
            Self::No(txn, slots) => {
                write!(f, "no {txn}")?;
                slots.iter().try_for_each(|slot| write!(f, " {slot}"))
            }
            Self::PreCommit(rank, pending) => write!(f, "pre-commit {rank} {pending}"),
            Self::PreCommitVoted(rank, txn, slots) => {
                write!(f, "pre-commit-voted {rank} {txn}")?;
                slots.iter().try_for_each(|slot| write!(f, " {slot}"))
            }
            Self::Commit(rank, txn) => write!(f, "commit {rank} {txn}"),
            Self::Ack(rank, txn) => write!(f, "ack {rank} {txn}"),
            Self::Decide(rank, round) => write!(f, "decide {rank} {round}"),
            Self::Done(rank) => write!(f, "done {rank}"),
            Self::StateReq(rank) => write!(f, "state-req {rank}"),
            Self::Resign(rank, next) => write!(f, "resign {rank} {next}"),
            Self::Report(rank, report) => write!(f, "report {rank} {report}"),
            Self::Pull(rank) => write!(f, "pull {rank}"),
            Self::State(rank, Some(last)) => write!(f, "state {rank} {last}"),
            Self::State(rank, None) => write!(f, "state {rank} -"),
            Self::Song(song, url) => write!(f, "song {song} {url}"),
            Self::StateEnd(rank) => write!(f, "state-end {rank}"),
            Self::Install {
                rank,
                grid,
                servers,
            } => write!(f, "install {rank} {grid} {servers}"),
            Self::Installed(rank) => write!(f, "installed {rank}"),
            Self::Begin(rank) => write!(f, "begin {rank}"),
            Self::Begun(rank) => write!(f, "begun {rank}"),
            Self::Propose(number, op) => write!(f, "propose {number} {op}"),
            Self::Outcome(number, commit) => write!(f, "outcome {number} {}", verdict(commit)),
            Self::Seal(rank) => write!(f, "seal {rank}"),
            Self::Merged(group, latest) => write!(f, "merged {group} {latest}"),
        }
    }
}

/// Parses a message, or returns `None` if it is invalid. If the sender runs a newer protocol
/// version (`is_newer`), extra trailing fields are ignored.
pub(crate) fn parse(body: &str, servers: u32, is_newer: bool) -> Option<Message> {
    let mut words = Words::new(body, servers);
    let w = &mut words;
    let message = match w.word()? {
        "status" => Message::Status(status(w)?),
        "vote-req" => Message::VoteReq(w.rank()?, w.pending_round()?),
        "yes" => Message::Yes(w.txn()?),
        "no" => Message::No(w.txn()?, w.numbers()?),
        "pre-commit" => Message::PreCommit(w.rank()?, w.pending_round()?),
        "pre-commit-voted" => Message::PreCommitVoted(w.rank()?, w.txn()?, w.numbers()?),
        "commit" => Message::Commit(w.rank()?, w.txn()?),
        "ack" => Message::Ack(w.rank()?, w.txn()?),
        "decide" => Message::Decide(w.rank()?, w.round()?),
        "done" => Message::Done(w.rank()?),
        "state-req" => Message::StateReq(w.rank()?),
        "resign" => Message::Resign(w.rank()?, w.rank()?),
        "report" => Message::Report(w.rank()?, w.report()?),
        "pull" => Message::Pull(w.rank()?),
        "state" => Message::State(w.rank()?, w.maybe(Words::round)?),
        "song" => Message::Song(w.text()?, w.text()?),
        "state-end" => Message::StateEnd(w.rank()?),
        "install" => Message::Install {
            rank: w.rank()?,
            grid: w.rank()?,
            servers: w.servers()?,
        },
        "installed" => Message::Installed(w.rank()?),
        "begin" => Message::Begin(w.rank()?),
        "begun" => Message::Begun(w.rank()?),
        "seal" => Message::Seal(w.rank()?),
        "merged" => Message::Merged(w.rank()?, w.rank()?),
        "propose" => Message::Propose(w.number()?, w.op()?),
        "outcome" => {
            let number = w.number()?;
            match w.word()? {
                "commit" => Message::Outcome(number, true),
                "abort" => Message::Outcome(number, false),
                _ => return None,
            }
        }
        _ => return None,
    };
    if !is_newer {
        w.end()?;
    }
    Some(message)
}

fn status(w: &mut Words<'_>) -> Option<Status> {
    let mode = match w.word()? {
        "out" => Mode::Out,
        "lead" => Mode::Lead,
        "member" => Mode::Member,
        _ => return None,
    };
    Some(Status {
        mode,
        rank: w.maybe(Words::rank)?,
        up_as_of: w.maybe(Words::rank)?,
        grid: w.maybe(Words::rank)?,
        announced: w.number::<u8>()? != 0,
        alive: w.servers()?,
        up: w.servers()?,
        report: w.report()?,
    })
}
