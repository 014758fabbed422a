//! The client ids and sequence numbers by which servers deduplicate calls.
//!
//! Servers keep a client's results from its oldest outstanding call onwards. With a single client
//! id, one slow call would make them keep the results of all later calls. So a session has several
//! ids, called lanes, and uses the first lane whose outstanding calls span less than a window.

use chatroom_entity_protocol::{CallId, ClientCall, Invocation};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU64;

/// The most results that servers must keep for one client id.
const WINDOW: u64 = 1024;

#[derive(Debug)]
pub(super) struct Numbering {
    /// The random part of each client id.
    prefix: String,
    /// A lane is added only if each has an open call, so the limit on requests bounds them.
    lanes: Vec<Lane>,
}

#[derive(Debug)]
struct Lane {
    client: String,
    last: u64,
    open: BTreeSet<u64>,
}

impl Lane {
    fn has_room(&self) -> bool {
        self.open
            .first()
            .is_none_or(|oldest| self.last + 1 - oldest < WINDOW)
    }
}

/// The place of an open call in its lane.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    lane: usize,
    number: u64,
}

/// Returns 96 random bits in hexadecimal.
#[must_use]
pub fn random_id() -> String {
    // The hasher's key comes from the system's random source, but survives a fork.
    let hasher = RandomState::new();
    let process = std::process::id();
    let [high, low] = [0, 1].map(|half| hasher.hash_one((process, half)));
    format!("{high:016x}{:08x}", low >> 32)
}

impl Numbering {
    pub(super) fn new() -> Self {
        Self {
            prefix: random_id(),
            lanes: Vec::new(),
        }
    }

    /// Numbers a call.
    pub(super) fn assign<'a>(&'a mut self, invocation: Invocation<'a>) -> (ClientCall<'a>, Slot) {
        let lane = self.lanes.iter().position(Lane::has_room);
        let lane = lane.unwrap_or_else(|| {
            self.lanes.push(Lane {
                client: format!("{}{}", self.prefix, self.lanes.len()),
                last: 0,
                open: BTreeSet::new(),
            });
            self.lanes.len() - 1
        });
        let Lane { client, last, open } = &mut self.lanes[lane];
        let number = NonZeroU64::MIN.saturating_add(*last);
        *last = number.get();
        let oldest = open.first().copied().unwrap_or(*last);
        open.insert(*last);
        let call = ClientCall {
            lineage: Default::default(),
            invocation,
            id: CallId::Numbered { client, number },
            oldest,
        };
        (
            call,
            Slot {
                lane,
                number: *last,
            },
        )
    }

    /// Records that a call will not be repeated.
    pub(super) fn release(&mut self, slot: Slot) {
        self.lanes[slot.lane].open.remove(&slot.number);
    }
}

#[test]
fn a_slow_call_pins_one_window_of_results() {
    let mut numbering = Numbering::new();
    assert_ne!(numbering.prefix, Numbering::new().prefix);
    numbering.prefix = "c".into();
    let invocation = Invocation {
        handler: "h",
        arguments: "{}",
    };
    let quick = |numbering: &mut Numbering| {
        let (call, slot) = numbering.assign(invocation);
        let fields = call.to_string().replace("h\t{}", "");
        numbering.release(slot);
        fields
    };
    let (_, slow) = numbering.assign(invocation);
    for number in 2..=WINDOW {
        assert_eq!(quick(&mut numbering), format!("\tc0\t{number}\t1"));
    }
    assert_eq!(quick(&mut numbering), "\tc1\t1\t1");
    assert_eq!(quick(&mut numbering), "\tc1\t2\t2");
    numbering.release(slow);
    assert_eq!(quick(&mut numbering), "\tc0\t1025\t1025");
}
