//! Keeps a connection's requests in order while the id of its session is verified.
//!
//! One bucket of an agent issues the ids of client sessions, and other shards can't tell whether an
//! id was ever issued. So a request with an id that is new to this server waits until the issuing
//! bucket has verified the id.

use super::RequestTracker;
use crate::reply::Reply;
use crate::request::Request;
use crate::state::issued_ids;
use chatroom_machine::Conn;
use core::ops::Range;

/// Pauses a client's input until all its requests in flight have been handled.
#[derive(Debug)]
pub(super) struct Barrier {
    /// The request to submit once the requests in flight have been handled.
    held: Option<Request<'static>>,
    /// The number of the request that verifies the session of `held`.
    verification: Option<u64>,
}

impl Barrier {
    /// Returns the range of issued session ids if `reply` ends a successful verification. If the
    /// verification has failed, the held request is dropped, and the error serves as its reply.
    pub(super) fn note_reply(&mut self, request: u64, reply: &Reply) -> Option<Range<u64>> {
        self.verification.take_if(|number| *number == request)?;
        if let Reply::Text(Some(text)) = reply
            && let Some(ids) = issued_ids(text)
        {
            return Some(ids);
        }
        self.held = None;
        None
    }
}

impl RequestTracker {
    /// Holds `request` back until its session's id is verified. `verification` is the number of the
    /// request that asks for that.
    pub(crate) fn await_verification(
        &mut self,
        conn: Conn,
        verification: u64,
        request: Request<'_>,
    ) {
        self.throttle(conn);
        self.client(conn).barrier = Some(Barrier {
            held: Some(request.into_owned()),
            verification: Some(verification),
        });
    }

    pub(crate) fn has_verified(&self, agent: u64, session: u64) -> bool {
        self.issued
            .get(&agent)
            .is_some_and(|ids| ids.contains(&session))
    }

    /// Removes the barrier of a client that is no longer throttled. Returns the request that was
    /// held back, if any.
    pub(crate) fn lift_barrier(&mut self, conn: Conn) -> Option<Request<'static>> {
        self.clients.get_mut(&conn)?.barrier.take()?.held
    }
}
