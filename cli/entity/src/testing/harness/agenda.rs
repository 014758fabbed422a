//! The timers, sends and background tasks that an entity in a harness waits for, under a server's
//! rules.

use crate::background_task::Function;
use crate::call::{Call, RESULT};
use crate::json::Json;
use crate::{Error, ErrorKind, Result};
use chatroom_entity_protocol::limits::{MAX_BACKOFF, MAX_JOB_BACKOFF, MIN_BACKOFF};
use std::mem;
use std::time::Duration;

#[derive(Default)]
pub(super) struct Agenda {
    /// In the order in which they are due, and then in which they were added.
    entries: Vec<Entry>,
    /// How many of them were due when the present commit began.
    earlier: usize,
    /// The callbacks of the queued background tasks that it has cancelled.
    cancelled_background_tasks: Vec<Entry>,
}

#[derive(Clone)]
pub(super) struct Entry {
    /// Empty if it has none.
    pub(super) name: String,
    /// `None` while it waits for something other than time.
    pub(super) due: Option<Duration>,
    pub(super) caller: String,
    pub(super) callback: Option<Call>,
    pub(super) work: Work,
}

#[derive(Clone)]
pub(super) enum Work {
    Timer(Timer),
    /// A send that leaves when it is due.
    Send(Send),
    /// A send that has left, and times out when it is due.
    Reply,
    BackgroundTask(BackgroundTask),
    /// The result for the callback.
    Ended(Result<Json>),
}

#[derive(Clone)]
pub(super) struct Timer {
    pub(super) call: Call,
    /// The date that its call is told, if it was set for one.
    pub(super) date: Option<u64>,
    /// An encoded schedule.
    pub(super) schedule: Option<String>,
}

#[derive(Clone)]
pub(super) struct Send {
    pub(super) route: String,
    pub(super) key: String,
    pub(super) call: Call,
    pub(super) timeout: Option<Duration>,
}

#[derive(Clone)]
pub(super) struct BackgroundTask {
    pub(super) id: String,
    pub(super) function: Function,
    pub(super) call: Call,
    /// Its place in the queue, which it gets after its delay, and anew after each pause.
    pub(super) place: Option<u64>,
    /// How often its entity had been deleted when it started the background task.
    pub(super) deletions: u64,
    /// The attempts that have failed.
    pub(super) failures: u32,
    /// The attempts that have asked for a retry.
    pub(super) retries: u32,
    /// Whether an attempt is held. It times out when it is due.
    pub(super) is_running: bool,
}

impl BackgroundTask {
    /// Counts an attempt that has ended in an error, and returns the pause before the next one.
    /// Fails with the background task's own error if there is none.
    pub(super) fn back_off(&mut self, error: Error) -> Result<Duration> {
        let doubled =
            |first: Duration, count: u32| first.saturating_mul(2_u32.saturating_pow(count - 1));
        self.place = None;
        let policy = self.function.policy;
        let kind = match error.kind() {
            ErrorKind::Refused => return Err(error),
            ErrorKind::Invalid => {
                let reason = format!("the task has had its effect: {}", error.reason());
                return Err(Error::failed(reason));
            }
            ErrorKind::Retry => {
                self.retries += 1;
                return Ok(doubled(MIN_BACKOFF, self.retries).min(MAX_BACKOFF));
            }
            ErrorKind::Timeout => ErrorKind::Timeout,
            ErrorKind::Failed | ErrorKind::NotFound | ErrorKind::Cancelled => ErrorKind::Failed,
        };
        self.failures += 1;
        let attempts = policy.attempts;
        if u64::from(self.failures) >= attempts {
            let reason = error.reason();
            let reason =
                format!("attempt {attempts} of {attempts} may have had its effect: {reason}");
            return Err(Error::new(kind, reason));
        }
        let first = Duration::from_millis(policy.backoff);
        Ok(doubled(first, self.failures).min(MAX_JOB_BACKOFF.max(first)))
    }
}

impl Entry {
    pub(super) fn timer(&self) -> Option<&Timer> {
        let Work::Timer(timer) = &self.work else {
            return None;
        };
        Some(timer)
    }

    pub(super) fn background_task(&self) -> Option<&BackgroundTask> {
        let Work::BackgroundTask(background_task) = &self.work else {
            return None;
        };
        Some(background_task)
    }
}

impl Agenda {
    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    pub(super) fn add(&mut self, entry: Entry) {
        let order = |entry: &Entry| (entry.due.is_none(), entry.due);
        let position = self
            .entries
            .partition_point(|other| order(other) <= order(&entry));
        self.entries.insert(position, entry);
    }

    /// Puts back what [`Self::take_due`] has returned, in place of a schedule's next date.
    pub(super) fn put_back(&mut self, entry: Entry) {
        self.take_named(&entry.name);
        self.entries.insert(0, entry);
    }

    pub(super) fn take_due(&mut self, until: Duration) -> Option<(Duration, Entry)> {
        let due = self.entries.first()?.due.filter(|due| *due <= until)?;
        Some((due, self.entries.remove(0)))
    }

    fn take_named(&mut self, name: &str) -> Option<Entry> {
        let is_named = |entry: &Entry| !name.is_empty() && entry.name == name;
        let index = self.entries.iter().position(is_named)?;
        self.earlier -= usize::from(index < self.earlier);
        Some(self.entries.remove(index))
    }

    fn count_due(&self, now: Duration) -> usize {
        self.entries
            .partition_point(|entry| entry.due.is_some_and(|due| due <= now))
    }

    pub(super) fn begin_commit(&mut self, now: Duration) {
        self.earlier = self.count_due(now);
    }

    /// Orders what the commit has made due as it would reach the mailbox on servers: the callbacks
    /// of what was cancelled, with those of queued background tasks last, then dates, then the rest.
    pub(super) fn end_commit(&mut self, now: Duration) {
        for entry in mem::take(&mut self.cancelled_background_tasks) {
            self.add(entry);
        }
        let new = self.earlier..self.count_due(now);
        self.entries[new].sort_by_key(|entry| {
            let date = entry.timer().and_then(|timer| timer.date);
            (
                !matches!(entry.work, Work::Ended(_)),
                date.unwrap_or(u64::MAX),
            )
        });
    }

    pub(super) fn cancel(&mut self, name: &str, now: Duration) {
        let Some(entry) = self.take_named(name) else {
            return;
        };
        let reason = match &entry.work {
            Work::Timer(_) => return,
            Work::Send(_) => "before it began".to_owned(),
            Work::BackgroundTask(background_task)
                if !background_task.is_running
                    && background_task.failures + background_task.retries == 0 =>
            {
                "before it began".to_owned()
            }
            Work::Reply | Work::BackgroundTask(_) => {
                "after it had begun, so it may have had its effect".to_owned()
            }
            Work::Ended(Ok(_)) => "after it had ended with ok".to_owned(),
            Work::Ended(Err(error)) => format!("after it had ended with {}", error.kind().name()),
        };
        self.wake_background_tasks(now);
        if entry.callback.is_some() {
            let is_queued = entry.background_task().is_some_and(|background_task| {
                background_task.place.is_some()
                    || background_task.failures + background_task.retries > 0
            });
            let callback = Entry {
                name: String::new(),
                due: Some(now),
                work: Work::Ended(Err(Error::new(
                    ErrorKind::Cancelled,
                    format!("cancelled {reason}"),
                ))),
                ..entry
            };
            if is_queued {
                self.cancelled_background_tasks.push(callback);
            } else {
                self.add(callback);
            }
        }
    }

    pub(super) fn timers(&self) -> impl Iterator<Item = &str> {
        let timers = self.entries().filter(|entry| entry.timer().is_some());
        timers.map(|entry| entry.name.as_str())
    }

    pub(super) fn cancel_timers(&mut self) {
        let earlier = self.entries[..self.earlier].iter();
        self.earlier -= earlier.filter_map(Entry::timer).count();
        self.entries.retain(|entry| entry.timer().is_none());
    }

    /// Removes the send whose callback a test has called, so that it gets no second result.
    pub(super) fn take_answered(&mut self, call: &Call) -> Option<Entry> {
        let mut context = call.arguments.as_object()?.clone();
        context.shift_remove(RESULT);
        let is_answered = |entry: &Entry| {
            matches!(entry.work, Work::Reply)
                && entry.callback.as_ref().is_some_and(|callback| {
                    callback.handler == call.handler
                        && callback.arguments.as_object() == Some(&context)
                })
        };
        Some(
            self.entries
                .remove(self.entries.iter().position(is_answered)?),
        )
    }

    /// Returns whether the background tasks ahead of one that is not in the agenda leave it room to
    /// run.
    pub(super) fn has_room_for(&self, background_task: &BackgroundTask) -> bool {
        let ahead = self
            .entries()
            .filter_map(Entry::background_task)
            .filter(|other| other.function.id == background_task.function.id)
            .filter(|other| {
                other.is_running || other.place.is_some() && other.place < background_task.place
            });
        (ahead.count() as u64) < background_task.function.policy.concurrency
    }

    /// Lets the background tasks that wait for room try again.
    pub(super) fn wake_background_tasks(&mut self, now: Duration) {
        self.make_due(now, |entry| {
            entry.due.is_none() && entry.background_task().is_some()
        });
    }

    /// Lets the held attempts run.
    pub(super) fn release_background_tasks(&mut self, now: Duration) {
        self.make_due(now, |entry| {
            entry
                .background_task()
                .is_some_and(|background_task| background_task.is_running)
        });
    }

    fn make_due(&mut self, now: Duration, is_chosen: impl Fn(&Entry) -> bool) {
        let mut background_tasks: Vec<_> = self
            .entries
            .extract_if(.., |entry| is_chosen(entry))
            .collect();
        // Attempts keep the order in which they began.
        background_tasks.sort_by_key(|entry| {
            entry
                .background_task()
                .filter(|background_task| !background_task.is_running)
                .map(|background_task| background_task.place)
        });
        for mut entry in background_tasks {
            entry.due = Some(now);
            if let Work::BackgroundTask(background_task) = &mut entry.work {
                background_task.is_running = false;
            }
            self.add(entry);
        }
    }
}
