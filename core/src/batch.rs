//! Lines that arrive together from one peer or client, which are the common case under load.
//!
//! A batch calls the protocol's ordinary handlers in a tight loop. It ends at the first line that
//! needs more from the node than that call, so batching affects only speed.

use crate::config::Limits;
use crate::context::Context;
use crate::event::CloseReason;
use crate::frame::is_white_space;
use crate::protocol::{Protocol, Receipt};
use chatroom_machine::{Conn, Rights};
use core::hint::cold_path;
use core::mem;
use core::ops::Range;
use memchr::memchr;

/// A line shorter than this is searched and copied with this many bytes, whatever its length.
/// `memchr` and `memcpy` branch on the length, which the processor cannot predict, and for a short
/// line that costs more than the excess bytes do.
pub(crate) const WINDOW: usize = 128;

/// The input of a batch, or nothing outside of one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Source<'input> {
    bytes: &'input [u8],
    /// The command that is being handled.
    command: &'input [u8],
}

impl<'input> Source<'input> {
    /// See [`Context::padded`].
    #[inline(always)]
    pub(crate) fn padded(&self, text: &[u8]) -> Option<&'input [u8; WINDOW]> {
        let window = self.bytes.get(offset_in(self.bytes, text)..)?.first_chunk();
        window.filter(|_| text.len() <= WINDOW)
    }

    /// Returns whether `text` lies within the current command, and so has no newline.
    #[inline(always)]
    pub(crate) fn is_in_command(&self, text: &[u8]) -> bool {
        let room = self
            .command
            .len()
            .checked_sub(offset_in(self.command, text));
        room.is_some_and(|room| text.len() <= room)
    }
}

/// Iterates over the ranges of complete lines. It searches blocks rather than lines, so that the search for one
/// line need not wait for that of the last.
#[derive(Default)]
struct Splitter<'input> {
    input: &'input [u8],
    /// Where the next line begins.
    start: usize,
    searched: usize,
    /// A bit for each unused newline among the 64 bytes before `searched`.
    newlines: u64,
}

impl<'input> Splitter<'input> {
    fn new(input: &'input [u8]) -> Self {
        Self {
            input,
            ..Self::default()
        }
    }
}

impl Iterator for Splitter<'_> {
    type Item = Range<usize>;

    #[inline(always)]
    fn next(&mut self) -> Option<Range<usize>> {
        while self.newlines == 0 {
            let rest = &self.input[self.searched..];
            if let Some(block) = rest.first_chunk()
                && self.searched - self.start < WINDOW
            {
                self.searched += 64;
                self.newlines = newlines_in(block);
            } else {
                cold_path();
                self.searched += memchr(b'\n', rest)? + 1;
                self.newlines = 1 << 63;
            }
        }
        let end = self.searched + self.newlines.trailing_zeros() as usize - 64;
        self.newlines &= self.newlines - 1;
        Some(mem::replace(&mut self.start, end + 1)..end)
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
    /// Its encoding is validated.
    pub(crate) input: &'input [u8],
    /// How many of its bytes are handled.
    pub(crate) used: usize,
    /// Why the protocol has rejected the last message.
    pub(crate) fault: Option<CloseReason>,
}

impl<'a, 'input: 'a> Messages<'input> {
    #[inline(always)]
    fn pass_to<P: Protocol>(&mut self, protocol: &mut P, cx: &mut Context<'a, P::Event>) {
        let input = self.input;
        let prefix = self.prefix;
        cx.source.bytes = input;
        for line in Splitter::new(input) {
            let body = prefix.strip(input, line.clone());
            let Some(body) = body.filter(|body| (1..=self.longest).contains(&body.len())) else {
                return;
            };
            self.used = line.end + 1;
            // This comes first, because the handler may end the link.
            cx.mesh.count_batched(self.conn, line.end - line.start + 1);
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
    pub(crate) input: &'input str,
    /// How many of its bytes are handled.
    pub(crate) used: usize,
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
        let input = self.input;
        cx.source.bytes = input.as_bytes();
        for line in Splitter::new(input.as_bytes()) {
            let Some(text) = self.ordinary(&input[line.clone()]) else {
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
            self.used = line.end + 1;
            cx.source.command = text.as_bytes();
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
    fn ordinary(&self, line: &'input str) -> Option<&'input str> {
        let bytes = line.as_bytes();
        if bytes.len() > self.longest || is_white_space(*bytes.first()?) {
            return None;
        }
        let mut text = line;
        while is_white_space(*text.as_bytes().last()?) {
            cold_path();
            text = &text[..text.len() - 1];
        }
        (text != "status").then_some(text)
    }
}

/// The beginning of a line, padded so that it is compared or copied in one step.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Prefix {
    bytes: u128,
    /// The bits of `bytes` that are not padding.
    mask: u128,
    len: u8,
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
            len: prefix.len() as u8,
        })
    }

    /// Writes the prefix, the first `length` bytes of `padded` and a newline. Returns their length.
    #[inline(always)]
    pub(crate) fn write_line(
        &self,
        padded: &[u8; WINDOW],
        length: usize,
        out: &mut [u8; 3 * WINDOW],
    ) -> usize {
        let start = usize::from(self.len);
        out[..16].copy_from_slice(&self.bytes.to_le_bytes());
        out[start..][..WINDOW].copy_from_slice(padded);
        out[start + length] = b'\n';
        start + length + 1
    }

    /// Returns what follows the prefix in a line. `None` also if the input is shorter than the padding.
    #[inline(always)]
    fn strip<'input>(&self, input: &'input [u8], line: Range<usize>) -> Option<&'input [u8]> {
        let first = input.get(line.start..)?.first_chunk()?;
        if u128::from_le_bytes(*first) & self.mask != self.bytes {
            return None;
        }
        input.get(line.start + usize::from(self.len)..line.end)
    }
}

/// Returns a bit for each byte of `block` that is a newline. The compiler turns this form into two
/// vector instructions for every 16 bytes.
#[inline(always)]
fn newlines_in(block: &[u8; 64]) -> u64 {
    let mut newlines = 0;
    for (index, chunk) in block.as_chunks::<16>().0.iter().enumerate() {
        let mut bits = 0;
        for (at, byte) in chunk.iter().enumerate() {
            bits |= u16::from(*byte == b'\n') << at;
        }
        newlines |= u64::from(bits) << (16 * index);
    }
    newlines
}
