//! Matches the entries that a log has from one server against that server's broadcasts, however and
//! whenever they arrived. Texts may repeat, so all readings that fit the entries are kept.

use super::state::IncarnationState;
use std::collections::BTreeMap;
use std::iter::once;

/// One way to read the entries so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reading {
    /// The sender's incarnation, unless there is no entry yet.
    pub(super) incarnation: Option<u32>,
    /// The number of the broadcast after the last entry.
    pub(super) next: u64,
    /// How many of the incarnation's broadcasts were left out as announced gaps.
    skipped: u64,
}

/// What one incarnation may receive from a server, and what it has received.
#[derive(Clone, Debug)]
pub(super) struct Inbox {
    /// For each session: the sender's incarnation, and how many broadcasts it had made by then.
    pub(super) sessions: Vec<(u32, u64)>,
    /// By the sender's incarnation: the total size of the announced gaps.
    pub(super) lost: BTreeMap<u32, u64>,
    /// In ascending order, and never empty.
    pub(super) readings: Vec<Reading>,
}

impl Inbox {
    pub(super) fn new() -> Self {
        Self {
            sessions: Vec::new(),
            lost: BTreeMap::new(),
            readings: vec![Reading::default()],
        }
    }

    /// Returns the readings after one more entry: none if it breaks a guarantee. `may_jump` says
    /// whether a new session may leave out what was broadcast before it, without an announcement.
    pub(super) fn after(
        &self,
        text: &str,
        sender: &[IncarnationState],
        may_jump: bool,
    ) -> Vec<Reading> {
        let starts = |reading: Reading| {
            let sessions = self.sessions.iter().filter_map(move |&(number, first)| {
                let incarnation = Some(number);
                let is_same = incarnation == reading.incarnation;
                let jumps = is_same && may_jump && first > reading.next;
                (jumps || incarnation > reading.incarnation).then_some(Reading {
                    incarnation,
                    next: first,
                    skipped: if is_same { reading.skipped } else { 0 },
                })
            });
            once(reading).chain(sessions)
        };
        // The first match is enough: it leaves the rest of the gap for later.
        let advance = |mut start: Reading| {
            let broadcasts = &sender[start.incarnation? as usize].broadcasts;
            let mut rest = (start.next..=self.beyond_gaps(start))
                .map_while(|number| broadcasts.get(number as usize));
            let gap = rest.position(|broadcast| *broadcast.text == *text)? as u64;
            start.next += gap + 1;
            start.skipped += gap;
            Some(start)
        };
        let starts = self.readings.iter().copied().flat_map(starts);
        let mut readings: Vec<_> = starts.filter_map(advance).collect();
        readings.sort_unstable();
        readings.dedup();
        readings
    }

    /// Returns the number of the first broadcast of an incarnation that is missing in all readings.
    /// Its current session began with broadcast `first`.
    pub(super) fn due(&self, incarnation: u32, first: u64, may_jump: bool) -> u64 {
        let due = self.readings.iter().map(|reading| match may_jump {
            _ if reading.incarnation != Some(incarnation) => first,
            true => self.beyond_gaps(*reading).max(first),
            false => self.beyond_gaps(*reading),
        });
        due.max().unwrap_or(first)
    }

    fn beyond_gaps(&self, reading: Reading) -> u64 {
        let lost = reading.incarnation.and_then(|from| self.lost.get(&from));
        reading.next + (lost.unwrap_or(&0) - reading.skipped)
    }
}
