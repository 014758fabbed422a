//! Splits a byte stream into lines (without their newlines) or frame payloads. A frame has the form
//! `LENGTH-BYTES`, with the length in decimal. This module does not interpret the contents, and
//! buffers at most one unfinished line or frame of bounded length.

use alloc::vec::Vec;
use memchr::memchr;

/// The maximum number of digits in the length of a frame.
const DIGITS: usize = 18;

/// Buffers the unfinished line or frame between two chunks of a stream.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Framer {
    rest: Vec<u8>,
    max: usize,
    /// How many bytes of an overlong frame are still to be skipped.
    excess: u64,
    /// Whether a frame follows in a stream of lines.
    pub(crate) is_frame_next: bool,
}

/// A line longer than the framer's maximum.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooLong;

/// Why there is no next frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NoFrame {
    /// The frame has this many bytes, more than the framer's maximum.
    TooLong(u64),
    /// The stream does not continue with a length, so the next frame cannot be found.
    NoLength,
}

/// Parses the length at the start of a frame. Returns how many bytes it occupies, including its
/// hyphen, and its value; `None` if it is incomplete.
fn length(bytes: &[u8]) -> Result<Option<(usize, u64)>, NoFrame> {
    let mut length = 0;
    for (at, byte) in bytes.iter().enumerate() {
        match byte {
            b'0'..=b'9' if at < DIGITS => length = length * 10 + u64::from(byte - b'0'),
            b'-' if at > 0 => return Ok(Some((at + 1, length))),
            _ => return Err(NoFrame::NoLength),
        }
    }
    Ok(None)
}

impl Framer {
    /// Creates a framer for lines of at most `max` bytes, excluding the newline.
    pub(crate) const fn new(max: usize) -> Self {
        Self {
            rest: Vec::new(),
            max,
            excess: 0,
            is_frame_next: false,
        }
    }

    /// Returns the first bytes of the current line or frame, at most `count`, if `input` continues
    /// it.
    pub(crate) fn begin(&self, input: &[u8], count: usize) -> Vec<u8> {
        let all = self.rest.iter().chain(input);
        all.take(count).copied().collect()
    }

    /// Raises the size limit of lines and frames to `max` bytes, but never lowers it. Returns
    /// whether the limit grew.
    pub(crate) fn extend(&mut self, max: usize) -> bool {
        let before = self.max;
        self.max = before.max(max);
        before < max
    }

    /// Returns whether no line is unfinished.
    pub(crate) const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns how many bytes of an unfinished line or frame are buffered.
    pub(crate) const fn len(&self) -> usize {
        self.rest.len()
    }

    /// Frees the buffer if no line or frame is unfinished.
    pub(crate) fn free_if_empty(&mut self) {
        if self.rest.is_empty() {
            self.rest = Vec::new();
        }
    }

    /// Takes the next line from `input`. If it is incomplete, buffers all of `input` and returns
    /// `None`.
    ///
    /// The line is a part of `input` unless it began in an earlier chunk. After `TooLong`, call
    /// [`skip`](Self::skip) until it has found the end of the line.
    pub(crate) fn next<'s, 'a: 's>(
        &'s mut self,
        input: &mut &'a [u8],
    ) -> Result<Option<&'s [u8]>, TooLong> {
        if input.is_empty() {
            return Ok(None);
        }
        match memchr(b'\n', input) {
            Some(end) => {
                let line = &input[..end];
                if self.rest.len() + line.len() > self.max {
                    return Err(TooLong);
                }
                *input = &input[end + 1..];
                if self.rest.is_empty() {
                    return Ok(Some(line));
                }
                self.keep(line);
                Ok(Some(&self.rest))
            }
            None => {
                if self.rest.len() + input.len() > self.max {
                    return Err(TooLong);
                }
                self.keep(input);
                *input = &[];
                Ok(None)
            }
        }
    }

    /// Buffers a part of a line or frame. The capacity doubles as it grows, but never exceeds the
    /// larger of `max` and what is needed.
    fn keep(&mut self, chunk: &[u8]) {
        let needed = self.rest.len() + chunk.len();
        if needed > self.rest.capacity() {
            let capacity = needed.max(self.max.min(2 * self.rest.capacity()));
            self.rest.reserve_exact(capacity - self.rest.len());
        }
        self.rest.extend_from_slice(chunk);
    }

    /// Takes the next frame from `input`. If it is incomplete, buffers all of `input` and returns
    /// `None`.
    ///
    /// The frame is a part of `input` unless it began in an earlier chunk. An overlong frame must
    /// be skipped with [`skip_frame`](Self::skip_frame).
    pub(crate) fn next_frame<'s, 'a: 's>(
        &'s mut self,
        input: &mut &'a [u8],
    ) -> Result<Option<&'s [u8]>, NoFrame> {
        // The length itself may be split between chunks.
        while !self.rest.is_empty()
            && length(&self.rest)?.is_none()
            && let Some((byte, more)) = input.split_first()
        {
            self.rest.push(*byte);
            *input = more;
        }
        let begun = if self.rest.is_empty() {
            *input
        } else {
            &self.rest
        };
        let known = length(begun)?;
        if let Some((before, bytes)) = known
            && bytes > self.max as u64
        {
            let came = if self.rest.is_empty() { before } else { 0 };
            *input = &input[came..];
            self.excess = bytes;
            return Err(NoFrame::TooLong(bytes));
        }
        let missing = known.map(|(before, bytes)| before + bytes as usize - self.rest.len());
        let Some((last, more)) = missing.and_then(|missing| input.split_at_checked(missing)) else {
            self.keep(input);
            *input = &[];
            return Ok(None);
        };
        *input = more;
        let (before, _) = known.unwrap_or_default();
        if self.rest.is_empty() {
            return Ok(Some(&last[before..]));
        }
        self.keep(last);
        Ok(Some(&self.rest[before..]))
    }

    /// Skips the rest of an overlong frame. Returns whether nothing of it is left.
    pub(crate) fn skip_frame(&mut self, input: &mut &[u8]) -> bool {
        if self.excess == 0 {
            return true;
        }
        self.done();
        let skipped = self.excess.min(input.len() as u64);
        *input = &input[skipped as usize..];
        self.excess -= skipped;
        self.excess == 0
    }

    /// Must be called once a returned line or frame has been handled.
    pub(crate) fn done(&mut self) {
        if self.rest.capacity() == 0 {
            return;
        }
        self.rest.clear();
        // Keeping a large buffer for every link would cost more than allocating one when needed.
        self.rest.shrink_to(4096);
    }

    /// Skips to the end of the current line. Returns whether it was found.
    pub(crate) fn skip(&mut self, input: &mut &[u8]) -> bool {
        self.done();
        match memchr(b'\n', input) {
            Some(end) => {
                *input = &input[end + 1..];
                true
            }
            None => {
                *input = &[];
                false
            }
        }
    }
}

/// Returns whether a byte of a line is white space. That includes vertical tabs, which
/// [`trim_ascii`](slice::trim_ascii) keeps.
#[inline]
pub(crate) const fn is_white_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | 0x0b | 0x0c)
}

/// Removes white space at both ends of a line.
pub(crate) fn trimmed(mut line: &[u8]) -> &[u8] {
    while let [first, rest @ ..] = line
        && is_white_space(*first)
    {
        line = rest;
    }
    while let [rest @ .., last] = line
        && is_white_space(*last)
    {
        line = rest;
    }
    line
}

/// Returns whether `bytes` are UTF-8, apart from a last character that is cut short. Then every
/// complete line in them is.
pub(crate) fn has_valid_lines(bytes: &[u8]) -> bool {
    // `is_ascii` is several times faster than UTF-8 validation, so try it first.
    bytes.is_ascii() || !core::str::from_utf8(bytes).is_err_and(|error| error.error_len().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{format, vec};
    use proptest::collection::vec as vec_of;
    use proptest::prelude::*;

    fn lines(max: usize, chunks: &[&[u8]]) -> Result<Vec<Vec<u8>>, TooLong> {
        let mut framer = Framer::new(max);
        let mut out = vec![];
        for chunk in chunks {
            let mut input = *chunk;
            while let Some(line) = framer.next(&mut input)? {
                out.push(line.to_vec());
                framer.done();
            }
        }
        Ok(out)
    }

    #[test]
    fn line_length_is_limited() {
        assert_eq!(lines(3, &[b"abc\n"]), Ok(vec![b"abc".to_vec()]));
        assert_eq!(lines(3, &[b"abcd\n"]), Err(TooLong));
        assert_eq!(lines(3, &[b"ab", b"c\n"]), Ok(vec![b"abc".to_vec()]));
        assert_eq!(lines(3, &[b"abc"]), Ok(vec![]));
        assert_eq!(lines(3, &[b"ab", b"cd"]), Err(TooLong));
        assert_eq!(lines(3, &[b"ab", b"cd\n"]), Err(TooLong));
    }

    #[test]
    fn an_unfinished_line_costs_no_more_than_the_longest() {
        for chunk in [1, 10, 700, 999, 1000] {
            let mut framer = Framer::new(1000);
            for bytes in [b'x'; 1000].chunks(chunk) {
                assert_eq!(framer.next(&mut &*bytes), Ok(None));
                assert!(framer.rest.capacity() <= 1000, "{chunk}");
            }
            assert_eq!(framer.next(&mut &b"\n"[..]), Ok(Some(&[b'x'; 1000][..])));
        }
    }

    #[test]
    fn skip_stops_after_the_newline() {
        let mut framer = Framer::new(2);
        let mut input: &[u8] = b"abc";
        assert_eq!(framer.next(&mut input), Err(TooLong));
        assert!(!framer.skip(&mut input));
        let mut input: &[u8] = b"de\nx\n";
        assert!(framer.skip(&mut input));
        assert_eq!(framer.next(&mut input), Ok(Some(&b"x"[..])));
    }

    /// Returns the frames and errors in a stream of frames of at most `max` bytes.
    fn frames(max: usize, chunks: &[&[u8]]) -> Vec<Result<Vec<u8>, NoFrame>> {
        let mut framer = Framer::new(max);
        let mut out = vec![];
        for chunk in chunks {
            let mut input = *chunk;
            while framer.skip_frame(&mut input) {
                match framer.next_frame(&mut input) {
                    Ok(Some(frame)) => {
                        out.push(Ok(frame.to_vec()));
                        framer.done();
                    }
                    Ok(None) => break,
                    Err(NoFrame::NoLength) => {
                        out.push(Err(NoFrame::NoLength));
                        return out;
                    }
                    Err(error) => out.push(Err(error)),
                }
            }
        }
        out
    }

    #[test]
    fn frame_length_is_exact_for_any_bytes() {
        let frame = |bytes: &[u8]| Ok(bytes.to_vec());
        assert_eq!(frames(3, &[b"3-a\n-0-"]), [frame(b"a\n-"), frame(b"")]);
        assert_eq!(
            frames(3, &[b"4-", b"abc", b"d1-e"]),
            [Err(NoFrame::TooLong(4)), frame(b"e")]
        );
        assert_eq!(frames(99, &[b"1", b"0-0123456789"]), [frame(b"0123456789")]);
        let longest = 10_u64.pow(DIGITS as u32) - 1;
        assert_eq!(
            frames(3, &[format!("{longest}-").as_bytes()]),
            [Err(NoFrame::TooLong(longest))]
        );
        for wrong in [&b"-"[..], b"a", b"1a", b"+1-a", b"1000000000000000000-"] {
            assert_eq!(frames(3, &[wrong]), [Err(NoFrame::NoLength)], "{wrong:?}");
        }
    }

    proptest! {
        #[test]
        fn splitting_a_stream_does_not_change_frames(
            words in vec_of(proptest::collection::vec(any::<u8>(), 0..15), 0..20),
            rest in proptest::collection::vec(any::<u8>(), 0..5),
            length in 1usize..30,
        ) {
            let mut stream = vec![];
            for word in &words {
                stream.extend_from_slice(format!("{}-", word.len()).as_bytes());
                stream.extend_from_slice(word);
            }
            stream.extend_from_slice(&rest);
            let chunks: Vec<_> = stream.chunks(length).collect();
            let whole = frames(9, &[&stream]);
            prop_assert_eq!(&frames(9, &chunks), &whole);
            prop_assert!(whole.len() >= words.len());
        }

        #[test]
        fn splitting_a_stream_does_not_change_lines(
            stream in proptest::collection::vec(prop_oneof![Just(b'\n'), any::<u8>()], 0..200),
            cuts in proptest::collection::vec(0usize..200, 0..12),
        ) {
            let mut cuts: Vec<usize> = cuts.into_iter().map(|c| c.min(stream.len())).collect();
            cuts.sort_unstable();
            let mut chunks = vec![];
            let mut from = 0;
            for cut in cuts {
                chunks.push(&stream[from..cut]);
                from = cut;
            }
            chunks.push(&stream[from..]);
            prop_assert_eq!(lines(200, &chunks), lines(200, &[&stream]));
        }
    }

    #[test]
    fn only_surrounding_white_space_is_trimmed() {
        assert_eq!(trimmed(b" \tget\r"), b"get");
        assert_eq!(trimmed(b"\x0b\x0ca  b\x0c\x0b"), b"a  b");
        assert_eq!(trimmed(b" \r"), b"");
    }
}
