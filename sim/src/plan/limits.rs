//! The limits on a plan, and the error type for invalid plans.

use super::{Change, Direction, DiskFault, Net, Plan, ScheduledChange};
use crate::names::Host;
use std::fmt;

/// The maximum number of hosts.
pub const MAX_HOSTS: u16 = 64;
/// The maximum number of changes in a plan.
pub(crate) const MAX_EVENTS: usize = 200_000;
/// The maximum size of a [`Change::Say`], in bytes.
pub const MAX_SAY: usize = 1 << 20;
/// The maximum size of a plan's text, in bytes.
pub const MAX_TEXT: usize = 64 << 20;
/// The maximum number of notes in a plan.
pub(crate) const MAX_NOTES: usize = 64;
/// The maximum size of a note, its key and value together, in bytes.
pub const MAX_NOTE: usize = 1 << 16;
/// The latest time and the longest duration, in microseconds: about 115 days.
pub const MAX_MOMENT: u64 = 10_000_000_000_000;

/// The key of the note that sets [`Plan::flood_limit`].
pub(crate) const FLOOD_LIMIT_NOTE: &str = "flood-limit";
/// Simulating this much work takes a few seconds in a debug build.
const DEFAULT_FLOOD_LIMIT: u64 = 250_000;
/// The key of the note that sets [`Plan::invariant_interval`].
pub(crate) const INVARIANT_INTERVAL_NOTE: &str = "invariant-interval";
/// A check scans a server's state, so it costs more than handling an input. The interval is prime so
/// that it does not fall into step with periodic traffic.
const DEFAULT_INVARIANT_INTERVAL: u64 = 17;
/// The key of the note that sets [`Plan::most_down`].
pub(crate) const MOST_DOWN_NOTE: &str = "most-down";
/// The key of the note that sets [`Plan::split_batches`].
pub(crate) const SPLIT_BATCHES_NOTE: &str = "split-batches";
/// The key of the note that sets [`Plan::clogs_pass_dials`].
const CLOGS_PASS_DIALS_NOTE: &str = "clogs-pass-dials";
/// The key of the note that sets [`Plan::repaired_net`].
pub(crate) const HEAL_NET_NOTE: &str = "heal-repairs-net";
/// The key of the note that tells a world that a trial run may take disks.
pub const LOSES_DISKS_NOTE: &str = "loses-disks";
pub(super) const NUMERIC_NOTES: [&str; 7] = [
    CLOGS_PASS_DIALS_NOTE,
    FLOOD_LIMIT_NOTE,
    HEAL_NET_NOTE,
    INVARIANT_INTERVAL_NOTE,
    LOSES_DISKS_NOTE,
    MOST_DOWN_NOTE,
    SPLIT_BATCHES_NOTE,
];
/// The key of the note that sets [`Plan::saved_for`].
pub(crate) const SAVED_FOR_NOTE: &str = "saved-for";

const MAX_BUFFER: u32 = 16 << 20;
const MAX_BACKLOG: u32 = 65_536;
/// The largest drift of a clock, in parts per million.
pub const MAX_DRIFT: u32 = 500_000;

/// An error in a plan that cannot be parsed or run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlanError {
    /// The line of the text, from 1; 0 if the error concerns no single line.
    pub line: usize,
    /// What was expected and what was found.
    pub text: String,
}

impl fmt::Display for PlanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.line > 0 {
            write!(f, "line {}: ", self.line)?;
        }
        f.write_str(&self.text)
    }
}

impl std::error::Error for PlanError {}

/// Returns an error about a line, numbered from 1, or about no single line if `line` is 0.
///
/// # Errors
/// Always.
pub fn fault<T>(line: usize, text: impl Into<String>) -> Result<T, PlanError> {
    Err(PlanError {
        line,
        text: text.into(),
    })
}

fn within(name: &str, value: u64, low: u64, high: u64) -> Result<(), PlanError> {
    if (low..=high).contains(&value) {
        Ok(())
    } else {
        fault(0, format!("{name} is {value}, expected {low} to {high}"))
    }
}

impl Plan {
    /// Checks that the plan is within its bounds.
    ///
    /// # Errors
    /// The first value that is out of bounds.
    pub fn check(&self) -> Result<(), PlanError> {
        self.check_settings(|_| 0)?;
        self.events
            .iter()
            .try_for_each(|event| self.check_event(event))
    }

    fn number(&self, note: &str) -> Option<u64> {
        self.notes.get(note)?.parse().ok()
    }

    /// Returns the units of work that servers may do in a burst, beyond what the changes explain.
    pub(crate) fn flood_limit(&self) -> u64 {
        self.number(FLOOD_LIMIT_NOTE).unwrap_or(DEFAULT_FLOOD_LIMIT)
    }

    /// Returns how many inputs a server handles between two checks of its invariants; 0 for no checks.
    pub(crate) fn invariant_interval(&self) -> u64 {
        self.number(INVARIANT_INTERVAL_NOTE)
            .unwrap_or(DEFAULT_INVARIANT_INTERVAL)
    }

    /// Returns how many servers faults may take down at once.
    pub(crate) fn most_down(&self) -> Option<u64> {
        self.number(MOST_DOWN_NOTE)
    }

    /// Returns how many of 1000 crashes during a write find that it had only some of the records.
    pub(crate) fn split_batches(&self) -> u64 {
        self.number(SPLIT_BATCHES_NOTE).unwrap_or(0)
    }

    /// Returns whether a dial succeeds although a direction is clogged.
    pub(crate) fn clogs_pass_dials(&self) -> bool {
        self.number(CLOGS_PASS_DIALS_NOTE)
            .is_some_and(|is_on| is_on > 0)
    }

    /// Returns the settings that the first heal gives the network, if it changes any.
    pub(crate) fn repaired_net(&self) -> Option<Net> {
        let is_wanted = self.number(HEAL_NET_NOTE).is_some_and(|is_on| is_on > 0);
        self.net.repaired().filter(|_| is_wanted)
    }

    /// Checks everything but the single events. `line_of` gives the line of a setting, for errors.
    pub(super) fn check_settings(&self, line_of: impl Fn(&str) -> usize) -> Result<(), PlanError> {
        let within = |name: &str, value, low, high| {
            within(name, value, low, high).or_else(|error| fault(line_of(name), error.text))
        };
        within("hosts", self.hosts.into(), 1, MAX_HOSTS.into())?;
        let phases = &self.phases;
        let mut before = 0;
        for (name, moment) in [
            ("warm-up", phases.warm_up),
            ("trouble", phases.trouble),
            ("heal", phases.heal),
            ("end", phases.end),
        ] {
            within(name, moment.as_micros(), before, MAX_MOMENT)?;
            before = moment.as_micros();
        }
        let net = &self.net;
        for (name, span, low) in [
            ("latency", net.latency, 1),
            ("jitter", net.jitter, 0),
            ("client-latency", net.client_latency, 1),
            ("client-jitter", net.client_jitter, 0),
            ("resend", net.resend, 0),
            ("timer-late", net.timer_late, 0),
        ] {
            within(name, span.as_micros(), low, MAX_MOMENT)?;
        }
        within("split", net.split.into(), 0, 1000)?;
        within("short-write", net.short_write.into(), 0, 1000)?;
        within("buffer", net.buffer.into(), 1, MAX_BUFFER.into())?;
        within("read", net.read.into(), 1, MAX_BUFFER.into())?;
        within("backlog", net.backlog.into(), 1, MAX_BACKLOG.into())?;
        within(
            "the number of notes",
            self.notes.len() as u64,
            0,
            MAX_NOTES as u64,
        )?;
        for key in NUMERIC_NOTES {
            if let Some(value) = self.notes.get(key)
                && value.parse::<u64>().is_err()
            {
                let text = format!("the note {key} is {value:?}, expected a number");
                return fault(0, text);
            }
        }
        for (key, value) in &self.notes {
            let size = key.len() + value.len();
            within("the size of a note", size as u64, 0, MAX_NOTE as u64)?;
            let word = !key.is_empty() && key.bytes().all(|b| b.is_ascii_graphic());
            if !word || value.trim() != value || value.contains(['\n', '\r']) {
                return fault(
                    0,
                    format!("the note {key:?} is not a word and the rest of a line"),
                );
            }
        }
        within(
            "the number of events",
            self.events.len() as u64,
            0,
            MAX_EVENTS as u64,
        )
    }

    /// Checks that an event is within the bounds of this plan.
    pub(super) fn check_event(&self, event: &ScheduledChange) -> Result<(), PlanError> {
        within("a moment", event.at.as_micros(), 0, MAX_MOMENT)?;
        self.check_change(&event.change)
    }

    /// Checks that a change is within the bounds of this plan.
    pub(crate) fn check_change(&self, change: &Change) -> Result<(), PlanError> {
        for host in change.hosts().into_iter().flatten() {
            if host >= Host(self.hosts) {
                return fault(0, format!("host {host} is outside 0 to {}", self.hosts - 1));
            }
        }
        let too = |what: &str, most: u64| {
            fault(
                0,
                format!("{what} in \"{change}\" is out of bounds: expected at most {most}"),
            )
        };
        match change {
            Change::Cut(direction)
            | Change::Mend(direction)
            | Change::Clog(direction)
            | Change::Unclog(direction)
            | Change::Reset(direction)
            | Change::HalfOpen(direction)
            | Change::Connects(direction, _)
            | Change::Lag(direction, _)
            | Change::Damage(direction, _)
            | Change::Message(direction, _)
            | Change::Buffer(direction, _)
                if direction.from == direction.to =>
            {
                fault(0, format!("host {} has no link to itself", direction.from))
            }
            Change::Lag(Direction { .. }, span) | Change::Jump(_, span)
                if span.as_micros() > MAX_MOMENT =>
            {
                too("the duration", MAX_MOMENT)
            }
            Change::Disk(_, DiskFault::Slow(span)) if span.as_micros() > MAX_MOMENT => {
                too("the duration", MAX_MOMENT)
            }
            Change::Damage(_, permille) if *permille > 1000 => too("the share", 1000),
            Change::Buffer(_, bytes) if *bytes > MAX_BUFFER => too("the buffer", MAX_BUFFER.into()),
            Change::Drift(_, ppm) if ppm.unsigned_abs() > MAX_DRIFT => {
                too("the drift", MAX_DRIFT.into())
            }
            Change::Say(_, bytes) if bytes.len() > MAX_SAY => too("the length", MAX_SAY as u64),
            Change::Resize(host, servers) if !(host.0 + 1..=self.hosts).contains(servers) => {
                too("the number of servers", self.hosts.into())
            }
            Change::Start(_)
            | Change::Kill(..)
            | Change::Pause(_)
            | Change::Resume(_)
            | Change::Stop(_)
            | Change::Jump(..)
            | Change::Drift(..)
            | Change::ExhaustDescriptors(..)
            | Change::Resize(..)
            | Change::Cut(_)
            | Change::Mend(_)
            | Change::Clog(_)
            | Change::Unclog(_)
            | Change::Lag(..)
            | Change::Connects(..)
            | Change::Reset(_)
            | Change::HalfOpen(_)
            | Change::Damage(..)
            | Change::Message(..)
            | Change::Buffer(..)
            | Change::Disk(..)
            | Change::Heal
            | Change::Open(..)
            | Change::Say(..)
            | Change::Finish(_)
            | Change::Leave(_)
            | Change::StopReading(..) => Ok(()),
        }
    }
}
