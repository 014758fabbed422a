//! Messages between servers of Paxos Commit, one line each.

use super::Value;
use crate::PIPELINE_MAX;
use crate::transaction::{Op, Pending};
use crate::words::Words;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Range;

/// A server's status, sent to each newly connected peer, and to all peers when a field other than
/// `next` or `free` changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Status {
    /// How many acceptors may fail; equal on all servers of a grid.
    pub(crate) faults: u32,
    /// The highest ballot that the sender knows.
    pub(crate) ballot: u64,
    /// Whether the sender is, or is connected to, the owner of `ballot`, and that owner reaches a
    /// majority of acceptors.
    pub(crate) follows: bool,
    /// Whether the sender leads with `ballot`.
    pub(crate) leads: bool,
    /// The first slot that the sender has not applied.
    pub(crate) next: u64,
    /// The slot after the highest one that the sender has seen in use.
    pub(crate) free: u64,
}

/// A run of equal votes or outcomes for consecutive slots of one ballot, sent as one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Answers {
    pub(crate) ballot: u64,
    /// The first slot.
    pub(crate) first: u64,
    /// The number of slots, 1 to [`PIPELINE_MAX`].
    pub(crate) count: u64,
    pub(crate) yes: bool,
}

impl Answers {
    /// Appends the answer for one slot to `all`, extending the last run if possible.
    pub(crate) fn add(all: &mut Vec<Self>, ballot: u64, slot: u64, yes: bool) {
        if let Some(last) = all.last_mut()
            && (last.ballot, last.yes) == (ballot, yes)
            && last.first + last.count == slot
            && last.count < u64::from(PIPELINE_MAX)
        {
            last.count += 1;
        } else {
            all.push(Self {
                ballot,
                first: slot,
                count: 1,
                yes,
            });
        }
    }

    pub(crate) const fn slots(self) -> Range<u64> {
        self.first..self.first + self.count
    }
}

/// A message between servers. The phases are those of Paxos, as Gray and Lamport name them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Message {
    Status(Status),
    /// Phase 1a: `Prepare(ballot, slot)` asks for a promise, and for the values accepted from
    /// `slot` on.
    Prepare(u64, u64),
    /// Part of phase 1b for `ballot`: the sender has accepted `value` for the slot `seq` with the
    /// ballot `accepted_at`.
    Accepted {
        ballot: u64,
        accepted_at: u64,
        seq: u64,
        value: Value,
    },
    /// The end of phase 1b: the promised ballot, and the first slot that the acceptor has not
    /// applied.
    Promise(u64, u64),
    /// Refused, because this higher ballot was promised.
    Refused(u64),
    /// The leader requests votes.
    Begin(Pending),
    /// Phase 2a of the first ballot: a participant's votes.
    Vote(Answers),
    /// Phase 2a of a later ballot: the leader proposes `value` for the slot `seq`.
    Accept {
        ballot: u64,
        seq: u64,
        value: Value,
    },
    /// Phase 2b: values were accepted; the flag tells whether they are commits.
    Stored(Answers),
    /// The value chosen for a slot.
    Decide(u64, Value),
    /// The outcomes of transactions whose `begin` the receiver has.
    Decided(Answers),
    /// All slots below this one are applied.
    Applied(u64),
    /// Requests the whole playlist.
    Pull,
    /// Starts the transfer of a playlist. Holds the first slot that it does not include, and the
    /// last decided value.
    State(u64, Value),
    Song(String, String),
    StateEnd,
    /// A client's request, forwarded to the leader of `ballot` with the sender's sequence `number`.
    Request {
        ballot: u64,
        number: u64,
        op: Op,
    },
    /// Whether the forwarded request with this sequence number was committed; `None` if unknown.
    Outcome(u64, Option<bool>),
}

/// Formats a value.
pub(crate) struct DisplayValue<'a>(pub(crate) &'a Value);

impl fmt::Display for DisplayValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(decision) => write!(f, "{decision}"),
            None => f.write_str("-"),
        }
    }
}

impl fmt::Display for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let yes = if self.yes { "yes" } else { "no" };
        write!(f, "{} {} {} {yes}", self.ballot, self.first, self.count)
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let yes = |yes: &bool| if *yes { "yes" } else { "no" };
        match self {
            Self::Status(status) => {
                let Status {
                    faults,
                    ballot,
                    follows,
                    leads,
                    next,
                    free,
                } = status;
                let follows = yes(follows);
                let leads = yes(leads);
                write!(
                    f,
                    "status {faults} {ballot} {follows} {leads} {next} {free}"
                )
            }
            Self::Prepare(ballot, from) => write!(f, "prepare {ballot} {from}"),
            Self::Accepted {
                ballot,
                accepted_at,
                seq,
                value,
            } => {
                write!(
                    f,
                    "accepted {ballot} {accepted_at} {seq} {}",
                    DisplayValue(value)
                )
            }
            Self::Promise(ballot, next) => write!(f, "promise {ballot} {next}"),
            Self::Refused(promised) => write!(f, "refused {promised}"),
            Self::Begin(pending) => write!(f, "begin {pending}"),
            Self::Vote(votes) => write!(f, "vote {votes}"),
            Self::Accept { ballot, seq, value } => {
                write!(f, "accept {ballot} {seq} {}", DisplayValue(value))
            }
            Self::Stored(slots) => write!(f, "stored {slots}"),
            Self::Decide(seq, value) => write!(f, "decide {seq} {}", DisplayValue(value)),
            Self::Decided(slots) => write!(f, "decided {slots}"),
            Self::Applied(next) => write!(f, "applied {next}"),
            Self::Pull => f.write_str("pull"),
            Self::State(next, last) => write!(f, "state {next} {}", DisplayValue(last)),
            Self::Song(song, url) => write!(f, "song {song} {url}"),
            Self::StateEnd => f.write_str("state-end"),
            Self::Request { ballot, number, op } => write!(f, "request {ballot} {number} {op}"),
            Self::Outcome(number, commit) => {
                write!(f, "outcome {number} {}", commit.as_ref().map_or("-", yes))
            }
        }
    }
}

/// Parses a message, or returns `None` if it is invalid. If the sender runs a newer protocol
/// version (`is_newer`), extra trailing fields are ignored.
pub(crate) fn parse(body: &str, servers: u32, is_newer: bool) -> Option<Message> {
    let mut words = Words::new(body, servers);
    let w = &mut words;
    let message = match w.word()? {
        "status" => Message::Status(Status {
            faults: w.number()?,
            ballot: w.number()?,
            follows: yes(w)?,
            leads: yes(w)?,
            next: w.number()?,
            free: w.number()?,
        }),
        "prepare" => Message::Prepare(w.number()?, w.number()?),
        "accepted" => Message::Accepted {
            ballot: w.number()?,
            accepted_at: w.number()?,
            seq: w.number()?,
            value: value(w)?,
        },
        "promise" => Message::Promise(w.number()?, w.number()?),
        "refused" => Message::Refused(w.number()?),
        "begin" => Message::Begin(w.pending()?),
        "vote" => Message::Vote(answers(w)?),
        "accept" => Message::Accept {
            ballot: w.number()?,
            seq: w.number()?,
            value: value(w)?,
        },
        "stored" => Message::Stored(answers(w)?),
        "decided" => Message::Decided(answers(w)?),
        "decide" => Message::Decide(w.number()?, value(w)?),
        "applied" => Message::Applied(w.number()?),
        "pull" => Message::Pull,
        "state" => Message::State(w.number()?, value(w)?),
        "song" => Message::Song(w.text()?, w.text()?),
        "state-end" => Message::StateEnd,
        "request" => Message::Request {
            ballot: w.number()?,
            number: w.number()?,
            op: w.op()?,
        },
        "outcome" => Message::Outcome(w.number()?, w.maybe(yes)?),
        _ => return None,
    };
    if !is_newer {
        w.end()?;
    }
    Some(message)
}

/// Parses a value that was accepted or decided for a slot.
pub(crate) fn value(w: &mut Words<'_>) -> Option<Value> {
    w.maybe(Words::decision)
}

fn answers(w: &mut Words<'_>) -> Option<Answers> {
    let answers = Answers {
        ballot: w.number()?,
        first: w.number()?,
        count: w.number()?,
        yes: yes(w)?,
    };
    let fits = (1..=PIPELINE_MAX.into()).contains(&answers.count)
        && answers.first.checked_add(answers.count).is_some();
    fits.then_some(answers)
}

fn yes(w: &mut Words<'_>) -> Option<bool> {
    match w.word()? {
        "yes" => Some(true),
        "no" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction::{Decision, Txn};
    use alloc::string::ToString;

    #[test]
    fn formatted_messages_parse_back_and_others_are_rejected() {
        let txn = Txn { seq: 7, term: 5 };
        let song = String::from("s");
        let url = String::from("u");
        let op = Op::Add { song, url };
        let decision = Decision {
            txn,
            op: op.clone(),
            commit: true,
        };
        let status = Status {
            faults: 1,
            ballot: 5,
            follows: true,
            leads: false,
            next: 7,
            free: 9,
        };
        let answers = Answers {
            ballot: 5,
            first: 7,
            count: 1024,
            yes: false,
        };
        for message in [
            Message::Status(status),
            Message::Prepare(5, 7),
            Message::Accepted {
                ballot: 8,
                accepted_at: 5,
                seq: 7,
                value: Some(decision.clone()),
            },
            Message::Accepted {
                ballot: 8,
                accepted_at: 5,
                seq: 6,
                value: None,
            },
            Message::Promise(8, 7),
            Message::Refused(9),
            Message::Begin(Pending {
                txn,
                op: op.clone(),
                participants: [0, 2].into_iter().collect(),
                committable: false,
            }),
            Message::Vote(answers),
            Message::Accept {
                ballot: 8,
                seq: 7,
                value: None,
            },
            Message::Stored(answers),
            Message::Decided(answers),
            Message::Decide(7, Some(decision)),
            Message::Applied(8),
            Message::Pull,
            Message::State(8, None),
            Message::Song("s".into(), "u".into()),
            Message::StateEnd,
            Message::Request {
                ballot: 5,
                number: 1,
                op,
            },
            Message::Outcome(1, Some(true)),
            Message::Outcome(2, None),
        ] {
            let text = message.to_string();
            assert_eq!(parse(&text, 3, false), Some(message.clone()), "{text}");
            let longer = text + " x";
            assert_eq!(parse(&longer, 3, false), None);
            assert_eq!(parse(&longer, 3, true), Some(message), "{longer}");
        }
        for wrong in [
            "vote 5 7 1 perhaps",
            "vote 5 7 0 yes",
            "vote 5 7 1025 yes",
            "vote 5 18446744073709551615 1 yes",
        ] {
            assert_eq!(parse(wrong, 3, true), None, "{wrong}");
        }
    }

    #[test]
    fn equal_answers_for_consecutive_slots_are_merged() {
        let mut all = Vec::new();
        for (ballot, slot, yes) in [
            (5, 7, true),
            (5, 8, true),
            (5, 9, false),
            (5, 11, false),
            (6, 12, false),
        ] {
            Answers::add(&mut all, ballot, slot, yes);
        }
        let counts: Vec<_> = all.iter().map(|answers| answers.count).collect();
        assert_eq!(counts, [2, 1, 1, 1]);
        let mut long = Vec::new();
        for slot in 0..=u64::from(PIPELINE_MAX) {
            Answers::add(&mut long, 5, slot, true);
        }
        assert_eq!(
            long.iter().map(|run| run.slots()).collect::<Vec<_>>(),
            [0..1024, 1024..1025]
        );
    }
}
