//! Checks the attempts of background tasks, their results and their dead letters.

use super::{Tolerance, posts};
use crate::effect::{Policy, RequestKind};
use crate::history::{Attempt, Begun, DeadLetter, History, LEASE};
use crate::message::Reply;
use crate::{Checked, MS, violated};
use chatroom_sim::sometimes::Sometimes;
use std::ops::Range;

/// The shortest pause after an attempt that has asked for a retry.
const MIN_PAUSE: u64 = 100 * MS;

/// A background task that a committed run has started.
pub(super) struct BackgroundTask<'a> {
    history: &'a History,
    tolerance: Tolerance,
    begun: &'a Begun,
    policy: Policy,
    /// The attempts that have begun, in that order.
    attempts: Vec<&'a Attempt>,
}

pub(super) fn all(
    history: &History,
    tolerance: Tolerance,
) -> impl Iterator<Item = BackgroundTask<'_>> {
    history.pending_requests.iter().filter_map(move |begun| {
        let RequestKind::BackgroundTask(policy) = begun.pending_request.kind else {
            return None;
        };
        let mut attempts: Vec<_> = history.attempts_of(begun).collect();
        attempts.retain(|attempt| attempt.began_at.is_some());
        attempts.sort_by_key(|attempt| attempt.offer.number);
        attempts.sort_by_key(|attempt| attempt.began_at);
        Some(BackgroundTask {
            history,
            tolerance,
            begun,
            policy,
            attempts,
        })
    })
}

pub(super) fn check(history: &History, tolerance: Tolerance, counts: &mut Sometimes) -> Checked {
    let background_tasks: Vec<_> = all(history, tolerance).collect();
    for attempt in &history.attempts {
        let Some(background_task) = background_tasks
            .iter()
            .find(|background_task| background_task.has(attempt))
        else {
            let text = format!("{attempt} was offered, but no committed run started it so");
            return violated("atomic", text);
        };
        let Some(began_at) = attempt.began_at else {
            continue;
        };
        let all = history.attempts.iter();
        let running: Vec<_> = all
            .filter(|other| background_task.span(other).contains(&began_at))
            .collect();
        if running
            .iter()
            .filter(|other| background_task.has(other))
            .count()
            > 1
        {
            return violated("attempts", format!("{attempt} began while another ran"));
        }
        if running.len() as u64 > background_task.policy.concurrency {
            let count = running.len();
            let limit = background_task.policy.concurrency;
            let text = format!("{attempt} was one of {count} that ran at once: expected {limit}");
            return violated("concurrency", text);
        }
        if attempt.ending.is_none() {
            counts.hit("lost an attempt with its supervisor");
        } else if attempt.has_code("cancelled") {
            counts.hit("cancelled a running job");
        }
    }
    for background_task in &background_tasks {
        background_task.check_attempts()?;
        background_task.check_takes_turns(&background_tasks, counts)?;
        background_task.check_result()?;
        background_task.check_dead_letter(counts)?;
    }
    let entities = history.entities.values();
    let letters = entities.flat_map(|entity| entity.dead_letters.iter().flatten());
    let listed = letters.filter(|letter| letter.origin == "task").count();
    if listed
        != background_tasks
            .iter()
            .map(|background_task| background_task.dead_letters().count())
            .sum::<usize>()
    {
        return violated(
            "dead-letters",
            "a dead letter is no job of its entity".into(),
        );
    }
    Ok(())
}

impl BackgroundTask<'_> {
    fn has(&self, Attempt { task, offer, .. }: &Attempt) -> bool {
        task.id == self.begun.id
            && task.call == self.begun.pending_request.call
            && offer.owner == self.history.owner(self.begun).key
            && offer.timeout == self.policy.timeout
    }

    /// Returns when an attempt has run with a lease that no fast clock can have ended.
    fn span(&self, attempt: &Attempt) -> Range<u64> {
        let leased_until = self.tolerance.earliest(attempt.leased_until, LEASE);
        let times = attempt.began_at.zip(attempt.stopped_at);
        times.map_or(0..0, |(began_at, stopped_at)| {
            began_at..stopped_at.min(leased_until)
        })
    }

    /// Returns the ending of an attempt, if the servers must have got it within its lease.
    fn sure_ending<'a>(&self, attempt: &'a Attempt) -> Option<&'a Reply> {
        let is_in_time =
            attempt.reported_at? < self.tolerance.earliest(attempt.leased_until, LEASE);
        attempt.ending.as_ref().filter(|_| is_in_time)
    }

    /// Returns the code of the background task's result, if that is certain unless it is cancelled.
    fn sure_code(&self) -> Option<&str> {
        let last = self
            .attempts
            .last()
            .filter(|last| last.is_final(self.policy))?;
        Some(match &*self.sure_ending(last)?.code {
            "crashed" | "invalid" => "failed",
            code => code,
        })
    }

    fn check_attempts(&self) -> Checked {
        let delay = self.begun.pending_request.delay;
        let mut earliest = self.tolerance.earliest(self.begun.due, delay);
        let mut least = 1;
        for attempt in &self.attempts {
            let number = attempt.offer.number;
            if number < least || number > self.policy.attempts {
                let most = self.policy.attempts;
                let text = format!("{attempt} ran after the job's end, twice, or beyond {most}");
                return violated("attempts", text);
            }
            if attempt.began_at < Some(earliest) {
                let text = format!("{attempt} began before its pause had ended at {earliest} µs");
                return violated("timers", text);
            }
            least = number + u64::from(!attempt.has_code("again"));
            if let (Some(_), Some(stopped_at)) = (self.sure_ending(attempt), attempt.stopped_at) {
                if attempt.is_final(self.policy) {
                    least = u64::MAX;
                } else if !attempt.has_code("again") {
                    let pause = attempt.backoff(self.policy);
                    earliest = self.tolerance.earliest(stopped_at + pause, pause);
                }
            }
        }
        Ok(())
    }

    /// Checks that no further attempt passes a background task which came before its pause had ended.
    ///
    /// Faults delay and reorder offers at will. So this goes by their tickets and by the log times
    /// at which their background tasks came, which no fault changes.
    fn check_takes_turns(&self, background_tasks: &[Self], counts: &mut Sometimes) -> Checked {
        let mut paused = 0;
        for (previous, retry) in self.attempts.iter().zip(self.attempts.iter().skip(1)) {
            // A lease that lapses turns a request for a retry into a failure.
            paused += if retry.offer.number > previous.offer.number {
                previous.backoff(self.policy)
            } else {
                MIN_PAUSE
            };
            let firsts = background_tasks.iter().filter_map(|background_task| {
                self.history.attempts_of(background_task.begun).next()
            });
            for first in firsts.filter(|first| first.task.time < retry.task.time + paused) {
                if retry.offer.precedes(&first.offer) {
                    let text = format!("{retry} passed {first}, which had waited for longer");
                    return violated("fairness", text);
                }
                if previous.offer.precedes(&first.offer) {
                    counts.hit("ran a job between the attempts of another");
                }
            }
        }
        Ok(())
    }

    fn check_result(&self) -> Checked {
        let Some((callback, result)) = posts::callback(self.history, self.begun)? else {
            return Ok(());
        };
        let mut attempts = self.attempts.iter();
        if let Some(attempt) = attempts.find(|attempt| self.span(attempt).end > callback.at) {
            let text = format!("the callback got {result} before {attempt} had stopped");
            return violated("one-result", text);
        }
        let ending = self.attempts.last().and_then(|last| last.ending.as_ref());
        let is_right = match &*result.code {
            "cancelled" => return Ok(()),
            "ok" | "refused" => ending == Some(result),
            "timeout" => {
                self.has_no_attempt_left() && ending.is_some_and(|end| end.code == "timeout")
            }
            code => self.has_no_attempt_left() && code == "failed",
        };
        if !is_right || self.sure_code().is_some_and(|code| code != result.code) {
            let call = &self.begun.pending_request.call;
            let text = format!("the callback of {call} got {result} after the ending {ending:?}");
            return violated("true-reply", text);
        }
        Ok(())
    }

    fn has_no_attempt_left(&self) -> bool {
        let mut offered = self.history.attempts_of(self.begun);
        offered.any(|attempt| {
            attempt.offer.number >= self.policy.attempts || attempt.has_code("invalid")
        })
    }

    fn dead_letters(&self) -> impl Iterator<Item = &DeadLetter> {
        let owner = &self.history.entities[self.history.owner(self.begun)];
        let letters = owner.dead_letters.iter().flatten();
        letters.filter(|letter| letter.call.arguments == self.begun.pending_request.call.arguments)
    }

    /// Returns whether the background task has failed with nobody listening, and the last list
    /// lacks it.
    pub(super) fn lacks_dead_letter(&self) -> bool {
        self.begun.pending_request.callback.is_empty()
            && self.begun.cancelled.is_none()
            && !self.history.has_quota
            && self.sure_code().is_some_and(|code| code != "ok")
            && self.dead_letters().next().is_none()
    }

    fn check_dead_letter(&self, counts: &mut Sometimes) -> Checked {
        for (index, letter) in self.dead_letters().enumerate() {
            let has_failed = match self.sure_code() {
                Some(code) => code == letter.code,
                None => letter.code == "refused" || self.has_no_attempt_left(),
            };
            if index > 0 || !has_failed || !self.begun.pending_request.callback.is_empty() {
                let text =
                    format!("{letter:?} is listed twice, or did not fail so with nobody listening");
                return violated("dead-letters", text);
            }
            counts.hit("kept a job as a dead letter");
        }
        Ok(())
    }
}
