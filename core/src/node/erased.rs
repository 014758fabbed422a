//! A [`Protocol`] as a trait object, through which the node's logic calls it.

use super::tracked::Tracked;
use crate::batch::{Batch, Lines, Source};
use crate::clients::{Clients, SlotRequest};
use crate::config::Limits;
use crate::context::Context;
use crate::event::CloseReason;
use crate::events::Events;
use crate::features::{ClientCall, Frames};
use crate::mesh::Mesh;
use crate::outputs::Outputs;
use crate::protocol::{Protocol, Receipt};
use crate::volumes::Volumes;
use alloc::string::String;
use chatroom_machine::{ApiMisuse, Conn, Instant, Rights, Role, VolumeId};

/// A [`Protocol`]'s associated constants as values, for code that is not generic over the protocol.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Features {
    pub(super) fail_stop: bool,
    pub(super) resizes: bool,
    pub(super) grows: bool,
    pub(super) frames: bool,
    pub(super) bytes: bool,
    pub(super) flushes: bool,
    pub(super) batches: bool,
    pub(super) greets: bool,
    pub(super) hosts: bool,
    /// The number of storage volumes.
    pub(super) volumes: u8,
}

impl Features {
    pub(super) const fn of<P: Protocol>() -> Self {
        Self {
            fail_stop: P::FAIL_STOP.is_some(),
            resizes: P::RESIZES,
            grows: P::GROWS,
            frames: P::FRAMES.is_some(),
            bytes: P::BYTES,
            flushes: P::FLUSHES,
            batches: P::FAST_PATHS.batch.is_some(),
            greets: P::GREETS.is_some(),
            hosts: P::HOSTS.is_some(),
            volumes: P::VOLUMES.len() as u8,
        }
    }
}

/// The parts of a node that its protocol uses during a call.
pub(super) struct Layers<'action> {
    pub(super) limits: &'action Limits,
    pub(super) out: &'action mut Outputs,
    pub(super) mesh: &'action mut Mesh,
    pub(super) clients: &'action mut Clients,
    pub(super) volumes: &'action mut Volumes,
}

impl<'action> Layers<'action> {
    fn context<E>(self, events: &'action mut Events<E>) -> Context<'action, E> {
        Context {
            out: self.out,
            events,
            mesh: self.mesh,
            clients: self.clients,
            volumes: self.volumes,
            source: Source::default(),
        }
    }
}

/// One line or frame from a client. A line has no white space at its ends.
#[derive(Clone, Copy)]
pub(super) enum Input<'action> {
    Line(&'action str),
    /// A line that is not UTF-8.
    NotUtf8(&'action [u8]),
    Frame(&'action [u8]),
}

impl<'action> Input<'action> {
    pub(super) const fn bytes(self) -> &'action [u8] {
        match self {
            Self::Line(line) => line.as_bytes(),
            Self::NotUtf8(bytes) | Self::Frame(bytes) => bytes,
        }
    }
}

pub(super) struct Request<'action> {
    pub(super) client: Conn,
    pub(super) input: Input<'action>,
    /// `None` without TLS, when every client may do everything.
    pub(super) rights: Option<Rights>,
}

/// Why a request did not reach [`Protocol::command`].
pub(super) enum Unhandled {
    /// The request does not parse, for this reason.
    Invalid(String),
    /// The client's role does not allow the request, for this reason.
    Forbidden(String),
    /// The client must wait for a connection slot. The request is then tried again.
    NoConnectionSlot,
}

/// A protocol and its event queue: the only part of a node that depends on the protocol's type.
#[derive(Clone, Debug, Hash)]
pub(super) struct Typed<P: Protocol> {
    pub(super) state: Tracked<P>,
    events: Events<P::Event>,
}

impl<P: Protocol> Typed<P> {
    pub(super) const fn new(state: P) -> Self {
        Self {
            state: Tracked::new(state),
            events: Events::new(),
        }
    }

    /// Takes the event for the placeholder that was just polled.
    pub(super) fn next_event(&mut self) -> P::Event {
        let event = self.events.ready.pop_front();
        event.expect("each placeholder is queued with its event")
    }

    // Also in crates that are optimised for size: the call costs each broadcast about 1 %.
    #[inline(always)]
    fn parse<'action>(
        limits: &Limits,
        input: Input<'action>,
    ) -> Result<P::Command<'action>, String> {
        match input {
            Input::Line(line) => P::parse(limits, line),
            Input::NotUtf8(_) => Err("the line is not UTF-8".into()),
            Input::Frame(frame) => (Frames::<P>::OF_PROTOCOL.parse)(limits, frame),
        }
    }
}

/// The handlers of a [`Protocol`] that a running node calls, without its associated types.
pub(super) trait AnyProtocol {
    /// Parses a request, checks that its client may make it now, and passes it to
    /// [`Protocol::command`].
    fn request(&mut self, cx: Layers<'_>, request: Request<'_>) -> Result<(), Unhandled>;

    /// Returns whether `input` would be a valid request under these limits.
    fn parses(&self, limits: &Limits, input: Input<'_>) -> bool;

    /// Returns whether `input` is a valid request that only reads.
    fn is_query(&self, limits: &Limits, input: Input<'_>) -> bool;

    /// Moves the oldest held event behind those that are ready.
    fn release_event(&mut self);

    fn recovered(&mut self, volume: VolumeId, number: u64, record: &[u8]);
    fn refusal(&self) -> Option<&str>;
    fn start(&mut self, cx: Layers<'_>);
    fn stored(&mut self, cx: Layers<'_>, volume: VolumeId, next: u64);
    fn peer_up(&mut self, cx: Layers<'_>, peer: u32);
    fn peer_version(&mut self, cx: Layers<'_>, peer: u32, version: u32);
    fn peer_down(&mut self, cx: Layers<'_>, peer: u32);
    fn failed(&mut self, cx: Layers<'_>);
    fn revived(&mut self, cx: Layers<'_>);
    fn lost(&mut self, cx: Layers<'_>, peer: u32, count: u64);
    fn message(
        &mut self,
        cx: Layers<'_>,
        peer: u32,
        conn: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason>;
    fn batch(&mut self, cx: Layers<'_>, lines: Lines<'_, '_>);
    fn connected(&mut self, cx: Layers<'_>, client: Conn);
    fn begins_frames(&self, first_bytes: &[u8]) -> bool;
    fn longest_frame(&self, limits: &Limits) -> usize;
    fn refused(&mut self, cx: Layers<'_>, client: Conn, reason: &str);
    fn status(&mut self, cx: Layers<'_>, client: Conn);
    fn flush(&mut self, cx: Layers<'_>);
    fn client_closed(&mut self, client: Conn);
    fn client_finished(&mut self, client: Conn) -> bool;
    fn is_full(&self) -> bool;
    fn owes(&self, client: Conn) -> bool;
    fn timeout(&mut self, cx: Layers<'_>);
    fn next_timeout(&self) -> Option<Instant>;
    fn hand_over(&mut self) -> bool;
    fn prolongs_hand_over(&self) -> bool;
    fn ending(&mut self, cx: Layers<'_>);
    fn shared(&self, from: u64, to: u64) -> &[u8];
    fn client(&mut self, cx: Layers<'_>, call: ClientCall<'_>) -> Result<(), ApiMisuse>;
    fn pending(&self, client: Conn, skip: usize) -> &[u8];
    fn suspects_at(&self) -> Option<Instant>;
}

impl<P: Protocol> AnyProtocol for Typed<P> {
    fn request(&mut self, cx: Layers<'_>, request: Request<'_>) -> Result<(), Unhandled> {
        let Request {
            client,
            input,
            rights,
        } = request;
        let command = Self::parse(cx.limits, input).map_err(Unhandled::Invalid)?;
        if let Some(rights) = rights
            && let Some(reason) = rights.refusal(P::needed_role(&command), input.bytes())
        {
            return Err(Unhandled::Forbidden(reason));
        }
        if !cx.clients.use_slot(cx.out.now, client) {
            let request = SlotRequest {
                conn: client,
                is_operator: P::is_for_operators(&command),
                owes: &|conn| self.state.owes(conn),
            };
            if !cx.clients.request_slot(cx.out, request) {
                return Err(Unhandled::NoConnectionSlot);
            }
        }
        let cx = &mut cx.context(&mut self.events);
        if let Input::Frame(frame) = input {
            (Frames::<P>::OF_PROTOCOL.command)(&mut self.state, cx, client, command, frame);
        } else {
            self.state.command(cx, client, command);
        }
        Ok(())
    }

    fn begins_frames(&self, first_bytes: &[u8]) -> bool {
        (Frames::<P>::OF_PROTOCOL.begins)(&self.state, first_bytes)
    }

    fn longest_frame(&self, limits: &Limits) -> usize {
        (Frames::<P>::OF_PROTOCOL.longest)(limits)
    }

    fn parses(&self, limits: &Limits, input: Input<'_>) -> bool {
        Self::parse(limits, input).is_ok()
    }

    fn is_query(&self, limits: &Limits, input: Input<'_>) -> bool {
        Self::parse(limits, input).is_ok_and(|command| P::needed_role(&command) == Role::Read)
    }

    fn release_event(&mut self) {
        self.events.ready.extend(self.events.held.pop_front());
    }

    fn recovered(&mut self, volume: VolumeId, number: u64, record: &[u8]) {
        self.state.recovered(volume, number, record);
    }

    fn refusal(&self) -> Option<&str> {
        self.state.refusal()
    }

    fn start(&mut self, cx: Layers<'_>) {
        let cx = &mut cx.context(&mut self.events);
        self.state.start(cx);
    }

    fn stored(&mut self, cx: Layers<'_>, volume: VolumeId, next: u64) {
        let cx = &mut cx.context(&mut self.events);
        self.state.stored(cx, volume, next);
    }

    fn peer_up(&mut self, cx: Layers<'_>, peer: u32) {
        let cx = &mut cx.context(&mut self.events);
        self.state.peer_up(cx, peer);
    }

    fn peer_version(&mut self, cx: Layers<'_>, peer: u32, version: u32) {
        let cx = &mut cx.context(&mut self.events);
        self.state.peer_version(cx, peer, version);
    }

    fn peer_down(&mut self, cx: Layers<'_>, peer: u32) {
        let cx = &mut cx.context(&mut self.events);
        self.state.peer_down(cx, peer);
    }

    fn failed(&mut self, cx: Layers<'_>) {
        if let Some(fail_stop) = P::FAIL_STOP {
            let cx = &mut cx.context(&mut self.events);
            (fail_stop.failed)(&mut self.state, cx);
        }
    }

    fn revived(&mut self, cx: Layers<'_>) {
        if let Some(fail_stop) = P::FAIL_STOP {
            let cx = &mut cx.context(&mut self.events);
            (fail_stop.revived)(&mut self.state, cx);
        }
    }

    fn lost(&mut self, cx: Layers<'_>, peer: u32, count: u64) {
        if let Some(resumes) = P::RESUMES {
            let cx = &mut cx.context(&mut self.events);
            (resumes.lost)(&mut self.state, cx, peer, count);
        }
    }

    fn message(
        &mut self,
        cx: Layers<'_>,
        peer: u32,
        conn: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let cx = &mut cx.context(&mut self.events);
        self.state.message(cx, peer, conn, body)
    }

    fn batch(&mut self, cx: Layers<'_>, lines: Lines<'_, '_>) {
        if let Some(handle) = P::FAST_PATHS.batch {
            let limits = cx.limits;
            let cx = cx.context(&mut self.events);
            handle(&mut self.state, Batch { cx, limits, lines });
        }
    }

    fn connected(&mut self, cx: Layers<'_>, client: Conn) {
        if let Some(greets) = P::GREETS {
            let cx = &mut cx.context(&mut self.events);
            (greets.connected)(&mut self.state, cx, client);
        }
    }

    fn refused(&mut self, cx: Layers<'_>, client: Conn, reason: &str) {
        let cx = &mut cx.context(&mut self.events);
        self.state.refused(cx, client, reason);
    }

    fn status(&mut self, cx: Layers<'_>, client: Conn) {
        let cx = &mut cx.context(&mut self.events);
        self.state.status(cx, client);
    }

    fn flush(&mut self, cx: Layers<'_>) {
        let cx = &mut cx.context(&mut self.events);
        self.state.flush(cx);
    }

    fn client_closed(&mut self, client: Conn) {
        self.state.client_closed(client);
    }

    fn client_finished(&mut self, client: Conn) -> bool {
        self.state.client_finished(client)
    }

    fn is_full(&self) -> bool {
        self.state.is_full()
    }

    fn owes(&self, client: Conn) -> bool {
        self.state.owes(client)
    }

    fn timeout(&mut self, cx: Layers<'_>) {
        let cx = &mut cx.context(&mut self.events);
        self.state.timeout(cx);
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.state.next_timeout()
    }

    fn hand_over(&mut self) -> bool {
        self.state.hand_over()
    }

    fn prolongs_hand_over(&self) -> bool {
        self.state.prolongs_hand_over()
    }

    fn ending(&mut self, cx: Layers<'_>) {
        let cx = &mut cx.context(&mut self.events);
        self.state.ending(cx);
    }

    fn shared(&self, from: u64, to: u64) -> &[u8] {
        self.state.shared(from, to)
    }

    fn client(&mut self, cx: Layers<'_>, call: ClientCall<'_>) -> Result<(), ApiMisuse> {
        let hosts = P::HOSTS.ok_or(ApiMisuse::WrongState)?;
        let cx = &mut cx.context(&mut self.events);
        (hosts.client)(&mut self.state, cx, call)
    }

    fn pending(&self, client: Conn, skip: usize) -> &[u8] {
        match P::HOSTS {
            Some(hosts) => (hosts.pending)(&self.state, client, skip),
            None => &[],
        }
    }

    fn suspects_at(&self) -> Option<Instant> {
        match P::HOSTS {
            Some(hosts) => (hosts.suspects_at)(&self.state),
            None => None,
        }
    }
}
