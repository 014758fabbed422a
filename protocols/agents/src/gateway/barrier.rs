//! Requests that must be alone in flight on their connection, because they may take a detour to their bucket.

use super::Gateway;
use alloc::string::String;
use chatroom_machine::Conn;

/// Why a client is not read from until all its requests have been handled.
#[derive(Debug)]
pub(super) enum Barrier {
    /// This message comes next.
    Before(String),
    After,
}

impl Gateway {
    /// Keeps a client's later requests from overtaking a message. Returns whether the message may be submitted
    /// now. Otherwise [`lift_barrier`](Self::lift_barrier) returns it.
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

    /// Called when a client is no longer throttled. Returns the message that has waited.
    pub(crate) fn lift_barrier(&mut self, conn: Conn) -> Option<String> {
        match self.clients.get_mut(&conn)?.barrier.take()? {
            Barrier::Before(message) => Some(message),
            Barrier::After => None,
        }
    }
}
