//! Decides whether correct servers must have recovered by now, and if not, why not.
//!
//! They must once no fault is in effect, enough of them are running, and their recovery time has
//! passed since the last fault, start or exit.
//!
//! The answer follows from the events of the run, and never from the plan's phases. Shrinking removes
//! restarts and repairs, and moves the end of a run, and correct servers must pass whatever it tries.
//! A fault that no server can notice excuses nothing.
//!
//! # Example
//!
//! The checker of a [`Subject`](crate::subject::Subject) creates a [`Recovery`] in `prepare`, and
//! passes it every event. Before the checker reports a lack of progress, it asks for an excuse. It
//! records the excuse as a waiver, so that a sweep can say how many runs were checked.
//!
//! ```
//! use chatroom_machine::{Duration, Machine};
//! use chatroom_sim::observer::{Context, Event, Observer, Violation};
//! use chatroom_sim::{plan::Plan, recovery::Recovery, sometimes::Sometimes};
//!
//! /// Demands that the servers answer a client in the end.
//! struct Progress {
//!     recovery: Recovery,
//!     is_waiting: bool,
//!     /// What `Subject::sometimes` returns.
//!     sometimes: Sometimes,
//! }
//!
//! impl Progress {
//!     fn new(plan: &Plan) -> Self {
//!         let recovery = Recovery::new(plan, Duration::from_millis(2000))
//!             .answering_within(Duration::from_millis(500));
//!         Self { recovery, is_waiting: false, sometimes: Sometimes::new() }
//!     }
//! }
//!
//! impl<M: Machine> Observer<M> for Progress {
//!     fn observe(
//!         &mut self,
//!         context: &Context<'_, M>,
//!         event: &Event<'_, M::Event>,
//!     ) -> Result<(), Violation> {
//!         self.recovery.observe(context.now, event);
//!         match event {
//!             Event::ClientSent { .. } => self.is_waiting = true,
//!             Event::ClientReceived { .. } | Event::ClientLost { .. } => self.is_waiting = false,
//!             Event::Over => match self.recovery.why_not_due(context.now) {
//!                 Some(cause) => self.sometimes.waive("progress", cause, context.now),
//!                 None => Violation::unless(!self.is_waiting, "progress", [context.step], || {
//!                     "the last request was never answered".to_owned()
//!                 })?,
//!             },
//!             _ => {}
//!         }
//!         Ok(())
//!     }
//! }
//! ```
//!
//! The deadline is the same for all servers. If a fault should excuse only the servers that it
//! concerns, go through [`Recovery::faults`] instead.

mod effects;
#[cfg(test)]
mod tests;

use crate::names::{Client, Host};
use crate::observer::Event;
use crate::plan::{Change, DiskFault, Net, Plan};
use crate::waiver::Cause;
use chatroom_machine::{Duration, Instant};
use effects::Effect;
use std::collections::BTreeSet;

/// Servers need time to notice a fault, and to recover from it.
pub const RECENT_FAULT: Cause = Cause::new("a server, link or disk had just had a fault");
const NO_LINKS: Cause =
    Cause::new("dials timed out, since a round trip took longer than their timeout");

/// A fault of a link, a disk, a clock or a running server.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The change that began it. A fault in both directions of a link counts as two.
    pub change: Change,
    /// When it began.
    pub began: Instant,
    /// When it ended, or `None` while it lasts.
    pub ended: Option<Instant>,
    /// Whether a server could notice it at some time.
    pub has_struck: bool,
    is_tolerated: bool,
}

/// Follows the faults of one run. The [module](self) has an example.
#[derive(Clone, Debug)]
pub struct Recovery {
    recovery_time: Duration,
    answer_time: Duration,
    needed: usize,
    tolerated: Vec<Change>,
    can_open_links: bool,
    hosts: Hosts,
    net: Net,
    /// The settings that the next heal gives the network, if they differ.
    repaired_net: Option<Net>,
    /// Each line of the plan adds at most two faults.
    lasting: Vec<Fault>,
    past: Vec<Fault>,
    struck: Vec<Change>,
    /// When the last fault ended, or a server started or exited.
    calm_since: Instant,
    /// When a heal last ended a fault.
    healed_at: Option<Instant>,
    last_request: Instant,
}

/// What decides whether a fault has an effect.
#[derive(Clone, Debug, Default)]
struct Hosts {
    /// The size of the grid, if its servers can be told of another.
    size: Option<u16>,
    /// The default size of a link's buffer.
    buffer: u32,
    connected: BTreeSet<Client>,
    running: BTreeSet<Host>,
    /// The hosts whose servers have read or written their disks.
    with_disks: BTreeSet<Host>,
    with_images: BTreeSet<Host>,
}

impl Recovery {
    /// Creates the observer for a run of `plan`, whose servers need a majority and `recovery_time`
    /// to recover. They then answer at once.
    #[must_use]
    pub fn new(plan: &Plan, recovery_time: Duration) -> Self {
        Self {
            recovery_time,
            answer_time: Duration::ZERO,
            needed: usize::from(plan.hosts) / 2 + 1,
            tolerated: Vec::new(),
            can_open_links: true,
            hosts: Hosts {
                buffer: plan.net.buffer,
                ..Hosts::default()
            },
            net: plan.net,
            repaired_net: plan.repaired_net(),
            lasting: Vec::new(),
            past: Vec::new(),
            struck: Vec::new(),
            calm_since: Instant::ZERO,
            healed_at: None,
            last_request: Instant::ZERO,
        }
    }

    /// Sets how many servers must be running.
    #[must_use]
    pub fn needing(mut self, servers: u16) -> Self {
        self.needed = servers.into();
        self
    }

    /// Sets the size of the grid, if its servers act on [`Change::Resize`]. Any other size is a fault.
    #[must_use]
    pub fn resizing(mut self, size: Option<u16>) -> Self {
        self.hosts.size = size;
        self
    }

    /// Sets how long the work of a request may take.
    #[must_use]
    pub const fn answering_within(mut self, time: Duration) -> Self {
        self.answer_time = time;
        self
    }

    /// Sets the lasting faults that delay no recovery, because the times allow for them.
    #[must_use]
    pub fn tolerating(mut self, changes: Vec<Change>) -> Self {
        self.tolerated = changes;
        self
    }

    /// Sets the servers' timeout for dials. If the plan's round trips take longer, no link opens, and
    /// no protocol can make progress.
    #[must_use]
    pub fn opening_within(mut self, timeout: Duration) -> Self {
        self.can_open_links = self.net.latency.times(2) + self.net.jitter < timeout;
        self
    }

    /// Returns the excuse if [no link can open](Self::opening_within). Every server is then cut off
    /// from the others, although [`faults`](Self::faults) lists nothing.
    #[must_use]
    pub fn why_no_links(&self) -> Option<Cause> {
        (!self.can_open_links).then_some(NO_LINKS)
    }

    /// Takes note of an event. Call this for every event of the run, in order.
    pub fn observe<E>(&mut self, now: Instant, event: &Event<'_, E>) {
        self.struck.clear();
        match *event {
            Event::Change { change }
                if change.client().is_none() || effects::is_of_reading(change) =>
            {
                for change in effects::one_way(change) {
                    self.change(now, change);
                }
            }
            Event::Started { who } => {
                self.hosts.running.insert(who.host);
                self.disturb(now);
                self.strike();
            }
            Event::Ended { who, .. } => {
                self.hosts.running.remove(&who.host);
                self.disturb(now);
                self.end(now, |fault| effects::ends_with_exit(fault, who.host));
            }
            Event::Disk { who, .. } if self.hosts.with_disks.insert(who.host) => self.strike(),
            Event::ClientOpened { client, .. } => _ = self.hosts.connected.insert(client),
            Event::ClientSent { .. } => self.last_request = now,
            _ => {}
        }
    }

    /// Begins the recovery time anew, for a cause that only the protocol's checker can see.
    pub fn disturb(&mut self, now: Instant) {
        self.calm_since = now;
    }

    fn change(&mut self, now: Instant, change: Change) {
        let mut has_repaired = self.end(now, |fault| effects::ends(fault, &change));
        if change == Change::Heal {
            if let Some(net) = self.repaired_net.take() {
                self.net = net;
                self.hosts.buffer = net.buffer;
                self.disturb(now);
                has_repaired = true;
            }
            if has_repaired {
                self.healed_at = Some(now);
            }
        } else if let Change::Disk(host, DiskFault::Copy) = change {
            self.hosts.with_images.insert(host);
        }
        let effect = self.hosts.effect(&change);
        if effect == Effect::None {
            // The link of a dead server may still carry the news of its death, which this destroys.
            if matches!(change, Change::Reset(_) | Change::HalfOpen(_)) {
                self.past.push(Fault {
                    change,
                    began: now,
                    ended: Some(now),
                    has_struck: false,
                    is_tolerated: false,
                });
            }
            return;
        }
        let is_lasting = effect == Effect::Lasting;
        let fault = Fault {
            is_tolerated: self.tolerated.contains(&change),
            change,
            began: now,
            ended: (!is_lasting).then_some(now),
            has_struck: !is_lasting,
        };
        if is_lasting {
            self.lasting.push(fault);
            self.strike();
        } else {
            // A server notices what has happened to its files by exiting, or when it starts.
            if !matches!(fault.change, Change::Disk(..)) {
                self.disturb(now);
            }
            self.struck.push(fault.change.clone());
            self.past.push(fault);
        }
    }

    /// Finds the lasting faults that servers can notice for the first time.
    fn strike(&mut self) {
        for fault in &mut self.lasting {
            if !fault.has_struck && self.hosts.can_notice(&fault.change) {
                fault.has_struck = true;
                self.struck.push(fault.change.clone());
            }
        }
    }

    /// Ends some lasting faults. Returns whether servers have to recover from one of them.
    fn end(&mut self, now: Instant, is_ended: impl Fn(&Change) -> bool) -> bool {
        let mut has_struck = false;
        for mut fault in self.lasting.extract_if(.., |fault| is_ended(&fault.change)) {
            // Even if a server has died since, what it sent may arrive only now.
            has_struck |= fault.has_struck && !fault.is_tolerated;
            fault.ended = Some(now);
            self.past.push(fault);
        }
        if has_struck {
            self.disturb(now);
        }
        has_struck
    }

    /// Returns the faults that servers can notice since the latest event, and could not before.
    /// Crashes are not among them, and neither are starts and repairs.
    #[must_use]
    pub fn struck(&self) -> &[Change] {
        &self.struck
    }

    /// Returns the faults so far that are not tolerated, including those of links and disks whose servers were down.
    pub fn faults(&self) -> impl Iterator<Item = &Fault> {
        let all = self.past.iter().chain(&self.lasting);
        all.filter(|fault| !fault.is_tolerated)
    }

    /// Returns the network's current settings.
    #[must_use]
    pub const fn net(&self) -> &Net {
        &self.net
    }

    /// Returns how long servers may take to recover.
    #[must_use]
    pub const fn recovery_time(&self) -> Duration {
        self.recovery_time
    }

    /// Returns when the servers must have recovered, unless there is a further fault.
    ///
    /// # Errors
    /// Why no amount of time would help.
    pub fn deadline(&self) -> Result<Instant, Cause> {
        let is_noticed =
            |fault: &Fault| !fault.is_tolerated && self.hosts.can_notice(&fault.change);
        if self.hosts.running.len() < self.needed {
            Err(Cause::TOO_FEW_SERVERS)
        } else if !self.can_open_links {
            Err(NO_LINKS)
        } else if self.repaired_net.is_some() || self.lasting.iter().any(is_noticed) {
            Err(Cause::LASTING_FAULT)
        } else {
            Ok(self.calm_since + self.recovery_time)
        }
    }

    /// Returns why servers may refuse or lose a request that was `sent` at that time, if they may.
    #[must_use]
    pub fn why_not_recovered(&self, sent: Instant) -> Option<Cause> {
        match self.deadline() {
            Ok(deadline) => (sent < deadline).then_some(RECENT_FAULT),
            Err(Cause::LASTING_FAULT) => Some(RECENT_FAULT),
            Err(cause) => Some(cause),
        }
    }

    /// Returns why the work of a request that was `sent` at that time may be unfinished at `end`, if
    /// it may.
    #[must_use]
    pub fn why_not_answered(&self, sent: Instant, end: Instant) -> Option<Cause> {
        match self.deadline() {
            // Every run has a heal, at the latest as it ends.
            Ok(_) if self.healed_at == Some(end) => Some(Cause::LASTING_FAULT),
            Ok(deadline) => {
                let due = deadline.max(sent + self.answer_time);
                (end < due).then_some(Cause::EARLY_END)
            }
            Err(cause) => Some(cause),
        }
    }

    /// Returns why the servers may still be recovering or working at `end`, if they may.
    #[must_use]
    pub fn why_not_due(&self, end: Instant) -> Option<Cause> {
        self.why_not_answered(self.last_request, end)
    }

    /// Returns why a request that has waited for the recovery may be unanswered at `end`, if it may.
    #[must_use]
    pub fn why_not_caught_up(&self, sent: Instant, end: Instant) -> Option<Cause> {
        let recovered = self.calm_since + self.recovery_time;
        self.why_not_answered(sent.max(recovered), end)
    }
}
