//! Releases the messages, replies and events that have waited for the disk.

use super::{AnyNode, Phase};
use crate::event::NodeEvent;
use crate::outbox::{Held, Receiver};
use crate::protocol::Receipt;
use chatroom_machine::Conn;

/// The link on which a server receives its own messages. No connection has this handle.
const OWN_LINK: Conn = Conn::new(u32::MAX, u32::MAX);

impl AnyNode<'_> {
    /// Releases the oldest held output, and returns true, if the records before it are durable.
    pub(super) fn release_next(&mut self) -> bool {
        if self.phase == Phase::Halted {
            return false;
        }
        let volumes = &self.volumes;
        let Some(Held {
            receiver, bytes, ..
        }) = self.out.outbox.pop_if(|barrier| volumes.is_past(barrier))
        else {
            return false;
        };
        match receiver {
            Receiver::Peer(peer, conn) => self.mesh.release(&mut self.out, peer, conn, &bytes),
            Receiver::Stream(peer) => self.mesh.send(&mut self.out, peer, &bytes),
            Receiver::All => self.mesh.broadcast(&mut self.out, &bytes),
            Receiver::Client(conn) => self.clients.release(&mut self.out, conn, &bytes),
            Receiver::Own => self.deliver_own(&bytes),
            Receiver::Log => {
                self.protocol.release_event();
                self.out.emit(NodeEvent::Protocol(()));
            }
        }
        // The protocol may have waited for a client's backpressure to end.
        self.needs_flush = true;
        true
    }

    fn deliver_own(&mut self, body: &[u8]) {
        let id = self.id;
        match self.with(|protocol, cx| protocol.message(cx, id, OWN_LINK, body)) {
            Ok(Receipt::Kept) => {}
            Ok(Receipt::Missed) => self.out.counters.missed += 1,
            Err(reason) => panic!(
                "server {id} rejected its own message \"{}\": {reason}",
                body[..body.len().min(100)].escape_ascii()
            ),
        }
    }
}
