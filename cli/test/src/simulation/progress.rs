//! What is still pending, and whether it has been so for too long.

use super::{Simulation, TICK};
use crate::history::History;
use crate::message::{Address, Call};
use crate::network::Network;
use crate::{Checked, SECOND, violated, waits};

/// How long something may be pending without any progress, once all faults have ended.
const DEADLINE: u64 = 15 * SECOND;
/// A run with more calls than this is endless. Each call from a client allows a fifth as many more,
/// and each wait a hundredth.
const MAX_CALLS: usize = 1_000;

impl Simulation<'_> {
    /// Only an operator can help an application that needs more than its quota.
    pub(super) fn lift_quota_if_stalled(&mut self, network: &Network) {
        let History {
            now, progress_at, ..
        } = self.history;
        let is_stalled = now > self.calm_at().max(progress_at) + DEADLINE / 3;
        if is_stalled
            && now.is_multiple_of(SECOND)
            && self.history.has_quota
            && self.application.needs_more_room(&self.history)
            && self.operator.lift_quota(network)
        {
            self.history.is_quota_lifted = true;
            self.history.counts.hit("lifted the quota");
        }
    }

    pub(super) fn check_progress(&self) -> Checked {
        let History {
            now,
            deliveries,
            requests,
            progress_at,
            reply_lost_at,
            rounds,
            ..
        } = &self.history;
        let causes = requests.len() + self.history.past.work();
        let allowed = MAX_CALLS + causes * MAX_CALLS / 5 + rounds.total * MAX_CALLS / 100;
        if let Some(last) = deliveries.get(allowed) {
            return violated(
                "comes-to-rest",
                format!(
                    "the entities still call each other after {} calls, such as {}",
                    deliveries.len(),
                    last.task.call
                ),
            );
        }
        if *now > self.calm_at().max(*progress_at).max(*reply_lost_at) + DEADLINE
            && let Some(pending) = self.pending()
        {
            return violated("progress", self.explain(&pending));
        }
        Ok(())
    }

    /// Returns something that keeps the entities from being at rest.
    pub(super) fn pending(&self) -> Option<Pending<'_>> {
        let history = &self.history;
        if self.operator.is_busy() || self.must_relocate {
            return Some(Pending::Operator);
        }
        if let Some(call) = history.running_call() {
            return Some(Pending::Result(call));
        }
        if let Some(attempt) = self.supervisors.runner.current(history) {
            return Some(Pending::Result(&attempt.task.call));
        }
        // While a message is overdue, no time passes for the timers.
        let timer = waits::awaited_timers(history).next();
        if let Some(timer) =
            timer.filter(|_| history.is_quiet() || history.unanswered().next().is_none())
        {
            return Some(Pending::Timer(&timer.call));
        }
        if let Some(request) = history.unanswered().next() {
            return Some(Pending::Reply(&request.made.call));
        }
        if let Some(begun) = history.open_requests().next() {
            return Some(Pending::Reply(&begun.pending_request.call));
        }
        let mut searches = history.searches.iter();
        if searches.any(|search| search.ended_at.is_none()) {
            return Some(Pending::Search);
        }
        if history.in_flight > 0 {
            return Some(Pending::Messages);
        }
        if !self.sessions.have_ended() {
            return Some(Pending::Session);
        }
        if self.clients.reads_dead_letters() {
            return Some(Pending::DeadLetters);
        }
        if let Some(subscriber) = &self.clients.subscriber
            && history.now < history.progress_at + subscriber.pause.min(DEADLINE / 2) + 10 * TICK
        {
            return Some(Pending::Messages);
        }
        let lagging = self
            .application
            .is_traceable()
            .then(|| history.lagging_subscriber());
        lagging.flatten().map(Pending::Events)
    }

    fn explain(&self, pending: &Pending<'_>) -> String {
        let history = &self.history;
        let deferred = history
            .entities
            .values()
            .flat_map(|entity| &entity.deferred)
            .max();
        match (pending, deferred) {
            (Pending::Operator, _) => "a change, backup or restore never ends".into(),
            (Pending::DeadLetters, _) => "the dead letters are never listed in full".into(),
            (Pending::Search, _) => "a `find` never gets its last page".into(),
            (Pending::Session, _) => {
                "a session never wakes, since the entities are never idle".into()
            }
            (Pending::Result(call), _) => format!("{} never ends", call.brief()),
            (Pending::Timer(call), _) => format!("the timer {} never fires", call.brief()),
            (Pending::Reply(_) | Pending::Messages, Some(delivery)) => {
                format!(
                    "{} is never answered: it deferred its reply, and no call or timer is left to send it",
                    history.deliveries[*delivery].task.call.brief()
                )
            }
            (Pending::Reply(call), None) => format!("{} is never answered", call.brief()),
            (Pending::Messages, None) => {
                format!("{} sends or callbacks never arrive", history.in_flight)
            }
            (Pending::Events(entity), _) => {
                format!("the subscriber of {entity} never gets the last event")
            }
        }
    }
}

pub(super) enum Pending<'a> {
    Operator,
    DeadLetters,
    Search,
    Session,
    Result(&'a Call),
    Timer(&'a Call),
    Reply(&'a Call),
    Messages,
    Events(&'a Address),
}
