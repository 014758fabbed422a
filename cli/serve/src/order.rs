//! The order in which the servers of a chat deliver its messages, for `serve` and `sim`.

use clap::ValueEnum;

/// An order of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Order {
    /// Each server's messages are delivered in the order in which it sent them.
    Fifo,
    /// All servers deliver all messages in the same order. Needs a majority to be up.
    Total,
}
