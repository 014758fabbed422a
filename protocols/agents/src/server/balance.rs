//! Spreads the leaders of the replica groups over the servers.
//!
//! A server offers a group that it leads to another voter that leads at least two groups fewer.
//! Each such transfer lowers the sum of the squares of the servers' counts, so transfers come to an
//! end. The receiver starts an election while the old leader keeps serving, and may decline.
//!
//! It declines if it lags, reaches fewer servers than the leader does, or takes 100 ms or more for
//! a disk sync. While it keeps declining, offers to it slow down to one a minute.

use super::groups::{Groups, SLOW_DISK};
use super::peers::Peers;
use crate::event::Cx;
use crate::frame::Item;
use crate::keys::GroupId;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use chatroom_core::Times;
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

#[derive(Debug)]
pub(super) struct Balancer {
    round: Duration,
    /// When the next round is due. `None` while this server has nothing to offer.
    pub(super) due: Option<Instant>,
    /// The group index at which the next round begins, so that a declined group blocks no others.
    cursor: usize,
    offers: BTreeMap<u32, Offers>,
}

/// The offers to one peer since it last connected.
#[derive(Debug, Default)]
struct Offers {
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

impl Balancer {
    pub(super) fn new(times: &Times) -> Self {
        Self {
            round: times.patience(ROUND),
            due: None,
            cursor: 0,
            offers: BTreeMap::new(),
        }
    }

    /// Schedules a round of offers, because leaders, connected peers or voters have changed.
    pub(super) fn schedule(&mut self, now: Instant) {
        self.due.get_or_insert(now + self.round);
    }

    /// Forgets the offers to a peer whose session has begun or ended.
    pub(super) fn forget_peer(&mut self, peer: u32) {
        self.offers.remove(&peer);
    }

    /// Makes one round of offers.
    pub(super) fn make_offers(&mut self, cx: &mut Cx<'_>, groups: &Groups, peers: &mut Peers) {
        let now = cx.now();
        let own = groups.setup.id as usize;
        let before = leader_counts(groups, peers);
        let links = count_links(peers);
        let mut counts = before.clone();
        let mut receivers = BTreeSet::new();
        let count = groups.directory.groups.len();
        for index in (self.cursor..self.cursor + count).map(|index| index % count) {
            if !can_offer(groups, index) {
                continue;
            }
            let group = groups.directory.group(index);
            let offered = before[own] - counts[own];
            let voters = group.voters.iter().map(|id| *id as usize);
            let lighter = voters.filter(|peer| {
                let id = *peer as u32;
                counts[*peer] + 2 <= counts[own] && peers.is_linked(id) && peers[id].hello.is_some()
            });
            if lighter.clone().next().is_some() {
                self.schedule(now);
            }
            let is_due = |peer: &usize| {
                let id = *peer as u32;
                // Other servers make offers at the same time, so each closes a part of the gap.
                let share = (before[own] - before[*peer]) / (links + 1);
                offered < share.clamp(1, MAX_OFFERS)
                    && self
                        .offers
                        .get(&id)
                        .is_none_or(|offers| now >= offers.next_at)
                    && now.since(peers[id].since) >= groups.setup.times.patience(PROBATION)
            };
            if let Some(peer) = lighter.filter(is_due).min_by_key(|peer| counts[*peer]) {
                let group = group.id;
                let links = links as u32;
                peers.push(cx, peer as u32, &Item::Offer { group, links });
                counts[own] -= 1;
                counts[peer] += 1;
                receivers.insert(peer);
                self.cursor = index + 1;
            }
        }
        for peer in receivers {
            self.offers
                .entry(peer as u32)
                .or_default()
                .record(now, self.round, before[peer]);
        }
    }
}

/// Returns how many groups each server leads. The group that replicates the cluster metadata is
/// nearly idle, and not counted.
fn leader_counts(groups: &Groups, peers: &Peers) -> Vec<usize> {
    let mut counts = vec![0; peers.count() as usize];
    for (group, leader) in groups.leaders.iter().enumerate() {
        if let Some(leader) = leader.filter(|_| groups.directory.register_group() != Some(group)) {
            counts[leader as usize] += 1;
        }
    }
    counts
}

/// Returns how many peers this server reaches without a detour.
fn count_links(peers: &Peers) -> usize {
    peers
        .hellos()
        .filter(|(id, _)| peers.tunnel(*id).is_none())
        .count()
}

/// Returns whether this server leads a group that could have another leader just as well.
fn can_offer(groups: &Groups, index: usize) -> bool {
    let group = groups.directory.group(index);
    // With chain replication, the cluster metadata chooses the leader. During a deploy, the
    // leader decides which handler clients see.
    groups.directory.register_group() != Some(index)
        && group.chain.is_none()
        && !(group.is_changing || group.is_spare)
        && groups.replicas[index]
            .as_ref()
            .is_some_and(|replica| replica.leads() && !replica.has_stopped_peer(group))
}

/// Takes over a group from its leader `peer`, which is connected to `links` servers. Declines
/// if this server is shutting down, has a slow disk, or is connected to fewer servers.
pub(super) fn handle_offer(
    cx: &Cx<'_>,
    groups: &mut Groups,
    peers: &Peers,
    peer: u32,
    group: GroupId,
    links: u32,
) {
    if !groups.is_stopping
        && cx.storing_time() < SLOW_DISK
        && count_links(peers) >= links as usize
        && let Some(group) = groups.directory.find_group(group)
        && groups.leader(peers, group) == Some(peer)
        && let Some(replica) = &mut groups.replicas[group]
    {
        replica.take_over(cx.now());
        groups.dirty.insert(group);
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
