//! The pauses of the queries that a worker has answered with `again`.
//!
//! The server holds the reply back for the pause, and the client then repeats the call. So every
//! client backs off, and a query runs again only if somebody still waits for it.

use super::{MAX_LIFE, MAX_OPEN};
use crate::entity_host::calls::Unlogged;
use crate::keys::{hash, mix};
use alloc::collections::BTreeMap;
use chatroom_entity_protocol::CallId;
use chatroom_entity_protocol::limits::{MAX_BACKOFF, MIN_BACKOFF};
use chatroom_machine::Duration;

/// The failures of up to [`MAX_OPEN`] calls, by a hash of what their attempts share. Further calls
/// get the longest pause.
#[derive(Debug, Default)]
pub(super) struct Backoff(BTreeMap<u64, Failures>);

#[derive(Debug, Default)]
struct Failures {
    count: u32,
    /// The sweeps since the last failure.
    sweeps: u32,
}

impl Backoff {
    /// Counts a failed attempt, and returns the pause before the next one.
    pub(super) fn next_pause(&mut self, call: &Unlogged) -> Duration {
        let mut pause = MAX_BACKOFF;
        if self.0.len() < MAX_OPEN {
            let failures = self.0.entry(identity(call)).or_default();
            pause = pause.min(MIN_BACKOFF * (1 << failures.count));
            failures.count += u32::from(pause < MAX_BACKOFF);
            failures.sweeps = 0;
        }
        Duration::from_micros(pause.as_micros() as u64)
    }

    pub(super) fn sweep(&mut self) {
        self.0.retain(|_, failures| {
            failures.sweeps += 1;
            failures.sweeps < MAX_LIFE
        });
    }
}

fn identity(call: &Unlogged) -> u64 {
    let (key, call) = call.parse();
    let id = match call.id {
        CallId::Numbered { client, number } => mix(hash(client.as_bytes()), number.get()),
        CallId::Idempotent(id) => hash(id.as_bytes()),
    };
    mix(hash(key.as_bytes()), id)
}
