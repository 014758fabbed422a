//! A subject whose world and checker are trait objects.

use super::Subject;
use crate::disk::{DiskError, SimDisk};
use crate::engine::erased::{AnyEvent, AnyMachine, AnyWorld, typed};
use crate::engine::{Spawn, World};
use crate::generate::{Draft, Profile};
use crate::names::Host;
use crate::observer::{Context, Event, Observer, Violation};
use crate::plan::{Plan, PlanError};
use crate::sometimes::Sometimes;
use crate::trace::Record;
use chatroom_machine::{Conn, ListenerId, RemoteId, VolumeId};
use chatroom_storage::Disk;

/// Returns a subject that behaves like `subject`. The result's world and checker have the same
/// types for every `subject`, so a generic wrapper, such as the simulated production driver, is
/// compiled only once.
pub fn erased(subject: impl Subject + 'static) -> impl Subject {
    Erased(subject)
}

struct Erased<S>(S);

impl<S: Subject + 'static> Subject for Erased<S> {
    type World = ErasedWorld;
    type Judge = Box<dyn AnyChecker>;

    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_> {
        self.0.draft(seed, profile)
    }

    fn prepare(&self, plan: &Plan) -> Result<(Self::World, Self::Judge), PlanError> {
        let (world, checker) = self.0.prepare(plan)?;
        Ok((
            ErasedWorld(Box::new(world)),
            Box::new(Checker::<S>(checker)),
        ))
    }

    fn checks_trial_runs(&self) -> bool {
        self.0.checks_trial_runs()
    }

    fn default_profile(&self) -> Profile {
        self.0.default_profile()
    }

    fn options(&self) -> String {
        self.0.options()
    }

    fn advice(plan: &Plan) -> Vec<String> {
        S::advice(plan)
    }

    fn known_notes(&self) -> Option<&[&str]> {
        self.0.known_notes()
    }

    fn offers_quiet_start(&self) -> bool {
        self.0.offers_quiet_start()
    }

    fn sometimes(checker: Self::Judge) -> Sometimes {
        checker.sometimes()
    }

    fn log(record: &Record) -> Option<String> {
        S::log(record)
    }
}

struct ErasedWorld(Box<dyn AnyWorld>);

impl World for ErasedWorld {
    type Machine = AnyMachine;

    fn spawn(&self, args: &Spawn) -> AnyMachine {
        self.0.spawn(args)
    }

    fn spawn_on(&self, args: &Spawn, disk: &mut dyn FnMut() -> SimDisk) -> AnyMachine {
        self.0.spawn_on(args, disk)
    }

    fn route(&self, from: Host, to: RemoteId) -> Option<(Host, ListenerId)> {
        self.0.route(from, to)
    }

    fn describe(&self, message: &[u8]) -> Option<String> {
        self.0.describe(message)
    }

    fn describe_to(&self, message: &[u8], out: &mut dyn std::fmt::Write) -> bool {
        self.0.describe_to(message, out)
    }

    fn describe_record(&self, volume: VolumeId, record: &[u8]) -> Option<String> {
        self.0.describe_record(volume, record)
    }

    fn describe_state(&self, machine: &AnyMachine) -> Option<String> {
        self.0.describe_state(machine)
    }

    fn describe_settings(&self) -> Option<String> {
        self.0.describe_settings()
    }

    fn may_refuse(&self, reason: &str) -> bool {
        self.0.may_refuse(reason)
    }

    fn finished(&self, machine: &mut AnyMachine) -> Option<Conn> {
        self.0.finished(machine)
    }

    fn resets(&self, machine: &mut AnyMachine, conn: Conn) -> bool {
        self.0.resets(machine, conn)
    }

    fn disk(&self, host: Host, disk: SimDisk) -> Box<dyn Disk<Error = DiskError>> {
        self.0.disk(host, disk)
    }
}

trait AnyChecker {
    /// See [`Observer::observe`].
    fn check(
        &mut self,
        context: &Context<'_, AnyMachine>,
        event: &Event<'_, AnyEvent>,
    ) -> Result<(), Violation>;

    /// See [`Subject::sometimes`].
    fn sometimes(self: Box<Self>) -> Sometimes;
}

impl Observer<AnyMachine> for Box<dyn AnyChecker> {
    fn observe(
        &mut self,
        context: &Context<'_, AnyMachine>,
        event: &Event<'_, AnyEvent>,
    ) -> Result<(), Violation> {
        self.check(context, event)
    }
}

struct Checker<S: Subject>(S::Judge);

impl<S: Subject> AnyChecker for Checker<S> {
    fn check(
        &mut self,
        context: &Context<'_, AnyMachine>,
        event: &Event<'_, AnyEvent>,
    ) -> Result<(), Violation> {
        let machine = |host| typed(context.machine(host)?);
        let context = Context::with_machines(context.now, context.step, &machine);
        let event = event.map(AnyEvent::typed);
        self.0.observe(
            &context,
            &event.expect("the subject's world made the machine"),
        )
    }

    fn sometimes(self: Box<Self>) -> Sometimes {
        S::sometimes(self.0)
    }
}
