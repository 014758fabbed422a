//! A key-value store on TiKV's `raft` crate. examples/tikv-raft/README.md shows how to run it.
//!
//! The library does no I/O. It is given ticks, messages and proposals, and returns a `Ready`: a
//! batch of entries to store, messages to send and entries to apply. This file connects both sides
//! to the node's links, disk and timer.

mod clients;
mod event;
mod log;
mod sim;

use chatroom_core::{CloseReason, Config, Limits, Protocol, Receipt};
use chatroom_machine::{Conn, Duration, Instant, Role, Volume, VolumeId};
use clients::{Clients, Request};
use event::StoreEvent;
use log::Log;
use protobuf::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};
use raft::storage::MemStorage;
use raft::{RawNode, StateRole};
use std::collections::BTreeMap;
use std::process::ExitCode;

type Context<'a> = chatroom_core::Context<'a, StoreEvent>;

/// The election timeout. A leader sends a heartbeat at every tick.
const ELECTION_TICKS: usize = 5;

/// One server. Only `log` survives a restart.
struct Store {
    node: RawNode<MemStorage>,
    log: Log,
    /// The state machine: the result of applying the committed entries.
    values: BTreeMap<String, String>,
    clients: Clients,
    /// The library's term and role when they were last checked.
    state: (u64, StateRole),
    tick: Duration,
    next_tick: Option<Instant>,
}

/// The library reserves the id 0, so its ids are one higher than the node's.
fn raft_id(server: u32) -> u64 {
    u64::from(server) + 1
}

fn server_id(raft_id: u64) -> Option<u32> {
    raft_id.checked_sub(1)?.try_into().ok()
}

fn new_node(server: u32, log: &Log) -> RawNode<MemStorage> {
    let config = raft::Config {
        id: raft_id(server),
        heartbeat_tick: 1,
        election_tick: ELECTION_TICKS,
        // The library draws its timeout from `thread_rng`, which no seed controls. A range of one
        // value makes it deterministic, and `draw_tick` supplies the randomness instead.
        min_election_tick: ELECTION_TICKS,
        max_election_tick: ELECTION_TICKS + 1,
        // At most 1 MiB of entries is in flight to a follower. The rest waits in the log.
        max_size_per_msg: 16 << 10,
        max_inflight_msgs: 64,
        ..raft::Config::default()
    };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(&config, log.memory.clone(), &logger).expect("the configuration is valid")
}

/// Returns a message's receiver and bytes.
fn encode(message: &Message) -> (u32, Vec<u8>) {
    let peer = server_id(message.to).expect("a message has a receiver");
    let bytes = message.write_to_bytes().expect("a message can be encoded");
    (peer, bytes)
}

/// Returns whether servers send this kind of message, given that they use no snapshots, forward no
/// requests and never transfer leadership.
fn is_expected(kind: MessageType) -> bool {
    use MessageType::*;
    matches!(
        kind,
        MsgAppend
            | MsgAppendResponse
            | MsgHeartbeat
            | MsgHeartbeatResponse
            | MsgRequestVote
            | MsgRequestVoteResponse
    )
}

impl Store {
    /// Chooses the length of a tick, and so an election timeout of 150 to 300 ms.
    fn draw_tick(&mut self, cx: &mut Context<'_>) {
        self.tick = Duration::from_micros(cx.random_between(30_000, 60_000));
    }

    /// Reacts to a new term or role. `Ready` would report it only at the end of a batch.
    fn check_state(&mut self, cx: &mut Context<'_>) {
        let term = self.node.raft.term;
        let role = self.node.raft.state;
        if self.state != (term, role) {
            self.state = (term, role);
            cx.emit(match role {
                StateRole::Follower => StoreEvent::Following { term },
                StateRole::PreCandidate | StateRole::Candidate => StoreEvent::Campaigning { term },
                StateRole::Leader => StoreEvent::Elected { term },
            });
            self.clients.abandon(cx);
            self.draw_tick(cx);
        }
    }

    fn handle_ready(&mut self, cx: &mut Context<'_>) {
        let mut ready = self.node.ready();
        // A leader may replicate entries while it writes them to its own disk.
        for (peer, bytes) in ready.messages().iter().map(encode) {
            cx.send(peer, &bytes);
        }
        self.log.store(cx, &ready);
        for (peer, bytes) in ready.persisted_messages().iter().map(encode) {
            cx.send_when_durable(peer, &bytes);
        }
        for entry in ready.take_committed_entries() {
            self.apply(cx, &entry);
        }
        self.clients.confirm_reads(ready.read_states());

        let number = ready.number();
        self.node.advance_append_async(ready);
        self.node.advance_apply();
        if self.log.is_durable() {
            self.node.on_persist_ready(number);
        }
    }

    fn apply(&mut self, cx: &mut Context<'_>, entry: &Entry) {
        // A leader's first entry is empty.
        if let Some((key, value)) = String::from_utf8_lossy(&entry.data).split_once(' ') {
            self.values.insert(key.into(), value.into());
        }
        let Entry { index, term, .. } = *entry;
        cx.emit(StoreEvent::Applied { index, term });
        self.clients.answer_write(cx, index);
    }
}

impl Protocol for Store {
    const WORD: &'static str = "tikv-raft";
    const VOLUMES: &'static [Volume] = &[log::VOLUME];
    const BYTES: bool = true;
    const FLUSHES: bool = true;
    type Event = StoreEvent;
    type Options = ();
    type Command<'a> = Request;

    fn new(config: &Config) -> Self {
        let log = Log::new((0..config.servers).map(raft_id).collect());
        Self {
            node: new_node(config.id, &log),
            log,
            values: BTreeMap::new(),
            clients: Clients::default(),
            state: (0, StateRole::Follower),
            tick: Duration::ZERO,
            next_tick: None,
        }
    }

    fn recovered(&mut self, _: VolumeId, number: u64, record: &[u8]) {
        self.log.recover(number, record);
    }

    fn refusal(&self) -> Option<&str> {
        self.log.recovery_error.as_deref()
    }

    fn start(&mut self, cx: &mut Context<'_>) {
        // The library reads its stored state only when it is created.
        self.node = new_node(cx.id(), &self.log);
        self.draw_tick(cx);
        self.next_tick = Some(cx.now() + self.tick);
    }

    fn stored(&mut self, _: &mut Context<'_>, _: VolumeId, next: u64) {
        if let Some(number) = self.log.stored(next) {
            self.node.on_persist_ready(number);
        }
    }

    fn message(
        &mut self,
        cx: &mut Context<'_>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let message = Message::parse_from_bytes(body).map_err(|_| CloseReason::Malformed)?;
        if message.from != raft_id(peer) || !is_expected(message.msg_type) {
            return Err(CloseReason::Malformed);
        }
        let result = self.node.step(message);
        self.check_state(cx);
        result.map_err(|_| CloseReason::Malformed)?;
        Ok(Receipt::Kept)
    }

    fn longest_command(_: &Limits) -> usize {
        1024
    }

    fn parse(_: &Limits, line: &str) -> Result<Request, String> {
        Request::parse(line)
    }

    fn needed_role(request: &Request) -> Role {
        match request.value {
            Some(_) => Role::Speak,
            None => Role::Read,
        }
    }

    fn command(&mut self, cx: &mut Context<'_>, client: Conn, request: Request) {
        self.on_request(cx, client, request);
    }

    fn owes(&self, client: Conn) -> bool {
        self.clients.is_waiting(client)
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.next_tick
    }

    fn timeout(&mut self, cx: &mut Context<'_>) {
        self.node.tick();
        self.check_state(cx);
        self.next_tick = Some(cx.now() + self.tick);
    }

    /// Runs after each batch of events, so that requests that arrive together share one record.
    fn flush(&mut self, cx: &mut Context<'_>) {
        self.request_read_index();
        while self.node.has_ready() {
            self.handle_ready(cx);
        }
        self.answer_reads(cx);
    }
}

fn main() -> ExitCode {
    chatroom_cli::run_with::<Store, _, _>("tikv-raft", (), sim::simulation)
}
