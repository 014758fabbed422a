//! Tracks this server's supervisors and their tasks.

use super::batches::{Entity, entity_of};
use crate::agent::BucketAddress;
use crate::event::Cx;
use crate::keys::mix;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::{TaskId, Ticket};
use chatroom_machine::{Conn, Instant};

/// After this many sweeps without a message, one a second, a supervisor loses its tasks.
const MAX_SILENCE: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct Supervisors {
    by_client: BTreeMap<Conn, Supervisor>,
    /// The entity types for which a supervisor took tasks at the last review.
    types: BTreeSet<String>,
    have_changed: bool,
    last_task: TaskId,
    /// Selects the supervisor for the next offer of a background task.
    next_offer: u64,
    /// The queries of supervisors that have gone or fallen silent.
    lost_queries: Vec<TaskId>,
}

#[derive(Debug, Default)]
pub(super) struct Supervisor {
    pub(super) types: BTreeSet<String>,
    window: usize,
    /// The tasks without a report.
    runs: BTreeMap<TaskId, Run>,
    /// The tasks that are queries, which have no [`Run`].
    queries: BTreeSet<TaskId>,
    silence: u32,
    /// The date in its last ping.
    pub(super) date: Option<u64>,
}

/// What the host remembers of a task that may change its entity.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) address: BucketAddress,
    pub(super) key: String,
    pub(super) work: Work,
    pub(super) began: Instant,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Work {
    /// The oldest `calls` of the mailbox, of which the first has the ticket.
    Queued { ticket: Ticket, calls: usize },
    /// A call that was not in the log when its task began.
    Early,
}

impl Run {
    pub(super) fn entity(&self) -> Entity {
        entity_of(self.address, &self.key)
    }
}

impl Supervisor {
    const fn is_active(&self) -> bool {
        self.window > 0 && self.silence < MAX_SILENCE
    }

    fn has_room(&self, cx: &Cx<'_>, client: Conn) -> bool {
        let tasks = self.runs.len() + self.queries.len();
        self.is_active() && tasks < self.window && !cx.is_backpressured(client)
    }

    /// Queries get only half of the window, so that they can't starve the logged calls.
    const fn query_window(&self) -> usize {
        if self.is_active() { self.window / 2 } else { 0 }
    }

    fn has_room_for_query(&self, cx: &Cx<'_>, client: Conn) -> bool {
        self.queries.len() < self.query_window() && self.has_room(cx, client)
    }
}

impl Supervisors {
    pub(super) fn are_present(&self) -> bool {
        !self.by_client.is_empty()
    }

    pub(super) const fn have_changed(&self) -> bool {
        self.have_changed
    }

    pub(super) const fn types(&self) -> &BTreeSet<String> {
        &self.types
    }

    /// Brings [`types`](Self::types) up to date.
    pub(super) fn review(&mut self) {
        if core::mem::take(&mut self.have_changed) {
            let active = self
                .by_client
                .values()
                .filter(|supervisor| supervisor.is_active());
            self.types = active
                .flat_map(|supervisor| supervisor.types.clone())
                .collect();
        }
    }

    /// Handles the request `work`.
    pub(super) fn enlist(&mut self, client: Conn, window: usize, types: &[&str]) {
        let supervisor = self.by_client.entry(client).or_default();
        supervisor.window = window;
        supervisor.types = types.iter().copied().map(String::from).collect();
        self.have_changed = true;
    }

    /// Notes a sign of life from a client, if it is a supervisor.
    pub(super) fn hear(&mut self, client: Conn) {
        if let Some(supervisor) = self.by_client.get_mut(&client) {
            self.have_changed |= core::mem::take(&mut supervisor.silence) >= MAX_SILENCE;
        }
    }

    /// Notes the date that a client has told, if it is a supervisor.
    pub(super) fn tell_date(&mut self, client: Conn, date: u64) {
        if let Some(supervisor) = self.by_client.get_mut(&client) {
            supervisor.date = Some(date);
        }
    }

    fn active_for<'a>(
        &'a self,
        entity_type: &'a str,
    ) -> impl Iterator<Item = (Conn, &'a Supervisor)> + Clone {
        let all = self.by_client.iter().map(|(client, each)| (*client, each));
        all.filter(|(_, each)| each.is_active() && each.types.contains(entity_type))
    }

    /// Returns the earliest date that the supervisors of a type have told, and who has told it. So
    /// one clock that is ahead fires nothing early.
    pub(super) fn date(&self, entity_type: &str) -> Option<(Conn, u64)> {
        let active = self.active_for(entity_type);
        let dates = active.filter_map(|(client, each)| Some((client, each.date?)));
        dates.min_by_key(|(_, date)| *date)
    }

    /// Returns where to send the offer of a background task, and under which id. Supervisors take
    /// turns.
    pub(super) fn choose_for_offer(
        &mut self,
        cx: &Cx<'_>,
        entity_type: &str,
    ) -> Option<(Conn, TaskId)> {
        let clients = self.active_for(entity_type).map(|(client, _)| client);
        let clients: Vec<_> = clients
            .filter(|client| !cx.is_backpressured(*client))
            .collect();
        let index = self.next_offer.checked_rem(clients.len() as u64)?;
        self.next_offer = self.next_offer.wrapping_add(1);
        self.last_task.0 += 1;
        Some((clients[index as usize], self.last_task))
    }

    /// Returns whether any supervisor can take another task now.
    pub(super) fn have_room(&self, cx: &Cx<'_>) -> bool {
        let mut all = self.by_client.iter();
        all.any(|(client, supervisor)| supervisor.has_room(cx, *client))
    }

    /// Gives a run to the least busy supervisor of its type, and returns where to send its task, and
    /// under which id. Returns `None` if none has room.
    pub(super) fn assign(
        &mut self,
        cx: &Cx<'_>,
        entity_type: &str,
        run: Run,
    ) -> Option<(Conn, TaskId)> {
        let (&client, supervisor) = self
            .by_client
            .iter_mut()
            .filter(|(client, supervisor)| {
                supervisor.has_room(cx, **client) && supervisor.types.contains(entity_type)
            })
            .min_by_key(|(_, supervisor)| supervisor.runs.len())?;
        self.last_task.0 += 1;
        supervisor.runs.insert(self.last_task, run);
        Some((client, self.last_task))
    }

    /// Returns some supervisor of a type.
    pub(super) fn any_of(&self, entity_type: &str) -> Option<Conn> {
        let mut all = self.by_client.iter();
        all.find_map(|(client, each)| each.types.contains(entity_type).then_some(*client))
    }

    /// Returns whether a client is a supervisor that takes a type's queries when it has room.
    pub(super) fn takes_queries(&self, client: Conn, entity_type: &str) -> bool {
        let supervisor = self.by_client.get(&client);
        supervisor.is_some_and(|supervisor| {
            supervisor.query_window() > 0 && supervisor.types.contains(entity_type)
        })
    }

    /// Returns whether some supervisors take queries, but none has room for another.
    pub(super) fn are_busy_with_queries(&self, cx: &Cx<'_>) -> bool {
        let mut all = self.by_client.iter();
        all.clone().any(|(_, each)| each.query_window() > 0)
            && !all.any(|(client, each)| each.has_room_for_query(cx, *client))
    }

    /// Gives a query to the least busy of some supervisors, like [`assign`](Self::assign).
    pub(super) fn assign_query(&mut self, cx: &Cx<'_>, among: &[Conn]) -> Option<(Conn, TaskId)> {
        let (&client, supervisor) = self
            .by_client
            .iter_mut()
            .filter(|(client, each)| {
                among.contains(client) && each.has_room_for_query(cx, **client)
            })
            .min_by_key(|(_, each)| each.queries.len())?;
        self.last_task.0 += 1;
        supervisor.queries.insert(self.last_task);
        Some((client, self.last_task))
    }

    pub(super) fn has_query(&self, client: Conn, id: TaskId) -> bool {
        let supervisor = self.by_client.get(&client);
        supervisor.is_some_and(|supervisor| supervisor.queries.contains(&id))
    }

    /// Ends a query, and returns whether this client is a supervisor that had it.
    pub(super) fn take_query(&mut self, client: Conn, id: TaskId) -> bool {
        let supervisor = self.by_client.get_mut(&client);
        supervisor.is_some_and(|supervisor| supervisor.queries.remove(&id))
    }

    pub(super) fn take_lost_queries(&mut self) -> Vec<TaskId> {
        core::mem::take(&mut self.lost_queries)
    }

    pub(super) fn run(&self, client: Conn, id: TaskId) -> Option<&Run> {
        self.by_client.get(&client)?.runs.get(&id)
    }

    /// Ends a task, if this client is a supervisor that has it.
    pub(super) fn take_run(&mut self, client: Conn, id: TaskId) -> Option<(Run, &Supervisor)> {
        let supervisor = self.by_client.get_mut(&client)?;
        Some((supervisor.runs.remove(&id)?, supervisor))
    }

    /// Forgets a client, and returns its runs if it was a supervisor.
    pub(super) fn dismiss(&mut self, client: Conn) -> Vec<Run> {
        let Some(supervisor) = self.by_client.remove(&client) else {
            return Vec::new();
        };
        self.have_changed = true;
        self.lost_queries.extend(supervisor.queries);
        supervisor.runs.into_values().collect()
    }

    /// Takes and returns the runs of the supervisors that have been silent for too long.
    pub(super) fn sweep(&mut self) -> Vec<Run> {
        // Offers are repeated now, and another supervisor should get what one has not taken.
        self.next_offer = mix(self.next_offer, 0);
        let mut runs = Vec::new();
        for supervisor in self.by_client.values_mut() {
            supervisor.silence = supervisor.silence.saturating_add(1);
            if supervisor.silence == MAX_SILENCE {
                self.have_changed = true;
                self.lost_queries
                    .extend(core::mem::take(&mut supervisor.queries));
                runs.extend(core::mem::take(&mut supervisor.runs).into_values());
            }
        }
        runs
    }
}
