//! Reads what a client and a server sent each other, whether in lines or frames, in a session or not.
//!
//! A replay sends every request as a plain line, so frames become the equivalent lines here.

use chatroom_store::KeyValue;
use chatroom_store::replica::escape::to_text;
use chatroom_store::replica::sessions::RequestId;
use chatroom_store::replica::{StateMachine, framing};

/// The first frame of a client that wants frames from any agent.
const FRAMED_GREETING: &[u8] = b"5-codes";

/// Returns whether a connection that begins with these bytes exchanges frames. `is_store` says
/// whether the grid's first agent is a store, which takes any first frame.
pub(super) fn begins_frames(first_bytes: &[u8], is_store: bool) -> bool {
    let greets = || first_bytes.iter().zip(FRAMED_GREETING).all(|(a, b)| a == b);
    first_bytes.first().is_some_and(u8::is_ascii_digit) && (is_store || greets())
}

/// Splits one direction of a connection into messages.
#[derive(Debug, Default)]
pub(super) struct Splitter {
    /// The beginning of a message whose end has not arrived.
    rest: Vec<u8>,
}

impl Splitter {
    /// Returns the messages that `bytes` complete, each as a line without its newline.
    pub(super) fn split(&mut self, bytes: &[u8], is_framed: bool) -> Vec<String> {
        let mut lines = Vec::new();
        if is_framed {
            self.rest.extend_from_slice(bytes);
            let mut rest = &self.rest[..];
            while let Some((body, after)) = split_frame(rest) {
                lines.push(to_line(body));
                rest = after;
            }
            self.rest.drain(..self.rest.len() - rest.len());
            return lines;
        }
        for chunk in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.rest.extend_from_slice(chunk);
            if self.rest.pop_if(|last| *last == b'\n').is_some() {
                lines.push(String::from_utf8_lossy(&self.rest).into_owned());
                self.rest.clear();
            }
        }
        lines
    }
}

/// Returns the body of the first frame, if it is complete, and the bytes after it.
fn split_frame(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let digits = bytes.iter().take_while(|byte| byte.is_ascii_digit());
    let (length, rest) = bytes.split_at(digits.count());
    let length = str::from_utf8(length).ok()?.parse().ok()?;
    rest.strip_prefix(b"-")?.split_at_checked(length)
}

/// Converts the body of a frame to a line, with the store's escapes.
fn to_line(body: &[u8]) -> String {
    let Ok(words) = framing::decode(body) else {
        return body.escape_ascii().to_string();
    };
    let line = to_text(&words).into_owned();
    // A line loses the space before an empty last word.
    if line.ends_with(' ') {
        line + "%-"
    } else {
        line
    }
}

/// Spells a replayed reply as [`Splitter`] spells the same reply in a frame.
pub(super) fn as_if_framed(reply: &str) -> String {
    to_line(&KeyValue::frame(reply))
}

/// Separates a request from its session's header, if it has one. Only a store takes the short form
/// `@ID NUMBER COMMAND`, with the session's id and the request's number.
pub(super) fn split_session(line: &str, is_store: bool) -> (Option<RequestId>, &str) {
    let header = line
        .strip_prefix("@grid once ")
        .or_else(|| line.strip_prefix('@').filter(|_| is_store));
    let mut rest = header.unwrap_or_default().as_bytes();
    match RequestId::parse(&mut rest) {
        Some(id) => (Some(id), &line[line.len() - rest.len()..]),
        None => (None, line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_become_lines_wherever_the_input_is_cut() {
        let bytes = b"5-codes15-put 1-k 5-a b\n%10-put 1-k 0-";
        for cut in 0..bytes.len() {
            let mut splitter = Splitter::default();
            let lines = [&bytes[..cut], &bytes[cut..]].map(|part| splitter.split(part, true));
            assert_eq!(lines.concat(), ["codes", "put k a%20b%0a%25", "put k %-"]);
        }
    }

    #[test]
    fn only_a_store_has_the_short_session_header() {
        let id = RequestId::parse(&mut &b"7 2 "[..]);
        assert!(id.is_some());
        assert_eq!(split_session("@grid once 7 2 pay", false), (id, "pay"));
        assert_eq!(split_session("@7 2 get a", true), (id, "get a"));
        assert_eq!(split_session("@7 2 pay", false), (None, "@7 2 pay"));
    }
}
