//! Lists a grid's outstanding work and the replica groups that it needs, for liveness checks.
//!
//! A *step* is the number that the caller gave to an event.

use super::{Group, History, Reference, ServerRun, echo};
use crate::agent::BucketAddress;
use crate::state::ISSUING_BUCKET;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// A replica group that must be available for a request or other pending work to complete.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Dependency {
    /// The id of the group's agent. An agent that is removed and added again gets a new id.
    pub agent: u64,
    /// The servers with a replica.
    pub servers: Vec<u32>,
    /// How many of the group's servers may be down without stopping it.
    pub tolerates: usize,
    /// How many may be down, also during a reconfiguration, provided that all servers once ran
    /// together long enough to bootstrap their groups and register their disks.
    pub tolerates_once_started: usize,
    /// Whether the group waits for the first table of agents, or is being reconfigured.
    pub is_changing: bool,
    /// The step at which the last table version that changed this group was first reported.
    pub changed: Option<u64>,
    /// Whether the group has lost so many disks that it may never commit again.
    pub is_lost: bool,
    /// Whether the group may have restarted empty: at least half of its replicas have lost their
    /// state, and either the agent is not durable or no table of agents survives to detect the
    /// loss.
    pub may_forget: bool,
}

/// An outstanding delivery, reply, timer or reconfiguration, with the replica groups that it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pending {
    /// The step number of the event since which this has been outstanding.
    pub since: u64,
    /// How long after the event `since` this is due, in log time. Zero except for timers.
    pub delay: Duration,
    /// The replica groups that must be available for progress.
    pub groups: Vec<Dependency>,
    /// The server of the client who waits, if one does.
    pub server: Option<u32>,
    /// A description for failure reports.
    pub text: String,
}

impl Reference {
    /// Returns all outstanding work with the groups that it needs. That includes work which lost
    /// disks may have made impossible.
    #[must_use]
    pub fn pending(&self) -> Vec<Pending> {
        let mut found = Vec::new();
        let version = self.directory.table.version;
        if !self.directory.table.is_settled() {
            let awaited = self.directory.table.awaited();
            let awaited = awaited.filter_map(|group| self.directory.find_group(group.id));
            let needed = awaited.chain(self.directory.register_group());
            found.push(Pending {
                since: self.versions.get(&version).map_or(0, |(step, _)| *step),
                delay: Duration::ZERO,
                groups: self.describe(needed.collect(), None),
                server: None,
                text: format!("the change in version {version} of the table is unfinished"),
            });
        }
        for (address, histories) in &self.buckets {
            if let Some(history) = histories.last() {
                self.add_outputs(*address, history, &mut found);
            }
        }
        for ((server, _), server_run) in &self.server_runs {
            if !server_run.is_over {
                self.add_requests(*server, server_run, &mut found);
            }
        }
        found
    }

    /// Returns the groups that a client of `server` may need for a reply to `message`: first the
    /// one that handles it, then those to which routes lead. Empty if the agent does not exist or
    /// can't take it.
    #[must_use]
    pub fn dependencies(&self, server: u32, agent: &str, message: &[u8]) -> Vec<Dependency> {
        let known = self.directory_of(server);
        let directory = &self.directory;
        if let Some(agent) = known.find(agent)
            && known.sharded_scan(agent, message).is_some()
        {
            return self.describe(
                directory.groups_of(known.agents[agent].id).collect(),
                Some(server),
            );
        }
        let address = known
            .find(agent)
            .and_then(|agent| known.address(agent, message));
        let Some(mut groups) = address.and_then(|address| self.groups_of(address)) else {
            return Vec::new();
        };
        let mut next = 0;
        let mut reached = BTreeSet::new();
        while let Some(&group) = groups.get(next) {
            for target in directory.agent_of(group).settings.routes.values().flatten() {
                if reached.insert(target.agent) {
                    let all = 0..directory.groups.len();
                    groups
                        .extend(all.filter(|other| directory.agent_of(*other).id == target.agent));
                }
            }
            next += 1;
        }
        self.describe(groups, Some(server))
    }

    /// Returns the groups that a client of `server` needs to open a session with `agent`, or to use
    /// one that is new to that server.
    #[doc(hidden)]
    #[must_use]
    pub fn session_dependencies(&self, server: u32, agent: &str) -> Vec<Dependency> {
        let known = self.directory_of(server);
        let issuer = known.find(agent).map(|index| BucketAddress {
            agent: known.agents[index].id,
            bucket: ISSUING_BUCKET,
        });
        let groups = issuer.and_then(|issuer| self.groups_of(issuer));
        self.describe(groups.unwrap_or_default(), Some(server))
    }

    /// Adds the timers of a key bucket, and the first undelivered message to each receiver.
    fn add_outputs(&self, from: BucketAddress, history: &History, found: &mut Vec<Pending>) {
        let group = self.fixed_group(from).map(|id| &self.groups[&id]);
        if group.is_some_and(|group| group.epochs.last() != Some(&history.epoch) || group.is_lost())
        {
            return;
        }
        // The log's time is known as of the bucket's last message.
        let last = history.handled.last().map_or(0, |(_, step)| *step);
        for ((due, _), (_, body)) in &history.timers {
            let text = format!("{} waits for its timer {}", self.name(from), echo(body));
            let delay =
                Duration::from_micros(due.as_micros().saturating_sub(history.now.as_micros()));
            let timer = self.waiting(last, &[from], None, text);
            found.extend(timer.map(|timer| Pending { delay, ..timer }));
        }
        for (to, sent) in &history.sent {
            let receivers = self.buckets.get(to).into_iter().flatten();
            let next = receivers.filter_map(|receiver| receiver.next.get(&(from, history.epoch)));
            let next = next.max().copied().unwrap_or_default();
            if let Some(message) = sent.get(next.max(sent.forgotten)) {
                let sender = self.name(from);
                let receiver = self.name(*to);
                let text = format!(
                    "{receiver} has not received {} of {sender}",
                    echo(&message.body)
                );
                found.extend(self.waiting(message.step, &[from, *to], None, text));
            }
        }
    }

    /// Adds the requests of a server's clients. A reply also waits for the earlier ones to its
    /// client.
    fn add_requests(&self, server: u32, server_run: &ServerRun, found: &mut Vec<Pending>) {
        let mut awaited = BTreeMap::<_, (u64, Vec<_>)>::new();
        // Clients behind a reply that no agent has given, or that was lost with its agent's state.
        let mut blocked = BTreeSet::new();
        for request in server_run.requests.iter().flatten() {
            let is_open = !request.is_over && server_run.clients.contains_key(&request.client);
            let Some((name, address)) = request.agent.as_ref().filter(|_| is_open) else {
                continue;
            };
            let is_kept = |by: BucketAddress, epochs: usize| {
                let group = self.fixed_group(by).map(|id| &self.groups[&id]);
                self.epochs(by) == epochs && !group.is_some_and(Group::is_lost)
            };
            let (by, problem) = match request.answers.iter().find(|(_, text)| text.is_some()) {
                _ if request.is_one_way || blocked.contains(&request.client) => continue,
                Some(((by, epochs), _)) if is_kept(*by, *epochs) => {
                    (*by, "has not read the answer")
                }
                None if request.answers.is_empty()
                    && !request
                        .retry
                        .is_some_and(|key| self.retries.is_deferred(key)) =>
                {
                    (*address, "waits for the answer")
                }
                Some(_) | None => {
                    blocked.insert(request.client);
                    continue;
                }
            };
            let message = echo(&request.message);
            let text = format!("a client of server {server} {problem} of {name} to {message}");
            let (since, awaited) = awaited.entry(request.client).or_default();
            *since = request.advanced.max(*since);
            if !awaited.contains(&by) {
                awaited.push(by);
            }
            found.extend(self.waiting(*since, awaited, Some(server), text));
        }
    }

    /// Describes outstanding work that needs these buckets. Returns `None` if the agent of any of
    /// them was removed.
    fn waiting(
        &self,
        since: u64,
        addresses: &[BucketAddress],
        server: Option<u32>,
        text: String,
    ) -> Option<Pending> {
        let groups: Option<Vec<_>> = addresses
            .iter()
            .map(|address| self.groups_of(*address))
            .collect();
        Some(Pending {
            since,
            delay: Duration::ZERO,
            groups: self.describe(groups?.concat(), server),
            server,
            text,
        })
    }

    /// Returns the groups that may have a bucket. `None` if its agent was removed.
    fn groups_of(&self, address: BucketAddress) -> Option<Vec<usize>> {
        let mut groups = vec![self.directory.home_of(address)?];
        groups.extend(self.directory.resharding(address.agent));
        Some(groups)
    }

    /// Describes `groups` as dependencies. Adds the metadata agent's group if they or the client's
    /// server can't make progress without it.
    fn describe(&self, mut groups: Vec<usize>, server: Option<u32>) -> Vec<Dependency> {
        let directory = &self.directory;
        let is_behind = |server: u32| {
            self.directory_of(server).table.version < directory.table.version
                || self.lost_disks.contains(&server)
        };
        let needs_table = |index: &usize| {
            let group = directory.group(*index);
            group.chain.is_some()
                || self.is_changing(*index)
                || !self.groups[&group.id].has_begun
                || group.hosts().chain(server).any(is_behind)
        };
        if groups.iter().any(needs_table) {
            groups.extend(directory.register_group());
        }
        groups
            .into_iter()
            .map(|index| self.dependency(index))
            .collect()
    }

    fn is_changing(&self, index: usize) -> bool {
        let directory = &self.directory;
        let group = self.directory.group(index);
        directory.register.is_some() && directory.table.version == 0
            || directory.register_group() == Some(index) && !directory.table.is_settled()
            || group.is_changing
            || group.is_spare
            || group.has_open_chain() && !self.is_ephemeral
    }

    fn dependency(&self, index: usize) -> Dependency {
        let group = self.directory.group(index);
        let agent = self.directory.agent_of(index);
        let known = &self.groups[&group.id];
        let is_changing = self.is_changing(index);
        let has_begun = known.has_begun || self.directory.register_group() == Some(index);
        // A replica that has forgotten its promises may not have its vote back.
        let is_whole = has_begun && !is_changing && known.forgot.is_empty();
        let is_durable = self.is_kept(agent);
        let needs_only_majority =
            is_durable && group.chain.is_none() && known.servers.is_disjoint(&self.lost_disks);
        // A new group begins without the voters that are down, and adds them before it gets data.
        let is_initial = |server: &&u32| {
            let replica = group.replica_id(**server);
            replica.is_some_and(|id| id < group.initial_voters)
        };
        let initial_losses = known.forgot.iter().filter(is_initial).count() as u32;
        let is_lost_early =
            group.is_spare && initial_losses > group.initial_voters.saturating_sub(1) / 2;
        Dependency {
            agent: agent.id,
            servers: group.hosts().collect(),
            tolerates: if is_whole {
                group.voters.len().saturating_sub(1) / 2
            } else {
                0
            },
            tolerates_once_started: if needs_only_majority {
                (known.voters - 1) / 2
            } else {
                0
            },
            is_changing,
            changed: known.changed,
            is_lost: is_durable && (known.most_forgot() || is_lost_early),
            may_forget: known.most_forgot() && !(is_durable && self.remembers_groups()),
        }
    }
}
