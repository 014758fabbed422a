//! Tells a run in the application's own terms: one line for each run of a handler or task, and
//! for each fault.

mod describe;
mod fold;
mod phrase;

use super::columns::wrap;
use crate::history::{Ahead, Entry, History};
use crate::message::{Origin, Task};
use crate::rollout::Code;
use crate::{DAY, HOUR, MS, SECOND};
use fold::Passage;
use phrase::Phrase;
use std::fmt;

#[derive(Clone, Debug, Default)]
pub(super) struct Story {
    lines: Vec<Line>,
    /// Which lines are shown, and what stands for the others.
    passages: Vec<Passage>,
    notes: Vec<String>,
    /// What the application has printed.
    pub(super) output: String,
}

#[derive(Clone, Debug)]
struct Line {
    time: String,
    cause: &'static str,
    code: Option<Code>,
    phrase: Phrase,
}

impl Story {
    /// Tells the run that has ended with a violation for this `reason`.
    pub(super) fn new(history: &History, reason: &str) -> Self {
        let start = history.timeline.first().map_or(0, |(at, _)| *at);
        // A handler without I/O leaves no trace if its run is discarded.
        let is_told = |position: &usize| !matches!(history.timeline[*position].1, Entry::Ahead(index) if !history.ahead[index].is_open());
        let told: Vec<_> = (0..history.timeline.len()).filter(is_told).collect();
        let lines = told.iter().map(|&position| {
            let (cause, phrase) = tell(history, position, reason);
            Line {
                time: seconds(history.timeline[position].0 - start),
                cause,
                code: history.version_of(position),
                phrase,
            }
        });
        Self {
            lines: lines.collect(),
            passages: fold::passages(history, &told),
            ..Self::default()
        }
    }

    pub(super) fn unfold(&mut self) {
        self.passages = (0..self.lines.len()).map(Passage::One).collect();
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Adds a remark at the end, which is wrapped instead of abbreviated.
    pub(super) fn push(&mut self, note: String) {
        self.notes.push(note);
    }

    /// Writes the lines, each after a line break.
    pub(super) fn write(&self, f: &mut fmt::Formatter<'_>, columns: usize) -> fmt::Result {
        let shown = self.passages.iter().map(|passage| match passage {
            Passage::One(index) => self.lines[*index].clone(),
            Passage::Folded(text) => Line {
                time: String::new(),
                cause: "",
                code: None,
                phrase: Phrase::text(text),
            },
        });
        let shown: Vec<_> = shown.collect();
        let is_folded = shown.len() < self.lines.len();
        let widest = |width: fn(&Line) -> usize| shown.iter().map(width).max().unwrap_or(0);
        let times = widest(|line| line.time.len());
        let causes = widest(|line| line.cause.len());
        for line in shown {
            let code = match line.code {
                Some(Code::Old) => "old ",
                Some(Code::New) => "new ",
                None => "",
            };
            let margin = format!("  {:>times$}  {:<causes$}  {code}", line.time, line.cause);
            let room = columns.saturating_sub(margin.len());
            write!(f, "\n{margin}{}", line.phrase.fit(room))?;
        }
        if is_folded {
            f.write_str("\n  note: --full shows all lines")?;
        }
        self.notes
            .iter()
            .try_for_each(|note| write!(f, "\n{}", wrap("  ", note, columns)))?;
        if !self.output.is_empty() {
            f.write_str("\noutput of this run:")?;
        }
        let mut lines = self.output.lines();
        lines.try_for_each(|line| write!(f, "\n  {line}"))
    }
}

/// Returns the cause and the description of an entry of the timeline.
fn tell(history: &History, position: usize, reason: &str) -> (&'static str, Phrase) {
    match &history.timeline[position].1 {
        Entry::Fault(text) => ("fault", Phrase::text(text)),
        Entry::Step(cause, text) => (cause, Phrase::text(text)),
        Entry::Saved(entity) => ("backup", describe::saved(&history.past, entity, reason)),
        Entry::Cancelled(text) => ("cancel", Phrase::text(text)),
        Entry::Attempt(index) => ("task", describe::attempt(&history.attempts[*index])),
        Entry::Query(task, answer) => ("query", describe::alone(task, answer.as_ref(), "")),
        Entry::Ahead(index) => {
            let Ahead { task, run, .. } = &history.ahead[*index];
            (
                cause(task),
                describe::alone(task, Some(&run.answer), reason),
            )
        }
        Entry::Run { delivery, run } => {
            let task = &history.deliveries[*delivery].task;
            let cause = if *run > 0 { "repeat" } else { cause(task) };
            (cause, describe::run(history, *delivery, *run, reason))
        }
    }
}

const fn cause(task: &Task) -> &'static str {
    match task.origin {
        Origin::Client => "client",
        Origin::Entity => "send",
        Origin::Timer { .. } if task.date.is_some() => "date",
        Origin::Timer { .. } => "timer",
        Origin::Query => "query",
        Origin::BackgroundTask(_) => "task",
        Origin::Callback(_) => "callback",
    }
}

fn seconds(time: u64) -> String {
    match time / DAY {
        0 if time < HOUR => format!("{}.{:03}s", time / SECOND, time % SECOND / MS),
        days => {
            let minutes = time % DAY / (60 * SECOND);
            format!("{days}d {:02}:{:02}", minutes / 60, minutes % 60)
        }
    }
}
