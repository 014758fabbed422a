//! Crash points for the Paxos lab. Commands such as `crashAfterP1b` arm a crash at a protocol step;
//! when the server reaches that step, it drops its remaining outputs and exits.
//!
//! The course's scripts assume that each server runs both phases for its own messages. With a
//! stable leader a server might never reach its step, so the crash points are adapted:
//!
//! - A server that is to crash at a leader's step starts an election when its own client sends the
//!   next message. A server that already leads does so only for `crashP1a`. Of two servers that are
//!   both told `crashDecision`, one sometimes survives.
//! - After `crashAfterP1b`, a server also exits when it is asked to accept a message.
//! - After `crashAfterP2b`, a leader exits once it has announced the decision.

use crate::command::{CrashPoint, Step};
use crate::message::{Message, PaxosMessage};
use crate::rules::Rules;
use crate::value::Value;
use crate::{Cx, Paxos};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use chatroom_consensus::{Ballot, Output, Record};
use chatroom_store::replica::state_machine::StateMachine;

/// The steps at which this server is to crash.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Crashes {
    points: Vec<CrashPoint>,
    /// The ballot of the leader that is to be deposed, and the last slot that it may finish first.
    awaited: Option<(Ballot, u64)>,
    /// Whether a crash point was reached. The server exits after handling the current outputs.
    is_due: bool,
    /// Whether the server is flushing its connections in order to exit. It ignores all input.
    pub(crate) exiting: bool,
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Arms a crash point. The proposal meant to trigger `AfterP1b` may have overtaken this
    /// command, so the server exits at once if it has accepted a command that is still undecided.
    pub(crate) fn arm(&mut self, cx: &mut Cx<'_>, point: CrashPoint) {
        let is_over = point == CrashPoint::AfterP1b;
        self.crashes.points.push(point);
        // Suppress housekeeping proposals, so that the next proposal carries a client's command.
        self.consensus.reserve(true);
        if is_over
            && self
                .consensus
                .accepted()
                .any(|(_, value)| value.has_command())
        {
            self.exit(cx);
        }
    }

    /// Exits once the queued output is sent, and ignores all input until then.
    #[cold]
    fn exit(&mut self, cx: &mut Cx<'_>) {
        self.announcements.flush(cx);
        self.crashes.exiting = true;
        cx.shut_down();
    }

    /// Exits if a crash point was reached.
    pub(crate) fn exit_if_due(&mut self, cx: &mut Cx<'_>) {
        if self.crashes.is_due && !self.crashes.exiting {
            self.exit(cx);
        }
    }

    /// Exits instead of accepting a proposed client command if `AfterP1b` is armed. A stable leader
    /// does not repeat phase 1, so this is the only point left between the two phases. Returns
    /// whether the server is exiting.
    pub(crate) fn crashes_before(&mut self, cx: &mut Cx<'_>, message: &PaxosMessage) -> bool {
        if let PaxosMessage::P2a(ballot, slot, value) = message
            && self.crashes.points.contains(&CrashPoint::AfterP1b)
            && *ballot >= self.consensus.promised()
            && self.consensus.log().get(*slot).is_none()
            && value.has_command()
        {
            self.exit(cx);
        }
        self.crashes.exiting
    }

    /// Marks a crash as due if sending `message` reaches an armed `AfterP1b` or `AfterP2b`.
    #[cold]
    fn crash_after(&mut self, to: u32, message: &PaxosMessage) {
        let reaches = |point| self.crashes.points.contains(&point);
        self.crashes.is_due |= if let PaxosMessage::P1b(..) = message {
            reaches(CrashPoint::AfterP1b)
        } else if let PaxosMessage::P2b(_, slot, count) = message {
            let has_command = |slot| self.value_of(slot).is_some_and(Value::has_command);
            to != self.id && reaches(CrashPoint::AfterP2b) && (*slot..slot + count).any(has_command)
        } else {
            false
        };
    }

    /// Checks an output against the armed crash points, and returns `true` if it is dropped, as when
    /// the server exits instead. A broadcast on behalf of this server's own clients that triggers a
    /// crash is first sent to the peers that the crash point lists.
    pub(crate) fn crashes_at(&mut self, cx: &mut Cx<'_>, output: &Output<Value>) -> bool {
        if self.crashes.points.is_empty() || self.crashes.exiting {
            return self.crashes.exiting;
        }
        if let Output::Send(to, PaxosMessage::Nack(_)) = output {
            // It would overtake the P1a, and so a busy leader could outbid this server every time.
            // A candidate must get it, since only a leader repeats its requests.
            let is_for_leader = self.consensus.group().leader() == Some(*to);
            return is_for_leader && self.consensus.is_storing_ballot() && self.wants_election();
        }
        if let Output::Send(to, message) = output {
            self.crash_after(*to, message);
        } else if let Output::Broadcast(message) = output
            && let Some(mut ids) = self.last_receivers(message)
        {
            ids.remove(&self.id);
            for id in ids {
                self.send(cx, id, &Message::Paxos(message.clone()));
            }
            self.exit(cx);
        }
        self.crashes.exiting
    }

    /// If broadcasting `message` triggers a crash point, returns the servers that still receive it.
    #[cold]
    fn last_receivers(&mut self, message: &PaxosMessage) -> Option<BTreeSet<u32>> {
        let (step, value) = if let PaxosMessage::P1a(..) = message {
            (Step::P1a, None)
        } else if let PaxosMessage::P2a(_, _, value) = message {
            (Step::P2a, Some(value))
        } else if let PaxosMessage::Decide(_, slot) = message {
            (Step::Decision, self.value_of(*slot))
        } else {
            return None;
        };
        let serves = match value {
            Some(value) => value.commands().any(|entry| entry.server == self.id),
            None => !self.requests.is_empty(),
        };
        let points = &self.crashes.points;
        let receivers = points.iter().find_map(|crash| match crash {
            CrashPoint::Sending(at, ids) if serves && *at == step => Some(ids.clone()),
            CrashPoint::Sending(..) | CrashPoint::AfterP1b | CrashPoint::AfterP2b => None,
        });
        // A leader sends its P2b to itself. It must announce the decision before it exits, because
        // the command may come from another server's client.
        let is_over = step == Step::Decision && points.contains(&CrashPoint::AfterP2b);
        self.crashes.is_due |= is_over && value.is_some_and(Value::has_command);
        receivers
    }

    /// Returns whether this server must win an election, even if it leads already, to reach an
    /// armed crash point. Until then it does not forward its clients' commands. A non-voter cannot
    /// lead, so it never has to.
    pub(crate) fn must_lead_to_crash(&self) -> bool {
        let leads = self.consensus.leads().is_some();
        let mut points = self.crashes.points.iter();
        let must_lead = points.any(|crash| match crash {
            CrashPoint::AfterP1b | CrashPoint::AfterP2b => false,
            CrashPoint::Sending(Step::P1a, _) => true,
            CrashPoint::Sending(Step::P2a | Step::Decision, _) => !leads,
        });
        must_lead && self.consensus.has_vote()
    }

    /// Returns whether a client's command is pending and an armed crash point requires an election.
    fn wants_election(&self) -> bool {
        !self.requests.is_empty() && self.must_lead_to_crash()
    }

    pub(crate) fn lead_to_crash(&mut self, cx: &Cx<'_>) {
        if self.wants_election() && !self.is_leader_busy() {
            self.consensus.take_over(cx.now());
        }
    }

    /// Returns whether another server leads, and has yet to finish the proposals that this one had
    /// accepted from it when it began to wait. Two armed servers would otherwise keep deposing each
    /// other while the vote of a slow disk is missing. Later proposals don't count, since a stream
    /// of them may never end.
    #[cold]
    fn is_leader_busy(&mut self) -> bool {
        let group = self.consensus.group();
        let leader = group.leader().map(|id| &group.peers()[id as usize]);
        let leading = leader.and_then(|peer| peer.status.leading);
        let frontier = self.consensus.frontier();
        let last_accepted = || {
            let records = self.consensus.records_after(frontier);
            let accepted = records.filter_map(|record| {
                let Record::Accepted(slot, at, _) = record else {
                    return None;
                };
                (Some(at) == leading).then_some((at, slot))
            });
            accepted.max()
        };
        let awaited = self.crashes.awaited.filter(|(at, _)| Some(*at) == leading);
        self.crashes.awaited = awaited.or_else(last_accepted);
        self.crashes
            .awaited
            .is_some_and(|(_, slot)| slot >= frontier)
    }
}
