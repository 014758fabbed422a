//! A node as one of the services of another: its links are channels on those of the other, which also
//! sends the heartbeats and detects failures.

use super::{Node, Phase};
use crate::counters::{NamedGauge, ProtocolGauge};
use crate::protocol::Protocol;
use crate::service_event::ServiceEvent;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{Instant, Machine, Mapped};
use core::any::Any;

/// A node with any protocol.
pub(crate) trait Hosted: Machine<Event = ServiceEvent> + Send {
    /// The first word of its messages.
    fn word(&self) -> &'static str;

    /// See [`Node::unready`].
    fn unready(&self) -> Option<String>;

    /// See [`Protocol::gauges`] and [`Protocol::named_gauges`].
    fn gauges(&self) -> Vec<ProtocolGauge>;
    fn named_gauges(&self) -> Vec<NamedGauge>;

    /// Handles that this server may have been taken for failed, if that matters to the protocol.
    fn handle_suspicion(&mut self, now: Instant);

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

    fn gauges(&self) -> Vec<ProtocolGauge> {
        self.machine().protocol().gauges()
    }

    fn named_gauges(&self) -> Vec<NamedGauge> {
        self.machine().protocol().named_gauges()
    }

    fn handle_suspicion(&mut self, now: Instant) {
        let node = self.machine_mut().erased_mut();
        node.set_now(now);
        if P::FAIL_STOP && node.phase == Phase::Running {
            node.fail();
            node.finish_call();
        }
    }

    fn node(&self) -> &dyn Any {
        self.machine()
    }
}
