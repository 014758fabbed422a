//! A key-value store on Raft, with elections, a durable log and linearizable reads.
//! examples/raft/README.md shows how to run it.
//!
//! This file has a server's state, and connects it to the node's links, disk and timer. The
//! algorithm is in `election` and `replication`. Section numbers refer to Diego Ongaro's
//! dissertation, "Consensus: Bridging Theory and Practice" (2014).

mod clients;
mod election;
mod event;
mod log;
mod message;
mod replication;
mod sim;

use chatroom_core::{CloseReason, Config, Limits, Protocol, Receipt};
use chatroom_machine::{Conn, Duration, Instant, Volume, VolumeId};
use clients::{Clients, Request};
use event::RaftEvent;
use log::Log;
use message::{Body, Message};
use replication::Leader;
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

type Context<'a> = chatroom_core::Context<'a, RaftEvent>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Options {
    /// The shortest election timeout. The longest is twice as long.
    election_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            election_timeout: Duration::from_millis(150),
        }
    }
}

/// One server. Only `log` survives a restart.
#[derive(Debug)]
struct Raft {
    log: Log,
    role: Role,
    /// The index of the last entry that is known to be committed.
    commit: usize,
    /// The state machine: the result of applying the entries up to `commit`.
    values: BTreeMap<String, String>,
    clients: Clients,
    /// When a leader sends its next heartbeat, or any other server starts an election.
    timer: Option<Instant>,
    options: Options,
}

#[derive(Debug)]
enum Role {
    Follower { leader: Option<u32> },
    Candidate { votes: BTreeSet<u32> },
    Leader(Leader),
}

impl Raft {
    /// Sends a message once everything that was stored so far is durable, so that no crash can
    /// take back what the message promises (§3.8). A server sends its own vote and its own
    /// acknowledgements to itself this way.
    fn send_when_durable(&self, cx: &mut Context<'_>, to: u32, body: Body) {
        let term = self.log.term;
        cx.send_when_durable(to, Message { term, body }.encode().as_bytes());
    }

    /// Handles a message. One that no correct server could have sent closes the link.
    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: u32,
        Message { term, body }: Message,
    ) -> Result<(), CloseReason> {
        if term > self.log.term {
            self.enter_term(cx, term);
        }
        if term < self.log.term {
            if matches!(body, Body::RequestVote { .. } | Body::Append(_)) {
                self.send_when_durable(cx, from, Body::Outdated);
            }
            return Ok(());
        }
        match body {
            Body::RequestVote { last } => self.on_request_vote(cx, from, last),
            Body::Vote => self.on_vote(cx, from),
            Body::Append(append) => self.on_append(cx, from, &append)?,
            Body::Accepted { index, round } => self.on_accepted(from, index, round)?,
            Body::Rejected { retry_after } => self.on_rejected(from, retry_after),
            Body::Outdated => {}
        }
        Ok(())
    }
}

impl Protocol for Raft {
    const WORD: &'static str = "raft";
    const VOLUMES: &'static [Volume] = &[log::VOLUME];
    const FLUSHES: bool = true;
    type Event = RaftEvent;
    type Options = Options;
    type Command<'a> = Request;

    fn new(config: &Config<Options>) -> Self {
        Self {
            log: Log::default(),
            role: Role::Follower { leader: None },
            commit: 0,
            values: BTreeMap::new(),
            clients: Clients::default(),
            timer: None,
            options: config.protocol.clone(),
        }
    }

    fn recovered(&mut self, _: VolumeId, number: u64, record: &[u8]) {
        self.log.recover(number, record);
    }

    fn refusal(&self) -> Option<&str> {
        self.log.recovery_error.as_deref()
    }

    fn start(&mut self, cx: &mut Context<'_>) {
        if cx.observes() {
            let term = self.log.term;
            let entries = self.log.entries.clone();
            cx.emit(RaftEvent::Recovered { term, entries });
        }
        self.reset_election_timer(cx);
    }

    fn message(
        &mut self,
        cx: &mut Context<'_>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let message = Message::parse(body).ok_or(CloseReason::Malformed)?;
        self.receive(cx, peer, message)?;
        Ok(Receipt::Kept)
    }

    fn longest_command(_: &Limits) -> usize {
        1024
    }

    fn parse(_: &Limits, line: &str) -> Result<Request, String> {
        Request::parse(line)
    }

    fn needed_role(request: &Request) -> chatroom_machine::Role {
        match request.value {
            Some(_) => chatroom_machine::Role::Speak,
            None => chatroom_machine::Role::Read,
        }
    }

    fn command(&mut self, cx: &mut Context<'_>, client: Conn, request: Request) {
        self.on_request(cx, client, request);
    }

    fn owes(&self, client: Conn) -> bool {
        self.clients.is_waiting(client)
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.timer
    }

    fn timeout(&mut self, cx: &mut Context<'_>) {
        if let Role::Leader(leader) = &mut self.role {
            leader.start_round();
            self.timer = Some(cx.now() + replication::HEARTBEAT);
        } else {
            self.campaign(cx);
        }
    }

    /// Runs after each batch of events, so that requests that arrive together share messages.
    fn flush(&mut self, cx: &mut Context<'_>) {
        self.advance_commit(cx);
        self.replicate(cx);
        self.answer_clients(cx);
    }
}

fn main() -> ExitCode {
    chatroom_cli::run_with::<Raft, _, _>("raft", Options::default(), sim::simulation)
}
