//! Crashes at certain protocol steps, as the lab's commands request: they cut the output of the
//! protocol short.

use crate::command::{CrashPoint, Step};
use crate::message::{Message, PaxosMessage};
use crate::rules::Rules;
use crate::state_machine::StateMachine;
use crate::value::Value;
use crate::{Cx, Paxos};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use chatroom_consensus::Output;

/// The steps at which this server is to crash.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Crashes {
    points: Vec<CrashPoint>,
    /// Whether it has reached one, and ends once everything is done that follows from it.
    is_due: bool,
    /// Whether the server ends as soon as its output is sent. Until then it handles nothing.
    pub(crate) exiting: bool,
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Notes at which step to crash. The next message may have overtaken this command: then it is
    /// accepted, but not decided yet.
    pub(crate) fn arm(&mut self, cx: &mut Cx<'_>, point: CrashPoint) {
        let is_over = point == CrashPoint::AfterP1b;
        self.crashes.points.push(point);
        // Its next proposal is for its client's command.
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

    /// Ends the server as soon as its output is sent. Until then it handles nothing.
    #[cold]
    fn exit(&mut self, cx: &mut Cx<'_>) {
        self.announcements.release(cx);
        self.crashes.exiting = true;
        cx.shut_down();
    }

    /// Ends the server if it has reached a step at which it is to crash.
    pub(crate) fn exit_if_due(&mut self, cx: &mut Cx<'_>) {
        if self.crashes.is_due && !self.crashes.exiting {
            self.exit(cx);
        }
    }

    /// Ends the server instead of accepting a client's command if it is to crash between the two
    /// phases. With a stable leader phase 1 is long over: the promise covers all later slots.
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

    /// Notes that a message is sent to a server, after which this one may have to end.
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

    /// Returns whether the server ends instead of carrying out an output. If it is to crash at this step, and
    /// a message to all serves a command of its own clients, only the given peers get that.
    pub(crate) fn crashes_at(&mut self, cx: &mut Cx<'_>, output: &Output<Value>) -> bool {
        if self.crashes.points.is_empty() || self.crashes.exiting {
            return self.crashes.exiting;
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

    /// Returns who receives the last message of this server, if it is this one.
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
        // A leader confirms to itself, and must announce the decision before it ends: the command may
        // be another server's.
        let is_over = step == Step::Decision && points.contains(&CrashPoint::AfterP2b);
        self.crashes.is_due |= is_over && value.is_some_and(Value::has_command);
        receivers
    }

    /// Returns whether this server must become the leader, or the leader again, to reach the step at
    /// which it is to crash. Until then it keeps its clients' commands to itself. A server without a
    /// vote cannot lead.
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

    /// Tries to become the leader if a client's command waits for that.
    pub(crate) fn lead_to_crash(&mut self, cx: &Cx<'_>) {
        if !self.requests.is_empty() && self.must_lead_to_crash() {
            self.consensus.take_over(cx.now());
        }
    }
}
