//! Keeps the disks from filling up, by the rules of [`chatroom_store::replica::budget`]: what the
//! checkpoints of the local replicas need, and which writes each group has room for.

use super::Groups;
use crate::event::Cx;
use crate::journal::{Journal, Owner};
use crate::replica::Replica;
use crate::server::peers::Peers;
use crate::table::{Group, Sizes, Table};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_consensus::Credit;
use chatroom_machine::{Duration, Instant};
use chatroom_store::replica::budget::{
    Allowance, Budget, Figures, Review, Shortage, spare_history,
};
use chatroom_store::replica::room::Room;

/// How many [units](Room::unit) an import leaves for the growth that calls cause.
const LEFT_BY_IMPORTS: usize = 3;

/// With plenty of room, the figures of all replicas are added up once in this many units of writes.
const REVIEW_INTERVAL: u64 = 8;
/// For this long, the lack of a reserve may be due to calls that are about to finish.
const GRACE: Duration = Duration::from_millis(2_000);

/// A bug in the handling of disk space, which a simulation must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SpaceBug {
    /// Everything seems to fit.
    IgnoresFreeSpace,
    /// No write is refused.
    AdmitsGrowth,
    /// The log is not compacted early, so the space of deleted data does not come back.
    CompactsLate,
}

#[derive(Debug)]
pub(crate) struct DiskSpace {
    pub(crate) budget: Budget,
    /// Which writes this server's disk has room for.
    pub(crate) allowance: Allowance,
    /// How many more bytes must be free before that covers ordinary writes.
    missing: u64,
    /// Whether all servers have so much room that no write needs to be checked.
    pub(crate) is_plenty: bool,
    /// How much the logs may grow, and the free bytes when that was decided. `None` for any amount.
    credit: Option<(Credit, u64)>,
    /// The figures of the last review, if it found so much room that the next one can wait.
    calm: Option<Calm>,
    /// The lowest allowance of any server and since when it holds, if it has no reserve.
    short_since: Option<(Allowance, Instant)>,
    /// Whether that time is within [`GRACE`].
    pub(crate) is_short_lately: bool,
    pub(crate) bug: Option<SpaceBug>,
}

#[derive(Clone, Copy, Debug)]
struct Calm {
    free: u64,
    logged: u64,
    state: u64,
}

impl Default for DiskSpace {
    fn default() -> Self {
        Self {
            budget: Budget::default(),
            allowance: Allowance::UNLIMITED,
            missing: 0,
            is_plenty: true,
            credit: None,
            calm: None,
            short_since: None,
            is_short_lately: false,
            bug: None,
        }
    }
}

impl DiskSpace {
    /// Returns the credit that the replicas have left for the next one that runs.
    pub(super) fn credit(&self, cx: &Cx<'_>) -> Credit {
        self.credit.map_or(Credit::UNLIMITED, |(credit, free)| {
            credit.less(free.saturating_sub(cx.free_space().unwrap_or(free)))
        })
    }

    fn injects(&self, bug: SpaceBug) -> bool {
        crate::HAS_INJECTED_BUGS && self.bug == Some(bug)
    }
}

impl Groups {
    pub(crate) fn room(&self, cx: &Cx<'_>) -> Room {
        let is_ignored = self.space.injects(SpaceBug::IgnoresFreeSpace);
        Room {
            free: cx.free_space().filter(|_| !is_ignored),
            unit: self.setup.high_water as u64,
        }
    }

    /// Returns whether the disk is so roomy that no further figure matters. This saves adding up
    /// those of all replicas after each batch of input.
    fn is_roomy(room: Room, journal: &Journal) -> bool {
        let most = journal.size() as u64 + 16 * room.unit;
        room.free.is_none_or(|free| free / 64 > most)
    }

    /// Returns each group whose history may give way to the disk, and its size. A store of a user's
    /// own type keeps its history, because the replicas of such types compare their states.
    fn watched_groups(&self) -> impl Iterator<Item = (usize, u64)> {
        let sizes = self.owners.values().filter_map(|&group| {
            Some((
                group,
                self.replicas[group].as_ref()?.state.history_size() as u64,
            ))
        });
        sizes.filter(|&(group, size)| {
            size > 0 && self.is_stored(group) && self.directory.agent_of(group).kind.is_built_in
        })
    }

    /// Adds up the figures of all local replicas.
    fn figures(&self, journal: &Journal) -> Figures {
        let mut replicas = self.replicas.iter().flatten();
        let left = || {
            let open: u64 = replicas.clone().map(Replica::checkpoint_left).sum();
            open + self.size_below(journal, journal.crowded)
        };
        let voters = |group: &usize| self.directory.group(*group).voters.len();
        Figures {
            state: self.stored_size(),
            history: self.history_size(),
            undecided: replicas.clone().map(Replica::undecided_size).sum(),
            left: journal.is_compacting().then(left),
            is_due: !journal.oldest().is_empty(),
            wants_room: replicas.any(Replica::download_waits_for_room),
            writers: self.owners.values().map(voters).max().unwrap_or(1),
            ..Figures::default()
        }
    }

    /// Decides which writes this server's disk has room for, and how much the logs may grow.
    /// Returns the position below which the journal must be replaced now.
    pub(in crate::server) fn review_space(
        &mut self,
        cx: &Cx<'_>,
        peers: &Peers,
        journal: &Journal,
    ) -> Option<u64> {
        let room = self.room(cx);
        self.space.calm.take_if(|calm| {
            let change = room.free.unwrap_or(0).abs_diff(calm.free);
            change.max(journal.logged - calm.logged) > REVIEW_INTERVAL * room.unit
        });
        let is_roomy = Self::is_roomy(room, journal);
        let calm = self.space.calm.map(|calm| calm.state);
        let estimate = calm.or(is_roomy.then_some(journal.size() as u64));
        let estimated = |state| Figures {
            state,
            left: journal.is_compacting().then_some(0),
            ..Figures::default()
        };
        let figures = Figures {
            logged: journal.logged,
            records: Some(journal.size_on_disk()),
            is_synced: cx.unsaved() == 0,
            ..estimate.map_or_else(|| self.figures(journal), estimated)
        };
        let review = self.space.budget.review(cx.now(), room, figures);
        let had_limit = self.space.credit.take().is_some();
        let mut crowded = None;
        if is_roomy {
            self.space.allowance = room.free.map_or(Allowance::UNLIMITED, Allowance::Growth);
            self.space.missing = 0;
        } else if estimate.is_none() {
            if review.history < figures.history {
                self.shorten_histories(review.history);
            }
            self.ration(cx, room, journal, &review);
            crowded = self.crowded_below(room, journal, &review, figures.undecided);
        }
        self.review_peers(cx, room, peers, had_limit);
        crowded
    }

    /// Shortens the longest histories, until all have at most `total` bytes together.
    fn shorten_histories(&mut self, mut total: u64) {
        let mut groups: Vec<_> = self.watched_groups().collect();
        groups.sort_by_key(|(_, size)| *size);
        for (done, &(group, _)) in groups.iter().enumerate() {
            if let Some(replica) = &mut self.replicas[group] {
                let share = total / (groups.len() - done) as u64;
                replica.state.shorten_history(share as usize);
                total -= replica.state.history_size() as u64;
            }
        }
    }

    fn crowded_below(
        &self,
        room: Room,
        journal: &Journal,
        review: &Review,
        undecided: u64,
    ) -> Option<u64> {
        if journal.is_compacting() || self.space.injects(SpaceBug::CompactsLate) {
            return None;
        }
        let fit = |size: u64| room.missing_to_compact(size + undecided) == 0;
        if !fit(review.state) && !self.space.budget.is_freeing() {
            let cut = journal.affordable_cut(|owner| self.checkpoint_size(owner), fit, room.unit);
            return cut.filter(|cut| *cut > journal.crowded);
        }
        review.compacts.then(|| journal.end())
    }

    /// Wakes the replicas that wait for credit, and notes how much room all servers have.
    fn review_peers(&mut self, cx: &Cx<'_>, room: Room, peers: &Peers, had_limit: bool) {
        if had_limit || self.space.credit.is_some() {
            // This batch of input has ended, so the replicas go on in the next.
            let soonest = cx.now() + Duration::from_micros(1);
            let credit = self.space.credit(cx);
            for (group, replica) in self.replicas.iter().enumerate() {
                if replica
                    .as_ref()
                    .is_some_and(|replica| replica.awaits_credit(credit))
                {
                    self.timers.set_alarm(group, Some(soonest));
                }
            }
        }
        let space = &mut self.space;
        let reports = peers.iter().filter_map(|peer| Some(peer.space?.allowance));
        let least = reports.fold(space.allowance, Allowance::min);
        space.is_plenty = least >= Allowance::plenty(room.unit);
        let unchanged = space.short_since.filter(|(before, _)| *before == least);
        let since = unchanged.map_or(cx.now(), |(_, since)| since);
        space.short_since = (least < Allowance::Reserve).then_some((least, since));
        space.is_short_lately = (Allowance::Deletes..Allowance::Reserve).contains(&least)
            && cx.now().since(since) < GRACE;
    }

    fn ration(&mut self, cx: &Cx<'_>, room: Room, journal: &Journal, review: &Review) {
        let Review {
            mut allowance,
            missing,
            credit,
            state,
            ..
        } = *review;
        let budget = &self.space.budget;
        let mut replicas = self.replicas.iter().flatten();
        // Servers that share a disk take turns, and must not use up the room for that meanwhile.
        if replicas.any(Replica::checkpoint_waits_for_room) {
            allowance = allowance.min(Allowance::Deletes);
        }
        if missing > 0 || budget.is_freeing() && allowance < Allowance::plenty(room.unit) {
            // Nothing else would notice that files are gone.
            self.timers.request_tick(cx.now());
        }
        if self.space.injects(SpaceBug::AdmitsGrowth) {
            allowance = Allowance::UNLIMITED;
        }
        self.space.allowance = allowance;
        self.space.missing = missing;
        let free = room.free.unwrap_or(0);
        let logged = journal.logged;
        if allowance.min(Allowance::Growth(4 * credit.proposing)) >= Allowance::plenty(room.unit) {
            self.space.calm = Some(Calm {
                free,
                logged,
                state,
            });
        } else {
            self.space.credit = Some((credit, free));
        }
    }

    /// Returns the allowance of a server, or `None` if it is down.
    fn allowance_of(&self, peers: &Peers, server: u32) -> Option<Allowance> {
        if server == self.setup.id {
            return Some(self.space.allowance);
        }
        let peer = peers.get(server).filter(|peer| peer.is_up)?;
        Some(
            peer.space
                .map_or(Allowance::UNLIMITED, |space| space.allowance),
        )
    }

    /// Returns which writes a group has room for. A minority of its voters may lack that room.
    pub(in crate::server) fn allowance(&self, peers: &Peers, group: usize) -> Allowance {
        if self.space.is_plenty || !self.directory.agent_of(group).durable {
            return Allowance::UNLIMITED;
        }
        let Group { voters, chain, .. } = self.directory.group(group);
        let quorum = match chain {
            Some(_) => voters.len(),
            None => voters.len() / 2 + 1,
        };
        let up = voters.iter().filter_map(|id| self.allowance_of(peers, *id));
        Allowance::of_quorum(up, quorum)
    }

    /// Returns what to tell the operator, if maintenance waits for `for_maintenance` more bytes.
    pub(in crate::server) fn shortage(&self, peers: &Peers, for_maintenance: u64) -> Shortage {
        let unit = self.setup.high_water as u64;
        let refuses = |group| {
            let voters = self.directory.group(group).voters.len();
            self.directory.agent_of(group).kind.has_quota()
                && self.allowance(peers, group).refuses_writes(unit, voters)
        };
        Shortage {
            refuses_writes: (0..self.replicas.len()).any(refuses),
            for_writes: self.space.missing,
            for_maintenance,
            headroom: Some(self.space.allowance)
                .filter(|allowance| *allowance != Allowance::UNLIMITED)
                .map(Allowance::headroom),
            state: self.stored_size() - spare_history(self.history_size(), unit),
        }
    }

    fn history_size(&self) -> u64 {
        self.watched_groups().map(|(_, size)| size).sum()
    }

    /// Returns about how many bytes the checkpoints of all local replicas would have.
    fn stored_size(&self) -> u64 {
        let owners = self.owners.iter();
        let stored = owners.filter(|(_, group)| self.is_stored(**group));
        let owners = stored.map(|(owner, _)| owner).chain(self.parked.keys());
        owners.map(|owner| self.checkpoint_size(*owner)).sum()
    }

    /// Returns about how many bytes the next checkpoint of a replica has.
    pub(crate) fn checkpoint_size(&self, owner: Owner) -> u64 {
        match self.replica_of(owner) {
            Some((_, replica)) => replica.checkpoint_size(),
            None => self.parked.get(&owner).map_or(0, |parked| parked.size()),
        }
    }

    /// Returns the size of the checkpoints that must still begin before the journal can discard
    /// the records below `position`.
    pub(crate) fn size_below(&self, journal: &Journal, position: u64) -> u64 {
        let owners = journal.owners_below(position);
        owners.map(|owner| self.checkpoint_size(owner)).sum()
    }

    /// Returns the most bytes that a replica lacks for its checkpoint or download.
    pub(crate) fn missing_space(&self, room: Room) -> u64 {
        let replicas = self.replicas.iter().flatten();
        let missing = replicas.map(|replica| replica.missing_space(room));
        missing.max().unwrap_or_default()
    }

    /// Checks that the state of each server may grow by its number of bytes in `sizes`, for the
    /// command that `what` names. A server that is down, or reports no free space, passes.
    pub(in crate::server) fn check_room(
        &self,
        peers: &Peers,
        what: &str,
        sizes: &BTreeMap<u32, u64>,
    ) -> Result<(), String> {
        for (&server, &size) in sizes.iter().filter(|(_, size)| **size > 0) {
            let needed = Allowance::for_growth(usize::try_from(size).unwrap_or(usize::MAX));
            self.check_server(peers, server, what, needed)?;
        }
        Ok(())
    }

    fn check_server(
        &self,
        peers: &Peers,
        server: u32,
        what: &str,
        needed: Allowance,
    ) -> Result<(), String> {
        let Some(allowance) = self
            .allowance_of(peers, server)
            .filter(|allowance| *allowance < needed)
        else {
            return Ok(());
        };
        let missing = needed.to_number() - allowance.to_number();
        Err(format!(
            "{what} could fill the disk of server {server}: it needs at least {} MiB more free space",
            missing.div_ceil(1 << 20)
        ))
    }

    /// Checks that the disks have room for the replicas and buckets that the table `next` would
    /// move. Buckets pass through the log of their new shard, and no move can pause without holding
    /// up calls.
    pub(in crate::server) fn check_room_for_moves(
        &self,
        peers: &Peers,
        next: &Table,
    ) -> Result<(), String> {
        let mut sizes = BTreeMap::<u32, u64>::new();
        for agent in next.agents.iter().filter(|agent| agent.spec.durable) {
            let wanted = next.wanted().find(|wanted| wanted.name == agent.spec.name);
            for (group, server) in wanted
                .into_iter()
                .flat_map(|spec| agent.new_replicas(spec, &next.zones))
            {
                let size = sizes.entry(server).or_default();
                *size = size.saturating_add(self.state_size(group));
            }
            let shards = wanted.and_then(|wanted| wanted.shards);
            let Some(shards) = shards.filter(|_| shards != agent.spec.shards) else {
                continue;
            };
            let size = agent.groups.iter().map(|group| self.state_size(group));
            let share = size.fold(0, u64::saturating_add) / u64::from(shards);
            let kept = agent.groups.iter().take(shards as usize);
            for server in kept.flat_map(Group::hosts) {
                let size = sizes.entry(server).or_default();
                *size = size.saturating_add(share);
            }
        }
        self.check_room(peers, "this change", &sizes)
    }

    /// Checks that a part of an import, which needs `needed` of a group's servers, leaves room for
    /// calls. Unlike those, it can wait for the operator, so no server may lack the room.
    pub(in crate::server) fn check_room_for_import(
        &self,
        peers: &Peers,
        group: usize,
        needed: Allowance,
    ) -> Result<(), String> {
        if !self.directory.agent_of(group).durable {
            return Ok(());
        }
        let needed = needed.leaving(LEFT_BY_IMPORTS * self.setup.high_water);
        let mut hosts = self.directory.group(group).hosts();
        hosts.try_for_each(|server| self.check_server(peers, server, "the import", needed))
    }

    /// Returns the size of a group's state, by the local replica or by the leader's announcement.
    fn state_size(&self, group: &Group) -> u64 {
        let index = self.directory.find_group(group.id);
        let replica = index.and_then(|index| self.replicas[index].as_ref());
        let local = replica.map_or(0, |replica| replica.checkpoint_size());
        local.max(self.size(group.id))
    }
}
