//! Tracks which servers are up after all faults are over, and so whether progress can be expected.

use super::servers::Group;
use chatroom_machine::{Duration, Instant, Machine};
use chatroom_paxos::{Members, NodeEvent, PaxosEvent};
use chatroom_sim::names::Host;
use chatroom_sim::observer::{Context, Ending, Event, Violation};
use chatroom_sim::plan::{Change, DiskFault, Plan};
use std::collections::{BTreeMap, BTreeSet};

/// The time after the end of all faults within which servers may still start or exit. After a later
/// start or exit, the group as a whole is not expected to make progress.
const BACK: Duration = Duration::from_millis(400);

/// Property: a memory-only server exits with a failure only if its group lost its log and began a
/// new one.
const REFUSED: &str = "refused";

/// Returns whether nothing can be checked except that servers keep running: bytes are damaged, or
/// every disk is lost, after which there is a new group.
pub(crate) fn is_uncheckable(plan: &Plan) -> bool {
    let mut lost = BTreeSet::new();
    let damaged = plan.events.iter().any(|event| {
        if let Change::Disk(host, DiskFault::Lose) = &event.change {
            lost.insert(*host);
        }
        matches!(&event.change, Change::Damage(_, share) if *share > 0)
    });
    damaged || lost.len() == usize::from(plan.hosts)
}

/// Returns whether the plan has pauses, or link or disk faults besides restoring an old disk image.
/// They can defeat rollback detection, which needs a peer to have stored that the server had a
/// later state.
fn has_other_faults(plan: &Plan) -> bool {
    plan.events.iter().any(|event| {
        matches!(event.change, Change::Disk(_, fault) if !matches!(fault, DiskFault::Copy | DiskFault::Restore))
            || matches!(
                event.change,
                Change::Pause(_)
                    | Change::Cut(_)
                    | Change::Clog(_)
                    | Change::Lag(..)
                    | Change::Connects(..)
                    | Change::Reset(_)
                    | Change::HalfOpen(_)
            )
    })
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
    /// Whether an old copy of a disk may go unnoticed.
    hides_old_disks: bool,
    /// Whether servers may decide differently than before: an old copy of a disk may have gone
    /// unnoticed, or at some moment after a decision no server was left that had a vote, so that
    /// later decisions form a new log. A server without a vote may know parts of the old one.
    new_log: bool,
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
            hides_old_disks: has_other_faults(plan),
            new_log: false,
        }
    }

    /// Forgets the group, after every server has lost its state.
    pub(crate) fn start_anew(&mut self) {
        self.members = None;
        self.damaged = None;
        self.members_removed = false;
        self.decided = false;
        self.new_log = false;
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
                    self.new_log |= self.decided && self.voters() == 0;
                }
            }
            Event::Change {
                change: &Change::Disk(host, fault),
            } => match fault {
                DiskFault::Lose if !self.is_ephemeral => self.lose(host),
                DiskFault::Restore => self.new_log |= self.hides_old_disks && !self.is_ephemeral,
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
        let excused = !ended || !self.is_ephemeral || self.new_log;
        Violation::unless(excused, REFUSED, [context.step], || {
            "a server ended because its state differs, but the group still has its log".to_owned()
        })
    }

    /// Returns whether progress is expected: a majority of the members is up and may vote, and no
    /// server started or exited late. After one loss of state, or after removals of members, all
    /// servers must be up. After both, or several losses, this is false.
    pub(crate) fn has_majority(&self) -> bool {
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
        !self.late && is_whole && self.voters() > count / 2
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

    /// Returns whether servers may have forgotten what had been decided.
    pub(crate) const fn has_new_log(&self) -> bool {
        self.new_log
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
