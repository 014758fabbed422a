//! The acceptor: its promises and accepted values, and the answers that wait until these are
//! durable.

use crate::ballot::Ballot;
use crate::consensus::spend;
use crate::log::Log;
use crate::output::{Message, Outbox, Output, Record};
use crate::value::Value;
use alloc::collections::{BTreeMap, VecDeque};

/// How many slots beyond its first undecided one an acceptor accepts. A server that lags further
/// must catch up first; the leader resends the proposal.
const MAX_AHEAD: u64 = 1 << 16;
/// The tighter limit that replaces [`MAX_AHEAD`] once this many accepted values are undecided. It
/// bounds memory and disk use, since a lagging server cannot compact what it accepts.
const MAX_AHEAD_WHEN_FULL: u64 = 1 << 12;

/// The state that an acceptor must never lose, and its pending answers.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Acceptor<V> {
    promised: Ballot,
    /// The value last accepted for each open slot. Decided values are in the log.
    accepted: BTreeMap<u64, (Ballot, V)>,
    /// For each record that is not durable yet, in order, the reply to send once it is. The caller
    /// bounds this queue by setting [`is_full`](Self::is_full).
    unsynced: VecDeque<Option<Answer>>,
    /// Whether the disk's write backlog is at its limit. New proposals are ignored meanwhile, and
    /// the leader resends them.
    pub(crate) is_full: bool,
    /// See [`Credit::storing`](crate::Credit::storing). Without any, proposals are ignored too.
    pub(crate) credit: u64,
    /// Whether they are ignored whatever the credit is.
    pub(crate) is_closed: bool,
}

/// An answer that waits until a record is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Answer {
    P1b {
        to: u32,
        ballot: Ballot,
        from: u64,
    },
    P2b {
        to: u32,
        ballot: Ballot,
        slot: u64,
        /// The number of slots, starting at `slot`.
        count: u64,
    },
}

impl Answer {
    /// Merges the next answer into this one if a single message can carry both.
    fn join(&mut self, next: Self) -> bool {
        let Self::P2b {
            to,
            ballot,
            slot,
            count,
        } = self
        else {
            return false;
        };
        let wanted = Self::P2b {
            to: *to,
            ballot: *ballot,
            slot: *slot + *count,
            count: 1,
        };
        let joins = next == wanted;
        *count += u64::from(joins);
        joins
    }
}

impl<V: Value> Acceptor<V> {
    pub(crate) fn new() -> Self {
        Self {
            credit: u64::MAX,
            ..Self::default()
        }
    }

    pub(crate) fn check_invariants(&self, log: &Log<V>) {
        let promised = self.promised;
        for (&slot, &(ballot, _)) in &self.accepted {
            assert!(
                ballot <= promised,
                "accepted ballot {ballot}, but promised only {promised}"
            );
            let is_open = slot >= log.first() && log.get(slot).is_none();
            assert!(
                is_open,
                "slot {slot} is decided, but the acceptor keeps it open"
            );
        }
        for answer in self.unsynced.iter().flatten() {
            let (Answer::P1b { ballot, .. } | Answer::P2b { ballot, .. }) = *answer;
            assert!(
                ballot <= promised,
                "granted ballot {ballot}, but promised only {promised}"
            );
        }
    }

    /// Returns the highest ballot that was promised.
    pub(crate) const fn promised(&self) -> Ballot {
        self.promised
    }

    /// Returns the values accepted for open slots, each with its ballot.
    pub(crate) const fn accepted(&self) -> &BTreeMap<u64, (Ballot, V)> {
        &self.accepted
    }

    /// Returns whether others decided a slot before this server's record of it was durable.
    pub(crate) fn is_overtaken(&self, frontier: u64) -> bool {
        let mut answers = self.unsynced.iter().flatten();
        answers.any(|answer| matches!(answer, Answer::P2b { slot, .. } if *slot < frontier))
    }

    pub(crate) fn shrink_to(&mut self, capacity: usize) {
        self.unsynced.shrink_to(capacity);
    }

    fn store(&mut self, out: &mut Outbox<V>, record: Record<V>, answer: Option<Answer>) {
        self.unsynced.push_back(answer);
        out.push(Output::Store(record));
    }

    /// Handles phase 1: promises a ballot. Once the promise is durable, reports the values accepted
    /// for `from` and later slots.
    #[cold]
    pub(crate) fn prepare(
        &mut self,
        out: &mut Outbox<V>,
        log: &Log<V>,
        to: u32,
        ballot: Ballot,
        from: u64,
    ) {
        if self.refuses(out, log, to, ballot, from) {
            return;
        }
        self.promised = ballot;
        // A repeated promise, which is rare, is stored again. So it does not matter whether the
        // first record is durable yet.
        let answer = Answer::P1b { to, ballot, from };
        self.store(out, Record::Promised(ballot), Some(answer));
    }

    /// Rejects a phase 1 request if its ballot is too low or it asks about compacted slots. Returns
    /// whether the request was rejected.
    #[cold]
    fn refuses(
        &self,
        out: &mut Outbox<V>,
        log: &Log<V>,
        to: u32,
        ballot: Ballot,
        from: u64,
    ) -> bool {
        let promised = self.promised;
        if from < log.first() {
            // The decisions for some of these slots are only in a snapshot, which the peer must
            // learn before it can lead.
            let frontier = log.frontier();
            out.send(to, Message::Tip(frontier));
        } else if ballot < promised {
            out.send(to, Message::Nack(promised));
        } else {
            return false;
        }
        true
    }

    /// Handles phase 2: accepts a value, and confirms it once it is durable.
    pub(crate) fn accept(
        &mut self,
        out: &mut Outbox<V>,
        log: &Log<V>,
        to: u32,
        ballot: Ballot,
        slot: u64,
        value: V,
    ) {
        if let Some(value) = log.get(slot) {
            let value = value.clone();
            return out.send(to, Message::Chosen(slot, value));
        }
        let frontier = log.frontier();
        let promised = self.promised;
        // Others may need this server for a majority before it has learned everything.
        let max_ahead = if self.accepted.len() as u64 >= MAX_AHEAD_WHEN_FULL {
            MAX_AHEAD_WHEN_FULL
        } else {
            MAX_AHEAD
        };
        if slot < log.first() || slot > frontier + max_ahead {
            return out.send(to, Message::Tip(frontier));
        }
        if ballot < promised {
            return out.send(to, Message::Nack(promised));
        }
        let answer = Answer::P2b {
            to,
            ballot,
            slot,
            count: 1,
        };
        if self
            .accepted
            .get(&slot)
            .is_some_and(|(accepted, _)| *accepted == ballot)
        {
            // A retransmission. A ballot has only one value for a slot, so storing it again would
            // only add load to a slow disk.
            if !self.unsynced.contains(&Some(answer)) {
                self.answer(out, log, answer);
            }
        } else if !self.is_full && !self.is_closed && self.credit > 0 {
            spend(&mut self.credit, value.size());
            self.promised = ballot;
            let record = Record::Accepted(slot, ballot, value.clone());
            self.accepted.insert(slot, (ballot, value));
            self.store(out, record, Some(answer));
        }
    }

    /// Sends the answers that waited for the next `count` records.
    pub(crate) fn handle_stored(&mut self, out: &mut Outbox<V>, log: &Log<V>, count: usize) {
        let count = count.min(self.unsynced.len());
        let mut due = self.unsynced.range(..count).flatten().copied().peekable();
        while let Some(mut answer) = due.next() {
            while due.next_if(|next| answer.join(*next)).is_some() {}
            self.answer(out, log, answer);
        }
        self.unsynced.drain(..count);
    }

    fn answer(&self, out: &mut Outbox<V>, log: &Log<V>, answer: Answer) {
        match answer {
            // Meanwhile a higher ballot may have been promised, or slots moved to a snapshot.
            Answer::P1b { to, ballot, from } if !self.refuses(out, log, to, ballot, from) => {
                self.report(out, log, to, ballot, from);
            }
            Answer::P1b { .. } => {}
            // Promises made in the meantime do not matter: the value was accepted before them.
            Answer::P2b {
                to,
                ballot,
                slot,
                count,
            } => out.send(to, Message::P2b(ballot, slot, count)),
        }
    }

    /// Sends a promise, after everything that this acceptor has accepted or knows to be decided for
    /// `from` and later slots. All of it goes over one link in order, so a receiver of the P1b has
    /// the rest.
    #[cold]
    pub(crate) fn report(
        &self,
        out: &mut Outbox<V>,
        log: &Log<V>,
        to: u32,
        ballot: Ballot,
        from: u64,
    ) {
        for (slot, value) in log.range(from) {
            let value = value.clone();
            out.send(to, Message::Chosen(slot, value));
        }
        for (slot, (at, value)) in self.accepted.range(from..) {
            let slot = *slot;
            let at = *at;
            let value = value.clone();
            out.send(to, Message::Pvalue(ballot, slot, at, value));
        }
        out.send(to, Message::P1b(ballot));
    }

    /// Removes a decided slot from the open ones. Stores a value that this server had not accepted,
    /// so that the log is complete after a restart.
    pub(crate) fn close(&mut self, out: &mut Outbox<V>, slot: u64, value: &V) {
        let accepted = self.accepted.remove(&slot);
        if accepted.is_none_or(|(_, accepted)| accepted != *value) {
            spend(&mut self.credit, value.size());
            self.store(out, Record::Learned(slot, value.clone()), None);
        }
    }

    /// Forgets the slots below `slot`, which are in a snapshot.
    pub(crate) fn forget_below(&mut self, slot: u64) {
        self.accepted = self.accepted.split_off(&slot);
    }

    /// Replays a stored record at startup. Returns `false` if it depends on a missing record.
    pub(crate) fn recover(&mut self, log: &mut Log<V>, record: Record<V>) -> bool {
        match record {
            Record::Promised(ballot) => self.promised = self.promised.max(ballot),
            Record::Accepted(slot, ballot, value) => {
                self.promised = self.promised.max(ballot);
                if log.get(slot).is_none() && slot >= log.first() {
                    self.accepted.insert(slot, (ballot, value));
                }
            }
            Record::Decided(below) => {
                while log.frontier() < below {
                    let slot = log.frontier();
                    let Some((_, value)) = self.accepted.remove(&slot) else {
                        return false;
                    };
                    log.recover(slot, value);
                }
            }
            Record::Learned(slot, value) => {
                self.accepted.remove(&slot);
                log.recover(slot, value);
            }
        }
        true
    }
}
