//! The messages in the servers' logs. A message has the same id in all logs.
//!
//! Servers report the sender of a message, but not its number. The messages of one sender arrive
//! everywhere in the same order, so the next message with the same content is the same message.

use crate::lines::excerpt;
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The number of remembered messages per sender. If a server is further behind, its messages are
/// shown as new ones.
const REMEMBERED: usize = 2048;
/// The maximum length of a message in the web UI, in bytes.
const MAX_TEXT: usize = 200;

#[derive(Clone, Debug)]
pub(crate) struct LoggedMessage {
    pub(crate) id: u64,
    /// The sender, if the protocol reports it.
    pub(crate) sender: Option<usize>,
    /// The beginning of the message.
    pub(crate) shown: Rc<str>,
    hash: u64,
    first: Instant,
}

/// The messages of one sender, and the position of each server's log in them.
#[derive(Debug, Default)]
struct Stream {
    texts: VecDeque<LoggedMessage>,
    /// The number of messages that are no longer remembered.
    forgotten: u64,
    read: Vec<u64>,
}

/// The messages of all senders.
#[derive(Debug)]
pub(crate) struct MessageIndex {
    /// Ordered by sender. The last stream is for messages without a sender.
    streams: Vec<Stream>,
    next: u64,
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
        }
    }

    /// Resets a server's position in each sender's messages: to the oldest remembered one if
    /// `with_past` is set, otherwise to the end.
    pub(crate) fn begin(&mut self, server: usize, with_past: bool) {
        for stream in &mut self.streams {
            let end = stream.forgotten + stream.texts.len() as u64;
            stream.read[server] = if with_past { stream.forgotten } else { end };
        }
    }

    /// Adds the next message to a server's log. Returns the message, and the time since it appeared
    /// in the first log, or `None` if this is the first.
    pub(crate) fn log(
        &mut self,
        server: usize,
        sender: Option<usize>,
        text: &str,
        now: Instant,
    ) -> (&LoggedMessage, Option<Duration>) {
        let last = self.streams.len() - 1;
        let stream = &mut self.streams[sender.unwrap_or(last).min(last)];
        let mut hasher = DefaultHasher::new();
        text.hash(&mut hasher);
        let hash = hasher.finish();
        let from = stream.read[server].saturating_sub(stream.forgotten) as usize;
        let mut behind = stream.texts.iter().skip(from);
        let (index, latency) = match behind.position(|known| known.hash == hash) {
            Some(further) => {
                let known = &stream.texts[from + further];
                (
                    from + further,
                    Some(now.saturating_duration_since(known.first)),
                )
            }
            None => {
                let id = self.next;
                let shown = excerpt(text, MAX_TEXT).into();
                self.next += 1;
                stream.texts.push_back(LoggedMessage {
                    id,
                    sender,
                    shown,
                    hash,
                    first: now,
                });
                if stream.texts.len() > REMEMBERED {
                    stream.texts.pop_front();
                    stream.forgotten += 1;
                }
                (stream.texts.len() - 1, None)
            }
        };
        stream.read[server] = stream.forgotten + index as u64 + 1;
        (&stream.texts[index], latency)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(texts: &mut MessageIndex, server: usize, sender: usize, text: &str) -> u64 {
        texts.log(server, Some(sender), text, Instant::now()).0.id
    }

    #[test]
    fn a_text_has_the_same_id_in_all_logs() {
        let mut texts = MessageIndex::new(3);
        let first = log(&mut texts, 1, 0, "hello");
        let second = log(&mut texts, 1, 0, "hello");
        assert_ne!(first, second);
        assert_eq!(log(&mut texts, 0, 0, "hello"), first);
        assert_eq!(log(&mut texts, 0, 0, "hello"), second);
        assert_ne!(log(&mut texts, 0, 2, "hello"), first, "another sender");
        // Server 2 starts late: its messages are new, even if they equal an old one.
        texts.begin(2, false);
        let third = log(&mut texts, 2, 0, "hello");
        assert!(third > second);
        assert_eq!(log(&mut texts, 1, 0, "hello"), third);
        // A server with a persistent log reads all of it again.
        texts.begin(1, true);
        assert_eq!(log(&mut texts, 1, 0, "hello"), first);
    }

    #[test]
    fn remembered_texts_are_bounded() {
        let mut texts = MessageIndex::new(1);
        for number in 0..3 * REMEMBERED {
            log(&mut texts, 0, 0, &number.to_string());
        }
        assert_eq!(texts.streams[0].texts.len(), REMEMBERED);
        assert_eq!(log(&mut texts, 0, 0, "more"), 3 * REMEMBERED as u64);
    }
}
