//! Works off the pending envelopes and replicas after each batch of input, and runs the tick.
//!
//! An *envelope* is a message that waits to be routed to a leader or a client's server. The *tick*
//! is the periodic timer that drives elections, retransmissions and timeouts.

use super::{Agents, Cx, TICK};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::Disk;

/// The maximum number of envelopes and replica runs in one flush, so that network input is not
/// starved.
const MAX_STEPS: usize = 10_000;
/// The limit on unsynced bytes. Above it, replicas neither lead nor accept values until the backlog
/// has fallen to half the limit.
const UNSAVED_MAX: usize = 32 << 20;

impl Agents {
    /// Routes envelopes and runs replicas until no work is left or [`MAX_STEPS`] is reached. Then
    /// starts the snapshots to disk that are due, and sends each peer the messages collected for
    /// it.
    pub(super) fn process_pending(&mut self, cx: &mut Cx<'_>) {
        self.follow_file(cx);
        self.maintain_tunnels(cx);
        self.negotiate_format(cx);
        for _ in 0..MAX_STEPS {
            self.dispatch(cx);
            if !self.gateway.unsent.is_empty() {
                let mut envelopes = Vec::new();
                self.gateway.flush(cx.now(), &mut envelopes);
                self.envelopes
                    .extend(envelopes.into_iter().map(|envelope| (0, envelope)));
            }
            if let Some((hops, envelope)) = self.envelopes.pop_front() {
                self.route(cx, hops, envelope);
            } else if let Some(group) = self.dirty.pop_first() {
                self.run(cx, group);
            } else {
                self.answer_postponed(cx);
                self.maintain_table(cx);
                self.advance_backups(cx);
                self.send_again_to_reachable(cx.now());
                self.review_denials(cx);
                self.start_reads(cx);
                self.dispatch(cx);
                self.serve_entities(cx);
                self.unthrottle(cx);
                self.request_checkpoints(cx.now());
                if !self.is_busy() {
                    break;
                }
            }
        }
        self.dispatch(cx);
        if self.table_needs_ticks() || self.gateway.needs_ticks() {
            self.ticks_at.get_or_insert(cx.now() + TICK);
        }
        self.maintain_storage(cx);
        for peer in 0..self.peers.len() as u32 {
            self.send(cx, peer);
        }
        self.continue_shutdown(cx);
    }

    /// Returns whether [`process_pending`](Self::process_pending) has work left.
    pub(super) fn is_busy(&self) -> bool {
        !(self.envelopes.is_empty()
            && self.dirty.is_empty()
            && self.reachable.is_empty()
            && self.gateway.readers.ready.is_empty()
            && self.gateway.detached_replies.is_empty()
            && self.gateway.unsent.is_empty())
            || self.entities.has_news()
    }

    pub(super) fn tick(&mut self, cx: &mut Cx<'_>) {
        self.ticks_at = None;
        let directory = Arc::clone(&self.directory);
        let max = if self.disk_is_full {
            UNSAVED_MAX / 2
        } else {
            UNSAVED_MAX
        };
        self.disk_is_full = cx.unsaved() > max;
        let disk = Disk {
            time: cx.storing_time(),
            is_full: self.disk_is_full,
            hangs: cx.disk_hangs(),
        };
        for group in core::mem::take(&mut self.ticking) {
            let env = self.env(cx, &directory, group);
            if let Some(replica) = &mut self.replicas[group] {
                replica.tick(env, disk, &mut self.outputs);
                self.dirty.insert(group);
            }
        }
        if self.table_needs_ticks() {
            self.versions.has_news = true;
            self.look_for_done(cx);
        }
        self.tick_requests(cx);
    }
}
