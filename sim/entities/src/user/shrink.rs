//! Removes the calls and faults that a violation does not need, by delta debugging.
//!
//! Unlike the simulator's general shrinker, this one spends no runs on details that an application
//! can't see, and its budget counts work instead of time. So a seed always gives the same report.

use super::process::{CRASH, HANG};
use super::{ApplicationTest, Counterexample, Finding, deploy};
use crate::directive::Directive;
use crate::grid::{FAILURES, REPEATS, SHARDS, SLOW};
use chatroom_sim::names::Host;
use chatroom_sim::plan::Plan;
use std::io;

/// How many events all runs for one violation may simulate.
const BUDGET: u64 = 500_000;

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
        loop {
            let before = self.best.plan.clone();
            self.remove_events()?;
            self.cut_sessions()?;
            for simplify in [on_one_server, deploy::without_overlaps] {
                let simple = simplify(&self.best.plan);
                if simple != self.best.plan {
                    self.keep_if_failing(&simple)?;
                }
            }
            if self.best.plan == before {
                return Ok(());
            }
        }
    }

    /// Removes blocks of halving size, the last ones first.
    fn remove_events(&mut self) -> io::Result<()> {
        let mut size = self.best.plan.events.len();
        while size > 1 {
            size = size.div_ceil(2);
            let mut end = self.best.plan.events.len();
            while end > 0 && self.spent < BUDGET {
                let (mut plan, start) = (self.best.plan.clone(), end.saturating_sub(size));
                plan.events.drain(start..end);
                self.keep_if_failing(&plan)?;
                end = start;
            }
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
        let Some(found) = Counterexample::of(plan, &outcome) else {
            return Ok(false);
        };
        self.spent += match &*found.property {
            HANG => BUDGET / 10,
            CRASH => BUDGET / 30,
            _ => 0,
        };
        let is_same = found.property == self.best.property;
        if is_same {
            self.best = found;
        }
        Ok(is_same)
    }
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
