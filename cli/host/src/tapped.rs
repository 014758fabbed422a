//! Lets a callback observe a protocol's events before clients or peers can see their effects.

use crate::server::NodeWrapper;
use chatroom_core::{Node, NodeEvent, Protocol};
use chatroom_machine::{Action, Conn, Machine, forward};
use std::collections::VecDeque;

type Tap<E> = Box<dyn FnMut(&E) + Send>;

/// A node that passes each event of its protocol to `tap`, and defers all sends until no event is
/// pending.
pub(crate) struct Tapped<P: Protocol> {
    node: Node<P>,
    tap: Tap<P::Event>,
    /// The connections whose sends are deferred. Bounded by the node's number of connections.
    sends: VecDeque<Conn>,
}

impl<P: Protocol> Tapped<P> {
    pub(crate) fn new(node: Node<P>, tap: Tap<P::Event>) -> Self {
        let sends = VecDeque::new();
        Self { node, tap, sends }
    }
}

impl<P: Protocol> Machine for Tapped<P> {
    type Event = NodeEvent<P::Event>;

    forward!(self, self.node => volumes, handle_recovered, handle_recovery_done, refusal,
        handle_start, handle_accepted, handle_accept_failed, handle_dialled, handle_rights,
        handle_bytes, handle_sent, handle_disconnected, handle_stored, handle_remotes,
        handle_free_space, take_abandoned,
        handle_timeout, handle_shutdown, pending, unsaved, poll_timeout, suspects, input_room,
        client_listener, urgent_input, check_invariants);

    fn poll(&mut self) -> Option<Action<Self::Event>> {
        while let Some(action) = self.node.poll() {
            if let Action::Send(conn) = action {
                self.sends.push_back(conn);
                continue;
            }
            if let Action::Event(NodeEvent::Protocol(event)) = &action {
                (self.tap)(event);
            } else if let Action::Close(closed) = action {
                self.sends.retain(|conn| *conn != closed);
            }
            return Some(action);
        }
        self.sends.pop_front().map(Action::Send)
    }
}

impl<P: Protocol> NodeWrapper for Tapped<P>
where
    Self: Send,
{
    type Protocol = P;

    fn node(&self) -> &Node<P> {
        &self.node
    }
}
