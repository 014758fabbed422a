//! Lets the calls to a busy key share the sync of its next result.
//!
//! A call that can't run yet gains nothing from being logged at once, and the running call's result
//! would wait behind its sync. So while a leader has only such calls to propose, they *linger* in its
//! queue. They keep their order, and nobody has been told that they are accepted.

use crate::message::Entry;
use crate::state::State;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};

/// How long calls linger at most, since their key's worker may be slow or absent.
const MAX_LINGER: Duration = Duration::from_millis(10);
/// How many calls linger at most. So many are worth a sync of their own.
const MAX_CALLS: usize = 64;
/// How many calls must be in the mailbox. The result of the first may be proposed already.
const MIN_AHEAD: usize = 2;

#[derive(Debug)]
pub(super) struct Linger {
    pub(super) until: Instant,
    /// The bucket and the key of each call.
    calls: Vec<(u16, String)>,
}

impl Linger {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            until: now + MAX_LINGER,
            calls: Vec::new(),
        }
    }

    /// Adds the calls of an encoded entry. Returns `None` if any of it should be proposed at once.
    pub(super) fn with(mut self, state: &State, mut entry: &[u8]) -> Option<Self> {
        let Entry::Message(mut message) = Entry::read(&mut entry)? else {
            return None;
        };
        let extension = state.extension(message.bucket)?;
        loop {
            if self.calls.len() >= MAX_CALLS {
                return None;
            }
            let key = extension.queues_behind(message.body, MIN_AHEAD)?;
            self.calls.push((message.bucket, key.into()));
            if message.advance().is_none() {
                return Some(self);
            }
        }
    }

    /// Returns whether one of the calls has no result left to wait for.
    pub(super) fn is_over(&self, state: &State) -> bool {
        self.calls.iter().any(|(bucket, key)| {
            let extension = state.extension(*bucket);
            extension.is_none_or(|extension| !extension.is_busy(key))
        })
    }
}
