//! The layout that the HTML page and the SVG picture share: the order of the lanes, and the arrows
//! and bands derived from the records.
//!
//! A *lane* is the timeline of one host, one client or the plan. A *record* is one event.

use crate::names::Host;
use crate::plan::{Change, Connects, Direction, DiskFault, Plan};
use crate::trace::{Lane, Record, RecordKind, Recorder};
use std::collections::{BTreeMap, BTreeSet};

/// The kind of an arrow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArrowKind {
    /// Bytes, from the write to the read.
    Bytes,
    /// Bytes that were sent and will never be read.
    Lost,
    /// Bytes that were sent and not yet read when the run ended.
    InFlight,
    /// A dial, until it is accepted.
    Dial,
    /// From the end of one side of a link, or of that side's incarnation, to the moment when the
    /// other side is notified.
    End,
}

/// An arrow from one lane to another. Numbers are indices into [`Recorder::records`] and
/// [`Diagram::lanes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrow {
    /// The kind of the arrow.
    pub kind: ArrowKind,
    /// The record at which it starts.
    pub from: usize,
    /// The record at which it arrives, if it does.
    pub to: Option<usize>,
    /// The lane that it leads to, whether it arrives or not.
    pub lane: usize,
    /// The range of bytes that it carries in its direction of the link; empty if it carries none.
    pub bytes: (u64, u64),
}

/// The kind of a band.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BandKind {
    /// An incarnation of a host.
    Incarnation,
    /// A pause of a host.
    Pause,
    /// A cut between two hosts.
    Cut,
    /// Any other lasting fault.
    Fault,
}

/// A shaded interval in a diagram, such as the lifetime of a process, a pause or a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Band {
    /// The kind of the band.
    pub kind: BandKind,
    /// The one or two lanes that it concerns.
    pub lanes: [usize; 2],
    /// The record at which it begins.
    pub from: usize,
    /// The record at which it ends; `None` if it outlasts the run.
    pub until: Option<usize>,
    /// The text beside the band.
    pub label: String,
}

/// The lanes of a run, and everything drawn on them except the records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagram {
    /// The lanes in display order: first the plan, then each host followed by its clients.
    pub lanes: Vec<Lane>,
    /// The arrows, ordered by the records at which they start.
    pub arrows: Vec<Arrow>,
    /// The bands, ordered by the records at which they begin.
    pub bands: Vec<Band>,
}

impl Diagram {
    /// Derives a diagram from the records. Each host of the plan has a lane. Without a plan, each
    /// host that appears in a record has one.
    #[must_use]
    pub fn new(plan: Option<&Plan>, recorder: &Recorder) -> Self {
        let hosts: BTreeSet<Host> = match plan {
            Some(plan) => (0..plan.hosts).map(Host).collect(),
            None => {
                let records = recorder.records.iter();
                let named = records.flat_map(|record| [Some(record.lane), record.peer]);
                named.flatten().filter_map(Lane::host).collect()
            }
        };
        let mut lanes = vec![Lane::Plan];
        for host in hosts {
            lanes.push(Lane::Host(host));
            let mut clients: Vec<Lane> = recorder.lanes.clone();
            clients.retain(|lane| matches!(lane, Lane::Client(client) if client.host == host));
            clients.sort_unstable();
            lanes.extend(clients);
        }
        let lane_index: BTreeMap<Lane, usize> = lanes.iter().copied().zip(0..).collect();
        let mut arrows = Arrows::new(&recorder.records, &lane_index).all();
        arrows.sort_by_key(|arrow| (arrow.from, arrow.to));
        let mut bands = Bands::new(&lane_index).all(&recorder.records);
        bands.sort_by_key(|band| (band.from, band.lanes));
        Self {
            lanes,
            arrows,
            bands,
        }
    }

    /// Returns the index of a lane, or 0 if there is no such lane.
    #[must_use]
    pub fn lane_index(&self, lane: Lane) -> usize {
        let found = self.lanes.iter().position(|each| *each == lane);
        found.unwrap_or(0)
    }
}

/// Returns the index of the record with this step.
pub(super) fn index_of(records: &[Record], step: u64) -> Option<usize> {
    records
        .binary_search_by_key(&step, |record| record.step)
        .ok()
}

/// One side of a link, and the direction in which it sends: the link and the side's lane.
type End = (u64, Lane);

struct Arrows<'a> {
    records: &'a [Record],
    lane_index: &'a BTreeMap<Lane, usize>,
    arrows: Vec<Arrow>,
    sent: BTreeMap<End, Vec<usize>>,
    /// How many bytes of each direction were read.
    read: BTreeMap<End, u64>,
    /// The established sides, with the incarnation that holds each.
    opened: BTreeMap<End, Option<u32>>,
    /// The sides that no longer use their link.
    done: BTreeSet<End>,
    ended: BTreeSet<(Lane, Option<u32>)>,
}

impl<'a> Arrows<'a> {
    fn new(records: &'a [Record], lane_index: &'a BTreeMap<Lane, usize>) -> Self {
        Self {
            records,
            lane_index,
            arrows: Vec::new(),
            sent: BTreeMap::new(),
            read: BTreeMap::new(),
            opened: BTreeMap::new(),
            done: BTreeSet::new(),
            ended: BTreeSet::new(),
        }
    }

    fn all(mut self) -> Vec<Arrow> {
        for (index, record) in self.records.iter().enumerate() {
            self.take(index, record);
        }
        let sent = std::mem::take(&mut self.sent);
        for (direction, sendings) in &sent {
            self.unread(*direction, sendings);
        }
        self.arrows
    }

    fn take(&mut self, index: usize, record: &Record) {
        let side = record.link.map(|link| (link, record.lane));
        let mut kind = ArrowKind::End;
        match (record.kind, side) {
            (RecordKind::Sent, Some(side)) => self.sent.entry(side).or_default().push(index),
            (RecordKind::Received, Some((link, _))) => {
                kind = ArrowKind::Bytes;
                if let (Some(peer), Some((_, end))) = (record.peer, record.range) {
                    self.read.insert((link, peer), end);
                }
            }
            (RecordKind::Opened, Some(side)) => {
                kind = ArrowKind::Dial;
                self.opened.insert(side, record.incarnation);
            }
            (
                RecordKind::Finished
                | RecordKind::Broken
                | RecordKind::Closed
                | RecordKind::Left
                | RecordKind::DialFailed,
                Some(side),
            ) => {
                self.done.insert(side);
            }
            (
                RecordKind::Killed | RecordKind::Crashed | RecordKind::Failed | RecordKind::Done,
                _,
            ) => {
                self.ended.insert((record.lane, record.incarnation));
            }
            _ => {}
        }
        let Some(lane) = self.lane_index.get(&record.lane) else {
            return;
        };
        for from in &record.from {
            let Some(from) = index_of(self.records, *from) else {
                continue;
            };
            let range = |record: &Record| record.range.unwrap_or((0, 0));
            let sent = range(&self.records[from]);
            let read = range(record);
            let bytes = match kind {
                ArrowKind::Bytes => (sent.0.max(read.0), sent.1.min(read.1)),
                ArrowKind::Lost | ArrowKind::InFlight | ArrowKind::Dial | ArrowKind::End => (0, 0),
            };
            self.arrows.push(Arrow {
                kind,
                from,
                to: Some(index),
                lane: *lane,
                bytes,
            });
        }
    }

    /// Adds an arrow for each write whose bytes were not all read.
    fn unread(&mut self, (link, by): End, sendings: &[usize]) {
        let read = self.read.get(&(link, by)).copied().unwrap_or(0);
        for from in sendings.iter().rev() {
            let record = &self.records[*from];
            let (Some(range), Some(peer)) = (record.range, record.peer) else {
                continue;
            };
            if range.1 <= read {
                break;
            }
            let kind = if self.is_lost(link, by, peer) {
                ArrowKind::Lost
            } else {
                ArrowKind::InFlight
            };
            if let Some(lane) = self.lane_index.get(&peer) {
                self.arrows.push(Arrow {
                    kind,
                    from: *from,
                    to: None,
                    lane: *lane,
                    bytes: (range.0.max(read), range.1),
                });
            }
        }
    }

    /// Returns whether nobody is left to read what `by` sent.
    fn is_lost(&self, link: u64, by: Lane, peer: Lane) -> bool {
        match self.opened.get(&(link, peer)) {
            Some(incarnation) => {
                self.done.contains(&(link, peer)) || self.ended.contains(&(peer, *incarnation))
            }
            // The link was not accepted, and never will be once the dialler is gone.
            None => self.done.contains(&(link, by)),
        }
    }
}

/// Returns the label for the opposite direction of a fault that ended in `ended`.
fn relabelled(label: &str, ended: Direction) -> String {
    let words = label.split(' ').enumerate();
    let words = words.map(|(index, word)| match index {
        1 => format!("{}>{}", ended.to, ended.from),
        _ => word.to_owned(),
    });
    words.collect::<Vec<String>>().join(" ")
}

/// Identifies a lasting fault until it ends.
type Fault = (&'static str, usize, usize);

struct Bands<'a> {
    lane_index: &'a BTreeMap<Lane, usize>,
    bands: Vec<Band>,
    /// The open bands, as indices.
    incarnations: BTreeMap<usize, usize>,
    pauses: BTreeMap<usize, usize>,
    faults: BTreeMap<Fault, usize>,
}

impl<'a> Bands<'a> {
    fn new(lane_index: &'a BTreeMap<Lane, usize>) -> Self {
        Self {
            lane_index,
            bands: Vec::new(),
            incarnations: BTreeMap::new(),
            pauses: BTreeMap::new(),
            faults: BTreeMap::new(),
        }
    }

    fn all(mut self, records: &[Record]) -> Vec<Band> {
        for (index, record) in records.iter().enumerate() {
            if let Some(change) = &record.change {
                self.change(index, change);
            } else if let Some(lane) = self.lane_index.get(&record.lane).copied() {
                self.host_event(index, lane, record);
            }
        }
        self.bands
    }

    fn open(&mut self, kind: BandKind, lanes: [usize; 2], from: usize, label: String) -> usize {
        self.bands.push(Band {
            kind,
            lanes,
            from,
            until: None,
            label,
        });
        self.bands.len() - 1
    }

    fn close(&mut self, band: Option<usize>, until: usize) {
        if let Some(band) = band {
            self.bands[band].until = Some(until);
        }
    }

    fn host_event(&mut self, index: usize, lane: usize, record: &Record) {
        match record.kind {
            RecordKind::Started => {
                let label = record.text.clone();
                let band = self.open(BandKind::Incarnation, [lane; 2], index, label);
                self.incarnations.insert(lane, band);
            }
            RecordKind::Killed
            | RecordKind::Crashed
            | RecordKind::Failed
            | RecordKind::Done
            | RecordKind::RecordEnd => {
                let incarnation = self.incarnations.remove(&lane);
                let pause = self.pauses.remove(&lane);
                self.close(incarnation, index);
                self.close(pause, index);
            }
            RecordKind::Paused => {
                let band = self.open(BandKind::Pause, [lane; 2], index, "paused".to_owned());
                self.pauses.insert(lane, band);
            }
            RecordKind::Resumed => {
                let pause = self.pauses.remove(&lane);
                self.close(pause, index);
            }
            _ => {}
        }
    }

    /// Begins or changes a fault of a direction, or ends it if there is no label.
    fn direction(
        &mut self,
        index: usize,
        name: &'static str,
        direction: Direction,
        label: Option<String>,
    ) {
        let from = Lane::Host(direction.from);
        let to = Lane::Host(direction.to);
        let (Some(from), Some(to)) = (self.lane_index.get(&from), self.lane_index.get(&to)) else {
            return;
        };
        let from = *from;
        let to = *to;
        let mut keys = vec![(name, from, to)];
        if direction.both {
            keys.push((name, to, from));
        }
        for key in &keys {
            // A band for both directions ends as a whole. A direction that still has the fault gets
            // a new band.
            let Some(band) = self.faults.remove(key) else {
                continue;
            };
            self.close(Some(band), index);
            let other = (name, key.2, key.1);
            if self.faults.get(&other) == Some(&band) && !keys.contains(&other) {
                let half = Band {
                    from: index,
                    until: None,
                    label: relabelled(&self.bands[band].label, direction),
                    lanes: [other.1, other.2],
                    kind: self.bands[band].kind,
                };
                self.bands.push(half);
                self.faults.insert(other, self.bands.len() - 1);
            }
        }
        if let Some(label) = label {
            let kind = if name == "cut" {
                BandKind::Cut
            } else {
                BandKind::Fault
            };
            let band = self.open(kind, [from, to], index, label);
            for key in keys {
                self.faults.insert(key, band);
            }
        }
    }

    /// Begins or changes a fault of one lane, or ends it if there is no label.
    fn at(&mut self, index: usize, name: &'static str, lane: Lane, label: Option<String>) {
        let Some(lane) = self.lane_index.get(&lane).copied() else {
            return;
        };
        let open = self.faults.remove(&(name, lane, lane));
        self.close(open, index);
        if let Some(label) = label {
            let band = self.open(BandKind::Fault, [lane; 2], index, label);
            self.faults.insert((name, lane, lane), band);
        }
    }

    fn change(&mut self, index: usize, change: &Change) {
        let label = |on: bool| on.then(|| change.to_string());
        match change {
            Change::Cut(direction) => self.direction(index, "cut", *direction, label(true)),
            Change::Mend(direction) => self.direction(index, "cut", *direction, None),
            Change::Clog(direction) => self.direction(index, "clog", *direction, label(true)),
            Change::Unclog(direction) => self.direction(index, "clog", *direction, None),
            Change::Lag(direction, by) => {
                self.direction(index, "lag", *direction, label(by.as_micros() > 0))
            }
            Change::Connects(direction, how) => {
                self.direction(index, "connects", *direction, label(*how != Connects::Work));
            }
            Change::Damage(direction, permille) => {
                self.direction(index, "damage", *direction, label(*permille > 0));
            }
            Change::Buffer(direction, bytes) => {
                self.direction(index, "buffer", *direction, label(*bytes > 0))
            }
            Change::Drift(host, ppm) => {
                self.at(index, "drift", Lane::Host(*host), label(*ppm != 0));
            }
            Change::ExhaustDescriptors(host, on) => {
                self.at(index, "starve", Lane::Host(*host), label(*on))
            }
            Change::Disk(host, DiskFault::Slow(by)) => {
                self.at(
                    index,
                    "slow-disk",
                    Lane::Host(*host),
                    label(by.as_micros() > 0),
                );
            }
            Change::Disk(host, DiskFault::Hang(on)) => {
                self.at(index, "hang-disk", Lane::Host(*host), label(*on));
            }
            Change::Disk(host, DiskFault::Full(on)) => {
                self.at(index, "full-disk", Lane::Host(*host), label(*on));
            }
            Change::StopReading(client, on) => {
                self.at(index, "deaf", Lane::Client(*client), label(*on))
            }
            Change::Heal => {
                let all = std::mem::take(&mut self.faults);
                let (deaf, ended): (BTreeMap<Fault, usize>, BTreeMap<Fault, usize>) = all
                    .into_iter()
                    .partition(|((name, _, _), _)| *name == "deaf");
                self.faults = deaf;
                for band in ended.into_values() {
                    self.close(Some(band), index);
                }
            }
            Change::Disk(
                _,
                DiskFault::PowerCut
                | DiskFault::Lose
                | DiskFault::Copy
                | DiskFault::Restore
                | DiskFault::FailSync
                | DiskFault::Flip(_)
                | DiskFault::CutFile(_)
                | DiskFault::LoseFile(_),
            )
            | Change::Start(_)
            | Change::Kill(..)
            | Change::Pause(_)
            | Change::Resume(_)
            | Change::Stop(_)
            | Change::Jump(..)
            | Change::Resize(..)
            | Change::Reset(_)
            | Change::HalfOpen(_)
            | Change::Message(..)
            | Change::Open(..)
            | Change::Say(..)
            | Change::Finish(_)
            | Change::Leave(_) => {}
        }
    }
}
