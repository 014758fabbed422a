//! Replaces the bytes that servers exchange in a recording by the messages that they make up, and
//! finds those that never arrived.

use super::{Lane, RecordKind, Recorder, stretches};
use crate::engine::Dropped;
use crate::wire::{Describe, Message, Stream};
use chatroom_machine::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A message that its receiver never got.
#[derive(Clone, Debug)]
pub(crate) struct Loss {
    /// The index of its write. If it has none, that of its sender's last record.
    pub(crate) record: usize,
    pub(crate) at: Instant,
    pub(crate) to: Lane,
    pub(crate) fate: Fate,
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// Later messages overtook it, or its link has ended.
    Lost,
    /// It was still on its way at the end of the run.
    Pending,
    /// The sender had no link to the receiver.
    Dropped,
}

impl Recorder {
    /// Finds the messages between servers, and rewrites the text of each read or write that has a
    /// part of a binary or described one. Does nothing the second time.
    pub(crate) fn name_messages(&mut self, describe: Describe<'_>) {
        if self.messages.is_some() {
            return;
        }
        let mut messages = BTreeMap::new();
        let lengths: Vec<_> = stretches(&self.records).map(<[_]>::len).collect();
        let mut start = 0;
        for length in lengths {
            messages.extend(self.name_stretch(start..start + length, describe));
            start += length;
        }
        self.messages = Some(messages);
    }

    /// Does that for records between which no event was left out.
    fn name_stretch(
        &mut self,
        stretch: Range<usize>,
        describe: Describe<'_>,
    ) -> BTreeMap<usize, Vec<String>> {
        let mut messages = BTreeMap::<_, Vec<_>>::new();
        let mut texts = BTreeMap::<_, Vec<_>>::new();
        let mut rewritten = BTreeSet::new();
        // Each message by the index of its last write, with the offset of its last byte.
        let mut sent = Vec::new();
        // Each stream with the records that have a part of its unfinished message.
        let mut streams = BTreeMap::<_, (Stream, Vec<usize>)>::new();
        for (&index, bytes) in self.payloads.range(stretch.clone()) {
            let record = &self.records[index];
            let (Lane::Host(_), Some(Lane::Host(_))) = (record.lane, record.peer) else {
                continue;
            };
            let key = (record.link, record.lane, record.kind);
            let (stream, parts) = streams.entry(key).or_default();
            let texts = texts.entry(index).or_default();
            let mut offset = record.range.map_or(0, |(start, _)| start);
            // Every message ends in a newline.
            for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
                offset += piece.len() as u64;
                stream.push(piece, |message| {
                    let mut beyond = String::new();
                    let own = message
                        .described(describe)
                        .or_else(|| message.dumped().inspect(|_| beyond = message.beyond_dump()));
                    if own.is_some() {
                        rewritten.extend(parts.iter().copied().chain([index]));
                    }
                    parts.clear();
                    let text = own.unwrap_or_else(|| message.as_text());
                    if !message.is_upkeep() {
                        messages.entry(index).or_default().push(text.clone());
                        sent.extend(
                            (record.kind == RecordKind::Sent)
                                .then(|| (index, offset - 1, text.clone())),
                        );
                    }
                    texts.push(text + &beyond);
                });
            }
            if stream.is_amid_message() {
                parts.push(index);
                texts.push("a part of a message".to_owned());
            }
        }
        if !rewritten.is_empty() {
            // A message that never arrived whole would otherwise show its framing.
            rewritten.extend(streams.into_values().flat_map(|(_, parts)| parts));
        }
        for index in rewritten {
            self.records[index].text = texts[&index].join(" | ");
        }
        self.find_losses(stretch, sent);
        messages
    }

    fn find_losses(&mut self, stretch: Range<usize>, sent: Vec<(usize, u64, String)>) {
        // The ranges that each lane has read from each link, by their start.
        let mut read = BTreeMap::<_, BTreeMap<u64, u64>>::new();
        let mut closed = BTreeSet::new();
        for record in &self.records[stretch.clone()] {
            match (record.kind, record.range) {
                (RecordKind::Received, Some((start, end))) => {
                    let ranges = read.entry((record.link, record.lane)).or_default();
                    let longest = ranges.entry(start).or_default();
                    *longest = end.max(*longest);
                }
                (RecordKind::Finished | RecordKind::Broken | RecordKind::Closed, _) => {
                    _ = closed.insert(record.link)
                }
                _ => {}
            }
        }
        let nothing = BTreeMap::new();
        for (index, last_byte, text) in sent {
            let record = &self.records[index];
            let Some(to) = record.peer else { continue };
            let ranges = read.get(&(record.link, to)).unwrap_or(&nothing);
            // A duplicate lies within an earlier range.
            if ranges
                .range(..=last_byte)
                .rev()
                .any(|(_, end)| *end > last_byte)
            {
                continue;
            }
            let is_overtaken = ranges.range(last_byte..).next().is_some();
            let fate = if is_overtaken || closed.contains(&record.link) {
                Fate::Lost
            } else if stretch.end == self.records.len() {
                Fate::Pending
            } else {
                // Its read may have been left out.
                continue;
            };
            self.losses.push(Loss {
                record: index,
                at: record.at,
                to,
                fate,
                text,
            });
        }
    }

    /// Adds the messages that never left their senders.
    pub(crate) fn add_dropped(&mut self, dropped: Vec<Dropped>, describe: Describe<'_>) {
        for Dropped {
            steps,
            at,
            from,
            to,
            bytes,
        } in dropped
        {
            let earlier =
                &self.records[..self.records.partition_point(|record| record.step < steps)];
            let record = earlier
                .iter()
                .rposition(|record| record.lane == Lane::Host(from));
            let (Some(record), Some((message, _))) = (record, Message::parse(&bytes)) else {
                continue;
            };
            let own = message.described(describe).or_else(|| message.dumped());
            self.losses.push(Loss {
                record,
                at,
                to: Lane::Host(to),
                fate: Fate::Dropped,
                text: own.unwrap_or_else(|| message.as_text()),
            });
        }
        self.losses.sort_by_key(|loss| (loss.record, loss.at));
    }
}
