//! Detects a *flood*: messages that multiply, far beyond what the plan's requests and faults explain.
//!
//! Work is measured in simulated units, so every computer reaches the same verdict. Each engine
//! event costs one unit, as does each line and every 256 bytes that a server sends. The work fills
//! a leaky bucket, whose leak allows timers and heartbeats to run indefinitely. The bucket's
//! capacity grows with the input so far, since every server may tell every other server about each
//! request, and may repeat those messages after a fault.
//!
//! A correct protocol can overflow the bucket too. In a steady state, however, servers read
//! everything that they write to each other, so they can't send more bytes in response than they
//! read. An overflow therefore counts as a flood only if the responses clearly exceed the bytes
//! read. Any other overflow causes a warning, since it makes the run slow.

use super::Run;
use super::host::Slot;
use crate::plan::{Change, FLOOD_LIMIT_NOTE, Plan};
use crate::trace::gist;
use crate::wire::{Describe, Stream};
use chatroom_machine::{Instant, Machine};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Once;

/// The name of the property.
pub(crate) const FLOOD: &str = "flood";

/// One unit of work. The bucket counts in fractions of it, of which a byte is one.
const UNIT: u64 = 256;
/// The units that leak for each host in a simulated second.
const LEAK: u64 = 5_000;
/// The capacity that a unit of input adds for each ordered pair of hosts.
const AMPLIFICATION: u64 = 10;
/// The size of the answers beyond which messages multiply, in percent of what was read.
const MAX_ANSWERS: u64 = 125;

/// The leaky bucket of a run.
pub(super) struct FloodDetector {
    hosts: u64,
    /// The plan's [`flood_limit`](Plan::flood_limit).
    limit: u64,
    /// False if the plan sets that limit, and so expects heavy work.
    warns: bool,
    capacity: u64,
    level: u64,
    /// When the bucket last leaked, in microseconds.
    leaked_at: u64,
    /// Kept only while the bucket is more than half full, so that ordinary runs do not pay for it.
    tally: Option<Tally>,
}

/// What the servers have done since some moment.
#[derive(Default)]
struct Tally {
    since: u64,
    /// The bytes that they have read, and those that they have written to each other in answer.
    read: u64,
    answered: u64,
    /// The bytes that each stream had sent or queued at the last look.
    written: BTreeMap<(u64, usize), u64>,
    hosts: BTreeMap<usize, Activity>,
    /// By link and sending side.
    streams: BTreeMap<(u64, usize), Stream>,
    /// The number of messages with each [`gist`], and the latest of them. The first may be a
    /// fragment, since the tally begins anywhere in a stream.
    messages: BTreeMap<String, (u64, String)>,
}

#[derive(Default)]
struct Activity {
    messages: u64,
    bytes: u64,
    timeouts: u64,
}

impl FloodDetector {
    pub(super) fn new(plan: &Plan) -> Self {
        let limit = plan.flood_limit();
        Self {
            hosts: plan.hosts.into(),
            limit,
            warns: !plan.notes.contains_key(FLOOD_LIMIT_NOTE),
            capacity: limit.saturating_mul(UNIT),
            level: 0,
            leaked_at: 0,
            tally: None,
        }
    }

    /// Makes room for the work that a change of the plan may cause.
    pub(super) fn change(&mut self, change: &Change) {
        let mut input = UNIT;
        if let Change::Say(_, bytes) = change {
            input += count_lines(bytes) * UNIT + bytes.len() as u64;
        }
        let room = input * AMPLIFICATION * self.hosts * self.hosts;
        self.capacity = self.capacity.saturating_add(room);
    }

    /// Counts what a host sends on a stream, which is a link's number and the sending side.
    pub(super) fn sent(
        &mut self,
        host: usize,
        stream: (u64, usize),
        bytes: &[u8],
        describe: Describe<'_>,
    ) {
        self.level += count_lines(bytes) * UNIT + bytes.len() as u64;
        if let Some(tally) = self.tally() {
            tally.add(host, stream, bytes, describe);
        }
    }

    /// Notes for the report that a host handles a timeout.
    pub(super) fn timeout(&mut self, host: usize) {
        if let Some(tally) = self.tally() {
            tally.hosts.entry(host).or_default().timeouts += 1;
        }
    }

    /// Counts the event that the engine is about to handle. Returns the text of a violation if the
    /// run is a flood.
    pub(super) fn event(&mut self, now: u64) -> Option<String> {
        let elapsed = now - self.leaked_at;
        let leaked = elapsed.saturating_mul(LEAK * UNIT * self.hosts) / 1_000_000;
        self.leaked_at = now;
        self.level = self.level.saturating_sub(leaked) + UNIT;
        if self.level <= self.capacity / 2 {
            self.tally = None;
        }
        if self.level <= self.capacity {
            return None;
        }
        self.overflow()
    }

    #[cold]
    fn overflow(&mut self) -> Option<String> {
        // A sweep would repeat it for each seed.
        static WARNING: Once = Once::new();
        let tally = self.tally.take().unwrap_or_default();
        if tally.answered * 100 > tally.read * MAX_ANSWERS {
            return Some(self.describe("messages multiply", &tally));
        }
        if self.warns {
            WARNING.call_once(|| eprintln!("warning: {}", self.describe("a run is slow", &tally)));
        }
        self.level = 0;
        None
    }

    fn tally(&mut self) -> Option<&mut Tally> {
        if self.level > self.capacity / 2 {
            self.tally.get_or_insert_with(|| Tally {
                since: self.leaked_at,
                ..Tally::default()
            });
        }
        self.tally.as_mut()
    }

    fn describe(&self, finding: &str, tally: &Tally) -> String {
        let mut text =
            format!("{finding}: the servers do far more work than the plan's requests explain");
        let since = Instant::from_micros(tally.since);
        let now = Instant::from_micros(self.leaked_at);
        let _ = write!(text, ". From {since} to {now}:");
        for (host, activity) in &tally.hosts {
            let _ = write!(
                text,
                "\n    server {host} sent {} messages, {} bytes, and had {} timeouts",
                activity.messages, activity.bytes, activity.timeouts
            );
        }
        if let Some((count, example)) = tally.messages.values().max() {
            let _ = write!(text, "\n    {count} messages were like this one: {example}");
        }
        format!(
            "{text}\n  Look for messages or timers that cause each other without end. If the work \
             is intended, raise the plan's note `{FLOOD_LIMIT_NOTE}` from {}.",
            self.limit
        )
    }
}

impl Run<'_> {
    /// While a flood is suspected, looks at what a host has written to other servers. What is new
    /// since the last look is its answer to the bytes that it has `read`, if there are any.
    pub(super) fn watch_output(&mut self, host: usize, read: Option<usize>) {
        if self
            .flood
            .as_ref()
            .is_none_or(|flood| flood.tally.is_none())
        {
            return;
        }
        let slots = self.hosts[host].slots.iter().flatten().copied();
        let slots: Vec<_> = slots.filter(|slot| self.reaches_server(*slot)).collect();
        let tally = self.flood.as_mut().and_then(|flood| flood.tally.as_mut());
        let (Some(tally), Some(machine)) = (tally, &self.machines[host]) else {
            return;
        };
        let mut added = 0;
        for Slot { conn, link, side } in slots {
            let stream = (self.links[link].serial, side);
            let sent = self.links[link].pipes[side].sent;
            let before = tally.written.get(&stream).copied();
            let mut written = before.unwrap_or_default().max(sent);
            while let piece @ [_, ..] = machine.pending(conn, (written - sent) as usize) {
                written += piece.len() as u64;
            }
            tally.written.insert(stream, written);
            added += written - before.unwrap_or(written);
        }
        if let Some(read) = read {
            tally.read += read as u64;
            tally.answered += added;
        }
    }

    /// Behind a fault, even steady work piles up.
    fn reaches_server(&self, Slot { link, side, .. }: Slot) -> bool {
        let reader = self.holder(link, 1 - side);
        reader.is_some_and(|(reader, _)| self.hosts[reader].is_awake())
            && !self.blocked(link, side)
            && !self.links[link].pipes[side].severed
    }
}

impl Tally {
    fn add(&mut self, host: usize, stream: (u64, usize), bytes: &[u8], describe: Describe<'_>) {
        let activity = self.hosts.entry(host).or_default();
        activity.bytes += bytes.len() as u64;
        let stream = self.streams.entry(stream).or_default();
        stream.push(bytes, |message| {
            activity.messages += 1;
            let text = message.described(describe).or_else(|| message.dumped());
            let text = text.unwrap_or_else(|| message.as_text());
            let (count, example) = self.messages.entry(gist(&text).collect()).or_default();
            *count += 1;
            *example = text;
        });
    }
}

fn count_lines(bytes: &[u8]) -> u64 {
    bytes.iter().filter(|byte| **byte == b'\n').count() as u64
}
