//! The messages to one peer of a protocol whose sessions resume, retained for resending.
//!
//! A peer receives one *stream*: all broadcasts, and among them the *direct* messages that are for
//! it alone. The peer cannot tell the two apart, so the positions that it acknowledges and resumes
//! from count both. This module translates those positions into offsets of the
//! [send log](crate::send_log), which holds only the broadcasts.

use crate::outbox::cost;
use crate::wire::Position;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

#[derive(Clone, Debug, Hash)]
pub(crate) struct DirectLine {
    /// The end of the send log when the line was sent.
    pub(crate) log_offset: u64,
    /// Where the line begins in the peer's stream.
    stream_offset: u64,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct DirectLog {
    /// The sender discards the oldest ones when they cost more than the lag limit.
    lines: VecDeque<DirectLine>,
    /// The memory that `lines` use, in bytes.
    cost: usize,
    /// The number and the length of all direct lines so far, including discarded ones.
    total: Position,
    /// The stream offset at which the last discarded line ends.
    discarded_to: u64,
}

impl DirectLog {
    pub(crate) const EMPTY: Self = Self {
        lines: VecDeque::new(),
        cost: 0,
        total: Position::ZERO,
        discarded_to: 0,
    };

    /// Returns the memory that the retained lines use, in bytes.
    pub(crate) const fn cost(&self) -> usize {
        self.cost
    }

    /// Returns the end of the stream, given the end of the broadcasts.
    pub(crate) const fn stream_end(&self, broadcasts: Position) -> Position {
        Position {
            count: broadcasts.count + self.total.count,
            offset: broadcasts.offset + self.total.offset,
        }
    }

    /// Appends a line that follows the broadcasts up to `log_offset`.
    pub(crate) fn push(&mut self, log_offset: u64, bytes: Vec<u8>) {
        let stream_offset = log_offset + self.total.offset;
        self.total.count += 1;
        self.total.offset += bytes.len() as u64;
        self.cost += cost(&bytes);
        self.lines.push_back(DirectLine {
            log_offset,
            stream_offset,
            bytes,
        });
    }

    /// Iterates over the lines from a stream offset on.
    pub(crate) fn lines_from(&self, offset: u64) -> impl Iterator<Item = &DirectLine> {
        let first = self
            .lines
            .partition_point(|line| line.stream_offset < offset);
        self.lines.range(first..)
    }

    /// Translates a stream offset. Returns `None` if a line after it was discarded.
    pub(crate) fn log_offset(&self, offset: u64) -> Option<u64> {
        let next = self.lines_from(offset).next();
        let direct = next.map_or(self.total.offset, |line| {
            line.stream_offset - line.log_offset
        });
        offset
            .checked_sub(direct)
            .filter(|_| offset >= self.discarded_to)
    }

    /// Discards the lines before a stream offset.
    pub(crate) fn discard_before(&mut self, offset: u64) {
        self.discard_while(|_, oldest| oldest.stream_offset < offset);
    }

    /// Discards the oldest lines, until the others use at most `limit` bytes.
    pub(crate) fn shrink_to(&mut self, limit: usize) {
        self.discard_while(|cost, _| cost > limit);
    }

    fn discard_while(&mut self, is_due: impl Fn(usize, &DirectLine) -> bool) {
        while let Some(oldest) = self.lines.front()
            && is_due(self.cost, oldest)
        {
            self.cost -= cost(&oldest.bytes);
            self.discarded_to = oldest.stream_offset + oldest.bytes.len() as u64;
            self.lines.pop_front();
        }
        if self.lines.is_empty() {
            self.lines.shrink_to_fit();
        }
    }
}

#[test]
fn an_acknowledgement_frees_only_the_lines_before_it() {
    let mut log = DirectLog::EMPTY;
    log.push(10, b"one\n".into());
    let cost_of_one = log.cost();
    log.push(10, b"two\n".into());
    log.discard_before(14);
    assert_eq!(log.cost(), cost_of_one);
    assert_eq!([13, 14].map(|at| log.log_offset(at)), [None, Some(10)]);
}
