//! Hooks that inject the bugs listed in [`Defect`], so that tests can show that the checkers find
//! them.
//!
//! The hooks tamper with the inputs and outputs of the correct code. Each does nothing unless its
//! bug is enabled, and no rule of the protocol is defined here.

use crate::journal;
use crate::message::{Message, PaxosMessage};
use crate::record::{PaxosRecord, Record};
use crate::rules::{Defect, Rules};
use crate::state::{State, Streams};
use crate::value::{Entry, Value};
use crate::{Cx, Paxos};
use alloc::vec::Vec;
use chatroom_consensus::{Ballot, InitialQuorum, Members, Output, PAUSE, Quorums};
use chatroom_machine::{Conn, Duration, Instant};
use chatroom_store::replica::state_machine::{Consistency, Origin, Reply, StateMachine};

/// Delegates to the real quorum rules in `initial`, unless an injected bug overrides them.
#[derive(Clone, Debug, Hash)]
pub(crate) struct QuorumsWithInjectedBugs<R> {
    pub(crate) rules: R,
    pub(crate) initial: InitialQuorum,
}

impl<R: Rules> Quorums for QuorumsWithInjectedBugs<R> {
    fn has_begun(&self, members: &Members) -> bool {
        self.initial.has_begun(members)
    }

    fn size(&self, members: &Members) -> usize {
        if self.rules.breaks(Defect::HalfIsEnough) {
            members.ids().count().div_ceil(2)
        } else {
            self.initial.size(members)
        }
    }

    fn counts(&self, known: u64, disk: u64) -> bool {
        self.initial.counts(known, disk) || self.rules.breaks(Defect::LostDiskVotes)
    }

    fn window(&self) -> u64 {
        inject_short_window(&self.rules, self.initial.window())
    }

    /// Ignores a shortened window, which would otherwise be safe.
    fn proposal_horizon(&self) -> u64 {
        self.initial.proposal_horizon()
    }
}

/// Injects [`Defect::ChangedAtOnce`]: shortens `window`, the number of slots before a membership
/// change takes effect, to 1.
pub(crate) fn inject_short_window(rules: &impl Rules, window: u64) -> u64 {
    if rules.breaks(Defect::ChangedAtOnce) {
        1
    } else {
        window
    }
}

/// Injects [`Defect::Impatient`]: replaces the configured election `pause` with a fixed one.
pub(crate) fn inject_fixed_pause(rules: &impl Rules, pause: Duration) -> Duration {
    if rules.breaks(Defect::Impatient) {
        PAUSE
    } else {
        pause
    }
}

/// Injects [`Defect::PromiseForgotten`]: erases the ballot from a record read during recovery.
pub(crate) fn inject_forgotten_promise(rules: &impl Rules, record: PaxosRecord) -> PaxosRecord {
    match record {
        _ if !rules.breaks(Defect::PromiseForgotten) => record,
        PaxosRecord::Promised(_) => PaxosRecord::Promised(Ballot::default()),
        PaxosRecord::Accepted(slot, _, value) => {
            PaxosRecord::Accepted(slot, Ballot::default(), value)
        }
        PaxosRecord::Decided(_) | PaxosRecord::Learned(..) => record,
    }
}

/// Injects [`Defect::AppliedTwice`]: rewinds the deduplication state to just before the command
/// `first`, so that duplicates look new.
pub(crate) fn inject_double_apply<'a>(
    rules: &impl Rules,
    streams: &mut Streams,
    first: impl FnOnce() -> Option<Entry<'a, [u8]>>,
) {
    if rules.breaks(Defect::AppliedTwice)
        && let Some(first) = first()
        && let Some(stream) = streams.0.get_mut(first.server as usize)
    {
        stream.last = first.after;
    }
}

/// Bugs in the consensus protocol.
impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Injects the bugs that tamper with an incoming message. Returns the message to pass to the
    /// consensus module, or `None` if a bug has consumed it.
    pub(crate) fn inject_input_bugs(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        mut message: PaxosMessage,
    ) -> Option<PaxosMessage> {
        let now = cx.now();
        if let PaxosMessage::P1a(_, from) | PaxosMessage::PreVote(_, from) = &mut message
            && self.rules.breaks(Defect::SnapshotHidden)
        {
            *from = self.consensus.log().first().max(*from);
        }
        if let PaxosMessage::Pvalue(_, slot, at, value) = &mut message {
            if self.rules.breaks(Defect::LowestAdopted) {
                at.round = u64::MAX - at.round;
                at.server = u32::MAX - at.server;
            }
            let is_accepted = |slot| self.consensus.accepted().any(|(own, _)| own == slot);
            if self.rules.breaks(Defect::NothingAdopted)
                || self.rules.breaks(Defect::HoleOverAccepted)
                    && (peer == self.id || !is_accepted(*slot))
            {
                *at = Ballot::default();
                *value = Value::default();
            }
        }
        if let PaxosMessage::Chosen(slot, _) | PaxosMessage::Decide(_, slot) = message
            && self.rules.breaks(Defect::GapSkipped)
        {
            for slot in self.consensus.frontier()..slot {
                let value = Value::default();
                let noop = PaxosMessage::Chosen(slot, value);
                self.consensus.handle_message(now, peer, noop);
            }
        }
        if matches!(message, PaxosMessage::P2b(..)) && self.rules.breaks(Defect::CountedTwice) {
            let other = (peer + 1) % cx.servers();
            self.consensus.handle_message(now, other, message.clone());
        }
        (!self.inject_stale_ballot(cx, peer, &message)).then_some(message)
    }

    /// Injects the bugs that tamper with an output of the consensus module. Returns `true` if a bug
    /// has consumed the output, so that the caller must skip it.
    pub(crate) fn inject_output_bugs(&mut self, cx: &mut Cx<'_>, output: &Output<Value>) -> bool {
        if let Output::Broadcast(message) = output {
            self.inject_early_decision(cx.now(), message);
        } else if let Output::Store(record) = output
            && self.injected_bug_skips_sync(record)
        {
            self.journal.push(cx, record.clone());
            self.consensus
                .handle_stored(self.journal.take_stored(u64::MAX));
            return true;
        }
        matches!(output, Output::Send(to, message) if *to != self.id && self.injected_bug_drops_message(message))
    }

    /// Injects [`Defect::StalePromised`] and [`Defect::StaleAccepted`]: grants a request whose
    /// ballot is below the promised one. Returns whether it did.
    fn inject_stale_ballot(&mut self, cx: &mut Cx<'_>, peer: u32, message: &PaxosMessage) -> bool {
        let promised = self.consensus.promised();
        let mut answers = Vec::new();
        if let PaxosMessage::P1a(ballot, from) = *message
            && ballot < promised
            && self.rules.breaks(Defect::StalePromised)
        {
            for record in self.consensus.records_after(from) {
                if let PaxosRecord::Accepted(slot, at, value) = record {
                    answers.push(PaxosMessage::Pvalue(ballot, slot, at, value));
                } else if let PaxosRecord::Learned(slot, value) = record {
                    answers.push(PaxosMessage::Chosen(slot, value));
                }
            }
            answers.push(PaxosMessage::P1b(ballot));
        } else if let PaxosMessage::P2a(ballot, slot, value) = message
            && *ballot < promised
            && self.rules.breaks(Defect::StaleAccepted)
            && self.consensus.log().get(*slot).is_none()
        {
            let record = PaxosRecord::Accepted(*slot, *ballot, value.clone());
            journal::store(cx, &Record::Paxos(record.clone()));
            let answer = PaxosMessage::P2b(*ballot, *slot, 1);
            answers.extend(self.consensus.recover(record).then_some(answer));
        }
        let accepts = !answers.is_empty();
        for answer in answers {
            self.send(cx, peer, &Message::Paxos(answer));
        }
        accepts
    }

    /// Returns whether an injected bug drops this outgoing message.
    fn injected_bug_drops_message(&self, message: &PaxosMessage) -> bool {
        matches!(message, PaxosMessage::Pvalue(..)) && self.rules.breaks(Defect::AcceptedHidden)
            || matches!(message, PaxosMessage::P2a(..)) && self.rules.breaks(Defect::NotResent)
            || matches!(message, PaxosMessage::Learn(..)) && self.rules.breaks(Defect::NeverLearns)
    }

    /// Injects [`Defect::DecidedAtOnce`]: forges every server's acknowledgement of a proposal.
    fn inject_early_decision(&mut self, now: Instant, message: &PaxosMessage) {
        if let PaxosMessage::P2a(ballot, slot, _) = *message
            && self.rules.breaks(Defect::DecidedAtOnce)
        {
            for server in 0..self.consensus.group().peers().len() as u32 {
                let count = 1;
                let accepted = PaxosMessage::P2b(ballot, slot, count);
                self.consensus.handle_message(now, server, accepted);
            }
        }
    }

    /// Returns whether an injected bug reports this record as durable before it is.
    fn injected_bug_skips_sync(&self, record: &PaxosRecord) -> bool {
        self.rules.breaks(match record {
            PaxosRecord::Promised(ballot) if ballot.server == self.id => Defect::BallotReused,
            PaxosRecord::Promised(_) => Defect::PromiseUnstored,
            PaxosRecord::Accepted(..) => Defect::AcceptUnstored,
            PaxosRecord::Decided(_) | PaxosRecord::Learned(..) => return false,
        })
    }

    /// Injects [`Defect::Impatient`]: abandons an election on the first tick.
    pub(crate) fn inject_election_timeout(&mut self, now: Instant) {
        if self.consensus.is_candidate() && self.rules.breaks(Defect::Impatient) {
            self.consensus.step_down(now);
        }
    }

    /// Injects [`Defect::NewMembersUnasked`]: forges promises from the latest members.
    pub(crate) fn inject_forged_promises(&mut self, now: Instant) {
        if let Some(ballot) = self.consensus.leads()
            && self.rules.breaks(Defect::NewMembersUnasked)
        {
            let members = self.consensus.group().memberships().latest().clone();
            for member in members.ids() {
                let promise = PaxosMessage::P1b(ballot);
                self.consensus.handle_message(now, member, promise);
            }
        }
    }
}

/// Bugs in commands, reads and snapshots.
impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Injects [`Defect::AckEarly`]: acknowledges a client's command as soon as it arrives.
    pub(crate) fn inject_early_ack(&self, cx: &mut Cx<'_>, client: Conn, command: &[u8]) {
        if self.rules.breaks(Defect::AckEarly) {
            let index = self.state.index;
            let server = self.id;
            let mut ahead = self.state.machine.clone();
            if let Reply::AllClients(line) = ahead.apply(Origin { index, server }, command) {
                self.reply(cx, client, &line);
            }
        }
    }

    /// Returns whether [`Defect::NeverRetries`] is injected, which suppresses retransmissions.
    pub(crate) fn injected_bug_skips_retries(&self) -> bool {
        self.rules.breaks(Defect::NeverRetries)
    }

    /// Injects [`Defect::ReadLocally`]: downgrades the `wanted` consistency to a local read.
    pub(crate) fn inject_local_read(&self, wanted: Consistency) -> Consistency {
        if self.rules.breaks(Defect::ReadLocally) {
            Consistency::Local
        } else {
            wanted
        }
    }

    /// Injects [`Defect::ReadUnconfirmed`] and [`Defect::LeaseTrusted`]: completes a read index
    /// round without asking the peers. Returns `true` if `message` must then not be sent.
    pub(crate) fn inject_unconfirmed_read(
        &mut self,
        cx: &mut Cx<'_>,
        message: &Message<'_>,
    ) -> bool {
        let confirms = matches!(message, Message::Confirm(..))
            && (self.rules.breaks(Defect::ReadUnconfirmed)
                || self.rules.breaks(Defect::LeaseTrusted) && self.consensus.has_quorum());
        if confirms {
            self.complete_round(cx);
        }
        confirms
    }

    /// Returns whether an injected bug drops this record, which must survive log compaction.
    pub(crate) fn injected_bug_drops_record(&self, record: &PaxosRecord) -> bool {
        match record {
            PaxosRecord::Promised(_) => self.rules.breaks(Defect::PromiseTruncated),
            PaxosRecord::Accepted(slot, ..) => {
                *slot >= self.consensus.frontier() && self.rules.breaks(Defect::UndecidedTruncated)
            }
            PaxosRecord::Decided(_) | PaxosRecord::Learned(..) => false,
        }
    }

    /// Injects [`Defect::TruncatedEarly`]: discards the records below `first` before the snapshot
    /// that replaces them is durable.
    pub(crate) fn inject_early_truncation(&mut self, cx: &mut Cx<'_>, first: u64) {
        if self.rules.breaks(Defect::TruncatedEarly) {
            self.truncate(cx, first);
        }
    }

    /// Injects [`Defect::StreamsNotKept`]: erases the deduplication state after a snapshot is
    /// restored.
    pub(crate) fn inject_lost_dedup_state(&self, mut state: State<S>) -> State<S> {
        if self.rules.breaks(Defect::StreamsNotKept) {
            state
                .streams
                .0
                .iter_mut()
                .for_each(|stream| stream.last = 0);
        }
        state
    }
}
