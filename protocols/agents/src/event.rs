//! Events of agents, for logs and checkers.

use crate::agent::Address;
use crate::state::Observed;
use crate::table::{Stage, Table};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::{Conn, Event, Level};
use core::fmt;

/// An event of a server with agents.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum AgentsEvent {
    /// This server decides what the replicas of a shard receive.
    Leading {
        /// The name of the agent.
        agent: Arc<str>,
        /// The number of the shard; 0 if there is only one.
        shard: u32,
    },
    /// An agent without stored state has lost it, because most of its replicas ended.
    Lost {
        /// The name of the agent.
        agent: Arc<str>,
    },
    /// This server goes on with another version of the table.
    Table(Arc<Table>),
    /// This server's file has other agents than the table, which counts.
    Outdated,
    /// An agent could not restore what its own snapshot says of a bucket that moves.
    Unreadable {
        /// The name of the agent.
        agent: Arc<str>,
    },
    /// An agent has panicked on a message, and goes on without what it sent in that turn.
    Panicked {
        /// The name of the agent.
        agent: Arc<str>,
    },
    /// A peer's file has other agents, and there is no table yet. They share only those that both have.
    Differs {
        /// The peer.
        peer: u32,
    },
    /// A replica has learned something else than another one for a slot of its log.
    Disagreement {
        /// The name of the agent.
        agent: Arc<str>,
        /// The slot.
        slot: u64,
    },
    /// A replica on this server was behind, and goes on with the state of another one.
    Restored {
        /// The name of the agent.
        agent: Arc<str>,
        /// The number of the shard.
        shard: u32,
    },
    /// A client of this server sent a message to an agent. Only emitted with
    /// [`Config::observe`](chatroom_core::Config::observe) or while a client [traces](crate::Order::Trace),
    /// like all that follow.
    Asked {
        /// The client.
        client: Conn,
        /// How the agent knows it, for this message.
        sender: Address,
        /// The name of the agent.
        agent: Arc<str>,
        /// The message.
        message: Vec<u8>,
    },
    /// A client of this server is sent an answer, or an error instead.
    Answered {
        /// The client.
        client: Conn,
        /// The sender of the message that is answered.
        sender: Address,
        /// Whether it is sent an error, since the answer is unknown.
        is_error: bool,
        /// The answer without its last newline, or the reason for the error.
        text: Vec<u8>,
    },
    /// A replica on this server answered a local read by its state after so many messages. A client that
    /// traces is not told.
    Read {
        /// The client.
        client: Conn,
        /// The name of the agent.
        agent: Arc<str>,
        /// The message.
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
    /// A peer is ignored, because its release can't read the format that the grid has moved on to.
    #[non_exhaustive]
    EarlierRelease {
        /// The peer.
        peer: u32,
    },
    /// Something about an agent needs the attention of its developer or operator. The agent goes on.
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
}

impl Event for AgentsEvent {
    fn level(&self) -> Level {
        match self {
            Self::Leading { .. }
            | Self::Restored { .. }
            | Self::Asked { .. }
            | Self::Answered { .. }
            | Self::Read { .. }
            | Self::Handled { .. } => Level::Debug,
            Self::Table(_) => Level::Info,
            Self::Lost { .. }
            | Self::Outdated
            | Self::EarlierRelease { .. }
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
            Self::EarlierRelease { peer } => ("earlier_release", Some(*peer)),
            Self::Warning { .. } => ("agent_warning", None),
            Self::Stopped { .. } => ("agent_stopped", None),
            Self::Outdated => ("outdated", None),
            Self::Unreadable { .. } => ("unreadable", None),
            Self::Panicked { .. } => ("panicked", None),
            Self::Differs { peer } => ("differs", Some(*peer)),
            Self::Disagreement { .. } => ("disagreement", None),
            Self::Restored { .. } => ("restored", None),
            Self::Asked { .. } => ("asked", None),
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
            Self::EarlierRelease { peer } => write!(
                f,
                "server {peer} is ignored: its release can't read the records of this grid, so upgrade it"
            ),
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
            Self::Restored { agent, shard } => {
                write!(f, "{agent}, shard {shard}, goes on with a peer's state")
            }
            Self::Asked {
                sender,
                agent,
                message,
                ..
            } => {
                let (sender, message) = (sender.describe(), String::from_utf8_lossy(message));
                write!(f, "{sender} asks {agent}: {message}")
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
                let (index, sender) = (observed.index, observed.sender.describe());
                let message = String::from_utf8_lossy(&observed.message);
                write!(f, "{sender} reads {agent} after {index} messages: {message}")
            }
            Self::Handled {
                agent,
                shard,
                observed,
            } => {
                let (index, sender) = (observed.index, observed.sender.describe());
                let message = String::from_utf8_lossy(&observed.message);
                write!(
                    f,
                    "{agent}, shard {shard}, handled message {index} of {sender}: {message}"
                )
            }
        }
    }
}
