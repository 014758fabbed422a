//! The calls of the driver.

use super::{Broken, Fault, Role};
use chatroom_chat::{ACCEPT_RETRY, CloseReason, LINKS, NodeEvent, SHUTDOWN};
use chatroom_machine::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Incoming, Instant, ListenerId, Machine, Refused,
    Timeout,
};

impl Machine for Broken {
    type Event = NodeEvent;

    fn handle_start(&mut self, now: Instant) {
        self.set_now(now);
        self.started = true;
        self.next_heartbeat = Some(self.now + self.config.times.heartbeat);
        (0..self.config.id).for_each(|peer| self.dial(peer));
    }

    fn handle_accepted(
        &mut self,
        now: Instant,
        listener: ListenerId,
        _: Incoming,
    ) -> Result<Conn, Refused> {
        self.set_now(now);
        if self.ending.is_some() || (self.links_closed && listener == LINKS) {
            return Err(Refused);
        }
        if listener == LINKS {
            let conn = self.insert(Role::Inbound);
            self.deadlines
                .push((self.now + self.config.times.greeting, conn));
            self.settle();
            return Ok(conn);
        }
        let count = self.conns(|link| link.role == Role::Master).len();
        if self.is(Fault::RefusesMasters) && count >= self.config.limits.masters {
            return Err(Refused);
        }
        let most = self
            .config
            .limits
            .masters
            .max(self.config.limits.unidentified);
        if self.is(Fault::ClosesOldest) && count >= most {
            let idle = self
                .all()
                .filter(|link| link.role == Role::Master && !link.valid);
            if let Some(oldest) = idle.min_by_key(|link| link.number) {
                self.end(oldest.conn, CloseReason::Crowded, false);
            }
        }
        let conn = self.insert(Role::Master);
        self.settle();
        Ok(conn)
    }

    fn handle_accept_failed(&mut self, now: Instant, listener: ListenerId) {
        self.set_now(now);
        self.accept_paused_until[usize::from(listener.0)] = Some(self.now + ACCEPT_RETRY);
        self.settle();
    }

    fn handle_dialled(
        &mut self,
        now: Instant,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        self.set_now(now);
        let link = self.at(conn).ok_or(ApiMisuse::Stale)?;
        let Role::Dialling(peer) = link.role else {
            return Err(ApiMisuse::WrongState);
        };
        match outcome {
            Dialled::Failed => self.end(conn, CloseReason::Refused, true),
            Dialled::Connected => {
                let ping = self.ping();
                let now = self.now;
                if let Some(link) = self.at_mut(conn) {
                    link.role = Role::Outbound(peer);
                    link.since = now;
                }
                self.push(conn, &ping);
            }
        }
        Ok(())
    }

    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        self.set_now(now);
        match self.at(conn).ok_or(ApiMisuse::Stale)?.role {
            Role::Master => {
                if self.ending.is_none()
                    && let Some(link) = self.at_mut(conn)
                {
                    link.unprocessed.extend_from_slice(bytes);
                    self.serve(conn);
                }
            }
            Role::Dialling(_) => return Err(ApiMisuse::WrongState),
            Role::Peer(_) | Role::Replaced(_) | Role::Outbound(_) | Role::Inbound => {
                self.link_bytes(conn, bytes);
            }
        }
        self.settle();
        Ok(())
    }

    fn handle_sent(&mut self, now: Instant, conn: Conn, count: usize) -> Result<(), ApiMisuse> {
        self.set_now(now);
        let now = self.now;
        let fault = self.fault;
        let replies = self.config.limits.replies;
        let link = self.at_mut(conn).ok_or(ApiMisuse::Stale)?;
        if count > link.out.len() || (fault == Fault::ShortWriteIsMisuse && count < link.out.len())
        {
            return Err(ApiMisuse::TooMuch);
        }
        link.out.drain(..count);
        if fault == Fault::SilenceSinceSend {
            link.last_received = now;
        }
        if link.paused && link.out.len() <= replies / 2 && self.ending.is_none() {
            self.serve(conn);
        }
        if self
            .at(conn)
            .is_some_and(|l| l.finished && l.unprocessed.is_empty() && l.out.is_empty())
        {
            self.end(conn, CloseReason::Finished, false);
        }
        self.unblock();
        self.settle();
        Ok(())
    }

    fn handle_disconnected(
        &mut self,
        now: Instant,
        conn: Conn,
        loss: Disconnect,
    ) -> Result<(), ApiMisuse> {
        self.set_now(now);
        let fault = self.fault;
        let link = self.at_mut(conn).ok_or(ApiMisuse::Stale)?;
        if link.role == Role::Master
            && loss == Disconnect::Finished
            && (!link.out.is_empty() || !link.unprocessed.is_empty())
        {
            link.finished = true;
            return Ok(());
        }
        if fault == Fault::LateLastMessage
            && loss == Disconnect::Finished
            && let Role::Peer(peer) = link.role
        {
            self.replace(peer, conn, CloseReason::Finished);
            return Ok(());
        }
        if fault == Fault::RestAtEnd && matches!(link.role, Role::Peer(_)) {
            let rest = std::mem::take(&mut link.input);
            // The link ends in any case.
            let _ = self.link_line(conn, &rest);
        }
        match loss {
            Disconnect::Finished => self.end(conn, CloseReason::Finished, false),
            Disconnect::Broken => self.end(conn, CloseReason::Broken, true),
        }
        self.settle();
        Ok(())
    }

    fn handle_remotes(&mut self, now: Instant, count: u32) -> Result<(), Refused> {
        self.set_now(now);
        if self.ending.is_some() || self.halted {
            return Err(Refused);
        }
        let before = std::mem::replace(&mut self.config.servers, count);
        let servers = count;
        self.emit(NodeEvent::Resized { before, servers });
        let out_of = if self.is(Fault::KeepsRemoved) {
            u32::MAX
        } else if self.is(Fault::RemovesAll) {
            0
        } else {
            count
        };
        self.end_where(
            CloseReason::Removed,
            |link| matches!(link.role, Role::Peer(peer) if peer >= out_of),
        );
        self.settle();
        Ok(())
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.set_now(now);
        if self.halted {
            return;
        }
        let now = self.now;
        for conn in self.conns(|_| true) {
            let due = self.at(conn).and_then(|link| self.due(link));
            if let Some((at, reason)) = due
                && at <= now
            {
                self.end(conn, reason, false);
            }
        }
        if self.is(Fault::StaleDeadline) {
            let due = self.deadlines.extract_if(.., |(at, _)| *at <= now);
            let due: Vec<_> = due.collect();
            for (_, meant) in due {
                if let Some(found) = self.links[meant.slot()].as_ref().map(|link| link.conn)
                    && found != meant
                {
                    self.end(found, CloseReason::NoGreeting, false);
                }
            }
        }
        for peer in 0..self.config.id {
            if self.peers[peer as usize].redial.is_some_and(|at| at <= now) {
                self.dial(peer);
            }
        }
        for until in &mut self.accept_paused_until {
            until.take_if(|at| *at <= now);
        }
        if self.next_heartbeat.is_some_and(|at| at <= now) {
            self.heartbeat();
        }
        self.record_late();
        if self.ending.is_some_and(|at| at <= now) {
            self.finish();
        }
        self.settle();
    }

    fn handle_shutdown(&mut self, now: Instant) {
        self.set_now(now);
        if self.ending.is_some() || self.halted {
            return;
        }
        self.ending = Some(self.now + SHUTDOWN);
        self.emit(NodeEvent::Ending);
        self.leave(CloseReason::Ending, |link| {
            !matches!(link.role, Role::Peer(_))
        });
        self.settle();
    }

    fn poll(&mut self) -> Option<Action<NodeEvent>> {
        let action = self.actions.pop_front();
        if let Some(Action::Close(conn)) = action {
            self.free.push(conn.slot());
        }
        if action.is_none() && self.is(Fault::SpinOnBlockedWrite) && !self.halted {
            let blocked = self.sessions().find(|link| !link.out.is_empty());
            return blocked.map(|link| Action::Send(link.conn));
        }
        action
    }

    fn pending(&self, conn: Conn, skip: usize) -> &[u8] {
        let out = self.at(conn).map(|link| &link.out[..]);
        out.and_then(|out| out.get(skip..)).unwrap_or(&[])
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        if self.halted && self.actions.is_empty() {
            return None;
        }
        let links = || self.all().filter_map(|link| self.due(link));
        let suspicions = links().filter(|(_, reason)| *reason != CloseReason::DialTimeout);
        let redials = self.peers.iter().filter_map(|peer| peer.redial);
        let listeners = self
            .accept_paused_until
            .iter()
            .flatten()
            .copied()
            .filter(|_| self.ending.is_none());
        let stale = self.deadlines.iter().map(|(at, _)| *at);
        let stale = stale.filter(|_| self.is(Fault::StaleDeadline));
        let first = links()
            .map(|(at, _)| at)
            .chain(redials)
            .chain(listeners)
            .chain(stale);
        let first = first.chain(self.next_heartbeat).chain(self.ending).min()?;
        Some(Timeout {
            at: if self.actions.is_empty() {
                first
            } else {
                self.now
            },
            reason: "something",
            suspects_at: suspicions.map(|(at, _)| at).min(),
        })
    }
}
