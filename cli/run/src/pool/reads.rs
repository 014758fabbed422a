//! Relays what running handlers read of their entities.
//!
//! A server answers only while it waits for the task, so a read goes with a [`Claim`]. Between two
//! claims other calls may commit, and change a map but not the task's fields. So the first data tie
//! a run to their claim: it reads nothing under another, and its result counts for no other.

use super::claims::Claims;
use super::worker::Worker;
use super::{Claim, Io, RECLAIM_TIMEOUT};
use crate::connection::ConnectionId;
use crate::workers::WorkerId;
use chatroom_entity_protocol::read::Data;
use chatroom_entity_protocol::{Code, Outcome, TaskId, ToWorker};
use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

/// How long a read waits for a claim. Its handler then ends before its worker would be replaced.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(RECLAIM_TIMEOUT.as_secs() / 2);

#[derive(Debug)]
struct Read {
    worker: WorkerId,
    /// The worker's number for the task.
    number: TaskId,
    text: String,
    since: Duration,
}

impl Read {
    fn answer(&self, io: &mut impl Io, result: &str) {
        let task = self.number;
        io.tell_worker(self.worker, ToWorker::Data(Data { task, result }));
    }
}

/// The open reads. A run has at most one.
#[derive(Debug, Default)]
pub(super) struct Reads {
    unsent: Vec<Read>,
    sent: BTreeMap<Claim, Read>,
}

impl Reads {
    pub(super) fn add(&mut self, worker: WorkerId, number: TaskId, text: &str, now: Duration) {
        self.unsent.push(Read {
            worker,
            number,
            text: text.to_owned(),
            since: now,
        });
    }

    /// Sends the reads that have a claim, and fails those that will get none.
    pub(super) fn flush(
        &mut self,
        io: &mut impl Io,
        workers: &mut BTreeMap<WorkerId, Worker>,
        claims: &Claims,
        now: Duration,
    ) {
        for read in mem::take(&mut self.unsent) {
            let worker = workers.get_mut(&read.worker);
            let Some(task) = worker.and_then(|worker| worker.task(read.number)) else {
                continue;
            };
            let open = claims.on(task);
            match task.reader.or(open.last().copied()) {
                // The read of an earlier run, whose worker has failed, is still on its way.
                Some(claim) if self.sent.contains_key(&claim) => self.unsent.push(read),
                Some(claim) if open.contains(&claim) => {
                    io.ask_server(claim, &read.text);
                    self.sent.insert(claim, read);
                }
                None if now < read.since + CLAIM_TIMEOUT => self.unsent.push(read),
                _ => {
                    let why = "the server no longer waits for this run of the call";
                    read.answer(io, &Outcome::Error(Code::Unavailable, why).encode());
                }
            }
        }
    }

    pub(super) fn handle_data(
        &mut self,
        io: &mut impl Io,
        workers: &mut BTreeMap<WorkerId, Worker>,
        claim: Claim,
        result: &str,
    ) {
        let Some(read) = self.sent.remove(&claim) else {
            return;
        };
        let worker = workers.get_mut(&read.worker);
        if let Some(task) = worker.and_then(|worker| worker.task(read.number)) {
            task.reader = Some(claim);
            read.answer(io, result);
        }
    }

    /// Takes back the reads of a closed connection.
    pub(super) fn disconnect(&mut self, connection: ConnectionId, now: Duration) {
        for (claim, read) in mem::take(&mut self.sent) {
            if claim.connection == connection {
                self.unsent.push(Read { since: now, ..read });
            } else {
                self.sent.insert(claim, read);
            }
        }
    }
}
