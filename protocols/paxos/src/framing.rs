//! The framing of replies, and the conversion of clients' frames to lines.

use crate::Cx;
use crate::value::Entry;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::Conn;
use chatroom_replica::escape::{HYPHEN, push_word};
use chatroom_replica::numbers::push_number_text;
use chatroom_replica::state_machine::StateMachine;

/// How replies to clients are delimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Framing {
    /// A newline follows each reply.
    #[default]
    Lines,
    /// The length precedes each reply, in decimal and with a `-`: `5-ack 1`.
    Length,
}

fn send_frame(cx: &mut Cx<'_>, client: Conn, body: &[u8]) {
    if body == b"ok" {
        // Most replies of a busy store, in one call.
        return cx.reply(client, b"2-ok");
    }
    cx.reply(client, format!("{}-", body.len()).as_bytes());
    cx.reply(client, body);
}

impl Framing {
    /// Returns the bytes before and after a reply of `length` bytes.
    pub(crate) fn delimiters(self, length: u64) -> (String, &'static [u8]) {
        match self {
            Self::Lines => (String::new(), b"\n"),
            Self::Length => (format!("{length}-"), b""),
        }
    }

    pub(crate) fn frame(self, text: &str) -> Vec<u8> {
        let (before, after) = self.delimiters(text.len() as u64);
        [before.as_bytes(), text.as_bytes(), after].concat()
    }

    /// Sends a reply to all clients that watch.
    pub(crate) fn publish(self, cx: &mut Cx<'_>, text: &str) {
        let (before, after) = self.delimiters(text.len() as u64);
        cx.publish(&[before.as_bytes(), text.as_bytes(), after]);
    }

    /// Sends `delivered SENDER COMMAND` to all clients that watch.
    pub(crate) fn publish_delivered(self, cx: &mut Cx<'_>, entry: &Entry<'_, [u8]>) {
        let mut head = String::with_capacity(24);
        head.push_str("delivered ");
        push_number_text(&mut head, entry.server.into());
        let (head, command) = (head.as_bytes(), entry.command);
        let (before, after) = self.delimiters((head.len() + command.len()) as u64);
        cx.publish(&[before.as_bytes(), head, command, after]);
    }

    /// Sends the body of a frame, which may be an error, to a client that sends frames.
    pub(crate) fn reply_frame<S: StateMachine>(self, cx: &mut Cx<'_>, client: Conn, body: &[u8]) {
        if body.starts_with(b"error ") {
            self.reply::<S>(cx, client, &String::from_utf8_lossy(body));
        } else {
            send_frame(cx, client, body);
        }
    }

    /// Sends a reply to a client. A client that sends frames always receives a frame.
    pub(crate) fn reply<S: StateMachine>(self, cx: &mut Cx<'_>, client: Conn, text: &str) {
        if let Some(reason) = text.strip_prefix("error ") {
            cx.refuse_with(client, S::error_code(reason), reason);
        } else if cx.is_framed(client) {
            send_frame(cx, client, &S::frame(text));
        } else if self == Self::Lines && text == "ok" {
            // Most replies of a busy store, in one call.
            cx.reply(client, b"ok\n");
        } else if self == Self::Lines {
            cx.reply(client, text.as_bytes());
            cx.reply(client, b"\n");
        } else {
            cx.reply(client, &self.frame(text));
        }
    }
}

/// Converts a client's frame to a command line. Each `LENGTH-BYTES` word is re-encoded with
/// [`push_word`]; a literal `-` becomes [`HYPHEN`].
pub(crate) fn decode(mut frame: &[u8]) -> Result<Vec<u8>, String> {
    let mut line = Vec::with_capacity(frame.len());
    loop {
        let digits = frame.iter().take_while(|byte| byte.is_ascii_digit());
        let (length, rest) = frame.split_at(digits.count());
        let length = core::str::from_utf8(length).unwrap_or_default();
        if let Some(rest) = rest.strip_prefix(b"-")
            && !length.is_empty()
        {
            let word = length.parse().ok().and_then(|l| rest.split_at_checked(l));
            let Some((word, after)) = word else {
                let left = rest.len();
                return Err(format!(
                    "a word of {length} bytes, but the frame has only {left} left"
                ));
            };
            match word {
                b"-" => line.extend_from_slice(HYPHEN),
                _ => push_word(word, &mut line),
            }
            frame = after;
        } else {
            let end = frame.iter().position(|byte| *byte == b' ');
            let (word, after) = frame.split_at(end.unwrap_or(frame.len()));
            match core::str::from_utf8(word) {
                Ok(text) if !text.contains('\n') => line.extend_from_slice(word),
                _ => {
                    let word = word.escape_ascii();
                    return Err(format!("\"{word}\": expected LENGTH-BYTES for such a word"));
                }
            }
            frame = after;
        }
        match frame.split_first() {
            None => return Ok(line),
            Some((b' ', after)) => {
                line.push(b' ');
                frame = after;
            }
            Some(_) => {
                let rest = frame[..frame.len().min(40)].escape_ascii();
                return Err(format!("\"{rest}\" after a word: expected a space"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_replica::escape::last_word;
    use proptest::prelude::*;

    #[test]
    fn words_with_special_bytes_get_their_length() {
        for (frame, read) in [
            (&b"status"[..], &b"status"[..]),
            (b"put 1-a 4-b\n c", b"put a \n4 b\n c"),
            (b"put 1-a 0-", b"put a "),
            (b"cas 1-a - 1--", b"cas a - \n1 -"),
            (b"@5 1 get 2-%\xff", b"@5 1 get \n2 %\xff"),
            (b"scan 0- 1-a", b"scan  a"),
            (
                b"put a 17-seventeen letters",
                b"put a \n17 seventeen letters",
            ),
            (b"", b""),
        ] {
            assert_eq!(decode(frame).as_deref(), Ok(read));
        }
        for (frame, error) in [
            (
                &b"put 1-a 9-b"[..],
                "a word of 9 bytes, but the frame has only 1 left",
            ),
            (b"get 99999999999999999999-a", "a word of 9999"),
            (b"get 1-ab", "\"b\" after a word: expected a space"),
            (b"get a\nb", "\"a\\nb\": expected LENGTH-BYTES"),
            (b"get \xff", "\"\\xff\": expected LENGTH-BYTES"),
        ] {
            let actual = decode(frame).expect_err("it is wrong");
            assert!(actual.starts_with(error), "{actual}");
        }
    }

    proptest! {
        #[test]
        fn any_word_round_trips(word in proptest::collection::vec(any::<u8>(), 0..40)) {
            let frame = [format!("get {}-", word.len()).as_bytes(), &word].concat();
            let line = decode(&frame).expect("it is one");
            let read = line.strip_prefix(b"get ").and_then(last_word);
            prop_assert_eq!(read, Some(word.into()));
        }
    }
}
