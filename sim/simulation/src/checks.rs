//! The checkers that a user adds to a simulation, behind one trait.

use chatroom_core::{Node, NodeEvent, Protocol};
use chatroom_machine::Machine;
use chatroom_sim::linearizability::{Linearizability, Model};
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use chatroom_sim::sometimes::Sometimes;
use std::sync::Arc;

/// An observer with coverage counters.
pub(crate) trait Check<P: Protocol>: Observer<Node<P>> {
    fn coverage(&self) -> Sometimes;

    /// Makes the checks of safety that would otherwise wait for the end of the run.
    fn check_so_far(&mut self, _: &Context<'_, Node<P>>) -> Result<(), Violation> {
        Ok(())
    }

    /// Returns how many operations clients have requested, and how many have completed.
    fn operations(&self) -> (u64, u64) {
        (0, 0)
    }
}

impl<P: Protocol, M: Model> Check<P> for Linearizability<M> {
    fn coverage(&self) -> Sometimes {
        self.sometimes()
    }

    fn check_so_far(&mut self, context: &Context<'_, Node<P>>) -> Result<(), Violation> {
        self.observe(context, &Event::Over)
    }

    fn operations(&self) -> (u64, u64) {
        self.outcomes()
    }
}

/// An observer without coverage counters.
pub(crate) struct Observed<O>(pub(crate) O);

impl<M: Machine, O: Observer<M>> Observer<M> for Observed<O> {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        self.0.observe(context, event)
    }
}

impl<P: Protocol, O: Observer<Node<P>>> Check<P> for Observed<O> {
    fn coverage(&self) -> Sometimes {
        Sometimes::new()
    }
}

/// A property of the protocol's events, with its state.
pub(crate) struct EventCheck<S, F> {
    name: &'static str,
    state: S,
    check: Arc<F>,
}

impl<S: Default, F> EventCheck<S, F> {
    pub(crate) fn new(name: &'static str, check: Arc<F>) -> Self {
        let state = S::default();
        Self { name, state, check }
    }
}

impl<P: Protocol, S, F: Fn(&mut S, u32, &P::Event)> Observer<Node<P>> for EventCheck<S, F> {
    fn observe(
        &mut self,
        context: &Context<'_, Node<P>>,
        event: &Event<'_, NodeEvent<P::Event>>,
    ) -> Result<(), Violation> {
        if let Event::Emitted { who, event, .. } = event
            && let NodeEvent::Protocol(event) = event
        {
            let check = || (self.check)(&mut self.state, who.host.0.into(), event);
            return Violation::unless_panics(self.name, [context.step], check);
        }
        Ok(())
    }
}
