//! Checks pending bytes and the text of events. These checks run only with
//! [`Checks::thorough`](super::Checks::thorough).

use super::rule::Rule;
use super::table::Stage;
use super::{Checked, Phase};
use crate::{Conn, Event, Machine, pieces};
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

/// How many pending bytes of each connection are remembered.
const WINDOW: usize = 64 * 1024;

impl<M: Machine> Checked<M> {
    pub(super) fn check_send(&mut self, conn: Conn) {
        let empty = self.machine.pending(conn, 0).is_empty();
        if let Some(entry) = self.table.get(conn) {
            entry.announced = true;
            entry.idle |= empty && !entry.sent;
        }
    }

    pub(super) fn check_dead(&mut self, conn: Conn) {
        if self.checks.thorough && !self.machine.pending(conn, 0).is_empty() {
            let detail = format!("bytes are pending on {conn}, which is not open");
            self.breach(Rule::PendingOnDead, detail);
        }
    }

    pub(super) fn check_event(&mut self, event: &M::Event) {
        let _ = event.level();
        let text = event.to_string();
        if text.contains('\n') {
            self.breach(Rule::MultilineEvent, format!("{text:?}"));
        }
    }

    pub(super) fn record_sent(&mut self, conn: Conn, count: usize) {
        let empty = self.machine.pending(conn, 0).is_empty();
        if let Some(entry) = self.table.get(conn) {
            entry
                .last_pending
                .drain(..count.min(entry.last_pending.len()));
            entry.sent = true;
            entry.announced &= !empty;
        }
    }

    /// Checks every connection after a drain.
    pub(super) fn check_pending(&mut self) {
        if self.phase == Phase::Halted {
            return;
        }
        for slot in 0..self.table.len() {
            let Some(conn) = self.table.at(slot) else {
                continue;
            };
            let empty = self.check_connection(conn);
            let entry = self.table.entry(slot);
            let idle = core::mem::take(&mut entry.idle);
            entry.sent = false;
            if idle && empty {
                let detail = format!("Send({conn}): no bytes are pending");
                self.breach(Rule::SendWithoutBytes, detail);
            }
            let entry = self.table.entry(slot);
            let silent = !empty && !entry.announced && entry.stage != Stage::Dialling;
            // Report it only once.
            entry.announced = !empty && (entry.announced || silent);
            if silent {
                let detail = format!("bytes became pending on {conn} without a Send");
                self.breach(Rule::BytesWithoutSend, detail);
            }
        }
    }

    /// Compares the pending bytes with those seen before, and the chunks with one another. Returns
    /// whether nothing is pending.
    pub(super) fn check_connection(&mut self, conn: Conn) -> bool {
        let Some(entry) = self.table.get(conn) else {
            return true;
        };
        let last_pending = core::mem::take(&mut entry.last_pending);
        let mut all = Vec::with_capacity(last_pending.len());
        let mut first = 0;
        for chunk in pieces(&self.machine, conn, WINDOW) {
            if all.is_empty() {
                first = chunk.len();
            }
            all.extend_from_slice(chunk);
        }
        if !all.starts_with(&last_pending) {
            let at = last_pending
                .iter()
                .zip(&all)
                .take_while(|(was, is)| was == is);
            let at = at.count();
            let detail = format!("pending byte {at} of {conn} changed");
            self.breach(Rule::PendingChanged, detail);
        }
        let length = all.len();
        let skips = [1, first / 2, first.saturating_sub(1), length / 2];
        let behind = [length.saturating_sub(1), length, length + 1];
        // If the window is full, more bytes may be pending beyond it.
        let behind = behind.iter().filter(|_| length < WINDOW);
        let wrong = skips.iter().chain(behind).find(|&&skip| {
            let rest = all.get(skip..).unwrap_or_default();
            let chunk = self.machine.pending(conn, skip);
            let same = chunk.len().min(rest.len());
            let beyond = chunk.len() > rest.len() && length < WINDOW;
            chunk.is_empty() != rest.is_empty() || beyond || chunk[..same] != rest[..same]
        });
        if let Some(skip) = wrong {
            let detail = format!("the pending bytes of {conn} differ when read from offset {skip}");
            self.breach(Rule::PiecesDisagree, detail);
        }
        if let Some(entry) = self.table.get(conn) {
            entry.last_pending = all;
        }
        length == 0
    }
}
