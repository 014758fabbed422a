//! Removes the calls and faults that a violation does not need, by delta debugging.
//!
//! Unlike the simulator's general shrinker, this one spends no runs on details that an application
//! can't see, and its budget counts work instead of time. So a seed always gives the same report.

use super::process::{CRASH, HANG};
use super::worker::NO_EXCEPTION;
use super::{ApplicationTest, Counterexample, Finding, deploy};
use crate::directive::{Directive, MAX_SPAN, Span};
use crate::grid::{FAILURES, REPEATS, SHARDS, SLOW};
use crate::message::fields;
use crate::{SECOND, past};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, Plan};
use std::collections::BTreeSet;
use std::io;

/// How many events all runs for one violation may simulate.
const BUDGET: u64 = 1_500_000;
/// How many bytes of a backup's entities cost as much as an event.
const BYTES_FOR_EVENT: u64 = 500;

struct Shrinker<'a> {
    test: &'a mut ApplicationTest,
    best: Counterexample,
    spent: u64,
}

pub(super) fn shrink(test: &mut ApplicationTest, finding: Finding) -> io::Result<Counterexample> {
    let Finding {
        found,
        handler_faults,
    } = finding;
    let mut plan = found.plan.clone();
    for note in [REPEATS, SLOW, FAILURES] {
        plan.notes.remove(note.name);
    }
    for (fault, target) in handler_faults {
        Directive::Fault(fault, target).add_to(&mut plan, 0, Host(0));
    }
    // Every run that still hangs takes a whole timeout.
    let timeout = test.worker.timeout;
    if found.property == HANG {
        test.worker.timeout /= 10;
    }
    let mut shrinker = Shrinker {
        test,
        best: found,
        spent: 0,
    };
    let result = shrinker.minimize(&plan);
    shrinker.test.worker.timeout = timeout;
    result.map(|()| shrinker.best)
}

impl Shrinker<'_> {
    fn minimize(&mut self, plan: &Plan) -> io::Result<()> {
        if !self.keep_if_failing(&on_one_server(plan))? && !self.keep_if_failing(plan)? {
            let note = "note: a second run differed, so the application depends on something besides its calls and mocks";
            self.best.story.push(note.into());
            return Ok(());
        }
        self.fix_pauses()?;
        self.remove_entities()?;
        self.remove_alike(|directive| {
            let Directive::Fault(fault, _) = directive else {
                return None;
            };
            Some(fault)
        })?;
        self.remove_alike(|directive| {
            let Directive::Call(made) = directive else {
                return None;
            };
            Some(made.call.target.entity)
        })?;
        loop {
            let before = self.best.plan.clone();
            self.remove_events()?;
            self.remove_entities()?;
            self.cut_sessions()?;
            let simple = on_one_server(&self.best.plan);
            if simple != self.best.plan {
                self.keep_if_failing(&simple)?;
            }
            self.remove_overlaps()?;
            if self.best.plan == before {
                return self.remove_data();
            }
        }
    }

    /// Lets the versions change at once: when they began to, or else soon after one of the events.
    /// So a story shows an overlap only if the violation needs it.
    fn remove_overlaps(&mut self) -> io::Result<()> {
        let ends = self
            .best
            .plan
            .events
            .iter()
            .map(|event| event.at.as_micros() + SECOND / 10);
        for earliest in ends.chain([0]).collect::<BTreeSet<_>>() {
            let simple = deploy::without_overlaps(&self.best.plan, earliest);
            if simple == self.best.plan || self.spent >= BUDGET && earliest > 0 {
                break;
            }
            self.keep_if_failing(&simple)?;
        }
        Ok(())
    }

    /// Gives each pause until a timer the length that it had, so that it stays when other timers go.
    fn fix_pauses(&mut self) -> io::Result<()> {
        let mut lengths = self.test.run(&self.best.plan)?.history.pauses.into_iter();
        let mut plan = self.best.plan.clone();
        for index in 0..plan.events.len() {
            let at = plan.events[index].at.as_micros();
            if let Some((host, Directive::Pass(span))) = Directive::of(&plan.events[index].change)
                && let (Some(length), Span::Timer { lead, .. }) = (lengths.next(), span)
            {
                // The timer must still fire if the calls before it come a little later.
                let length = length + if lead == 0 { SECOND } else { 0 };
                Directive::Pass(Span::Time(length.min(MAX_SPAN))).add_to(&mut plan, at, host);
                plan.events.swap_remove(index);
            }
        }
        self.keep_if_failing(&plan).map(drop)
    }

    /// Removes all directives of which `group` says the same at once.
    fn remove_alike<G: Ord>(&mut self, group: impl Fn(Directive) -> Option<G>) -> io::Result<()> {
        let group = |change: &Change| group(Directive::of(change)?.1);
        let events = self.best.plan.events.iter();
        let groups: BTreeSet<_> = events.filter_map(|event| group(&event.change)).collect();
        self.remove_parts(groups.into_iter().collect::<Vec<_>>(), |shrinker, block| {
            let mut plan = shrinker.best.plan.clone();
            plan.events
                .retain(|event| group(&event.change).is_none_or(|own| !block.contains(&own)));
            shrinker.keep_if_failing(&plan)
        })
    }

    /// Removes blocks of halving size, the last ones first.
    fn remove_events(&mut self) -> io::Result<()> {
        // The lines of the past come last, and can't go one by one.
        let count = |plan: &Plan| plan.events.len() - past::lines(plan).count();
        let mut size = count(&self.best.plan);
        size += usize::from(size == 1 && self.best.plan.notes.contains_key(past::DATE));
        while size > 1 {
            size = size.div_ceil(2);
            let mut end = count(&self.best.plan);
            while end > 0 && self.spent < BUDGET {
                let mut plan = self.best.plan.clone();
                let start = end.saturating_sub(size);
                plan.events.drain(start..end);
                self.keep_if_failing(&plan)?;
                end = start;
            }
        }
        Ok(())
    }

    /// Removes entities of a backup, each with all its lines and the clients' calls to it.
    fn remove_entities(&mut self) -> io::Result<()> {
        let lines = past::lines(&self.best.plan).filter(|line| !past::is_new(line));
        let entities: BTreeSet<_> = lines.map(|line| past::subject(&line)).collect();
        self.remove_parts(
            entities.into_iter().collect::<Vec<_>>(),
            |shrinker, block| {
                let plan = past::without(&shrinker.best.plan, block);
                shrinker.keep_if_failing(&plan)
            },
        )
    }

    /// Removes the lines with items and events of a backup, unless that changes the reason for the
    /// violation in any way: a state that lacks them may well be wrong.
    fn remove_data(&mut self) -> io::Result<()> {
        let is_data = |line: &String| matches!(fields(line), [_, _, "items" | "events", _]);
        let lines: Vec<_> = past::lines(&self.best.plan).filter(is_data).collect();
        self.remove_parts(lines, |shrinker, block| {
            let before = shrinker.best.clone();
            let mut plan = before.plan.clone();
            let lines: BTreeSet<_> = block.iter().collect();
            plan.events
                .retain(|event| past::line(event).is_none_or(|line| !lines.contains(&line)));
            for entity in block
                .iter()
                .map(|line| past::subject(line))
                .collect::<BTreeSet<_>>()
            {
                let mark = format!("{}\t{}\tincomplete", entity.kind, entity.key);
                if !past::lines(&plan).any(|line| line == mark) {
                    Directive::Past(mark).add_to(&mut plan, 0, Host(0));
                }
            }
            let is_same = shrinker.keep_if_failing(&plan)? && shrinker.best.reason == before.reason;
            // The story tells of the entities as they are.
            shrinker.best.story.clone_from(&before.story);
            if !is_same {
                shrinker.best = before;
            }
            Ok(is_same)
        })
    }

    /// Offers `remove` all of `parts`, and then blocks of halving size. It returns whether they went.
    fn remove_parts<T>(
        &mut self,
        mut parts: Vec<T>,
        remove: impl Fn(&mut Self, &[T]) -> io::Result<bool>,
    ) -> io::Result<()> {
        let mut size = parts.len();
        while size > 0 {
            let mut end = parts.len();
            while end > 0 && self.spent < BUDGET {
                let start = end.saturating_sub(size);
                if remove(self, &parts[start..end])? {
                    parts.drain(start..end);
                }
                end = start;
            }
            size = if size == 1 {
                0
            } else {
                size.min(parts.len()).div_ceil(2)
            };
        }
        Ok(())
    }

    /// Allows each session only the steps that the violation needs, by bisection.
    fn cut_sessions(&mut self) -> io::Result<()> {
        for index in 0..self.best.plan.events.len() {
            let event = self.best.plan.events[index].clone();
            let Some((host, Directive::Session(mut session))) = Directive::of(&event.change) else {
                continue;
            };
            let mut untried = 0..session.steps;
            while !untried.is_empty() && self.spent < BUDGET {
                session.steps = untried.start.midpoint(untried.end);
                let mut plan = self.best.plan.clone();
                Directive::Session(session.clone()).add_to(&mut plan, event.at.as_micros(), host);
                plan.events.swap_remove(index);
                if self.keep_if_failing(&plan)? {
                    untried.end = session.steps;
                } else {
                    untried.start = session.steps + 1;
                }
            }
        }
        Ok(())
    }

    fn keep_if_failing(&mut self, plan: &Plan) -> io::Result<bool> {
        let outcome = self.test.run(plan)?;
        self.spent += outcome.verdict.events;
        self.spent +=
            past::lines(plan).map(|line| line.len() as u64).sum::<u64>() / BYTES_FOR_EVENT;
        let Some(found) = Counterexample::of(plan, &outcome) else {
            return Ok(false);
        };
        self.spent += match &*found.property {
            HANG => BUDGET / 10,
            CRASH => BUDGET / 30,
            _ => 0,
        };
        // Without the call that has ended its timers, a run may fail only for lack of time.
        let is_weaker = found.is_unfinished && !self.best.is_unfinished;
        let is_same = identity(&found) == identity(&self.best) && !is_weaker;
        if is_same {
            self.best = found;
        }
        Ok(is_same)
    }
}

/// Returns what must stay the same, so that shrinking does not slip to another bug: the property
/// and, for an exception, the place in the code with which its reason ends.
fn identity(found: &Counterexample) -> (&str, Option<&str>) {
    let place = found
        .reason
        .rsplit_once(" (")
        .filter(|(_, place)| found.property == NO_EXCEPTION && place.ends_with(')'));
    (&found.property, place.map(|(_, place)| place))
}

/// Returns the plan for one server that never fails, whose runs are the cheapest.
fn on_one_server(plan: &Plan) -> Plan {
    let mut simple = Plan {
        hosts: 1,
        events: Vec::new(),
        ..plan.clone()
    };
    simple.notes.remove(SHARDS.name);
    for event in &plan.events {
        if let Some((_, directive)) = Directive::of(&event.change)
            && !matches!(
                directive,
                Directive::Reshard { .. } | Directive::Disconnect(_)
            )
        {
            directive.add_to(&mut simple, event.at.as_micros(), Host(0));
        }
    }
    simple
}
