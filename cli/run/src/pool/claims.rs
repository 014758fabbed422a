//! Knows which servers wait for each task, so that a task that is handed out twice runs once.
//!
//! A task comes again after a lost connection, an election or a missed deadline, often while its
//! first run goes on. The new *claim* then waits for that run. If the run ended in between, a *note*
//! has what became of it.

use super::Io;
use super::receipts::Receipts;
use crate::connection::ConnectionId;
use crate::task::{Overrun, Task};
use chatroom_entity_protocol::{Report, TaskId};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// At this many bytes of notes, all are dropped. Their tasks merely run again as new ones.
const MAX_NOTES: usize = 64 << 20;

/// A server's wait for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Claim {
    pub(crate) connection: ConnectionId,
    /// The server's number for the task. Workers get another, because the numbers of different
    /// connections may be equal.
    pub(crate) number: TaskId,
}

#[derive(Debug)]
enum Note {
    /// The effects of a run for which no server waited.
    Done(String),
    Overran(Overrun),
}

impl Note {
    /// Returns about how much memory the note takes under a task's fields.
    const fn size(&self, fields: &str) -> usize {
        let effects = match self {
            Self::Done(effects) => effects.len(),
            Self::Overran(_) => 0,
        };
        size_of::<(Rc<str>, Self)>() + fields.len() + effects
    }
}

/// The claims and notes, by their tasks' fields.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// Has an entry for each task in the pool, even if no server waits for it.
    open: BTreeMap<Rc<str>, Vec<Claim>>,
    notes: BTreeMap<Rc<str>, Note>,
    notes_size: usize,
    pub(super) receipts: Receipts,
}

impl Claims {
    /// Records a claim, and returns its task if that needs a run.
    pub(super) fn add(&mut self, io: &mut impl Io, claim: Claim, mut task: Task) -> Option<Task> {
        if let Some(note) = self.notes.remove(&task.fields) {
            self.notes_size -= note.size(&task.fields);
            match note {
                Note::Done(effects) => {
                    let report = Report::Done { effects: &effects };
                    self.receipts.send(io, &task, claim, report);
                    return None;
                }
                Note::Overran(how) => task.overrun = Some(how),
            }
        }
        let entry = self.open.entry(Rc::clone(&task.fields));
        let is_new = matches!(entry, Entry::Vacant(_));
        entry.or_default().push(claim);
        is_new.then_some(task)
    }

    /// Returns the claims on a task in the pool, the oldest first.
    pub(super) fn on(&self, task: &Task) -> &[Claim] {
        &self.open[&task.fields]
    }

    pub(super) fn is_claimed(&self, task: &Task) -> bool {
        !self.on(task).is_empty()
    }

    /// Drops the claims of a closed connection.
    pub(super) fn disconnect(&mut self, io: &mut impl Io, connection: ConnectionId) {
        self.receipts.disconnect(io, connection);
        for claims in self.open.values_mut() {
            claims.retain(|claim| claim.connection != connection);
        }
    }

    /// Answers the present claims on a task that stays in the pool.
    pub(super) fn report(&mut self, io: &mut impl Io, task: &Task, report: Report<'_>) {
        let claims = self.open.get_mut(&task.fields).expect("it is in the pool");
        for claim in claims.drain(..) {
            self.receipts.send(io, task, claim, report);
        }
    }

    /// Answers one claim, if it is still open. The task stays in the pool.
    pub(super) fn report_to(
        &mut self,
        io: &mut impl Io,
        task: &Task,
        claim: Claim,
        report: Report<'_>,
    ) {
        let claims = self.open.get_mut(&task.fields).expect("it is in the pool");
        for claim in claims.extract_if(.., |other| *other == claim) {
            self.receipts.send(io, task, claim, report);
        }
    }

    /// Answers the claims on a task that leaves the pool.
    pub(super) fn close(&mut self, io: &mut impl Io, task: Task, report: Report<'_>) {
        let claims = self.open.remove(&task.fields).expect("it is in the pool");
        for claim in &claims {
            self.receipts.send(io, &task, *claim, report);
        }
        if let Report::Done { effects } = report
            && claims.is_empty()
        {
            self.note(task, Note::Done(effects.to_owned()));
        } else if let Some(how) = task.overrun {
            self.note(task, Note::Overran(how));
        }
    }

    /// Lets the server retry a task later, without counting that against its call.
    pub(super) fn hand_back(&mut self, io: &mut impl Io, task: Task, reason: &str) {
        self.close(io, task, Report::Again { reason });
    }

    /// Returns the tasks for which a server waits. The others leave the pool, as do tentative ones: only
    /// a single call of the log may go to a worker with unknown code, or be blamed for a crash.
    pub(super) fn keep_claimed(
        &mut self,
        io: &mut impl Io,
        tasks: impl IntoIterator<Item = Task>,
    ) -> VecDeque<Task> {
        let mut kept = VecDeque::new();
        for task in tasks {
            if self.is_claimed(&task) && !task.is_tentative {
                kept.push_back(task);
            } else {
                self.hand_back(io, task, "");
            }
        }
        kept
    }

    /// Returns the tasks that have a claim which is not `cancelled`. The others leave the pool.
    pub(super) fn keep_uncancelled(
        &mut self,
        io: &mut impl Io,
        tasks: VecDeque<Task>,
        cancelled: &BTreeSet<Claim>,
    ) -> VecDeque<Task> {
        let is_wanted = |task: &Task| self.on(task).iter().any(|claim| !cancelled.contains(claim));
        let (kept, unwanted): (VecDeque<_>, _) = tasks.into_iter().partition(is_wanted);
        for task in unwanted {
            self.hand_back(io, task, "");
        }
        kept
    }

    fn note(&mut self, task: Task, note: Note) {
        if task.is_transient() {
            return;
        }
        if self.notes_size >= MAX_NOTES {
            self.notes.clear();
            self.notes_size = 0;
        }
        self.notes_size += note.size(&task.fields);
        self.notes.insert(task.fields, note);
    }
}
