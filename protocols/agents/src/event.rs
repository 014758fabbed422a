//! Events of agents, for logs and checkers.

use crate::agent::Address;
use crate::table::{Stage, Table};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::{Conn, Duration, Event, Level};
use core::fmt;

/// A record of a message that an agent handled, for traces and checkers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Observed {
    /// Identifies the bucket's history. It changes when the agent loses its state.
    pub epoch: u64,
    /// The version of the table whose settings the agent had.
    pub version: u64,
    /// The bucket of the agent.
    pub bucket: u16,
    /// How many messages that bucket handled before.
    pub index: u64,
    /// The time that the agent saw as [`Turn::now`](crate::Turn::now).
    pub now: Duration,
    /// The port at which the message arrived: the label by which the agent tells its inputs apart.
    pub port: Box<str>,
    /// The sender of the message.
    pub sender: Address,
    /// The sender's epoch, if the sender is an agent.
    pub sent_in: u64,
    /// The message.
    pub message: Vec<u8>,
    /// Correlation ids for tracing: one for this message, then one for each message to an agent and
    /// each timer that it caused. Sender and receiver compute the same id for a message. Ids are
    /// hashes, so equal messages between the same two buckets share one.
    pub marks: Vec<u64>,
}

/// What a server that runs agents acts on the world through.
pub(crate) type Cx<'a> = chatroom_core::Context<'a, AgentsEvent>;

/// An event that a server running [`Agents`](crate::Agents) reports to logs, traces and checkers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum AgentsEvent {
    /// This server's replica has become the leader of a shard.
    Leading {
        /// The name of the agent.
        agent: Arc<str>,
        /// The number of the shard; 0 if there is only one.
        shard: u32,
    },
    /// A non-durable agent has lost its state because at least half of its replicas exited. It
    /// restarts empty.
    Lost {
        /// The name of the agent.
        agent: Arc<str>,
    },
    /// This server has installed a version of the table of agents.
    Table(Arc<Table>),
    /// The agents in this server's configuration file differ from the stored table. The table wins.
    Outdated,
    /// An agent failed to restore the snapshot of a key bucket that is moving between its shards.
    Unreadable {
        /// The name of the agent.
        agent: Arc<str>,
    },
    /// An agent panicked while handling a message. Its outputs for that message were dropped, and
    /// it keeps running.
    Panicked {
        /// The name of the agent.
        agent: Arc<str>,
    },
    /// A peer has a different table of agents with the same version, as when their configuration
    /// files differ at the first start. The two servers cooperate only on the agents that both
    /// files have.
    Differs {
        /// The peer.
        peer: u32,
    },
    /// Two replicas have committed different values for the same log slot, which violates safety.
    Disagreement {
        /// The name of the agent.
        agent: Arc<str>,
        /// The slot.
        slot: u64,
    },
    /// A replica on this server has caught up by installing a peer's snapshot.
    Restored {
        /// The name of the agent.
        agent: Arc<str>,
        /// The number of the shard.
        shard: u32,
    },
    /// A client of this server sent a request that goes through an agent's log. Like `Answered` and
    /// `Handled`, this is emitted only with [`Config::observe`](chatroom_core::Config::observe) or
    /// while a client [traces](crate::Order::Trace).
    Asked {
        /// The client.
        client: Conn,
        /// The address that the agent sees as the sender, which identifies this request.
        sender: Address,
        /// The name of the agent.
        agent: Arc<str>,
        /// The message.
        message: Vec<u8>,
    },
    /// This server sent a reply or an error to a client.
    Answered {
        /// The client.
        client: Conn,
        /// The sender address of the request, as in its `Asked` event.
        sender: Address,
        /// Whether the server sent an error of its own instead of the agent's reply.
        is_error: bool,
        /// The answer without its last newline, or the reason for the error.
        text: Vec<u8>,
    },
    /// A client of this server had a read answered without the log, by a replica on this server or
    /// by the leader. Emitted only with [`Config::observe`](chatroom_core::Config::observe), and
    /// not included in traces.
    Read {
        /// The client.
        client: Conn,
        /// The name of the agent.
        agent: Arc<str>,
        /// The request, with the number of messages that the state had applied.
        observed: Observed,
    },
    /// A replica on this server handled a message.
    Handled {
        /// The name of the agent.
        agent: Arc<str>,
        /// The number of the shard.
        shard: u32,
        /// The message.
        observed: Observed,
    },
    /// Something about an agent needs the attention of its developer or operator. The agent keeps
    /// running.
    #[non_exhaustive]
    Warning {
        /// The name of the agent.
        agent: Arc<str>,
        /// What happened, and what to do about it.
        text: String,
    },
    /// A replica on this server has stopped applying its log and answering. It keeps its data.
    #[non_exhaustive]
    Stopped {
        /// The name of the agent.
        agent: Arc<str>,
        /// The number of the shard.
        shard: u32,
        /// Why, and what to do about it.
        reason: String,
    },
    /// The request of the preceding `Asked` event belongs to a client's session, in which a retried
    /// request takes effect only once. A retry is answered without a `Handled` event.
    #[non_exhaustive]
    InSession {
        /// The sender address of the request.
        sender: Address,
        /// The id of the session.
        session: u64,
        /// The number of the request in the session.
        number: u64,
    },
    /// A replica on this server is receiving a large snapshot. Emitted at its start, at its end,
    /// and every few seconds in between.
    #[non_exhaustive]
    Receiving {
        /// The name of the agent.
        agent: Arc<str>,
        /// The number of the shard.
        shard: u32,
        /// How many bytes have arrived.
        received: u64,
        /// The estimated size in bytes. It equals `received` only at the end.
        expected: u64,
    },
    /// This server has no working link to a peer, and now exchanges its messages with that peer
    /// through another server.
    #[non_exhaustive]
    Tunnel {
        /// The peer.
        peer: u32,
        /// The server that passes the messages on.
        relay: u32,
    },
    /// The states of this server's replicas have shrunk so far that the process should return its
    /// free memory to the system.
    #[non_exhaustive]
    Shrunk {
        /// By how many bytes of their quotas.
        bytes: u64,
    },
}

impl Event for AgentsEvent {
    fn level(&self) -> Level {
        match self {
            Self::Leading { .. }
            | Self::Restored { .. }
            | Self::Shrunk { .. }
            | Self::Asked { .. }
            | Self::InSession { .. }
            | Self::Answered { .. }
            | Self::Read { .. }
            | Self::Handled { .. } => Level::Debug,
            Self::Table(_) | Self::Receiving { .. } | Self::Tunnel { .. } => Level::Info,
            Self::Lost { .. }
            | Self::Outdated
            | Self::Warning { .. }
            | Self::Stopped { .. }
            | Self::Unreadable { .. }
            | Self::Panicked { .. }
            | Self::Differs { .. }
            | Self::Disagreement { .. } => Level::Warn,
        }
    }

    fn kind(&self) -> (&'static str, Option<u32>) {
        match self {
            Self::Leading { .. } => ("leading", None),
            Self::Lost { .. } => ("lost", None),
            Self::Table(_) => ("table", None),
            Self::Warning { .. } => ("agent_warning", None),
            Self::Stopped { .. } => ("agent_stopped", None),
            Self::Outdated => ("outdated", None),
            Self::Unreadable { .. } => ("unreadable", None),
            Self::Panicked { .. } => ("panicked", None),
            Self::Differs { peer } => ("differs", Some(*peer)),
            Self::Disagreement { .. } => ("disagreement", None),
            Self::Receiving { .. } => ("receiving", None),
            Self::Tunnel { peer, .. } => ("tunnel", Some(*peer)),
            Self::Restored { .. } => ("restored", None),
            Self::Shrunk { .. } => ("shrunk", None),
            Self::Asked { .. } => ("asked", None),
            Self::InSession { .. } => ("in_session", None),
            Self::Answered { .. } => ("answered", None),
            Self::Read { .. } => ("read", None),
            Self::Handled { .. } => ("handled", None),
        }
    }
}

impl fmt::Display for AgentsEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leading { agent, shard } => write!(f, "leading {agent}, shard {shard}"),
            Self::Lost { agent } => write!(
                f,
                "{agent} begins again: it stores nothing, and most of its replicas ended"
            ),
            Self::Table(table) => {
                let stage = match table.stage {
                    Stage::Settled => "no change is unfinished",
                    Stage::Preparing => "a change is being prepared",
                    Stage::Moving => "a change is being carried out",
                };
                write!(f, "version {} of the table of agents: {stage}", table.version)
            }
            Self::Warning { agent, text } => write!(f, "agent {agent}: {text}"),
            Self::Stopped { agent, shard, reason } => {
                write!(f, "agent {agent}, shard {shard}, has stopped on this server: {reason}")
            }
            Self::Outdated => f.write_str(
                "the file has other agents than the running grid: `chatroom grid plan` shows the difference",
            ),
            Self::Unreadable { agent } => write!(
                f,
                "{agent} can't restore its own snapshot of a bucket that moves: its keys wait for a program that can"
            ),
            Self::Panicked { agent } => {
                write!(f, "{agent} has panicked on a message: its state stays as the panic left it")
            }
            Self::Differs { peer } => write!(
                f,
                "server {peer} has other agents: all servers need the same file at their first start"
            ),
            Self::Disagreement { agent, slot } => write!(
                f,
                "a replica of {agent} has a different decision for slot {slot}: the first one is kept"
            ),
            Self::Receiving { agent, shard, received, expected } => write!(
                f,
                "{agent}, shard {shard}, has received {} of about {} KiB of a peer's snapshot",
                received >> 10,
                expected >> 10
            ),
            Self::Tunnel { peer, relay } => {
                write!(f, "server {peer} is reached through server {relay}, until their link works")
            }
            Self::Restored { agent, shard } => {
                write!(f, "{agent}, shard {shard}, goes on with a peer's state")
            }
            Self::Shrunk { bytes } => write!(f, "the states have shrunk by {} KiB", bytes >> 10),
            Self::Asked {
                sender,
                agent,
                message,
                ..
            } => {
                let sender = sender.describe();
                let message = String::from_utf8_lossy(message);
                write!(f, "{sender} asks {agent}: {message}")
            }
            Self::InSession { sender, session, number } => {
                write!(f, "{} is number {number} of session {session}", sender.describe())
            }
            Self::Answered {
                sender, is_error, ..
            } => {
                let what = if *is_error { "an error" } else { "an answer" };
                write!(f, "{} gets {what}", sender.describe())
            }
            Self::Read {
                agent, observed, ..
            } => {
                let index = observed.index;
                let sender = observed.sender.describe();
                let message = String::from_utf8_lossy(&observed.message);
                write!(f, "{sender} reads {agent} after {index} messages: {message}")
            }
            Self::Handled {
                agent,
                shard,
                observed,
            } => {
                let index = observed.index;
                let sender = observed.sender.describe();
                let message = String::from_utf8_lossy(&observed.message);
                write!(
                    f,
                    "{agent}, shard {shard}, handled message {index} of {sender}: {message}"
                )
            }
        }
    }
}
