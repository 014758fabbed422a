//! The features that few protocols use. A constant of [`Protocol`] enables each of them and holds
//! its handlers, so a handler cannot be written and then silently never called. Since the handlers
//! are constants, the compiler calls them directly.

use crate::batch::Batch;
use crate::config::{Config, Limits};
use crate::context::Context;
use crate::protocol::Protocol;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{ApiMisuse, Conn, Disconnect, Incoming, Instant, Memory, Rights};

type Cx<'a, P> = Context<'a, <P as Protocol>::Event>;
type Command<'a, P> = <P as Protocol>::Command<'a>;

/// The value of [`Protocol::RESUMES`]: a session resumes after its link breaks, provided that
/// neither server has restarted.
///
/// Every message then arrives exactly once and in order, whether it was
/// [broadcast](Context::broadcast) or [sent to one peer](Context::send), as long as the sender
/// retains it ([`Limits::lag`]). Sessions resume only between servers whose
/// [`Config::incarnation`] is above 0.
pub struct Resumes<P: Protocol> {
    /// Reports that the `count` messages before `peer`'s next message were lost. This happens
    /// when the link breaks and the peer discards them before it reconnects.
    pub lost: fn(&mut P, &mut Cx<'_, P>, peer: u32, count: u64),
}

/// The value of [`Protocol::FAIL_STOP`]: if the process or its disk stalls for the suspicion
/// timeout, the node closes all links, as if it had crashed. It rejoins when the stall is over.
///
/// Use this if peers would block on a stalled server's writes, or if they assume that a suspected
/// server has stopped.
pub struct FailStop<P: Protocol> {
    /// Called when this server has stalled and must act as if it had crashed.
    ///
    /// The node closes all links next, so the `peer_down` calls that follow do not mean that those
    /// peers failed. Clients stay connected.
    pub failed: fn(&mut P, &mut Cx<'_, P>),

    /// Called when the stall is over, before the node reconnects to its peers. The protocol should
    /// continue as if it had restarted and recovered its records.
    pub revived: fn(&mut P, &mut Cx<'_, P>),
}

/// The value of [`Protocol::GREETS`]: the protocol is told about each new client.
pub struct Greets<P: Protocol> {
    /// Handles a new client, which has sent nothing yet, and so is not known to use [`Frames`].
    pub connected: fn(&mut P, &mut Cx<'_, P>, client: Conn),
}

type ParseFrame<P> = for<'a> fn(&Limits, frame: &'a [u8]) -> Result<Command<'a, P>, String>;
type HandleFrame<P> =
    for<'a> fn(&mut P, &mut Cx<'_, P>, client: Conn, Command<'a, P>, frame: &'a [u8]);

/// The value of [`Protocol::FRAMES`]: a client may send frames instead of lines.
///
/// A frame has the form `LENGTH-BYTES`, with the length in decimal. A client uses frames if its
/// first byte is a digit and [`begins`](Self::begins) returns true. The node then frames its own
/// replies, such as errors. [`Context::reply`] sends bytes as they are, so the protocol frames its
/// replies itself if [`Context::is_framed`] says so.
///
/// Most protocols keep all handlers but the parser:
/// `Frames { parse: Self::parse_frame, ..Frames::TEXT }`.
pub struct Frames<P: Protocol> {
    /// Parses one frame, which may contain any bytes. Errors are as in [`Protocol::parse`].
    pub parse: ParseFrame<P>,

    /// Returns whether a connection uses frames, given its first bytes, which begin with a digit.
    /// Replace it if a line may also begin with a digit.
    pub begins: fn(&P, first_bytes: &[u8]) -> bool,

    /// Returns the maximum length of a frame in bytes, if frames may be longer than
    /// [`Protocol::longest_command`].
    pub longest: fn(&Limits) -> usize,

    /// Handles a command together with the frame from which it was parsed.
    pub command: HandleFrame<P>,
}

impl<P: Protocol> Frames<P> {
    /// Each frame holds one line of text, and is parsed and handled like a line.
    pub const TEXT: Self = Self {
        parse: parse_text::<P>,
        begins: |_, _| true,
        longest: |_| 0,
        command: |state, cx, client, command, _| state.command(cx, client, command),
    };

    /// The handlers of `P`, whether or not it takes frames.
    pub(crate) const OF_PROTOCOL: Self = match P::FRAMES {
        Some(frames) => frames,
        None => Self::TEXT,
    };
}

fn parse_text<'a, P: Protocol>(limits: &Limits, frame: &'a [u8]) -> Result<Command<'a, P>, String> {
    let text = core::str::from_utf8(frame).map_err(|_| "the frame is not UTF-8")?;
    if text.contains('\n') {
        return Err("the frame contains a newline".into());
    }
    P::parse(limits, text)
}

type HandleBatch<P> = fn(&mut P, Batch<'_, '_, <P as Protocol>::Event>);

/// The value of [`Protocol::FAST_PATHS`]: optimisations that do not change what a protocol does.
pub struct FastPaths<P: Protocol> {
    /// Handles lines that arrive together in one tight loop. All that this function can do with a
    /// [`Batch`] is [pass it to](Batch::pass_to) the ordinary handlers. It exists so that the loop is
    /// compiled in the protocol's crate, with that crate's optimisations.
    pub batch: Option<HandleBatch<P>>,

    /// Receives an allocator, such as one for huge pages, for state that grows large: see
    /// [`Node::with_memory`](crate::Node::with_memory).
    pub use_memory: Option<fn(&mut P, Memory)>,
}

impl<P: Protocol> FastPaths<P> {
    /// No optimisations.
    pub const NONE: Self = Self {
        batch: None,
        use_memory: None,
    };
}

type HandleClient<P> = fn(&mut P, &mut Cx<'_, P>, ClientCall<'_>) -> Result<(), ApiMisuse>;
type Advise<O> = fn(&Config<O>, catch: &dyn Fn(&mut dyn FnMut())) -> Vec<String>;

/// The value of [`Protocol::HOSTS`]. No other crate can name or create it.
pub struct Hosts<P: Protocol> {
    pub(crate) client: HandleClient<P>,
    /// See [`Machine::pending`](chatroom_machine::Machine::pending).
    pub(crate) pending: fn(&P, client: Conn, skip: usize) -> &[u8],
    /// See [`Timeout::suspects_at`](chatroom_machine::Timeout::suspects_at).
    pub(crate) suspects_at: fn(&P) -> Option<Instant>,
    /// Returns the [advice](crate::Node::advice) for the hosted protocols.
    pub(crate) advice: Advise<P::Options>,
}

/// An event on a client's connection, or a shutdown. The node forwards it to a protocol that
/// handles its clients itself: see [`Protocol::HOSTS`].
#[derive(Debug)]
pub(crate) enum ClientCall<'a> {
    Accepted(Conn, Incoming),
    Rights(Conn, Rights),
    Bytes(Conn, &'a [u8]),
    Sent(Conn, usize),
    Disconnected(Conn, Disconnect),
    Shutdown,
}
