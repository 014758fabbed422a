//! Replaces the bytes that servers exchange in a recording by the messages that they make up.

use super::{Lane, Recorder};
use crate::wire::{Describe, Stream};
use std::collections::{BTreeMap, BTreeSet};

impl Recorder {
    /// Finds the messages between servers, and rewrites the text of each read or write that has a
    /// part of a binary or described one. Does nothing the second time.
    pub(crate) fn name_messages(&mut self, describe: Describe<'_>) {
        if self.messages.is_some() {
            return;
        }
        let mut messages = BTreeMap::<_, Vec<_>>::new();
        let mut texts = BTreeMap::<_, Vec<_>>::new();
        let mut rewritten = BTreeSet::new();
        // Each stream with the records that have a part of its unfinished message.
        let mut streams = BTreeMap::<_, (Stream, Vec<usize>)>::new();
        for (&index, bytes) in &self.payloads {
            let record = &self.records[index];
            let (Lane::Host(_), Some(Lane::Host(_))) = (record.lane, record.peer) else {
                continue;
            };
            let key = (record.link, record.lane, record.kind);
            let (stream, parts) = streams.entry(key).or_default();
            let texts = texts.entry(index).or_default();
            stream.push(bytes, |message| {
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
                }
                texts.push(text + &beyond);
            });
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
        self.messages = Some(messages);
    }
}
