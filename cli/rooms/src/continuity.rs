//! Decides whether a server's replay covers the time for which the client was disconnected.
//!
//! Messages have no sequence numbers, so the evidence is an *anchor*: a message in the replay that
//! the client had already received. The server was listening from then on, and has replayed or
//! reported as a gap everything that it received later. `cli/up/src/page/continuity.js` applies the
//! same rule, and `cli/rooms/tests/replays.json` has test cases for both.

use crate::{MAX_LINES, Message, Name, Time, Verb};
use alloc::collections::{BTreeMap, VecDeque};

/// What the rule needs to know about a line from the server. A person's message is identified by
/// its server, timestamp and name.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Entry {
    Joins(u32, Time, Name),
    Tells(u32, Time, Name),
    /// A program's message. A replay does not show it if the client already has the same text.
    Program {
        is_shown: bool,
    },
    Up,
    Gap,
}

impl Entry {
    /// Returns the entry for a delivered text, unless the rule ignores that text.
    pub(crate) fn delivered(server: u32, text: &str, is_shown: bool) -> Option<Self> {
        let Some(Message { time, name, verb }) = Message::parse(text) else {
            return Some(Self::Program { is_shown });
        };
        match verb {
            Verb::Joins(_) => Some(Self::Joins(server, time, name)),
            Verb::Tells(..) => Some(Self::Tells(server, time, name)),
            // These may be resent ahead of the joins, so they can't be anchors.
            Verb::Leaves(..) | Verb::Becomes(_) | Verb::Quits(_) => None,
        }
    }
}

/// The histories to compare. Each keeps its latest [`MAX_LINES`] entries.
#[derive(Debug, Default)]
pub(crate) struct Continuity {
    /// The entries of the last connection whose replay was completed.
    received: VecDeque<Entry>,
    /// The entries of the replay in progress.
    replay: Option<VecDeque<Entry>>,
}

impl Continuity {
    /// Begins a replay. An incomplete one is discarded, since it may itself have followed a gap.
    pub(crate) fn begin_replay(&mut self) {
        self.replay = Some(VecDeque::new());
    }

    pub(crate) fn push(&mut self, entry: Entry) {
        let entries = self.replay.as_mut().unwrap_or(&mut self.received);
        if entries.len() == MAX_LINES {
            entries.pop_front();
        }
        entries.push_back(entry);
    }

    /// Ends the replay. Returns whether it continues the previous connection without a gap.
    pub(crate) fn end_replay(&mut self) -> bool {
        let replay = self.replay.take().unwrap_or_default();
        let before = core::mem::replace(&mut self.received, replay);
        let Some((index_before, index_now)) = last_anchor(&before, &self.received) else {
            return false;
        };
        // A program that repeats a text can make a new message look like a duplicate.
        let known = before
            .range(index_before..)
            .filter(|entry| matches!(entry, Entry::Program { .. }));
        let skipped = self
            .received
            .range(index_now..)
            .filter(|entry| matches!(entry, Entry::Program { is_shown: false }));
        skipped.count() <= known.count()
    }
}

/// Returns the indices of the last anchor in `before` and in `replay`, unless a gap follows it.
fn last_anchor(before: &VecDeque<Entry>, replay: &VecDeque<Entry>) -> Option<(usize, usize)> {
    let indices: BTreeMap<&Entry, usize> = before.iter().zip(0..).collect();
    let mut anchor = None;
    // Clients that reconnect join anew and then resend their last texts, so even a server that has
    // just started can have a familiar text. Joins are never resent.
    let mut may_be_resent = false;
    for (index, entry) in replay.iter().enumerate() {
        match (entry, indices.get(entry)) {
            (Entry::Joins(..), Some(&known)) => {
                anchor = Some((known, index));
                may_be_resent = false;
            }
            (Entry::Tells(..), Some(&known)) if !may_be_resent => anchor = Some((known, index)),
            (Entry::Joins(..) | Entry::Up, _) => may_be_resent = true,
            (Entry::Gap, _) => anchor = None,
            (Entry::Tells(..) | Entry::Program { .. }, _) => {}
        }
    }
    anchor
}
