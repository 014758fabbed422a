//! Typical mistakes in using the library, for the simulator to find. A wrapper injects them, so that
//! the store's own files contain none.

use crate::clients::Request;
use crate::event::StoreEvent;
use crate::{Context, Store, encode};
use chatroom_core::{CloseReason, Config, Limits, Protocol, Receipt};
use chatroom_machine::{Conn, Instant, Role, Volume, VolumeId};
use std::mem;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, clap::ValueEnum)]
pub(crate) enum Mistake {
    /// Votes and acknowledgements are sent before the hard state and the entries are durable.
    SendBeforeDurable,
    /// A leader serves reads without waiting for their read index.
    ReadWithoutIndex,
    /// A write is acknowledged when its index is applied, even with another leader's entry.
    ReplyByIndex,
}

/// A server that may make a mistake. Without one, every call goes to [`Store`] unchanged.
pub(crate) struct Breakable {
    pub(super) store: Store,
    mistake: Option<Mistake>,
}

impl Breakable {
    fn injects(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }
}

impl Protocol for Breakable {
    const WORD: &'static str = Store::WORD;
    const VOLUMES: &'static [Volume] = Store::VOLUMES;
    const BYTES: bool = Store::BYTES;
    const FLUSHES: bool = Store::FLUSHES;
    type Event = StoreEvent;
    type Options = Option<Mistake>;
    type Command<'a> = Request;

    fn new(config: &Config<Self::Options>) -> Self {
        Self {
            store: Store::new(&Config::new(config.id, config.servers)),
            mistake: config.protocol,
        }
    }

    fn flush(&mut self, cx: &mut Context<'_>) {
        if self.injects(Mistake::SendBeforeDurable) {
            for (peer, bytes) in mem::take(&mut self.store.node.raft.msgs).iter().map(encode) {
                cx.send(peer, &bytes);
            }
        }
        self.store.flush(cx);
    }

    fn command(&mut self, cx: &mut Context<'_>, client: Conn, request: Request) {
        self.store.command(cx, client, request);
        if self.injects(Mistake::ReadWithoutIndex)
            && let Some(read) = self.store.clients.reads.last_mut()
        {
            read.index = Some(0);
            self.store.answer_reads(cx);
        }
    }

    fn message(
        &mut self,
        cx: &mut Context<'_>,
        peer: u32,
        conn: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        if !self.injects(Mistake::ReplyByIndex) {
            return self.store.message(cx, peer, conn, body);
        }
        // Hide the writes, so that a deposed leader does not abandon them.
        let writes = mem::take(&mut self.store.clients.writes);
        let result = self.store.message(cx, peer, conn, body);
        self.store.clients.writes = writes;
        result
    }

    fn recovered(&mut self, volume: VolumeId, number: u64, record: &[u8]) {
        self.store.recovered(volume, number, record);
    }

    fn refusal(&self) -> Option<&str> {
        self.store.refusal()
    }

    fn start(&mut self, cx: &mut Context<'_>) {
        self.store.start(cx);
    }

    fn stored(&mut self, cx: &mut Context<'_>, volume: VolumeId, next: u64) {
        self.store.stored(cx, volume, next);
    }

    fn longest_command(limits: &Limits) -> usize {
        Store::longest_command(limits)
    }

    fn parse(limits: &Limits, line: &str) -> Result<Request, String> {
        Store::parse(limits, line)
    }

    fn needed_role(request: &Request) -> Role {
        Store::needed_role(request)
    }

    fn owes(&self, client: Conn) -> bool {
        self.store.owes(client)
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.store.next_timeout()
    }

    fn timeout(&mut self, cx: &mut Context<'_>) {
        self.store.timeout(cx);
    }
}
