//! A leader's queue of log entries, and their batching into consensus values.

mod linger;
mod queue;

use crate::bounds::Bounds;
use crate::clock::LogClock;
use crate::codec::Write;
use crate::log_rules::LogRules;
use crate::message::{Confirmation, Endpoint, Entry, Position};
use crate::state::{Audit, Scope, State};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use chatroom_consensus::{Bytes, checksum};
use chatroom_machine::{Duration, Instant};
use linger::Linger;
use queue::{Lane, Queue};

/// How long an acknowledgement waits to share a value with other entries, which saves a disk write.
const ACK_DELAY: Duration = Duration::from_millis(100);
/// Once this many acknowledgements are waiting, they are proposed without further delay.
const MAX_ACKS: usize = 256;
/// While a timer is pending, the leader logs the time after `1 / TIME_STEPS` of the remaining
/// delay, but at most once per [`MIN_TIME_STEP`]. If all replicas restart, the timer loses at most
/// that much progress. A delay that an application has chosen loses at most [`MAX_TIME_STEP`].
const TIME_STEPS: u64 = 16;
const MIN_TIME_STEP: Duration = Duration::from_millis(1_000);
const MAX_TIME_STEP: Duration = Duration::from_millis(5_000);

/// How far a leader has got with holding its log still for a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    /// The leader proposes nothing. The pause is aborted at `until`.
    Holding { until: Instant },
    /// The leader proposes again, and waits to see whose value is next in the log.
    Confirming,
    /// The next value in the log was this leader's own, so no other leader has changed the state
    /// meanwhile.
    Confirmed,
}

#[derive(Debug, Default)]
pub(crate) struct Proposals {
    queue: Queue,
    /// Set while all of the queue may wait for the next value.
    linger: Option<Linger>,
    /// The last message queued under this leadership, by (receiving bucket, sender).
    admitted: BTreeMap<(u16, Endpoint), Position>,
    /// Acknowledgements that wait to be logged, by (sending bucket, receiver). The oldest arrived
    /// at `acks_since`.
    acks: BTreeMap<(u16, Endpoint), Position>,
    acks_since: Instant,
    /// The version of the settings that this leader has proposed.
    settings: Option<u64>,
    /// Whether this leader has proposed to switch the log to the latest rules.
    pub(crate) has_proposed_rules: bool,
    /// Whether a message to a chat needs [`LogRules::V6`], and all of its servers know those.
    pub(crate) wants_whole_trims: bool,
    /// The flow-control limits from this server's options, which it logs when it leads.
    pub(crate) bounds: Option<Bounds>,
    /// When to have the replicas compare their states.
    pub(crate) compare_at: Option<Instant>,
    pub(crate) clock: LogClock,
    /// The timestamp of the last value, in microseconds of log time.
    last: u64,
    /// The checksum that the log will have after all values that this leader has proposed. `None`
    /// until it has applied all values of earlier leaders; it must not propose before then.
    log: Option<u64>,
    /// The expected log checksum after each proposed value that is not applied yet. The consensus
    /// window bounds their number.
    in_flight: VecDeque<u64>,
    /// This leader has proposed the output checksums of all slots below this one.
    confirmed: u64,
    /// Whether to propose a value even if it only carries the time.
    pub(crate) wants_time: bool,
    /// Whether the server is about to exit, so that the agent gets no more messages from this
    /// leader.
    pub(crate) is_draining: bool,
    /// The latest pause, with the server that coordinates its backup.
    pub(crate) pause: Option<(u32, Pause)>,
}

impl Proposals {
    /// Drops all queued entries, and forgets what was proposed. Called when this replica gains or
    /// loses leadership, or an earlier leader's value overtakes its own.
    pub(crate) fn reset(&mut self) {
        *self = Self {
            clock: self.clock,
            bounds: self.bounds,
            compare_at: self.compare_at,
            is_draining: self.is_draining,
            ..Self::default()
        };
    }

    /// Allows proposals. Called once `state` includes all values of earlier leaders.
    pub(crate) fn open(&mut self, state: &State) {
        if self.log.is_none() {
            self.log = Some(state.audit.log);
            self.last = state.now;
        }
    }

    /// Compares the log's checksum after an applied value with the one that this leader expected.
    /// Returns `true` if an earlier leader's value came first, as when a late promise reports it.
    /// This leader's values in flight will then be skipped.
    pub(crate) fn is_overtaken_by(&mut self, log: u64) -> bool {
        let is_own = self.in_flight.pop_front() == Some(log);
        match &mut self.pause {
            Some((_, pause @ Pause::Confirming)) if is_own => *pause = Pause::Confirmed,
            Some(_) if !is_own => self.pause = None,
            Some(_) | None => {}
        }
        self.log.is_some() && !is_own
    }

    const fn paused_until(&self) -> Option<Instant> {
        match self.pause {
            Some((_, Pause::Holding { until })) => Some(until),
            Some(_) | None => None,
        }
    }

    pub(crate) fn expire_pause(&mut self, now: Instant) {
        if self.paused_until().is_some_and(|until| until <= now) {
            self.pause = None;
        }
    }

    pub(crate) fn are_in_flight(&self, state: &State) -> bool {
        self.log.is_some_and(|log| log != state.audit.log)
    }

    /// Sets the clock to the timestamp of an applied value. An active leader only moves its clock
    /// forward, since its own timestamps are already old when they are applied.
    pub(crate) fn follow_log(&mut self, now: Instant, log_time: u64) {
        if self.log.is_none() || log_time > self.clock.time(now) {
            self.clock.set(now, log_time);
        }
    }

    /// Queues a message if it is the next of its stream and there is room. `applied` is the
    /// position of the stream's last applied message.
    pub(crate) fn admit(
        &mut self,
        (bucket, from): (u16, Endpoint),
        (at, after): (Position, u64),
        applied: Position,
        entry: Vec<u8>,
        now: Instant,
        state: &State,
    ) {
        let lane = if from.is_agent() {
            Lane::Others
        } else {
            Lane::Clients
        };
        if !self.queue.has_room(lane, &entry) {
            return;
        }
        let known = self.admitted.entry((bucket, from)).or_default();
        *known = if from.is_agent() && known.epoch != at.epoch {
            applied
        } else {
            applied.max(*known)
        };
        if known.admit(at, after) {
            if self.queue.is_empty() {
                self.linger = Some(Linger::new(now));
            }
            let linger = self.linger.take().filter(|_| lane == Lane::Clients);
            self.linger = linger.and_then(|linger| linger.with(state, &entry));
            self.queue.push(lane, entry);
        }
    }

    /// Lets lingering calls go if a value that was applied has left one of them free to run.
    pub(crate) fn review_linger(&mut self, state: &State) {
        self.linger.take_if(|linger| linger.is_over(state));
    }

    pub(crate) const fn has_room(&self, entry: &[u8]) -> bool {
        self.queue.has_room(Lane::Others, entry)
    }

    pub(crate) fn push(&mut self, entry: Vec<u8>) {
        self.linger = None;
        self.queue.push(Lane::Others, entry);
    }

    /// Forgets which messages to a bucket were queued, so that their retransmissions are accepted.
    /// They had no effect while another group held the bucket.
    pub(crate) fn forget(&mut self, bucket: u16) {
        self.admitted.retain(|(of, _), _| *of != bucket);
    }

    /// Forgets which messages were queued for any bucket, so that their retransmissions are
    /// accepted.
    pub(crate) fn forget_all(&mut self) {
        self.admitted.clear();
    }

    /// Queues the acknowledgement that `by` has applied the messages of `bucket` up to `at`.
    pub(crate) fn note_ack(&mut self, now: Instant, bucket: u16, by: Endpoint, at: Position) {
        if self.acks.is_empty() {
            self.acks_since = now;
        }
        let known = self.acks.entry((bucket, by)).or_default();
        *known = (*known).max(at);
    }

    /// Returns when a value must be proposed even without new messages: for a delayed
    /// acknowledgement, a lingering call, a timer or a state comparison.
    pub(crate) fn due(&self, state: &State) -> Option<Instant> {
        if let Some(until) = self.paused_until() {
            return Some(until);
        }
        let acks = (!self.acks.is_empty()).then(|| self.acks_since + ACK_DELAY);
        let timer = state.next_timer().filter(|at| *at > self.last);
        let step = |at: u64| {
            let step = ((at - self.last) / TIME_STEPS).max(MIN_TIME_STEP.as_micros());
            let most = MAX_TIME_STEP.as_micros();
            if step > most && state.has_delays() {
                most
            } else {
                step
            }
        };
        let timer =
            timer.and_then(|at| self.clock.when(at.min(self.last.saturating_add(step(at)))));
        let comparison = self.compare_at.filter(|_| !self.is_draining);
        let linger = self.linger.as_ref().map(|linger| linger.until);
        acks.into_iter()
            .chain(linger)
            .chain(timer)
            .chain(comparison)
            .min()
    }

    /// Proposes the time, unless the last value is recent.
    pub(crate) fn refresh_time(&mut self, now: Instant) {
        self.wants_time |= self.clock.time(now) > self.last + MIN_TIME_STEP.as_micros();
    }

    /// Returns whether there is anything to propose.
    pub(crate) fn has_pending(&self, now: Instant, state: &State, scope: Scope<'_>) -> bool {
        if self.paused_until().is_some() {
            return false;
        }
        // One value at a time lets the server send the replies of each before it computes more.
        let frees_turns = self.in_flight.is_empty()
            && (state.has_pending_turns()
                || state.has_postponed_messages() && !self.acks.is_empty());
        let has_urgent_entries =
            !self.queue.is_empty() && (self.linger.is_none() || self.queue.fills_value());
        (has_urgent_entries || frees_turns) && !self.is_draining
            || self.wants_time
            || self.confirmations(state).next().is_some()
            || self.needs_rules(state)
            || self.needs_settings(state, scope)
            || self.acks.len() >= MAX_ACKS
            || self.due(state).is_some_and(|at| at <= now)
    }

    /// Returns the output checksums of applied values that this leader has yet to propose.
    fn confirmations<'a>(&self, state: &'a State) -> impl Iterator<Item = Confirmation> + use<'a> {
        let batches = state.audit.unconfirmed.iter();
        let first = self.confirmed;
        batches
            .map(|batch| batch.expected)
            .filter(move |expected| expected.slot >= first)
    }

    fn needs_rules(&self, state: &State) -> bool {
        !state.rules.are_latest() && !self.has_proposed_rules
    }

    fn needs_settings(&self, state: &State, scope: Scope<'_>) -> bool {
        let version = scope.group.version;
        // Without replicated cluster metadata, the settings come from the server's configuration
        // file, which may have changed across a restart.
        let differs =
            || scope.directory.register.is_none() && state.settings != scope.agent.settings;
        self.settings != Some(version)
            && (!state.has_begun() || state.assignment.version < version || differs())
    }

    /// Builds the next value to propose, if any. `epoch` becomes the group's epoch if it has none
    /// yet.
    pub(crate) fn next(
        &mut self,
        now: Instant,
        state: &State,
        scope: Scope<'_>,
        epoch: u64,
    ) -> Option<Bytes> {
        let log = self.log?;
        if !self.has_pending(now, state, scope) {
            return None;
        }
        self.last = self.clock.time(now);
        self.wants_time = false;
        self.linger = None;
        let mut value = Vec::with_capacity(self.queue.next_size() + 64);
        value.number(self.last);
        Audit::write_expected(log, &mut value);
        for confirmation in self.confirmations(state) {
            self.confirmed = confirmation.slot + 1;
            Entry::Confirmation(confirmation).write(&mut value);
        }
        if self.needs_rules(state) {
            self.has_proposed_rules = true;
            Entry::Format(LogRules::LATEST).write(&mut value);
        }
        if core::mem::take(&mut self.wants_whole_trims) && !state.rules.has_whole_trims() {
            Entry::Confirmation(Confirmation::FENCE).write(&mut value);
            Entry::Format(LogRules::V6).write(&mut value);
        }
        if self.needs_settings(state, scope) {
            self.settings = Some(scope.group.version);
            let settings = &*scope.agent.settings;
            let assignment = scope.table_entry.assignment(scope.group);
            Entry::Settings {
                epoch,
                settings: settings.clone(),
                assignment,
            }
            .write(&mut value);
        }
        if let Some(bounds) = self.bounds.filter(|_| self.bounds != state.bounds) {
            Entry::Bounds(bounds).write(&mut value);
        }
        if self
            .compare_at
            .take_if(|at| *at <= now && !self.is_draining)
            .is_some()
        {
            Entry::CompareStates.write(&mut value);
        }
        while let Some(((bucket, by), at)) = self.acks.pop_first() {
            Entry::Ack { bucket, by, at }.write(&mut value);
        }
        if !self.is_draining {
            self.queue.fill(&mut value);
        }
        self.log = Some(checksum::add(log, &value));
        self.in_flight.extend(self.log);
        Some(Bytes::Data(value.into()))
    }
}
