//! Passes the requests of clients to the protocol, and applies backpressure to the clients.

use super::erased::{Input, Request, Unhandled};
use super::{AnyNode, MAX_MESSAGE_LIMIT, Phase};
use crate::config::Limits;
use crate::error_code::ErrorCode;
use crate::event::CloseReason;
use crate::foreign::{self, HTTP_PREFIX};
use crate::frame::{NoFrame, TooLong, trimmed};
use crate::timers::Timer;
use alloc::format;
use alloc::string::String;
use chatroom_machine::{Conn, Duration, Rights, Role};

impl AnyNode<'_> {
    /// Returns whether a client's next command must wait, because its reply queue is full or the
    /// protocol throttles it.
    fn must_wait(&self, conn: Conn) -> bool {
        self.clients.backpressured(conn) || self.features.flushes && self.clients.is_throttled(conn)
    }

    /// Handles a client's input until the client is backpressured or has to wait for a connection
    /// slot.
    pub(super) fn read_client(&mut self, conn: Conn, mut bytes: &[u8]) {
        let Some(client) = self.clients.get_mut(conn) else {
            return;
        };
        // The first byte decides whether the client uses frames.
        let framed = match (client.framed, bytes.first()) {
            (Some(framed), _) => framed,
            (None, None) => return,
            (None, Some(_)) if foreign::is_tls(bytes) => {
                let out = &mut self.out;
                return self.clients.end(out, conn, CloseReason::Tls, false);
            }
            (None, Some(first)) => {
                self.features.frames && first.is_ascii_digit() && self.protocol.begins_frames(bytes)
            }
        };
        if framed && client.framed.is_none() {
            client
                .framer
                .extend(self.protocol.longest_frame(&self.limits));
        }
        client.framed = Some(framed);
        let rights = client.rights;
        let mut framer = core::mem::take(&mut client.framer);
        let mut skipping = client.skipping;
        let (broadcasts, cost) = (self.out.counters.broadcasts, self.volumes.cost());
        self.limits.text = self.mesh.max_client_message;
        // One check of the whole input is several times faster than one for each line.
        let text = if framed {
            ""
        } else {
            str::from_utf8(bytes).unwrap_or_default()
        };
        loop {
            if skipping {
                skipping = if framed {
                    !framer.skip_frame(&mut bytes)
                } else {
                    !framer.skip(&mut bytes)
                };
                if skipping {
                    break;
                }
            }
            if self.must_wait(conn) && !bytes.is_empty() {
                if let Some(client) = self.clients.get_mut(conn) {
                    client.unprocessed = bytes.to_vec();
                }
                break;
            }
            let next = if framed {
                framer.next_frame(&mut bytes)
            } else {
                framer
                    .next(&mut bytes)
                    .map_err(|TooLong| NoFrame::TooLong(0))
            };
            let input = match next {
                Ok(Some(input)) => input,
                Ok(None) => break,
                Err(NoFrame::TooLong(length)) => {
                    if !framed && foreign::is_http_request(&framer.begin(bytes, HTTP_PREFIX)) {
                        let out = &mut self.out;
                        return self.clients.end(out, conn, CloseReason::Http, false);
                    }
                    let most = self.clients.longest();
                    let reason = if framed {
                        let most = most.max(self.protocol.longest_frame(&self.limits));
                        format!("a frame of {length} bytes: expected at most {most}")
                    } else {
                        format!("a line longer than {most} bytes")
                    };
                    self.refuse(conn, ErrorCode::TooLong, &reason);
                    skipping = true;
                    continue;
                }
                Err(NoFrame::NoLength) => {
                    let why = "invalid frame: expected LENGTH-BYTES, as in 6-status";
                    let (reason, code) = (CloseReason::Malformed, ErrorCode::Invalid);
                    let out = &mut self.out;
                    self.clients.dismiss(out, conn, reason, code, why);
                    break;
                }
            };
            let request = if framed {
                Input::Frame(input)
            } else {
                line(trimmed(input), text)
            };
            if !self.handle_request(conn, request, rights) {
                let unprocessed = if framed {
                    [format!("{}-", input.len()).as_bytes(), input, bytes].concat()
                } else {
                    [input, b"\n", bytes].concat()
                };
                framer.done();
                if let Some(client) = self.clients.get_mut(conn)
                    && client.waits_for_slot()
                {
                    client.unprocessed = unprocessed;
                }
                break;
            }
            framer.done();
            let gone = self.clients.at(conn.slot()).is_none();
            if gone || self.phase == Phase::Halted {
                return;
            }
        }
        let added_output = self.out.counters.broadcasts != broadcasts || self.volumes.cost() > cost;
        let congested = self.protocol.is_full()
            || added_output
                && (self.has_storage_backlog() || self.mesh.congested_until().is_some());
        let backpressured = self.must_wait(conn);
        if let Some(client) = self.clients.get_mut(conn) {
            client.framer = framer;
            client.skipping = skipping;
            client.blocked |= congested;
            if congested || backpressured {
                self.clients.pause(&mut self.out, conn);
            }
        }
    }

    /// Handles one line or frame of a client. Returns false if the client must get a connection
    /// slot first.
    fn handle_request(&mut self, conn: Conn, input: Input<'_>, rights: Option<Rights>) -> bool {
        if input.bytes() == b"status" {
            if let Some(reason) =
                rights.and_then(|rights| rights.refusal(Role::Read, input.bytes()))
            {
                self.refuse(conn, ErrorCode::Forbidden, &reason);
                return true;
            }
            if !self.clients.request_slot(&mut self.out, conn) {
                return false;
            }
            self.with(|protocol, cx| protocol.status(cx, conn));
            return true;
        }
        let request = Request {
            client: conn,
            input,
            rights,
        };
        let (protocol, layers) = self.split();
        match protocol.request(layers, request) {
            Ok(()) => {
                self.after_protocol();
                self.dispatch();
            }
            Err(Unhandled::NoConnectionSlot) => return false,
            Err(Unhandled::Forbidden(reason)) => self.refuse(conn, ErrorCode::Forbidden, &reason),
            Err(Unhandled::Invalid(_)) if foreign::is_http_request(input.bytes()) => {
                self.clients
                    .end(&mut self.out, conn, CloseReason::Http, false);
            }
            Err(Unhandled::Invalid(_)) if input.bytes() == b"codes" => {
                self.clients.send_codes(&mut self.out, conn)
            }
            Err(Unhandled::Invalid(reason)) => {
                let (code, reason) = self.explain(input, reason);
                self.refuse(conn, code, &reason);
            }
        }
        true
    }

    /// Reports input that is refused to the protocol, which answers it.
    fn refuse(&mut self, conn: Conn, code: ErrorCode, reason: &str) {
        self.clients.error_code = code;
        self.with(|protocol, cx| protocol.refused(cx, conn, reason));
        self.clients.error_code = ErrorCode::Rejected;
    }

    /// Chooses the error for input that failed to parse: `TooLong` if it would parse under a higher
    /// size limit, and `Invalid` otherwise. If a peer's limit is the cause, the reason names that
    /// peer.
    #[cold]
    fn explain(&self, input: Input<'_>, reason: String) -> (ErrorCode, String) {
        let parses = |limits: &Limits| self.protocol.parses(limits, input);
        if let Some((limits, reason)) = self.mesh.peer_limit_error()
            && parses(&limits)
        {
            return (ErrorCode::TooLong, reason);
        }
        let mut limits = self.limits.clone();
        limits.text = MAX_MESSAGE_LIMIT;
        if parses(&limits) {
            (ErrorCode::TooLong, reason)
        } else {
            (ErrorCode::Invalid, reason)
        }
    }

    /// Returns whether clients have to wait because too many bytes are unsaved.
    const fn has_storage_backlog(&self) -> bool {
        self.volumes.cost() > self.limits.high_water
    }

    pub(super) fn resume_clients(&mut self) {
        let mut until = self.mesh.congested_until();
        let mut waits = false;
        let mut next = 0;
        while let Some(&conn) = self.clients.waiting.get(next) {
            next += 1;
            let client = self.clients.at(conn.slot());
            let Some(client) = client.filter(|client| client.conn == conn && client.is_held())
            else {
                continue;
            };
            if client.is_dismissed() {
                continue;
            }
            if client.blocked
                && (until.is_some() || self.has_storage_backlog() || self.protocol.is_full())
            {
                waits = true;
                continue;
            }
            if self.clients.is_behind(conn)
                || self.features.flushes && self.clients.is_throttled(conn)
            {
                continue;
            }
            if client.waits_for_slot() && !self.clients.request_slot(&mut self.out, conn) {
                continue;
            }
            if let Some(client) = self.clients.get_mut(conn) {
                client.blocked = false;
                let unprocessed = core::mem::take(&mut client.unprocessed);
                self.read_client(conn, &unprocessed);
            }
            if self.phase == Phase::Halted {
                return;
            }
            until = self.mesh.congested_until();
            let backpressured = self.must_wait(conn);
            if let Some(client) = self.clients.get_mut(conn) {
                client.awaits_reply = client.finished && self.protocol.owes(conn);
                if client.blocked {
                    waits = true;
                } else if client.is_dismissed() || client.waits_for_slot() {
                } else if client.finished
                    && !client.awaits_reply
                    && client.unprocessed.is_empty()
                    && client.queue_cost() == 0
                {
                    self.clients
                        .end(&mut self.out, conn, CloseReason::Finished, false);
                } else if !backpressured && !client.finished {
                    self.clients.resume(&mut self.out, conn);
                }
            }
        }
        self.clients.remove_resumed();
        let soonest = self.out.now + Duration::from_micros(1);
        let until = until.filter(|_| waits).map(|until| until.max(soonest));
        self.out.timers.set(Timer::Stall, until);
    }
}

/// Converts a line to an [`Input`]. UTF-8 validation is skipped if the line lies within `text`,
/// which is already validated.
fn line<'action>(line: &'action [u8], text: &'action str) -> Input<'action> {
    let start = line.as_ptr().addr().wrapping_sub(text.as_ptr().addr());
    let checked = text.get(start..start.wrapping_add(line.len()));
    let valid = checked.or_else(|| str::from_utf8(line).ok());
    valid.map_or(Input::NotUtf8(line), Input::Line)
}
