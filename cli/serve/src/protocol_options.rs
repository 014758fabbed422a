//! The values of options that only some protocols have.

use clap::ValueEnum;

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
