//! Checks that replica groups stay available and that their error replies are truthful.
//!
//! A check is waived if a fault in the plan (the run's schedule) explains the failure. Such a waiver
//! covers only the groups that one request needs, for one interval.
//!
//! A group has 1.6 s to recover from a crash, and 2 s from the end of any other fault. Servers can
//! route around a cut link. So if other links connect its two servers and there is no other fault, a
//! cut counts only for its first 0.9 s, and again when it is repaired. Deadlines are longer if links
//! or disks are slow, and during a reconfiguration if links are narrow.

use super::PROGRESS;
use super::clients::{Exchange, Request};
use super::faults::Faults;
use chatroom_agents::reasons::Unanswered;
use chatroom_agents::{AgentsEvent, Dependency, Pending};
use chatroom_core::ErrorCode;
use chatroom_machine::{Duration, Instant};
use chatroom_replication_checker::causes::SLOW_CHANGE;
use chatroom_replication_checker::paxos::PROGRESS_BOUND;
use chatroom_replication_checker::slow;
use chatroom_sim::observer::{Event, Violation};
use chatroom_sim::plan::Plan;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::Cause;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Property: an error reply names only a cause that existed, and a request that was reported as
/// refused never takes effect.
pub(super) const TRUE_ERRORS: &str = "true-errors";

/// The deadline for a reply that depends on a single replica group which is not reconfiguring, with
/// fast links and disks. It is shorter than a request's timeout, so waiting for another agent's
/// requests to time out is a violation.
const PROMPT: Duration = Duration::from_millis(1_500);
/// A link counts as narrow (of low throughput) if its buffer has fewer bytes than this.
const NARROW: u32 = 16 << 10;
/// How many times the bound on one step a reply may take over narrow links, or through other
/// agents.
const LONG_WAIT: u64 = 3;

pub(super) const AGENT_REMOVED: Cause = Cause::new("the agent did not exist, or was removed");
const SLOWER_DISK: Cause =
    Cause::new("a reply waited for slower disks than its timeout allows for");
const SKIPPED: Cause =
    Cause::new("a replica caught up from a new leader's snapshot over narrow links");

/// Returns the extra time allowed for head-of-line blocking. Replies are sent in order, and the
/// client's previous request may be for an agent that is down. That request times out only after
/// two seconds, with the default timeouts.
pub(super) fn head_of_line_delay(plan: &Plan) -> Duration {
    let error = slow::times(plan)
        .patience(Duration::from_millis(2_000))
        .as_micros()
        + 100_000;
    let usual = (PROGRESS_BOUND + slow::allowance(plan)).as_micros();
    Duration::from_micros(error.saturating_sub(usual))
}

fn earlier(moment: Instant, by: Duration) -> Instant {
    Instant::from_micros(moment.as_micros().saturating_sub(by.as_micros()))
}

#[derive(Debug)]
pub(super) struct Availability {
    pub(super) faults: Faults,
    /// What lasting slowness of links and disks adds to every deadline.
    slow: Duration,
    /// How long one step may take without faults.
    bound: Duration,
    /// Until when links carried so little at a time that moving a thousand buckets (hash partitions
    /// of an agent's keys) between shards takes many seconds.
    narrow_until: Option<Instant>,
    /// The latest version of the placement table that a server has reported.
    table_version: u64,
    /// Since when no agent has been reconfiguring. `None` while one is.
    settled_since: Option<Instant>,
    /// Maps steps (event numbers) to simulated time: the first step of each instant at which a
    /// server emitted an event.
    moments: Vec<(u64, Instant)>,
    /// When each server last installed a peer's snapshot of an agent.
    restored: BTreeMap<(u32, Arc<str>), Instant>,
    /// When each agent last got a new leader.
    elected: BTreeMap<Arc<str>, Instant>,
}

impl Availability {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            faults: Faults::new(plan),
            slow: slow::allowance(plan),
            bound: PROGRESS_BOUND + slow::allowance(plan) + head_of_line_delay(plan),
            narrow_until: None,
            table_version: 0,
            settled_since: Some(Instant::ZERO),
            moments: vec![(0, Instant::ZERO)],
            restored: BTreeMap::new(),
            elected: BTreeMap::new(),
        }
    }

    pub(super) fn observe<E>(&mut self, now: Instant, event: &Event<'_, E>) {
        if self.faults.recovery.net().buffer < NARROW {
            self.narrow_until = Some(now + self.faults.recovery.recovery_time());
        }
        self.faults.observe(now, event);
    }

    /// Returns whether narrow links may still have delayed the groups at `moment`.
    fn was_narrow(&self, moment: Instant) -> bool {
        Some(moment) <= self.narrow_until
    }

    /// Records an event that `server` has emitted.
    pub(super) fn note(&mut self, step: u64, now: Instant, server: u32, event: &AgentsEvent) {
        // The reference model identifies events only by step.
        if self.moments.last().is_none_or(|(_, last)| *last < now) {
            self.moments.push((step, now));
        }
        match event {
            AgentsEvent::Table(table) if table.version() > self.table_version => {
                self.table_version = table.version();
                let since = self.settled_since.unwrap_or(now);
                self.settled_since = table.is_settled().then_some(since);
            }
            AgentsEvent::Restored { agent, .. } => {
                _ = self.restored.insert((server, agent.clone()), now)
            }
            AgentsEvent::Leading { agent, .. } => _ = self.elected.insert(agent.clone(), now),
            _ => {}
        }
    }

    fn time_of(&self, step: u64) -> Instant {
        self.moments[self.moments.partition_point(|(first, _)| *first <= step) - 1].1
    }

    /// Extends an interval back by the time that a group may take to recover.
    pub(super) fn with_recovery(&self, during: &Range<Instant>) -> Range<Instant> {
        earlier(during.start, self.faults.recovery.recovery_time())..during.end
    }

    /// Returns whether any of `groups` may have been reconfiguring at or after `from`.
    fn was_changing(&self, groups: &[Dependency], from: Instant) -> bool {
        let is_recent = |step| from < self.time_of(step) + self.slow.times(2);
        groups
            .iter()
            .any(|group| group.is_changing || group.changed.is_some_and(is_recent))
    }

    /// Returns why `groups` were allowed to be unavailable `during` an interval, or `None` if they
    /// had to be available.
    fn exemption(
        &self,
        groups: &[Dependency],
        server: Option<u32>,
        during: &Range<Instant>,
    ) -> Option<Cause> {
        let is_slow = self.slow > Duration::ZERO || self.was_narrow(during.start);
        self.faults
            .exemption(groups, server, &self.with_recovery(during))
            .or_else(|| {
                // A reconfiguration takes many consensus rounds in a row.
                (is_slow && self.was_changing(groups, during.start)).then_some(SLOW_CHANGE)
            })
    }

    /// Returns whether `within` contains an unbroken period of `length` in which no fault excused
    /// `groups` from being available.
    pub(super) fn worked_for(
        &self,
        groups: &[Dependency],
        length: Duration,
        within: &Range<Instant>,
    ) -> bool {
        let recovered = self
            .faults
            .transitions()
            .map(|at| at + self.faults.recovery.recovery_time());
        let mut starts = recovered
            .filter(|at| within.contains(at))
            .chain([within.start]);
        starts.any(|start| {
            let end = start + length + self.slow;
            let end = end + self.faults.clock_error(&(start..end));
            end <= within.end && self.exemption(groups, None, &(start..end)).is_none()
        })
    }

    /// Returns whether the client's server had to install a snapshot, which contains no replies,
    /// while a request was open. Simulated servers keep very short logs, so a new leader may lack
    /// the slots that a replica behind narrow links needs.
    fn has_skipped(&self, request: &Request) -> bool {
        let replica = (request.server, request.agent.as_str().into());
        let restored = self.restored.get(&replica);
        let recently = self.with_recovery(&(request.sent..request.sent)).start;
        let elected = self.elected.get(&*request.agent);
        self.was_narrow(request.sent)
            && restored >= Some(&request.sent)
            && elected >= Some(&recently)
    }

    /// Returns whether a request needs a replica with a slower disk than the client's server, which
    /// sets its timeout by its own latest writes. That timeout does not cover a request that passes
    /// through several agents if each of their writes takes a second.
    fn waits_for_slower_disk(&self, request: &Request) -> bool {
        let own = self.faults.measured_disk_delay(request.server);
        let mut servers = request.groups.iter().flat_map(|group| &group.servers);
        let covered = own.min(Duration::from_secs(1));
        servers.any(|server| self.faults.disk_delay(*server) > covered)
    }

    /// Checks an error that a server sent in place of an agent's reply.
    pub(super) fn check_error(
        &self,
        exchange: &Exchange<'_>,
        counts: &mut Sometimes,
    ) -> Result<(), Violation> {
        let Exchange { request, reply, .. } = exchange;
        let groups = &request.groups;
        let server = Some(request.server);
        let during = request.sent..exchange.received;
        let why = Unanswered::of_reply(reply);
        let blames_replicas = why == Some(Unanswered::NoQuorum);
        // Without a code a client has to assume the worst.
        let code = exchange.code().unwrap_or(ErrorCode::Uncertain);
        let is_transient = matches!(
            code,
            ErrorCode::Uncertain | ErrorCode::Unavailable | ErrorCode::Full
        );
        let exemption = if request.agent_id.is_none() {
            Some(AGENT_REMOVED)
        } else if !is_transient {
            None
        } else if blames_replicas {
            self.faults
                .exemption(groups, server, &self.with_recovery(&during))
        } else {
            let without_fault = || match why.filter(|_| code == ErrorCode::Uncertain) {
                Some(Unanswered::Missed) => self.has_skipped(request).then_some(SKIPPED),
                Some(Unanswered::Deferred) => {
                    self.waits_for_slower_disk(request).then_some(SLOWER_DISK)
                }
                Some(_) | None => None,
            };
            self.exemption(groups, server, &during)
                .or_else(without_fault)
        };
        let property = if blames_replicas || !is_transient {
            TRUE_ERRORS
        } else {
            PROGRESS
        };
        excuse_or_fail(
            exemption,
            exchange.received,
            counts,
            property,
            exchange.steps(),
            || format!("{exchange}, though no fault of the plan explains that"),
        )
    }

    /// Returns how long a request may wait once all earlier ones of its client are answered, and
    /// when that time is up.
    pub(super) fn deadline(&self, request: &Request) -> (Duration, Instant) {
        let groups = &request.groups;
        let is_simple = groups
            .iter()
            .all(|group| Some(group.agent) == request.agent_id)
            && !self.was_narrow(request.sent)
            && !self.was_changing(groups, request.sent);
        // Otherwise the reply may take a round trip through other agents.
        let limit = if is_simple {
            PROMPT + self.slow
        } else {
            self.bound.times(LONG_WAIT)
        };
        // A new grid first has to elect its leaders and register its disks.
        (
            limit,
            request.first_in_line.max(Instant::ZERO + self.slow) + limit,
        )
    }

    /// Checks that a request has not waited beyond its deadline.
    pub(super) fn check_wait(
        &self,
        request: &Request,
        now: Instant,
        counts: &mut Sometimes,
    ) -> Result<(), Violation> {
        let (limit, deadline) = self.deadline(request);
        if now <= deadline || request.agent_id.is_none() {
            return Ok(());
        }
        let exemption = self.exemption(
            &request.groups,
            Some(request.server),
            &(request.sent..deadline),
        );
        excuse_or_fail(exemption, now, counts, PROGRESS, [request.step], || {
            format!("{request} had no reply within {limit}, though its agent had no fault")
        })
    }

    /// Checks that a delivery, timer or reply that is still pending at the `end` of the run is
    /// either recent or excused by a fault.
    pub(super) fn check_pending(
        &self,
        pending: Pending,
        end: Instant,
        counts: &mut Sometimes,
    ) -> Result<(), Violation> {
        let due = earlier(end, self.bound + pending.delay);
        let due = earlier(due, self.faults.clock_error(&(due..due + pending.delay)));
        let since = self.time_of(pending.since);
        if since >= due {
            // A timer that is not due yet is no obligation.
            if pending.delay == Duration::ZERO {
                counts.waive(PROGRESS, Cause::EARLY_END, end);
            }
            return Ok(());
        }
        // All groups share the links, so moving buckets also delay the groups that don't change.
        let is_congested = self.was_narrow(since)
            && self.settled_since.is_none_or(|settled| settled > due)
            && since >= earlier(due, self.bound.times(LONG_WAIT - 1));
        let exemption = self
            .exemption(&pending.groups, pending.server, &(due..end))
            .or(is_congested.then_some(SLOW_CHANGE));
        excuse_or_fail(exemption, end, counts, PROGRESS, [pending.since], || {
            pending.text
        })
    }
}

/// Records a waiver, or returns a violation if it has no cause.
pub(super) fn excuse_or_fail(
    cause: Option<Cause>,
    at: Instant,
    counts: &mut Sometimes,
    property: &'static str,
    steps: impl IntoIterator<Item = u64>,
    text: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if let Some(cause) = cause {
        counts.excuse(property, cause, at);
    }
    Violation::unless(cause.is_some(), property, steps, text)
}
