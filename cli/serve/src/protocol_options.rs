//! The options of `chatroom serve` that only some protocols have.

use crate::choice::Choice;
use crate::commit_by::CommitBy;
use crate::order::Order;
use chatroom_commit::PIPELINE_MAX;
use chatroom_host::parts::expecting;
use clap::{Args, ValueEnum};

/// The choice of a protocol, and its options.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct ProtocolOptions {
    /// The protocol to run. All servers of a grid must use the same protocol.
    #[arg(long, env = "CHATROOM_PROTOCOL", value_enum, default_value = "chat")]
    pub(crate) protocol: Choice,
    /// This server's failure domain, unless the grid file sets its `zone` (--protocol agents only).
    ///
    /// Use this where a scheduler, such as Kubernetes, decides where a server runs. If one server
    /// has this option, every server of the grid needs it.
    #[arg(long, env = "CHATROOM_ZONE", value_name = "NAME", value_parser = crate::agent_types::zone)]
    pub(crate) zone: Option<String>,
    /// The order in which servers deliver messages (--protocol chat only).
    #[arg(
        long,
        env = "CHATROOM_ORDER",
        value_name = "ORDER",
        value_enum,
        default_value = "fifo"
    )]
    pub(crate) order: Order,
    /// The commit protocol (--protocol commit only).
    #[arg(
        long,
        env = "CHATROOM_COMMIT",
        value_name = "HOW",
        value_enum,
        default_value = "3pc"
    )]
    pub(crate) commit: CommitBy,
    /// The number of transactions that may run concurrently (--protocol commit only).
    #[arg(
        long,
        env = "CHATROOM_PIPELINE",
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(PIPELINE_MAX))
    )]
    pub(crate) pipeline: u32,
    /// How the server votes (--protocol commit only).
    #[arg(
        long,
        env = "CHATROOM_VOTE",
        value_name = "HOW",
        value_enum,
        default_value = "command"
    )]
    pub(crate) vote: VoteBy,
    /// How replies to clients are delimited (--protocol chat, commit, paxos and chain).
    #[arg(
        long,
        env = "CHATROOM_FRAMING",
        value_name = "HOW",
        value_enum,
        default_value = "lines"
    )]
    pub(crate) framing: Frame,
    /// The initial voters of a new group, as in 0,1,2 (--protocol paxos and kv, and --order total).
    ///
    /// By default, every server of the grid is a voter. With this option, the group starts once all
    /// the listed servers are up at the same time. Use `add`, `remove` and `replace` to change the
    /// voters later.
    #[arg(
        long,
        env = "CHATROOM_MEMBERS",
        value_name = "IDS",
        value_delimiter = ',',
        value_parser = expecting::<u32>("ids of servers, such as 0,1,2")
    )]
    pub(crate) members: Vec<u32>,
    /// Where data must be stored before it is acknowledged (--protocol paxos, kv and agents, and
    /// --order total).
    #[arg(
        long,
        env = "CHATROOM_DURABILITY",
        value_name = "WHERE",
        value_enum,
        default_value = "disk"
    )]
    pub(crate) durability: Durability,
}

impl ProtocolOptions {
    /// Returns the protocol that `--protocol` and `--order` select.
    pub(crate) const fn choice(&self) -> Choice {
        self.protocol.in_order(self.order)
    }
}

/// How a server of `--protocol commit` votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum VoteBy {
    /// Vote YES, unless a client has sent `vote NO` before.
    Command,
    /// Like `command`, but also vote NO if a song's URL is longer than the server's id plus 5.
    Length,
}

/// How replies to a client are delimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Frame {
    /// Each reply ends in a newline.
    Lines,
    /// Each reply begins with its length and a hyphen, as in `10-ack commit`.
    Length,
}

/// Where data must be stored before it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Durability {
    /// On the disks of a majority, which survives a crash of all servers.
    Disk,
    /// In the memory of a majority, which survives a crash of a minority. A restarted server has
    /// lost everything, and votes again once it has caught up. If a majority fails at the same
    /// time, the group halts until all its servers are restarted.
    Memory,
}
