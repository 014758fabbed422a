//! Keeps a story short, by folding what repeats itself, such as polling and retries, into one line.

use crate::effect::{Answer, Effect};
use crate::history::{Ahead, Entry, History, Run};
use crate::message::{Origin, Task};
use crate::rollout::Code;
use serde_json::Value;
use std::collections::BTreeMap;
use std::mem::{Discriminant, discriminant};

/// With the violation, a note and the hint for its replay, a report then has about 15 lines.
const TARGET: usize = 12;
/// A story that folding leaves longer than this loses its middle.
const MAX_LINES: usize = 30;

/// The outcome of a run that asks for a retry.
const AGAIN: &str = "again";

#[derive(Clone, Debug)]
pub(super) enum Passage {
    /// The line with this index.
    One(usize),
    Folded(String),
}

/// What entries must share to count as repetitions.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey<'h> {
    /// The handler, or the kind of a fault.
    name: &'h str,
    kind: &'h str,
    /// The entity's key, or what a fault says apart from numbers.
    subject: String,
    code: Option<Code>,
    outcome: &'h str,
}

/// Returns the passages for the entries at the positions `told` of the timeline.
pub(super) fn passages(history: &History, told: &[usize]) -> Vec<Passage> {
    let entry = |index: usize| &history.timeline[told[index]].1;
    let entries: Vec<_> = told
        .iter()
        .map(|position| group_key(history, *position))
        .collect();
    let odd = odd_ones(&entries, |index| change(history, entry(index)));
    let mut is_hidden = vec![false; entries.len()];
    // First what repeats for one entity, and then what repeats for many.
    for ignores_subject in [false, true] {
        if fold(&entries, &is_hidden).len() > TARGET {
            hide_repetitions(&entries, ignores_subject, &mut is_hidden);
        }
    }
    if fold(&entries, &is_hidden).len() > TARGET {
        // The last line is the violation itself.
        let earlier = is_hidden[..entries.len() - 1].iter_mut();
        for (index, is_hidden) in earlier.enumerate() {
            *is_hidden |= is_uneventful(history, entry(index));
        }
    }
    for index in odd {
        is_hidden[index] = false;
    }
    if fold(&entries, &is_hidden).len() > MAX_LINES {
        let shown: Vec<_> = (0..entries.len())
            .filter(|position| !is_hidden[*position])
            .collect();
        for &position in shown.iter().rev().skip(TARGET / 2).rev().skip(TARGET / 2) {
            is_hidden[position] = !is_rollout(entry(position));
        }
    }
    fold(&entries, &is_hidden)
}

/// What a run does, apart from its data.
#[derive(PartialEq)]
struct Change {
    effects: Vec<Discriminant<Effect>>,
    /// The fields that it changes, and by how much if they are integers.
    fields: Vec<(String, Option<i64>)>,
}

fn change(history: &History, entry: &Entry) -> Option<Change> {
    let Entry::Run { delivery, run } = entry else {
        return None;
    };
    let delivery = &history.deliveries[*delivery];
    let run = delivery.runs.get(*run).filter(|run| run.may_commit())?;
    let state = &delivery.task.state;
    let [before, after] = [state, run.answer.state_after(state)]
        .map(|state| serde_json::from_str::<Value>(state).unwrap_or_default());
    let fields = after.as_object().into_iter().flatten();
    let changed = fields.filter(|(name, value)| before[*name] != **value);
    let differences = changed.map(|(name, value)| {
        let integers = value.as_i64().zip(before[name].as_i64());
        (
            name.clone(),
            integers.map(|(new, old)| new.wrapping_sub(old)),
        )
    });
    Some(Change {
        effects: run.answer.effects().iter().map(discriminant).collect(),
        fields: differences.collect(),
    })
}

/// Returns the first run of each handler and entity that breaks a habit: the two runs before it have
/// made the same change as the one after it, and it has made another.
fn odd_ones(entries: &[GroupKey<'_>], change: impl Fn(usize) -> Option<Change>) -> Vec<usize> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (index, entry) in entries.iter().enumerate() {
        let run = change(index).map(|change| (index, change));
        groups.entry(entry).or_default().extend(run);
    }
    let odd = groups.values().filter_map(|runs| {
        runs.windows(4).find_map(|window| {
            let [(_, first), (_, second), (index, own), (_, next)] = window else {
                return None;
            };
            (first == second && second == next && own != next).then_some(*index)
        })
    });
    odd.collect()
}

/// Returns whether a timer has at most planned its entity's next one.
fn is_uneventful(history: &History, entry: &Entry) -> bool {
    let Entry::Run { delivery, run } = entry else {
        return false;
    };
    let delivery = &history.deliveries[*delivery];
    let is_idle = |run: &Run| {
        run.answer.effects().iter().all(|effect| {
            matches!(
                effect,
                Effect::Return(_) | Effect::Timer { .. } | Effect::Trace(_)
            )
        })
    };
    let is_timer = matches!(delivery.task.origin, Origin::Timer { .. });
    is_timer
        && delivery
            .runs
            .get(*run)
            .is_some_and(|run| run.may_commit() && is_idle(run))
}

fn is_rollout(entry: &Entry) -> bool {
    matches!(entry, Entry::Step("deploy" | "rollback", _))
}

/// Hides all but the first and the last of the entries that are alike.
fn hide_repetitions(entries: &[GroupKey<'_>], ignores_subject: bool, is_hidden: &mut [bool]) {
    let mut groups = BTreeMap::<_, Vec<usize>>::new();
    for position in (0..entries.len()).filter(|position| !is_hidden[*position]) {
        let mut entry = entries[position].clone();
        if ignores_subject {
            entry.subject.clear();
        }
        groups.entry(entry).or_default().push(position);
    }
    for (entry, mut group) in groups {
        // The last retry of a call tells nothing new.
        if ignores_subject || entry.outcome != AGAIN {
            group.pop();
        }
        for position in group.into_iter().skip(1) {
            is_hidden[position] = true;
        }
    }
}

fn fold(entries: &[GroupKey<'_>], is_hidden: &[bool]) -> Vec<Passage> {
    let mut passages = Vec::new();
    let mut start = 0;
    for stretch in is_hidden.chunk_by(|one, next| *one && *next) {
        passages.push(match &entries[start..start + stretch.len()] {
            [_] => Passage::One(start),
            folded => Passage::Folded(summarize(folded)),
        });
        start += stretch.len();
    }
    passages
}

fn summarize(folded: &[GroupKey<'_>]) -> String {
    let mut names = Vec::new();
    for entry in folded {
        if !names.contains(&entry.name) {
            names.push(entry.name);
        }
    }
    format!("… {} more lines: {}", folded.len(), names.join(", "))
}

fn group_key(history: &History, position: usize) -> GroupKey<'_> {
    fn of_run<'h>(task: &'h Task, key: &str, code: Option<Code>, outcome: &'h str) -> GroupKey<'h> {
        GroupKey {
            name: &task.call.target.handler,
            kind: &task.entity().kind,
            subject: key.into(),
            code,
            outcome,
        }
    }
    let of_text = |name, text: &str| GroupKey {
        name,
        kind: "",
        subject: text.replace(|character: char| character.is_ascii_digit(), ""),
        code: None,
        outcome: "",
    };
    let code = history.version_of(position);
    match &history.timeline[position].1 {
        Entry::Fault(text) => of_text("fault", text),
        Entry::Saved(entity) => GroupKey {
            kind: &entity.kind,
            subject: entity.key.clone(),
            ..of_text("backup", "")
        },
        Entry::Cancelled(text) => of_text("cancel", text),
        Entry::Step(cause, text) => of_text(cause, text),
        Entry::Query(task, answer) => {
            of_run(task, &task.entity().key, code, outcome(answer.as_ref()))
        }
        Entry::Ahead(index) => {
            let Ahead { task, run, .. } = &history.ahead[*index];
            of_run(task, &task.entity().key, code, outcome(Some(&run.answer)))
        }
        Entry::Attempt(index) => {
            let attempt = &history.attempts[*index];
            let outcome = attempt.answer.as_ref().map_or("", |reply| &reply.code);
            of_run(&attempt.task, &attempt.offer.owner, code, outcome)
        }
        Entry::Run { delivery, run } => {
            let delivery = &history.deliveries[*delivery];
            let answer = delivery.runs.get(*run).map(|run| &run.answer);
            of_run(
                &delivery.task,
                &delivery.task.entity().key,
                code,
                outcome(answer),
            )
        }
    }
}

fn outcome(answer: Option<&Answer>) -> &str {
    match answer {
        None | Some(Answer::Crashed) => "",
        Some(Answer::Again(_)) => AGAIN,
        Some(Answer::Done(effects)) => match &effects[..] {
            [Effect::Return(reply)] => &reply.code,
            _ => "ok",
        },
    }
}
