//! Type-erased worlds, machines and observers, so that the engine is compiled once for all
//! protocols and checkers.

use super::{Spawn, World};
use crate::disk::{DiskError, SimDisk};
use crate::names::Host;
use crate::observer::{Context, Event, Observer, Violation};
use chatroom_machine::{
    Checked, Conn, Event as MachineEvent, Instant, Level, LinkNews, ListenerId, Machine, Mapped,
    RemoteId, VolumeId,
};
use chatroom_storage::Disk;
use std::any::Any;
use std::cell::RefCell;
use std::fmt;
use std::marker::PhantomData;
use std::rc::Rc;

/// An event of any machine.
pub(crate) struct AnyEvent(Box<dyn DynEvent>);

trait DynEvent: MachineEvent + Any {}

impl<E: MachineEvent + Any> DynEvent for E {}

impl AnyEvent {
    /// Returns the inner event, or `None` if it has another type.
    pub(crate) fn typed<E: Any>(&self) -> Option<&E> {
        let event: &dyn Any = &*self.0;
        event.downcast_ref()
    }
}

impl fmt::Debug for AnyEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl fmt::Display for AnyEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl MachineEvent for AnyEvent {
    fn level(&self) -> Level {
        self.0.level()
    }

    fn kind(&self) -> (&'static str, Option<u32>) {
        self.0.kind()
    }

    fn link_news(&self) -> Option<LinkNews> {
        self.0.link_news()
    }
}

pub(crate) type AnyMachine = Box<dyn Erased>;

pub(crate) trait Erased: Machine<Event = AnyEvent> + Any {}

impl<M: Machine + 'static> Erased for Mapped<M, AnyEvent> {}

fn erase(machine: impl Machine + 'static) -> AnyMachine {
    Box::new(Mapped::new(machine, |event| AnyEvent(Box::new(event))))
}

/// Returns the inner machine, or `None` if it has another type.
pub(crate) fn typed<M: Machine + 'static>(machine: &AnyMachine) -> Option<&M> {
    let machine: &dyn Any = &**machine;
    machine.downcast_ref().map(Mapped::<M, AnyEvent>::machine)
}

fn typed_mut<M: Machine + 'static>(machine: &mut AnyMachine) -> Option<&mut M> {
    let machine: &mut dyn Any = &mut **machine;
    machine
        .downcast_mut()
        .map(Mapped::<M, AnyEvent>::machine_mut)
}

/// A type-erased [`World`]. Each method calls the one of the same name.
pub(crate) trait AnyWorld {
    fn spawn(&self, args: &Spawn) -> AnyMachine;
    fn spawn_on(&self, args: &Spawn, disk: &mut dyn FnMut() -> SimDisk) -> AnyMachine;
    fn route(&self, from: Host, to: RemoteId) -> Option<(Host, ListenerId)>;
    fn describe(&self, message: &[u8]) -> Option<String>;
    fn describe_to(&self, message: &[u8], out: &mut dyn fmt::Write) -> bool;
    fn describe_record(&self, volume: VolumeId, record: &[u8]) -> Option<String>;
    fn describe_state(&self, machine: &AnyMachine) -> Option<String>;
    fn describe_settings(&self) -> Option<String>;
    fn may_refuse(&self, reason: &str) -> bool;
    fn finished(&self, machine: &mut AnyMachine) -> Option<Conn>;
    fn resets(&self, machine: &mut AnyMachine, conn: Conn) -> bool;
    fn disk(&self, host: Host, disk: SimDisk) -> Box<dyn Disk<Error = DiskError>>;
}

impl<W: World> AnyWorld for W {
    fn spawn(&self, args: &Spawn) -> AnyMachine {
        erase(World::spawn(self, args))
    }

    fn spawn_on(&self, args: &Spawn, disk: &mut dyn FnMut() -> SimDisk) -> AnyMachine {
        erase(World::spawn_on(self, args, disk))
    }

    fn route(&self, from: Host, to: RemoteId) -> Option<(Host, ListenerId)> {
        World::route(self, from, to)
    }

    fn describe(&self, message: &[u8]) -> Option<String> {
        World::describe(self, message)
    }

    fn describe_to(&self, message: &[u8], out: &mut dyn fmt::Write) -> bool {
        World::describe_to(self, message, out)
    }

    fn describe_record(&self, volume: VolumeId, record: &[u8]) -> Option<String> {
        World::describe_record(self, volume, record)
    }

    fn describe_state(&self, machine: &AnyMachine) -> Option<String> {
        World::describe_state(self, typed(machine)?)
    }

    fn describe_settings(&self) -> Option<String> {
        World::describe_settings(self)
    }

    fn may_refuse(&self, reason: &str) -> bool {
        World::may_refuse(self, reason)
    }

    fn finished(&self, machine: &mut AnyMachine) -> Option<Conn> {
        World::finished(self, typed_mut(machine)?)
    }

    fn resets(&self, machine: &mut AnyMachine, conn: Conn) -> bool {
        typed_mut(machine).is_some_and(|machine| World::resets(self, machine, conn))
    }

    fn disk(&self, host: Host, disk: SimDisk) -> Box<dyn Disk<Error = DiskError>> {
        World::disk(self, host, disk)
    }
}

/// A type-erased [`Observer`].
pub(super) trait AnyObserver {
    fn observe(
        &mut self,
        now: Instant,
        step: u64,
        machines: &[Option<Checked<AnyMachine>>],
        event: &Event<'_, AnyEvent>,
    ) -> Result<(), Violation>;
}

/// An observer of machines of type `M`, shared with its owner, who may borrow it between two
/// events.
pub(super) struct Shared<M, O>(Rc<RefCell<O>>, PhantomData<fn() -> M>);

impl<M, O> Shared<M, O> {
    pub(super) fn new(observer: &Rc<RefCell<O>>) -> Self {
        Self(Rc::clone(observer), PhantomData)
    }
}

impl<M: Machine + 'static, O: Observer<M>> AnyObserver for Shared<M, O> {
    fn observe(
        &mut self,
        now: Instant,
        step: u64,
        machines: &[Option<Checked<AnyMachine>>],
        event: &Event<'_, AnyEvent>,
    ) -> Result<(), Violation> {
        let machine = |host: Host| typed(machines.get(host.index())?.as_ref()?.machine());
        let context = Context::with_machines(now, step, &machine);
        let event = event.map(AnyEvent::typed);
        match event {
            Some(event) => self.0.borrow_mut().observe(&context, &event),
            // All machines of a world have the same type.
            None => Ok(()),
        }
    }
}
