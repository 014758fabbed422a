//! Decides when the [steps](super::steps) of a small run happen. Most wait until the servers have
//! sent a few more kinds of messages, and so fall between the phases of any protocol.
//!
//! Evaluate any change to these probabilities with `tools/bench/detection.py`.

use super::MS;
use super::aim::{Cue, Cues};
use super::draft::Trial;
use super::kinds::DescribeTo;
use super::small::Material;
use super::steps::Steps;
use super::trial::{Director, flight};
use crate::names::{Client, Host};
use crate::observer::{Context, DiskEvent, Event, Observer, Violation};
use crate::plan::{Change, Plan};
use crate::random::Choice;
use chatroom_machine::Machine;
use std::collections::BTreeSet;

/// How long the last reads may take, and the servers to calm down before them, in microseconds.
const PATIENCE: u64 = 1_000 * MS;

enum Stage {
    /// Before the step with this index, or the end of all faults.
    Step(u64, Wait),
    /// Before the first or the second round of last reads, which begins by the deadline.
    Calming {
        round: usize,
        deadline: u64,
    },
    Reading {
        round: usize,
    },
    Over,
}

/// The cues that a step waits for.
#[derive(Default)]
struct Wait {
    kinds: usize,
    seen: BTreeSet<u64>,
    /// The only server whose cues count, if any.
    focus: Option<Host>,
    counts_writes: bool,
}

impl Wait {
    /// Returns whether this is one of the awaited cues.
    fn counts(&mut self, cue: &Cue) -> bool {
        self.seen.len() < self.kinds
            && (self.counts_writes || !cue.is_write)
            && self.focus.is_none_or(|focus| focus == cue.sender)
            && self.seen.insert(cue.kind)
    }
}

/// Directs one small run. Times are in microseconds.
pub(super) struct Race<'a> {
    plan: &'a Plan,
    describe: DescribeTo<'a>,
    choice: Choice,
    /// The factor for all times that depend on the protocol's timeouts.
    scale: u64,
    steps: Steps<'a>,
    step_count: u64,
    /// Whether the steps meet the servers' first messages.
    begins_at_once: bool,
    cues: Cues,
    stage: Stage,
    /// When the stage ends, unless something happens before.
    wake_at: u64,
    is_stalled: bool,
}

impl<'a> Race<'a> {
    pub(super) fn new(
        plan: &'a Plan,
        (trial, material): (&Trial, &'a Material),
        choice: Choice,
        describe: DescribeTo<'a>,
    ) -> Self {
        let most = (2 << choice.on("length").below(3)) + 1;
        let begin = choice.on("begin").between(150 * MS, 700 * MS) * trial.scale;
        let mut race = Self {
            plan,
            describe,
            choice,
            scale: trial.scale,
            steps: Steps::new(plan, material, trial, choice),
            step_count: choice.on("steps").between(2, most),
            begins_at_once: material.earliest == 0 && choice.on("at once").chance(150),
            cues: Cues::new(trial.scale),
            stage: Stage::Step(0, Wait::default()),
            wake_at: (begin + 5 * flight(plan)).max(material.earliest),
            is_stalled: false,
        };
        if race.begins_at_once {
            race.await_step(0, 0);
        }
        race
    }

    /// Returns whether one of the last reads got no reply.
    pub(super) const fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    fn await_step(&mut self, index: u64, now: u64) {
        let choice = self.choice.at(index).on("wait");
        let timeouts = self.scale * choice.on("timeouts").between(300 * MS, 700 * MS);
        let flight = self.steps.flight();
        let (kinds, longest) = match choice.below(100) {
            // A fault does most harm if the others get to decide before it ends.
            _ if index == self.step_count && choice.on("settles").chance(850) => (0, timeouts),
            0..10 => (0, choice.on("soon").below(flight)),
            10..25 => (0, timeouts),
            _ => {
                let most = 3 << choice.on("far").below(2);
                (choice.on("cues").between(1, most), timeouts)
            }
        };
        let focus = choice.on("focus").pick(self.steps.asked()).copied();
        let wait = Wait {
            kinds: kinds as usize,
            seen: BTreeSet::new(),
            focus: focus.filter(|_| choice.on("is focused").chance(500)),
            counts_writes: choice.on("counts writes").chance(150),
        };
        self.stage = Stage::Step(index, wait);
        self.wake_at = now + 1 + longest + kinds * flight;
        self.cues.forget();
    }

    fn notice(&mut self, cue: &Cue, now: u64) {
        match &mut self.stage {
            Stage::Step(index, wait) => {
                if !wait.counts(cue) {
                    return;
                }
                self.steps.aim_at(cue);
                if wait.seen.len() == wait.kinds {
                    // Before the message arrives anywhere, or when it has reached some servers.
                    let choice = self.choice.at(*index);
                    let longest = flight(self.plan) * u64::from(choice.on("late").chance(200));
                    self.wake_at = now + choice.on("delay").between(1, longest);
                }
            }
            &mut Stage::Calming { deadline, .. } => self.wake_at = deadline.min(now + self.calm()),
            Stage::Reading { .. } | Stage::Over => {}
        }
    }

    /// Returns how long servers must have had nothing new to say before the last reads.
    fn calm(&self) -> u64 {
        let timeouts = (50 * MS) << self.choice.on("calm").below(4);
        self.scale * timeouts + 2 * flight(self.plan)
    }

    fn patience(&self) -> u64 {
        self.scale * PATIENCE + 2 * flight(self.plan)
    }

    fn await_calm(&mut self, round: usize, now: u64) {
        let deadline = now + self.patience();
        self.stage = Stage::Calming { round, deadline };
        self.wake_at = deadline.min(now + self.calm());
    }

    fn end_stage(&mut self) {
        let now = self.wake_at;
        let heal = self.plan.phases.heal.as_micros();
        // Each round of reads has two stages.
        let has_time = now + 4 * self.patience() < heal;
        self.steps.now = now;
        match std::mem::replace(&mut self.stage, Stage::Over) {
            _ if now >= heal => {}
            Stage::Step(0, _) if !self.begins_at_once => {
                self.steps.open(self.choice.at(0));
                self.await_step(1, now);
            }
            Stage::Step(index, _) if index < self.step_count && has_time => {
                self.steps.take(self.choice.at(index));
                self.await_step(index + 1, now);
            }
            Stage::Step(..) => {
                self.steps.heal();
                self.await_calm(0, now);
            }
            Stage::Calming { round, .. } => {
                self.steps.read_everywhere(round);
                self.stage = Stage::Reading { round };
                self.wake_at = now + self.patience();
            }
            Stage::Reading { round } => {
                self.is_stalled |= !self.is_answered();
                if round == 0 && self.steps.restart(self.choice.on("restart")) {
                    self.await_calm(1, now);
                }
            }
            Stage::Over => {}
        }
    }

    fn is_answered(&self) -> bool {
        self.steps.unanswered.values().all(|count| *count == 0)
    }

    fn received(&mut self, client: Client, bytes: &[u8], now: u64) {
        if let Some(count) = self.steps.unanswered.get_mut(&client.host) {
            *count = count.saturating_sub(bytes.iter().filter(|byte| **byte == b'\n').count());
        }
        if matches!(self.stage, Stage::Reading { .. }) && self.is_answered() {
            self.wake_at = now + 1;
        }
    }
}

impl Director for Race<'_> {
    fn next_at(&self) -> Option<u64> {
        let change_at = self.steps.next_at().unwrap_or(u64::MAX);
        (!matches!(self.stage, Stage::Over)).then_some(self.wake_at.min(change_at))
    }

    fn act(&mut self) -> Option<Change> {
        if self.steps.next_at().is_some_and(|at| at <= self.wake_at) {
            return self.steps.next_change();
        }
        self.end_stage();
        None
    }
}

impl<M: Machine> Observer<M> for Race<'_> {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        let now = context.now.as_micros();
        match *event {
            Event::Sent {
                who, link, bytes, ..
            } => {
                // The last reads wait for no cue, and descriptions are expensive.
                let is_reading = matches!(self.stage, Stage::Reading { .. });
                let describe: DescribeTo<'_> = if is_reading {
                    &|_, _| false
                } else {
                    self.describe
                };
                for cue in self.cues.sent((who.host, link), bytes, now, describe) {
                    self.notice(&cue, now);
                }
            }
            Event::Disk {
                who,
                event: DiskEvent::Storing { volume, .. },
            } => {
                if let Some(cue) = self.cues.storing(who.host, volume) {
                    self.notice(&cue, now);
                }
            }
            Event::Opened {
                who, link, peer, ..
            } => self.cues.opened(who.host, link, peer),
            Event::Started { who } => {
                self.steps.running.insert(who.host);
                self.steps.unanswered.remove(&who.host);
            }
            Event::Ended { who, .. } => _ = self.steps.running.remove(&who.host),
            Event::ClientLost { client, .. } => _ = self.steps.unanswered.remove(&client.host),
            Event::ClientReceived { client, bytes, .. } => self.received(client, bytes, now),
            _ => {}
        }
        Ok(())
    }
}
