//! Batches of consecutive messages from one peer or client, which are the common case under load.
//!
//! A batch, or *run*, ends before any line that needs more than delivery, such as one that makes an
//! acknowledgement due. Batching therefore affects only speed.

use crate::frame::is_white_space;
use alloc::vec::Vec;
use memchr::memchr;

/// A message shorter than this is searched and copied with this many bytes, whatever its length.
/// `memchr` and `memcpy` branch on the length, which the processor cannot predict, and for a short
/// message that costs more than the excess bytes do.
const WINDOW: usize = 128;

/// A batch of consecutive messages from one peer or client, passed to
/// [`FastPaths::messages`](crate::FastPaths::messages) or
/// [`FastPaths::broadcasts`](crate::FastPaths::broadcasts). Iterating consumes them. Each is
/// validated like the body in [`Protocol::message`](crate::Protocol::message).
#[derive(Debug)]
pub struct Run<'a> {
    /// The input after the messages that were taken.
    rest: &'a [u8],
    /// What each line begins with: the protocol's name and the sender's id, or a client's command.
    prefix: Prefix,
    longest: usize,
    taken: u64,
    /// `None` in a peer's run.
    relay: Option<Relay>,
}

/// The beginning of a line, padded so that it is compared or copied in one step.
#[derive(Debug)]
struct Prefix {
    bytes: u128,
    /// The bits of `bytes` that are not padding.
    mask: u128,
    len: usize,
}

impl Prefix {
    /// Returns `None` if `prefix` is too long.
    fn new(prefix: &[u8]) -> Option<Self> {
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
}

/// The messages that were taken from a client's run, as lines for peers.
#[derive(Debug)]
struct Relay {
    prefix: Prefix,
    lines: Vec<u8>,
}

impl Relay {
    #[inline(always)]
    fn push(&mut self, line: &Line<'_>) {
        let start = self.lines.len() + self.prefix.len;
        self.lines
            .extend_from_slice(&self.prefix.bytes.to_le_bytes());
        self.lines.truncate(start);
        match line.window {
            Some(window) => self.lines.extend_from_slice(window),
            None => self.lines.extend_from_slice(line.body),
        }
        self.lines.truncate(start + line.body.len());
        self.lines.push(b'\n');
    }
}

/// The next line of a run.
struct Line<'a> {
    body: &'a [u8],
    /// A short body with the bytes that follow it.
    window: Option<&'a [u8; WINDOW]>,
    /// The input after the line.
    rest: &'a [u8],
}

impl<'a> Run<'a> {
    /// Returns the run at the start of `bytes`, which ends before the first line that is not
    /// `prefix` and a body of 1 to `longest` bytes. It may end earlier. `None` if the prefix is too
    /// long.
    pub(crate) fn new(bytes: &'a [u8], prefix: &[u8], longest: usize) -> Option<Self> {
        Some(Self {
            rest: bytes,
            prefix: Prefix::new(prefix)?,
            longest,
            taken: 0,
            relay: None,
        })
    }

    /// Makes this a client's run: white space at the end of each line is dropped, and the messages
    /// that are taken are [encoded](Self::relayed) with `prefix`. `None` if that is too long.
    pub(crate) fn relaying(mut self, prefix: &[u8]) -> Option<Self> {
        self.relay = Some(Relay {
            prefix: Prefix::new(prefix)?,
            lines: Vec::with_capacity(self.rest.len()),
        });
        Some(self)
    }

    /// Returns the lines for peers of the messages that were taken from a client's run.
    pub(crate) fn relayed(&self) -> &[u8] {
        self.relay.as_ref().map_or(&[], |relay| &relay.lines)
    }

    /// Returns an upper bound on the size of the messages that are left, in bytes, even if each is
    /// counted with a separator.
    #[must_use]
    pub const fn max_bytes(&self) -> usize {
        self.rest.len()
    }

    /// Consumes as many messages as fit into `out`. Each message is written to `out` after a
    /// `separator`, and passed to `joined`. Returns the number of bytes used. The rest of `out` may
    /// be overwritten.
    pub fn join(&mut self, separator: u8, out: &mut [u8], mut joined: impl FnMut(&[u8])) -> usize {
        let mut used = 0;
        while let Some(line) = self.peek()
            && let Some([first, free @ ..]) = out.get_mut(used..)
            && line.body.len() <= free.len()
        {
            *first = separator;
            match line.window.zip(free.first_chunk_mut()) {
                Some((window, free)) => *free = *window,
                None => free[..line.body.len()].copy_from_slice(line.body),
            }
            used += 1 + line.body.len();
            joined(self.take_line(line));
        }
        used
    }

    /// Returns the next line without taking it.
    #[inline(always)]
    fn peek(&self) -> Option<Line<'a>> {
        if u128::from_le_bytes(*self.rest.first_chunk()?) & self.prefix.mask != self.prefix.bytes {
            return None;
        }
        let after = &self.rest[self.prefix.len..];
        let (length, window) = match after
            .first_chunk()
            .map(|window| (find_newline(window), window))
        {
            Some((length @ ..WINDOW, window)) => (length, Some(window)),
            Some(_) | None => (memchr(b'\n', after)?, None),
        };
        if !(1..=self.longest).contains(&length) {
            return None;
        }
        let mut body = &after[..length];
        let rest = &after[length + 1..];
        if self.relay.is_some() {
            body = &body[..=body.iter().rposition(|byte| !is_white_space(*byte))?];
        }
        Some(Line { body, window, rest })
    }

    /// Takes the line that [`peek`](Self::peek) has returned, and returns its message.
    #[inline(always)]
    fn take_line(&mut self, line: Line<'a>) -> &'a [u8] {
        if let Some(relay) = &mut self.relay {
            relay.push(&line);
        }
        self.rest = line.rest;
        self.taken += 1;
        line.body
    }

    /// Returns the number of messages that were taken.
    pub(crate) const fn taken(&self) -> u64 {
        self.taken
    }
}

/// Returns the position of the first newline, or [`WINDOW`] if there is none. The compiler turns
/// this form into vector instructions without a branch.
#[inline(always)]
fn find_newline(window: &[u8; WINDOW]) -> usize {
    let position = |at: usize| if window[at] == b'\n' { at } else { WINDOW };
    let positions: [u8; WINDOW] = core::array::from_fn(|at| position(at) as u8);
    positions
        .iter()
        .fold(WINDOW as u8, |first, at| first.min(*at))
        .into()
}

impl<'a> Iterator for Run<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let line = self.peek()?;
        Some(self.take_line(line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::vec;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    fn line() -> impl Strategy<Value = Vec<u8>> {
        let text = prop_oneof!["[ab \r]{0,20}", "[a \r]{120,135}", "[ab ]{0,400}"];
        let prefix = prop_oneof![30 => Just("m 10 "), 1 => Just("m 1 ")];
        (prefix, text).prop_map(|(prefix, text)| format!("{prefix}{text}\n").into_bytes())
    }

    proptest! {
        #[test]
        fn a_run_has_the_lines_up_to_the_first_unusual_one(
            lines in proptest::collection::vec(line(), 0..20),
            longest in 120..500usize,
            room in 0..3_000usize,
            is_client: bool,
        ) {
            let expected: Vec<_> = lines.iter().map_while(|line| {
                let body = line.strip_prefix(b"m 10 ")?.strip_suffix(b"\n")?;
                let kept = if is_client { body.trim_ascii_end() } else { body };
                (!kept.is_empty() && body.len() <= longest).then_some(kept)
            }).collect();
            let input = [&lines.concat()[..], b"m 10 unfinished."].concat();
            let mut run = Run::new(&input, b"m 10 ", longest).expect("the prefix is short");
            if is_client {
                run = run.relaying(b"to ").expect("the prefix is short");
            }
            let mut out = vec![0; room];
            let mut seen = Vec::new();
            let used = run.join(b',', &mut out, |body| seen.push(body.to_vec()));
            let joined: Vec<_> = seen.iter().flat_map(|body| [b",", &body[..]].concat()).collect();
            prop_assert_eq!(&out[..used], joined);
            prop_assert!(expected.get(seen.len()).is_none_or(|next| used + 1 + next.len() > room));
            seen.extend(run.by_ref().map(<[u8]>::to_vec));
            prop_assert_eq!(&seen, &expected);
            prop_assert_eq!(run.taken(), expected.len() as u64);
            let relayed = expected.iter().filter(|_| is_client);
            let relayed = relayed.flat_map(|body| [b"to ", *body, b"\n"].concat());
            prop_assert_eq!(run.relayed(), relayed.collect::<Vec<_>>());
        }
    }

    #[test]
    fn two_messages_are_not_taken_for_one_as_long_as_the_last() {
        for length in [12, 64, 127, 128, 129] {
            let long = "x".repeat(length);
            let rest = "y".repeat(length - "a\nm 0 ".len());
            let bodies: [&str; 5] = [&long, &long, "a", &rest, &long];
            let lines = bodies.map(|body| format!("m 0 {body}\n")).concat() + &long;
            let run = Run::new(lines.as_bytes(), b"m 0 ", 1_000).expect("the prefix is short");
            assert_eq!(
                run.into_iter().collect::<Vec<_>>(),
                bodies.map(str::as_bytes)
            );
        }
    }
}
