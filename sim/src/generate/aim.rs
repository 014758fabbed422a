//! Recognises state changes without knowing the protocol. A server that sends a kind of line, or
//! emits a kind of event, for the first time in a while has probably become a candidate, voted,
//! become the leader or made its first commit.

use super::MS;
use crate::names::{Host, Peer};
use crate::random::Choice;
use std::collections::BTreeMap;
use std::fmt::Display;

/// How long a kind must have been absent to be a cue. This is above a typical heartbeat interval.
const QUIET: u64 = 200 * MS;
/// How many bytes at the start of a line can determine its kind.
const PREFIX: usize = 48;
/// The first words of the lines with which the core maintains a link.
const LINK_UPKEEP: [&str; 5] = ["ping", "hello", "from", "age", "ack"];
/// The first words of the core's events about links.
const LINK_EVENTS: [&str; 2] = ["peer", "connection"];

/// A line or an event that suggests a state change.
pub(super) struct Cue {
    pub(super) sender: Host,
    /// `None` for an event, or a reply to a client.
    pub(super) receiver: Option<Host>,
    /// A hash of its kind.
    pub(super) kind: u64,
}

#[derive(Default)]
pub(super) struct Cues {
    /// By sender and link.
    streams: BTreeMap<(Host, u64), Stream>,
    last_seen: LastSeen,
}

/// When each host last produced each kind of line or event.
#[derive(Default)]
struct LastSeen(BTreeMap<(Host, u64), u64>);

impl LastSeen {
    fn cue(&mut self, sender: Host, receiver: Option<Host>, text: &[u8], now: u64) -> Option<Cue> {
        let kind = kind_of(text, receiver.is_some())?;
        let last = self.0.insert((sender, kind), now);
        let is_new = last.is_none_or(|last| now - last >= QUIET);
        is_new.then_some(Cue {
            sender,
            receiver,
            kind,
        })
    }
}

struct Stream {
    receiver: Option<Host>,
    /// The start of the current line.
    prefix: Vec<u8>,
}

impl Cues {
    pub(super) fn opened(&mut self, host: Host, link: u64, peer: Peer) {
        let receiver = match peer {
            Peer::Host(incarnation) => Some(incarnation.host),
            Peer::Client(_) => None,
        };
        let prefix = Vec::new();
        self.streams
            .insert((host, link), Stream { receiver, prefix });
    }

    pub(super) fn emitted(&mut self, host: Host, event: &dyn Display, now: u64) -> Option<Cue> {
        self.last_seen
            .cue(host, None, event.to_string().as_bytes(), now)
    }

    /// Returns the first cue among the lines that these bytes complete.
    pub(super) fn sent(&mut self, sender: Host, link: u64, bytes: &[u8], now: u64) -> Option<Cue> {
        let Stream { receiver, prefix } = self.streams.get_mut(&(sender, link))?;
        let mut cue = None;
        for piece in bytes.split_inclusive(|&byte| byte == b'\n') {
            prefix.extend(piece.iter().take(PREFIX - prefix.len()));
            if !piece.ends_with(b"\n") {
                break;
            }
            cue = cue.or(self.last_seen.cue(sender, *receiver, prefix, now));
            prefix.clear();
        }
        cue
    }
}

/// Hashes the first word of a reply or an event, or the first two of a message, which begins with its protocol's
/// name. Numbers and ids do not count as words, but a name such as `p1a` does.
fn kind_of(line: &[u8], is_message: bool) -> Option<u64> {
    let mut words = line
        .split(|&byte| !byte.is_ascii_alphanumeric() && byte != b'-' && byte != b'_')
        .filter(|word| word.first().is_some_and(u8::is_ascii_alphabetic))
        .filter(|word| word.iter().filter(|byte| byte.is_ascii_digit()).count() <= 1)
        .filter_map(|word| str::from_utf8(word).ok());
    let first = words.next()?;
    let routine: &[&str] = if is_message {
        &LINK_UPKEEP
    } else {
        &LINK_EVENTS
    };
    if routine.contains(&first) {
        return None;
    }
    let second = words.next().filter(|_| is_message).unwrap_or_default();
    Some(Choice::seed(0).on(first).on(second).bits())
}
