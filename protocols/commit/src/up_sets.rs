//! UP sets, from which servers determine after a total failure which of them failed last (Skeen,
//! "Determining the Last Process to Fail", 1985; BHG 7.5.3).
//!
//! An `up` record names a group, a rank and a set of servers. *The UP set of a rank* is the set
//! that the rank's coordinator stored last. It begins with the members and any joining servers,
//! and loses only servers that have failed. It gains a server only once the group is down, to
//! [seal](crate::merge) it. Recovery rests on three rules:
//!
//! 1. **Only a rank's coordinator composes its UP set.** Other servers store the rank after the
//!    coordinator has, and with a superset. Their records show whom to ask, and decide nothing.
//! 2. **Of two consecutive stored ranks of a group, the later one's coordinator is in the earlier
//!    one's UP set.** It is either the same server, or a member that outlived it or got the role
//!    from it.
//! 3. **A coordinator involves others in a transaction only once an UP set of its term is
//!    durable**, and commits only once every participant in that set has the pre-commit. A
//!    recovering coordinator decides alone, and its decision counts once it is durable.
//!
//! Suppose that a rank's coordinator and all of its UP set are back, and none has stored a higher
//! rank. By rule 2 no other server has either, so by rule 3 nothing was decided in a later term,
//! and the logs of that set yield every decision. The coordinator can therefore resume.
//!
//! A server without an `up` record considers itself new, so a copied playlist always follows one.
//!
//! The simulator monitors the stored records and the messages for these rules.

use crate::message::Status;
use crate::rules::{Defect, Rules};
use crate::servers::Servers;
use crate::transaction::Rank;
use crate::{Commit, Cx};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// What recovery needs to know of a server's log.
struct Log<'a> {
    server: u32,
    may_have_decided: bool,
    grid: Option<Rank>,
    up_as_of: Option<Rank>,
    up: &'a Servers,
}

impl<R: Rules> Commit<R> {
    /// After a total failure, returns the servers that are not back, one of which may have failed
    /// last.
    pub(crate) fn missing(&self) -> Servers {
        let last = self.last_to_fail().map(|(_, last)| last);
        self.away(last.unwrap_or_default().iter())
    }

    /// Returns the highest stored rank of a group, and those of its servers that are not back and
    /// may have failed last.
    pub(crate) fn missing_of(&self, group: Rank) -> Option<(Rank, Servers)> {
        let (rank, up) = self.latest_up_sets(&self.logs()).remove(&group)?;
        let last = up.iter().chain([rank.coordinator(self.servers)]);
        Some((rank, self.away(last)))
    }

    /// Returns the UP set of a group's highest stored rank.
    pub(crate) fn last_up_set(&self, group: Rank) -> Option<&Servers> {
        let (_, up) = self.latest_up_sets(&self.logs()).remove(&group)?;
        Some(up)
    }

    /// Returns those servers for this server's own group, if there are any.
    pub(crate) fn missing_of_own_group(&self) -> Option<Servers> {
        let (_, missing) = self.missing_of(self.ledger.grid?)?;
        Some(missing).filter(|missing| !missing.is_empty())
    }

    fn away(&self, servers: impl Iterator<Item = u32>) -> Servers {
        let is_away = |&server: &u32| server != self.id && !self.statuses.contains_key(&server);
        servers.filter(is_away).collect()
    }

    /// Returns the highest rank of each independently formed group, with its set.
    fn latest_up_sets<'a>(&self, logs: &[Log<'a>]) -> BTreeMap<Rank, (Rank, &'a Servers)> {
        let mut grids = BTreeMap::new();
        for log in logs {
            let (Some(grid), Some(rank)) = (log.grid, log.up_as_of) else {
                continue;
            };
            let (latest, up) = grids.entry(grid).or_insert((rank, log.up));
            let is_better = if self.has_injected_bug(Defect::HearsayTrusted) {
                log.up.len() < up.len()
            } else {
                log.server == rank.coordinator(self.servers)
            };
            if rank > *latest || rank == *latest && is_better {
                (*latest, *up) = (rank, log.up);
            }
        }
        grids
    }

    /// Returns the logs of this server and its linked peers.
    fn logs(&self) -> Vec<Log<'_>> {
        let peers = self.statuses.iter().map(|(&server, status)| Log {
            server,
            may_have_decided: status.report.may_have_decided(),
            grid: status.grid,
            up_as_of: status.up_as_of,
            up: &status.up,
        });
        let own = Log {
            server: self.id,
            may_have_decided: self.ledger.report.may_have_decided(),
            grid: self.ledger.grid,
            up_as_of: self.ledger.up_as_of,
            up: &self.ledger.up,
        };
        peers.chain([own]).collect()
    }

    /// After a total failure, returns the coordinator of the highest stored rank, which must
    /// resume, and the servers that may have failed last: that rank's UP set, or a superset while
    /// the coordinator is away.
    pub(crate) fn last_to_fail(&self) -> Option<(u32, Servers)> {
        if self.has_injected_bug(Defect::FirstBackDecides) {
            return None;
        }
        let logs = self.logs();
        let decided = logs.iter().filter(|log| log.may_have_decided);
        let decided: Vec<_> = decided.filter_map(|log| log.grid).collect();
        let mut grids = self.latest_up_sets(&logs);
        // A group that has decided nothing does not count if another one has.
        grids.retain(|grid, _| decided.is_empty() || decided.contains(grid));
        // A group is over if it had decided nothing when its coordinator joined another one.
        grids.retain(|grid, (rank, _)| {
            let has_moved = |log: &Log<'_>| {
                log.server == rank.coordinator(self.servers) && log.up_as_of > Some(*rank)
            };
            decided.contains(grid) || !logs.iter().any(has_moved)
        });
        if self.merges() && !decided.is_empty() {
            // One group resumes, and merges the others later. A group may be merged already if one
            // of its last servers has decided something elsewhere.
            let can_resume = |grid: Rank, rank: Rank, up: &Servers| {
                up.iter()
                    .chain([rank.coordinator(self.servers)])
                    .all(|server| {
                        let log = logs.iter().find(|log| log.server == server);
                        log.is_some_and(|log| log.grid == Some(grid) || !log.may_have_decided)
                    })
            };
            let best = grids
                .iter()
                .max_by_key(|&(&grid, &(rank, up))| (can_resume(grid, rank, up), rank));
            let (&best, _) = best?;
            grids.retain(|grid, _| *grid == best);
        }
        let latest = grids.values().map(|(latest, _)| *latest).max()?;
        let next = latest.coordinator(self.servers);
        // If that coordinator has lost its disk, any server may know the most, so wait for all.
        let has_forgotten = |log: &Log<'_>| log.grid.is_none_or(|grid| !grids.contains_key(&grid));
        if logs
            .iter()
            .any(|log| log.server == next && has_forgotten(log))
        {
            return Some((next, (0..self.servers).collect()));
        }
        // Each group may have decided something that no server here knows.
        let last = grids.values().flat_map(|(_, up)| up.iter());
        Some((next, last.chain([next]).collect()))
    }

    /// Removes a failed peer from the UP set, if this server composed the set in its current term.
    /// The set of an earlier term must keep whoever has been the coordinator since.
    pub(crate) fn remove_from_up_set(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if let (Some(rank), Some(current)) = (self.ledger.up_as_of, self.ledger.rank)
            && rank.term == current.term
            && self.is_coordinator()
            && self.ledger.up.contains(peer)
        {
            let up = self.ledger.up.without(peer);
            self.ledger.store_up(cx, rank, up);
        }
    }

    /// Stores the group and rank in a peer's status if they are newer than this server's, or if the
    /// peer is from another group and only the peer may have decided something. If those members
    /// all crash before this server has joined, it then waits for them instead of continuing
    /// without their decisions.
    pub(crate) fn remember_group(&mut self, cx: &mut Cx<'_>, status: &Status) {
        // Ranks of different groups are not comparable; prefer the group that has decided
        // something.
        let replaces_grid = status.grid != self.ledger.grid
            && status.report.may_have_decided()
            && !self.ledger.report.may_have_decided();
        if let Some(rank) = status.up_as_of
            && (Some(rank) > self.ledger.up_as_of || replaces_grid)
        {
            // A member's status lists the members, which need not be the UP set of that rank: it
            // lacks joining servers, for example. So any server may be in the set.
            let up = if self.has_injected_bug(Defect::HearsayTrusted) {
                status.up.clone()
            } else {
                (0..self.servers).collect()
            };
            self.ledger.grid = status.grid;
            self.ledger.store_up(cx, rank, up);
        }
    }
}
