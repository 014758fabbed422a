//! Skips the time in which the entities only wait.

use super::Simulation;
use crate::directive::Span;
use crate::endless::DROPPED_TIMER;
use crate::history::History;
use crate::network::Network;
use crate::waits::{self, SHORT_WAIT, Wait};
use crate::{DAY, HOUR, clients};
use chatroom_machine::Duration;
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, MAX_MOMENT};

/// The longest skip while a client waits: servers may forget a client that is silent for a day.
const MAX_SKIP_WITH_CLIENTS: u64 = 6 * HOUR;
/// What is further away is not worth that many skips. No pause goes there, and no client waits for it.
const FAR: u64 = 10 * 366 * DAY;

impl Simulation<'_> {
    /// Advances all clocks, whatever is due meanwhile.
    pub(super) fn skip(&mut self, network: &mut Network, time: u64) {
        self.sessions.oversleep(time);
        self.advance(network, time);
    }

    /// Advances all clocks, which is much cheaper than simulating the heartbeats of that time.
    fn advance(&mut self, network: &mut Network, time: u64) {
        let jump = |host| Change::Jump(Host(host), Duration::from_micros(time));
        network.changes.extend((0..self.plan.hosts).map(jump));
        self.history.skipped += time;
        self.skipped_at = self.history.now;
    }

    /// Lets the timers of the next hour fire: all of them, or in every other seed the first.
    pub(super) fn overtake_slow_handler(&mut self, network: &mut Network) {
        let waits = waits::all(&self.history);
        let left = waits.map(|wait| wait.due.saturating_sub(self.history.clock()));
        let left = left.filter(|left| (SHORT_WAIT / 2..=HOUR).contains(left));
        let time = if self.plan.seed.is_multiple_of(2) {
            left.max()
        } else {
            left.min()
        };
        if let Some(time) = time {
            self.skip(network, time);
        }
    }

    /// Moves on to whatever comes next. No handler or background task may be running.
    pub(super) fn let_time_pass(&mut self, network: &mut Network) {
        if self.sessions.are_busy(self.history.now) {
            return;
        }
        if self.script.pause.is_some() || self.sessions.next_wake().is_some() {
            self.continue_pause(network);
        } else if let Some(wait) = waits::all(&self.history).min_by_key(|wait| wait.due) {
            self.skip_to(network, &wait, u64::MAX);
        }
    }

    /// Takes the waits in their order, until the plan's pause ends or a session wakes.
    fn continue_pause(&mut self, network: &mut Network) {
        if !self.history.is_quiet() {
            return;
        }
        let wake = self.sessions.next_wake();
        if wake.is_some() && waits::has_endless(&self.history) {
            // The session may miss their effects.
            self.history.counts.hit(DROPPED_TIMER);
        }
        let end = self.script.pause.as_mut().map(|pause| {
            *pause.until.get_or_insert_with(|| {
                let until = end_of(pause.span, &self.history).min(self.horizon.unwrap_or(u64::MAX));
                let length = until.saturating_sub(self.history.clock());
                self.history.pauses.push(length);
                until
            })
        });
        let history = &self.history;
        let Some(until) = end.into_iter().chain(wake).min() else {
            return;
        };
        let next = waits::in_order(history).min_by_key(|wait| wait.due);
        let next = next.filter(|wait| wait.due <= until);
        let left = until.saturating_sub(history.clock());
        if left > 0 {
            self.skip_to(network, &next.unwrap_or(Wait::until(until, 0)), left);
        } else if next.is_none() || history.now >= self.skipped_at + clients::TIMEOUT {
            self.sessions.wake(until);
            if end == Some(until) {
                self.script.end_pause(history.now);
            }
        }
    }

    /// Skips towards the end of `wait`, by at most `limit`.
    fn skip_to(&mut self, network: &mut Network, wait: &Wait, limit: u64) {
        let history = &self.history;
        let &Wait {
            due,
            slack,
            is_delay,
        } = wait;
        let left = due.saturating_sub(history.clock());
        let mut time = if left == 0 { slack } else { left };
        if (if is_delay { slack } else { time }) <= SHORT_WAIT {
            return;
        }
        let has_clients = history.unanswered().next().is_some();
        if has_clients {
            if left > FAR {
                return;
            }
            time = time.min(MAX_SKIP_WITH_CLIENTS);
        }
        // Gives what is due the time to happen, and clients the time to repeat their calls.
        let must_pause = left == 0 || time > HOUR / 4;
        let mut since = self.skipped_at.max(self.calm_at());
        if !is_delay && left == 0 {
            since = since.max(history.progress_at);
        }
        // An application's days are many, and a call since the last skip shows that it has had its effect.
        let has_recovered = history.progress_at > since && history.is_quiet();
        let may_hurry = !self.application.is_traceable() && left > 0 && !has_clients;
        if must_pause && !(may_hurry && has_recovered) && history.now < since + clients::TIMEOUT {
            return;
        }
        // What is merely late counts as progress, but what is lost must not.
        if history.clock() < due + 2 * slack {
            self.history.progress_at = self.history.now;
        }
        let time = time.min(limit).min(MAX_MOMENT);
        if left == 0 {
            self.skip(network, time);
        } else {
            self.advance(network, time);
        }
    }
}

/// Returns the clock at which a pause that begins now ends.
fn end_of(span: Span, history: &History) -> u64 {
    let clock = history.clock();
    match span {
        Span::Time(time) => clock + time,
        Span::Timer { index, lead } => {
            let dues = waits::in_order(history).map(|wait| wait.due);
            let mut dues: Vec<_> = dues
                .filter(|due| (clock + 1..clock + FAR).contains(due))
                .collect();
            dues.sort_unstable();
            let due = index.checked_rem(dues.len()).map(|index| dues[index]);
            due.map_or(clock, |due| due.saturating_sub(lead))
        }
    }
}
