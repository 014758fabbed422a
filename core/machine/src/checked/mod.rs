//! A wrapper that enforces the contract between a machine and its driver.

mod call;
mod machine;
mod output;
mod rule;
mod table;
mod thorough;

pub use rule::{Breach, Rule, Side};

use crate::{Conn, Instant};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::ops::Deref;
use table::{Listeners, Table};

/// The maximum number of contract violations that are kept.
const MAX_VIOLATIONS: usize = 64;

/// Which rules a [`Checked`] checks, and whether it panics on a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checks {
    thorough: bool,
    panics: bool,
    only: Option<Side>,
}

impl Checks {
    /// Checks every rule, including the pending bytes of every connection (the first 64 KiB of
    /// each) after every drain. Intended for tests. Violations are collected.
    #[must_use]
    pub const fn thorough() -> Self {
        Self {
            thorough: true,
            panics: false,
            only: None,
        }
    }

    /// Checks only the cheap rules. Pending bytes, repeated actions, the text of events and the
    /// timeout after each call go unchecked. Violations are collected.
    #[must_use]
    pub const fn quick() -> Self {
        Self {
            thorough: false,
            ..Self::thorough()
        }
    }

    /// Makes a [`Checked`] panic at the first violation.
    #[must_use]
    pub const fn panicking(self) -> Self {
        Self {
            panics: true,
            ..self
        }
    }

    /// Restricts the checks to the rules of one side, machine or driver. Use this in a test that
    /// acts as the other side and breaks rules on purpose.
    #[must_use]
    pub const fn only(self, side: Side) -> Self {
        Self {
            only: Some(side),
            ..self
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    New,
    Running,
    /// After `handle_shutdown`.
    Ending,
    Halted,
}

/// Wraps a machine and checks its calls against the [`Rule`]s of the contract, for both the machine
/// and its driver. `Checks` selects the rules. The wrapper is a [`Machine`](crate::Machine) that
/// behaves like the one inside.
///
/// Checking continues after a violation, but later violations may be consequences of the first.
/// Wrappers of equal machines have equal hashes.
///
/// ```
/// use chatroom_machine::{Checked, Checks, Machine, Rule, Instant};
/// # use chatroom_machine::*;
/// # #[derive(Debug)] struct Quiet;
/// # impl std::fmt::Display for Quiet {
/// #     fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result { Ok(()) }
/// # }
/// # impl Event for Quiet { fn level(&self) -> Level { Level::Info } }
/// # struct Insists(Instant);
/// # impl Machine for Insists {
/// #     type Event = Quiet;
/// #     fn handle_start(&mut self, _: Instant) {}
/// #     fn handle_accepted(&mut self, _: Instant, _: ListenerId, _: Incoming) -> Result<Conn, Refused> { Err(Refused) }
/// #     fn handle_accept_failed(&mut self, _: Instant, _: ListenerId) {}
/// #     fn handle_dialled(&mut self, _: Instant, _: Conn, _: Dialled) -> Result<(), ApiMisuse> { Err(ApiMisuse::Stale) }
/// #     fn handle_bytes(&mut self, _: Instant, _: Conn, _: &[u8]) -> Result<(), ApiMisuse> { Err(ApiMisuse::Stale) }
/// #     fn handle_sent(&mut self, _: Instant, _: Conn, _: usize) -> Result<(), ApiMisuse> { Err(ApiMisuse::Stale) }
/// #     fn handle_disconnected(&mut self, _: Instant, _: Conn, _: Disconnect) -> Result<(), ApiMisuse> { Err(ApiMisuse::Stale) }
/// #     fn handle_timeout(&mut self, now: Instant) { self.0 = now }
/// #     fn handle_shutdown(&mut self, _: Instant) {}
/// #     fn poll(&mut self) -> Option<Action<Quiet>> { None }
/// #     fn pending(&self, _: Conn, _: usize) -> &[u8] { &[] }
/// #     fn poll_timeout(&self) -> Option<Timeout> {
/// #         Some(Timeout { at: self.0, reason: "insists", suspects_at: None })
/// #     }
/// # }
/// // A machine that wants its timeout again at once.
/// let mut machine = Checked::new(Insists(Instant::ZERO), Checks::thorough());
/// machine.handle_start(Instant::ZERO);
/// machine.handle_timeout(Instant::ZERO);
/// assert_eq!(machine.poll(), None);
/// assert_eq!(machine.take_breaches()[0].rule, Rule::TimeoutNotAhead);
/// # impl PartialEq for Quiet { fn eq(&self, _: &Self) -> bool { true } }
/// ```
#[derive(Clone, Debug)]
pub struct Checked<M> {
    machine: M,
    checks: Checks,
    breaches: Vec<Breach>,
    phase: Phase,
    now: Instant,
    table: Table,
    paused_listeners: Listeners,
    /// Listeners where accepting failed and that the machine has not paused since.
    accept_failed: Listeners,
    /// The number of actions polled since time last advanced.
    actions: u32,
    /// Whether all output was polled, and no call since then may have produced more.
    drained: bool,
    /// The time of the last `handle_timeout`, until a drain or a call that may make another timeout
    /// due.
    timeout: Option<Instant>,
    /// The last call, if it must not produce output.
    no_effect_call: Option<&'static str>,
    /// The machine's timeout after the last call; the outer `None` if it was not queried.
    next_timeout: Option<Option<Instant>>,
    /// Connections whose end was reported before all output was polled.
    ended_undrained: Vec<Conn>,
    /// Calls that returned `Stale` although the driver had not polled a `Close`: it must still be
    /// queued.
    stale_errors: Vec<(Conn, String)>,
}

impl<M> Checked<M> {
    /// Wraps a machine that has not been called yet.
    #[must_use]
    pub fn new(machine: M, checks: Checks) -> Self {
        Self {
            machine,
            checks,
            breaches: Vec::new(),
            phase: Phase::New,
            now: Instant::ZERO,
            table: Table::default(),
            paused_listeners: Listeners::default(),
            accept_failed: Listeners::default(),
            actions: 0,
            drained: true,
            timeout: None,
            no_effect_call: None,
            next_timeout: None,
            ended_undrained: Vec::new(),
            stale_errors: Vec::new(),
        }
    }

    /// Returns the inner machine.
    #[must_use]
    pub const fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the inner machine for a call that is not checked. The call must not change which
    /// connections are open or which bytes are pending.
    #[must_use]
    pub const fn unchecked(&mut self) -> &mut M {
        &mut self.machine
    }

    /// Returns the first 64 contract violations since the start or the last
    /// [`take_breaches`](Self::take_breaches).
    #[must_use]
    pub fn breaches(&self) -> &[Breach] {
        &self.breaches
    }

    /// Returns the contract violations and clears the list.
    #[must_use]
    pub fn take_breaches(&mut self) -> Vec<Breach> {
        core::mem::take(&mut self.breaches)
    }

    #[cold]
    fn breach(&mut self, rule: Rule, detail: String) {
        if self.checks.only.is_some_and(|only| only != rule.side()) {
            return;
        }
        let breach = Breach { rule, detail };
        assert!(!self.checks.panics, "{breach}");
        if self.breaches.len() < MAX_VIOLATIONS {
            self.breaches.push(breach);
        }
    }

    /// Begins a call. Returns whether the machine is running.
    fn enter(&mut self, now: Instant, call: &'static str) -> bool {
        if now > self.now {
            self.now = now;
            self.actions = 0;
        } else if now < self.now {
            let detail = format!("{call} at {now}, after {}", self.now);
            self.breach(Rule::TimeWentBack, detail);
        }
        self.no_effect_call = None;
        self.next_timeout = None;
        matches!(self.phase, Phase::Running | Phase::Ending)
    }

    /// Begins a call that is only valid while the machine is running.
    fn enter_running(&mut self, now: Instant, call: &'static str) -> bool {
        let runs = self.enter(now, call);
        if !runs {
            let (rule, when) = match self.phase {
                Phase::New => (Rule::CallBeforeStart, "before handle_start"),
                Phase::Running | Phase::Ending | Phase::Halted => {
                    (Rule::CallAfterHalt, "after the halt")
                }
            };
            self.breach(rule, format!("{call} {when}"));
        }
        runs
    }
}

/// Gives access to methods that are specific to the machine.
impl<M> Deref for Checked<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.machine
    }
}

/// Hashes the machine alone: the state of the checks is determined by the machine's inputs.
impl<M: Hash> Hash for Checked<M> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.machine.hash(state);
    }
}
