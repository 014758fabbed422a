//! Links that steadily lose, duplicate or reorder a share of their messages, as a bad network does.
//!
//! Each message that is hit becomes a line of the plan, so shrinking keeps only those that matter.

use crate::names::{Host, Peer};
use crate::plan::{Change, Direction, MessageFault};
use crate::random::Choice;
use crate::wire::Stream;
use std::collections::BTreeMap;

/// The most messages that are hit in one run. Longer plans would take too long to shrink.
const MAX_FAULTS: u64 = 2_000;

pub(super) struct LossyLinks {
    choice: Choice,
    /// How many of 1000 messages are hit.
    share: u32,
    /// What may happen to them.
    fates: Vec<MessageFault>,
    /// The receiver and the unfinished message, by sender and link.
    streams: BTreeMap<(Host, u64), (Host, Stream)>,
    messages: u64,
    faults: u64,
}

impl LossyLinks {
    /// Returns `None` for half of the runs.
    pub(super) fn draw(choice: Choice) -> Option<Self> {
        use MessageFault::{Delay, Duplicate, Lose};
        let mut fates = vec![
            Lose(0),
            Lose(0),
            Duplicate(0),
            Duplicate(4),
            Delay(1),
            Delay(4),
        ];
        choice.on("fates").shuffle(&mut fates);
        fates.truncate(choice.on("kinds").between(1, 6) as usize);
        choice.chance(500).then(|| Self {
            choice,
            share: 20 << choice.on("share").below(5),
            fates,
            streams: BTreeMap::new(),
            messages: 0,
            faults: 0,
        })
    }

    pub(super) fn opened(&mut self, host: Host, link: u64, peer: Peer) {
        if let Peer::Host(receiver) = peer {
            self.streams
                .insert((host, link), (receiver.host, Stream::default()));
        }
    }

    /// Returns the faults for the messages that these bytes complete.
    pub(super) fn sent(&mut self, from: Host, link: u64, bytes: &[u8]) -> Vec<Change> {
        let mut changes = Vec::new();
        let Some(&mut (to, ref mut stream)) = self.streams.get_mut(&(from, link)) else {
            return changes;
        };
        stream.push(bytes, |message| {
            self.messages += 1;
            let choice = self.choice.at(self.messages);
            if !message.is_upkeep() && self.faults < MAX_FAULTS && choice.chance(self.share) {
                self.faults += 1;
                let both = false;
                let fate = choice.on("fate").pick(&self.fates);
                changes
                    .extend(fate.map(|&fate| Change::Message(Direction { from, to, both }, fate)));
            }
        });
        changes
    }
}
