//! The model of *pending requests*, which are posts and background tasks, and of those tasks'
//! attempts.

use super::History;
use crate::effect::{Effect, PendingRequest, Policy, RequestKind};
use crate::message::{Address, Offer, Reply, Task, request_tag};
use crate::{HOUR, SECOND};
use std::fmt;

/// For how long a `hold` gives a supervisor an attempt.
pub(crate) const LEASE: u64 = 15 * SECOND;
const MAX_BACKOFF: u64 = HOUR / 6;

/// A pending request that a settled call has begun.
pub(crate) struct Begun {
    pub(crate) pending_request: PendingRequest,
    pub(crate) tag: u64,
    /// The id of a background task, or empty for a post.
    pub(crate) id: String,
    /// The delivery that has begun it.
    pub(crate) set_by: usize,
    /// The earliest time at which it may leave or run.
    pub(crate) due: u64,
    /// The delivery that has cancelled it before its callback ran, and when that was settled.
    pub(crate) cancelled: Option<(usize, u64)>,
    /// The deliveries of its callback.
    pub(crate) callbacks: Vec<usize>,
}

/// A supervisor's dealings with one offer.
pub(crate) struct Attempt {
    pub(crate) task: Task,
    pub(crate) offer: Offer,
    /// When it got its lease, if it did.
    pub(crate) began_at: Option<u64>,
    /// Until when the lease lasts at least, if no server's clock is fast.
    pub(crate) leased_until: u64,
    /// When it has stopped or, if its supervisor was lost, must have.
    pub(crate) stopped_at: Option<u64>,
    /// The events and the answer of its function, once that has run.
    pub(crate) events: Vec<String>,
    pub(crate) answer: Option<Reply>,
    /// How many of the events the servers have accepted.
    pub(crate) emitted: usize,
    /// What the supervisor reports, and when the servers acknowledged that.
    pub(crate) ending: Option<Reply>,
    pub(crate) reported_at: Option<u64>,
}

impl Attempt {
    pub(crate) const fn new(task: Task, offer: Offer) -> Self {
        Self {
            task,
            offer,
            began_at: None,
            leased_until: 0,
            stopped_at: None,
            events: Vec::new(),
            answer: None,
            emitted: 0,
            ending: None,
            reported_at: None,
        }
    }

    pub(crate) fn has_code(&self, code: &str) -> bool {
        self.ending
            .as_ref()
            .is_some_and(|ending| ending.code == code)
    }

    /// Returns whether no attempt follows this one, if its report has come in time.
    pub(crate) fn is_final(&self, policy: Policy) -> bool {
        let is_last = self.offer.number >= policy.attempts && !self.has_code("again");
        is_last || self.has_code("ok") || self.has_code("refused") || self.has_code("invalid")
    }

    /// Returns the pause that follows if it fails.
    pub(crate) fn backoff(&self, policy: Policy) -> u64 {
        let doublings = self.offer.number.saturating_sub(1).min(32);
        let pause = policy.backoff.saturating_mul(1 << doublings);
        pause.min(MAX_BACKOFF.max(policy.backoff))
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Offer { number, owner, .. } = &self.offer;
        write!(f, "attempt {number} of {} for {owner:?}", self.task.call)
    }
}

impl History {
    /// Returns the attempts of a background task, also those that never got a lease.
    pub(crate) fn attempts_of(&self, background_task: &Begun) -> impl Iterator<Item = &Attempt> {
        self.attempts_with(&background_task.id)
    }

    pub(crate) fn attempts_with(&self, id: &str) -> impl Iterator<Item = &Attempt> + use<'_> {
        let indices = self
            .attempts_by_background_task
            .get(id)
            .into_iter()
            .flatten();
        indices.map(|index| &self.attempts[*index])
    }

    pub(crate) fn add_attempt(&mut self, attempt: Attempt) {
        let indices = self
            .attempts_by_background_task
            .entry(attempt.task.id.clone());
        indices.or_default().push(self.attempts.len());
        self.attempts.push(attempt);
    }

    /// Returns the attempt of a background task that has begun last.
    pub(crate) fn last_attempt(&self, background_task: &Begun) -> Option<&Attempt> {
        let attempts = self.attempts_of(background_task);
        attempts.max_by_key(|attempt| (attempt.offer.number, attempt.began_at))
    }

    /// Returns the delivery that has started the background task of an attempt.
    pub(crate) fn starter(&self, attempt: &Attempt) -> Option<usize> {
        let (call, _) = attempt.task.id.rsplit_once('.')?;
        self.ids.get(call).copied()
    }

    pub(crate) fn owner(&self, pending_request: &Begun) -> &Address {
        self.deliveries[pending_request.set_by].task.entity()
    }

    /// Returns the pending requests that keep the entities from being at rest.
    pub(crate) fn open_requests(&self) -> impl Iterator<Item = &Begun> {
        let pending_requests = self
            .recent_requests
            .iter()
            .map(|index| &self.pending_requests[*index]);
        pending_requests.filter(|begun| self.is_open(begun))
    }

    fn is_open(&self, begun: &Begun) -> bool {
        let has_callback = !begun.pending_request.callback.is_empty();
        if has_callback && begun.callbacks.is_empty() {
            return true;
        }
        begun.cancelled.is_none()
            && match begun.pending_request.kind {
                RequestKind::Post { .. } => !self.arrivals.contains_key(&begun.tag),
                RequestKind::BackgroundTask(policy) => {
                    !has_callback
                        && !self
                            .attempts_of(begun)
                            .any(|attempt| attempt.is_final(policy))
                }
            }
    }

    /// Records the pending request at `position` among the effects of a delivery that has committed.
    pub(super) fn begin_request(
        &mut self,
        set_by: usize,
        position: usize,
        pending_request: PendingRequest,
        at: u64,
    ) {
        let delivery = &self.deliveries[set_by];
        let starts = delivery.effects()[..=position].iter().filter(|effect| {
            matches!(effect, Effect::PendingRequest(pending_request) if matches!(pending_request.kind, RequestKind::BackgroundTask(_)))
        });
        let begun = Begun {
            tag: request_tag(&delivery.task.id, position),
            id: match pending_request.kind {
                RequestKind::BackgroundTask(_) => {
                    format!("{}.{}", delivery.task.id, starts.count())
                }
                RequestKind::Post { .. } => String::new(),
            },
            set_by,
            due: at + pending_request.delay,
            cancelled: None,
            callbacks: Vec::new(),
            pending_request,
        };
        let owner = delivery.task.entity().clone();
        let index = self.pending_requests.len();
        let names = &mut self.entity(&owner).pending_requests;
        names.insert(begun.pending_request.name.clone(), index);
        self.pending_requests.push(begun);
        let mut recent = std::mem::take(&mut self.recent_requests);
        recent.retain(|index| self.is_open(&self.pending_requests[*index]));
        recent.insert(index);
        self.recent_requests = recent;
    }

    /// Records that the delivery `by` has taken a name from a pending request of its entity, if one
    /// has it.
    pub(super) fn cancel_request(&mut self, owner: &Address, name: &str, by: usize) {
        let clock = self.clock();
        let entity = self.entities.entry(owner.clone()).or_default();
        let Some(index) = entity.pending_requests.remove(name) else {
            return;
        };
        let begun = &mut self.pending_requests[index];
        // A callback that waits for room has not run yet.
        if let Some(held) = entity.held.take_if(|held| begun.callbacks.contains(held)) {
            begun.callbacks.retain(|callback| *callback != held);
            self.recent_requests.insert(index);
        }
        if begun.callbacks.is_empty() {
            begun.cancelled = Some((by, clock));
        }
    }
}
