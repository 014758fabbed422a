//! The interface of a service on the replicated log.
//!
//! *Watchers* are the clients that have sent `watch` to follow the log. A *frame* is a
//! length-prefixed request or reply, the binary alternative to a line. A service's *rules* are the
//! meaning of its commands. They have versions, so that a stored log keeps its meaning when a later
//! release changes them.

use crate::replica::budget::WriteSize;
use crate::replica::escape::to_text;
use crate::replica::usage::Usage;
use crate::replica::watches::ChangeLog;
use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_consensus::InitialQuorum;
use chatroom_core::ErrorCode;
use chatroom_machine::{Duration, Role};
use core::fmt;
use core::hash::Hash;

/// The error for a command that needs a later [version of the rules](StateMachine::rules_version).
pub const OLD_RULES: &str = "not every server supports this command yet";

/// A deterministic service: every server applies the same commands in the same order, each once,
/// and so has the same state.
///
/// Commands and snapshots are bytes, and queries are text. This service adds numbers:
/// ```
/// use chatroom_store::replica::{Answer, Origin, Request, Consistency, Reply, StateMachine};
///
/// #[derive(Clone, Debug, Default, Hash)]
/// struct Sum(u64);
///
/// fn number(digits: &[u8]) -> Option<u64> {
///     str::from_utf8(digits).ok()?.parse().ok()
/// }
///
/// impl StateMachine for Sum {
///     const WORD: &'static str = "sum";
///
///     fn parse(line: &[u8], _max_len: usize) -> Result<Request<'_>, String> {
///         match line.strip_prefix(b"plus ") {
///             Some(digits) if number(digits).is_some() => Ok(Request::Command(digits.into())),
///             None if line == b"get" => {
///                 Ok(Request::Read(Consistency::Linearizable, String::new()))
///             }
///             _ => Err("expected plus NUMBER or get".into()),
///         }
///     }
///
///     fn apply(&mut self, _origin: Origin, command: &[u8]) -> Reply {
///         self.0 = self.0.wrapping_add(number(command).unwrap_or(0));
///         Reply::Client("ok".into())
///     }
///
///     fn read(&self, _question: &str) -> Answer {
///         Answer::text(format!("sum {}", self.0))
///     }
///
///     fn write_snapshot(&self, _from: &mut Vec<u8>, _end: usize, out: &mut Vec<u8>) -> bool {
///         out.extend(self.0.to_string().bytes());
///         true
///     }
///
///     fn restore(snapshot: &[u8]) -> Option<Self> {
///         number(snapshot).map(Self)
///     }
/// }
///
/// let mut sum = Sum::default();
/// let origin = Origin { index: 0, server: 2 };
/// assert_eq!(sum.apply(origin, b"5"), Reply::Client("ok".into()));
/// let mut snapshot = Vec::new();
/// sum.write_snapshot(&mut Vec::new(), usize::MAX, &mut snapshot);
/// assert_eq!(Sum::restore(&snapshot).map(|sum| sum.0), Some(5));
/// ```
pub trait StateMachine: Clone + fmt::Debug + Default + Hash {
    /// The first word of every message between servers. It distinguishes the messages of different
    /// services. See [`Protocol::WORD`](chatroom_core::Protocol::WORD).
    const WORD: &'static str;

    /// The initial members that a new group needs to start serving clients, unless its members are
    /// configured.
    const INITIAL_QUORUM: InitialQuorum = InitialQuorum::All;

    /// How long a command may wait for its decision before its client is told that there is no
    /// quorum. The limit is 16 times as long while a leader is known. `None` means no limit.
    const COMMAND_TIMEOUT: Option<Duration> = Some(Duration::from_millis(2_000));

    /// Whether the leader replies to a lone command before it announces the decision to its peers.
    /// This lowers latency, but makes it more likely that a [local](Consistency::Local) read on
    /// another server misses the acknowledged command.
    const REPLIES_FIRST: bool = false;

    /// Whether clients may let a server crash at a certain step of the protocol, as the course lab
    /// on Paxos does.
    const CRASH_POINTS: bool = false;

    /// Whether clients may send frames: see [`Protocol::FRAMES`](chatroom_core::Protocol::FRAMES).
    /// A frame contains a line in which any word may be written `LENGTH-BYTES`. If this is set,
    /// answers must not have [shared](Self::shared) bytes.
    const FRAMES: bool = false;

    /// The reason in the reply `error REASON` to a command for which there is no room. By default
    /// it has the [code](Self::error_code) [`Full`](ErrorCode::Full), and other errors
    /// [`Rejected`](ErrorCode::Rejected).
    const FULL: &'static str = "";

    /// Whether clients may download a [snapshot](Self::write_snapshot) with the command `backup`.
    const BACKUPS: bool = false;

    /// Whether `watch` with arguments is passed to [`parse`](Self::parse). The server always
    /// handles a bare `watch` itself.
    const WATCH_ARGUMENTS: bool = false;

    /// Whether the server offers `subscribe`, for which it repeats the store's `watch`. That needs a
    /// [`change_log`](Self::change_log).
    const SUBSCRIPTIONS: bool = false;

    /// Whether the service hands out ids that clients keep, and so needs a [first
    /// id](Self::set_first_id).
    const ISSUES_IDS: bool = false;

    /// The highest [version of its rules](Self::rules_version) that the service knows.
    const LATEST_RULES: u32 = 0;

    /// Returns the version of the rules by which commands are applied. Snapshots store it.
    fn rules_version(&self) -> u32 {
        0
    }

    /// Raises the version of the rules. All servers do so at the same position of the log.
    fn set_rules_version(&mut self, version: u32) {
        let _ = version;
    }

    /// Returns whether the leader should raise the rules to version 2 before this command. It does
    /// so only if all members know that version.
    fn needs_second_rules(&self, command: &[u8]) -> bool {
        let _ = command;
        false
    }

    /// Returns a command to log in place of a client's, whose meaning stored logs have fixed.
    fn command_to_log(&self, command: &[u8]) -> Option<Vec<u8>> {
        let _ = command;
        None
    }

    /// Returns a command to send in place of a query that the current rules cannot answer. The leader
    /// raises the rules when it proposes that command.
    fn query_as_command(&self, query: &str) -> Option<Vec<u8>> {
        let _ = query;
        None
    }

    /// Returns how full the service is, if it has a quota.
    fn usage(&self) -> Option<Usage> {
        None
    }

    /// Returns what a command would do to the size that counts against the quota. Servers that are
    /// low on disk space refuse growth.
    fn write_size(&self, command: &[u8]) -> WriteSize {
        let _ = command;
        WriteSize::default()
    }

    /// Returns whether a query never waits, and its reply has at most the value of one command.
    fn is_lookup(&self, query: &str) -> bool {
        let _ = query;
        false
    }

    /// Returns how many bytes of past changes the service keeps for watches. Snapshots include them.
    fn history_size(&self) -> usize {
        0
    }

    /// Forgets the oldest of those changes, until at most `size` bytes are left. Each server decides
    /// that for itself, so no command may depend on them.
    fn shorten_history(&mut self, size: usize) {
        let _ = size;
    }

    /// Sets the number, below 2<sup>61</sup>, from which the service counts the ids that it issues.
    /// Clients may still hold ids from before a restore or a loss of all state, so each new log
    /// gets its own range, in which those stale ids are unknown.
    ///
    /// This method is called before the first command, and again after each
    /// [`restore`](Self::restore), so snapshots need not contain the number. It must never lower a
    /// counter.
    fn set_first_id(&mut self, first_id: u64) {
        let _ = first_id;
    }

    /// Returns the code of the reply `error REASON`.
    #[must_use]
    fn error_code(reason: &str) -> ErrorCode {
        if reason == Self::FULL {
            ErrorCode::Full
        } else {
            ErrorCode::Rejected
        }
    }

    /// Returns the role that a client needs for a command.
    #[must_use]
    fn needed_role(command: &[u8]) -> Role {
        let _ = command;
        Role::Speak
    }

    /// Converts a reply for a client that sends frames.
    #[must_use]
    fn frame(line: &str) -> Cow<'_, [u8]> {
        line.as_bytes().into()
    }

    /// Parses a client's line or frame. The resulting command may have at most `max_len` bytes. The
    /// server's own commands, such as `add`, `remove`, `replace`, `alive` and `crash`, never reach
    /// this method.
    ///
    /// Each word of a frame arrives in one of two forms: as text with `%XX` escapes, or as a
    /// newline, the length in decimal, a space, and the raw bytes.
    ///
    /// # Errors
    /// What is wrong with the line and what was expected: one line.
    fn parse(line: &[u8], max_len: usize) -> Result<Request<'_>, String>;

    /// Applies a command. A command that [`parse`](Self::parse) would not return must have no
    /// effect.
    fn apply(&mut self, origin: Origin, command: &[u8]) -> Reply;

    /// Answers a query.
    fn read(&self, query: &str) -> Answer;

    /// Answers a query for a client that sends frames. A service can override this to skip the text
    /// that [`frame`](Self::frame) would convert.
    fn read_frame(&self, query: &str) -> Vec<u8> {
        let line = self.read(query).head;
        if line.starts_with("error ") {
            return line.into_bytes();
        }
        Self::frame(&line).into_owned()
    }

    /// Supports long polling: returns `true` if the answer to `query` would only say that nothing
    /// has changed. The server then delays the answer for up to a second, and keeps calling this
    /// method. The method may rewrite `query` into an equivalent one that is cheaper to check.
    fn has_no_news(&self, query: &mut String) -> bool {
        let _ = query;
        false
    }

    /// Returns the recent changes, if the service has the store's `watch`. The server then wakes a
    /// watch by its prefix instead of polling it.
    fn change_log(&self) -> Option<&dyn ChangeLog> {
        None
    }

    /// If `query` asks to replay history, returns the past lines that watchers were sent. The
    /// server sends them instead of calling [`read`](Self::read), and subscribes the client to new
    /// ones. Returns `None` for any other query.
    fn past(&self, query: &str) -> Option<Vec<String>> {
        let _ = query;
        None
    }

    /// Returns the history index: any data that [`past`](Self::past) needs and a
    /// [snapshot](Self::write_snapshot) lacks, as at most 1 MiB of text without newlines.
    ///
    /// The index is stored beside each snapshot and is not compared between servers, so it must not
    /// affect commands. Different indexes for the same state must differ in length, which is how a
    /// snapshot transfer tells them apart.
    fn past_index(&self) -> String {
        String::new()
    }

    /// Restores the output of [`past_index`](Self::past_index), right after its snapshot. An index
    /// that is empty or invalid must have no effect.
    fn restore_past_index(&mut self, index: &str) {
        let _ = index;
    }

    /// Returns the running timers as pairs of id and duration, in ascending order of id. A new
    /// timer must have a higher id than all earlier ones.
    ///
    /// Once a timer's duration has passed, the leader proposes [its command](Self::timer_command).
    /// That command is never applied early, but it may be applied twice or after the timer was
    /// cancelled.
    fn timers(&self) -> impl DoubleEndedIterator<Item = (u64, Duration)> {
        core::iter::empty()
    }

    /// Returns a test of whether a [timer](Self::timers) is running. The default lists all timers,
    /// ten times a second, so a service with very many should use its own index.
    fn timer_lookup(&self) -> impl Fn(u64) -> bool {
        let running: Vec<_> = self.timers().map(|(timer, _)| timer).collect();
        move |timer| running.binary_search(&timer).is_ok()
    }

    /// Returns the command to propose when the [timer](Self::timers) with this id expires.
    #[must_use]
    fn timer_command(timer: u64) -> Vec<u8> {
        let _ = timer;
        Vec::new()
    }

    /// Returns the bytes `from..to` that an [`Answer`] refers to, or their first contiguous chunk.
    /// They are sent without a copy: see [`Protocol::shared`](chatroom_core::Protocol::shared).
    fn shared(&self, from: u64, to: u64) -> &[u8] {
        let _ = (from, to);
        &[]
    }

    /// Returns the offset of the first [shared](Self::shared) byte that still exists. The server
    /// disconnects clients that have yet to read earlier ones.
    fn first_shared(&self) -> u64 {
        0
    }

    /// Appends the next chunk of a snapshot to `out`, until `out` has `end` bytes or slightly more.
    /// `from` is a cursor for the implementation's own use, and is empty on the first call. Returns
    /// whether the snapshot is complete.
    ///
    /// A small state may be one chunk. If there are several, the server writes them from a clone
    /// while it applies commands to the original, so cloning must be cheap. The service must limit
    /// the total size, for example to 48 MiB: a server panics if a snapshot exceeds
    /// [`RECORD_MAX`](chatroom_machine::RECORD_MAX).
    fn write_snapshot(&self, from: &mut Vec<u8>, end: usize, out: &mut Vec<u8>) -> bool;

    /// Restores the concatenated chunks of [`write_snapshot`](Self::write_snapshot), or their
    /// escaped text form. Returns `None` if the snapshot is invalid.
    fn restore(snapshot: &[u8]) -> Option<Self>;

    /// Restores a snapshot incrementally: reads about `size` bytes from the offset `at`, which is 0
    /// on the first call. Returns the offset for the next call, which equals `snapshot.len()` when
    /// done, or `None` if the snapshot is invalid.
    fn restore_part(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize> {
        let _ = (at, size);
        *self = Self::restore(snapshot)?;
        Some(snapshot.len())
    }

    /// Returns how many commands watchers miss when this state, from a peer's snapshot, replaces
    /// `before`, as pairs of originating server and count. Only services that use
    /// [`Reply::Delivered`] need it.
    fn missed(&self, before: &Self) -> Vec<(u32, u64)> {
        let _ = before;
        Vec::new()
    }

    /// Returns the number of entries and their size in bytes, for metrics. Without a disk, the size
    /// also determines how much of the log is kept.
    fn size(&self) -> (u64, u64) {
        (0, 0)
    }
}

/// A client's request to a service.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request<'a> {
    /// A command to apply, by way of the log.
    Command(Cow<'a, [u8]>),
    /// A query to answer from the state, outside of the log.
    Read(Consistency, String),
}

impl Request<'_> {
    /// Copies what is borrowed from the client's line.
    #[must_use]
    pub fn into_owned(self) -> Request<'static> {
        match self {
            Self::Command(command) => Request::Command(Cow::Owned(command.into_owned())),
            Self::Read(consistency, query) => Request::Read(consistency, query),
        }
    }
}

/// What the state must include before a query is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Consistency {
    /// Whatever the server has applied. The answer is immediate, unless an earlier query of the
    /// same client is unanswered.
    Local,
    /// Whatever the server has applied once all earlier commands of the same client have completed.
    ReadYourWrites,
    /// Every command, of any client, that was answered before the query arrived.
    Linearizable,
}

/// The origin of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The number of commands before this one in the log.
    pub index: u64,
    /// The id of the server that received the command from a client.
    pub server: u32,
}

/// The reply to a command that was applied, without a line ending.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// No reply.
    None,
    /// A reply to the client that sent the command.
    Client(Cow<'static, str>),
    /// A reply to every client of every server.
    AllClients(String),
    /// Makes every server send `delivered SENDER COMMAND` to its watchers, at no cost if it has
    /// none. A server that skips commands by installing a snapshot sends `gap SENDER COUNT`
    /// instead. `SENDER` is the id of the server that received the commands, and `COUNT` is how
    /// many were skipped.
    ///
    /// `COMMAND` is the raw log entry, so this does not suit a service wrapped in
    /// [`Sessions`](crate::replica::Sessions), which adds a header.
    Delivered,
}

/// The answer to a query: text, followed by bytes of the service that are sent without a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// The text, without a line ending.
    pub head: String,
    /// Where the [shared](StateMachine::shared) bytes begin.
    pub from: u64,
    /// The offset just past the last shared byte.
    pub to: u64,
}

impl Answer {
    /// Creates an answer without shared bytes.
    #[must_use]
    pub const fn text(head: String) -> Self {
        Self {
            head,
            from: 0,
            to: 0,
        }
    }
}

/// Appends all parts of a snapshot.
pub fn write_all(machine: &impl StateMachine, out: &mut Vec<u8>) {
    let mut from = Vec::new();
    while !machine.write_snapshot(&mut from, usize::MAX, out) {}
}

/// Returns a snapshot as escaped text.
pub fn snapshot_of(machine: &impl StateMachine) -> String {
    let mut bytes = Vec::new();
    write_all(machine, &mut bytes);
    to_text(&bytes).into_owned()
}

/// Parses a line for a service whose requests are text.
///
/// # Errors
/// Those of `parse`.
pub fn parse_as_text(
    line: &[u8],
    parse: impl Fn(&str) -> Result<Request<'_>, String>,
) -> Result<Request<'_>, String> {
    match to_text(line) {
        Cow::Borrowed(line) => parse(line),
        Cow::Owned(line) => parse(&line).map(Request::into_owned),
    }
}
