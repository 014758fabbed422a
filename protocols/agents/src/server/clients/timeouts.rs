//! Timeouts of clients' requests, and warnings about agents that reply twice or not at all.

use super::Clients;
use crate::directory::Directory;
use crate::event::{AgentsEvent, Cx};
use crate::message::Endpoint;
use crate::request_tracker::Availability;
use crate::server::setup::TICK;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};

/// How long a request that its agent has handled but not yet answered may hold back later replies.
/// It is long enough for the agents that work on it to fail over. The value is scaled up if the
/// failure detector's timeout is above its default.
const DEFERRED_TIMEOUT: Duration = Duration::from_millis(6_000);
/// [`DEFERRED_TIMEOUT`] is extended by the duration of this many syncs, to allow for slow disks.
const DEFERRED_SYNCS: u64 = 16;
/// The shortest interval between two equal warnings about an agent.
const WARNING_INTERVAL: Duration = Duration::from_millis(60_000);

pub(crate) const EXTRA_ANSWER: &str = "a further answer to a client's request was not delivered: \
    a request has one reply, so let the client ask again for each";
pub(crate) const NO_ANSWER: &str = "a client's request was handled but not answered, and held up later ones on its \
    connection until it timed out: answer every request, or send long polls on a \
    connection of their own";

impl Clients<'_> {
    /// Retransmits overdue requests, and fails those that have timed out. Returns the agents that
    /// have left a request unanswered.
    pub(crate) fn tick_requests(&mut self, cx: &mut Cx<'_>) -> BTreeSet<u64> {
        self.tracker.relays.expire(cx.now());
        let mut envelopes = Vec::new();
        let mut resharding = BTreeMap::new();
        let timeouts = (
            self.groups.setup.request_timeout(),
            self.groups.setup.long_request_timeout(cx.storing_time()),
        );
        for address in self.tracker.addresses() {
            // A key bucket that moves may be with any group of its agent, and needs the one that
            // takes it.
            let others = *resharding.entry(address.agent).or_insert_with(|| {
                let groups = self.groups.directory.resharding(address.agent);
                groups
                    .map(|group| self.groups.availability(self.peers, group))
                    .max()
            });
            let own = self.groups.group_of(Endpoint::Agent(address));
            let own = own.map_or(Availability::NoLeader, |group| {
                self.groups.availability(self.peers, group)
            });
            let availability = others.map_or(own, |others| own.max(others));
            let replies =
                self.tracker
                    .tick(cx.now(), address, availability, timeouts, &mut envelopes);
            self.reply(cx, replies);
        }
        self.groups
            .envelopes
            .extend(envelopes.into_iter().map(|envelope| (0, envelope)));

        let timeout = self.groups.setup.times.patience(DEFERRED_TIMEOUT)
            + cx.storing_time().times(DEFERRED_SYNCS);
        let ticks = timeout.as_micros() / TICK.as_micros();
        let (replies, agents) = self
            .tracker
            .tick_deferred(ticks, |client| cx.is_backpressured(client));
        self.reply(cx, replies);
        agents
    }
}

/// When each recent warning about an agent's replies was given, by (agent id, warning).
#[derive(Debug, Default)]
pub(crate) struct AnswerWarnings(BTreeMap<(u64, &'static str), Instant>);

impl AnswerWarnings {
    /// Logs a warning about an agent's replies, unless the same warning was logged recently.
    pub(crate) fn warn(
        &mut self,
        cx: &mut Cx<'_>,
        directory: &Directory,
        agent: u64,
        text: &'static str,
    ) {
        let now = cx.now();
        self.0.retain(|_, at| now.since(*at) < WARNING_INTERVAL);
        if let Some(index) = directory.agent(agent)
            && !self.0.contains_key(&(agent, text))
        {
            self.0.insert((agent, text), now);
            let agent = Arc::clone(&directory.agents[index].name);
            cx.emit(AgentsEvent::Warning {
                agent,
                text: text.into(),
            });
        }
    }
}
