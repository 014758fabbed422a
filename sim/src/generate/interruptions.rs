//! Interrupts one step of a protocol again and again: whoever sends a certain kind of message leaves
//! the [`Majority`] soon afterwards, with a backlog of requests.
//!
//! Some bugs need several takeovers in a row that each end at another point. So a run keeps its kind
//! of message, and varies the delay. The backlogs make each takeover last several round trips.
//! In some runs the sender restarts instead, and the receiver leaves once it has relied on the message.
//!
//! Evaluate any change to these probabilities with `tools/bench/detection.py`.

use super::aim::Cue;
use super::exchanges::{Exchange, Rounds};
use super::majority::Majority;
use super::traffic::MAX_BURST;
use super::{MS, WARM_UP};
use crate::names::Host;
use crate::plan::{Change, CrashMode, DiskFault};
use crate::random::Choice;

/// How many rounds leave a backlog. More would use up the requests of the steady clients.
const BACKLOGS: u64 = 16;
/// After this many rounds, each lasts until its deadline. An exchange may itself cause the awaited
/// message, such as a greeting, and rounds would then follow each other at the network's speed.
const QUICK_ROUNDS: u64 = 100;

/// Times are in microseconds.
pub(super) struct Interruptions {
    majority: Majority,
    /// The longest time that a message travels.
    flight: u64,
    /// The factor for all times that depend on the protocol's timeouts.
    scale: u64,
    /// Ranks the kinds of messages.
    preference: Choice,
    /// Whether the sender restarts, instead of leaving.
    bounces: bool,
    /// The preferred kind among those that the run has shown so far.
    awaited: Option<u64>,
    /// How many rounds have ended.
    rounds: u64,
    /// The earliest time at which a cue ends the round.
    begin: u64,
    /// When the exchange happens even without a cue.
    deadline: u64,
}

impl Interruptions {
    pub(super) fn new(majority: Majority, flight: u64, scale: u64, choice: Choice) -> Self {
        let begin = WARM_UP + 3 * MS * scale;
        Self {
            bounces: majority.may_crash() && choice.on("bounces").chance(300),
            majority,
            flight,
            scale,
            preference: choice.on("preference"),
            awaited: None,
            rounds: 0,
            begin,
            deadline: begin + 300 * MS * scale,
        }
    }

    fn interrupt(&mut self, leaver: Host, now: u64, choice: Choice) -> Exchange {
        // From before its message arrives until several round trips later.
        let longest = (self.flight << choice.on("timing").below(5)) / 2;
        let at = now + 1 + choice.on("delay").between(longest / 2, longest);
        let backlog = choice.on("burst").between(MAX_BURST / 2, MAX_BURST);
        Exchange {
            burst: (self.rounds < BACKLOGS).then_some((leaver, at, backlog)),
            ..self.exchange(leaver, at, choice)
        }
    }

    fn bounce(&mut self, sender: Host, receiver: Host, now: u64, choice: Choice) -> Exchange {
        let at = now + 1 + self.flight;
        let mut exchange = self.exchange(receiver, at, choice);
        // After any other kind of crash, the message might not arrive.
        let mut changes = vec![(now + 1, Change::Kill(sender, CrashMode::Fin))];
        if choice.on("power").chance(500) {
            changes.push((now + 1, Change::Disk(sender, DiskFault::PowerCut)));
        }
        if self.majority.should_run(sender) {
            changes.push((at, Change::Start(sender)));
        }
        exchange.changes.extend(changes);
        exchange
    }

    fn exchange(&mut self, leaver: Host, at: u64, choice: Choice) -> Exchange {
        let patience = choice.on("patience").between(300 * MS, 600 * MS);
        self.begin = at + 1;
        self.deadline = self.begin + self.scale * (patience + self.majority.delay(choice));
        self.rounds += 1;
        if self.rounds >= QUICK_ROUNDS {
            self.begin = self.deadline;
        }
        let changes = self.majority.exchange(leaver, choice).into_iter();
        Exchange {
            changes: changes.map(|change| (at, change)).collect(),
            end: at,
            burst: None,
        }
    }
}

impl Rounds for Interruptions {
    fn react(&mut self, cue: &Cue, now: u64, choice: Choice) -> Option<Exchange> {
        let receiver = cue.receiver?;
        let members = self.majority.members();
        if !members.contains(&cue.sender) {
            return None;
        }
        let kinds = self.awaited.into_iter().chain([cue.kind]);
        self.awaited = kinds.min_by_key(|kind| self.preference.at(*kind).bits());
        let is_due = self.awaited == Some(cue.kind) && now >= self.begin;
        if !is_due {
            None
        } else if self.bounces && members.contains(&receiver) {
            Some(self.bounce(cue.sender, receiver, now, choice))
        } else {
            Some(self.interrupt(cue.sender, now, choice))
        }
    }

    fn tick(&mut self, now: u64, choice: Choice) -> Option<Exchange> {
        let &anyone = choice.on("member").pick(self.majority.members())?;
        (now >= self.deadline).then(|| self.interrupt(anyone, now, choice))
    }
}
