//! Lines that arrive together from one peer or client, which are the common case under load.
//!
//! A batch calls the protocol's ordinary handlers in a tight loop. It ends at the first line that
//! needs more from the node than that call, so batching affects only speed.

use crate::config::Limits;
use crate::context::Context;
use crate::event::CloseReason;
use crate::frame::is_white_space;
use crate::protocol::{Protocol, Receipt};
use alloc::vec::Vec;
use chatroom_machine::{Conn, Rights};
use memchr::memchr;

/// A line shorter than this is searched and copied with this many bytes, whatever its length.
/// `memchr` and `memcpy` branch on the length, which the processor cannot predict, and for a short
/// line that costs more than the excess bytes do.
pub(crate) const WINDOW: usize = 128;

/// The line of a batch that is being handled.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Line<'input> {
    /// The input from the start of the line on.
    input: &'input [u8],
    length: usize,
}

impl<'input> Line<'input> {
    /// Iterates over the complete lines of `input`.
    #[inline(always)]
    fn all(input: &'input [u8]) -> impl Iterator<Item = Self> {
        let next = |line: &Self| Self::first(&line.input[line.length + 1..]);
        core::iter::successors(Self::first(input), next)
    }

    #[inline(always)]
    fn first(input: &'input [u8]) -> Option<Self> {
        let length = match input.first_chunk().map(newline_in_window) {
            Some(position @ ..WINDOW) => position,
            Some(_) | None => memchr(b'\n', input)?,
        };
        Some(Self { input, length })
    }

    /// Returns the input from the start of `part` on, if `part` lies within the line.
    #[inline(always)]
    pub(crate) fn input_from(self, part: &[u8]) -> Option<&'input [u8]> {
        let start = offset_in(self.input, part);
        let is_within = part.len() <= self.length.checked_sub(start)?;
        self.input.get(start..).filter(|_| is_within)
    }
}

/// Returns where `part` begins in `whole`, or a position beyond its end.
pub(crate) fn offset_in(whole: &[u8], part: &[u8]) -> usize {
    part.as_ptr().addr().wrapping_sub(whole.as_ptr().addr())
}

/// Consecutive messages of one peer, or commands of one client: see
/// [`FastPaths::batch`](crate::FastPaths::batch).
#[derive(Debug)]
pub struct Batch<'a, 'input, E> {
    pub(crate) cx: Context<'a, E>,
    pub(crate) limits: &'a Limits,
    pub(crate) lines: Lines<'a, 'input>,
}

#[derive(Debug)]
pub(crate) enum Lines<'a, 'input> {
    Messages(&'a mut Messages<'input>),
    Commands(&'a mut Commands<'input>),
}

impl<E> Batch<'_, '_, E> {
    /// Passes each message to [`Protocol::message`], and each command to [`Protocol::parse`] and
    /// [`Protocol::command`].
    #[inline(always)]
    pub fn pass_to<P: Protocol<Event = E>>(mut self, protocol: &mut P) {
        match self.lines {
            Lines::Messages(messages) => messages.pass_to(protocol, &mut self.cx),
            Lines::Commands(commands) => commands.pass_to(protocol, &mut self.cx, self.limits),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Messages<'input> {
    pub(crate) peer: u32,
    pub(crate) conn: Conn,
    /// What each line begins with: the protocol's name and the sender's id.
    pub(crate) prefix: Prefix,
    /// The maximum length of a body.
    pub(crate) longest: usize,
    /// The input that is not handled yet. Its encoding is validated.
    pub(crate) rest: &'input [u8],
    /// Why the protocol has rejected the last message.
    pub(crate) fault: Option<CloseReason>,
}

impl<'a, 'input: 'a> Messages<'input> {
    #[inline(always)]
    fn pass_to<P: Protocol>(&mut self, protocol: &mut P, cx: &mut Context<'a, P::Event>) {
        for line in Line::all(self.rest) {
            let Some(body) = self.prefix.strip(line) else {
                return;
            };
            if !(1..=self.longest).contains(&body.len()) {
                return;
            }
            self.rest = &line.input[line.length + 1..];
            cx.line = line;
            // This comes first, because the handler may end the link.
            cx.mesh.count_received(self.conn, line.length + 1);
            match protocol.message(cx, self.peer, self.conn, body) {
                Ok(Receipt::Kept) => cx.out.counters.deliveries += 1,
                Ok(Receipt::Missed) => cx.out.counters.missed += 1,
                Err(reason) => return self.fault = Some(reason),
            }
            if cx.out.crashed || cx.mesh.has_reports() {
                return;
            }
        }
    }
}

/// Commands of a client that has a connection slot and no unsent replies.
#[derive(Debug)]
pub(crate) struct Commands<'input> {
    pub(crate) client: Conn,
    pub(crate) rights: Option<Rights>,
    /// The maximum length of a line.
    pub(crate) longest: usize,
    /// The input that is not handled yet.
    pub(crate) rest: &'input str,
}

impl<'a, 'input: 'a> Commands<'input> {
    #[inline(always)]
    fn pass_to<P: Protocol>(
        &mut self,
        protocol: &mut P,
        cx: &mut Context<'a, P::Event>,
        limits: &Limits,
    ) {
        let actions = cx.out.actions.len();
        for line in Line::all(self.rest.as_bytes()) {
            let Some(text) = self.ordinary(line) else {
                return;
            };
            let Ok(command) = P::parse(limits, text) else {
                return;
            };
            if let Some(rights) = self.rights
                && rights
                    .refusal(P::needed_role(&command), text.as_bytes())
                    .is_some()
            {
                return;
            }
            self.rest = &self.rest[line.length + 1..];
            cx.line = line;
            protocol.command(cx, self.client, command);
            // A reply may make the client wait, and the end of a link must be reported. Both are
            // actions, unless the reply waits for the disk.
            if cx.out.actions.len() != actions
                || cx.out.crashed
                || !cx.out.outbox.is_empty()
                || P::FLUSHES && cx.clients.is_throttled(self.client)
            {
                return;
            }
        }
    }

    /// Returns the next line without the white space at its end. `None` if it is too long, blank or
    /// indented, or if the node answers it.
    #[inline(always)]
    fn ordinary(&self, line: Line<'_>) -> Option<&'input str> {
        let bytes = &line.input[..line.length];
        let last = bytes.iter().rposition(|byte| !is_white_space(*byte))?;
        let text = self.rest.get(..=last)?;
        let is_ordinary =
            bytes.len() <= self.longest && !is_white_space(bytes[0]) && text != "status";
        is_ordinary.then_some(text)
    }
}

/// The beginning of a line, padded so that it is compared or copied in one step.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Prefix {
    bytes: u128,
    /// The bits of `bytes` that are not padding.
    mask: u128,
    len: usize,
}

impl Prefix {
    /// Returns `None` if `prefix` is too long.
    pub(crate) fn new(prefix: &[u8]) -> Option<Self> {
        let mut padded = [0; 16];
        let mut mask = [0; 16];
        padded.get_mut(..prefix.len())?.copy_from_slice(prefix);
        mask[..prefix.len()].fill(u8::MAX);
        Some(Self {
            bytes: u128::from_le_bytes(padded),
            mask: u128::from_le_bytes(mask),
            len: prefix.len(),
        })
    }

    /// Appends the prefix and the first `length` bytes of `padded` to `out`.
    #[inline(always)]
    pub(crate) fn append_with(&self, padded: &[u8; WINDOW], length: usize, out: &mut Vec<u8>) {
        let start = out.len() + self.len;
        out.extend_from_slice(&self.bytes.to_le_bytes());
        out.truncate(start);
        out.extend_from_slice(padded);
        out.truncate(start + length);
    }

    /// Returns what follows the prefix. `None` also if the input is shorter than the padding.
    #[inline(always)]
    fn strip<'input>(&self, line: Line<'input>) -> Option<&'input [u8]> {
        let matches = u128::from_le_bytes(*line.input.first_chunk()?) & self.mask == self.bytes;
        line.input.get(self.len..line.length).filter(|_| matches)
    }
}

/// Returns the position of the first newline, or at least [`WINDOW`] if there is none. The compiler
/// turns this form into five vector instructions for every 16 bytes, without a branch.
#[inline(always)]
fn newline_in_window(window: &[u8; WINDOW]) -> usize {
    // The sum is 127 for a newline, and has its highest bit set for any other byte.
    let position = |at: usize| (window[at] ^ b'\n').saturating_add(127) ^ (127 ^ at as u8);
    let positions: [u8; WINDOW] = core::array::from_fn(position);
    positions.into_iter().fold(u8::MAX, u8::min).into()
}
