//! The setup of a run's servers, which is stored in the notes of the plan, and the bounds within
//! which the checker's time limits are valid.
//!
//! A *profile* selects the kinds of faults in generated plans.

use super::drift;
use chatroom_chat::{ChatServer, Config, Options};
use chatroom_core::{LINKS, Limits, MASTERS};
use chatroom_sim::engine::Spawn;
use chatroom_sim::generate::Profile;
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, MAX_DRIFT, Plan, PlanError, excerpt, fault};
use std::ops::RangeInclusive;
use std::str::FromStr;

/// The smallest buffer of a connection, in bytes.
const MIN_BUFFER: u32 = 256;
/// The largest delays of the network and of timers, in microseconds.
const MAX_LATENCY: u64 = 5_000;
const MAX_JITTER: u64 = 20_000;
const MAX_TIMER_LATE: u64 = 20_000;

/// The notes that [`Setup::of`] reads.
pub(super) const NOTES: [&str; 10] = [
    "text",
    "unidentified",
    "masters",
    "accepts",
    "high-water",
    "lag",
    "replies",
    "watch",
    "log",
    "no-hello",
];

/// The limits of every server in a run, and the profile of the plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The profile that the plan was generated from.
    pub profile: Profile,
    /// The servers' limits.
    pub limits: Limits,
    /// The chat's own options.
    pub options: Options,
    /// The servers that send no `hello`, the greeting with which a link resumes broadcasts, like
    /// those of the original protocol, as a bit mask; the lowest bit is server 0.
    pub no_hello: u64,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            profile: Profile::Swarm,
            limits: Limits::default(),
            options: Options::default(),
            no_hello: 0,
        }
    }
}

/// The clock drifts that a grid may have, in parts per million.
pub(super) fn drifts() -> RangeInclusive<i64> {
    let bounds = drift::bounds(MAX_LATENCY + MAX_JITTER, MAX_TIMER_LATE);
    *bounds.start()..=(*bounds.end()).min(MAX_DRIFT.into())
}

/// Checks that the network is fast when it has no faults, as in generated plans: the time limits
/// that a grid must keep, such as a second to detect a death, depend on it. Also checks that every
/// client connects to one of its server's two listeners, and that buffers and clock drifts are
/// within bounds.
fn check_bounds(plan: &Plan) -> Result<(), PlanError> {
    let net = &plan.net;
    for (name, span, most) in [
        ("latency", net.latency, MAX_LATENCY),
        ("jitter", net.jitter, MAX_JITTER),
        ("client-latency", net.client_latency, 50),
        ("client-jitter", net.client_jitter, 50),
        ("resend", net.resend, 200_000),
        ("timer-late", net.timer_late, MAX_TIMER_LATE),
    ] {
        let micros = span.as_micros();
        if micros > most {
            return fault(
                0,
                format!("{name} is {micros}, expected at most {most} in a grid"),
            );
        }
    }
    if net.buffer < MIN_BUFFER {
        return fault(
            0,
            format!(
                "buffer is {}, expected at least {MIN_BUFFER} in a grid",
                net.buffer
            ),
        );
    }
    let drifts = drifts();
    for event in &plan.events {
        if let Change::Drift(_, ppm) = event.change
            && !drifts.contains(&ppm.into())
        {
            return fault(
                0,
                format!(
                    "at {}: {:?} is {ppm} parts per million, expected {} to {} in a grid: beyond \
                     that, a silent peer may not be detected within {} ms, or heartbeats every {} ms \
                     may arrive too late",
                    event.at.as_micros(),
                    event.change.to_string(),
                    drifts.start(),
                    drifts.end(),
                    super::judge::DETECTION_LIMIT.as_micros() / 1000,
                    chatroom_core::HEARTBEAT.as_micros() / 1000,
                ),
            );
        }
        if matches!(event.change, Change::Message(..)) {
            return fault(
                0,
                format!(
                    "at {}: {:?} is a fault of a single message, expected none for the chat, whose \
                     sessions count their messages",
                    event.at.as_micros(),
                    event.change.to_string()
                ),
            );
        }
        if let Change::Open(_, listener) = event.change
            && ![LINKS, MASTERS].contains(&listener)
        {
            return fault(
                0,
                format!(
                    "at {}: {:?} names no listener of a server, expected {} (for servers) or {} (for \
                     masters)",
                    event.at.as_micros(),
                    event.change.to_string(),
                    LINKS.0,
                    MASTERS.0
                ),
            );
        }
    }
    Ok(())
}

fn read_note<T: FromStr>(plan: &Plan, key: &str, into: &mut T) -> Result<(), PlanError> {
    if let Some(value) = plan.notes.get(key) {
        match value.parse() {
            Ok(value) => *into = value,
            Err(_) => {
                let value = excerpt(value);
                return fault(0, format!("the note {key} has the invalid value {value:?}"));
            }
        }
    }
    Ok(())
}

impl Setup {
    /// Reads the setup from a plan's notes; missing notes mean the defaults.
    ///
    /// # Errors
    /// If a note is invalid, a limit is out of bounds, or the plan cannot be checked: its network
    /// is too slow even without faults such as [`Lag`](Change::Lag), its buffers are too small, a
    /// clock drifts too much, or a client connects to a listener that servers do not have.
    pub fn of(plan: &Plan) -> Result<Self, PlanError> {
        check_bounds(plan)?;
        let mut setup = Self::default();
        let limits = &mut setup.limits;
        read_note(plan, "profile", &mut setup.profile)?;
        read_note(plan, "text", &mut limits.text)?;
        read_note(plan, "unidentified", &mut limits.unidentified)?;
        read_note(plan, "masters", &mut limits.masters)?;
        read_note(plan, "accepts", &mut limits.accepts)?;
        read_note(plan, "high-water", &mut limits.high_water)?;
        read_note(plan, "lag", &mut limits.lag)?;
        read_note(plan, "replies", &mut limits.replies)?;
        read_note(plan, "watch", &mut limits.watch)?;
        read_note(plan, "log", &mut setup.options.log)?;
        read_note(plan, "no-hello", &mut setup.no_hello)?;
        let mut config = Config::new(0, plan.hosts.into());
        config.limits = setup.limits.clone();
        config.protocol = setup.options.clone();
        match ChatServer::check(&config) {
            Ok(()) => Ok(setup),
            Err(error) => fault(0, format!("the notes: {error}")),
        }
    }

    /// Writes the setup into a plan's notes, except for default values. The profile is always
    /// written.
    pub(crate) fn write(&self, plan: &mut Plan) {
        let usual = Limits::default();
        let mut note = |key: &str, value: u64, usual: u64| {
            if value != usual {
                plan.notes.insert(key.to_owned(), value.to_string());
            }
        };
        let l = &self.limits;
        note("text", l.text as u64, usual.text as u64);
        note(
            "unidentified",
            l.unidentified as u64,
            usual.unidentified as u64,
        );
        note("masters", l.masters as u64, usual.masters as u64);
        note("accepts", l.accepts.into(), usual.accepts.into());
        note("high-water", l.high_water as u64, usual.high_water as u64);
        note("lag", l.lag as u64, usual.lag as u64);
        note("replies", l.replies as u64, usual.replies as u64);
        note("watch", l.watch as u64, usual.watch as u64);
        note("log", self.options.log, Options::default().log);
        note("no-hello", self.no_hello, 0);
        plan.notes
            .insert("profile".to_owned(), self.profile.to_string());
    }

    /// Returns whether a server sends no `hello`.
    #[must_use]
    pub(crate) const fn omits_hello(&self, host: Host) -> bool {
        self.no_hello >> (host.0 % 64) & 1 == 1
    }

    /// The configuration of one incarnation (one run of a server).
    #[must_use]
    pub fn config(&self, spawn: &Spawn) -> Config {
        let mut config = Config::new(spawn.host.0.into(), spawn.hosts.into());
        config.seed = spawn.seed;
        if !self.omits_hello(spawn.host) {
            config.incarnation = u64::from(spawn.incarnation) + 1;
        }
        config.observe = true;
        config.limits = self.limits.clone();
        config.protocol = self.options.clone();
        config
    }
}
