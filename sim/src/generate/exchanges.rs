//! Decides during a trial run when the members of a [`Majority`] are exchanged.
//!
//! Each round awaits one kind of cue, drawn from those that the run has shown so far. Reacting to
//! whichever comes first would interrupt nearly every election in its first step.
//!
//! Evaluate any change to these probabilities with `tools/bench/detection.py`.

use super::aim::Cue;
use super::faults::crash;
use super::majority::Majority;
use super::traffic::burst_size;
use super::{MS, WARM_UP};
use crate::names::Host;
use crate::plan::{Change, DiskFault};
use crate::random::Choice;

/// Divides a run into rounds, each of which ends with an exchange.
pub(super) trait Rounds {
    /// Ends the round if it has awaited this cue.
    fn react(&mut self, cue: &Cue, now: u64, choice: Choice) -> Option<Exchange>;

    /// Ends the round if it has lasted long enough.
    fn tick(&mut self, now: u64, choice: Choice) -> Option<Exchange>;
}

/// Times are in microseconds.
pub(super) struct Exchanges {
    majority: Majority,
    /// The longest time that a message travels.
    flight: u64,
    /// The factor for all times that depend on the protocol's timeouts.
    scale: u64,
    /// The kinds of cues so far: of writes to disk, and of messages and events.
    writes: Vec<u64>,
    others: Vec<u64>,
    round: Round,
}

struct Round {
    /// When the previous exchange is over.
    begin: u64,
    /// When the exchange happens even without a cue.
    deadline: u64,
    awaited: Option<u64>,
    /// Draws the roles and the timing of the exchange.
    style: Choice,
}

/// The changes that end a round.
pub(super) struct Exchange {
    pub(super) changes: Vec<(u64, Change)>,
    /// When the last of them is made.
    pub(super) end: u64,
    /// Who should get a burst of requests as it leaves, when that is, and how many.
    pub(super) burst: Option<(Host, u64, u64)>,
}

impl Exchanges {
    pub(super) fn new(majority: Majority, flight: u64, scale: u64, choice: Choice) -> Self {
        let begin = WARM_UP + 3 * MS * scale;
        Self {
            majority,
            flight,
            scale,
            writes: Vec::new(),
            others: Vec::new(),
            round: Round {
                begin,
                deadline: begin + 300 * MS * scale,
                awaited: None,
                style: choice,
            },
        }
    }

    /// Ends the round. `actor` has just done something, which may be a write to its disk. It may
    /// *forget*: its disk stalls until the exchange, and then it crashes.
    fn exchange(&mut self, actor: Host, is_writing: bool, now: u64, choice: Choice) -> Exchange {
        let style = self.round.style;
        let forgets = self.majority.may_crash()
            && style
                .on("forgets")
                .chance(if is_writing { 750 } else { 200 });
        // Before the actor's messages arrive, around their arrival, or once others have relied on them.
        let flights = [0, 0, 1, 3, 6][style.on("timing").below(5) as usize];
        let at = now
            + 1
            + choice
                .on("delay")
                .between(flights * self.flight / 2, flights * self.flight);
        // What a server forgets matters most if nobody else in the next majority knows it.
        let stays = style.on("stays").chance(if forgets { 800 } else { 350 });
        let others = self
            .majority
            .members()
            .iter()
            .filter(|host| **host != actor);
        let others: Vec<_> = others.copied().collect();
        let other = choice.on("other").pick(&others).filter(|_| stays);
        let leaver = other.copied().unwrap_or(actor);

        let mut changes = Vec::new();
        let mut end = at;
        let hang = |is_on| Change::Disk(actor, DiskFault::Hang(is_on));
        if forgets {
            changes.push((now + 1, hang(true)));
            changes.extend(
                crash(actor, choice.on("fate"))
                    .into_iter()
                    .map(|change| (at, change)),
            );
            changes.push((at, hang(false)));
        }
        let exchanged = self.majority.exchange(leaver, choice);
        changes.extend(exchanged.into_iter().map(|change| (at, change)));
        if forgets && self.majority.should_run(actor) {
            end += choice.on("down").between(MS, 20 * MS);
            changes.push((end, Change::Start(actor)));
        }
        self.round = self.next_round(end + 1, forgets, choice.on("next"));
        let burst = (leaver, at, burst_size(choice));
        Exchange {
            changes,
            end,
            burst: style.on("bursts").chance(500).then_some(burst),
        }
    }

    fn next_round(&self, begin: u64, has_forgotten: bool, choice: Choice) -> Round {
        let patience =
            choice.on("patience").between(300 * MS, 600 * MS) + self.majority.delay(choice);
        let mut round = Round {
            begin,
            deadline: begin + self.scale * patience,
            awaited: None,
            style: choice,
        };
        // A loss shows only if the next majority gets to make its own decisions.
        if choice
            .on("rests")
            .chance(if has_forgotten { 500 } else { 200 })
        {
            return round;
        }
        // Many bugs need the same step to fail several times in a row.
        if self.round.awaited.is_some() && choice.on("repeats").chance(500) {
            (round.awaited, round.style) = (self.round.awaited, self.round.style);
            return round;
        }
        let write = choice
            .on("kind")
            .pick(&self.writes)
            .filter(|_| choice.on("writes").chance(600));
        round.awaited = write.or(choice.on("kind").pick(&self.others)).copied();
        round
    }
}

impl Rounds for Exchanges {
    fn react(&mut self, cue: &Cue, now: u64, choice: Choice) -> Option<Exchange> {
        if !self.majority.members().contains(&cue.sender) {
            return None;
        }
        let known = if cue.is_write {
            &mut self.writes
        } else {
            &mut self.others
        };
        if !known.contains(&cue.kind) {
            known.push(cue.kind);
        }
        // Several members may give the cue, and the first should not always be the one.
        let is_due = self.round.awaited == Some(cue.kind) && choice.chance(700);
        (is_due && now >= self.round.begin)
            .then(|| self.exchange(cue.sender, cue.is_write, now, choice))
    }

    fn tick(&mut self, now: u64, choice: Choice) -> Option<Exchange> {
        let &anyone = choice.on("member").pick(self.majority.members())?;
        (now >= self.round.deadline).then(|| self.exchange(anyone, false, now, choice))
    }
}
