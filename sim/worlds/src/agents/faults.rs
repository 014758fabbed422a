//! When each server and each link was faulty, by the plan (the run's schedule of faults) and the
//! simulator's clock.

use super::scenario::initial_servers;
use chatroom_agents::Dependency;
use chatroom_classic_worlds::causes::{RECENT_FAULT, STATE_LOST};
use chatroom_classic_worlds::slow;
use chatroom_machine::{Duration, Instant};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, Connects, DiskFault, MAX_MOMENT, Plan, ScheduledChange};
use chatroom_sim::waiver::Cause;
use std::collections::BTreeMap;
use std::ops::Range;

/// Servers that first start within this time start together, which is no fault.
const STARTUP: Instant = Instant::from_micros(100_000);
/// How long a fault outlasts its end in the plan, while delayed and retransmitted bytes arrive.
const AFTERMATH: Duration = Duration::from_millis(400);
/// How long a new grid needs all of its servers, with fast links and disks.
const BOOTSTRAP: Duration = Duration::from_millis(990);
const NO_DETOUR: Cause = Cause::new("a link was cut, and had no steady detour");
const NEVER: Instant = Instant::from_micros(2 * MAX_MOMENT);

/// The faults of one run.
#[derive(Debug)]
pub(super) struct Faults {
    /// The plan without its requests, and with the faults that a trial run has added so far.
    plan: Plan,
    /// When each server was down.
    outages: Vec<Vec<Range<Instant>>>,
    /// All faults other than outages: the two servers of the faulty link (or the faulty server
    /// twice), and the interval. A link that carries nothing is here only while servers adapt to
    /// the beginning and the end of that.
    others: Vec<([u32; 2], Range<Instant>)>,
    /// When links carried nothing, in one or both directions.
    cuts: Vec<([u32; 2], Range<Instant>)>,
    jumps: Vec<(Instant, Duration)>,
    /// When each server last finished a write.
    stored: BTreeMap<u32, Instant>,
    /// The largest drift of any clock, in parts per million.
    drift: u64,
    /// The number of servers with which the grid begins.
    initial_servers: u32,
    /// How long the initial servers need to bootstrap their replica groups and register their
    /// disks.
    warm_up: Duration,
}

/// How long the effect of a change lasts.
enum Effect {
    Harmless,
    Momentary,
    Until(Change),
}

fn effect(change: &Change) -> Effect {
    Effect::Until(match *change {
        Change::Pause(host) => Change::Resume(host),
        Change::ExhaustDescriptors(host, true) => Change::ExhaustDescriptors(host, false),
        Change::StopReading(client, true) => Change::StopReading(client, false),
        Change::Cut(link) => Change::Mend(link),
        Change::Clog(link) => Change::Unclog(link),
        Change::Lag(link, by) if by > Duration::ZERO => Change::Lag(link, Duration::ZERO),
        Change::Connects(link, Connects::Hang | Connects::Refused) => {
            Change::Connects(link, Connects::Work)
        }
        Change::Buffer(link, 1..) => Change::Buffer(link, 0),
        Change::Disk(host, DiskFault::Hang(true)) => Change::Disk(host, DiskFault::Hang(false)),
        Change::Disk(host, DiskFault::Full(true)) => Change::Disk(host, DiskFault::Full(false)),
        Change::Disk(host, DiskFault::Slow(by)) if by > Duration::ZERO => {
            Change::Disk(host, DiskFault::Slow(Duration::ZERO))
        }
        Change::Stop(_) | Change::Jump(..) | Change::Reset(_) | Change::HalfOpen(_) => {
            return Effect::Momentary;
        }
        // A change that terminates a server is recorded in `ended`, when the server exits.
        Change::Start(_)
        | Change::Kill(..)
        | Change::Resume(_)
        | Change::Drift(..)
        | Change::ExhaustDescriptors(..)
        | Change::Resize(..)
        | Change::Mend(_)
        | Change::Unclog(_)
        | Change::Lag(..)
        | Change::Connects(..)
        | Change::Damage(..)
        | Change::Buffer(..)
        | Change::Disk(..)
        | Change::Heal
        | Change::Open(..)
        | Change::Say(..)
        | Change::Finish(_)
        | Change::Leave(_)
        | Change::StopReading(..) => return Effect::Harmless,
    })
}

fn is_relevant(change: &Change) -> bool {
    !matches!(change, Change::Say(..) | Change::Open(..) | Change::Heal)
}

fn overlap(one: &Range<Instant>, other: &Range<Instant>) -> bool {
    one.start <= other.end && other.start < one.end
}

impl Faults {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut plan_of_faults = plan.clone();
        plan_of_faults
            .events
            .retain(|event| is_relevant(&event.change));
        let mut faults = Self {
            plan: plan_of_faults,
            outages: vec![
                Some(Instant::ZERO..NEVER).into_iter().collect::<Vec<_>>();
                plan.hosts.into()
            ],
            others: Vec::new(),
            cuts: Vec::new(),
            jumps: Vec::new(),
            stored: BTreeMap::new(),
            drift: 0,
            initial_servers: initial_servers(plan).unwrap_or(plan.hosts).into(),
            warm_up: BOOTSTRAP + slow::allowance(plan).times(3),
        };
        faults.read_plan();
        faults
    }

    /// Takes note of a change, which may come from a trial run.
    pub(super) fn changed(&mut self, now: Instant, change: &Change) {
        let is_it = |event: &ScheduledChange| (event.at, &event.change) == (now, change);
        if is_relevant(change) && !self.plan.events.iter().any(is_it) {
            self.plan.push(now, change.clone());
            self.read_plan();
        }
    }

    fn read_plan(&mut self) {
        let plan = &self.plan;
        self.others.clear();
        self.cuts.clear();
        self.jumps.clear();
        let heal = plan.phases.heal;
        let detection = slow::times(plan).suspicion + slow::allowance(plan);
        let next = |change: &Change, from: Instant| {
            let later = plan
                .events
                .iter()
                .filter(|event| event.at >= from && event.change == *change);
            later.map(|event| event.at).min()
        };
        for event in &plan.events {
            if let Change::Jump(_, by) = event.change {
                self.jumps.push((event.at, by));
            } else if let Change::Drift(_, ppm) = event.change {
                self.drift = self.drift.max(ppm.unsigned_abs().into());
            } else if matches!(event.change, Change::Disk(_, DiskFault::Slow(_)))
                && next(&event.change, heal).is_some()
            {
                // A disk that stays slow is no fault: all deadlines allow for it.
                continue;
            }
            let heals = event.at < heal && event.change.client().is_none();
            let latest = if heals { heal } else { NEVER };
            let end = match effect(&event.change) {
                Effect::Harmless => continue,
                Effect::Momentary => event.at,
                Effect::Until(repair) => next(&repair, event.at).unwrap_or(NEVER).min(latest),
            };
            if let [Some(one), other] = event.change.hosts() {
                let ends = [one, other.unwrap_or(one)].map(|host| host.0.into());
                let mut start = event.at;
                if matches!(event.change, Change::Cut(_) | Change::Clog(_))
                    && start + detection < end
                {
                    self.others
                        .push((ends, start..start + detection + AFTERMATH));
                    self.cuts.push((ends, start..end));
                    start = end;
                }
                self.others.push((ends, start..end + AFTERMATH));
            }
        }
    }

    pub(super) fn started(&mut self, host: Host, now: Instant) {
        let outages = &mut self.outages[host.index()];
        if let Some(outage) = outages.pop()
            && (outage.start > Instant::ZERO || now > STARTUP)
        {
            outages.push(outage.start..now);
        }
    }

    pub(super) fn ended(&mut self, host: Host, now: Instant) {
        self.outages[host.index()].push(now..NEVER);
    }

    /// Returns whether a server was down at any moment of an interval.
    pub(super) fn was_down(&self, server: u32, during: &Range<Instant>) -> bool {
        self.outages[server as usize]
            .iter()
            .any(|outage| overlap(outage, during))
    }

    fn stayed_down(&self, server: u32, during: &Range<Instant>) -> bool {
        let covers = |outage: &Range<_>| outage.start <= during.start && during.end < outage.end;
        self.outages[server as usize].iter().any(covers)
    }

    /// Returns whether the grid's first start was free of faults.
    fn has_started(&self) -> bool {
        let start = Instant::ZERO..Instant::ZERO + self.warm_up;
        !(0..self.initial_servers).any(|server| self.was_down(server, &start))
            && !self.others.iter().any(|(_, time)| overlap(time, &start))
    }

    /// Returns the kind of fault that may have made `groups`, or the client's `server`, unavailable
    /// `during` an interval. A minority of replicas that stays down throughout is no excuse.
    pub(super) fn exemption(
        &self,
        groups: &[Dependency],
        server: Option<u32>,
        during: &Range<Instant>,
    ) -> Option<Cause> {
        let mut running: Vec<_> = server.into_iter().collect();
        for group in groups {
            let before = running.len();
            running.extend(
                group
                    .servers
                    .iter()
                    .filter(|id| !self.stayed_down(**id, during)),
            );
            let tolerates = if self.has_started() {
                group.tolerates.max(group.tolerates_once_started)
            } else {
                group.tolerates
            };
            if group.is_lost {
                return Some(STATE_LOST);
            } else if running.len() - before + tolerates < group.servers.len() {
                return Some(Cause::TOO_FEW_SERVERS);
            }
        }
        if running.iter().any(|id| self.was_down(*id, during)) {
            return Some(RECENT_FAULT);
        }
        let concerns_group = |(ends, time): &&([u32; 2], _)| {
            overlap(time, during) && ends.iter().all(|id| running.contains(id))
        };
        let mut cuts = self.cuts.iter().filter(concerns_group);
        if self.others.iter().any(|fault| concerns_group(&fault)) {
            Some(RECENT_FAULT)
        } else {
            cuts.any(|(ends, _)| !self.has_detour(*ends, during))
                .then_some(NO_DETOUR)
        }
    }

    /// Returns whether other links connected two servers throughout an interval. Servers may choose
    /// any path, so nothing else may have happened in the grid.
    fn has_detour(&self, [from, to]: [u32; 2], during: &Range<Instant>) -> bool {
        let servers = 0..self.outages.len() as u32;
        let up: Vec<_> = servers
            .filter(|id| !self.stayed_down(*id, during))
            .collect();
        if up.iter().any(|id| self.was_down(*id, during))
            || self.others.iter().any(|(_, time)| overlap(time, during))
        {
            return false;
        }
        let is_cut = |one, other| {
            self.cuts.iter().any(|(ends, time)| {
                ends.contains(&one) && ends.contains(&other) && overlap(time, during)
            })
        };
        let mut reached = vec![from];
        while let Some(&next) = up
            .iter()
            .find(|id| !reached.contains(id) && reached.iter().any(|known| !is_cut(*known, **id)))
        {
            reached.push(next);
        }
        reached.contains(&to)
    }

    /// Returns how much longer than usual each commit of a server's disk takes, throughout the run.
    pub(super) fn disk_delay(&self, server: u32) -> Duration {
        let lasting = self
            .plan
            .events
            .iter()
            .filter(|event| event.at >= self.plan.phases.heal);
        let delays = lasting.filter_map(|event| match event.change {
            Change::Disk(host, DiskFault::Slow(by)) if u32::from(host.0) == server => Some(by),
            _ => None,
        });
        delays.max().unwrap_or(Duration::ZERO)
    }

    pub(super) fn stored(&mut self, host: Host, now: Instant) {
        self.stored.insert(host.0.into(), now);
    }

    /// Returns the [delay](Self::disk_delay) that a server knows of: none before it has written
    /// to its slow disk.
    pub(super) fn measured_disk_delay(&self, server: u32) -> Duration {
        let delay = self.disk_delay(server);
        let has_measured = self.stored.get(&server) >= Some(&(self.plan.phases.heal + delay));
        if has_measured { delay } else { Duration::ZERO }
    }

    /// Returns the moments at which an interval without new faults may begin.
    pub(super) fn transitions(&self) -> impl Iterator<Item = Instant> {
        let outages = self
            .outages
            .iter()
            .flatten()
            .flat_map(|outage| [outage.start, outage.end]);
        outages.chain(self.others.iter().map(|(_, time)| time.end))
    }

    /// Returns by how much a server's clock may have measured an interval wrongly.
    pub(super) fn clock_error(&self, during: &Range<Instant>) -> Duration {
        let drift = during
            .end
            .since(during.start)
            .as_micros()
            .saturating_mul(self.drift);
        let jumps = self.jumps.iter().filter(|(at, _)| during.contains(at));
        jumps.fold(
            Duration::from_micros(drift.div_ceil(1_000_000)),
            |sum, (_, by)| sum + *by,
        )
    }
}
