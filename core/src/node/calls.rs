//! Dispatches the driver's calls. Each call goes to the layer that owns the connection, after which
//! the node resumes any work that was waiting.

use super::erased::AnyProtocol;
use super::{AnyNode, LINKS, MASTERS, Phase};
use crate::clients::{Client, FEW_CLIENTS};
use crate::config::MAX_SERVERS;
use crate::event::{CloseReason, NodeEvent};
use crate::features::ClientCall;
use crate::slots::Owner;
use crate::timers::Timer;
use alloc::format;
use chatroom_machine::{
    Abandoned, Action, ApiMisuse, Conn, Dialled, Disconnect, Duration, Halt, Incoming, Instant,
    ListenerId, Refused, Rights, Timeout, VolumeId,
};

/// Returns the layer that owns the connections accepted on a listener.
const fn owner_of(listener: ListenerId) -> Option<Owner> {
    match listener {
        LINKS => Some(Owner::Mesh),
        MASTERS => Some(Owner::Clients),
        ListenerId(_) => None,
    }
}

/// Half of the interval at which a driver measures the free space.
const SPACE_INTERVAL: Duration = Duration::from_millis(500);

/// The methods of [`Machine`](chatroom_machine::Machine), which [`Node`](super::Node) forwards.
impl AnyNode<'_> {
    pub(super) fn handle_start(&mut self, now: Instant) {
        self.set_now(now);
        if self.started || self.phase != Phase::Running {
            return;
        }
        self.started = true;
        if self.refusal().is_some() {
            // The driver should have checked `refusal` and not started this node.
            return self.crash();
        }
        let servers = self.mesh.servers();
        let incarnation = self.mesh.incarnation();
        if let Some(rollback) = &mut self.mesh.rollback {
            rollback.start(servers, incarnation, self.volumes.durable());
            self.store_rollback_state();
        }
        self.mesh.start(&mut self.out);
        self.with(AnyProtocol::start);
        self.finish_call();
    }

    pub(super) fn handle_accepted(
        &mut self,
        now: Instant,
        listener: ListenerId,
        remote: Incoming,
    ) -> Result<Conn, Refused> {
        self.set_now(now);
        let owner = owner_of(listener).ok_or(Refused)?;
        if self.features.hosts && owner == Owner::Clients {
            return self.accept_for_service(remote);
        }
        let out = &mut self.out;
        let conn = match owner {
            _ if self.phase != Phase::Running || !out.gate(owner).has_room() => None,
            Owner::Mesh => self.mesh.handle_accepted(out, remote),
            Owner::Clients => Some(self.clients.handle_accepted(out, remote)),
        };
        match conn {
            Some(_) => out.counters.accepted += 1,
            None => out.counters.refused += 1,
        }
        if self.phase == Phase::Running {
            out.update_gates();
        }
        if self.features.greets
            && let (Owner::Clients, Some(client)) = (owner, conn)
        {
            self.with(|protocol, cx| protocol.connected(cx, client));
            self.finish_call();
        }
        conn.ok_or(Refused)
    }

    pub(super) fn handle_accept_failed(&mut self, now: Instant, listener: ListenerId) {
        self.set_now(now);
        let Some(owner) = owner_of(listener) else {
            return;
        };
        if self.phase != Phase::Running {
            return;
        }
        let out = &mut self.out;
        out.counters.accept_failed += 1;
        let now = out.now;
        if out.gate(owner).record_accept_failure(now) {
            out.emit(NodeEvent::AcceptFailed { listener });
        }
        out.update_gates();
    }

    pub(super) fn handle_dialled(
        &mut self,
        now: Instant,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        self.set_now(now);
        match self.owner(conn)? {
            Owner::Mesh => self.mesh.handle_dialled(&mut self.out, conn, outcome),
            Owner::Clients => Err(ApiMisuse::WrongState),
        }
    }

    pub(super) fn handle_bytes(
        &mut self,
        now: Instant,
        conn: Conn,
        bytes: &[u8],
    ) -> Result<(), ApiMisuse> {
        self.set_now(now);
        let owner = self.owner(conn)?;
        let failed = self.fail_if_stalled();
        match owner {
            Owner::Mesh if failed => {}
            Owner::Mesh => {
                if self.mesh.handle_bytes(&mut self.out, conn, bytes)? {
                    self.read_link(conn, bytes);
                    self.dispatch();
                    self.mesh.end_grace_period(conn);
                }
            }
            Owner::Clients if self.features.hosts => {
                self.call_service(ClientCall::Bytes(conn, bytes))?
            }
            Owner::Clients => match self.clients.get_mut(conn) {
                Some(client) if client.finished => return Err(ApiMisuse::WrongState),
                Some(client) if client.is_dismissed() => {}
                Some(client) if !client.unprocessed.is_empty() => {
                    self.clients.defer(&mut self.out, conn, bytes);
                }
                Some(_) | None => {
                    self.clients.record_activity(&mut self.out, conn);
                    if self.phase == Phase::Running {
                        self.read_client(conn, bytes);
                    }
                }
            },
        }
        self.out.counters.bytes_in += bytes.len() as u64;
        self.finish_call();
        Ok(())
    }

    pub(super) fn handle_sent(
        &mut self,
        now: Instant,
        conn: Conn,
        count: usize,
    ) -> Result<(), ApiMisuse> {
        self.set_now(now);
        match self.owner(conn)? {
            Owner::Mesh if self.fail_if_stalled() => {}
            Owner::Mesh => {
                self.mesh.handle_sent(&mut self.out, conn, count)?;
                // The link has room again, so hosted services may send more.
                self.needs_flush |= self.features.hosts;
                self.needs_flush |=
                    self.features.flushes && core::mem::take(&mut self.out.flush_when_sent);
            }
            Owner::Clients if self.features.hosts => {
                self.call_service(ClientCall::Sent(conn, count))?
            }
            Owner::Clients => {
                let was_behind = self.features.flushes && self.clients.is_behind(conn);
                self.clients.handle_sent(&mut self.out, conn, count)?;
                // The protocol may have held back answers.
                self.needs_flush |= was_behind && !self.clients.is_behind(conn);
            }
        }
        self.out.counters.bytes_out += count as u64;
        // While a client's reply queue is still over half its limit, this write cannot have
        // unblocked anything.
        if !self.clients.is_behind(conn) {
            self.finish_call();
        }
        Ok(())
    }

    pub(super) fn handle_disconnected(
        &mut self,
        now: Instant,
        conn: Conn,
        disconnect: Disconnect,
    ) -> Result<(), ApiMisuse> {
        self.set_now(now);
        match self.owner(conn)? {
            Owner::Mesh => {
                let fails = self.features.fail_stop && self.mesh.may_be_suspected(&self.out);
                self.mesh
                    .handle_disconnected(&mut self.out, conn, disconnect)?;
                if fails && self.phase == Phase::Running {
                    self.fail();
                }
            }
            Owner::Clients if self.features.hosts => {
                self.call_service(ClientCall::Disconnected(conn, disconnect))?;
            }
            Owner::Clients => self.handle_client_disconnected(conn, disconnect)?,
        }
        self.finish_call();
        Ok(())
    }

    pub(super) fn handle_recovered(
        &mut self,
        now: Instant,
        volume: VolumeId,
        number: u64,
        record: &[u8],
    ) {
        self.set_now(now);
        let is_rollback_volume = volume == self.rollback_volume();
        match &mut self.mesh.rollback {
            Some(rollback) if is_rollback_volume => {
                rollback.recover(record);
                let before = rollback.servers;
                let servers = self.mesh.servers();
                if !self.features.grows && before != 0 && before != servers {
                    self.refusal.refuse(format!(
                        "the files are from a grid of {before} servers, and this grid has \
                         {servers}: start the server with the N that it had before"
                    ));
                }
            }
            Some(_) | None => self.protocol.recovered(volume, number, record),
        }
    }

    pub(super) fn handle_recovery_done(&mut self, now: Instant, volume: VolumeId, next: u64) {
        self.set_now(now);
        self.volumes.continue_at(volume, next);
    }

    pub(super) fn refusal(&self) -> Option<&str> {
        self.protocol.refusal().or(self.refusal.reason())
    }

    pub(super) fn handle_stored(
        &mut self,
        now: Instant,
        volume: VolumeId,
        count: usize,
    ) -> Result<(), ApiMisuse> {
        self.set_now(now);
        self.fail_if_stalled();
        let recovered = self.volumes.clear_stall();
        let next = self.volumes.stored(self.out.now, volume, count)?;
        if recovered && self.features.fail_stop && !self.features.hosts {
            // Each stall costs such a server all its links.
            self.volumes.expect_slow_writes();
        }
        if self.phase == Phase::Halted {
            return Ok(());
        }
        let is_rollback_volume = volume == self.rollback_volume();
        if let Some(rollback) = &mut self.mesh.rollback {
            if is_rollback_volume {
                rollback.stored();
            }
            if rollback.advance(self.out.now, self.volumes.durable()) {
                self.mesh.send_disk_version(&mut self.out);
            }
        }
        if !is_rollback_volume {
            self.with(|protocol, cx| protocol.stored(cx, volume, next));
        }
        if recovered && self.features.fail_stop && !self.features.hosts {
            self.revive();
        }
        if self.out.timers.fired(Timer::Space, self.out.now) {
            self.review_space();
        }
        self.finish_call();
        Ok(())
    }

    /// This call must cause no output, so a timer lets the protocol act on it.
    pub(super) fn handle_free_space(&mut self, now: Instant, bytes: u64) {
        self.volumes.set_free_space(bytes);
        if self.features.flushes && self.watches_space && self.phase != Phase::Halted {
            self.out.timers.set(Timer::Space, Some(now));
        }
    }

    /// Lets the protocol see the free space. The driver measures that only while it has calls to
    /// make, so this recurs even on an idle server without peers.
    fn review_space(&mut self) {
        self.needs_flush = true;
        let next = self.out.now + SPACE_INTERVAL;
        self.out.timers.set(Timer::Space, Some(next));
    }

    pub(super) fn take_abandoned(&mut self) -> Abandoned {
        self.volumes.take_abandoned()
    }

    pub(super) fn unsaved(&self, volume: VolumeId, skip: usize) -> Option<&[u8]> {
        self.volumes.unsaved(volume, skip)
    }

    pub(super) fn handle_rights(
        &mut self,
        now: Instant,
        conn: Conn,
        rights: Rights,
    ) -> Result<(), Refused> {
        self.set_now(now);
        if self.features.hosts {
            let call = ClientCall::Rights(conn, rights);
            return self.call_service(call).map_err(|_| Refused);
        }
        self.clients.get_mut(conn).ok_or(Refused)?.rights = Some(rights);
        Ok(())
    }

    /// There is one remote for each server of the grid, including this one.
    pub(super) fn handle_remotes(&mut self, now: Instant, count: u32) -> Result<(), Refused> {
        self.set_now(now);
        let possible = self.id < count && count <= MAX_SERVERS;
        if !self.features.resizes || !possible || self.phase != Phase::Running {
            return Err(Refused);
        }
        self.mesh.resize(&mut self.out, count);
        self.finish_call();
        Ok(())
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.set_now(now);
        if self.phase == Phase::Halted {
            return;
        }
        self.fail_if_stalled();
        let now = self.out.now;
        if self.out.timers.next().is_none_or(|(at, _)| at > now) {
            return self.finish_call();
        }
        if self.out.timers.fired(Timer::Stall, now) {
            self.mesh.stalls_checked = now;
        }
        if self.out.timers.fired(Timer::Disk, now) {
            self.check_disk();
        }
        self.mesh.handle_timeout(&mut self.out);
        self.dispatch();
        // A promoted duplicate link may itself be overdue, and be replaced by the next one at once.
        while self.phase != Phase::Halted && self.out.timers.fired(Timer::DuplicateLink, now) {
            self.mesh.resolve_duplicates(&mut self.out);
            self.dispatch();
        }
        let out = &mut self.out;
        if out.timers.fired(Timer::Evict, now) {
            for owner in [Owner::Mesh, Owner::Clients] {
                for conn in out.gate(owner).evict(now) {
                    match owner {
                        Owner::Mesh => self.mesh.end(out, conn, CloseReason::Crowded, false),
                        Owner::Clients => self.clients.end(out, conn, CloseReason::Crowded, false),
                    }
                }
            }
        }
        if out.timers.fired(Timer::ConnectionSlot, now) {
            self.clients
                .handle_slot_timeout(out, &|conn| self.protocol.owes(conn));
        }
        if out.timers.fired(Timer::FanOut, now) {
            self.clients.continue_fan_out(out);
        }
        if out.timers.fired(Timer::ClientMemory, now) {
            self.clients.handle_memory_timeout(out);
            // The protocol may have held back replies.
            self.needs_flush = true;
        }
        if self.out.timers.fired(Timer::Space, now) {
            self.review_space();
        }
        // A link that was read above may have caused a timeout that is due already.
        let due = self.protocol.next_timeout().is_some_and(|at| at <= now);
        if due && self.phase != Phase::Halted {
            self.with(AnyProtocol::timeout);
        }
        if self.out.timers.fired(Timer::Shutdown, now) {
            match self.phase {
                Phase::Running if self.protocol.prolongs_hand_over() => {
                    self.out
                        .timers
                        .set(Timer::Shutdown, Some(now + crate::HAND_OVER));
                }
                Phase::Running => self.begin_shutdown(),
                Phase::Ending | Phase::Halted => self.halt(Halt::Unfinished),
            }
        }
        if self.out.timers.fired(Timer::ResumeAccept, now) {
            self.out.recheck_gates();
        }
        self.finish_call();
    }

    pub(super) fn handle_shutdown(&mut self, now: Instant) {
        self.set_now(now);
        if self.phase != Phase::Running || self.out.timers.is_set(Timer::Shutdown) {
            return;
        }
        if self.features.hosts {
            // The node halts once its last service has shut down.
            let _ = self.call_service(ClientCall::Shutdown);
        } else if self.protocol.hand_over() {
            self.needs_flush = true;
            let until = self.out.now + crate::HAND_OVER;
            self.out.timers.set(Timer::Shutdown, Some(until));
        } else {
            self.begin_shutdown();
        }
        self.finish_call();
    }

    pub(super) fn poll(&mut self) -> Option<Action<NodeEvent<()>>> {
        let action = self.out.actions.pop_front();
        if let Some(Action::Close(conn)) = action {
            self.out.slots.free(conn);
        }
        action
    }

    pub(super) fn pending(&self, conn: Conn, skip: usize) -> &[u8] {
        match self.owner(conn) {
            Ok(Owner::Mesh) => self.mesh.pending(conn, skip),
            Ok(Owner::Clients) if self.features.hosts => self.protocol.pending(conn, skip),
            Ok(Owner::Clients) => {
                let shared = |from, to| self.protocol.shared(from, to);
                self.clients.pending(conn, skip, shared)
            }
            Err(_) => &[],
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Timeout> {
        let (next, suspects_at) = self.out.timers.next_and_suspicion();
        let by_service = self.protocol.suspects_at();
        let suspects_at = suspects_at.into_iter().chain(by_service).min();
        if !self.out.actions.is_empty() {
            return Some(Timeout {
                at: self.out.now,
                reason: "undrained",
                suspects_at,
            });
        }
        next.map(|(at, timer)| Timeout {
            at,
            reason: timer.name(),
            suspects_at,
        })
    }

    /// Only clients that may broadcast in batches have room, because each read of theirs wakes
    /// every peer. Their input may end up queued for peers, or buffered.
    pub(super) fn input_room(&self, conn: Conn) -> usize {
        if !self.features.batches || !self.clients.has_slot(conn) || self.clients.has_watchers() {
            return 0;
        }
        let for_peers = self.mesh.room(self.limits.high_water);
        for_peers.min(self.clients.budget.room())
    }

    pub(super) fn suspects(&self, report: &mut dyn FnMut(Conn)) -> bool {
        // A hosted service does not tell which of its clients it may close.
        if self.out.slots.len() <= FEW_CLIENTS || self.protocol.suspects_at().is_some() {
            return false;
        }
        let mut conns = self.clients.slot_contenders();
        conns.extend(
            self.out.gates()[usize::from(MASTERS.0)]
                .next_evicted()
                .map(|(_, conn)| conn),
        );
        conns.extend(self.mesh.links().map(|link| link.conn));
        conns.sort_unstable();
        conns.dedup();
        conns.into_iter().for_each(report);
        true
    }

    fn call_service(&mut self, call: ClientCall<'_>) -> Result<(), ApiMisuse> {
        self.with(|protocol, cx| protocol.client(cx, call))
    }

    fn accept_for_service(&mut self, remote: Incoming) -> Result<Conn, Refused> {
        if self.phase != Phase::Running {
            return Err(Refused);
        }
        let conn = self.out.slots.take(Owner::Clients);
        self.out.counters.accepted += 1;
        let accepted = self.call_service(ClientCall::Accepted(conn, remote));
        self.finish_call();
        accepted.map(|()| conn).map_err(|_| Refused)
    }

    fn handle_client_disconnected(
        &mut self,
        conn: Conn,
        disconnect: Disconnect,
    ) -> Result<(), ApiMisuse> {
        let is_finished = self
            .clients
            .get_mut(conn)
            .is_some_and(|client| client.finished);
        if is_finished && disconnect == Disconnect::Finished {
            return Err(ApiMisuse::WrongState);
        }
        let gone = disconnect == Disconnect::Broken;
        let unprocessed = self.clients.finish(&mut self.out, conn, gone);
        if !unprocessed.is_empty() && self.phase == Phase::Running {
            self.read_client(conn, &unprocessed);
            if self.phase == Phase::Halted {
                return Ok(());
            }
        }
        let awaits_reply = self.protocol.owes(conn);
        self.needs_flush |= awaits_reply && !gone && self.protocol.client_finished(conn);
        let out = &mut self.out;
        let clients = &mut self.clients;
        let waits = |client: &&mut Client| {
            awaits_reply || client.queue_cost() > 0 || !client.unprocessed.is_empty()
        };
        match clients.get_mut(conn).filter(waits) {
            _ if gone => clients.end(out, conn, CloseReason::Broken, true),
            Some(client) => {
                client.awaits_reply = awaits_reply;
                if awaits_reply {
                    // The pause puts it on the wait list, which notices when nothing is owed.
                    clients.pause(out, conn);
                }
            }
            None => clients.end(out, conn, CloseReason::Finished, false),
        }
        Ok(())
    }
}
