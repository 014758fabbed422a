//! Records how servers describe their states, for the picture of a run.

use super::{Lane, RecordKind, Recorder};
use crate::names::Host;
use crate::wire::abridged;

/// How many of each server's latest states are kept.
const KEPT_STATES: usize = 1_000;

impl Recorder {
    /// Notes the state of a server before the next record.
    pub(crate) fn note_state(&mut self, host: Host, text: &str) {
        let text = abridged(text);
        let states = self.states.entry(host).or_default();
        if states.back().is_some_and(|(_, last)| *last == text) {
            return;
        }
        // An input is recorded before its handler runs, so its effect shows only now.
        let follows_input = self.records.last().is_some_and(|record| {
            record.lane == Lane::Host(host)
                && matches!(record.kind, RecordKind::Received | RecordKind::Stored)
        });
        if states.len() == KEPT_STATES {
            states.pop_front();
        }
        states.push_back((self.records.len() - usize::from(follows_input), text));
    }
}
