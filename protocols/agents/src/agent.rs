//! The [`Agent`] trait, which developers implement, and the types that its methods use.

mod address;
mod turn;

pub use address::Address;
pub(crate) use address::{BucketAddress, Origin};
pub(crate) use turn::Output;
pub use turn::{MAX_MESSAGE, Turn, TurnId};

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::hash::Hash;

/// A deterministic state machine that handles one message at a time.
///
/// The configuration file of the grid says whether an agent is replicated, sharded or durable, and
/// which agents its routes lead to. The agent's code is the same in every case. Every replica
/// handles each message independently, so the result must depend only on the agent's state, the
/// message and the [`Turn`].
///
/// This agent hands out ticket numbers:
/// ```
/// use chatroom_agents::{Agent, Turn, harness};
///
/// #[derive(Clone, Debug, Default, Hash)]
/// struct Tickets(u64);
///
/// impl Agent for Tickets {
///     const MESSAGES: &'static [&'static str] = &["next"];
///
///     fn handle(&mut self, turn: &mut Turn<'_>, _message: &[u8]) {
///         self.0 += 1;
///         turn.reply(format!("ticket {}", self.0));
///     }
///
///     fn snapshot(&self, out: &mut Vec<u8>) {
///         out.extend(self.0.to_le_bytes());
///     }
///
///     fn restore(snapshot: &[u8]) -> Option<Self> {
///         Some(Self(u64::from_le_bytes(snapshot.try_into().ok()?)))
///     }
/// }
///
/// harness::check::<Tickets>(1_000);
/// ```
///
/// # Determinism
///
/// The leader logs a checksum of the replies, messages and timers of each batch, and releases them
/// once that is committed. So a request takes two rounds of consensus, and what was sent stays
/// valid even if the handler changes. Replicas also compare their states: up to 4 KiB after every
/// batch, and up to 8 MiB soon after a request, with pauses of a second for each MiB and shard. A
/// difference in a larger state, or one just before a crash, is detected only when it shows in an
/// output. A replica that differs stops, and copies its leader's state.
///
/// # When an agent misbehaves
///
/// The server's log names the agent in each of these cases.
///
/// - If `handle` panics, the sender gets an error, and all that the call has sent is dropped. The
///   state stays as the panic left it, on all replicas alike.
/// - If a sharded receiver's `key` panics or returns [`Key::All`] for another agent's message, that
///   agent gets an error at the route's port.
/// - If `snapshot` panics, the agent goes on, but the server's log on disk grows until the agent is
///   corrected or suspended.
/// - If `clone`, `default` or the conversion to a new type panics, or `restore` on a stored
///   snapshot, or `snapshot` during resharding, the replica stops and keeps its data. Its clients
///   get `unavailable`, and its server is not ready.
/// - If `restore` returns `None` for a stored snapshot, the server exits with status 5. Its files
///   stay, so start the previous program again.
/// - If `restore` fails on a peer's snapshot, the replica can't catch up.
/// - If a function never returns, each server that calls it hangs.
/// - A message on a route that the grid's file does not define is dropped. So is an error in reply
///   to an error, since that exchange would never end. An error is a message whose first word is
///   `error`.
/// - At a shard's limit of undelivered messages or of timers, clients get `full`. At twice the
///   limit, other agents' messages wait. At four times, timers wait too, and the agent's clock
///   pauses. Nothing is dropped.
pub trait Agent: Clone + fmt::Debug + Default + Hash + Send + Sync + 'static {
    /// An example of each kind of message that the agent accepts. The examples are used to validate
    /// the grid's file, to generate requests in tests and simulations, and in help texts.
    ///
    /// Examples may contain placeholders. A word in capitals becomes one of a few random words, so
    /// that messages often share a key. `A..B` becomes a number from `A` to `B`, and `REPLY` the
    /// last word of an earlier reply. All other words are literal. Placeholders also work between
    /// punctuation, as in `{"name":"NAME","amount":1..9}`.
    const MESSAGES: &'static [&'static str];

    /// The names of the routes on which the agent [sends](Turn::send) messages. The grid's file
    /// connects each route to its receiving agents. The name `*` allows undeclared routes too.
    const ROUTES: &'static [&'static str] = &[];

    /// The names of the configuration values that the agent [reads](Turn::attribute). The grid's
    /// file may set only these.
    const ATTRIBUTES: &'static [&'static str] = &[];

    /// Handles one message. Use `turn` to reply, to send messages and to set timers.
    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]);

    /// Serializes the agent's whole state, and appends it to `out`.
    fn snapshot(&self, out: &mut Vec<u8>);

    /// Appends the next chunk of the [snapshot](Self::snapshot), of about `size` bytes, to `out`.
    /// Returns whether the snapshot is complete. `from` is the agent's own cursor: it is empty on
    /// the first call, and is passed unchanged to the next call.
    ///
    /// The default writes the whole snapshot at once, which blocks the server meanwhile. An agent
    /// with many MiB of state should override it, and should be cheap to clone: the server clones
    /// an agent that must handle a message while its snapshot is being written.
    fn snapshot_part(&self, from: &mut Vec<u8>, size: usize, out: &mut Vec<u8>) -> bool {
        let _ = (from, size);
        self.snapshot(out);
        true
    }

    /// Restores the output of [`snapshot`](Self::snapshot), or returns `None` if it is invalid.
    fn restore(snapshot: &[u8]) -> Option<Self>;

    /// Restores about `size` bytes of `snapshot`, starting at the offset `at`. The first call is on
    /// a default state, with offset 0.
    ///
    /// Returns the offset for the next call, `snapshot.len()` when done, or `None` if the snapshot
    /// is invalid. The default restores the whole snapshot at once.
    fn restore_part(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize> {
        let _ = (at, size);
        *self = Self::restore(snapshot)?;
        Some(snapshot.len())
    }

    /// Returns the key that `message` reads or writes, which selects the shard that handles it.
    /// Shards share no state, so a sharded agent can't handle a message with [`Key::All`], the
    /// default.
    #[must_use]
    fn key(message: &[u8]) -> Key<'_> {
        let _ = message;
        Key::All
    }

    /// Returns whether handling `message` may do more than read the state and reply. The default is
    /// `true`. One replica answers a read-only message without the log: linearizably, or from
    /// whatever state it has if the grid's file has `reads = "local"`. The handler may run more
    /// than once for it, and must not change the state. A linearizable read still goes through the
    /// log if it sends, sets a timer, or its reply depends on the turn's time, id or sender.
    #[must_use]
    fn changes(message: &[u8]) -> bool {
        let _ = message;
        true
    }
}

/// The part of an agent's state that a message reads or writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Key<'a> {
    /// The whole state.
    All,
    /// Only the state that belongs to this key.
    One(&'a [u8]),
}

pub(crate) fn is_error(message: &[u8]) -> bool {
    message.split(|byte| b" :".contains(byte)).next() == Some(b"error")
}

/// Returns the first 40 characters of a message in quotes, for use in error texts.
pub(crate) fn echo(message: &[u8]) -> String {
    let text = String::from_utf8_lossy(message);
    let short: String = text.chars().take(40).collect();
    format!("{short:?}")
}
