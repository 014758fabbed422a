//! The phases of a node: the work at the end of each call, failing and reviving, shutting down and
//! crashing.

use super::erased::{AnyProtocol, Layers};
use super::{AnyNode, Phase};
use crate::config::SHUTDOWN;
use crate::event::{CloseReason, NodeEvent};
use crate::slots::{Owner, Slots};
use crate::timers::Timer;
use chatroom_machine::{Action, ApiMisuse, Conn, Halt, Instant, VolumeId};

impl<'p> AnyNode<'p> {
    /// Advances the clock to the time of a call. Calls are at most a heartbeat apart, unless this
    /// process was suspended.
    pub(super) fn set_now(&mut self, now: Instant) {
        if now <= self.out.now {
            return;
        }
        let gap = now.since(self.out.now);
        self.out.now = now;
        if self.started && self.mesh.was_suspended(gap) {
            self.mesh.grant_grace_period(now);
        }
    }

    /// Returns the id of the volume for rollback detection, which follows the protocol's volumes.
    pub(super) const fn rollback_volume(&self) -> VolumeId {
        VolumeId(self.features.volumes)
    }

    pub(super) fn store_rollback_state(&mut self) {
        if let Some(rollback) = &self.mesh.rollback {
            let record = rollback.record().into_bytes();
            let volume = self.rollback_volume();
            self.volumes.store(&mut self.out, volume, record);
        }
    }

    /// Enforces fail-stop behaviour, if the protocol requires it: after a stall long enough for
    /// peers to suspect this server, closes all links and returns true. Must be called before
    /// handling any input that arrived during the stall.
    pub(super) fn fail_if_stalled(&mut self) -> bool {
        let fails = self.features.fail_stop
            && self.phase == Phase::Running
            && self.mesh.may_be_suspected(&self.out);
        if fails {
            self.fail();
        }
        fails
    }

    pub(super) fn fail(&mut self) {
        self.with(AnyProtocol::failed);
        if self.phase == Phase::Halted {
            return;
        }
        self.mesh.isolate(&mut self.out);
        self.dispatch();
        self.out.outbox.drop_own();
        if self.features.hosts || !self.volumes.is_stalled() {
            self.revive();
        }
    }

    pub(super) fn revive(&mut self) {
        if self.phase == Phase::Running {
            self.with(AnyProtocol::revived);
            self.mesh.rejoin(&mut self.out);
        }
    }

    /// Checks whether the disk has stored nothing for too long.
    pub(super) fn check_disk(&mut self) {
        if self.volumes.detect_stall(&mut self.out) {
            self.needs_flush = true;
            // A host does not fail here, because each of its services detects the stall itself.
            if self.features.fail_stop && !self.features.hosts && self.phase == Phase::Running {
                self.fail();
            }
        }
    }

    pub(super) fn owner(&self, conn: Conn) -> Result<Owner, ApiMisuse> {
        self.out.slots.owner(conn)
    }

    /// Calls the protocol.
    pub(super) fn with<R>(
        &mut self,
        call: impl FnOnce(&mut (dyn AnyProtocol + 'p), Layers<'_>) -> R,
    ) -> R {
        let (protocol, layers) = self.split();
        let result = call(protocol, layers);
        self.after_protocol();
        result
    }

    /// Borrows the protocol and the node's layers separately. Call [`Self::after_protocol`] after
    /// passing the layers to the protocol.
    pub(super) fn split(&mut self) -> (&mut (dyn AnyProtocol + 'p), Layers<'_>) {
        let layers = Layers {
            limits: &self.limits,
            out: &mut self.out,
            mesh: &mut self.mesh,
            clients: &mut self.clients,
            volumes: &mut self.volumes,
        };
        (&mut self.protocol, layers)
    }

    pub(super) fn after_protocol(&mut self) {
        self.needs_flush = true;
        if self.out.crashed {
            self.crash();
        }
    }

    /// Halts immediately, like a killed process.
    pub(super) fn crash(&mut self) {
        // Events from before the crash are still emitted, but nothing more is sent.
        let out = &mut self.out;
        out.actions
            .retain(|action| matches!(action, Action::Event(_)));
        out.timers.clear();
        out.slots = Slots::default();
        out.push(Action::Halt(Halt::Crash));
        out.crashed = false;
        self.phase = Phase::Halted;
    }

    /// Ends a call of the driver: resumes what was waiting, and sets the protocol's timer.
    pub(super) fn finish_call(&mut self) {
        if !self.is_settled() {
            self.settle();
        } else if core::mem::take(&mut self.needs_flush) {
            self.set_protocol_timer();
        }
    }

    fn settle(&mut self) {
        self.advance();
        while let Some(conn) = self.clients.closed.pop() {
            self.protocol.client_closed(conn);
        }
        if self.phase != Phase::Halted {
            self.set_protocol_timer();
        }
    }

    fn set_protocol_timer(&mut self) {
        let timeout = self.protocol.next_timeout();
        self.out.timers.set(Timer::Protocol, timeout);
    }

    /// Returns whether the current call left no follow-up work, such as flushing or resuming
    /// clients. That is the usual case after a heartbeat and after a send, and after a message to a
    /// protocol that neither flushes nor stores.
    fn is_settled(&self) -> bool {
        !(self.needs_flush && (self.features.flushes || self.features.volumes > 0))
            && self.phase == Phase::Running
            && !self.clients.has_waiting()
            && !self.clients.budget.needs_enforcing()
            && !self.mesh.has_reports()
            && !self.out.has_changes()
            && self.out.outbox.is_empty()
    }

    /// Reports all events to the protocol, releases the output that no longer waits for the disk,
    /// and lets the protocol flush.
    fn flush(&mut self) {
        loop {
            self.dispatch();
            while self.phase != Phase::Halted
                && let Some((volume, next)) = self.volumes.next_ephemeral()
            {
                self.with(|protocol, cx| protocol.stored(cx, volume, next));
                self.dispatch();
            }
            if !self.out.outbox.is_empty() && self.release_next() {
                continue;
            }
            if self.clients.budget.needs_enforcing() && self.phase != Phase::Halted {
                let owes = |conn| self.protocol.owes(conn);
                self.needs_flush |= self.clients.enforce_budget(&mut self.out, &owes);
            }
            let needs_flush = core::mem::take(&mut self.needs_flush);
            if !(self.features.flushes && needs_flush) || self.phase == Phase::Halted {
                return;
            }
            self.with(AnyProtocol::flush);
            self.needs_flush = false;
        }
    }

    /// Resumes clients that no longer have to wait. During a shutdown, halts once all output is
    /// sent and all records but background ones are durable.
    fn advance(&mut self) {
        self.flush();
        if self.phase == Phase::Halted {
            return;
        }
        if core::mem::take(&mut self.out.shutdown) && self.phase == Phase::Running {
            self.begin_shutdown();
        }
        if self.phase == Phase::Ending {
            let stored = self.volumes.cost() == 0;
            if stored && !self.mesh.has_queued() && self.clients.queued_bytes() == 0 {
                // This may queue more output, which is sent before the node halts.
                self.with(AnyProtocol::ending);
                if !self.out.outbox.is_empty() {
                    self.flush();
                    if !self.out.outbox.is_empty() || self.mesh.has_queued() {
                        return;
                    }
                }
                if self.clients.queued_bytes() == 0 && self.phase == Phase::Ending {
                    self.halt(if self.mesh.is_unfinished() {
                        Halt::Unfinished
                    } else {
                        Halt::Done
                    });
                }
            }
            return;
        }
        while self.clients.has_waiting() {
            self.clients.needs_another_pass = false;
            self.resume_clients();
            self.flush();
            // Repeat if a client was unthrottled or a turn to upload has ended, since there may be
            // no later event to resume the clients that wait for that.
            if !self.clients.needs_another_pass || self.phase != Phase::Running {
                break;
            }
        }
        // Input that a client had sent earlier may have contained a `crash`.
        if self.phase == Phase::Running {
            self.out.update_gates();
        }
    }

    /// Starts a graceful shutdown: no new connections are accepted, and queued output is flushed.
    pub(super) fn begin_shutdown(&mut self) {
        self.phase = Phase::Ending;
        let out = &mut self.out;
        out.emit(NodeEvent::Ending);
        for owner in [Owner::Mesh, Owner::Clients] {
            out.gate(owner).close();
        }
        out.update_gates();
        self.mesh.retire(out);
        self.clients.retire(out);
        out.timers.set(Timer::Shutdown, Some(out.now + SHUTDOWN));
    }

    /// Handles a rollback of this server's disk that `peer` has revealed: closes all connections,
    /// persists the evidence, and then halts.
    #[cold]
    pub(super) fn halt_after_rollback(&mut self, peer: u32) {
        if let Some(rollback) = &mut self.mesh.rollback {
            rollback.detected_by = Some(peer);
        }
        self.store_rollback_state();
        if self.phase == Phase::Running {
            self.begin_shutdown();
        }
        self.mesh.leave(&mut self.out, CloseReason::Ending);
        self.close_clients();
    }

    fn close_clients(&mut self) {
        for slot in 0..self.clients.table_len() {
            if let Some(client) = self.clients.at(slot) {
                let conn = client.conn;
                self.clients
                    .end(&mut self.out, conn, CloseReason::Ending, false);
            }
        }
    }

    /// Ends a shutdown by closing all connections.
    pub(super) fn halt(&mut self, how: Halt) {
        if let Some(reason) = self
            .mesh
            .rollback
            .as_ref()
            .and_then(|rollback| rollback.refusal())
        {
            self.refusal.refuse(reason);
            return self.crash();
        }
        self.with(AnyProtocol::ending);
        if self.phase != Phase::Halted {
            self.mesh.leave(&mut self.out, CloseReason::Ending);
            self.dispatch();
        }
        // The protocol may have crashed.
        if self.phase == Phase::Halted {
            return;
        }
        self.close_clients();
        self.out.timers.clear();
        self.out.push(Action::Halt(how));
        self.phase = Phase::Halted;
    }
}
