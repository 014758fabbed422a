//! Passes the requests of clients to the protocol, and applies backpressure to the clients.

use super::decoder::{Decoder, unread};
use super::erased::{AnyProtocol, Features, Input, Request, Unhandled};
use super::{AnyNode, MASTERS, MAX_MESSAGE_LIMIT, Phase};
use crate::batch::{Commands, Lines, offset_in};
use crate::clients::{Client, SMALL_BUFFER, SlotRequest, Wait};
use crate::config::Limits;
use crate::error_code::ErrorCode;
use crate::event::CloseReason;
use crate::foreign;
use crate::frame::{NoFrame, trimmed};
use crate::timers::Timer;
use alloc::format;
use alloc::string::String;
use chatroom_machine::{Conn, Duration, ListenerId, Rights, Role};
use core::ops::ControlFlow;

impl AnyNode<'_> {
    /// The node does not know the commands of a hosted service.
    pub(super) fn client_listener(&self) -> Option<ListenerId> {
        (!self.features.hosts).then_some(MASTERS)
    }

    /// Lines are urgent up to the last one that is not a query, because a reply to a query should
    /// reflect what peers have sent. Frames never are: the services that accept them order commands
    /// in a log, and their clients wait for replies.
    pub(super) fn urgent_input(&self, conn: Conn, bytes: &[u8]) -> Option<usize> {
        let framed = self.clients.get(conn)?.framed;
        if framed.unwrap_or_else(|| begins_frames(self.features, &self.protocol, bytes)) {
            return None;
        }
        let mut urgent = bytes.len();
        for last in bytes.split_inclusive(|byte| *byte == b'\n').rev() {
            if let Some(request) = last.strip_suffix(b"\n").map(trimmed)
                && request != b"status"
                && !self.protocol.is_query(&self.limits, line(request, ""))
            {
                break;
            }
            urgent -= last.len();
        }
        Some(urgent)
    }

    /// Returns whether a client's next command must wait, because its reply queue is full or the
    /// protocol throttles it.
    fn must_wait(&self, conn: Conn) -> bool {
        self.clients.backpressured(conn) || self.features.flushes && self.clients.is_throttled(conn)
    }

    /// Leaves large input unhandled, and returns true, if the protocol is still congested.
    /// Congestion pauses a client only after a read, and thousands of such reads would add up.
    #[cold]
    fn defer_if_congested(&mut self, conn: Conn, bytes: &[u8]) -> bool {
        if !self.is_congested() {
            self.clients.budget.overshoot = 0;
            return false;
        }
        let is_large = |client: &&mut Client| client.framer.len() + bytes.len() > SMALL_BUFFER;
        let Some(client) = self.clients.get_mut(conn).filter(is_large) else {
            return false;
        };
        client.blocked = true;
        self.clients.defer(&mut self.out, conn, bytes);
        self.clients.pause(&mut self.out, conn);
        true
    }

    /// Handles a client's input until the client is backpressured or has to wait for a connection
    /// slot.
    pub(super) fn read_client(&mut self, conn: Conn, bytes: &[u8]) {
        if self.clients.budget.is_overshot() && self.defer_if_congested(conn, bytes) {
            return;
        }
        let Some(client) = self.choose_framing(conn, bytes) else {
            return;
        };
        let rights = client.rights;
        let mut decoder = Decoder::take(client);
        let received = decoder.buffered() + bytes.len();
        // The buffered input is about to be consumed, and must not count against its own replies.
        self.clients.count_input(conn);
        let streamed = self.streamed();
        let backlog = self.storage_backlog();
        self.limits.text = self.mesh.max_client_message;
        let reading = self.handle_requests(conn, rights, &mut decoder, bytes);
        if reading.is_continue() {
            let added_output = self.streamed() != streamed || self.storage_backlog() > backlog;
            self.apply_backpressure(conn, decoder, received, added_output);
        }
    }

    /// Counts the messages whose senders wait for peers that lag: the broadcasts, and all others if
    /// sessions resume.
    const fn streamed(&self) -> u64 {
        self.out.counters.broadcasts + self.mesh.direct_count
    }

    /// Lets a client's first byte decide whether it sends lines or frames. Returns the client, unless
    /// it has sent nothing yet, or its input is ignored.
    fn choose_framing(&mut self, conn: Conn, bytes: &[u8]) -> Option<&mut Client> {
        let client = self
            .clients
            .get_mut(conn)
            .filter(|client| !client.is_malformed)?;
        if client.framed.is_none() {
            bytes.first()?;
            if foreign::is_tls(bytes) {
                let out = &mut self.out;
                self.clients.end(out, conn, CloseReason::Tls, false);
                return None;
            }
            let is_framed = begins_frames(self.features, &self.protocol, bytes);
            if is_framed {
                let longest = self.protocol.longest_frame(&self.limits);
                client.framer.extend(longest);
            }
            client.framed = Some(is_framed);
        }
        self.clients.get_mut(conn)
    }

    /// Handles the requests in `bytes` until the client must wait, and leaves the others with it.
    /// Breaks if the client is gone or the node has halted.
    fn handle_requests(
        &mut self,
        conn: Conn,
        rights: Option<Rights>,
        decoder: &mut Decoder,
        mut bytes: &[u8],
    ) -> ControlFlow<()> {
        let is_framed = decoder.is_framed;
        // One check of the whole input is several times faster than one for each line.
        let text = if is_framed {
            ""
        } else {
            whole_characters(bytes)
        };
        while decoder.skip_overlong(&mut bytes) {
            if self.must_wait(conn) && !bytes.is_empty() {
                if let Some(client) = self.clients.get_mut(conn) {
                    client.unprocessed = bytes.to_vec();
                }
                break;
            }
            let input = match decoder.next(&mut bytes) {
                Ok(Some(input)) => input,
                Ok(None) => break,
                Err(NoFrame::TooLong(length)) => {
                    self.refuse_overlong(conn, decoder, length, bytes)?;
                    continue;
                }
                Err(NoFrame::NoLength) => {
                    self.refuse_malformed(conn);
                    break;
                }
            };
            let request = if is_framed {
                Input::Frame(input)
            } else {
                line(trimmed(input), text)
            };
            if !self.handle_request(conn, request, rights) {
                if let Some(client) = self.clients.get_mut(conn)
                    && client.waits_for_slot()
                {
                    client.unprocessed = unread(is_framed, input, bytes);
                }
                decoder.done();
                break;
            }
            if self.features.batches
                && let Some(rest) = text.get(offset_in(text.as_bytes(), bytes)..)
                && !rest.is_empty()
            {
                bytes = &bytes[self.read_commands(conn, rights, rest)..];
            }
            decoder.done();
            if self.clients.at(conn.slot()).is_none() || self.phase == Phase::Halted {
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    /// Ends a connection whose frames can no longer be told apart. Its error promises that a request
    /// had no effect, so it must not take the place of an earlier request's reply.
    #[cold]
    fn refuse_malformed(&mut self, conn: Conn) {
        if !self.protocol.owes(conn) {
            let why = "invalid frame: expected LENGTH-BYTES, as in 6-status";
            let out = &mut self.out;
            let code = ErrorCode::Invalid;
            self.clients
                .dismiss(out, conn, CloseReason::Malformed, code, why);
        } else if let Some(client) = self.clients.get_mut(conn) {
            client.is_malformed = true;
            // This ends a subscription.
            self.needs_flush |= self.protocol.client_finished(conn);
            self.clients.pause(&mut self.out, conn);
        }
    }

    /// Refuses a line, or a frame of `length` bytes, that is too long. Breaks if it has closed the
    /// client instead, because that speaks HTTP.
    #[cold]
    fn refuse_overlong(
        &mut self,
        conn: Conn,
        decoder: &Decoder,
        length: u64,
        rest: &[u8],
    ) -> ControlFlow<()> {
        if decoder.is_at_http(rest) {
            let out = &mut self.out;
            self.clients.end(out, conn, CloseReason::Http, false);
            return ControlFlow::Break(());
        }
        let most = self.clients.longest();
        let reason = if decoder.is_framed {
            let most = most.max(self.protocol.longest_frame(&self.limits));
            format!("a frame of {length} bytes: expected at most {most}")
        } else {
            format!("a line longer than {most} bytes")
        };
        self.refuse(conn, ErrorCode::TooLong, &reason);
        ControlFlow::Continue(())
    }

    /// Ends a read of `received` bytes, and pauses the client if it must wait. Only a client that has
    /// `added_output` waits for the peers and the disk.
    fn apply_backpressure(
        &mut self,
        conn: Conn,
        decoder: Decoder,
        received: usize,
        added_output: bool,
    ) {
        let congested = self.protocol.is_full()
            || added_output
                && (self.has_storage_backlog() || self.mesh.congested_until().is_some());
        let backpressured = self.must_wait(conn);
        let Some(client) = self.clients.get_mut(conn) else {
            return;
        };
        let handled = received.saturating_sub(decoder.buffered() + client.unprocessed.len());
        decoder.put_back(client);
        client.blocked |= congested;
        self.clients.count_input(conn);
        if congested {
            self.clients.budget.overshoot += handled;
        }
        if handled > 0 {
            self.clients.end_turn(conn);
        }
        if congested || backpressured || self.clients.needs_turn(conn) {
            self.clients.pause(&mut self.out, conn);
        }
    }

    /// Passes the lines at the start of `rest` to the protocol as one batch, and returns the number
    /// of bytes consumed.
    fn read_commands(&mut self, conn: Conn, rights: Option<Rights>, rest: &str) -> usize {
        // Only a client that has output, or gets some, may have to wait between two lines.
        let is_free = |client: &Client| !client.watching && client.queue_cost() == 0;
        if self.phase == Phase::Halted
            || !self.clients.get(conn).is_some_and(is_free)
            || self.must_wait(conn)
            || !self.clients.use_slot(self.out.now, conn)
        {
            return 0;
        }
        let mut batch = Commands {
            client: conn,
            rights,
            longest: self.clients.longest(),
            input: rest,
            used: 0,
        };
        self.with(|protocol, cx| protocol.batch(cx, Lines::Commands(&mut batch)));
        self.dispatch();
        batch.used
    }

    /// Handles one line or frame of a client. Returns false if the client must get a connection
    /// slot first.
    fn handle_request(&mut self, conn: Conn, input: Input<'_>, rights: Option<Rights>) -> bool {
        // Some protocols take any line as a command, and would go on to run the request's body.
        if !self.clients.has_slot(conn) && foreign::is_request_line(input.bytes()) {
            self.clients
                .end(&mut self.out, conn, CloseReason::Http, false);
            return true;
        }
        if input.bytes() == b"status" {
            if let Some(reason) =
                rights.and_then(|rights| rights.refusal(Role::Read, input.bytes()))
            {
                self.refuse(conn, ErrorCode::Forbidden, &reason);
                return true;
            }
            let request = SlotRequest {
                conn,
                is_operator: true,
                owes: &|conn| self.protocol.owes(conn),
            };
            if !self.clients.request_slot(&mut self.out, request) {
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

    /// Returns the size in bytes of the records and the output that wait for the disk.
    const fn storage_backlog(&self) -> usize {
        self.volumes.cost() + self.out.outbox.size()
    }

    /// Returns whether clients have to wait because too many bytes wait for the disk.
    const fn has_storage_backlog(&self) -> bool {
        self.storage_backlog() > self.limits.high_water
    }

    /// Returns whether the peers, the disk or the protocol's queue are too far behind.
    fn is_congested(&self) -> bool {
        self.has_storage_backlog()
            || self.protocol.is_full()
            || self.mesh.congested_until().is_some()
    }

    /// Continues with the clients whose wait may be over, in the order in which they began to wait.
    pub(super) fn resume_clients(&mut self) {
        self.clients.wake_answered(&|conn| self.protocol.owes(conn));
        let mut from = 0;
        while let Some((ticket, conn)) = self.clients.next_waiting(from, self.is_congested()) {
            from = ticket + 1;
            let wait = self.resume_client(conn);
            if self.phase == Phase::Halted {
                return;
            }
            match wait {
                Some(wait) => self.clients.wait_for(conn, wait),
                None => self.clients.stop_waiting(ticket, conn),
            }
        }
        self.clients.reset_tickets();
        let soonest = self.out.now + Duration::from_micros(1);
        let waits = self.clients.any_waits_for(Wait::Congestion);
        let until = self.mesh.congested_until().filter(|_| waits);
        self.out
            .timers
            .set(Timer::Stall, until.map(|until| until.max(soonest)));
    }

    /// Handles a waiting client's input if possible. Returns what it waits for afterwards; `None`
    /// if it was resumed or is closed.
    fn resume_client(&mut self, conn: Conn) -> Option<Wait> {
        let client = self.clients.get(conn).filter(|client| client.is_held())?;
        let Client {
            blocked,
            is_operator,
            ..
        } = *client;
        if client.is_dismissed() {
            return Some(Wait::OwnEvent);
        }
        if client.is_malformed {
            if self.protocol.owes(conn) {
                return Some(Wait::Reply);
            }
            self.refuse_malformed(conn);
            return Some(Wait::Check);
        }
        if client.waits_for_slot() && !self.clients.assign_slot(&mut self.out, conn, is_operator) {
            return Some(if is_operator {
                Wait::AnySlot
            } else {
                Wait::Slot
            });
        }
        if blocked {
            if self.is_congested() {
                return Some(Wait::Congestion);
            }
            self.clients.budget.overshoot = 0;
        }
        if self.clients.is_behind(conn) || self.must_wait(conn) {
            return Some(Wait::OwnEvent);
        }
        let client = self.clients.get_mut(conn)?;
        client.blocked = false;
        let unprocessed = core::mem::take(&mut client.unprocessed);
        self.read_client(conn, &unprocessed);
        if self.phase == Phase::Halted {
            return None;
        }
        let backpressured = self.must_wait(conn);
        let client = self.clients.get_mut(conn)?;
        client.awaits_reply = client.finished && self.protocol.owes(conn);
        let is_drained = client.finished && client.unprocessed.is_empty();
        if client.is_dismissed() || client.waits_for_slot() || client.is_malformed {
            Some(Wait::Check)
        } else if client.blocked {
            Some(Wait::Congestion)
        } else if is_drained && client.awaits_reply {
            Some(Wait::Reply)
        } else if is_drained && client.queue_cost() == 0 {
            self.clients
                .end(&mut self.out, conn, CloseReason::Finished, false);
            None
        } else if backpressured || client.finished {
            Some(Wait::OwnEvent)
        } else if self.clients.needs_turn(conn) && !self.clients.begin_turn(&mut self.out, conn) {
            Some(Wait::Memory)
        } else {
            self.clients.resume(&mut self.out, conn);
            None
        }
    }
}

/// Returns whether a client whose input starts with `bytes` uses frames.
fn begins_frames(features: Features, protocol: &dyn AnyProtocol, bytes: &[u8]) -> bool {
    features.frames
        && bytes.first().is_some_and(u8::is_ascii_digit)
        && protocol.begins_frames(bytes)
}

/// Returns the text in `bytes` up to the first invalid byte. A read may begin and end within a
/// character.
fn whole_characters(bytes: &[u8]) -> &str {
    let is_continuation = |byte: &&u8| matches!(byte, 0x80..0xc0);
    let bytes = &bytes[bytes.iter().take_while(is_continuation).count()..];
    str::from_utf8(bytes).unwrap_or_else(|error| whole_characters(&bytes[..error.valid_up_to()]))
}

/// Converts a line to an [`Input`]. UTF-8 validation is skipped if the line lies within `text`,
/// which is already validated.
fn line<'action>(line: &'action [u8], text: &'action str) -> Input<'action> {
    let start = offset_in(text.as_bytes(), line);
    let checked = text.get(start..start.wrapping_add(line.len()));
    let valid = checked.or_else(|| str::from_utf8(line).ok());
    valid.map_or(Input::NotUtf8(line), Input::Line)
}
