//! Stops a flow whose results come faster than its server can log them.
//!
//! The supervisor asks for a receipt for each large result, and starts no further task of a flow
//! while too many bytes have none. Other flows go on, so their calls do not wait for a burst. Small
//! results are bounded by their number, which the server limits.
//!
//! Handlers that wait may all have begun before the first result. Their results are *held* here,
//! since other calls would wait behind them at the server. The concurrency bounds their number.

use super::{Claim, Io};
use crate::connection::ConnectionId;
use crate::task::{Flow, Task};
use chatroom_entity_protocol::limits::{LARGE_REPORT, MAX_UNLOGGED};
use chatroom_entity_protocol::{OriginKind, Report};
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, Default)]
pub(super) struct Receipts {
    /// The flow and the size of each result that awaits its receipt.
    awaited: BTreeMap<Claim, (Flow, usize)>,
    /// Their total size by flow, unless that is 0.
    bytes: BTreeMap<Flow, usize>,
    /// The results that wait for their flow to be admitted again. No queue is empty.
    held: BTreeMap<Flow, VecDeque<(Claim, String)>>,
}

impl Receipts {
    pub(super) fn admit(&self, flow: Flow) -> bool {
        self.bytes.get(&flow) < Some(&MAX_UNLOGGED)
    }

    pub(super) fn holds_results(&self) -> bool {
        !self.held.is_empty()
    }

    /// Answers a claim on a task.
    pub(super) fn send(&mut self, io: &mut impl Io, task: &Task, claim: Claim, report: Report<'_>) {
        if let Report::Done { effects } = report
            && effects.len() >= LARGE_REPORT
            && !matches!(task.origin, OriginKind::Query | OriginKind::Authorize)
        {
            let held = self.held.entry(task.flow).or_default();
            held.push_back((claim, effects.to_owned()));
            self.release(io, task.flow);
        } else {
            io.tell_server(claim, report);
        }
    }

    /// Sends a flow's held results, as far as it is admitted.
    fn release(&mut self, io: &mut impl Io, flow: Flow) {
        while self.admit(flow)
            && let Some((claim, effects)) = self.held.get_mut(&flow).and_then(VecDeque::pop_front)
        {
            io.tell_server(claim, Report::Done { effects: &effects });
            io.ask_receipt(claim);
            self.awaited.insert(claim, (flow, effects.len()));
            *self.bytes.entry(flow).or_default() += effects.len();
        }
        self.held.retain(|_, results| !results.is_empty());
    }

    pub(super) fn receive(&mut self, io: &mut impl Io, claim: Claim) {
        if let Some((flow, size)) = self.awaited.remove(&claim) {
            match self.bytes[&flow] - size {
                0 => self.bytes.remove(&flow),
                left => self.bytes.insert(flow, left),
            };
            self.release(io, flow);
        }
    }

    /// Drops the results for a closed connection, and stops waiting for its receipts.
    pub(super) fn disconnect(&mut self, io: &mut impl Io, connection: ConnectionId) {
        self.held.retain(|_, results| {
            results.retain(|(claim, _)| claim.connection != connection);
            !results.is_empty()
        });
        let mut lost: Vec<_> = self.awaited.keys().copied().collect();
        lost.retain(|claim| claim.connection == connection);
        for claim in lost {
            self.receive(io, claim);
        }
    }
}
