//! Stops a flow whose results come faster than its server can log them.
//!
//! The supervisor asks for a receipt for each large result, and starts no further task of a flow
//! while too many bytes have none. Other flows go on, so their calls do not wait for a burst. Small
//! results are bounded by their number, which the server limits.

use super::{Claim, Io};
use crate::connection::ConnectionId;
use crate::task::{Flow, Task};
use chatroom_entity_protocol::limits::{LARGE_REPORT, MAX_UNLOGGED};
use chatroom_entity_protocol::{OriginKind, Report};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Receipts {
    /// The flow and the size of each result that awaits its receipt.
    awaited: BTreeMap<Claim, (Flow, usize)>,
    /// Their total size by flow, unless that is 0.
    bytes: BTreeMap<Flow, usize>,
}

impl Receipts {
    pub(super) fn admit(&self, flow: Flow) -> bool {
        self.bytes.get(&flow) < Some(&MAX_UNLOGGED)
    }

    /// Answers a claim on a task.
    pub(super) fn send(&mut self, io: &mut impl Io, task: &Task, claim: Claim, report: Report<'_>) {
        io.tell_server(claim, report);
        if let Report::Done { effects } = report
            && effects.len() >= LARGE_REPORT
            && !matches!(task.origin, OriginKind::Query | OriginKind::Authorize)
        {
            io.ask_receipt(claim);
            self.awaited.insert(claim, (task.flow, effects.len()));
            *self.bytes.entry(task.flow).or_default() += effects.len();
        }
    }

    pub(super) fn receive(&mut self, claim: Claim) {
        if let Some((flow, size)) = self.awaited.remove(&claim) {
            match self.bytes[&flow] - size {
                0 => self.bytes.remove(&flow),
                left => self.bytes.insert(flow, left),
            };
        }
    }

    /// Stops waiting for the receipts of a closed connection.
    pub(super) fn disconnect(&mut self, connection: ConnectionId) {
        let mut lost: Vec<_> = self.awaited.keys().copied().collect();
        lost.retain(|claim| claim.connection == connection);
        for claim in lost {
            self.receive(claim);
        }
    }
}
