//! Reassembles the recorded reads and writes into messages for a report.

use crate::framing::Splitter;
use crate::trace::{Lane, RecordKind, Recorder, shown};
use crate::wire::is_binary;
use std::collections::BTreeMap;

#[derive(Default)]
struct Stream<'a> {
    splitter: Splitter,
    /// The offset after the last recorded byte.
    end: u64,
    /// The parts of the unfinished message, each with the index of its record.
    parts: Vec<(usize, &'a [u8])>,
}

/// Returns the messages that each record completes, by its index. Between servers, it leaves out
/// heartbeats and handshakes.
pub(crate) fn messages(recorder: &Recorder) -> BTreeMap<usize, Vec<String>> {
    let mut messages = recorder.messages.clone().unwrap_or_default();
    let mut add = |index: usize, bytes: &[u8]| {
        let text = shown(bytes.trim_ascii_end());
        messages.entry(index).or_default().push(text);
    };
    let mut streams = BTreeMap::<_, Stream<'_>>::new();
    for (&index, bytes) in &recorder.payloads {
        let record = &recorder.records[index];
        if let (Lane::Host(_), Some(Lane::Host(_))) = (record.lane, record.peer) {
            continue;
        }
        let stream = streams
            .entry((record.link, record.lane, record.kind))
            .or_default();
        if let Some((start, end)) = record.range {
            // An excerpt has left out the rest of the unfinished message.
            if start != stream.end {
                *stream = Stream::default();
            }
            stream.end = end;
        }
        let mut rest = &bytes[..];
        while let Some(end) = stream.splitter.next_end(rest) {
            let earlier = stream.parts.drain(..).flat_map(|(_, part)| part);
            let message: Vec<_> = earlier.chain(&rest[..end]).copied().collect();
            add(index, &message);
            rest = &rest[end..];
        }
        if !rest.is_empty() {
            stream.parts.push((index, rest));
        }
    }
    // A protocol with another framing never completes a message.
    for (index, part) in streams.into_values().flat_map(|stream| stream.parts) {
        add(index, part);
    }
    messages
}

/// Returns whether a record is a read of text from a server that begins or ends within a line.
pub(super) fn is_fragment(recorder: &Recorder, index: usize) -> bool {
    let read = &recorder.records[index];
    let payloads = recorder.payloads.range(..=index).rev();
    let of_stream = payloads.filter(|(at, _)| {
        let other = &recorder.records[**at];
        (other.kind, other.link, other.lane) == (RecordKind::Received, read.link, read.lane)
    });
    let mut last_two = of_stream.take(2).map(|(_, bytes)| bytes);
    matches!(
        (read.kind, read.peer),
        (RecordKind::Received, Some(Lane::Host(_)))
    ) && !last_two.clone().any(|bytes| is_binary(bytes))
        && last_two.any(|bytes| !bytes.ends_with(b"\n"))
}
