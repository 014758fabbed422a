//! Records a run for people to read, up to the end of the step in which a property is violated.

use super::{Subject, prepare};
use crate::engine::{Engine, World, panics};
use crate::names::Host;
use crate::observer::{Context, Event, Observer, Violation};
use crate::plan::{Plan, PlanError};
use crate::trace::Recorder;
use chatroom_machine::Machine;

/// Keeps a checker's violation from the engine, which would stop at the handler's first output.
struct Patient<J> {
    checker: J,
    /// With the step at which the checker found it.
    violation: Option<(u64, Violation)>,
}

impl<M: Machine, J: Observer<M>> Observer<M> for Patient<J> {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        if self.violation.is_none() {
            let found = self.checker.observe(context, event).err();
            self.violation = found.map(|violation| (context.step, violation));
        }
        Ok(())
    }
}

/// Adds the world's own words to a recording.
struct Reporter<'a, W> {
    recorder: Recorder,
    world: &'a W,
    hosts: u16,
}

impl<W: World> Observer<W::Machine> for Reporter<'_, W> {
    fn observe(
        &mut self,
        context: &Context<'_, W::Machine>,
        event: &Event<'_, <W::Machine as Machine>::Event>,
    ) -> Result<(), Violation> {
        for host in (0..self.hosts).map(Host) {
            // A state may be too broken to describe.
            let describe = || self.world.describe_state(context.machine(host)?);
            if let Ok(Some(state)) = panics::catch(describe) {
                self.recorder.note_state(host, &state);
            }
        }
        let describe = |volume, record: &[u8]| self.world.describe_record(volume, record);
        self.recorder.add(context, event, &describe);
        Ok(())
    }
}

pub(super) fn record(
    subject: &impl Subject,
    plan: &Plan,
    recorder: Recorder,
) -> Result<(Recorder, Option<Violation>), PlanError> {
    let (world, checker) = prepare(subject, plan)?;
    let violation = None;
    let reporter = Reporter {
        recorder,
        world: &world,
        hosts: plan.hosts,
    };
    let observer = (reporter, Patient { checker, violation });
    let engine = Engine::new(&world, plan, observer);
    let mut engine = engine.without_hash().in_detail();
    engine.detect_floods();
    let mut dropped = Vec::new();
    let mut is_running = true;
    while is_running {
        is_running = engine.step() && engine.observer().1.violation.is_none();
        for message in engine.take_dropped() {
            let recorder = &mut engine.observer().0.recorder;
            if recorder.covers(message.steps, message.bytes.len()) {
                dropped.push(message);
            } else {
                recorder.skipped += 1;
            }
        }
    }
    let panic = engine.violation().cloned();
    let (Reporter { mut recorder, .. }, patient) = engine.finish().observer;
    let describe = |message: &[u8]| world.describe(message);
    recorder.name_messages(&describe);
    recorder.add_dropped(dropped, &describe);
    recorder.settings = world.describe_settings();
    // The events that follow a panic may violate another property.
    let is_first = |(step, _): &(u64, _)| {
        let last_step = panic.as_ref().map(|panic| panic.events.last());
        last_step.is_none_or(|last| Some(step) <= last)
    };
    let found = patient.violation.filter(is_first);
    Ok((recorder, found.map(|(_, violation)| violation).or(panic)))
}
