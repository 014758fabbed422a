//! Spreads the leaders of the replica groups over the servers.
//!
//! A server offers a group that it leads to another voter that leads at least two groups fewer.
//! Each such transfer lowers the sum of the squares of the servers' counts, so transfers come to an
//! end. The receiver starts an election while the old leader keeps serving, and may decline.

use super::replicas::SLOW_DISK;
use super::{Agents, Cx};
use crate::format::Format;
use crate::frame::Item;
use crate::keys::GroupId;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};

/// The pause between two rounds of offers, in which their outcome reaches all servers. The value is
/// scaled up if the failure detector's timeout is above its default.
const ROUND: Duration = Duration::from_millis(500);
/// How long a peer must have been connected to get offers, so that one that keeps crashing gets
/// none. The value is scaled up if the failure detector's timeout is above its default.
const PROBATION: Duration = Duration::from_millis(5_000);
/// The maximum number of offers of one server in one round.
const MAX_OFFERS: usize = 16;
/// The maximum number of times that the pause between offers doubles for a peer that declines
/// groups, or loses them again.
const MAX_DOUBLINGS: u32 = 7;

#[derive(Debug, Default)]
pub(super) struct Balancer {
    /// When the next round is due. `None` while this server has nothing to offer.
    pub(super) due: Option<Instant>,
    /// The group index at which the next round begins, so that a declined group blocks no others.
    cursor: usize,
}

/// The offers to one peer since it last connected.
#[derive(Debug, Default)]
pub(super) struct Offers {
    /// How many groups the peer led before the last round in which it got offers.
    led: Option<usize>,
    /// The count of consecutive rounds in which that number has not grown.
    failures: u32,
    next_at: Instant,
}

impl Offers {
    fn record(&mut self, now: Instant, round: Duration, led: usize) {
        if self.led.replace(led) < Some(led) {
            self.failures = 0;
        } else {
            self.failures = MAX_DOUBLINGS.min(self.failures + 1);
        }
        self.next_at = now + round.times(1 << self.failures);
    }
}

impl Agents {
    /// Schedules a round of offers, because leaders, connected peers or voters have changed.
    pub(super) fn schedule_balancing(&mut self, now: Instant) {
        let round = self.times.patience(ROUND);
        self.balancer.due.get_or_insert(now + round);
    }

    /// Returns how many groups each server leads. The group that replicates the cluster metadata is
    /// nearly idle, and not counted.
    fn leader_counts(&self) -> Vec<usize> {
        let mut counts = vec![0; self.peers.len()];
        for (group, leader) in self.routes.iter().enumerate() {
            if let Some(leader) = leader.filter(|_| self.directory.register_group() != Some(group))
            {
                counts[leader as usize] += 1;
            }
        }
        counts
    }

    /// Returns how many peers this server reaches without a detour.
    fn count_links(&self) -> usize {
        let peers = self.hellos();
        peers
            .filter(|(id, _)| self.tunnels.get(*id).is_none())
            .count()
    }

    /// Returns whether this server leads a group that could have another leader just as well.
    fn can_offer(&self, index: usize) -> bool {
        let group = self.directory.group(index);
        // With chain replication, the cluster metadata chooses the leader. During a deploy, the
        // leader decides which handler clients see.
        self.directory.register_group() != Some(index)
            && group.chain.is_none()
            && !(group.is_changing || group.is_spare)
            && (self.replicas[index].as_ref())
                .is_some_and(|replica| replica.leads() && !replica.has_stopped_peer(group))
    }

    /// Makes one round of offers.
    pub(super) fn balance_leaders(&mut self, cx: &mut Cx<'_>) {
        let (directory, now, own) = (Arc::clone(&self.directory), cx.now(), self.id as usize);
        let (before, links) = (self.leader_counts(), self.count_links());
        let (mut counts, mut receivers) = (before.clone(), BTreeSet::new());
        let (groups, first) = (directory.groups.len(), self.balancer.cursor);
        for index in (first..first + groups).map(|index| index % groups) {
            if !self.can_offer(index) {
                continue;
            }
            let (group, offered) = (directory.group(index), before[own] - counts[own]);
            let voters = group.voters.iter().map(|id| *id as usize);
            let lighter = voters.filter(|peer| {
                counts[*peer] + 2 <= counts[own] && cx.version_of(*peer as u32) >= Format::V2 as u32
            });
            if lighter.clone().next().is_some() {
                self.schedule_balancing(now);
            }
            let is_due = |peer: &usize| {
                let session = &self.peers[*peer];
                // Other servers make offers at the same time, so each closes a part of the gap.
                let share = (before[own] - before[*peer]) / (links + 1);
                offered < share.clamp(1, MAX_OFFERS)
                    && now >= session.offers.next_at
                    && now.since(session.since) >= self.times.patience(PROBATION)
            };
            if let Some(peer) = lighter.filter(is_due).min_by_key(|peer| counts[*peer]) {
                let (group, links) = (group.id, links as u32);
                self.push(cx, peer as u32, &Item::Offer { group, links });
                counts[own] -= 1;
                counts[peer] += 1;
                receivers.insert(peer);
                self.balancer.cursor = index + 1;
            }
        }
        let round = self.times.patience(ROUND);
        for peer in receivers {
            self.peers[peer].offers.record(now, round, before[peer]);
        }
    }

    /// Takes over a group from its leader `peer`, which is connected to `links` servers. Declines
    /// if this server is shutting down, has a slow disk, or is connected to fewer servers.
    pub(super) fn handle_offer(&mut self, cx: &Cx<'_>, peer: u32, group: GroupId, links: u32) {
        if self.shutdown.is_none()
            && cx.storing_time() < SLOW_DISK
            && self.count_links() >= links as usize
            && let Some(group) = self.directory.find_group(group)
            && self.leader(group) == Some(peer)
            && let Some(replica) = &mut self.replicas[group]
        {
            replica.take_over(cx.now());
            self.dirty.insert(group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offers_to_a_peer_that_keeps_no_group_become_rare() {
        let mut offers = Offers::default();
        let rounds = [0, 1, 1, 1, 0, 2].map(|led| {
            offers.record(Instant::ZERO, ROUND, led);
            offers.next_at.as_micros() / ROUND.as_micros()
        });
        assert_eq!(rounds, [1, 1, 2, 4, 8, 1]);
    }
}
