//! Replies that wait for the disk. They count towards a client's reply limit and the memory budget
//! like queued replies, and keep the client's connection open.

use super::Clients;
use crate::outbox::{self, Receiver};
use crate::outputs::Outputs;
use crate::volumes::Barrier;
use chatroom_machine::Conn;

impl Clients {
    /// Returns whether a reply to a client waits for the disk.
    pub(super) fn has_held(&self, conn: Conn) -> bool {
        self.get(conn).is_some_and(|client| client.held > 0)
    }

    /// Holds a reply until `barrier` is passed and all output that was held before is released.
    pub(crate) fn hold(&mut self, out: &mut Outputs, conn: Conn, barrier: Barrier, bytes: &[u8]) {
        if let Some(client) = self.get_mut(conn)
            && !bytes.is_empty()
        {
            client.held += outbox::cost(bytes);
            out.hold(barrier, Receiver::Client(conn), bytes);
            self.count_output(out, conn, 0, outbox::cost(bytes));
        }
    }

    /// Queues a reply that was held, unless its client is gone.
    pub(crate) fn release(&mut self, out: &mut Outputs, conn: Conn, bytes: &[u8]) {
        if let Some(client) = self.get_mut(conn) {
            client.held -= outbox::cost(bytes);
            self.budget.output -= outbox::cost(bytes);
            self.queue(out, conn, bytes);
        }
    }

    /// Queues a reply behind the client's held replies, because a client that pipelines would
    /// otherwise take it for the reply to an earlier request.
    pub(crate) fn queue_in_order(&mut self, out: &mut Outputs, conn: Conn, bytes: &[u8]) {
        if self.has_held(conn) {
            self.hold(out, conn, Barrier::default(), bytes);
        } else {
            self.queue(out, conn, bytes);
        }
    }
}
