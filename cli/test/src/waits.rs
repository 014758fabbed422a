//! What the entities wait for that only time can bring. The simulation skips that time.

use crate::effect::{Due, RequestKind};
use crate::history::{Begun, History, LEASE, Timer};
use crate::{DAY, SECOND};

/// For how long a schedule goes on while a reply is deferred.
const MAX_SCHEDULE_WAIT: u64 = 92 * DAY;
/// Waits up to this long are simulated. For longer ones all clocks are advanced.
pub(crate) const SHORT_WAIT: u64 = SECOND;

pub(crate) struct Wait {
    /// When it ends at the earliest, by [`History::clock`].
    pub(crate) due: u64,
    /// By how much it may end later.
    pub(crate) slack: u64,
    /// Whether it is a plain delay in log time. The others end by way of a supervisor.
    pub(crate) is_delay: bool,
}

impl Wait {
    /// A wait that has already ended.
    const OVER: Self = Self {
        due: 0,
        slack: 0,
        is_delay: false,
    };

    /// Log time stands still without a leader, so a delay can be late by up to its whole length.
    const fn delay(from: u64, delay: u64) -> Self {
        Self {
            due: from + delay,
            slack: delay,
            is_delay: true,
        }
    }

    pub(crate) const fn until(due: u64, slack: u64) -> Self {
        Self {
            due,
            slack,
            is_delay: false,
        }
    }
}

/// Returns the timers that must fire before the entities are at rest. A schedule that has fired a
/// few times only counts while something else may depend on it.
pub(crate) fn awaited_timers(history: &History) -> impl Iterator<Item = &Timer> {
    let timers = history
        .entities
        .values()
        .flat_map(|entity| entity.timers.values());
    let is_recent = move || {
        let mut requests = history.requests.iter().map(|request| request.began_at);
        history.clock() < requests.next_back().unwrap_or(0) + MAX_SCHEDULE_WAIT
    };
    timers.filter(move |timer| {
        history.rounds.awaits(&timer.fired) || history.awaits_deferred_reply() && is_recent()
    })
}

pub(crate) fn all(history: &History) -> impl Iterator<Item = Wait> {
    let timers = awaited_timers(history).filter_map(|timer| of_timer(history, timer));
    let pending_requests = history.open_requests();
    timers
        .chain(pending_requests.filter_map(|pending_request| of_request(history, pending_request)))
}

/// Returns the waits that a pause of the plan takes one by one. Those of an endless series are left
/// out, so they end late, as after an outage.
pub(crate) fn in_order(history: &History) -> impl Iterator<Item = Wait> {
    let rounds = &history.rounds;
    let entities = history.entities.iter();
    let timers = entities.flat_map(move |(address, entity)| {
        let timers = entity.timers.values();
        timers
            .filter(move |timer| !rounds.is_over_limit(address) && timer.fired.len() < rounds.limit)
    });
    let pending_requests = history.open_requests();
    let pending_requests = pending_requests
        .filter(move |pending_request| !rounds.is_over_limit(history.owner(pending_request)));
    let timers = timers.filter_map(|timer| of_timer(history, timer));
    timers
        .chain(pending_requests.filter_map(|pending_request| of_request(history, pending_request)))
}

/// Returns whether [`in_order`] leaves any out.
pub(crate) fn has_endless(history: &History) -> bool {
    let rounds = &history.rounds;
    history.entities.iter().any(|(address, entity)| {
        let mut timers = entity.timers.values();
        rounds.is_over_limit(address) || timers.any(|timer| timer.fired.len() >= rounds.limit)
    })
}

fn of_timer(history: &History, timer: &Timer) -> Option<Wait> {
    Some(match timer.due {
        Due::After(delay) => Wait::delay(timer.set_at, delay),
        // No slack: whatever has happened before a date, it is not late.
        Due::At(date) => Wait::until(history.calendar.clock_at(date), 0),
        Due::Every(_) => {
            let [next, following] = timer.upcoming?;
            Wait::until(history.calendar.clock_at(next), following - next)
        }
    })
}

fn of_request(history: &History, begun: &Begun) -> Option<Wait> {
    let delay = begun.pending_request.delay;
    match begun.pending_request.kind {
        RequestKind::Post { .. } if begun.cancelled.is_some() => Some(Wait::OVER),
        RequestKind::Post { timeout } => match history.arrivals.get(&begun.tag) {
            None => Some(Wait::delay(begun.due - delay, delay)),
            Some(call) if history.deliveries[*call].reply.is_some() => Some(Wait::OVER),
            Some(_) => Some(Wait::delay(begun.due - delay, delay + timeout?)),
        },
        // A background task may also wait until another's lease has lapsed.
        RequestKind::BackgroundTask(policy) => Some(match history.last_attempt(begun) {
            None if begun.cancelled.is_some() => Wait::until(0, LEASE),
            None => Wait::until(begun.due, delay.max(LEASE)),
            Some(attempt) => {
                let backoff = attempt.backoff(policy);
                let pauses = begun.cancelled.is_none()
                    && !attempt.is_final(policy)
                    && !attempt.has_code("again");
                let due = attempt.stopped_at? + if pauses { backoff } else { 0 };
                Wait::until(due, backoff.max(LEASE))
            }
        }),
    }
}
