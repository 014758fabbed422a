//! Space-time diagrams of a recorded run: an interactive page that needs nothing but a browser, and
//! a static picture. Both are derived from records alone, and independent of the protocol.

mod diagram;
mod html;
mod names;
mod operations;
mod svg;

pub use diagram::{Arrow, ArrowKind, Band, BandKind, Diagram};
pub use html::html;
pub use svg::{MAX_ROWS, svg};

use crate::observer::Violation;
use crate::plan::Plan;
use crate::trace::{Record, RecordKind, Recorder};
use crate::wire::is_upkeep;
use std::borrow::Cow;

/// The run to display, with further information about it.
#[derive(Clone, Copy)]
pub struct Page<'a> {
    /// A short title.
    pub title: &'a str,
    /// The plan of the run; `None` for a run without one, such as a recording.
    pub plan: Option<&'a Plan>,
    /// The recorded events.
    pub recorder: &'a Recorder,
    /// The violation, if there is one.
    pub violation: Option<&'a Violation>,
    /// Returns the entry that a record adds to its host's log, if there is one. The logs are shown
    /// beside the diagram if any has an entry, and start empty for each incarnation. See
    /// [`events`].
    pub log: &'a dyn Fn(&Record) -> Option<String>,
    /// Further information as pairs of a name and a value, such as the command that repeats the
    /// run.
    pub notes: &'a [(&'a str, String)],
}

/// Logs every event that a host's machine emitted. Use it as [`Page::log`] where the protocol is
/// unknown.
#[must_use]
pub fn events(record: &Record) -> Option<String> {
    (record.kind == RecordKind::Event).then(|| record.text.clone())
}

/// Returns the text to show for a record. If the protocol's messages share a read or write with the
/// core's own lines, such as a heartbeat, it has only the messages, like the report.
fn text_of(recorder: &Recorder, index: usize) -> Cow<'_, str> {
    let text = &recorder.records[index].text;
    let bytes = recorder.payloads.get(&index).map_or(&[][..], |bytes| bytes);
    // If a line began in an earlier read, only the text has its beginning.
    let has_upkeep = || {
        let mut lines = bytes.split_inclusive(|byte| *byte == b'\n');
        lines.any(is_upkeep) || is_upkeep(text.as_bytes())
    };
    match recorder.messages.as_ref().and_then(|all| all.get(&index)) {
        Some(messages) if recorder.is_whole() && has_upkeep() => messages.join(" | ").into(),
        _ => text.into(),
    }
}
