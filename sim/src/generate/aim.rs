//! Recognises state changes without knowing the protocol. A server that sends a kind of line, or
//! emits a kind of event, for the first time in a while has probably become a candidate, voted,
//! become the leader or made its first commit.

use super::MS;
use super::kinds::{self, DescribeTo};
use crate::names::{Host, Peer};
use crate::random::Choice;
use crate::wire;
use chatroom_machine::{Event, VolumeId};
use memchr::memchr;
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
    last_body: Vec<u8>,
    last_kind: Option<u64>,
}

struct LastSeen {
    /// When each host last produced each kind of line or event.
    times: BTreeMap<(Host, u64), u64>,
    quiet: u64,
}

impl LastSeen {
    fn cue(&mut self, sender: Host, receiver: Option<Host>, text: &[u8], now: u64) -> Option<Cue> {
        self.cue_of(
            sender,
            receiver,
            kinds::of_line(text, receiver.is_some())?,
            now,
        )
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
            last_body: Vec::new(),
            last_kind: None,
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
        describe: DescribeTo<'_>,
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
                let Some(body) = message.body() else {
                    return;
                };
                // A server often sends the same message to each of its peers.
                if self.last_body != body || self.last_kind.is_none() {
                    body.clone_into(&mut self.last_body);
                    self.last_kind = kinds::of_message(body, describe);
                }
                let kind = self.last_kind;
                self.are_described.get_or_insert(kind.is_some());
                let new = kind.and_then(|kind| self.last_seen.cue_of(sender, *receiver, kind, now));
                cues.extend(new);
            });
            if self.are_described == Some(true) {
                return cues;
            }
        }
        let mut rest = bytes;
        while !rest.is_empty() {
            let end = memchr(b'\n', rest);
            let (piece, others) = rest.split_at(end.map_or(rest.len(), |end| end + 1));
            rest = others;
            prefix.extend_from_slice(&piece[..piece.len().min(PREFIX - prefix.len())]);
            if end.is_some() {
                cues.extend(self.last_seen.cue(sender, *receiver, prefix, now));
                prefix.clear();
            }
        }
        cues
    }
}

#[test]
fn a_described_message_is_a_cue_if_its_variant_is_new() {
    let describe = |body: &[u8], out: &mut dyn std::fmt::Write| {
        let name = ["Append", "Vote"][usize::from(body[0])];
        _ = write!(out, "Message {{ term: {}, body: {name} }}", body[1]);
        true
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
