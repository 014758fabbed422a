//! Bounds the recording of a report, since a broken protocol may do any amount of work.
//!
//! An excerpt has all of the beginning of a run, and all around the violating events and the end. In
//! between, it has what the plan does, the replies to that, and the first events of each kind.

use super::{Record, Recorder, gist};
use crate::observer::Event;
use crate::sweep::Verdict;
use chatroom_machine::Event as MachineEvent;
use std::collections::BTreeMap;

/// The size of the beginning. An event counts as one, and so do `UNIT` bytes of a read or write.
const BEGINNING: usize = 100_000;
const UNIT: usize = 256;
/// How many events are kept on either side of a focus.
const RADIUS: u64 = 4_000;
/// How many of the last violating events are foci. The first is one too.
const FOCI: usize = 10;
/// How many of the other events are kept of each kind, and how many kinds.
const PER_KIND: usize = 200;
const KINDS: usize = 400;
/// How much of the replies is kept for each line that clients send, in the units of `BEGINNING`.
const PER_REQUEST: usize = 32;
/// How many narrated lines are kept at least, of the beginning and of the end.
const NARRATED: usize = 10_000;

#[derive(Clone, Debug, Default)]
pub(super) struct Excerpt {
    foci: Vec<u64>,
    size: usize,
    kinds: BTreeMap<(&'static str, String), usize>,
    reply_room: usize,
}

impl Excerpt {
    fn has_room_for(&mut self, kind: &'static str, text: &str) -> bool {
        let mut key = (kind, gist(text).collect::<Vec<_>>().join(" "));
        // Texts that vary in their first words must not leave other events without room.
        if self.kinds.len() >= KINDS / 2 && !self.kinds.contains_key(&key) {
            key.1 = gist(text).next().unwrap_or_default().to_owned();
        }
        if self.kinds.len() == KINDS && !self.kinds.contains_key(&key) {
            return false;
        }
        let count = self.kinds.entry(key).or_default();
        *count += 1;
        *count <= PER_KIND
    }
}

impl Recorder {
    /// Creates a recorder for an excerpt of the run that had this verdict.
    pub(crate) fn for_excerpt(verdict: &Verdict) -> Self {
        let marks = verdict
            .violation
            .iter()
            .flat_map(|violation| &violation.events);
        let foci = marks.clone().take(1).chain(marks.rev().take(FOCI));
        let excerpt = Excerpt {
            foci: foci.copied().chain([verdict.events]).collect(),
            ..Excerpt::default()
        };
        Self {
            excerpt: Some(excerpt),
            ..Self::default()
        }
    }

    /// Returns whether everything at this step is kept, and counts an event of this many bytes.
    pub(crate) fn covers(&mut self, step: u64, bytes: usize) -> bool {
        self.excerpt.as_mut().is_none_or(|excerpt| {
            excerpt.size = excerpt.size.saturating_add(1 + bytes / UNIT);
            excerpt.size <= BEGINNING
                || excerpt
                    .foci
                    .iter()
                    .any(|focus| focus.abs_diff(step) <= RADIUS)
        })
    }

    /// Drops the middle of a long narration.
    pub(super) fn trim_narration(&mut self) {
        if self.excerpt.is_some() && self.narration.len() == 3 * NARRATED {
            self.narration.drain(NARRATED..2 * NARRATED);
            self.skipped += NARRATED as u64;
        }
    }

    /// Returns whether an event gets a record.
    pub(super) fn admits<N: MachineEvent>(&mut self, step: u64, event: &Event<'_, N>) -> bool {
        let bytes = match event {
            Event::Sent { bytes, .. } | Event::Received { bytes, .. } => bytes.len(),
            _ => 0,
        };
        let is_covered = self.covers(step, bytes);
        if let (Some(excerpt), Event::ClientSent { bytes, .. }) = (&mut self.excerpt, event) {
            excerpt.reply_room += PER_REQUEST * bytes.split(|byte| *byte == b'\n').count();
        }
        let Some(excerpt) = self.excerpt.as_mut().filter(|_| !is_covered) else {
            return true;
        };
        let is_kept = match *event {
            Event::Emitted { event, .. } => {
                excerpt.has_room_for(event.kind().0, &event.to_string())
            }
            Event::ClientReceived { bytes, .. } => {
                excerpt.reply_room = excerpt.reply_room.saturating_sub(1 + bytes.len() / UNIT);
                excerpt.reply_room > 0
            }
            Event::Opened {
                who,
                link,
                peer,
                listener,
                ..
            } => {
                self.connect(link, who, peer, listener.is_some());
                false
            }
            Event::Dialling { .. }
            | Event::DialFailed { .. }
            | Event::Refused { .. }
            | Event::Sent { .. }
            | Event::Received { .. }
            | Event::Lost { .. }
            | Event::Closed { .. }
            | Event::Disk { .. } => false,
            // The plan bounds the rest.
            _ => true,
        };
        self.skipped += u64::from(!is_kept);
        is_kept
    }
}

/// Splits records where events were left out.
pub(crate) fn stretches(records: &[Record]) -> impl DoubleEndedIterator<Item = &[Record]> {
    records.chunk_by(|one, next| one.step + 1 == next.step)
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_machine::Instant;

    #[test]
    fn a_rare_event_has_room_beside_a_frequent_one_with_the_same_first_word() {
        let mut excerpt = Excerpt::default();
        let mut admit = |text: &str| excerpt.has_room_for("event", text);
        let kept = (0..1_000).filter(|slot| admit(&format!("became idle in slot {slot}")));
        assert_eq!(kept.count(), PER_KIND);
        assert!(admit("became leader"));
    }

    #[test]
    fn a_long_narration_keeps_both_ends_and_counts_the_rest() {
        let mut recorder = Recorder {
            excerpt: Some(Excerpt::default()),
            ..Recorder::default()
        };
        for line in 0..100_000 {
            recorder.narrate(Instant::ZERO, "worker", &line.to_string());
        }
        let kept = &recorder.narration;
        assert!(kept.len() < 3 * NARRATED);
        assert_eq!(kept.len() as u64 + recorder.skipped, 100_000);
        assert_eq!([&kept[0].2, &kept[kept.len() - 1].2], ["0", "99999"]);
    }
}
