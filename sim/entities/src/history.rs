//! What clients and supervisors saw in a run, and the model of each entity that follows from it.
//!
//! The model takes nothing from inside the servers. An entity handles one call at a time, so its
//! tasks reveal the order of its calls. The state in the next task, or in the reply to `show`, reveals
//! which run of the handler was committed. That *settles* the call: the model applies that run's
//! effects.

use crate::message::{Address, Answer, Call, Effect, Origin, Reply, Task, excerpt, timer_tag};
use crate::{Checked, violated};
use chatroom_sim::sometimes::Sometimes;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct History {
    /// The simulator's time.
    pub(crate) now: u64,
    /// By how much all clocks have been advanced beyond `now`.
    pub(crate) skipped: u64,
    pub(crate) requests: Vec<Request>,
    /// The calls that reached a supervisor, in the order of their first tasks.
    pub(crate) deliveries: Vec<Delivery>,
    /// The index of each delivery, by the id of its call.
    ids: BTreeMap<String, usize>,
    pub(crate) entities: BTreeMap<Address, Entity>,
    /// The sends and callbacks that settled calls have caused, less those that were delivered.
    pub(crate) in_flight: i64,
    /// When a handler last ran for the first time, or asked for a retry.
    pub(crate) progress_at: u64,
    /// What happened, with the time of [`clock`](Self::clock).
    pub(crate) timeline: Vec<(u64, Entry)>,
    pub(crate) counts: Sometimes,
}

/// A call of the workload.
pub(crate) struct Request {
    pub(crate) call: Call,
    pub(crate) attempts: u32,
    pub(crate) reply: Option<Reply>,
}

/// A call that has reached the front of its mailbox.
pub(crate) struct Delivery {
    /// The call's first task, and its time.
    pub(crate) task: Task,
    pub(crate) at: u64,
    pub(crate) runs: Vec<Run>,
    /// The index of the run that took effect.
    pub(crate) committed: Option<usize>,
    /// What the caller must get.
    pub(crate) reply: Option<Reply>,
    /// The timer that made this call.
    pub(crate) timer: Option<Timer>,
}

/// One run of a handler.
pub(crate) struct Run {
    pub(crate) at: u64,
    pub(crate) answer: Answer,
    /// Whether the answer was withheld from the servers.
    pub(crate) is_discarded: bool,
}

#[derive(Default)]
pub(crate) struct Entity {
    pub(crate) state: String,
    /// The delivery that is not settled yet.
    pub(crate) current: Option<usize>,
    pub(crate) timers: BTreeMap<String, Timer>,
    /// The deliveries to which the entity owes a reply.
    pub(crate) deferred: BTreeSet<usize>,
    pub(crate) events: Vec<String>,
    /// The events that the entity's subscriber received, by number.
    pub(crate) received: BTreeMap<usize, String>,
    /// The events for which the subscriber got `expired`.
    pub(crate) expired: BTreeSet<usize>,
    /// Whether the operator has asked to skip a call. A late request may hit a later stuck call.
    pub(crate) may_skip: bool,
}

pub(crate) struct Timer {
    pub(crate) call: Call,
    pub(crate) delay: u64,
    /// The earliest time at which it may fire.
    pub(crate) due: u64,
    /// The delivery that set it.
    pub(crate) set_by: usize,
}

pub(crate) enum Entry {
    /// A handler was started. The run is missing from its delivery if the worker never answered.
    Run {
        delivery: usize,
        run: usize,
    },
    Fault(String),
}

impl Run {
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

    pub(crate) fn record(&mut self, entry: Entry) {
        self.timeline.push((self.clock(), entry));
    }

    pub(crate) fn entity(&mut self, address: &Address) -> &mut Entity {
        self.entities.entry(address.clone()).or_default()
    }

    pub(crate) fn timers(&self) -> impl Iterator<Item = &Timer> {
        self.entities
            .values()
            .flat_map(|entity| entity.timers.values())
    }

    pub(crate) fn unsettled(&self) -> impl Iterator<Item = usize> {
        self.entities.values().filter_map(|entity| entity.current)
    }

    /// Returns the delivery of which `task` is a further attempt, if there is one.
    pub(crate) fn find(&self, task: &Task) -> Checked<Option<usize>> {
        let Some(&index) = self.ids.get(&task.id) else {
            return Ok(None);
        };
        let first = &self.deliveries[index].task;
        if (&first.call, &first.state, &first.origin, first.time)
            != (&task.call, &task.state, &task.origin, task.time)
        {
            return violated(
                "stable-task",
                format!(
                    "two tasks with one id differ: {:?} and {:?}",
                    first.line, task.line
                ),
            );
        }
        Ok(Some(index))
    }

    /// Records the first task of a call, whose entity must be settled. Returns its index.
    pub(crate) fn deliver(&mut self, task: &Task) -> Checked<usize> {
        let index = self.deliveries.len();
        let entity = self.entity(task.entity());
        entity.current = Some(index);
        let mut timer = None;
        match task.origin {
            Origin::Client => {}
            Origin::Entity | Origin::Callback(_) => self.in_flight -= 1,
            Origin::Timer { tag } => {
                let mut timers = entity.timers.iter();
                let Some((name, _)) =
                    timers.find(|(name, timer)| timer_tag(name) == tag && timer.call == task.call)
                else {
                    return violated(
                        "timers",
                        format!(
                            "the timer {} ran, but is cancelled, has run or was never committed",
                            task.call
                        ),
                    );
                };
                timer = entity.timers.remove(&name.clone());
            }
        }
        self.progress_at = self.now;
        self.ids.insert(task.id.clone(), index);
        self.deliveries.push(Delivery {
            task: task.clone(),
            at: self.clock(),
            runs: Vec::new(),
            committed: None,
            reply: None,
            timer,
        });
        Ok(index)
    }

    /// Records that the entity's current call has ended and left `state`. Returns whether the state
    /// has changed.
    pub(crate) fn settle(&mut self, address: &Address, state: &str) -> Checked<bool> {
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
            return Ok(false);
        };
        let delivery = &mut self.deliveries[index];
        delivery.committed = delivery
            .runs
            .iter()
            .position(|run| run.may_commit() && run.answer.state_after(&before) == state);
        if let Some(run) = delivery.committed {
            let ran_at = delivery.runs[run].at;
            self.apply(address, index, ran_at);
        } else if entity.may_skip && delivery.failures() > 0 && !has_changed {
            delivery.reply = Some(Reply::new("failed", "skipped"));
            self.counts.hit("skipped a call");
        } else {
            return violated(
                "committed-state",
                format!(
                    "{} left the state `{}`, which no run of it returned (servers refuse a result that exceeds a limit)",
                    delivery.task.call,
                    excerpt(state)
                ),
            );
        }
        Ok(has_changed)
    }

    fn apply(&mut self, address: &Address, index: usize, ran_at: u64) {
        let entity = self.entities.entry(address.clone()).or_default();
        let mut effects = self.deliveries[index].effects().to_vec();
        // A handler may reply to the call that it defers, and a deletion comes last.
        effects.sort_by_key(|effect| (*effect != Effect::Defer, *effect == Effect::Delete));
        for effect in effects {
            match effect {
                Effect::Return(reply) => self.deliveries[index].reply = Some(reply),
                Effect::Defer => match self.deliveries[index].task.origin {
                    Origin::Client | Origin::Entity => entity.deferred.extend([index]),
                    Origin::Timer { .. } | Origin::Callback(_) => {}
                },
                Effect::Reply { id, reply } => {
                    if let Some(deferred) = self
                        .ids
                        .get(&id)
                        .and_then(|index| entity.deferred.take(index))
                    {
                        self.deliveries[deferred].reply = Some(reply);
                        self.counts.hit("replied later");
                    }
                }
                Effect::State(_) => {}
                Effect::Delete => {
                    entity.timers.clear();
                    for deferred in std::mem::take(&mut entity.deferred) {
                        self.deliveries[deferred].reply = Some(Reply::new("failed", "deleted"));
                        self.counts.hit("deleted an entity that owed a reply");
                    }
                }
                Effect::Send { callback, .. } => {
                    self.in_flight += 1 + i64::from(!callback.is_empty())
                }
                Effect::Ask { callback, .. } => self.in_flight += i64::from(!callback.is_empty()),
                Effect::Timer {
                    name,
                    delay,
                    handler,
                    arguments,
                } => {
                    let call = Call::new(&address.kind, &address.key, &handler, &arguments);
                    entity.timers.insert(
                        name,
                        Timer {
                            call,
                            delay,
                            due: ran_at + delay,
                            set_by: index,
                        },
                    );
                }
                Effect::Cancel(name) => {
                    if entity
                        .timers
                        .remove(&name)
                        .is_some_and(|timer| timer.due < ran_at)
                    {
                        self.counts.hit("cancelled a timer that was due");
                    }
                }
                Effect::Event(event) => entity.events.push(event),
            }
        }
    }
}
