//! Membership of the grid as each server knows it; servers learn of a change one after another.

use super::{ACCURACY, AFTERMATH, CheckResult, DETECTION_LIMIT, Judge, cases, past, violated};
use chatroom_machine::Instant;
use chatroom_sim::names::{Host, Incarnation};

/// The size of the grid, as known to each server.
#[derive(Clone, Debug)]
pub(super) struct Members {
    hosts: usize,
    /// For each host: the cluster size that the plan last gave it, and when.
    target: Vec<(usize, Instant)>,
    /// For each host: the cluster size that it reports, and since when.
    reported: Vec<(usize, Instant)>,
    /// For each ordered pair of servers: until when they disagreed on the cluster size.
    /// `ever_removed` says whether one has ever removed the other.
    disagreed_until: Vec<Option<Instant>>,
    ever_removed: Vec<bool>,
}

impl Members {
    pub(super) fn new(hosts: usize) -> Self {
        Self {
            hosts,
            target: vec![(hosts, Instant::ZERO); hosts],
            reported: vec![(hosts, Instant::ZERO); hosts],
            disagreed_until: vec![None; hosts * hosts],
            ever_removed: vec![false; hosts * hosts],
        }
    }

    pub(super) fn set_target(&mut self, now: Instant, host: Host, servers: u16) {
        self.target[host.index()] = (servers.into(), now);
    }

    pub(super) fn set_reported(&mut self, now: Instant, host: usize, servers: usize) {
        for other in (0..self.hosts).filter(|other| *other != host) {
            for pair in [host * self.hosts + other, other * self.hosts + host] {
                if self.reported[host].0 != self.reported[other].0 {
                    self.disagreed_until[pair] = Some(now);
                }
                self.ever_removed[pair] |= other >= servers;
            }
        }
        self.reported[host] = (servers, now);
    }

    /// Returns until when two servers disagreed on the size of the grid, if they ever did.
    pub(super) fn disagreed_until(&self, one: Host, other: Host, now: Instant) -> Option<Instant> {
        if self.reported[one.index()].0 != self.reported[other.index()].0 {
            return Some(now);
        }
        self.disagreed_until[one.index() * self.hosts + other.index()]
    }

    /// Returns whether two servers disagreed until recently, which excuses the loss of their links.
    pub(super) fn recently_disagreed(&self, one: Host, other: Host, now: Instant) -> bool {
        let until = self.disagreed_until(one, other, now);
        until.is_some_and(|until| !past(until, AFTERMATH, now))
    }

    /// Returns whether one of the two has ever removed the other from the grid.
    pub(super) fn ever_removed(&self, one: Host, other: Host) -> bool {
        self.ever_removed[one.index() * self.hosts + other.index()]
    }
}

impl Judge {
    pub(super) fn handle_resized(
        &mut self,
        now: Instant,
        step: u64,
        who: Incarnation,
        servers: u32,
    ) -> CheckResult {
        let servers = servers as usize;
        let (target, _) = self.members.target[who.host.index()];
        if servers != target {
            let text =
                format!("server {who} reported a grid of {servers} servers instead of {target}");
            return violated(ACCURACY, text, &[step]);
        }
        self.members.set_reported(now, who.host.index(), servers);
        // The server forgets its positions in the broadcasts of removed peers.
        for position in self.state_mut(who).positions.iter_mut().skip(servers) {
            *position = None;
        }
        Ok(())
    }

    /// Checks that a server has adopted the size that it was given, and has no session with a
    /// server that is no longer in the grid.
    pub(super) fn check_membership(&mut self, now: Instant, step: u64, host: usize) -> CheckResult {
        let Some(state) = self.running(host).filter(|state| !state.shutting_down) else {
            return Ok(());
        };
        let who = state.who;
        let since = state.started_at.max(state.resumed_at);
        let (target, at) = self.members.target[host];
        let (reported, from) = self.members.reported[host];
        let late = past(at.max(since), DETECTION_LIMIT, now) && !self.is_paused(who.host);
        let text = if late && reported != target {
            format!(
                "server {who} has not adopted the grid size of {target} that it was given at {at}"
            )
        } else if let Some(gone) = (reported..self.hosts).find(|peer| state.up[*peer].is_some())
            && now > from
        {
            format!("server {gone} is still up for {who}, but no longer in the grid")
        } else {
            return Ok(());
        };
        violated(ACCURACY, text, &[step])
    }

    /// Returns whether a server was right to end its session with a peer as removed.
    pub(super) fn was_removed(&mut self, who: Incarnation, peer: usize) -> bool {
        self.sometimes.hit(cases::REMOVED);
        peer >= self.members.target[who.host.index()].0
    }
}
