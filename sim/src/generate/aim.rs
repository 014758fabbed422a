//! Recognises state changes without knowing the protocol. A server that sends a kind of line, or
//! emits a kind of event, for the first time in a while has probably become a candidate, voted,
//! become the leader or made its first commit.

use super::MS;
use crate::names::{Host, Peer};
use crate::random::Choice;
use crate::wire::{self, Describe};
use chatroom_machine::{Event, VolumeId};
use std::collections::BTreeMap;
use std::io::Write;

/// How long a kind must have been absent to be a cue. This is above a typical heartbeat interval.
const QUIET: u64 = 200 * MS;
/// How many writes are cues: enough for a promise, a synchronisation and the first proposals.
const WRITES: u64 = 4;
/// How many bytes at the start of a line can determine its kind.
const PREFIX: usize = 48;

/// A line or an event that suggests a state change.
pub(super) struct Cue {
    pub(super) sender: Host,
    /// `None` for an event, or a reply to a client.
    pub(super) receiver: Option<Host>,
    /// A hash of its kind.
    pub(super) kind: u64,
    /// Whether the sender has begun to write to its disk.
    pub(super) is_write: bool,
}

pub(super) struct Cues {
    /// By sender and link.
    streams: BTreeMap<(Host, u64), Stream>,
    last_seen: LastSeen,
    /// How many writes each host has begun in each volume.
    writes: BTreeMap<(Host, VolumeId), u64>,
    /// Whether the protocol describes its messages, once the first one has shown that.
    are_described: Option<bool>,
}

struct LastSeen {
    /// When each host last produced each kind of line or event.
    times: BTreeMap<(Host, u64), u64>,
    quiet: u64,
}

impl LastSeen {
    fn cue(&mut self, sender: Host, receiver: Option<Host>, text: &[u8], now: u64) -> Option<Cue> {
        self.cue_of(sender, receiver, kind_of(text, receiver.is_some())?, now)
    }

    fn cue_of(&mut self, sender: Host, receiver: Option<Host>, kind: u64, now: u64) -> Option<Cue> {
        let last = self.times.insert((sender, kind), now);
        let is_new = last.is_none_or(|last| now - last >= self.quiet);
        is_new.then_some(Cue {
            sender,
            receiver,
            kind,
            is_write: false,
        })
    }
}

struct Stream {
    receiver: Option<Host>,
    /// The start of the current line.
    prefix: Vec<u8>,
    messages: wire::Stream,
}

impl Cues {
    /// `scale` is the factor for the protocol's timeouts.
    pub(super) fn new(scale: u64) -> Self {
        Self {
            streams: BTreeMap::new(),
            last_seen: LastSeen {
                times: BTreeMap::new(),
                quiet: QUIET * scale,
            },
            writes: BTreeMap::new(),
            are_described: None,
        }
    }

    pub(super) fn opened(&mut self, host: Host, link: u64, peer: Peer) {
        let receiver = match peer {
            Peer::Host(incarnation) => Some(incarnation.host),
            Peer::Client(_) => None,
        };
        let stream = Stream {
            receiver,
            prefix: Vec::new(),
            messages: wire::Stream::default(),
        };
        self.streams.insert((host, link), stream);
    }

    pub(super) fn emitted(&mut self, host: Host, event: &impl Event, now: u64) -> Option<Cue> {
        if event.link_news().is_some() {
            return None;
        }
        let mut prefix = [0; PREFIX];
        // Formatting ends with an error once the prefix is full.
        let _ = write!(&mut prefix[..], "{event}");
        self.last_seen.cue(host, None, &prefix, now)
    }

    /// Makes every kind a cue again.
    pub(super) fn forget(&mut self) {
        self.last_seen.times.clear();
        self.writes.clear();
    }

    /// Returns a cue for each of a host's first writes since [`forget`](Self::forget). Records may
    /// be binary, so their kind is their place in that sequence.
    pub(super) fn storing(&mut self, sender: Host, volume: VolumeId) -> Option<Cue> {
        let count = self.writes.entry((sender, volume)).or_default();
        *count += 1;
        (*count <= WRITES).then(|| Cue {
            sender,
            receiver: None,
            kind: Choice::seed(volume.0.into()).at(*count).bits(),
            is_write: true,
        })
    }

    /// Returns the cues among the messages or lines that these bytes complete.
    pub(super) fn sent(
        &mut self,
        (sender, link): (Host, u64),
        bytes: &[u8],
        now: u64,
        describe: Describe<'_>,
    ) -> Vec<Cue> {
        let mut cues = Vec::new();
        let Some(Stream {
            receiver,
            prefix,
            messages,
        }) = self.streams.get_mut(&(sender, link))
        else {
            return cues;
        };
        if receiver.is_some() && self.are_described != Some(false) {
            messages.push(bytes, |message| {
                if message.is_upkeep() {
                    return;
                }
                let kind = message
                    .described_in_full(describe)
                    .map(|text| kind_of_description(&text));
                self.are_described.get_or_insert(kind.is_some());
                let new = kind.and_then(|kind| self.last_seen.cue_of(sender, *receiver, kind, now));
                cues.extend(new);
            });
            if self.are_described == Some(true) {
                return cues;
            }
        }
        for piece in bytes.split_inclusive(|&byte| byte == b'\n') {
            prefix.extend(piece.iter().take(PREFIX - prefix.len()));
            if !piece.ends_with(b"\n") {
                break;
            }
            cues.extend(self.last_seen.cue(sender, *receiver, prefix, now));
            prefix.clear();
        }
        cues
    }
}

/// Hashes the first word of a reply or an event, or the first two of a message, which begins with its protocol's
/// name. Numbers and ids do not count as words, but a name such as `p1a` does.
fn kind_of(line: &[u8], is_message: bool) -> Option<u64> {
    if is_message && wire::is_upkeep(line) {
        return None;
    }
    let mut words = line
        .split(|&byte| !byte.is_ascii_alphanumeric() && byte != b'-' && byte != b'_')
        .filter(|word| word.first().is_some_and(u8::is_ascii_alphabetic))
        .filter(|word| word.iter().filter(|byte| byte.is_ascii_digit()).count() <= 1)
        .filter_map(|word| str::from_utf8(word).ok());
    let first = words.next()?;
    let second = words.next().filter(|_| is_message).unwrap_or_default();
    Some(Choice::seed(0).on(first).on(second).bits())
}

/// Hashes the first two capitalised words, which in a derived `Debug` name the type and its variant,
/// or else the first word.
fn kind_of_description(text: &str) -> u64 {
    let words = text.split(|each: char| !each.is_alphanumeric() && each != '_');
    let mut words = words.filter(|word| word.starts_with(char::is_alphabetic));
    let mut names = words
        .clone()
        .filter(|word| word.starts_with(char::is_uppercase));
    let first = names.next().or_else(|| words.next()).unwrap_or_default();
    Choice::seed(0)
        .on(first)
        .on(names.next().unwrap_or_default())
        .bits()
}

#[test]
fn a_described_message_is_a_cue_if_its_variant_is_new() {
    let describe = |body: &[u8]| {
        let name = ["Append", "Vote"][usize::from(body[0])];
        Some(format!("Message {{ term: {}, body: {name} }}", body[1]))
    };
    let mut cues = Cues::new(1);
    let host = Host(0);
    cues.opened(
        host,
        0,
        Peer::Host(crate::names::Incarnation { host, number: 0 }),
    );
    let sent: [&[u8]; 4] = [
        b"ping 0\n",
        b"toy 0 \0\x01\n",
        b"toy 0 \n3-\0\n\n",
        b"toy 0 \x01\x02\n",
    ];
    let are_cues = sent.map(|bytes| !cues.sent((host, 0), bytes, 0, &describe).is_empty());
    assert_eq!(are_cues, [false, true, false, true]);
}
