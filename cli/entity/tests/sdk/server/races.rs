//! Notices when servers could do the things of one millisecond in more than one order.
//!
//! A harness chooses one of these orders, so it can't be held to that of a [`Server`](super::Server).
//! This only decides which programs are compared, and errs on the side of seeing a race.

use super::FIRST_DATE;
use chatroom_agents::driver::Run;
use chatroom_entity_protocol::dates::Schedule;
use chatroom_entity_protocol::{Effect, Fields, Task};
use chatroom_machine::Duration;
use std::collections::{BTreeMap, BTreeSet};

/// What is due. Things of one source keep their order. The numbers are those of commits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Timers(u64),
    Dates(u64),
    BackgroundTasks(u64),
    /// With the number of the effect.
    Send(u64, usize),
}

#[derive(Clone, Default)]
pub(crate) struct Races {
    pub(crate) are_seen: bool,
    commits: u64,
    /// By millisecond. What was cancelled stays.
    due: BTreeMap<u64, Source>,
    /// The name and the text of each schedule that was ever set.
    schedules: BTreeSet<(String, String)>,
    /// How many names the last commit has used.
    names: usize,
    /// Whether a held attempt has begun beside the call that runs next.
    has_new_attempts: bool,
    /// Whether the attempts that come now may have become due at one time, for different reasons.
    has_moved: bool,
}

impl Races {
    fn note_due(&mut self, time: u64, source: Source) {
        self.are_seen |= *self.due.entry(time).or_insert(source) != source;
    }

    pub(super) fn note_time(&mut self, time: u64, has_timeouts: bool) {
        let date = FIRST_DATE + time;
        let schedules = self.schedules.iter().filter(|(_, text)| {
            let schedule = Schedule::parse(&mut Fields::new(text)).unwrap();
            chatroom_manifest::next_date(schedule, date - 1) == Ok(date)
        });
        let names: BTreeSet<_> = schedules.map(|(name, _)| name).collect();
        let others = usize::from(self.due.contains_key(&time)) + usize::from(has_timeouts);
        self.are_seen |= names.len() + others > 1;
        self.has_moved = true;
    }

    pub(super) fn note_fired(&mut self, time: u64) {
        self.due.remove(&time);
    }

    /// Attempts run beside each other, and beside calls.
    pub(super) fn note_ready(&mut self, attempts: &[Run], has_call: bool, are_held: bool) {
        self.has_new_attempts = !attempts.is_empty();
        self.are_seen |= self.has_new_attempts && has_call && !are_held;
        if std::mem::take(&mut self.has_moved) && !are_held {
            self.note_release(attempts.iter().map(|run| run.task().id));
        }
    }

    /// Attempts that go on at one time have an order only if one call has started their background
    /// tasks.
    pub(super) fn note_release<'a>(&mut self, ids: impl Iterator<Item = &'a str>) {
        let calls: BTreeSet<_> = ids.map(|id| id.split('.').next()).collect();
        self.are_seen |= calls.len() > 1;
    }

    /// A cancelled attempt takes its time to stop.
    pub(super) fn note_interruption(&mut self) {
        self.are_seen |= self.names > 1;
    }

    pub(super) fn note_commit(&mut self, now: Duration, task: &Task<'_>, effects: &[Effect<'_>]) {
        let time = now.as_micros() / 1_000;
        let was_due = self.due.contains_key(&time);
        let mut timers = 0;
        let mut schedules = 0;
        self.commits += 1;
        self.names = 0;
        let commit = self.commits;
        for (number, effect) in effects.iter().enumerate() {
            if let Effect::Timer { millis, .. } = *effect {
                self.note_due(time + millis, Source::Timers(commit));
                timers += 1;
            } else if let Effect::At { date, .. } = *effect {
                self.note_due(
                    time.max(date.saturating_sub(FIRST_DATE)),
                    Source::Dates(commit),
                );
            } else if let Effect::Every { name, schedule, .. } = *effect {
                self.schedules
                    .insert((name.to_owned(), schedule.to_string()));
                schedules += 1;
            } else if let Effect::Start { delay, .. } = *effect {
                self.note_due(time + delay, Source::BackgroundTasks(commit));
            } else if let Effect::Post { delay, timeout, .. } = *effect {
                let delays = [Some(delay), timeout.map(|timeout| delay + timeout)];
                for delay in delays.into_iter().flatten().filter(|delay| *delay > 0) {
                    self.note_due(time + delay, Source::Send(commit, number));
                }
            } else if *effect == Effect::Delete {
                // Its events expire at a full minute, which a microsecond can change.
                self.are_seen |= time.is_multiple_of(60_000);
            } else if !matches!(effect, Effect::Cancel(_)) {
                continue;
            }
            self.names += 1;
        }
        // The timers of a call are a microsecond apart, and must stay within their millisecond.
        self.are_seen |= timers > 0 && now.as_micros() % 1_000 + timers > 1_000;
        // What is due may join the mailbox, or begin, before or after this commit.
        let is_late = task.date.is_some_and(|date| date < FIRST_DATE + time);
        let is_harmless = self.names == 0 || is_late && self.names == 1 && schedules == 1;
        self.are_seen |= (was_due || self.has_new_attempts || is_late) && !is_harmless;
        // After a late run, the next date of its schedule may be due.
        if is_late {
            self.due.entry(time).or_insert(Source::Dates(commit));
            let names: BTreeSet<_> = self.schedules.iter().map(|(name, _)| name).collect();
            self.are_seen |= names.len() > 1;
        }
    }
}
