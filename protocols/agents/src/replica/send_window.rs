//! The send window of one stream: what a leader has sent from a key bucket's outbox to one
//! receiver.
//!
//! Each stream has its own window and timer, so a receiver that is slow or down costs one window
//! per retransmission, however long the outbox is, and neither delays nor hides the losses of other
//! streams.

use crate::message::{OutboxEntry, Position, RESEND_TIMEOUT};
use alloc::collections::VecDeque;
use alloc::format;
use chatroom_consensus::Attempt;
use chatroom_core::PEER_TEXT;
use chatroom_machine::{Duration, Instant};
use core::ops::Range;

/// The bytes that a message counts towards the window, in addition to its payload.
const OVERHEAD: usize = 64;
/// The size in bytes of the largest reply that fits into a frame between servers. Several replies
/// of a handler to one request are joined, and count together.
pub(super) const MAX_REPLY: usize = PEER_TEXT - (1 << 20);
/// How long a paced stream waits between retransmissions. Its receiver may get room at any time, so
/// this does not grow. The [pace](super::pacing) bounds the cost instead.
const RETRY_INTERVAL: Duration = Duration::from_millis(1_000);
/// Messages that were first seen within this time have the same age.
const AGE_STEP: Duration = Duration::from_millis(1_000);

#[derive(Debug, Default)]
pub(super) struct SendWindow {
    /// The index of the receiving group, if the stream is paced.
    pub(super) group: Option<usize>,
    /// Whether it waits for its turn to send.
    pub(super) is_queued: bool,
    /// The numbers of the messages that wait for delivery, by when this leader first saw them.
    undelivered: VecDeque<(Instant, Range<u64>)>,
    /// The last message that was sent.
    pub(super) last: Position,
    /// The size of each unacknowledged message up to `last`, oldest first. `bytes` is their total.
    sizes: VecDeque<usize>,
    bytes: usize,
    /// The stream position of the highest acknowledgement.
    acknowledged: Position,
    attempt: Attempt,
    is_repeating: bool,
}

impl SendWindow {
    /// Returns the share that a paced stream draws on, and how many bytes it has in flight.
    pub(super) fn charge(&self) -> Option<((usize, bool), usize)> {
        Some(((self.group?, self.is_repeating), self.bytes))
    }

    /// Notes which messages the outbox has now.
    pub(super) fn note_outbox(&mut self, now: Instant, numbers: Range<u64>) {
        let first = numbers.start.max(self.acknowledged.number + 1);
        self.note_delivered_below(first);
        match self.undelivered.back_mut() {
            _ if first >= numbers.end => self.undelivered.clear(),
            Some((since, known)) if known.end >= numbers.end || now.since(*since) < AGE_STEP => {
                known.end = numbers.end;
            }
            Some((_, known)) => {
                let new = known.end..numbers.end;
                self.undelivered.push_back((now, new));
            }
            None => self.undelivered.push_back((now, first..numbers.end)),
        }
    }

    fn note_delivered_below(&mut self, number: u64) {
        while let Some((_, oldest)) = self.undelivered.front_mut() {
            oldest.start = oldest.start.max(number);
            if oldest.start < oldest.end {
                return;
            }
            self.undelivered.pop_front();
        }
    }

    /// Returns how many messages wait for delivery, and since when the oldest has.
    pub(super) fn undelivered(&self) -> Option<(u64, Instant)> {
        let ((since, oldest), (_, newest)) =
            self.undelivered.front().zip(self.undelivered.back())?;
        Some((newest.end - oldest.start, *since))
    }

    /// Records a message as sent and returns `true`, unless more than `window` bytes are
    /// unacknowledged.
    pub(super) fn admit(
        &mut self,
        now: Instant,
        at: Position,
        outgoing: &OutboxEntry,
        window: usize,
    ) -> bool {
        // The log may have had an acknowledgement that only an earlier leader received.
        if (at.epoch, at.number) != (self.last.epoch, self.last.number + 1) {
            self.rewind();
        }
        if self.bytes > window {
            return false;
        }
        if self.sizes.is_empty() && (!self.is_repeating || self.group.is_some()) {
            self.attempt = Attempt::first(now);
        }
        let size = OVERHEAD + payload(outgoing);
        self.sizes.push_back(size);
        self.bytes += size;
        self.last = at;
        true
    }

    /// Frees the window of all messages up to `at`, which the receiver has applied.
    pub(super) fn acknowledge(&mut self, now: Instant, at: Position) {
        if at.epoch != self.last.epoch {
            return;
        }
        let open = self.last.number.saturating_sub(at.number);
        let done = (self.sizes.len() as u64).saturating_sub(open) as usize;
        self.bytes -= self.sizes.drain(..done).sum::<usize>();
        self.last = self.last.max(at);
        if at.epoch != self.acknowledged.epoch || at > self.acknowledged {
            self.acknowledged = at;
            self.attempt = Attempt::first(now);
            self.is_repeating = false;
        }
    }

    /// Goes back to the start of the outbox if acknowledgements are overdue. Returns whether they
    /// are.
    pub(super) fn time_out(&mut self, now: Instant) -> bool {
        let is_retrying = self.is_repeating && self.group.is_some();
        let timeout = if is_retrying {
            RETRY_INTERVAL
        } else {
            RESEND_TIMEOUT
        };
        let is_late =
            self.attempt.is_late(now, timeout) && !(self.is_queued && self.sizes.is_empty());
        if is_late {
            self.attempt.repeat(now);
            self.is_repeating = true;
            self.rewind();
        }
        is_late
    }

    /// Begins again with the start of the outbox, as for a new receiver.
    pub(super) fn restart(&mut self) {
        self.rewind();
        self.acknowledged = Position::default();
        self.is_repeating = false;
    }

    fn rewind(&mut self) {
        self.sizes.clear();
        self.last = Position::default();
        self.bytes = 0;
    }
}

fn payload(outgoing: &OutboxEntry) -> usize {
    match outgoing {
        OutboxEntry::Message { body, .. }
        | OutboxEntry::Answer {
            text: Some(body), ..
        } => body.len(),
        OutboxEntry::Answer { text: None, .. } | OutboxEntry::OneWay { .. } => 0,
        OutboxEntry::Full { reason, .. } => reason.text().len(),
    }
}

/// Returns a copy of a reply to send, or an error reply if it is too large for a frame.
pub(super) fn sendable(outgoing: &OutboxEntry) -> OutboxEntry {
    let size = payload(outgoing);
    if let OutboxEntry::Answer {
        incarnation,
        request,
        ..
    } = *outgoing
        && size > MAX_REPLY
    {
        let error = format!(
            "error the message took effect, but its reply has {size} bytes: expected at most {MAX_REPLY}"
        );
        return OutboxEntry::Answer {
            incarnation,
            request,
            text: Some(error.into()),
        };
    }
    outgoing.clone()
}
