//! Routes clients to services. A client selects a service with the first line `service NAME`, or
//! gets the first service by default. All further bytes pass to that service unchanged.

use super::{Cx, Endpoint, Services, expect};
use crate::node::MASTERS;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{Action, ApiMisuse, Conn, Disconnect, Incoming, Rights, gather};

/// The prefixes of a first line that selects a service. `agent NAME` does so only if a service has
/// that name.
const SERVICE: &[u8] = b"service ";
const AGENT: &[u8] = b"agent ";

pub(super) struct Client {
    conn: Conn,
    remote: Incoming,
    /// The client's permissions, which apply to every service.
    rights: Option<Rights>,
    /// The index of the client's service, and the client's handle within that service.
    at: Option<(usize, Conn)>,
    /// The service that the client waits for, because it has paused accepting.
    waits_for: Option<usize>,
    /// Input buffered until the client has selected a service and was admitted to it.
    buffered: Option<Vec<u8>>,
    is_paused: bool,
    has_finished: bool,
    /// Output to send before any output of the selected service.
    first: Vec<u8>,
    /// Whether the client asked for a service that is unknown or has stopped for good, and is
    /// closed once the error is sent.
    is_refused: bool,
}

/// Splits what a client sent into the service that its first line names, if any, and the rest.
/// `None` if more input is needed to tell.
fn parse_selection(buffered: &[u8], at_eof: bool) -> Option<(Option<&[u8]>, &[u8])> {
    let Some(named) = buffered
        .strip_prefix(SERVICE)
        .or(buffered.strip_prefix(AGENT))
    else {
        let may_name = (SERVICE.starts_with(buffered) || AGENT.starts_with(buffered)) && !at_eof;
        return (!may_name).then_some((None, buffered));
    };
    let line = named.iter().take(Services::MAX_NAME + 2);
    match line.clone().position(|byte| *byte == b'\n') {
        Some(end) => Some((Some(named[..end].trim_ascii()), &named[end + 1..])),
        None if at_eof || line.len() > Services::MAX_NAME + 1 => Some((None, buffered)),
        None => None,
    }
}

impl Services {
    /// The maximum length of a service's name in bytes.
    pub(super) const MAX_NAME: usize = 63;

    fn client_of(&mut self, conn: Conn) -> Option<&mut Client> {
        let client = self.clients.get_mut(conn.slot())?.as_mut();
        client.filter(|client| client.conn == conn)
    }

    /// Adds a client, and attaches it to the first service until it selects another.
    pub(super) fn accept(&mut self, cx: &mut Cx<'_>, conn: Conn, remote: Incoming) {
        if self.clients.len() <= conn.slot() {
            self.clients.resize_with(conn.slot() + 1, || None);
        }
        self.clients[conn.slot()] = Some(Client {
            conn,
            remote,
            rights: None,
            at: None,
            waits_for: None,
            buffered: Some(Vec::new()),
            is_paused: false,
            has_finished: false,
            first: Vec::new(),
            is_refused: false,
        });
        self.join(cx, conn, 0);
    }

    /// Attaches a client to a service, and returns whether that succeeded. If the service has
    /// paused accepting, the client is queued, or closed if the queue is full or the service has
    /// stopped for good.
    fn join(&mut self, cx: &mut Cx<'_>, conn: Conn, index: usize) -> bool {
        let services = self.services.len();
        let service = &mut self.services[index];
        let Some(client) = self.clients[conn.slot()].as_mut() else {
            return false;
        };
        client.waits_for = None;
        if !service.accepts[MASTERS.0 as usize] {
            if service.is_over() || self.waiting.len() >= self.config.limits.unidentified {
                self.close_client(cx, conn);
            } else {
                client.waits_for = Some(index);
                self.waiting.push(conn);
            }
            return false;
        }
        let node = &mut service.node;
        node.share_budget(cx.clients.budget.limit, services);
        let accepted = node.handle_accepted(cx.now(), MASTERS, client.remote);
        if let Ok(inner) = accepted {
            if let Some(rights) = client.rights {
                expect(node.handle_rights(cx.now(), inner, rights));
            }
            client.at = Some((index, inner));
            service.set_endpoint(inner, Some(Endpoint::Client(conn)));
        } else {
            self.close_client(cx, conn);
        }
        self.drain_outputs(cx, index);
        accepted.is_ok()
    }

    /// Records a client's permissions and passes them to its service.
    pub(super) fn restrict(
        &mut self,
        cx: &Cx<'_>,
        conn: Conn,
        rights: Rights,
    ) -> Result<(), ApiMisuse> {
        let client = self.client_of(conn).ok_or(ApiMisuse::Stale)?;
        client.rights = Some(rights);
        if let Some((index, inner)) = client.at {
            let node = &mut self.services[index].node;
            expect(node.handle_rights(cx.now(), inner, rights));
        }
        Ok(())
    }

    /// Retries attaching the clients that wait for a service to accept them.
    pub(super) fn admit_waiting(&mut self, cx: &mut Cx<'_>) {
        for conn in core::mem::take(&mut self.waiting) {
            let client = self.client_of(conn);
            let Some(index) = client.and_then(|client| client.waits_for) else {
                continue;
            };
            if !self.join(cx, conn, index) {
                continue;
            }
            let Some(client) = self.client_of(conn).filter(|client| client.is_paused) else {
                continue;
            };
            client.is_paused = false;
            let buffered = client.buffered.take();
            let has_finished = client.has_finished;
            cx.out.push(Action::Resume(conn));
            self.pass(cx, conn, &buffered.unwrap_or_default());
            if has_finished {
                // The client may be gone by now.
                let _ = self.disconnected(cx, conn, Disconnect::Finished);
            }
        }
    }

    /// Passes bytes to a client's service, which may close the client.
    fn pass(&mut self, cx: &mut Cx<'_>, conn: Conn, bytes: &[u8]) {
        let at = self.client_of(conn).and_then(|client| client.at);
        if let Some((index, inner)) = at.filter(|_| !bytes.is_empty()) {
            expect(
                self.services[index]
                    .node
                    .handle_bytes(cx.now(), inner, bytes),
            );
            self.drain_outputs(cx, index);
        }
    }

    pub(super) fn read(
        &mut self,
        cx: &mut Cx<'_>,
        conn: Conn,
        bytes: &[u8],
    ) -> Result<(), ApiMisuse> {
        let client = self.client_of(conn).ok_or(ApiMisuse::Stale)?;
        match (&mut client.buffered, client.at) {
            // The usual case.
            (None, Some((index, inner))) => {
                let node = &mut self.services[index].node;
                node.handle_bytes(cx.now(), inner, bytes)?;
                self.drain_outputs(cx, index);
            }
            (Some(buffered), _) => {
                buffered.extend_from_slice(bytes);
                if !client.is_paused {
                    self.choose(cx, conn, false);
                }
            }
            // The client was rejected, so its input is dropped.
            (None, None) => {}
        }
        Ok(())
    }

    /// Selects a service from the client's buffered input. `at_eof` means that the client has
    /// closed its sending side.
    fn choose(&mut self, cx: &mut Cx<'_>, conn: Conn, at_eof: bool) {
        let Some(client) = self.clients[conn.slot()].as_mut() else {
            return;
        };
        let buffered = client.buffered.take().unwrap_or_default();
        let Some((name, rest)) = parse_selection(&buffered, at_eof) else {
            client.buffered = Some(buffered);
            return;
        };
        let is_service = |name| {
            self.services
                .iter()
                .any(|service| service.name.as_bytes() == name)
        };
        let (name, rest) = if buffered.starts_with(AGENT) && !name.is_some_and(is_service) {
            (None, &*buffered)
        } else {
            (name, rest)
        };
        let index = match name {
            None => Some(0),
            Some(name) => {
                let mut services = self.services.iter();
                services.position(|service| service.name.as_bytes() == name && !service.is_over())
            }
        };
        let before = self.client_of(conn).and_then(|client| client.at);
        if let Some((at, inner)) = before.filter(|(at, _)| Some(*at) != index) {
            self.leave(cx, conn, at, inner);
        }
        let Some(index) = index else {
            return self.refuse(cx, conn, name.unwrap_or_default());
        };
        let is_in = self
            .client_of(conn)
            .is_some_and(|client| client.at.is_some());
        if is_in || self.join(cx, conn, index) {
            return self.pass(cx, conn, rest);
        }
        if let Some(client) = self.client_of(conn) {
            client.buffered = Some(rest.to_vec());
            client.is_paused = true;
            cx.out.push(Action::Pause(conn));
        }
    }

    /// Detaches a client from the default service, after it has selected another.
    fn leave(&mut self, cx: &mut Cx<'_>, conn: Conn, index: usize, inner: Conn) {
        let service = &mut self.services[index];
        // Keep the old service's pending output, since the driver may have begun to send it.
        let first = gather(&*service.node, inner, usize::MAX).into_owned();
        if let Some(client) = self.clients[conn.slot()].as_mut() {
            client.first.extend(first);
            client.at = None;
        }
        service.set_endpoint(inner, None);
        let gone = Disconnect::Broken;
        expect(service.node.handle_disconnected(cx.now(), inner, gone));
        self.drain_outputs(cx, index);
    }

    /// Tells a client that there is no service of the name that it gave, and closes it.
    fn refuse(&mut self, cx: &mut Cx<'_>, conn: Conn, name: &[u8]) {
        let services = self.services.iter().filter(|service| !service.is_over());
        let names: Vec<&str> = services.map(|service| &*service.name).collect();
        let line = format!(
            "error unknown service {:?}: expected {}\n",
            String::from_utf8_lossy(name),
            names.join(", ")
        );
        if let Some(client) = self.clients[conn.slot()].as_mut() {
            if client.first.is_empty() {
                cx.out.push(Action::Send(conn));
            }
            client.first.extend(line.into_bytes());
            client.is_refused = true;
        }
    }

    /// Tells the driver that a client's service has output for it, unless earlier output is still
    /// being sent.
    pub(super) fn announce(&mut self, cx: &mut Cx<'_>, conn: Conn) {
        if self
            .client_of(conn)
            .is_some_and(|client| client.first.is_empty())
        {
            cx.out.push(Action::Send(conn));
        }
    }

    pub(super) fn pending_for(&self, conn: Conn, skip: usize) -> &[u8] {
        let Some(Some(client)) = self.clients.get(conn.slot()) else {
            return &[];
        };
        match (client.first.get(skip..), client.at) {
            (Some(first @ [_, ..]), _) => first,
            (_, Some((index, inner))) => {
                let node = &self.services[index].node;
                node.pending(inner, skip - client.first.len())
            }
            (_, None) => &[],
        }
    }

    pub(super) fn sent(
        &mut self,
        cx: &mut Cx<'_>,
        conn: Conn,
        count: usize,
    ) -> Result<(), ApiMisuse> {
        let client = self.client_of(conn).ok_or(ApiMisuse::Stale)?;
        let first = count.min(client.first.len());
        match client.at {
            Some((index, inner)) => {
                let node = &mut self.services[index].node;
                node.handle_sent(cx.now(), inner, count - first)?;
            }
            None if count > first => return Err(ApiMisuse::TooMuch),
            None => {}
        }
        let Some(client) = self.client_of(conn) else {
            return Ok(());
        };
        client.first.drain(..first);
        let at = client.at;
        let is_over = client.is_refused && client.first.is_empty();
        if is_over {
            self.close_client(cx, conn);
        }
        if let Some((index, _)) = at {
            self.drain_outputs(cx, index);
        }
        Ok(())
    }

    pub(super) fn disconnected(
        &mut self,
        cx: &mut Cx<'_>,
        conn: Conn,
        how: Disconnect,
    ) -> Result<(), ApiMisuse> {
        if how == Disconnect::Finished {
            self.choose_at_end(cx, conn);
        }
        let Some(client) = self.client_of(conn) else {
            return Ok(());
        };
        let at = client.at;
        if how == Disconnect::Finished {
            client.has_finished = true;
            match at {
                None if client.is_paused || client.is_refused => return Ok(()),
                None => self.close_client(cx, conn),
                Some(_) => {}
            }
        } else {
            self.clients[conn.slot()] = None;
            cx.out.slots.release(conn);
            cx.out.slots.free(conn);
        }
        if let Some((index, inner)) = at {
            let service = &mut self.services[index];
            if how == Disconnect::Broken {
                service.set_endpoint(inner, None);
            }
            service.node.handle_disconnected(cx.now(), inner, how)?;
            self.drain_outputs(cx, index);
        }
        Ok(())
    }

    /// Handles an unfinished first line of a client that will send no more.
    fn choose_at_end(&mut self, cx: &mut Cx<'_>, conn: Conn) {
        let client = self.client_of(conn).filter(|client| !client.is_paused);
        if client.is_some_and(|client| {
            client
                .buffered
                .as_ref()
                .is_some_and(|input| !input.is_empty())
        }) {
            self.choose(cx, conn, true);
        }
    }

    /// Closes a client.
    pub(super) fn close_client(&mut self, cx: &mut Cx<'_>, conn: Conn) {
        if self.clients[conn.slot()].take().is_some() {
            cx.out.slots.release(conn);
            cx.out.push(Action::Close(conn));
        }
    }
}
