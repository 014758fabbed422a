//! Tracks a client's outstanding requests, decides which to send next, and interprets replies.
//!
//! A *session* lets servers deduplicate retries: a write carries the session's id and a sequence
//! number. The servers remember only the last reply of a session. So each write in flight has its
//! own session, which a later write reuses.

use crate::connection::{Connection, Service, accept};
use crate::words::Words;
use crate::{Error, ErrorCode};
use std::collections::BTreeMap;
use std::sync::{Arc, Condvar};

/// The maximum number of requests in flight. Further ones wait.
const MAX_IN_FLIGHT: usize = 128;
/// The maximum total size of the requests in flight behind the oldest one, in bytes.
const MAX_BYTES: usize = 1 << 20;
/// The maximum total size of the requests in flight behind one whose reply may be long, in bytes.
/// These requests must fit into the sockets' buffers, because a server stops reading from a client
/// that does not read its replies.
const MAX_BYTES_BEHIND_READ: usize = 64 << 10;

pub(crate) type Outcome = Result<Vec<u8>, Error>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Sends nothing. The outcome is the server's address.
    Connect,
    /// May be executed several times.
    Read,
    /// Is retried in a session, or treated as `Unrepeatable` if the server opens none.
    Write,
    /// Is never retried. It is sent with no other request in flight, because it may get no reply.
    Unrepeatable,
}

/// What a server's reply will answer, with the id of the request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Expected {
    Session(u64),
    Reply(u64),
}

#[derive(Clone, Copy, Debug)]
struct Session {
    id: u64,
    /// The sequence number of the session's current or next write.
    number: u64,
}

#[derive(Debug)]
struct Request {
    kind: Kind,
    command: Vec<u8>,
    session: Option<Session>,
    in_flight: Option<Expected>,
    /// Whether an earlier attempt may have taken effect.
    is_in_doubt: bool,
    caller: Arc<Condvar>,
}

impl Request {
    fn may_have_effect(&self) -> bool {
        let is_sent = matches!(self.in_flight, Some(Expected::Reply(_)));
        self.kind != Kind::Read && (self.is_in_doubt || is_sent)
    }
}

/// The pending requests and their uncollected outcomes. Calls block, so there is at most one
/// request or outcome for each thread.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// By id, which is the order of arrival.
    pending: BTreeMap<u64, Request>,
    outcomes: BTreeMap<u64, Outcome>,
    last_id: u64,
    idle_sessions: Vec<Session>,
}

impl Requests {
    /// Returns the request's id. `caller` is notified of its outcome.
    pub(crate) fn push(&mut self, kind: Kind, command: Vec<u8>, caller: Arc<Condvar>) -> u64 {
        self.last_id += 1;
        let request = Request {
            kind,
            command,
            session: None,
            in_flight: None,
            is_in_doubt: false,
            caller,
        };
        self.pending.insert(self.last_id, request);
        self.last_id
    }

    pub(crate) fn oldest(&self) -> Option<u64> {
        self.pending.keys().next().copied()
    }

    pub(crate) fn wake_oldest(&self) {
        if let Some(request) = self.pending.values().next() {
            request.caller.notify_one();
        }
    }

    pub(crate) fn take_outcome(&mut self, id: u64) -> Option<Outcome> {
        self.outcomes.remove(&id)
    }

    pub(crate) fn finish(&mut self, id: u64, outcome: Outcome) {
        let Some(request) = self.pending.remove(&id) else {
            return;
        };
        if let Some(mut session) = request.session {
            session.number += 1;
            self.idle_sessions.push(session);
        }
        self.outcomes.insert(id, outcome);
        request.caller.notify_one();
    }

    /// Fails a request with `error`. If any attempt may have taken effect, the error is changed to
    /// say that the outcome is unknown.
    pub(crate) fn give_up(&mut self, id: u64, mut error: Error) {
        if self.pending.get(&id).is_some_and(Request::may_have_effect) {
            error = error.in_doubt();
        }
        self.finish(id, Err(error));
    }

    /// Returns whether a request is pending, and may be sent again.
    pub(crate) fn can_retry(&self, id: u64) -> bool {
        let request = self.pending.get(&id);
        request.is_some_and(|request| request.session.is_some() || !request.may_have_effect())
    }

    /// Returns the bytes to send now, and records in the connection which replies they will get.
    /// Fails if the oldest request may have taken effect, and this server opens no session.
    pub(crate) fn encode(&mut self, connection: &mut Connection) -> Result<Vec<u8>, Error> {
        if connection.expected.is_empty() {
            // Whatever is marked as in flight was sent on an earlier connection.
            for request in self.pending.values_mut().take(MAX_IN_FLIGHT) {
                request.is_in_doubt = request.may_have_effect();
                request.in_flight = None;
            }
        }
        let Connection {
            service,
            expected,
            has_sessions,
            ..
        } = connection;
        let is_agent = matches!(service, Service::Agent(_));
        let (open, once) = if is_agent {
            ("@grid session", "@grid once ")
        } else {
            ("session", "@")
        };
        let mut out = Vec::new();
        let mut room = MAX_BYTES;
        let mut awaits_session = false;
        for (index, (&id, request)) in self.pending.iter_mut().take(MAX_IN_FLIGHT).enumerate() {
            let size = if index == 0 { 0 } else { request.command.len() };
            if size > room || expected.len() >= MAX_IN_FLIGHT {
                break;
            }
            room -= size;
            if is_agent || request.kind == Kind::Read {
                room = room.min(MAX_BYTES_BEHIND_READ);
            }
            if request.kind == Kind::Unrepeatable || !*has_sessions {
                if index == 0 && expected.is_empty() {
                    if request.is_in_doubt {
                        let message = "the server opens no session, in which a retry would be safe";
                        return Err(Error::new(ErrorCode::Unavailable, message));
                    }
                    self.idle_sessions.extend(request.session.take());
                    service.encode(&mut out, "", &request.command);
                    request.in_flight = Some(Expected::Reply(id));
                    expected.extend(request.in_flight);
                }
                break;
            }
            let mut lacks_session = request.kind == Kind::Write && request.session.is_none();
            if request.in_flight.is_none() && request.kind != Kind::Connect {
                if lacks_session {
                    request.session = self.idle_sessions.pop();
                    lacks_session = request.session.is_none();
                }
                if lacks_session {
                    service.encode(&mut out, open, b"");
                    request.in_flight = Some(Expected::Session(id));
                } else if !awaits_session {
                    let head = request
                        .session
                        .map(|Session { id, number }| format!("{once}{id} {number} "));
                    service.encode(&mut out, &head.unwrap_or_default(), &request.command);
                    request.in_flight = Some(Expected::Reply(id));
                }
                expected.extend(request.in_flight);
            }
            // No request overtakes one that waits for its session.
            awaits_session |= lacks_session;
        }
        Ok(out)
    }

    /// Handles the connection's next reply. Fails if another server should be tried.
    pub(crate) fn receive(
        &mut self,
        connection: &mut Connection,
        reply: Vec<u8>,
    ) -> Result<(), Error> {
        let expected = connection.expected.pop_front();
        let Some(Expected::Session(id) | Expected::Reply(id)) = expected else {
            return Ok(());
        };
        // The caller may have given up.
        let Some(request) = self.pending.get_mut(&id) else {
            return Ok(());
        };
        request.in_flight = None;
        let opens_session = matches!(expected, Some(Expected::Session(_)));
        match accept(reply) {
            Err(error) if error.is_transient() => {
                // An agent may itself reply `unavailable`, so only a session makes a retry safe.
                let is_unsafe = error.code == ErrorCode::Uncertain || request.session.is_none();
                request.is_in_doubt |= is_unsafe && !opens_session;
                return Err(error);
            }
            reply if opens_session => {
                match reply.and_then(|reply| Words::parse(&reply, |words| words.named("session"))) {
                    Ok(id) => request.session = Some(Session { id, number: 1 }),
                    Err(_) if !connection.service.is_framed() => connection.has_sessions = false,
                    Err(error) => self.finish(id, Err(error)),
                }
            }
            Err(error) if request.session.is_some() && error.is_session_lost() => {
                // The idle ones were used even less recently.
                self.idle_sessions.clear();
                request.session = None;
                if request.is_in_doubt {
                    self.give_up(id, error);
                }
            }
            Err(error) if error.depends_on_server() => self.give_up(id, error),
            outcome => self.finish(id, outcome),
        }
        Ok(())
    }
}
