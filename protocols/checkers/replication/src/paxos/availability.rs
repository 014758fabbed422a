//! Tracks which servers have a vote, and so whether a group that has had time to recover can make
//! progress.

use super::PROGRESS_BOUND;
use super::old_disks::OldDisks;
use super::servers::Group;
use crate::causes::STATE_LOST;
use crate::slow;
use chatroom_machine::{Duration, Instant, Machine};
use chatroom_paxos::{InitialQuorum, Members, NodeEvent, PaxosEvent};
use chatroom_sim::names::Host;
use chatroom_sim::observer::{Context, Ending, Event, Violation};
use chatroom_sim::plan::{Change, DiskFault, Plan};
use chatroom_sim::recovery::Recovery;
use chatroom_sim::waiver::Cause;
use std::collections::{BTreeMap, BTreeSet};

/// How long after a fault a replicated log must work again, with fast links and disks: the time to
/// notice a silent death, and to elect a leader.
pub const RECOVERY: Duration = Duration::from_millis(1_600);

/// Property: a memory-only server exits with a failure only if its group lost its log and began a
/// new one.
const REFUSED: &str = "refused";

/// A fault beyond what a replicated log promises to survive. Each variant is graver than the
/// previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Doubt {
    /// All voters lost their state while other servers ran on, so a reply may be of the old log or
    /// of a new one.
    VotersLost,
    /// An old disk image came back while other faults could hide it.
    RolledBack,
    /// Bits are flipped between servers, so any command may turn into another.
    Damaged,
}

impl Doubt {
    pub(crate) const fn cause(self) -> Cause {
        match self {
            Self::VotersLost => STATE_LOST,
            Self::RolledBack => Cause::DAMAGED_FILES,
            Self::Damaged => Cause::CORRUPTION,
        }
    }
}

/// Tracks servers that start and end, lost disks, and changes of the members.
#[derive(Clone, Debug)]
pub(crate) struct Availability {
    hosts: usize,
    pub(crate) recovery: Recovery,
    /// The incarnations (runs of a server) that are up, by simulated host.
    up: BTreeMap<Host, u32>,
    /// The members, by the slot from which they are in force.
    members: BTreeMap<u64, Members>,
    /// The first slot that each running server has not learned.
    learned: BTreeMap<Host, u64>,
    /// The winner of the latest election, until it is removed from the members.
    leader: Option<Host>,
    /// For each host that has lost a disk: the number, counted from 1, of its last incarnation
    /// before the latest loss. A disk's id is that number for the first incarnation that used it,
    /// so only a disk with a higher id still exists.
    lost: BTreeMap<Host, u64>,
    /// The last incarnation of each host.
    started: BTreeMap<Host, u32>,
    losses: usize,
    /// The host whose stored data was damaged.
    damaged: Option<Host>,
    is_ephemeral: bool,
    initial_quorum: InitialQuorum,
    /// Whether any server has learned a decision.
    decided: bool,
    old_disks: OldDisks,
    /// The hosts that have lost a disk since the group began.
    lost_disks: BTreeSet<Host>,
    /// Whether at some moment after a decision no memory-only server was left that had a vote, so
    /// that later decisions form a new log. A server without a vote may know parts of the old one.
    has_lost_voters: bool,
    is_corrupted: bool,
}

impl Availability {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            hosts: plan.hosts.into(),
            // Members may be removed, so `why_stalled` counts the servers.
            recovery: slow::recovery(plan, RECOVERY, PROGRESS_BOUND).needing(1),
            up: BTreeMap::new(),
            members: BTreeMap::new(),
            learned: BTreeMap::new(),
            leader: None,
            lost: BTreeMap::new(),
            started: BTreeMap::new(),
            losses: 0,
            damaged: None,
            is_ephemeral: Group::of(plan).is_ephemeral,
            initial_quorum: Group::of(plan).initial_quorum,
            decided: false,
            old_disks: OldDisks::default(),
            lost_disks: BTreeSet::new(),
            has_lost_voters: false,
            is_corrupted: false,
        }
    }

    /// Forgets the group, after every server has lost its state.
    pub(crate) fn start_anew(&mut self) {
        self.members.clear();
        self.damaged = None;
        self.decided = false;
        self.old_disks.start_anew();
        self.lost_disks.clear();
        self.has_lost_voters = false;
        // As after one loss, progress takes all servers: a new group waits for them.
        self.losses = 1;
    }

    /// Returns whether servers lose their state when they exit.
    pub(crate) const fn is_ephemeral(&self) -> bool {
        self.is_ephemeral
    }

    fn lose(&mut self, host: Host) {
        self.losses += 1;
        let last = self.started.get(&host).map_or(0, |last| last + 1);
        self.lost.insert(host, last.into());
    }

    pub(crate) fn observe(&mut self, now: Instant, event: &Event<'_, NodeEvent>) {
        self.recovery.observe(now, event);
        for fault in self.recovery.struck().to_vec() {
            self.observe_fault(&fault);
        }
        match *event {
            Event::Started { who } => {
                self.up.insert(who.host, who.number);
                self.started.insert(who.host, who.number);
            }
            Event::Ended { who, .. } => {
                self.up.remove(&who.host);
                self.learned.remove(&who.host);
                if self.is_ephemeral {
                    self.losses += 1;
                    self.has_lost_voters |=
                        self.decided && !self.up.keys().any(|host| self.has_vote(*host));
                }
            }
            Event::Emitted {
                who,
                event: NodeEvent::Protocol(event),
                ..
            } => self.observe_protocol(now, who.host, event),
            _ => {}
        }
        let has_run = |host| self.started.contains_key(&host);
        self.old_disks.observe(event, &self.up, has_run);
    }

    fn observe_fault(&mut self, fault: &Change) {
        use DiskFault::{CutFile, Flip, Lose, LoseFile};
        self.old_disks.observe_fault(fault);
        self.is_corrupted |= fault.corrupts_link();
        match *fault {
            Change::Disk(host, Lose) => {
                self.lost_disks.insert(host);
                self.lose(host);
            }
            Change::Disk(host, Flip(_) | CutFile(_) | LoseFile(_)) => self.damaged = Some(host),
            _ => {}
        }
    }

    fn observe_protocol(&mut self, now: Instant, host: Host, event: &PaxosEvent) {
        match event {
            PaxosEvent::VotesLost { servers, .. } => {
                // The server started with the damage, and its peers noticed what it has forgotten.
                let is_named = |host: &mut Host| servers.contains(&host.0.into());
                if let Some(host) = self.damaged.take_if(is_named) {
                    self.lose(host);
                }
            }
            PaxosEvent::Decided { slot, .. } => self.learn(host, slot + 1),
            PaxosEvent::Restored { slot } => self.learn(host, *slot),
            PaxosEvent::Leading { .. } => self.leader = Some(host),
            PaxosEvent::Members { since, members }
                if self.members.range(since..).next().is_none() =>
            {
                if let Some(leader) = self.leader
                    && members.ids().all(|id| id != u32::from(leader.0))
                {
                    self.leader = None;
                    self.recovery.disturb(now);
                }
                self.members.insert(*since, (**members).clone());
            }
            _ => {}
        }
    }

    fn learn(&mut self, host: Host, next_slot: u64) {
        self.decided = true;
        self.learned.insert(host, next_slot);
    }

    /// Checks that a memory-only server exits with a failure only if its group has begun a new log.
    pub(crate) fn check_refusal<M: Machine>(
        &self,
        context: &Context<'_, M>,
        event: &Event<'_, NodeEvent>,
    ) -> Result<(), Violation> {
        let ended = matches!(event, Event::Ended { how, .. } if *how == Ending::Failed);
        let excused = !ended || !self.is_ephemeral || self.has_lost_voters;
        Violation::unless(excused, REFUSED, [context.step], || {
            "a server ended because its state differs, but the group still has its log".to_owned()
        })
    }

    /// Returns whether a server is up and may vote among the latest members.
    fn has_vote(&self, host: Host) -> bool {
        let latest = self.members.values().next_back();
        latest.is_none_or(|members| self.votes_among(members, host))
    }

    /// Returns whether a server is up, and still has the disk (or memory) with which it became one
    /// of these members, so that it remembers its Paxos promises.
    fn votes_among(&self, members: &Members, host: Host) -> bool {
        // A service has its server's number in the upper half of its own.
        let of_server = |disk| {
            if disk > u32::MAX.into() {
                disk >> 32
            } else {
                disk
            }
        };
        let disk = members.disk(host.0.into()).map(of_server);
        self.up.get(&host).is_some_and(|incarnation| {
            if self.is_ephemeral {
                disk == Some(u64::from(*incarnation) + 1)
            } else {
                disk > self.lost.get(&host).copied()
            }
        })
    }

    /// Returns why these members lack a majority, if they do.
    fn why_no_majority(&self, members: &Members) -> Option<Cause> {
        let hosts: Vec<_> = members.ids().map(|id| Host(id as u16)).collect();
        let voters = hosts
            .iter()
            .filter(|host| self.votes_among(members, **host));
        let running = hosts.iter().filter(|host| self.is_up(**host));
        if running.count() <= hosts.len() / 2 {
            Some(Cause::TOO_FEW_SERVERS)
        } else {
            (voters.count() <= hosts.len() / 2).then_some(STATE_LOST)
        }
    }

    /// Returns the gravest fault so far that exceeds what a replicated log promises to survive.
    pub(crate) fn doubt(&self) -> Option<Doubt> {
        if self.is_corrupted {
            Some(Doubt::Damaged)
        } else if self.old_disks.may_be_unnoticed() {
            Some(Doubt::RolledBack)
        } else {
            (self.has_lost_voters || self.lost_disks.len() == self.hosts)
                .then_some(Doubt::VotersLost)
        }
    }

    /// Returns why no amount of time would let the group make progress, if none would.
    pub(crate) fn why_stalled(&self) -> Option<Cause> {
        // The slots that no running server has learned must be decided again, by their own members.
        let next = self.learned.values().copied().max().unwrap_or(0);
        let in_force = self.members.range(..=next).next_back();
        let why_unformed = match (in_force, self.losses) {
            (Some(_), _) => None,
            (None, 0) if self.initial_quorum == InitialQuorum::Majority => {
                (self.up.len() <= self.hosts / 2).then_some(Cause::TOO_FEW_SERVERS)
            }
            // A new group waits for all servers, since it cannot know who has lost a disk.
            (None, 0 | 1) => (self.up.len() < self.hosts).then_some(Cause::TOO_FEW_SERVERS),
            (None, _) => Some(STATE_LOST),
        };
        let mut needed = self
            .members
            .range(in_force.map_or(0, |(since, _)| *since)..);
        why_unformed.or_else(|| needed.find_map(|(_, members)| self.why_no_majority(members)))
    }

    /// Returns a member that forgot everything and has not regained its vote.
    pub(crate) fn without_vote(&self) -> Option<Host> {
        let members = self
            .members
            .values()
            .next_back()
            .filter(|_| self.is_ephemeral)?;
        let is_member = |host: Host| members.disk(host.0.into()).is_some();
        let mut up = self.up.keys().copied();
        up.find(|&host| is_member(host) && !self.has_vote(host))
    }

    pub(crate) const fn has_lost_disks(&self) -> bool {
        self.losses > 0
    }

    /// Returns whether a server did not start again because its stored data was damaged.
    pub(crate) fn has_corrupt_disk(&self) -> bool {
        self.damaged.is_some_and(|host| !self.is_up(host))
    }

    pub(crate) fn is_up(&self, host: Host) -> bool {
        self.up.contains_key(&host)
    }

    /// Returns the number of servers that are up, and of all servers.
    pub(crate) fn count(&self) -> (usize, usize) {
        (self.up.len(), self.hosts)
    }
}
