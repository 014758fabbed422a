//! Makes a plan a deploy, and tells the deploy's faults from those that the old version already has.
//!
//! With `--old`, nine seeds in ten have a deploy at a random moment, with an overlap of nothing, up
//! to 1.5 s, or a minute. During the overlap the versions take turns at each call's runs. After a
//! violation, the same plan runs with the old code and its own invariants throughout. If that
//! *control* fails in the same way, the deploy is not to blame, and the plan is checked with the new
//! code alone.

use super::warning::Name;
use super::worker::{INVARIANT, NO_EXCEPTION, NO_NETWORK, SERVABLE};
use super::{ApplicationTest, Counterexample};
use crate::directive::Directive;
use crate::generate::moment;
use crate::rollout::{Code, Rollout};
use crate::{MS, SECOND};
use chatroom_sim::names::Host;
use chatroom_sim::plan::Plan;
use chatroom_sim::random::Choice;
use std::io;

/// Adds a deploy, and perhaps its rollback and a second try. While the old version is in charge,
/// its own `calls` replace the plan's. Both come from one seed, so they tend to continue each other.
pub(super) fn add_rollouts(plan: &mut Plan, rolls_back: bool, calls: &[Directive]) {
    let choice = Choice::seed(plan.seed).on("rollouts");
    let count = match choice.on("count").below(10) {
        // The new version must also be right by itself.
        0 => return,
        4.. if rolls_back => 2 + u64::from(choice.on("again").chance(400)),
        _ => 1,
    };
    let mut times: Vec<_> = (0..count)
        .map(|index| moment(plan, choice.at(index)))
        .collect();
    times.sort_unstable();
    // From when on the clients have each version.
    let mut clients = vec![(0, Code::Old)];
    for (at, target) in times.into_iter().zip([Code::New, Code::Old, Code::New]) {
        let choice = choice.at(at);
        let overlap = match choice.on("overlap").below(3) {
            0 => 0,
            1 => choice.between(1, 1_500) * MS,
            _ => 60 * SECOND,
        };
        Directive::Rollout { target, overlap }.add_to(plan, at, Host(0));
        let lag = choice.on("clients").below(overlap.min(SECOND) + 1);
        clients.push((at + lag, target));
    }
    // A wait goes with the call after it.
    let mut calls = calls.split_inclusive(|call| !matches!(call, Directive::Pass(_)));
    for event in std::mem::take(&mut plan.events) {
        let at = event.at.as_micros();
        if let Some((host, Directive::Call(_) | Directive::Session(_))) =
            Directive::of(&event.change)
        {
            let old = calls.next();
            let mut begun = clients.iter().filter(|(from, _)| *from <= at);
            if begun
                .next_back()
                .is_some_and(|(_, code)| *code == Code::Old)
            {
                for call in old.unwrap_or_default() {
                    call.add_to(plan, at, host);
                }
                continue;
            }
        }
        plan.events.push(event);
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Returns the plan in which only the new version runs.
pub(super) fn without_rollouts(mut plan: Plan) -> Plan {
    plan.events.retain(|event| {
        Directive::of(&event.change).is_none_or(|(_, directive)| directive.rollout().is_none())
    });
    plan
}

/// Returns the plan in which each version replaces the other at once. Where they have overlapped,
/// that is at `earliest` or later.
pub(super) fn without_overlaps(plan: &Plan, earliest: u64) -> Plan {
    let mut simple = Plan {
        events: Vec::new(),
        ..plan.clone()
    };
    for event in &plan.events {
        match Directive::of(&event.change) {
            Some((host, Directive::Rollout { target, overlap })) if overlap > 0 => {
                let at_once = Directive::Rollout { target, overlap: 0 };
                at_once.add_to(&mut simple, event.at.as_micros().max(earliest), host);
            }
            Some(_) | None => simple.events.push(event.clone()),
        }
    }
    simple
}

impl ApplicationTest {
    /// Returns whether the old version fails in that way without the deploy, and then warns.
    pub(super) fn is_old_fault(&mut self, found: &Counterexample) -> io::Result<bool> {
        let Counterexample { plan, property, .. } = found;
        if !Rollout::new(plan).has_old || [SERVABLE, NO_NETWORK].contains(&&**property) {
            return Ok(false);
        }
        let Some(violation) = self.run(plan)?.verdict.violation else {
            return Ok(false);
        };
        let own = if self.worker.is_before_deploy() {
            Some(property.clone())
        } else {
            let last_failure = self.worker.run.failures.pop();
            let control = self.run_as(plan, true)?;
            if property == NO_EXCEPTION {
                let failures = &self.worker.run.failures;
                let is_repeated = last_failure.is_some_and(|failure| failures.contains(&failure));
                is_repeated.then(|| property.clone())
            } else {
                // One fault may break several invariants, and the first ends the run.
                let own = control.verdict.violation.as_ref().map(|own| own.property);
                let is_alike = own == Some(violation.property);
                let own = Counterexample::of(plan, &control).filter(|_| is_alike);
                own.map(|own| own.property)
                    .filter(|own| violation.property != INVARIANT || own != NO_EXCEPTION)
            }
        };
        // An exception has a warning for its handler, which can be accepted more narrowly.
        if let Some(own) = own.as_ref().filter(|own| *own != NO_EXCEPTION) {
            let text = format!(
                "the old code violates {own} by itself, so the runs in which it does say nothing of the deploy"
            );
            self.worker.warn(Name::OldCodeFails, own, text);
        }
        Ok(own.is_some())
    }
}
