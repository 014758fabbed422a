//! When each server and each link was faulty. A fault excuses only the replica groups that it
//! concerns, so these checks need more than the deadline of [`Recovery`].

use super::scenario::initial_servers;
use chatroom_agents::Dependency;
use chatroom_machine::{Duration, Instant};
use chatroom_replication_checker::causes::{RECENT_FAULT, STATE_LOST};
use chatroom_replication_checker::paxos::{PROGRESS_BOUND, RECOVERY};
use chatroom_replication_checker::slow;
use chatroom_sim::observer::{DiskEvent, Event};
use chatroom_sim::plan::{Change, DiskFault, MAX_MOMENT, Plan};
use chatroom_sim::recovery::Recovery;
use chatroom_sim::waiver::Cause;
use std::collections::BTreeMap;
use std::ops::Range;

/// Servers that first start within this time start together, which is no fault.
const STARTUP: Instant = Instant::from_micros(100_000);
/// How long a fault outlasts its end in the plan, while delayed and retransmitted bytes arrive.
const AFTERMATH: Duration = Duration::from_millis(400);
/// How long a new grid needs all of its servers, with fast links and disks.
const BOOTSTRAP: Duration = Duration::from_millis(990);
const NEVER: Instant = Instant::from_micros(2 * MAX_MOMENT);

/// The faults of one run.
#[derive(Debug)]
pub(super) struct Faults {
    pub(super) recovery: Recovery,
    /// How long servers may need to notice that a link carries nothing.
    detection: Duration,
    /// The disks that stay slow, each with its delay.
    slow_disks: Vec<(u32, Duration)>,
    /// When the disks last became that slow.
    slow_since: Instant,
    /// When each server was down.
    outages: Vec<Vec<Range<Instant>>>,
    /// All faults other than outages: the two servers of the faulty link (or the faulty server
    /// twice), and the interval. A link that carries nothing is here only while servers adapt to
    /// the beginning and the end of that.
    others: Vec<([u32; 2], Range<Instant>)>,
    /// When links carried nothing, in one or both directions.
    cuts: Vec<([u32; 2], Range<Instant>)>,
    /// When a server believed the grid to be too small for a peer, and so refused its link.
    refusals: Vec<([u32; 2], Range<Instant>)>,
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

fn overlap(one: &Range<Instant>, other: &Range<Instant>) -> bool {
    one.start <= other.end && other.start < one.end
}

impl Faults {
    pub(super) fn new(plan: &Plan) -> Self {
        let slow_disks = plan.slow_disks().map(|(host, by)| (host.0.into(), by));
        Self {
            recovery: slow::recovery(plan, RECOVERY, PROGRESS_BOUND),
            detection: slow::times(plan).suspicion + slow::allowance(plan),
            slow_disks: slow_disks.collect(),
            slow_since: plan.phases.heal,
            outages: vec![
                Some(Instant::ZERO..NEVER).into_iter().collect::<Vec<_>>();
                plan.hosts.into()
            ],
            others: Vec::new(),
            cuts: Vec::new(),
            refusals: Vec::new(),
            jumps: Vec::new(),
            stored: BTreeMap::new(),
            drift: 0,
            initial_servers: initial_servers(plan).unwrap_or(plan.hosts).into(),
            warm_up: BOOTSTRAP + slow::allowance(plan).times(3),
        }
    }

    pub(super) fn observe<E>(&mut self, now: Instant, event: &Event<'_, E>) {
        self.recovery.observe(now, event);
        match event {
            Event::Started { who } => {
                let outages = &mut self.outages[who.host.index()];
                if let Some(outage) = outages.pop()
                    && (outage.start > Instant::ZERO || now > STARTUP)
                {
                    outages.push(outage.start..now);
                }
            }
            Event::Ended { who, .. } => {
                self.outages[who.host.index()].push(now..NEVER);
                self.sort_faults();
            }
            Event::Disk {
                who,
                event: DiskEvent::Stored { .. },
            } => _ = self.stored.insert(who.host.0.into(), now),
            Event::Change {
                change: Change::Resize(host, size),
            } => self.resize(now, host.0.into(), (*size).into()),
            Event::Change { change } if !matches!(change, Change::Say(..)) => self.sort_faults(),
            _ => {}
        }
    }

    fn resize(&mut self, now: Instant, server: u32, size: u32) {
        for (_, time) in self
            .refusals
            .iter_mut()
            .filter(|(ends, _)| ends[0] == server)
        {
            time.end = time.end.min(now);
        }
        let outsiders = size..self.outages.len() as u32;
        self.refusals
            .extend(outsiders.map(|peer| ([server, peer], now..NEVER)));
    }

    fn sort_faults(&mut self) {
        use DiskFault::{Full, Hang, Slow};
        self.others.clear();
        self.cuts.clear();
        self.jumps.clear();
        for fault in self.recovery.faults() {
            let mut start = fault.began;
            let end = fault.ended.unwrap_or(NEVER);
            match fault.change {
                Change::Drift(_, ppm) => {
                    self.drift = self.drift.max(ppm.unsigned_abs().into());
                    continue;
                }
                Change::Reset(_) | Change::HalfOpen(_) if !fault.has_struck => continue,
                Change::Jump(_, by) => self.jumps.push((start, by)),
                Change::Disk(_, Full(_) | Hang(_) | Slow(_)) => {}
                // The other faults of disks matter only if they cause an outage.
                Change::Disk(..)
                | Change::Damage(..)
                | Change::Message(..)
                | Change::Resize(..) => continue,
                _ => {}
            }
            let [Some(one), other] = fault.change.hosts() else {
                continue;
            };
            let ends = [one, other.unwrap_or(one)].map(|host| host.0.into());
            let noticed = start + self.detection;
            if matches!(fault.change, Change::Cut(_) | Change::Clog(_)) && noticed < end {
                self.others.push((ends, start..noticed + AFTERMATH));
                self.cuts.push((ends, start..end));
                start = end;
            }
            self.others.push((ends, start..end + AFTERMATH));
        }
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
        let is_faulty = self
            .others
            .iter()
            .chain(&self.refusals)
            .any(|fault| concerns_group(&fault))
            || cuts.any(|(ends, _)| !self.has_detour(*ends, during));
        let fault = is_faulty.then_some(RECENT_FAULT);
        self.recovery.why_no_links().or(fault)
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
        let own = self.slow_disks.iter().filter(|(id, _)| *id == server);
        let delays = own.map(|(_, by)| *by);
        delays.max().unwrap_or(Duration::ZERO)
    }

    /// Returns the [delay](Self::disk_delay) that a server knows of: none before it has written
    /// to its slow disk.
    pub(super) fn measured_disk_delay(&self, server: u32) -> Duration {
        let delay = self.disk_delay(server);
        let has_measured = self.stored.get(&server) >= Some(&(self.slow_since + delay));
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
