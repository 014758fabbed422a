//! The checker's view of one client's connection: what the client requested, and what it received.

use chatroom_machine::Instant;
use std::collections::VecDeque;

/// The white space that is tolerated around a line, in bytes.
const SLACK: usize = 64;

/// A parsed line from a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Get,
    Alive,
    Broadcast(Box<str>),
    /// A `watch`, with the number of past events to replay first.
    Watch(usize),
    Crash,
    /// Not a command: the server must reply with an error.
    Invalid,
    /// A line that begins like none of our commands. It is invalid, unless the chat was changed.
    Other(Box<str>),
    /// An HTTP request: the server must close the connection.
    Http,
}

/// A line that a server has received and not finished with.
#[derive(Clone, Debug)]
pub(super) struct PendingRequest {
    pub(super) request: Request,
    pub(super) at: Instant,
    pub(super) step: u64,
    /// The number of entries in the log when the line arrived.
    pub(super) entries: usize,
    /// The index of the set of live servers when the line arrived.
    pub(super) alive: usize,
    /// The position in the log, from 1, of a broadcast that was made.
    pub(super) done: Option<usize>,
}

/// An event that a server sends to the clients that have sent `watch`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WatchEvent {
    Delivered(usize, Box<str>),
    Up(usize),
    Down(usize),
    Gap(usize, u64),
}

impl WatchEvent {
    fn size(&self) -> usize {
        let line = match self {
            Self::Delivered(sender, text) => format!("delivered {sender} {text}\n"),
            Self::Up(peer) => format!("up {peer}\n"),
            Self::Down(peer) => format!("down {peer}\n"),
            Self::Gap(peer, count) => format!("gap {peer} {count}\n"),
        };
        line.len()
    }

    /// Returns the last `count` lines, or as many of them as fit into `bytes`.
    pub(super) fn last(events: &[Self], count: usize, bytes: usize) -> &[Self] {
        let mut left = bytes;
        let fits = events.iter().rev().take(count).take_while(|line| {
            let rest = left.checked_sub(line.size());
            left = rest.unwrap_or(0);
            rest.is_some()
        });
        &events[events.len() - fits.count()..]
    }
}

/// A client's connection to one incarnation (one run of a server).
#[derive(Clone, Debug, Default)]
pub(super) struct ClientState {
    /// The unfinished line from the client.
    input: Vec<u8>,
    skipping: bool,
    pub(super) lines: u64,
    /// The number of lines that were commands.
    pub(super) commands: u64,
    /// The number of added commands that the client sent, each of which may get an error.
    pub(super) added: u64,
    /// Whether the client was told that no connection slot is free.
    pub(super) refused: bool,
    pub(super) requests: VecDeque<PendingRequest>,
    /// The unfinished line from the server.
    pub(super) output: Vec<u8>,
    /// When the server last sent something, or else when it accepted the connection.
    pub(super) last_output: Instant,
    /// Complete lines that were not checked yet, with their steps.
    pub(super) replies: VecDeque<(u64, Vec<u8>)>,
    /// The length of the log up to the last entry that this client has read or broadcast.
    pub(super) entries: usize,
    /// Whether its broadcasts may have been confused with equal ones of another client.
    pub(super) ambiguous: bool,
    /// The events that the server owes the client since its `watch`, each with the time at which it
    /// happened.
    pub(super) expected_events: Option<VecDeque<(Instant, WatchEvent)>>,
    /// Whether the client sent a `watch` that took effect at an uncertain time.
    pub(super) watch_ambiguous: bool,
    /// Watch events that the client received and that were not checked yet, with their steps.
    pub(super) received_events: VecDeque<(u64, WatchEvent)>,
    /// Whether the server was notified of the connection's end.
    pub(super) disconnected: bool,
    /// Whether the client has stopped reading from its socket.
    pub(super) not_reading: bool,
    /// When the client's last period of not reading ended.
    pub(super) not_reading_until: Instant,
}

fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | 0x0b | 0x0c)
}

/// The prefixes of replies that tell a client that it got no connection slot, or lost its slot.
const REFUSALS: [&[u8]; 2] = [b"error idle ", b"error all "];

/// Returns whether a reply tells a client that it got no connection slot, or lost its slot.
pub(super) fn is_refusal(line: &[u8]) -> bool {
    REFUSALS.iter().any(|begin| line.starts_with(begin))
}

/// Parses a complete line, following the documentation and not the server's code.
fn parse_request(line: &[u8], max_message: usize) -> Request {
    let start = line.iter().position(|byte| !is_blank(*byte));
    let end = line.iter().rposition(|byte| !is_blank(*byte));
    let (Some(start), Some(end)) = (start, end) else {
        return Request::Invalid;
    };
    let Ok(line) = std::str::from_utf8(&line[start..=end]) else {
        return Request::Invalid;
    };
    let is_host = line
        .get(..5)
        .is_some_and(|name| name.eq_ignore_ascii_case("host:"));
    if is_host
        || ["GET /", "POST /"]
            .iter()
            .any(|begin| line.starts_with(begin))
    {
        return Request::Http;
    }
    match line {
        "get" => Request::Get,
        "alive" => Request::Alive,
        "watch" => Request::Watch(0),
        "crash" => Request::Crash,
        _ if line.starts_with("watch ") => {
            let count = &line["watch ".len()..];
            let is_number =
                (1..=9).contains(&count.len()) && count.bytes().all(|byte| byte.is_ascii_digit());
            match count.parse() {
                Ok(count) if is_number => Request::Watch(count),
                Ok(_) | Err(_) => Request::Invalid,
            }
        }
        _ => match line.strip_prefix("broadcast ") {
            Some(text) if !text.is_empty() && text.len() <= max_message => {
                Request::Broadcast(text.into())
            }
            Some(_) => Request::Invalid,
            None => match line.split(' ').next() {
                Some("get" | "alive" | "crash" | "broadcast") => Request::Invalid,
                _ => Request::Other(line.into()),
            },
        },
    }
}

impl ClientState {
    pub(super) fn accepted(last_output: Instant) -> Self {
        Self {
            last_output,
            ..Self::default()
        }
    }

    /// Handles bytes that the server received, and returns the lines in them.
    pub(super) fn handle_input(&mut self, bytes: &[u8], max_message: usize) -> Vec<Request> {
        let longest = b"broadcast ".len() + max_message + SLACK;
        let mut requests = Vec::new();
        let mut rest = bytes;
        while !rest.is_empty() {
            let end = rest.iter().position(|byte| *byte == b'\n');
            let (chunk, next) = match end {
                Some(end) => (&rest[..end], &rest[end + 1..]),
                None => (rest, &rest[rest.len()..]),
            };
            rest = next;
            if !self.skipping {
                self.input.extend_from_slice(chunk);
                if self.input.len() > longest {
                    requests.push(Request::Invalid);
                    self.skipping = true;
                } else if end.is_some() {
                    requests.push(parse_request(&self.input, max_message));
                }
            }
            if end.is_some() {
                self.skipping = false;
            }
            if end.is_some() || self.skipping {
                self.input.clear();
            }
        }
        requests
    }

    /// Removes lines that need no answer, up to the first one that does.
    pub(super) fn remove_completed(&mut self) {
        while let Some(pending) = self.requests.front()
            && (pending.done.is_some() || matches!(pending.request, Request::Watch(_)))
        {
            self.entries = self.entries.max(pending.done.unwrap_or(0));
            self.requests.pop_front();
        }
    }

    /// Returns the lines that the server must execute: those before the first HTTP request.
    pub(super) fn executable(&self) -> impl Iterator<Item = &PendingRequest> {
        self.requests
            .iter()
            .take_while(|pending| pending.request != Request::Http)
    }

    /// Returns the messages that the client has asked to broadcast and the server has not broadcast
    /// yet.
    pub(super) fn pending_broadcasts(&self) -> impl Iterator<Item = Box<str>> {
        let open = self.executable().filter(|pending| pending.done.is_none());
        open.filter_map(|pending| {
            let Request::Broadcast(text) = &pending.request else {
                return None;
            };
            Some(text.clone())
        })
    }

    /// Returns whether the client was told, or is being told, that it has no connection slot.
    pub(super) fn was_refused(&self) -> bool {
        let refuses = |(_, line): &(u64, Vec<u8>)| is_refusal(line);
        let output = &self.output;
        let may_refuse = |begin: &&[u8]| output.starts_with(begin) || begin.starts_with(output);
        self.refused
            || self.replies.iter().any(refuses)
            || !output.is_empty() && REFUSALS.iter().any(may_refuse)
    }

    /// Removes and returns the first line that needs an answer.
    pub(super) fn next_unanswered(&mut self) -> Option<PendingRequest> {
        self.remove_completed();
        self.requests.pop_front()
    }

    /// Handles bytes from the server, and queues complete lines for checking. Returns whether there
    /// were any.
    pub(super) fn handle_output(&mut self, step: u64, bytes: &[u8]) -> bool {
        let mut rest = bytes;
        let mut whole = false;
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            self.output.extend_from_slice(&rest[..end]);
            let line = std::mem::take(&mut self.output);
            self.replies.push_back((step, line));
            rest = &rest[end + 1..];
            whole = true;
        }
        self.output.extend_from_slice(rest);
        whole
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_parsed_across_chunks() {
        let mut client = ClientState::default();
        let mut requests = client.handle_input(b" get\r\nali", 5);
        requests.extend(client.handle_input(
            b"ve\nbroadcast  a b\nbroadcast abcdef\nget 1\n\ncrash\nwatch 70\nwatch +1\nwatch",
            5,
        ));
        requests.extend(client.handle_input(b"\n", 5));
        let broadcast = Request::Broadcast(" a b".into());
        let bad = Request::Invalid;
        assert_eq!(
            requests,
            [
                Request::Get,
                Request::Alive,
                broadcast,
                bad.clone(),
                bad.clone(),
                bad.clone(),
                Request::Crash,
                Request::Watch(70),
                bad,
                Request::Watch(0)
            ]
        );
    }

    #[test]
    fn overlong_line_is_rejected_once_and_skipped() {
        let mut client = ClientState::default();
        assert_eq!(client.handle_input(&[b'x'; 79], 5), []);
        assert_eq!(client.handle_input(b"x", 5), [Request::Invalid]);
        assert_eq!(client.handle_input(&[b'x'; 200], 5), []);
        assert_eq!(client.handle_input(b"get\nget\n", 5), [Request::Get]);
    }
}
