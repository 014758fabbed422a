//! The model of runs *ahead* of the log: those for the further calls of a batch, and early ones.
//!
//! Servers may discard any of them, so the model takes one for a delivery only when it sees the
//! result. The next task of the entity shows how far a batch has got, by its id and its state. An
//! early run shows only in the state, so a supervisor withholds it unless that would be telling.

use super::{Entry, History, Run};
use crate::message::{Address, Origin, Place, Task, timer_tag};
use crate::{Checked, violated};

/// How many early runs may commit between two states that the model has not seen before: a deletion,
/// and a run on the empty state.
const MAX_UNSEEN: usize = 2;

pub(crate) struct Ahead {
    /// With the state that the calls before it have left.
    pub(crate) task: Task,
    pub(crate) run: Run,
    /// Its index in the timeline.
    position: usize,
    pub(crate) is_committed: bool,
    /// Whether another call has been seen in its place. An early run may commit even so.
    is_overtaken: bool,
}

impl Ahead {
    /// Returns whether nothing speaks against its result yet.
    pub(crate) const fn is_open(&self) -> bool {
        !self.run.is_discarded && !self.is_overtaken
    }

    /// Returns whether it is early, and the servers have got its result.
    pub(crate) fn is_early_result(&self) -> bool {
        self.task.place == Place::Early && self.run.may_commit()
    }

    /// Returns whether it is an early result for the call and the state of `task`.
    pub(crate) fn may_end(&self, task: &Task) -> bool {
        self.is_early_result() && self.task.call == task.call && self.run.state == task.state
    }

    pub(crate) fn state_after(&self) -> &str {
        self.run.answer.state_after(&self.run.state)
    }

    pub(crate) fn changes_state(&self) -> bool {
        self.state_after() != self.run.state
    }

    fn may_yet_change_state(&self) -> bool {
        self.is_early_result() && !self.is_committed && self.changes_state()
    }
}

impl History {
    /// Records a run, and returns its index.
    pub(crate) fn add_ahead(&mut self, task: Task, run: Run) -> usize {
        let index = self.ahead.len();
        self.ahead.push(Ahead {
            task,
            run,
            position: self.timeline.len(),
            is_committed: false,
            is_overtaken: false,
        });
        self.record(Entry::Ahead(index));
        index
    }

    pub(crate) fn is_delivered(&self, id: &str) -> bool {
        self.ids.contains_key(id)
    }

    pub(crate) fn has_had_state(&self, address: &Address, state: &str) -> bool {
        let Some(entity) = self.entities.get(address) else {
            return state.is_empty();
        };
        entity
            .versions
            .0
            .iter()
            .any(|version| version.state == state)
    }

    /// Returns the runs that have followed `run` in its batch.
    pub(crate) fn rest_of_batch(&self, run: &Run) -> impl Iterator<Item = usize> + use<'_> {
        std::iter::successors(run.next, |index| self.ahead[*index].run.next)
    }

    /// Returns the early runs of an entity that would change its state, and have not done so yet.
    pub(crate) fn early_changes<'a>(
        &'a self,
        address: &'a Address,
    ) -> impl Iterator<Item = (usize, &'a Ahead)> {
        let all = self.ahead.iter().enumerate();
        all.filter(move |(_, ahead)| ahead.may_yet_change_state() && ahead.task.entity() == address)
    }

    /// Returns the runs ahead that have committed, in order, if an entity has `state` now. `next` is
    /// the id of the oldest call in its mailbox. The last calls of a batch may change no state, and
    /// then only that id tells whether they have ended.
    pub(crate) fn runs_behind(
        &self,
        address: &Address,
        state: &str,
        next: Option<&str>,
    ) -> Vec<usize> {
        let Some(entity) = self.entities.get(address) else {
            return Vec::new();
        };
        let held = entity.held.map(|held| &self.deliveries[held]);
        let resumed = held.and_then(|held| Some(&held.runs[held.run_that_leaves(state)?]));
        let state = resumed.map_or(state, |run| &run.state);
        let mut paths = (0..=MAX_UNSEEN).filter_map(|early| self.path(address, state, next, early));
        paths.next().unwrap_or_default()
    }

    /// Returns a part of the current batch that leads to `state`, with so many `early` runs after it.
    fn path(
        &self,
        address: &Address,
        state: &str,
        next: Option<&str>,
        early: usize,
    ) -> Option<Vec<usize>> {
        if early > 0 {
            let mut last = self.early_changes(address);
            return last.find_map(|(index, ahead)| {
                if ahead.state_after() != state {
                    return None;
                }
                let mut path = self.path(address, &ahead.run.state, next, early - 1)?;
                path.push(index);
                Some(path)
            });
        }
        let entity = &self.entities[address];
        let current = entity.current.iter();
        let runs = current.flat_map(|current| &self.deliveries[*current].runs);
        let batches = runs.filter(|run| run.may_commit()).filter_map(|run| {
            let rest = self.rest_of_batch(run);
            let mut batch: Vec<_> = rest
                .take_while(|index| Some(&*self.ahead[*index].task.id) != next)
                .collect();
            while batch
                .pop_if(|last| self.ahead[*last].state_after() != state)
                .is_some()
            {}
            (!batch.is_empty() || run.answer.state_after(&run.state) == state).then_some(batch)
        });
        let longest = batches.max_by_key(Vec::len);
        longest.or_else(|| (entity.state == state).then(Vec::new))
    }

    /// Returns whether the delivery `first`, or a later one, has cancelled the call of a run ahead.
    pub(crate) fn has_cancelled(&self, first: usize, task: &Task) -> bool {
        if let Origin::Timer { tag } = task.origin {
            let mut timers = self.entities[task.entity()].timers.iter();
            return !timers.any(|(name, timer)| timer_tag(name) == tag && timer.set_by < first);
        }
        let mut pending_requests = self.pending_requests.iter();
        matches!(task.origin, Origin::Callback(_))
            && pending_requests.any(|begun| {
                Some(begun.tag) == task.pending_request
                    && begun.cancelled.is_some_and(|(by, _)| by >= first)
            })
    }

    /// Makes a run ahead the current delivery of its entity, which must be settled.
    pub(crate) fn deliver_ahead(&mut self, index: usize) -> Checked {
        let ahead = &mut self.ahead[index];
        ahead.is_committed = true;
        let task = ahead.task.clone();
        let run = ahead.run.clone();
        let position = ahead.position;
        if self.is_delivered(&task.id) {
            let text = format!(
                "{} has committed with the id {}, which is in use",
                task.call, task.id
            );
            return violated("stable-task", text);
        }
        self.counts.hit(match task.place {
            Place::Early => "applied an early run",
            Place::First | Place::Further => "applied a further call of a batch",
        });
        let delivery = self.deliver(&task)?;
        self.deliveries[delivery].at = run.at;
        self.deliveries[delivery].runs.push(run);
        self.timeline[position].1 = Entry::Run { delivery, run: 0 };
        Ok(())
    }

    /// Records that an entity has gone on without those of its runs ahead that have not committed.
    pub(crate) fn overtake_ahead(&mut self, address: &Address, has_call: bool) {
        let entity = self.entities.get(address);
        let state = entity.map_or("", |entity| &entity.state);
        for ahead in &mut self.ahead {
            if ahead.is_open() && !ahead.is_committed && ahead.task.entity() == address {
                let is_further = ahead.task.place == Place::Further;
                ahead.is_overtaken = is_further || has_call || ahead.run.state != state;
            }
        }
    }

    /// Returns the early runs that may have committed unseen, each with whether only a look at its
    /// entity is missing to rule that out for now. Otherwise its client still waits.
    pub(crate) fn doubts(&self) -> impl Iterator<Item = (&Task, bool)> {
        let open = self.ahead.iter().filter(|run| run.may_yet_change_state());
        open.filter_map(|Ahead { task, run, .. }| {
            let entity = &self.entities[task.entity()];
            if entity.current.is_some() || entity.state != run.state {
                return None;
            }
            let requests = self.requests.iter();
            let requests = requests.filter(|request| request.made.call == task.call);
            let mut waits = false;
            let mut needs_look = run.at >= entity.looked_at;
            for request in requests {
                waits |= request.reply.is_none();
                needs_look |= request.reply.is_some() && request.replied_at >= entity.looked_at;
            }
            (waits || needs_look).then_some((task, needs_look))
        })
    }
}
