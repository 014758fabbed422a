//! Runs a node as a service inside a host node. The service's links are channels multiplexed over
//! the host's links, and the host sends the heartbeats and detects failures.

use super::{Node, Phase};
use crate::counters::ProtocolMetrics;
use crate::protocol::Protocol;
use crate::service_event::ServiceEvent;
use crate::warning::Warning;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{Instant, Machine, Mapped};
use core::any::Any;

/// A hosted service: a node whose protocol type is erased.
pub(crate) trait Hosted: Machine<Event = ServiceEvent> + Send {
    /// Returns the first word of the protocol's messages.
    fn word(&self) -> &'static str;

    /// See [`Node::unready`].
    fn unready(&self) -> Option<String>;

    /// Returns a warning for each peer that the service has refused for its version.
    fn version_warnings(&self) -> Vec<Warning>;

    /// See [`Protocol::metrics`].
    fn metrics(&self) -> ProtocolMetrics;

    /// Tells the service that peers may consider this server failed. Only fail-stop protocols
    /// react.
    fn handle_suspicion(&mut self, now: Instant);

    /// Gives the service its share of the host's memory budget for clients, which `services` divide
    /// equally. The share is larger if one client could not otherwise reach its own limits.
    fn share_budget(&mut self, total: usize, services: usize);

    /// Returns the [`Node`].
    fn node(&self) -> &dyn Any;
}

impl<P: Protocol + 'static> Hosted for Mapped<Node<P>, ServiceEvent>
where
    Node<P>: Send,
    P::Event: Send + Sync,
{
    fn word(&self) -> &'static str {
        P::WORD
    }

    fn unready(&self) -> Option<String> {
        self.machine().unready()
    }

    fn version_warnings(&self) -> Vec<Warning> {
        self.machine().inner.mesh.version_warnings().collect()
    }

    fn metrics(&self) -> ProtocolMetrics {
        self.machine().protocol().metrics()
    }

    fn handle_suspicion(&mut self, now: Instant) {
        let node = self.machine_mut().erased_mut();
        node.set_now(now);
        if P::FAIL_STOP.is_some() && node.phase == Phase::Running {
            node.fail();
            node.finish_call();
        }
    }

    fn share_budget(&mut self, total: usize, services: usize) {
        let clients = &mut self.machine_mut().inner.clients;
        clients.set_budget(clients.budget_for_one().clamp(total / services, total));
    }

    fn node(&self) -> &dyn Any {
        self.machine()
    }
}
