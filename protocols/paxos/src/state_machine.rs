//! The interface of a service on the replicated log.

use crate::escape::to_text;
use alloc::borrow::{Cow, ToOwned};
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_consensus::InitialQuorum;
use chatroom_core::ErrorCode;
use chatroom_machine::{Duration, Role};
use core::fmt;
use core::hash::Hash;

/// A deterministic service: every server applies the same commands in the same order, each once,
/// and so has the same state.
///
/// Commands, queries and snapshots are text without newlines, unless the service implements the methods
/// for bytes. This service adds numbers:
/// ```
/// use chatroom_paxos::{Answer, Origin, Request, Consistency, Reply, StateMachine};
///
/// #[derive(Clone, Debug, Default, Hash)]
/// struct Sum(u64);
///
/// impl StateMachine for Sum {
///     const WORD: &'static str = "sum";
///
///     fn parse(line: &str, _max_len: usize) -> Result<Request<'_>, String> {
///         match line.split_once(' ') {
///             Some(("add", number)) if number.parse::<u64>().is_ok() => Ok(Request::Command(number.into())),
///             None if line == "get" => Ok(Request::Read(Consistency::Linearizable, String::new())),
///             _ => Err(format!("unknown command {line:?}: expected add NUMBER or get")),
///         }
///     }
///
///     fn apply(&mut self, _origin: Origin, command: &str) -> Reply {
///         self.0 = self.0.wrapping_add(command.parse().unwrap_or(0));
///         Reply::Client("ok".into())
///     }
///
///     fn read(&self, _question: &str) -> Answer {
///         Answer::text(format!("sum {}", self.0))
///     }
///
///     fn snapshot(&self, text: &mut String) {
///         text.push_str(&self.0.to_string());
///     }
///
///     fn restore(snapshot: &str) -> Option<Self> {
///         Some(Self(snapshot.parse().ok()?))
///     }
/// }
///
/// let mut sum = Sum::default();
/// let origin = Origin { index: 0, server: 2 };
/// assert_eq!(sum.apply(origin, "5"), Reply::Client("ok".into()));
/// let mut text = String::new();
/// sum.snapshot(&mut text);
/// assert_eq!(Sum::restore(&text).map(|sum| sum.0), Some(5));
/// ```
pub trait StateMachine: Clone + fmt::Debug + Default + Hash {
    /// The first word of every message between servers. It distinguishes the messages of different
    /// services. See [`Protocol::WORD`](chatroom_core::Protocol::WORD).
    const WORD: &'static str;

    /// The initial members that a new group needs to start serving clients, unless its members are
    /// configured.
    const INITIAL_QUORUM: InitialQuorum = InitialQuorum::All;

    /// How long a command may wait for its decision before its client is told that there is no
    /// quorum. `None` means no limit.
    const COMMAND_TIMEOUT: Option<Duration> = Some(Duration::from_millis(2_000));

    /// Whether the reply to a single command is sent before its decision is announced to the other
    /// servers, which is faster. Its client then more often finds the command missing in a
    /// [local](Consistency::Local) query at another server.
    const REPLIES_FIRST: bool = false;

    /// Whether clients may let a server crash at a certain [step](crate::CrashPoint) of the protocol,
    /// as the lab does.
    const CRASH_POINTS: bool = false;

    /// Whether clients may send frames: see [`Protocol::FRAMES`](chatroom_core::Protocol::FRAMES).
    /// A frame contains a line in which any word may be written `LENGTH-BYTES`;
    /// [`parse`](Self::parse) receives that word with `%XX` for every byte that is not allowed in
    /// one, and [`parse_bytes`](Self::parse_bytes) the bytes. If this is set, answers must not have
    /// [shared](Self::shared) bytes.
    const FRAMES: bool = false;

    /// The reason in the reply `error REASON` to a command for which there is no room. By default it has
    /// the [code](Self::error_code) [`Full`](ErrorCode::Full), and other errors [`Rejected`](ErrorCode::Rejected).
    const FULL: &'static str = "";

    /// Whether clients may read a [snapshot](Self::write_snapshot) with the command `backup`.
    const BACKUPS: bool = false;

    /// Whether `watch` with arguments is a line for the service. Without any it never is.
    const WATCH_ARGUMENTS: bool = false;

    /// Whether the service has an [index of its past](Self::past_index), which peers then send with a snapshot.
    const INDEXES_PAST: bool = false;

    /// Whether the service hands out ids that clients keep, and so needs a [first id](Self::set_first_id).
    const ISSUES_IDS: bool = false;

    /// Sets the number from which ids count, which is below 2<sup>61</sup>. Clients can outlive a group's
    /// history, so each history has its own range of ids, and refuses those of the others.
    ///
    /// It is called before the first command. Snapshots need not contain the number: it is set again
    /// after each [restore](Self::restore), which must not lower any counter.
    fn set_first_id(&mut self, first_id: u64) {
        let _ = first_id;
    }

    /// Returns the code of the reply `error REASON`.
    #[must_use]
    fn error_code(reason: &str) -> ErrorCode {
        match reason == Self::FULL {
            true => ErrorCode::Full,
            false => ErrorCode::Rejected,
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

    /// Parses a client's line. The resulting command may have at most `max_len` bytes.
    ///
    /// # Errors
    /// What is wrong with the line and what was expected: one line.
    fn parse(line: &str, max_len: usize) -> Result<Request<'_>, String>;

    /// Parses a client's line or frame into a command of any bytes. A word of a frame is text with `%XX`,
    /// or a newline, the number of its bytes, a space, and the bytes themselves.
    ///
    /// # Errors
    /// As [`parse`](Self::parse), which this calls by default.
    fn parse_bytes(line: &[u8], max_len: usize) -> Result<Request<'_, [u8]>, String> {
        Ok(match to_text(line) {
            Cow::Borrowed(line) => Self::parse(line, max_len)?.into(),
            Cow::Owned(line) => Request::from(Self::parse(&line, max_len)?).into_owned(),
        })
    }

    /// Applies a command. A command that [`parse`](Self::parse) would not return must have no
    /// effect.
    fn apply(&mut self, origin: Origin, command: &str) -> Reply;

    /// Applies a command of any bytes. By default, one that is not text has no effect.
    fn apply_bytes(&mut self, origin: Origin, command: &[u8]) -> Reply {
        match core::str::from_utf8(command) {
            Ok(command) => self.apply(origin, command),
            Err(_) => Reply::None,
        }
    }

    /// Answers a query.
    fn read(&self, query: &str) -> Answer;

    /// Returns whether the answer to a query would say that nothing has happened. The query then waits, for
    /// a second at most, and this is asked again: so it may replace it by one that is less work.
    fn has_no_news(&self, query: &mut String) -> bool {
        let _ = query;
        false
    }

    /// Returns the lines that clients that watch have received, if a query asks for them instead of an
    /// [answer](Self::read). Its client watches from then on.
    fn past(&self, query: &str) -> Option<Vec<String>> {
        let _ = query;
        None
    }

    /// Returns what [`past`](Self::past) needs and a [snapshot](Self::snapshot) lacks: text without newlines,
    /// of at most 1 MiB. It is kept beside each snapshot, and is not compared between servers, so it must not
    /// affect commands. Two indexes of one state may differ only if their lengths do.
    fn past_index(&self) -> String {
        String::new()
    }

    /// Restores the output of [`past_index`](Self::past_index), right after its snapshot. An index that is
    /// empty or invalid must have no effect.
    fn restore_past_index(&mut self, index: &str) {
        let _ = index;
    }

    /// Returns whether this command would be the first that earlier releases don't know. It is refused until
    /// all members have this one.
    fn needs_upgrade(&self, command: &[u8]) -> bool {
        let _ = command;
        false
    }

    /// Returns the timers that are running, each with a number and its duration. A new one has a higher
    /// number than all before it, and the order is that of the numbers.
    ///
    /// Once a timer has run for that long, [its command](Self::timer_command) is applied: never earlier,
    /// and perhaps again, or after the timer is gone.
    fn timers(&self) -> impl DoubleEndedIterator<Item = (u64, Duration)> {
        core::iter::empty()
    }

    /// Returns the command that ends a [timer](Self::timers).
    #[must_use]
    fn timer_command(timer: u64) -> Vec<u8> {
        let _ = timer;
        Vec::new()
    }

    /// Returns the first contiguous piece of the shared bytes of an [`Answer`]: see
    /// [`Protocol::shared`](chatroom_core::Protocol::shared).
    fn shared(&self, from: u64, to: u64) -> &[u8] {
        let _ = (from, to);
        &[]
    }

    /// Appends the whole state to `text`. The service must limit its size, for example to 48 MiB: a
    /// server panics if a snapshot exceeds [`RECORD_MAX`](chatroom_machine::RECORD_MAX).
    fn snapshot(&self, text: &mut String);

    /// Appends the next part of a snapshot to `out`, until that has `end` bytes or a little more. `from` is
    /// empty at first, and says where to continue. Returns whether nothing is left.
    ///
    /// By default all of the [snapshot](Self::snapshot) is one part. The parts of others are written from a
    /// clone, while commands are applied to the original, so cloning must not copy all of the state.
    fn write_snapshot(&self, from: &mut Vec<u8>, end: usize, out: &mut Vec<u8>) -> bool {
        let _ = (from, end);
        // Only text comes before it.
        let mut text = String::from_utf8(core::mem::take(out)).unwrap_or_default();
        self.snapshot(&mut text);
        *out = text.into_bytes();
        true
    }

    /// Restores the output of [`snapshot`](Self::snapshot), or returns `None` if the text is
    /// invalid.
    fn restore(snapshot: &str) -> Option<Self>;

    /// Restores all parts of a [snapshot](Self::write_snapshot), or its text.
    #[must_use]
    fn restore_bytes(snapshot: &[u8]) -> Option<Self> {
        Self::restore(core::str::from_utf8(snapshot).ok()?)
    }

    /// Restores about `size` bytes of a snapshot from the offset `at`, which is 0 for a new state. Returns the
    /// next offset, the length of the snapshot at its end, or `None` if it is invalid.
    fn restore_part(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize> {
        let _ = (at, size);
        *self = Self::restore_bytes(snapshot)?;
        Some(snapshot.len())
    }

    /// Returns how many commands of each server, by id, clients that watch have missed because this
    /// state, from a snapshot, replaces `before`. Only for services with [`Reply::Delivered`].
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

/// A client's request to a service, whose commands are text, or any bytes if that is the type `C`.
#[derive(Debug, PartialEq, Eq, Hash)]
pub enum Request<'a, C: ToOwned<Owned: fmt::Debug> + ?Sized = str> {
    /// A command to apply, by way of the log.
    Command(Cow<'a, C>),
    /// A query to answer from the state, outside of the log.
    Read(Consistency, String),
}

impl<C: ToOwned<Owned: fmt::Debug> + ?Sized> Clone for Request<'_, C> {
    fn clone(&self) -> Self {
        match self {
            Self::Command(command) => Self::Command(command.clone()),
            Self::Read(consistency, query) => Self::Read(*consistency, query.clone()),
        }
    }
}

impl<C: ToOwned<Owned: fmt::Debug> + ?Sized + 'static> Request<'_, C> {
    /// Copies what is borrowed from the client's line.
    pub(crate) fn into_owned(self) -> Request<'static, C> {
        match self {
            Self::Command(command) => Request::Command(Cow::Owned(command.into_owned())),
            Self::Read(consistency, query) => Request::Read(consistency, query),
        }
    }
}

impl Request<'_, [u8]> {
    /// Converts the command to text.
    pub(crate) fn into_text(self) -> Request<'static> {
        match self {
            Self::Command(command) => Request::Command(to_text(&command).into_owned().into()),
            Self::Read(consistency, query) => Request::Read(consistency, query),
        }
    }
}

impl<'a> From<Request<'a>> for Request<'a, [u8]> {
    fn from(request: Request<'a>) -> Self {
        match request {
            Request::Command(Cow::Borrowed(text)) => Self::Command(text.as_bytes().into()),
            Request::Command(Cow::Owned(text)) => Self::Command(text.into_bytes().into()),
            Request::Read(consistency, query) => Self::Read(consistency, query),
        }
    }
}

/// What the state must include before a query is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Consistency {
    /// Whatever the server has applied. The answer is immediate.
    Local,
    /// In addition, every earlier command of the same client.
    ReadYourWrites,
    /// Every command, of any client, that was answered before the query arrived.
    Linearizable,
}

/// The origin of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The number of commands before it in the log.
    pub index: u64,
    /// The server whose client sent it.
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
    /// `delivered SENDER COMMAND`, to every client that watches, on every server, or `gap SENDER
    /// COUNT` for the commands in a snapshot that a server installed. Costs nothing if there are none. This is the command as it is in the log, so it does not suit a service in
    /// [`Sessions`](crate::Sessions), which add to it.
    Delivered,
}

/// The answer to a query: text, followed by bytes of the service that are sent without a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// The text, without a line ending.
    pub head: String,
    /// Where the [shared](StateMachine::shared) bytes begin.
    pub from: u64,
    /// Where they end.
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
pub(crate) fn write_all(machine: &impl StateMachine, out: &mut Vec<u8>) {
    let mut from = Vec::new();
    while !machine.write_snapshot(&mut from, usize::MAX, out) {}
}

/// Appends a snapshot as text, for a service that writes bytes.
pub(crate) fn write_text(machine: &impl StateMachine, text: &mut String) {
    let mut bytes = Vec::new();
    write_all(machine, &mut bytes);
    text.push_str(&to_text(&bytes));
}

#[cfg(test)]
pub(crate) fn snapshot_of(machine: &impl StateMachine) -> String {
    let mut text = String::new();
    machine.snapshot(&mut text);
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chat_room::ChatRoom;
    use crate::key_value::KeyValue;
    use crate::ordered_chat::OrderedChat;
    use crate::sessions::Sessions;
    use alloc::format;
    use chatroom_machine::RECORD_MAX;

    /// Applies commands until one is refused, and returns the size of the snapshot.
    fn fill<S: StateMachine>(command: fn(u64, &str) -> String) -> usize {
        let (mut machine, value) = (S::default(), "x".repeat(60_000));
        let refused = (0..2_000).any(|index| {
            let reply = machine.apply(Origin { index, server: 0 }, &command(index, &value));
            matches!(reply, Reply::Client(line) if line.starts_with("error the") && line.contains("is full: "))
        });
        assert!(refused);
        snapshot_of(&machine).len()
    }

    /// A server could not store a larger one.
    #[test]
    fn full_service_still_has_a_snapshot() {
        for size in [
            fill::<Sessions<KeyValue>>(|index, value| format!("=put {index} {value}")),
            fill::<ChatRoom>(|index, value| format!("{index} {value}")),
            fill::<OrderedChat>(|_, value| value.into()),
        ] {
            // Sessions and the state of the log itself need a part of the rest.
            assert!((39 << 20..RECORD_MAX - (8 << 20)).contains(&size), "{size}");
        }
    }
}
