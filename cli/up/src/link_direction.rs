//! One direction of a link, as the relay and the web UI see it.

use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

/// The number of message kinds that a frame (one update of the web UI) distinguishes per direction.
/// Further kinds count as the last one.
const KINDS: usize = 4;
/// The maximum length of a message's text in the web UI, in bytes.
const MAX_TEXT: usize = 120;

/// The traffic from one server to another.
#[derive(Debug, Default)]
pub(crate) struct LinkDirection {
    /// Whether the direction is blocked.
    pub(crate) cut: Cell<bool>,
    /// The additional delay.
    pub(crate) lag: Cell<Duration>,
    /// The number of connections on which the receiver has heard the sender, without those that it
    /// has closed.
    heard: Cell<u32>,
    traffic: RefCell<Traffic>,
}

/// The traffic since the last frame.
#[derive(Debug, Default)]
struct Traffic {
    heartbeats: u32,
    messages: Vec<Message>,
}

#[derive(Debug)]
struct Message {
    kind: String,
    text: String,
    count: u32,
    at: Instant,
}

impl LinkDirection {
    /// Returns whether the receiver considers the sender alive: it has heard the sender on a
    /// connection that it has not closed.
    pub(crate) fn is_heard(&self) -> bool {
        self.heard.get() > 0
    }

    /// Sets whether the receiver hears the sender, where that is learnt from the server's replies
    /// or a recording, not from a relay.
    pub(crate) fn set_heard(&self, is_heard: bool) {
        self.heard.set(is_heard.into());
    }

    /// Records a line sent at `now`, for the protocol whose messages begin with `word`. Returns
    /// whether the line was a message.
    pub(crate) fn record_line(&self, line: &[u8], word: &str, now: Instant) -> bool {
        let mut traffic = self.traffic.borrow_mut();
        let rest = line.strip_prefix(word.as_bytes());
        let Some(rest) = rest.and_then(|rest| rest.strip_prefix(b" ")) else {
            traffic.heartbeats += u32::from(line.starts_with(b"ping "));
            return false;
        };
        drop(traffic);
        // The sender's id is followed by the text in the chat, and by a protocol-specific word
        // otherwise.
        let body = match rest.iter().position(|byte| *byte == b' ') {
            Some(blank) => &rest[blank + 1..],
            None => rest,
        };
        let (kind, text) = match word {
            "msg" => (&b"msg"[..], body),
            // Agents exchange binary messages, which are not shown.
            "agents" => (&b"batch"[..], &b""[..]),
            _ => match body.iter().position(|byte| *byte == b' ') {
                Some(blank) => (&body[..blank], &body[blank + 1..]),
                None => (body, &b""[..]),
            },
        };
        self.record_message(kind, text, now);
        true
    }

    pub(crate) fn record_heartbeat(&self) {
        self.traffic.borrow_mut().heartbeats += 1;
    }

    /// Records a message sent at `now`.
    pub(crate) fn record_message(&self, kind: &[u8], text: &[u8], now: Instant) {
        let mut traffic = self.traffic.borrow_mut();
        let known = traffic
            .messages
            .iter()
            .position(|seen| seen.kind.as_bytes() == kind);
        let full = traffic.messages.len() == KINDS;
        match known.or(full.then_some(KINDS - 1)) {
            Some(index) => traffic.messages[index].count += 1,
            None => {
                let short = |bytes: &[u8]| {
                    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_TEXT)]).into_owned()
                };
                traffic.messages.push(Message {
                    kind: short(kind),
                    text: short(text),
                    count: 1,
                    at: now,
                });
            }
        }
    }

    /// Takes the traffic since the last call, as `[FROM, TO, KIND, COUNT, TEXT, AGO]`, one for each
    /// kind of message. `TEXT` and `AGO`, an age in milliseconds, are those of its first message.
    /// Heartbeats have the kind `ping`, and the count 1 however many there were.
    pub(crate) fn take_traffic(&self, from: usize, to: usize, now: Instant, into: &mut Vec<Value>) {
        let mut traffic = self.traffic.borrow_mut();
        if std::mem::take(&mut traffic.heartbeats) > 0 {
            into.push(json!([from, to, "ping", 1, "", 0]));
        }
        for Message {
            kind,
            text,
            count,
            at,
        } in traffic.messages.drain(..)
        {
            let ago = now.saturating_duration_since(at).as_millis() as u64;
            into.push(json!([from, to, kind, count, text, ago]));
        }
    }
}

/// The contribution of one connection to [`LinkDirection::is_heard`].
#[derive(Debug)]
pub(crate) struct Reception<'a> {
    direction: &'a LinkDirection,
    now: Cell<Option<bool>>,
}

impl<'a> Reception<'a> {
    pub(crate) fn new(direction: &'a LinkDirection) -> Self {
        Self {
            direction,
            now: Cell::new(Some(false)),
        }
    }

    /// Returns a tracker that has no effect, for third-party servers, which are polled for their
    /// live peers.
    pub(crate) fn unused(direction: &'a LinkDirection) -> Self {
        Self {
            direction,
            now: Cell::new(None),
        }
    }

    /// Records that data from the sender reached the receiver.
    pub(crate) fn begin(&self) {
        if self.now.get() == Some(false) {
            self.now.set(Some(true));
            self.direction.heard.set(self.direction.heard.get() + 1);
        }
    }

    /// Records that the receiver closed the connection, or that it broke.
    pub(crate) fn end(&self) {
        if self.now.take() == Some(true) {
            self.direction.heard.set(self.direction.heard.get() - 1);
        }
    }
}

impl Drop for Reception<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_by_kind() {
        let direction = LinkDirection::default();
        for line in [
            "ping 3",
            "paxos 3 p1a 1.3 0",
            "paxos 3 p1a 2.3 0",
            "hello paxos 1 5 7",
        ] {
            direction.record_line(line.as_bytes(), "paxos", Instant::now());
        }
        let mut seen = Vec::new();
        direction.take_traffic(3, 1, Instant::now(), &mut seen);
        assert_eq!(seen[0], json!([3, 1, "ping", 1, "", 0]));
        assert_eq!(seen[1][2], "p1a");
        assert_eq!((&seen[1][3], &seen[1][4]), (&json!(2), &json!("1.3 0")));
        assert_eq!(seen.len(), 2);
        seen.clear();
        direction.take_traffic(3, 1, Instant::now(), &mut seen);
        assert!(seen.is_empty());
        assert!(direction.record_line(b"msg 3 two words", "msg", Instant::now()));
        direction.take_traffic(3, 1, Instant::now(), &mut seen);
        assert_eq!(seen[0][4], "two words");
    }

    #[test]
    fn a_server_is_heard_until_its_last_connection_closes() {
        let direction = LinkDirection::default();
        let one = Reception::new(&direction);
        let two = Reception::new(&direction);
        assert!(!direction.is_heard());
        one.begin();
        one.begin();
        two.begin();
        one.end();
        assert!(direction.is_heard());
        drop(two);
        assert!(!direction.is_heard());
        one.begin();
        assert!(!direction.is_heard(), "a closed connection stays closed");
    }
}
