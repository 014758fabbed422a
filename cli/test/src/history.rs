//! What clients and supervisors saw in a run, and the model of each entity that follows from it.
//!
//! The model takes nothing from inside the servers. An entity handles one call at a time, so its
//! tasks reveal the order of its calls. The state in the next task, or in the reply to `show`, reveals
//! which run of the handler was committed. That *settles* the call: the model applies that run's
//! effects.
//!
//! A full shard may not commit a run. It then refuses a client's call, and *holds* any other, which
//! clients' calls may overtake.

mod ahead;
mod effects;
mod pending_requests;
mod retention;
mod timers;
mod versions;

pub(crate) use ahead::Ahead;
pub(crate) use pending_requests::{Attempt, Begun, LEASE};
pub(crate) use timers::Timer;
pub(crate) use versions::{Reading, Version, maps_after};

use crate::calendar::Calendar;
use crate::directive::ClientCall;
use crate::effect::{Answer, Due, Effect};
use crate::endless::Rounds;
use crate::feed::FEED;
use crate::message::{Address, Call, Origin, Reply, Task, excerpt, timer_tag};
use crate::narration::Narration;
use crate::past::Past;
use crate::rollout::{Code, Rollout};
use crate::search::Search;
use crate::{Checked, violated};
use chatroom_sim::sometimes::Sometimes;
use retention::Retention;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use versions::Versions;

#[derive(Default)]
pub(crate) struct History {
    /// The simulator's time.
    pub(crate) now: u64,
    /// By how much all clocks have been advanced beyond `now`.
    pub(crate) skipped: u64,
    pub(crate) requests: Vec<Request>,
    /// What a user's application has printed in a run that has failed.
    pub(crate) output: String,
    /// The calls that reached a supervisor, in the order of their first tasks.
    pub(crate) deliveries: Vec<Delivery>,
    /// The indices of those that took effect, in that order. One that waits for room is overtaken.
    pub(crate) commits: Vec<usize>,
    /// The index of each delivery, by the id of its call.
    ids: BTreeMap<String, usize>,
    pub(crate) ahead: Vec<Ahead>,
    /// The calls that the operator takes out of their mailboxes, by id.
    pub(crate) purges: BTreeMap<String, Call>,
    /// The events that attempts have emitted while it is unknown which of their owners' come first.
    pub(crate) unplaced: Vec<(usize, Range<usize>)>,
    pub(crate) entities: BTreeMap<Address, Entity>,
    /// The sends and callbacks that settled calls have caused, less those that were delivered.
    pub(crate) in_flight: i64,
    pub(crate) pending_requests: Vec<Begun>,
    /// The indices of those that may be open, so that a tick of a long run need not look at all.
    recent_requests: BTreeSet<usize>,
    /// The delivery of each post that has arrived, by its tag. It may not be among
    /// `pending_requests` yet.
    pub(crate) arrivals: BTreeMap<u64, usize>,
    pub(crate) attempts: Vec<Attempt>,
    /// The indices of each background task's attempts, by its id.
    attempts_by_background_task: BTreeMap<String, Vec<usize>>,
    pub(crate) readings: Vec<Reading>,
    pub(crate) searches: Vec<Search>,
    pub(crate) calendar: Calendar,
    pub(crate) past: Past,
    pub(crate) rounds: Rounds,
    /// The length of each of the plan's pauses so far.
    pub(crate) pauses: Vec<u64>,
    pub(crate) rollout: Rollout,
    /// The version of each run on the timeline, by its index, if there are two.
    versions: BTreeMap<usize, Code>,
    /// When a handler last ran for the first time, or asked for a retry.
    pub(crate) progress_at: u64,
    /// When a client last discarded a reply on purpose. A run of such losses is not the servers' fault.
    pub(crate) reply_lost_at: u64,
    /// What happened, with the time of [`clock`](Self::clock).
    pub(crate) timeline: Vec<(u64, Entry)>,
    /// Kept only in a run that is recorded for a report.
    pub(crate) narration: Option<Narration>,
    pub(crate) counts: Sometimes,
    pub(crate) feed: Feed,
    /// Whether the plan sets a quota, and whether the operator has begun to lift it.
    pub(crate) has_quota: bool,
    pub(crate) is_quota_lifted: bool,
    /// Whether the plan fills a disk that reports its free space, which leaves no room for any call.
    pub(crate) fills_a_disk: bool,
    /// Whether a shard may lack room for either reason, and then discards or holds results.
    pub(crate) may_be_full: bool,
    /// The most bytes that `show` has reported for a shard without room, as an operator reads them.
    pub(crate) largest_shard: usize,
    /// The bytes of events that an entity retains, for each type whose agent says so.
    pub(crate) retained_bytes: BTreeMap<String, usize>,
}

/// What a run does to the [feed](crate::feed).
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Feed {
    #[default]
    None,
    Kept,
    /// Its type is removed at some time, with all that it holds.
    Removed,
}

/// A call of the workload.
pub(crate) struct Request {
    pub(crate) made: ClientCall,
    /// Its idempotency key, or `None` if it has a number.
    pub(crate) key: Option<String>,
    pub(crate) attempts: u32,
    pub(crate) reply: Option<Reply>,
    pub(crate) began_at: u64,
    pub(crate) replied_at: u64,
}

/// A call that has reached the front of its mailbox.
pub(crate) struct Delivery {
    /// The call's first task, and its time.
    pub(crate) task: Task,
    pub(crate) at: u64,
    pub(crate) runs: Vec<Run>,
    /// The index of the run that took effect.
    pub(crate) committed: Option<usize>,
    /// Whether an early run of its call has ended it instead, under another id.
    pub(crate) is_superseded: bool,
    /// What the caller must get.
    pub(crate) reply: Option<Reply>,
    /// The timer that made this call, as it was before.
    pub(crate) timer: Option<Timer>,
    /// The entity at the time of the first task.
    version: Version,
}

/// One run of a handler.
#[derive(Clone)]
pub(crate) struct Run {
    pub(crate) at: u64,
    /// The state in its task.
    pub(crate) state: String,
    pub(crate) answer: Answer,
    /// Whether the answer was withheld from the servers.
    pub(crate) is_discarded: bool,
    /// The index of the run ahead that follows it in its batch.
    pub(crate) next: Option<usize>,
}

#[derive(Default)]
pub(crate) struct Entity {
    pub(crate) state: String,
    /// The delivery that is not settled yet.
    pub(crate) current: Option<usize>,
    /// The delivery that the current one may have overtaken.
    held: Option<usize>,
    pub(crate) versions: Versions,
    /// When the last `show` began that has found it idle while an early run was in doubt.
    pub(crate) looked_at: u64,
    pub(crate) timers: BTreeMap<String, Timer>,
    /// The index of the pending request that has each name.
    pending_requests: BTreeMap<String, usize>,
    /// The deliveries to which the entity owes a reply.
    pub(crate) deferred: BTreeSet<usize>,
    /// The timers and callbacks that have deferred their reply, each with that reply once it is
    /// sent. Nobody waits for it.
    pub(crate) unheard: BTreeMap<usize, Option<Reply>>,
    pub(crate) events: Vec<String>,
    retention: Retention,
    /// The events that the entity's subscriber received, by number.
    pub(crate) received: BTreeMap<usize, String>,
    /// The events for which the subscriber got `expired`.
    pub(crate) expired: BTreeSet<usize>,
    /// Whether the operator has asked to skip a call. A late request may hit a later stuck call.
    pub(crate) may_skip: bool,
    /// What the servers list at the end of the run, once they have been asked.
    pub(crate) dead_letters: Option<Vec<DeadLetter>>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DeadLetter {
    pub(crate) origin: String,
    pub(crate) call: Call,
    pub(crate) code: String,
}

pub(crate) enum Entry {
    /// A handler was started. The run is missing from its delivery if the worker never answered.
    Run {
        delivery: usize,
        run: usize,
    },
    /// The run ahead with this index, until it is known to have committed.
    Ahead(usize),
    /// The function of the attempt with this index was started.
    Attempt(usize),
    /// An attempt has learnt that its background task is cancelled.
    Cancelled(String),
    Query(Box<Task>, Option<Answer>),
    Fault(String),
    /// The run begins with this entity of a backup.
    Saved(Address),
    /// Anything else that a story tells, with the word for its cause.
    Step(&'static str, String),
}

impl Run {
    pub(crate) fn new(at: u64, task: &Task, answer: Answer) -> Self {
        Self {
            at,
            state: task.state.clone(),
            answer,
            is_discarded: false,
            next: None,
        }
    }

    pub(crate) fn may_commit(&self) -> bool {
        !self.is_discarded && matches!(self.answer, Answer::Done(_))
    }
}

impl Delivery {
    /// Counts the runs that crashed or asked for a retry.
    pub(crate) fn failures(&self) -> usize {
        self.runs
            .iter()
            .filter(|run| !matches!(run.answer, Answer::Done(_)))
            .count()
    }

    pub(crate) fn has_code(&self, code: &str) -> bool {
        self.reply.as_ref().is_some_and(|reply| reply.code == code)
    }

    /// Returns the index of the first run that would leave `state`.
    fn run_that_leaves(&self, state: &str) -> Option<usize> {
        let mut runs = self.runs.iter();
        runs.position(|run| run.may_commit() && run.answer.state_after(&run.state) == state)
    }

    pub(crate) fn effects(&self) -> &[Effect] {
        self.committed
            .map_or(&[], |run| self.runs[run].answer.effects())
    }
}

impl History {
    /// Returns the time as the application experiences it.
    pub(crate) fn clock(&self) -> u64 {
        self.now + self.skipped
    }

    /// Returns the true date.
    pub(crate) fn date(&self) -> u64 {
        self.calendar.start + self.clock()
    }

    pub(crate) fn record(&mut self, entry: Entry) {
        let is_run = matches!(
            entry,
            Entry::Run { .. } | Entry::Ahead(_) | Entry::Attempt(_) | Entry::Query(..)
        );
        if is_run && self.rollout.has_old {
            self.versions
                .insert(self.timeline.len(), self.rollout.running);
        }
        if let Some(narration) = &mut self.narration {
            narration.entry(self.now, self.timeline.len());
        }
        self.timeline.push((self.clock(), entry));
    }

    /// Adds a line to the report of a recorded run. Other runs do not call `text`.
    pub(crate) fn narrate(&mut self, actor: &'static str, text: impl FnOnce(&Self) -> String) {
        if let Some(mut narration) = self.narration.take() {
            narration.line(self.now, actor, text(self));
            self.narration = Some(narration);
        }
    }

    /// Returns which of two versions has had the run at this index of the timeline.
    pub(crate) fn version_of(&self, index: usize) -> Option<Code> {
        self.versions.get(&index).copied()
    }

    pub(crate) fn entity(&mut self, address: &Address) -> &mut Entity {
        self.entities.entry(address.clone()).or_default()
    }

    pub(crate) fn is_feed(&self, address: &Address) -> bool {
        self.feed != Feed::None && address.kind == FEED
    }

    /// Returns whether calls to this entity may never run, or run again after a restore.
    pub(crate) fn may_lose(&self, address: &Address) -> bool {
        self.feed == Feed::Removed && address.kind == FEED
    }

    /// Returns an entity whose subscriber lacks its last event, or an event of one of its
    /// background tasks.
    pub(crate) fn lagging_subscriber(&self) -> Option<&Address> {
        let has = |address, event| {
            self.entities[address]
                .received
                .values()
                .rev()
                .any(|known| known == event)
        };
        let lagging = self.entities.iter().find(|(_, entity)| {
            let mut newest = entity.received.range(entity.events.len()..);
            entity
                .events
                .last()
                .is_some_and(|last| !newest.any(|(_, event)| event == last))
        });
        // An owner drops the events of a background task that it has cancelled.
        let mut background_tasks = self
            .pending_requests
            .iter()
            .filter(|background_task| background_task.cancelled.is_none());
        let lacks_progress = |background_task: &&Begun| {
            let mut events = self
                .attempts_of(background_task)
                .flat_map(|attempt| &attempt.events[..attempt.emitted]);
            !events.all(|event| has(self.owner(background_task), event))
        };
        lagging
            .map(|(address, _)| address)
            .or_else(|| Some(self.owner(background_tasks.find(lacks_progress)?)))
    }

    pub(crate) fn unanswered(&self) -> impl Iterator<Item = &Request> {
        self.requests
            .iter()
            .filter(|request| request.reply.is_none())
    }

    /// Returns whether a client or a callback may wait for a reply that an entity has deferred.
    pub(crate) fn awaits_deferred_reply(&self) -> bool {
        let mut entities = self.entities.values();
        entities.any(|entity| !entity.deferred.is_empty())
            && (self.in_flight > 0
                || self.unanswered().next().is_some()
                || self.open_requests().next().is_some())
    }

    /// Returns whether nothing seems on its way: whoever waits for a reply, waits for a deferred one.
    pub(crate) fn is_quiet(&self) -> bool {
        let deferred = self.entities.values().flat_map(|entity| &entity.deferred);
        // The callback of a post is not among those in flight.
        let deferred =
            deferred.filter(|call| self.deliveries[**call].task.pending_request.is_none());
        let awaited = self.unanswered().count() + usize::try_from(self.in_flight).unwrap_or(0);
        awaited <= deferred.count()
    }

    pub(crate) fn unsettled(&self) -> impl Iterator<Item = usize> {
        self.entities.values().filter_map(|entity| entity.current)
    }

    /// Returns a call whose result the model may still lack.
    pub(crate) fn running_call(&self) -> Option<&Call> {
        let unsettled = self.unsettled().map(|index| &self.deliveries[index].task);
        let in_doubt = self.doubts().filter(|(_, needs_look)| *needs_look);
        Some(&unsettled.chain(in_doubt.map(|(task, _)| task)).next()?.call)
    }

    /// Returns the error with which a delivery has ended, at once or by a later reply.
    pub(crate) fn error_of(&self, index: usize) -> Option<&Reply> {
        let delivery = &self.deliveries[index];
        let entity = self.entities.get(delivery.task.entity());
        let late = entity.and_then(|entity| entity.unheard.get(&index));
        let reply = late.unwrap_or(&delivery.reply).as_ref();
        reply.filter(|reply| !reply.is_ok())
    }

    /// Returns the delivery of which `task` is a further attempt, if there is one.
    pub(crate) fn find(&self, task: &Task) -> Checked<Option<usize>> {
        let Some(&index) = self.ids.get(&task.id) else {
            let mut further = self.ahead.iter().map(|ahead| &ahead.task);
            return match further.find(|known| known.id == task.id && known.call != task.call) {
                Some(known) => unstable(known, task),
                None => Ok(None),
            };
        };
        let first = &self.deliveries[index].task;
        let may_be_overtaken = self.may_be_full && task.origin != Origin::Client;
        // A call that overtakes a callback may cancel its pending request, which changes the result.
        if may_be_overtaken && task.pending_request.is_some() && first.origin != task.origin {
            let mut known = self.deliveries.iter().map(|delivery| &delivery.task);
            return Ok(known.position(|known| known.id == task.id && known.origin == task.origin));
        }
        if (&first.call, &first.origin, first.time) != (&task.call, &task.origin, task.time)
            || (&first.lineage.caller, first.date) != (&task.lineage.caller, task.date)
            || (first.state != task.state && !may_be_overtaken && !self.may_lose(task.entity()))
        {
            return unstable(first, task);
        }
        Ok(Some(index))
    }

    /// Records the first task of a call, whose entity must be settled. Returns its index.
    pub(crate) fn deliver(&mut self, task: &Task) -> Checked<usize> {
        let index = self.deliveries.len();
        if !self.is_feed(task.entity()) {
            if task.origin != Origin::Client {
                self.end_held(task.entity())?;
            }
            self.entity(task.entity()).current = Some(index);
        }
        let mut timer = None;
        match (&task.origin, task.pending_request) {
            (Origin::Client | Origin::Query | Origin::BackgroundTask(_), _) => {}
            (Origin::Entity, _) if self.may_lose(task.entity()) => {}
            (Origin::Entity, Some(tag)) => drop(self.arrivals.insert(tag, index)),
            (Origin::Callback(_), Some(tag)) => {
                let Some(begun) = self
                    .pending_requests
                    .iter_mut()
                    .find(|begun| begun.tag == tag)
                else {
                    let text = format!("{} ran, but no committed run has that callback", task.call);
                    return violated("atomic", text);
                };
                begun.callbacks.push(index);
            }
            (Origin::Entity | Origin::Callback(_), None) => self.in_flight -= 1,
            (Origin::Timer { tag }, _) => timer = Some(self.fire(task, *tag)?),
        }
        self.progress_at = self.now;
        self.ids.insert(task.id.clone(), index);
        let version = self.entities.get(task.entity()).map(|entity| Version {
            events: entity.events.len(),
            deleted_events: entity.deleted_events(),
            ..entity.versions.latest().clone()
        });
        self.deliveries.push(Delivery {
            task: task.clone(),
            at: self.clock(),
            runs: Vec::new(),
            committed: None,
            is_superseded: false,
            reply: None,
            timer,
            version: version.unwrap_or_default(),
        });
        Ok(index)
    }

    /// Returns the timer that has caused `task`, and removes it unless it is a schedule.
    fn fire(&mut self, task: &Task, tag: u64) -> Checked<Timer> {
        let latest = self.calendar.latest();
        let timers = &mut self.entity(task.entity()).timers;
        let mut known = timers.iter_mut();
        let Some((name, timer)) =
            known.find(|(name, timer)| timer_tag(name) == tag && timer.call == task.call)
        else {
            return violated(
                "timers",
                format!(
                    "the timer {} ran, but is cancelled, has run or was never committed",
                    task.call
                ),
            );
        };
        let name = name.clone();
        let before = timer.clone();
        if timer.schedule().is_some() {
            timer.fired.push(task.date.unwrap_or(0));
            timer.plan(latest);
        } else {
            timers.remove(&name);
        }
        if !matches!(before.due, Due::After(_)) && task.date.is_none_or(|date| date > latest) {
            let Task { call, date, .. } = task;
            return violated(
                "dates",
                format!(
                    "{call} ran for the date {date:?} µs, but the servers were told at most {latest} µs"
                ),
            );
        }
        Ok(before)
    }

    /// Records that the entity's current call has ended and left `state`. Returns whether the state
    /// has changed.
    pub(crate) fn settle(&mut self, address: &Address, state: &str) -> Checked<bool> {
        if self.is_feed(address) {
            return Ok(false);
        }
        let entity = self.entities.entry(address.clone()).or_default();
        let has_changed = entity.state != state;
        let held = entity.held.map(|held| &self.deliveries[held]);
        let resumed = held.and_then(|held| Some(&held.runs[held.run_that_leaves(state)?]));
        if let Some(before) = resumed.map(|run| run.state.clone()) {
            self.end_current(address, &before)?;
            let entity = self.entity(address);
            entity.current = entity.held.take();
            self.counts.hit("overtook a call that waited for room");
        }
        self.end_current(address, state)?;
        Ok(has_changed)
    }

    fn end_current(&mut self, address: &Address, state: &str) -> Checked {
        let entity = self.entities.entry(address.clone()).or_default();
        let before = std::mem::replace(&mut entity.state, state.into());
        let has_changed = before != state;
        let Some(index) = entity.current.take() else {
            if has_changed {
                return violated(
                    "committed-state",
                    format!("{address} went from `{before}` to `{state}` without a call"),
                );
            }
            return Ok(());
        };
        let delivery = &mut self.deliveries[index];
        delivery.committed = delivery.run_that_leaves(state);
        if let Some(run) = delivery.committed {
            let ran_at = delivery.runs[run].at;
            self.commits.push(index);
            self.apply(address, index, ran_at);
            return Ok(());
        }
        if has_changed {
            return self.unexplained_state(index, state);
        }
        if self
            .ahead
            .iter()
            .any(|ahead| ahead.may_end(&delivery.task) && !ahead.is_committed)
        {
            delivery.is_superseded = true;
            return Ok(());
        }
        if !self.may_be_full || !delivery.runs.iter().any(Run::may_commit) {
            return self.end_without_run(index);
        }
        if delivery.task.origin == Origin::Client {
            delivery.reply = Some(Reply::new("full", ""));
        } else {
            entity.held = Some(index);
        }
        Ok(())
    }

    /// Records that the entity holds no call any more, since it is idle or has begun another call
    /// that is no client's.
    pub(crate) fn end_held(&mut self, address: &Address) -> Checked {
        let held = self.entity(address).held.take();
        held.map_or(Ok(()), |index| self.end_without_run(index))
    }

    /// Records the end of a call that has changed nothing, which only a `skip` can explain.
    fn end_without_run(&mut self, index: usize) -> Checked {
        let delivery = &mut self.deliveries[index];
        let entity = &self.entities[delivery.task.entity()];
        // A result may also have waited for room or for a route.
        let may_be_stuck = delivery.failures() > 0 || self.may_be_full || self.feed != Feed::None;
        if !entity.may_skip || !may_be_stuck {
            return self.unexplained_state(index, &entity.state);
        }
        delivery.reply = Some(Reply::new("failed", "skipped"));
        self.counts.hit("skipped a call");
        Ok(())
    }

    fn unexplained_state(&self, index: usize, state: &str) -> Checked {
        violated(
            "committed-state",
            format!(
                "{} left the state `{}`, which no run of it returned (servers refuse a result that exceeds a limit)",
                self.deliveries[index].task.call,
                excerpt(state)
            ),
        )
    }
}

fn unstable<T>(first: &Task, second: &Task) -> Checked<T> {
    let first = &first.line;
    let second = &second.line;
    let text = format!("two tasks with one id differ: {first:?} and {second:?}");
    violated("stable-task", text)
}
