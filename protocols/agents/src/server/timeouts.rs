//! Timeouts of clients' requests, and warnings about agents that reply twice or not at all.

use super::{Agents, Cx, TICK};
use crate::event::AgentsEvent;
use crate::gateway::{Availability, LEADER_TIMEOUT_FACTOR};
use crate::message::Endpoint;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// The timeout of a client's request while its agent has neither a leader nor an election. The
/// value is scaled up if the failure detector's timeout is above its default.
pub(super) const TIMEOUT: Duration = Duration::from_millis(2_000);
/// How long a request that its agent has handled but not yet answered may hold back later replies.
/// It is long enough for the agents that work on it to fail over. The value is scaled up if the
/// failure detector's timeout is above its default.
const DEFERRED_TIMEOUT: Duration = Duration::from_millis(6_000);
/// [`DEFERRED_TIMEOUT`] is extended by the duration of this many syncs, to allow for slow disks.
const DEFERRED_SYNCS: u64 = 16;
/// The shortest interval between two equal warnings about an agent.
const WARNING_INTERVAL: Duration = Duration::from_millis(60_000);

pub(super) const EXTRA_ANSWER: &str = "a further answer to a client's request was not delivered: \
    a request has one reply, so let the client ask again for each";
const NO_ANSWER: &str = "a client's request was handled but not answered, and held up later ones on its \
    connection until it timed out: answer every request, or send long polls on a \
    connection of their own";

impl Agents {
    pub(super) fn longest_request_timeout(&self) -> Duration {
        self.times.patience(TIMEOUT).times(LEADER_TIMEOUT_FACTOR)
    }

    /// Retransmits overdue requests, and fails those that have timed out.
    pub(super) fn tick_requests(&mut self, cx: &mut Cx<'_>) {
        self.gateway.relays.expire(cx.now());
        let (mut envelopes, mut resharding) = (Vec::new(), BTreeMap::new());
        let timeout = self.times.patience(TIMEOUT);
        for address in self.gateway.addresses() {
            // A key bucket that moves may be with any group of its agent, and needs the one that
            // takes it.
            let others = *resharding.entry(address.agent).or_insert_with(|| {
                let groups = self.directory.resharding(address.agent);
                groups.map(|group| self.availability(group)).max()
            });
            let own = self.group_of(Endpoint::Agent(address));
            let own = own.map_or(Availability::NoLeader, |group| self.availability(group));
            let availability = others.map_or(own, |others| own.max(others));
            let replies =
                self.gateway
                    .tick(cx.now(), address, availability, timeout, &mut envelopes);
            self.reply(cx, replies);
        }
        self.envelopes
            .extend(envelopes.into_iter().map(|envelope| (0, envelope)));

        let timeout =
            self.times.patience(DEFERRED_TIMEOUT) + cx.storing_time().times(DEFERRED_SYNCS);
        let ticks = timeout.as_micros() / TICK.as_micros();
        let (replies, agents) = self
            .gateway
            .tick_deferred(ticks, |client| cx.is_backpressured(client));
        self.reply(cx, replies);
        for agent in agents {
            self.warn_of_answer(cx, agent, NO_ANSWER);
        }
    }

    pub(super) fn availability(&self, group: usize) -> Availability {
        if self.may_decide(group) {
            return Availability::Deciding;
        }
        let placed = self.directory.group(group);
        let is_up = |server: &&u32| **server == self.id || self.peers[**server as usize].is_up;
        let mut up = placed.voters.iter().filter(is_up);
        let is_chain = placed.chain.is_some() && !self.is_ephemeral;
        let needed = if is_chain {
            1
        } else {
            placed.voters.len() / 2 + 1
        };
        if up.clone().count() < needed {
            return Availability::NoQuorum;
        }
        // A new server creates its replicas once the metadata agent has answered it.
        let awaits_table = |server: &u32| match &self.peers[*server as usize].hello {
            Some(hello) => !hello.runs_agents,
            None => false,
        };
        let is_starting = !self.runs_agents() || up.any(awaits_table);
        let table = self.directory.register_group();
        if is_starting && table.is_some_and(|table| self.may_decide(table)) {
            Availability::Deciding
        } else {
            Availability::NoLeader
        }
    }

    /// Logs a warning about an agent's replies, unless the same warning was logged recently.
    pub(super) fn warn_of_answer(&mut self, cx: &mut Cx<'_>, agent: u64, text: &'static str) {
        let now = cx.now();
        self.answer_warnings
            .retain(|_, at| now.since(*at) < WARNING_INTERVAL);
        if let Some(index) = self.directory.agent(agent)
            && !self.answer_warnings.contains_key(&(agent, text))
        {
            self.answer_warnings.insert((agent, text), now);
            let agent = Arc::clone(&self.directory.agents[index].name);
            cx.emit(AgentsEvent::Warning {
                agent,
                text: text.into(),
            });
        }
    }
}
