//! Tracks which servers are up after all faults are over, and so whether progress can be expected.

use super::servers::Group;
use crate::causes::STATE_LOST;
use chatroom_machine::{Duration, Instant, Machine};
use chatroom_paxos::{Members, NodeEvent, PaxosEvent};
use chatroom_sim::names::Host;
use chatroom_sim::observer::{Context, Ending, Event, Violation};
use chatroom_sim::plan::{Change, DiskFault, Plan};
use chatroom_sim::waiver::Cause;
use std::collections::{BTreeMap, BTreeSet};

/// The time after the end of all faults within which servers may still start or exit. After a later
/// start or exit, the group as a whole is not expected to make progress.
const BACK: Duration = Duration::from_millis(400);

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

/// Returns whether a change is a pause, or a fault of a link or disk besides restoring an old disk
/// image. Those can defeat rollback detection, which needs a peer to have stored that the server had
/// a later state.
const fn may_hide_old_disks(change: &Change) -> bool {
    matches!(change, Change::Disk(_, fault) if !matches!(fault, DiskFault::Copy | DiskFault::Restore))
        || matches!(
            change,
            Change::Pause(_)
                | Change::Cut(_)
                | Change::Clog(_)
                | Change::Lag(..)
                | Change::Connects(..)
                | Change::Reset(_)
                | Change::HalfOpen(_)
        )
}

/// Tracks servers that start and end, lost disks, and changes of the members.
#[derive(Clone, Debug)]
pub(crate) struct Availability {
    hosts: usize,
    heal: Instant,
    /// The incarnations (runs of a server) that are up, by simulated host.
    up: BTreeMap<Host, u32>,
    /// Whether a server started or ended after the time by which it should have been back.
    late: bool,
    /// The latest members, and the slot from which they are in force.
    members: Option<(u64, Members)>,
    /// Whether any member was ever removed.
    members_removed: bool,
    /// The winner of the latest election, until it is removed from the members.
    leader: Option<Host>,
    /// When a leader was last removed.
    leader_removed_at: Option<Instant>,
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
    /// Whether any server has learned a decision.
    decided: bool,
    /// Whether a fault has occurred that may let an old copy of a disk go unnoticed.
    hides_old_disks: bool,
    has_old_disk: bool,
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
            heal: plan.phases.heal,
            up: BTreeMap::new(),
            late: false,
            members: None,
            members_removed: false,
            leader: None,
            leader_removed_at: None,
            lost: BTreeMap::new(),
            started: BTreeMap::new(),
            losses: 0,
            damaged: None,
            is_ephemeral: Group::of(plan).is_ephemeral,
            decided: false,
            hides_old_disks: false,
            has_old_disk: false,
            lost_disks: BTreeSet::new(),
            has_lost_voters: false,
            is_corrupted: false,
        }
    }

    /// Forgets the group, after every server has lost its state.
    pub(crate) fn start_anew(&mut self) {
        self.members = None;
        self.damaged = None;
        self.members_removed = false;
        self.decided = false;
        self.has_old_disk = false;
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
        let late = now > self.heal + BACK;
        if let Event::Change { change } = event {
            self.hides_old_disks |= may_hide_old_disks(change);
            self.is_corrupted |= change.corrupts_link();
        }
        match *event {
            Event::Started { who } => {
                self.late |= late;
                self.up.insert(who.host, who.number);
                self.started.insert(who.host, who.number);
            }
            Event::Ended { who, .. } => {
                self.late |= late;
                self.up.remove(&who.host);
                if self.is_ephemeral {
                    self.losses += 1;
                    self.has_lost_voters |= self.decided && self.voters() == 0;
                }
            }
            Event::Change {
                change: &Change::Disk(host, fault),
            } => match fault {
                DiskFault::Lose if !self.is_ephemeral => {
                    self.lost_disks.insert(host);
                    self.lose(host);
                }
                DiskFault::Restore => self.has_old_disk = !self.is_ephemeral,
                DiskFault::Flip(_) | DiskFault::CutFile(_) | DiskFault::LoseFile(_) => {
                    self.damaged = Some(host)
                }
                _ => {}
            },
            Event::Emitted {
                who,
                event: NodeEvent::Protocol(event),
                ..
            } => self.observe_protocol(now, who.host, event),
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
            PaxosEvent::Decided { .. } | PaxosEvent::Restored { .. } => self.decided = true,
            PaxosEvent::Leading { .. } => self.leader = Some(host),
            PaxosEvent::Members { since, members }
                if self.members.as_ref().is_none_or(|(last, _)| since > last) =>
            {
                if let Some(leader) = self.leader
                    && members.ids().all(|id| id != u32::from(leader.0))
                {
                    self.leader = None;
                    self.leader_removed_at = Some(now);
                }
                self.members_removed |= members.ids().count() < self.hosts;
                self.members = Some((*since, (**members).clone()));
            }
            _ => {}
        }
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

    /// Returns whether a majority of the members is up and may vote. After one loss of state, or
    /// after removals of members, all servers must be up. After both, or several losses, this is
    /// false.
    fn has_majority(&self) -> bool {
        let count = match &self.members {
            None => self.hosts,
            Some((_, members)) => members.ids().count(),
        };
        // A decision may be lost for good with the servers that made it.
        let is_whole = match (self.losses, self.members_removed) {
            (0, false) => true,
            (0, true) | (1, false) => self.up.len() == self.hosts,
            _ => false,
        };
        is_whole && self.voters() > count / 2
    }

    pub(crate) const fn leader_removed_at(&self) -> Option<Instant> {
        self.leader_removed_at
    }

    /// Returns how many servers are up and have a vote.
    fn voters(&self) -> usize {
        let up = self.up.iter();
        up.filter(|&(&host, &incarnation)| self.has_vote(host, incarnation))
            .count()
    }

    /// Returns whether a server may vote: it still has the disk (or memory) with which it became a
    /// member, and so remembers its Paxos promises.
    fn has_vote(&self, host: Host, incarnation: u32) -> bool {
        let Some((_, members)) = &self.members else {
            return true;
        };
        let disk = members.disk(host.0.into());
        if self.is_ephemeral {
            disk == Some(u64::from(incarnation) + 1)
        } else {
            disk > self.lost.get(&host).copied()
        }
    }

    /// Returns the gravest fault so far that exceeds what a replicated log promises to survive.
    pub(crate) fn doubt(&self) -> Option<Doubt> {
        if self.is_corrupted {
            Some(Doubt::Damaged)
        } else if self.has_old_disk && self.hides_old_disks {
            Some(Doubt::RolledBack)
        } else {
            (self.has_lost_voters || self.lost_disks.len() == self.hosts)
                .then_some(Doubt::VotersLost)
        }
    }

    /// Returns why no progress is expected, if none is.
    pub(crate) fn why_stalled(&self) -> Option<Cause> {
        if self.late {
            return Some(Cause::EARLY_END);
        }
        (!self.has_majority()).then_some(Cause::TOO_FEW_SERVERS)
    }

    /// Returns a member that forgot everything and has not regained its vote.
    pub(crate) fn without_vote(&self) -> Option<Host> {
        let (_, members) = self.members.as_ref().filter(|_| self.is_ephemeral)?;
        let is_member = |host: Host| members.disk(host.0.into()).is_some();
        let mut up = self
            .up
            .iter()
            .map(|(&host, &incarnation)| (host, incarnation));
        up.find(|&(host, incarnation)| is_member(host) && !self.has_vote(host, incarnation))
            .map(|(host, _)| host)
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
