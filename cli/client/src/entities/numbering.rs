//! The client ids and sequence numbers by which servers deduplicate calls.
//!
//! Servers keep a client's results from its oldest open call onwards. With a single client id, one
//! slow call would make them keep the results of all later calls. So a session has several ids,
//! called lanes, and uses the first lane whose open calls span less than a window.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::hash::{BuildHasher, RandomState};

/// The most results that servers must keep for one client id.
const WINDOW: u64 = 1024;

#[derive(Debug)]
pub(super) struct Numbering {
    /// The random part of each client id.
    prefix: String,
    /// A lane is added only if each has an open call, so the limit on requests bounds them.
    lanes: Vec<Lane>,
}

#[derive(Debug, Default)]
struct Lane {
    last: u64,
    open: BTreeSet<u64>,
}

impl Lane {
    fn has_room(&self) -> bool {
        (self.open.first()).is_none_or(|oldest| self.last + 1 - oldest < WINDOW)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct CallId {
    lane: usize,
    number: u64,
}

impl Numbering {
    pub(super) fn new() -> Self {
        // The hasher's key comes from the system's random source, but survives a fork.
        let (hasher, process) = (RandomState::new(), std::process::id());
        let [high, low] = [0, 1].map(|half| hasher.hash_one((process, half)));
        Self {
            prefix: format!("{high:016x}{:08x}", low >> 32),
            lanes: Vec::new(),
        }
    }

    /// Numbers a call, and appends `CLIENT NUMBER OLDEST` to its fields.
    pub(super) fn assign(&mut self, fields: &mut String) -> CallId {
        let lane = self.lanes.iter().position(Lane::has_room);
        let lane = lane.unwrap_or_else(|| {
            self.lanes.push(Lane::default());
            self.lanes.len() - 1
        });
        let Lane { last, open } = &mut self.lanes[lane];
        *last += 1;
        let number = *last;
        let oldest = open.first().copied().unwrap_or(number);
        open.insert(number);
        // Writing to a string can't fail.
        let _ = write!(fields, "\t{}{lane}\t{number}\t{oldest}", self.prefix);
        CallId { lane, number }
    }

    /// Records that a call will not be repeated.
    pub(super) fn release(&mut self, id: CallId) {
        self.lanes[id.lane].open.remove(&id.number);
    }
}

#[test]
fn a_slow_call_pins_one_window_of_results() {
    let mut numbering = Numbering::new();
    assert_ne!(numbering.prefix, Numbering::new().prefix);
    numbering.prefix = "c".into();
    let quick = |numbering: &mut Numbering| {
        let mut fields = String::new();
        let id = numbering.assign(&mut fields);
        numbering.release(id);
        fields
    };
    let slow = numbering.assign(&mut String::new());
    for number in 2..=WINDOW {
        assert_eq!(quick(&mut numbering), format!("\tc0\t{number}\t1"));
    }
    assert_eq!(quick(&mut numbering), "\tc1\t1\t1");
    assert_eq!(quick(&mut numbering), "\tc1\t2\t2");
    numbering.release(slow);
    assert_eq!(quick(&mut numbering), "\tc0\t1025\t1025");
}
