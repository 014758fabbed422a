//! Keeps a connection's requests in order while a store migrates its keys.
//!
//! A request may then be forwarded from its key's old bucket to the new one, and others could
//! overtake it. So such a request must be the only one in flight on its connection.

use super::Gateway;
use alloc::string::String;
use chatroom_machine::Conn;

/// Pauses a client's input until all its requests in flight have been handled.
#[derive(Debug)]
pub(super) enum Barrier {
    /// This request is held back, and is submitted once the earlier ones have been handled.
    Before(String),
    /// The request is in flight, and later ones wait for it.
    After,
}

impl Gateway {
    /// Keeps a client's later requests from overtaking a message. Returns whether the message may
    /// be submitted now. Otherwise [`lift_barrier`](Self::lift_barrier) returns it.
    pub(crate) fn set_barrier(&mut self, conn: Conn, message: &str) -> bool {
        self.throttle(conn);
        let client = self.client(conn);
        let must_wait = client.pipeline.has_in_flight();
        client.barrier = Some(if must_wait {
            Barrier::Before(message.into())
        } else {
            Barrier::After
        });
        !must_wait
    }

    /// Removes the barrier of a client that is no longer throttled. Returns the request that was
    /// held back, if any.
    pub(crate) fn lift_barrier(&mut self, conn: Conn) -> Option<String> {
        match self.clients.get_mut(&conn)?.barrier.take()? {
            Barrier::Before(message) => Some(message),
            Barrier::After => None,
        }
    }
}
