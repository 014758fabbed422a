//! The most recent lines sent to watchers (clients that have sent `watch`), which a new watcher can
//! request.

use crate::log::Log;
use alloc::format;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

/// The number of past lines kept for new watchers.
pub const HISTORY: usize = 10_000;

/// A line sent to watchers. The payload of a delivered message is not kept here, but in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Notification {
    Delivered { sender: u32, length: u64 },
    Up(u32),
    Down(u32),
    Gap { peer: u32, count: u64 },
}

impl Notification {
    pub(crate) const fn delivered(sender: u32, length: usize) -> Self {
        let length = length as u64;
        Self::Delivered { sender, length }
    }

    /// Returns the line without its payload and newline.
    pub(crate) fn head(self) -> Vec<u8> {
        match self {
            Self::Delivered { sender, .. } => format!("delivered {sender} "),
            Self::Up(peer) => format!("up {peer}"),
            Self::Down(peer) => format!("down {peer}"),
            Self::Gap { peer, count } => format!("gap {peer} {count}"),
        }
        .into_bytes()
    }
}

/// A [`Notification`] packed into eight bytes. Every delivery writes an entry, so the whole ring
/// should fit into the processor's cache.
#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The kind in the two highest bits, a server's id in the others.
    kind_and_id: u32,
    /// The length or count, capped at [`u32::MAX`].
    number: u32,
}

/// Exclusive upper bound of the ids in an [`Entry`], larger than any grid.
const SERVERS: u32 = 1 << 30;

impl Entry {
    const fn new(notification: Notification) -> Self {
        let (kind, server, number) = match notification {
            Notification::Delivered { sender, length } => (0, sender, length),
            Notification::Up(peer) => (1, peer, 0),
            Notification::Down(peer) => (2, peer, 0),
            Notification::Gap { peer, count } => (3, peer, count),
        };
        Self {
            kind_and_id: kind * SERVERS + server % SERVERS,
            number: if number > u32::MAX as u64 {
                u32::MAX
            } else {
                number as u32
            },
        }
    }

    const fn notification(self) -> Notification {
        let server = self.kind_and_id % SERVERS;
        let number = self.number as u64;
        match self.kind_and_id / SERVERS {
            0 => Notification::Delivered {
                sender: server,
                length: number,
            },
            1 => Notification::Up(server),
            2 => Notification::Down(server),
            _ => Notification::Gap {
                peer: server,
                count: number,
            },
        }
    }
}

/// The lines sent to watchers.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// The notifications; a ring buffer once there are [`HISTORY`] of them.
    entries: Vec<Entry>,
    /// The index after the newest entry.
    next: usize,
}

/// Hashes nothing: only replies to `watch COUNT` depend on the history, so the model checker treats
/// states that differ in nothing else as equal.
impl Hash for History {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl History {
    pub(crate) fn push(&mut self, notification: Notification) {
        let entry = Entry::new(notification);
        match self.entries.get_mut(self.next) {
            Some(oldest) => *oldest = entry,
            None => self.push_at_end(entry),
        }
        self.next += 1;
    }

    #[cold]
    fn push_at_end(&mut self, entry: Entry) {
        if self.next < HISTORY {
            self.entries.push(entry);
        } else {
            self.next = 0;
            self.entries[0] = entry;
        }
    }

    /// Returns the last `count` lines, or as many of them as fit into `bytes`. `log` must end with
    /// the last delivered message in this history.
    pub(crate) fn last(&self, log: &Log, count: usize, bytes: usize) -> Vec<u8> {
        let mut size = 0;
        let mut begins_at = log.len();
        let mut lines = Vec::new();
        let (newer, older) = self.entries.split_at(self.next);
        for entry in older.iter().chain(newer).rev().take(count) {
            let notification = entry.notification();
            let head = notification.head();
            let end = begins_at;
            let mut payload = end..end;
            if let Notification::Delivered { length, .. } = notification {
                payload.start -= length;
                // A comma precedes every message but the first.
                begins_at = payload.start.saturating_sub(1);
            }
            size += head.len() as u64 + (payload.end - payload.start) + 1;
            if size > bytes as u64 {
                break;
            }
            lines.push((head, payload));
        }
        let mut out = Vec::new();
        for (head, payload) in lines.iter().rev() {
            out.extend_from_slice(head);
            log.read(payload.start, payload.end, &mut out);
            out.push(b'\n');
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deliver(history: &mut History, log: &mut Log, sender: u32, payload: &str) {
        log.append(payload.as_bytes(), None);
        history.push(Notification::delivered(sender, payload.len()));
    }

    #[test]
    fn last_returns_the_newest_lines_that_fit() {
        let mut history = History::default();
        let mut log = Log::default();
        deliver(&mut history, &mut log, 1, "a,b");
        history.push(Notification::Up(2));
        deliver(&mut history, &mut log, 2, "c");
        history.push(Notification::Gap { peer: 2, count: 7 });
        history.push(Notification::Down(2));
        deliver(&mut history, &mut log, 1, ",");
        let whole = "delivered 1 a,b\nup 2\ndelivered 2 c\ngap 2 7\ndown 2\ndelivered 1 ,\n";
        let last = |count, bytes| {
            let lines = history.last(&log, count, bytes);
            alloc::string::String::from_utf8(lines).expect("it is text")
        };
        for count in 0..9 {
            let from = whole.lines().count().saturating_sub(count);
            let lines: Vec<_> = whole.split_inclusive('\n').skip(from).collect();
            assert_eq!(last(count, whole.len()), lines.concat());
        }
        assert_eq!(last(9, whole.len() - 1), whole["delivered 1 a,b\n".len()..]);
        assert_eq!(last(9, 3), "");
    }

    #[test]
    fn history_is_bounded() {
        let mut history = History::default();
        let mut log = Log::default();
        for sender in 0..=HISTORY as u32 {
            deliver(&mut history, &mut log, sender, "x");
        }
        let lines = history.last(&log, usize::MAX, usize::MAX);
        assert!(lines.starts_with(b"delivered 1 x\ndelivered 2 x\n"));
        assert_eq!(lines.split(|byte| *byte == b'\n').count(), HISTORY + 1);
    }
}
