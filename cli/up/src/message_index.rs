//! The messages in the servers' logs, and which servers have each of them.
//!
//! Servers report the sender of a message, but not its number. The messages of one sender arrive
//! everywhere in the same order, so the next message with the same content is the same message.

use crate::lines::excerpt;
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

/// The number of remembered messages per sender. Older ones are only counted.
const REMEMBERED: usize = 2048;
/// The maximum length of a message in the web UI, in bytes.
pub(crate) const MAX_TEXT: usize = 200;

#[derive(Debug)]
pub(crate) struct LoggedMessage {
    /// Ids ascend in the order in which messages first appear in any log.
    pub(crate) id: u64,
    /// The sender, if the protocol reports it.
    pub(crate) sender: Option<usize>,
    /// The message, or only its beginning if it has a sender.
    pub(crate) text: String,
    /// A bit for each server that has the message.
    pub(crate) holders: u64,
    /// A bit for each server that got it after a message with a higher id.
    pub(crate) late: u64,
    hash: u64,
    first: Instant,
}

impl LoggedMessage {
    pub(crate) const fn is_at(&self, server: usize) -> bool {
        self.holders >> server & 1 == 1
    }
}

/// The messages of one sender, and the position of each server's log in them.
#[derive(Debug, Default)]
struct Stream {
    texts: VecDeque<LoggedMessage>,
    /// The number of messages that are no longer remembered.
    forgotten: usize,
    read: Vec<usize>,
    /// A bit for each server that has been linked to the sender since both last started.
    met: u64,
}

impl Stream {
    fn end(&self) -> usize {
        self.forgotten + self.texts.len()
    }
}

/// The messages of all senders.
#[derive(Debug)]
pub(crate) struct MessageIndex {
    /// Ordered by sender. The last stream is for messages without a sender.
    streams: Vec<Stream>,
    next: u64,
    /// The number of messages in each server's log.
    pub(crate) lengths: Vec<usize>,
    /// The highest id in each server's log.
    latest: Vec<u64>,
}

impl MessageIndex {
    pub(crate) fn new(servers: usize) -> Self {
        let stream = |_| Stream {
            read: vec![0; servers],
            ..Stream::default()
        };
        Self {
            streams: (0..=servers).map(stream).collect(),
            next: 0,
            lengths: vec![0; servers],
            latest: vec![0; servers],
        }
    }

    /// Empties a server's log. With `with_past`, the server will report its messages again;
    /// otherwise it is a new process, which gets only new messages.
    pub(crate) fn begin(&mut self, server: usize, with_past: bool) {
        (self.lengths[server], self.latest[server]) = (0, 0);
        for (sender, stream) in self.streams.iter_mut().enumerate() {
            stream.read[server] = if with_past { 0 } else { stream.end() };
            if !with_past {
                stream.met &= if sender == server { 0 } else { !(1 << server) };
            }
            for message in &mut stream.texts {
                message.holders &= !(1 << server);
                message.late &= !(1 << server);
            }
        }
    }

    /// Notes that a server of the chat has no link to `peer` at this point of its log. If the two
    /// processes never had one, then `peer` will get none of the server's messages so far.
    pub(crate) fn note_unlinked(&mut self, server: usize, peer: usize) {
        let stream = &mut self.streams[server];
        if stream.met >> peer & 1 == 0 {
            stream.read[peer] = stream.read[peer].max(stream.read[server]);
        }
    }

    pub(crate) fn note_linked(&mut self, server: usize, peer: usize) {
        self.streams[server].met |= 1 << peer;
    }

    /// Passes over the next `count` messages of `sender`, which a server has not reported. It has
    /// them if they came `in_snapshot`, and otherwise never gets them.
    pub(crate) fn skip(&mut self, server: usize, sender: usize, count: usize, in_snapshot: bool) {
        let stream = &mut self.streams[sender];
        let from = stream.read[server];
        stream.read[server] = from.saturating_add(count).min(stream.end());
        if in_snapshot {
            self.lengths[server] = self.lengths[server].saturating_add(count);
            let skipped = (stream.forgotten..stream.read[server]).zip(&mut stream.texts);
            for (_, message) in skipped.filter(|(position, _)| *position >= from) {
                message.holders |= 1 << server;
            }
        }
    }

    /// Adds the next message to a server's log. Returns the time since it appeared in the first
    /// log, or `None` if this is the first. With `any_order`, it may also be a message that the
    /// server has passed over.
    pub(crate) fn log(
        &mut self,
        server: usize,
        (sender, text): (Option<usize>, &str),
        any_order: bool,
        now: Instant,
    ) -> Option<Duration> {
        let last = self.streams.len() - 1;
        let stream = &mut self.streams[sender.unwrap_or(last).min(last)];
        let mut hasher = DefaultHasher::new();
        text.hash(&mut hasher);
        let hash = hasher.finish();
        self.lengths[server] = self.lengths[server].saturating_add(1);
        let from = stream.read[server].saturating_sub(stream.forgotten);
        let passed = if any_order { 0..from } else { 0..0 };
        let found = (from..stream.texts.len()).chain(passed).find(|index| {
            let known = &stream.texts[*index];
            known.hash == hash && !known.is_at(server)
        });
        // A log without senders is always read from its start, so its position is exact.
        if stream.read[server] < stream.forgotten && (found.is_none() || sender.is_none()) {
            stream.read[server] += 1;
            return Some(now - stream.texts[0].first);
        }
        let index = found.unwrap_or_else(|| {
            if stream.texts.len() == REMEMBERED {
                stream.texts.pop_front();
                stream.forgotten += 1;
            }
            stream.texts.push_back(LoggedMessage {
                id: self.next,
                sender,
                text: excerpt(text, sender.map_or(usize::MAX, |_| MAX_TEXT)),
                holders: 0,
                late: 0,
                hash,
                first: now,
            });
            self.next += 1;
            stream.texts.len() - 1
        });
        stream.read[server] = stream.read[server].max(stream.forgotten + index + 1);
        let message = &mut stream.texts[index];
        message.holders |= 1 << server;
        message.late |= u64::from(message.id < self.latest[server]) << server;
        self.latest[server] = self.latest[server].max(message.id);
        found.map(|_| now.saturating_duration_since(message.first))
    }

    /// Returns the remembered messages without a sender, newest first.
    pub(crate) fn without_sender(&self) -> impl Iterator<Item = &LoggedMessage> {
        self.streams[self.lengths.len()].texts.iter().rev()
    }

    /// Asks `has` whether a server has each message without a sender, newest first.
    pub(crate) fn revise(&mut self, server: usize, mut has: impl FnMut(&LoggedMessage) -> bool) {
        let stream = &mut self.streams[self.lengths.len()];
        stream.read[server] = stream.end();
        for message in stream.texts.iter_mut().rev() {
            let had = message.is_at(server);
            if has(message) != had {
                message.holders ^= 1 << server;
                let length = &mut self.lengths[server];
                *length = length.saturating_add_signed(if had { -1 } else { 1 });
            }
        }
    }

    /// Returns the last `count` messages that any server has, oldest first.
    pub(crate) fn last(&self, count: usize) -> Vec<&LoggedMessage> {
        let ends = self.streams.iter().flat_map(|stream| {
            let held = stream.texts.iter().filter(|message| message.holders != 0);
            held.rev().take(count)
        });
        let mut messages: Vec<_> = ends.collect();
        messages.sort_unstable_by_key(|message| message.id);
        messages.split_off(messages.len().saturating_sub(count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(texts: &mut MessageIndex, server: usize, sender: usize, text: &str) {
        texts.log(server, (Some(sender), text), false, Instant::now());
    }

    fn holders(texts: &MessageIndex) -> Vec<u64> {
        texts.last(9).iter().map(|row| row.holders).collect()
    }

    #[test]
    fn equal_texts_are_told_apart() {
        let mut texts = MessageIndex::new(3);
        for (server, sender) in [(0, 0), (0, 0), (1, 0), (2, 2)] {
            log(&mut texts, server, sender, "hello");
        }
        assert_eq!(holders(&texts), [0b011, 0b001, 0b100]);
        // Server 2 meets server 0 only now, whereas server 1 resumes.
        texts.note_linked(0, 1);
        texts.note_unlinked(0, 1);
        texts.note_unlinked(0, 2);
        for server in [2, 0, 1] {
            log(&mut texts, server, 0, "hello");
        }
        assert_eq!(holders(&texts), [0b011, 0b011, 0b100, 0b101]);
    }

    #[test]
    fn a_long_log_is_read_again_without_new_rows() {
        let mut texts = MessageIndex::new(2);
        for server in 0..2 {
            for number in 0..3 * REMEMBERED {
                log(&mut texts, server, 0, &number.to_string());
            }
        }
        assert_eq!(texts.streams[0].texts.len(), REMEMBERED);
        assert_eq!(holders(&texts), [0b11; 9]);
        texts.begin(1, true);
        texts.skip(1, 0, 3 * REMEMBERED - 1, true);
        assert_eq!(holders(&texts)[7..], [0b11, 0b01]);
    }
}
