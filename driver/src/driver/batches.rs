//! Serves the sockets that one wait found ready as a batch.
//!
//! Requests of many clients cause output for the same few peers or subscribers. The first write to
//! a connection in a batch happens at once, which keeps the latency low, and so does the first
//! after each read from that connection. Those that later events cause are combined at the batch's
//! end.
//!
//! A *round* is one pass of the driver over the actions that the machine has queued.

use super::{Driver, Observer, READ_SIZE};
use crate::System;
use chatroom_machine::{Conn, Duration, Instant, Machine};

/// With fewer ready sockets than this, there is too little to combine.
const MIN_BATCH: usize = 4;
/// How long clients may keep the driver from handling timeouts, and so from sending heartbeats.
pub(super) const MAX_BUSY: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct Batch {
    since: Instant,
    /// The number of the batch's first round of actions.
    first_round: u64,
    /// Bytes read in this batch. Beyond one full read the batch ends, so that deferred output does
    /// not make the machine think that its receivers lag.
    pub(super) input: usize,
    /// The connections whose output waits for the end of the batch.
    deferred: Vec<Conn>,
}

impl<M: Machine, O: Observer<M>, S: System> Driver<M, O, S> {
    /// Announces that one of `ready` sockets, which a single wait has reported, is served next.
    /// The driver then combines repeated writes to a connection, and handles timeouts in between if
    /// the sockets take long. A runtime that calls this must call [`expire`](Driver::expire) before
    /// it waits again.
    pub fn continue_batch(&mut self, ready: usize) {
        if ready < MIN_BATCH {
            return;
        }
        match &self.batch {
            Some(batch) if batch.input < READ_SIZE && self.now < batch.since + MAX_BUSY => {
                return;
            }
            Some(_) => self.expire(),
            None => {}
        }
        self.read_clock();
        self.batch = Some(Batch {
            since: self.now,
            first_round: self.round,
            input: 0,
            deferred: Vec::new(),
        });
    }

    /// Writes a connection's output, unless an earlier event of the batch has written to it. Writes
    /// within one round of actions are not deferred: the last may precede a `Close`, as a TLS alert
    /// does.
    pub(super) fn send_or_defer(&mut self, conn: Conn) {
        let written_in = self
            .connection(conn)
            .map_or(0, |connection| connection.written_in);
        match &mut self.batch {
            Some(batch) if (batch.first_round..self.round).contains(&written_in) => {
                batch.deferred.push(conn)
            }
            Some(_) | None => self.send(conn),
        }
    }

    /// Writes the output that was deferred.
    pub(super) fn end_batch(&mut self) {
        let Some(batch) = self.batch.take() else {
            return;
        };
        for conn in batch.deferred {
            if self.outcome.is_none() {
                self.send(conn);
                self.drain();
            }
        }
    }
}
