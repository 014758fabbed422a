//! Applies a plan's faults of single messages to the bytes that arrive on a link.

use crate::names::Host;
use crate::plan::{Change, Direction, MessageFault, Plan};
use crate::wire::Message;
use std::collections::{BTreeMap, VecDeque};

/// Bytes for the receiver, with their offset in the sender's stream.
pub(super) type Chunk = (u64, Vec<u8>);

/// The state of these faults in a run. Each line of the plan adds at most one entry to a queue.
#[derive(Default)]
pub(super) struct MessageFaults {
    /// The faults that wait for a message, by sender and receiver.
    waiting: BTreeMap<(Host, Host), VecDeque<MessageFault>>,
    /// By the link's serial number and the receiver.
    streams: BTreeMap<(u64, Host), Stream>,
}

#[derive(Default)]
struct Stream {
    /// The beginning of the next message, and its offset.
    unfinished: Vec<u8>,
    offset: u64,
    /// How much of that the receiver has. Such a message can no longer be taken back.
    passed: usize,
    /// Messages that arrive late, each with the number of lines that it still waits for.
    late: Vec<(u16, Chunk)>,
}

impl MessageFaults {
    /// Returns `None` for a plan without these faults, whose streams nobody needs to parse.
    pub(super) fn of(plan: &Plan) -> Option<Self> {
        let mut events = plan.events.iter();
        let is_needed = events.any(|event| matches!(event.change, Change::Message(..)));
        is_needed.then(Self::default)
    }

    pub(super) fn add(&mut self, Direction { from, to, both }: Direction, fault: MessageFault) {
        for key in [(from, to)].into_iter().chain(both.then_some((to, from))) {
            self.waiting.entry(key).or_default().push_back(fault);
        }
    }

    /// Drops the faults that have not struck, and lets late messages follow the next line.
    pub(super) fn heal(&mut self) {
        self.waiting.clear();
        let late = self
            .streams
            .values_mut()
            .flat_map(|stream| &mut stream.late);
        late.for_each(|(lines, _)| *lines = 0);
    }

    /// Returns what the receiver gets in place of `bytes`.
    pub(super) fn filter(&mut self, link: u64, from: Host, to: Host, bytes: &[u8]) -> Vec<Chunk> {
        let waiting = self.waiting.entry((from, to)).or_default();
        let stream = self.streams.entry((link, to)).or_default();
        let mut chunks = Vec::new();
        stream.unfinished.extend_from_slice(bytes);
        while let Some((message, length)) = Message::parse(&stream.unfinished) {
            let is_exposed = stream.passed == 0 && !message.is_upkeep();
            let fault = is_exposed.then(|| waiting.pop_front()).flatten();
            if let Some(MessageFault::Lose(more @ 1..)) = fault {
                waiting.push_front(MessageFault::Lose(more - 1));
            }
            stream.finish_message(length, fault, &mut chunks);
        }
        if stream.passed > 0 || waiting.is_empty() {
            stream.pass(stream.unfinished.len(), &mut chunks);
        }
        chunks
    }
}

impl Stream {
    fn finish_message(
        &mut self,
        length: usize,
        fault: Option<MessageFault>,
        chunks: &mut Vec<Chunk>,
    ) {
        for (lines, _) in &mut self.late {
            *lines = lines.saturating_sub(1);
        }
        if let None | Some(MessageFault::Duplicate(_)) = fault {
            self.pass(length, chunks);
        }
        let message = self.unfinished.drain(..length);
        if let Some(MessageFault::Duplicate(lines) | MessageFault::Delay(lines)) = fault {
            self.late.push((lines, (self.offset, message.collect())));
        }
        self.offset += length as u64;
        self.passed = 0;
        let due = self.late.extract_if(.., |(lines, _)| *lines == 0);
        chunks.extend(due.map(|(_, chunk)| chunk));
    }

    /// Passes on the unfinished bytes up to `end`. Without faults, a read thus stays one chunk.
    fn pass(&mut self, end: usize, chunks: &mut Vec<Chunk>) {
        let offset = self.offset + self.passed as u64;
        let bytes = &self.unfinished[self.passed..end];
        self.passed = end;
        match chunks.last_mut() {
            Some((start, last)) if *start + last.len() as u64 == offset => last.extend(bytes),
            Some(_) | None if bytes.is_empty() => {}
            Some(_) | None => chunks.push((offset, bytes.to_vec())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::MessageFault::{Delay, Duplicate, Lose};
    use super::*;
    use proptest::prelude::*;

    const SENT: &str = "t 0 a\nping 0\nt 0 \n4-b\nb\nt 0 c\nt 0 d\n";

    fn received(faults: &[MessageFault], read_size: usize) -> String {
        let [from, to] = [Host(0), Host(1)];
        let both = false;
        let mut state = MessageFaults::default();
        for fault in faults {
            state.add(Direction { from, to, both }, *fault);
        }
        let reads = SENT.as_bytes().chunks(read_size);
        let chunks = reads.flat_map(|read| state.filter(0, from, to, read));
        let text = |(offset, bytes): Chunk| {
            assert!(SENT.as_bytes()[offset as usize..].starts_with(&bytes));
            String::from_utf8(bytes).unwrap()
        };
        chunks.map(text).collect()
    }

    proptest! {
        #[test]
        fn faults_strike_whole_messages_however_reads_are_split(size in 1..=SENT.len()) {
            let [a, ping, b, c, d] = ["t 0 a\n", "ping 0\n", "t 0 \n4-b\nb\n", "t 0 c\n", "t 0 d\n"];
            prop_assert_eq!(received(&[], size), SENT);
            prop_assert_eq!(received(&[Lose(1)], size), [ping, c, d].concat());
            prop_assert_eq!(received(&[Delay(2)], size), [ping, b, a, c, d].concat());
            let all = [Lose(0), Duplicate(1), Duplicate(0)];
            prop_assert_eq!(received(&all, size), [ping, b, c, b, c, d].concat());
        }
    }
}
