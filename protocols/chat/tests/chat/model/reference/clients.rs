//! Clients: which have a connection slot, which wait for one, and their replies.

use super::{Client, IDLE, Output, PLACE_TIMEOUT, Reference, Role};
use chatroom_core::CloseReason;
use chatroom_machine::{Conn, Instant};

impl Reference {
    pub(crate) fn client(&mut self, conn: Conn) {
        self.made += 1;
        let client = Client {
            order: self.made,
            since: self.now,
            heard: self.now,
            busy: self.now,
            rest: vec![],
            watches: false,
            has_slot: false,
            waits: None,
            unprocessed: vec![],
            finished: false,
            dismissed: false,
        };
        assert!(self.clients.insert(conn, client).is_none());
    }

    /// Handles the end of a connection, after the commands of a client that waited for a connection
    /// slot.
    pub(crate) fn disconnect(&mut self, conn: Conn, broken: bool) {
        let reason = if broken {
            CloseReason::Broken
        } else {
            CloseReason::Finished
        };
        let client = self.clients.get_mut(&conn);
        if let Some(client) = client.filter(|client| client.waits.is_some()) {
            client.waits = None;
            client.finished = true;
            client.heard = self.now;
            let unprocessed = std::mem::take(&mut client.unprocessed);
            self.client_lines(conn, &unprocessed);
        }
        let has_output = self
            .output
            .get(&conn)
            .is_some_and(|output| !output.is_empty());
        if has_output && !broken && !self.crashed {
            self.closing.insert(conn, reason);
        } else {
            self.end(conn, reason);
        }
        self.settle();
    }

    /// Returns whether the driver may still report bytes or an end of `conn`.
    pub(crate) fn may_send(&self, conn: Conn) -> bool {
        let client = self.clients.get(&conn);
        client.is_none_or(|m| !m.finished && !m.dismissed)
    }

    pub(crate) fn client_bytes(&mut self, conn: Conn, bytes: &[u8]) {
        let now = self.now;
        let client = self.clients.get_mut(&conn).expect("open");
        match client.waits {
            Some(_) => client.unprocessed.extend(bytes),
            None => {
                client.heard = now;
                client.busy = now;
                self.client_lines(conn, bytes);
            }
        }
        self.settle();
    }

    fn client_lines(&mut self, conn: Conn, bytes: &[u8]) {
        let client = self.clients.get_mut(&conn).expect("open");
        let mut lines = Self::lines(&mut client.rest, bytes).into_iter();
        while let Some(line) = lines.next() {
            let valid = self.is_valid(&line);
            let slots = self.clients.values().filter(|m| m.has_slot).count();
            let now = self.now;
            let client = self.clients.get_mut(&conn).expect("open");
            if valid && !client.has_slot && !client.finished {
                if slots < self.limits.masters {
                    client.has_slot = true;
                    client.busy = now;
                } else {
                    for line in [line].into_iter().chain(lines) {
                        client.unprocessed.extend([&line[..], b"\n"].concat());
                    }
                    client.unprocessed.append(&mut client.rest);
                    self.made += 1;
                    client.waits = Some((self.made, now + PLACE_TIMEOUT));
                    let at = if self.longest_idle().is_some() {
                        now
                    } else {
                        now + PLACE_TIMEOUT
                    };
                    self.schedule_slots(at);
                    return;
                }
            }
            self.command(conn, &line);
            if self.crashed {
                return;
            }
        }
    }

    pub(super) fn schedule_slots(&mut self, at: Instant) {
        self.slot_at = Some(self.slot_at.map_or(at, |t| t.min(at)));
    }

    fn dismiss(&mut self, conn: Conn, reason: CloseReason) {
        self.output.entry(conn).or_default().push(Output::Error);
        self.closing.insert(conn, reason);
        let client = self.clients.get_mut(&conn).expect("open");
        client.has_slot = false;
        client.waits = None;
        client.dismissed = true;
        client.heard = self.now;
        self.schedule_slots(self.now + PLACE_TIMEOUT);
    }

    pub(super) fn longest_idle(&self) -> Option<Conn> {
        let idle = |m: &Client| m.has_slot && !m.watches && m.busy + IDLE <= self.now;
        let idle = self.clients.iter().filter(|m| idle(m.1));
        idle.min_by_key(|m| (m.1.busy, m.0.slot())).map(|m| *m.0)
    }

    /// Returns the clients that wait for a connection slot, in order of arrival.
    fn waiting(&self) -> Vec<Conn> {
        let mut all: Vec<_> = self
            .clients
            .iter()
            .filter_map(|(c, m)| m.waits.map(|w| (w.0, *c)))
            .collect();
        all.sort_unstable();
        all.into_iter().map(|w| w.1).collect()
    }

    /// Assigns connection slots: closes idle clients in favour of waiting ones, and refuses those
    /// that waited too long.
    pub(super) fn assign_slots(&mut self) {
        self.slot_at = None;
        for conn in self.waiting() {
            let full = self.clients.values().filter(|m| m.has_slot).count() >= self.limits.masters;
            let longest_idle = if full { self.longest_idle() } else { None };
            let now = self.now;
            if full && longest_idle.is_none() {
                if self.clients[&conn].waits.expect("it waits").1 <= now {
                    self.dismiss(conn, CloseReason::Full);
                }
                continue;
            }
            if let Some(longest_idle) = longest_idle {
                self.dismiss(longest_idle, CloseReason::Idle);
            }
            let client = self.clients.get_mut(&conn).expect("open");
            client.has_slot = true;
            client.busy = now;
        }
        let next = self.clients.values().filter(|m| !m.has_slot);
        let dismissed = self
            .closing
            .values()
            .any(|reason| matches!(reason, CloseReason::Full | CloseReason::Idle))
            .then_some(self.now + PLACE_TIMEOUT);
        self.slot_at = next
            .filter_map(|m| m.waits.map(|w| w.1))
            .chain(dismissed)
            .min();
    }

    /// Runs the commands of waiting clients that can have a connection slot.
    pub(super) fn settle(&mut self) {
        for conn in self.waiting() {
            let slots = self.clients.values().filter(|m| m.has_slot).count();
            let now = self.now;
            let Some(client) = self.clients.get_mut(&conn) else {
                continue;
            };
            if self.crashed || (!client.has_slot && slots >= self.limits.masters) {
                continue;
            }
            client.has_slot = true;
            client.waits = None;
            client.busy = now;
            let unprocessed = std::mem::take(&mut client.unprocessed);
            self.client_lines(conn, &unprocessed);
        }
    }

    fn trimmed(line: &[u8]) -> String {
        let line = String::from_utf8_lossy(line).into_owned();
        line.trim_matches([' ', '\t', '\r', '\x0b', '\x0c'])
            .to_string()
    }

    fn is_valid(&self, line: &[u8]) -> bool {
        let line = Self::trimmed(line);
        let text = line.strip_prefix("broadcast ");
        let count = line.strip_prefix("watch ").map(str::parse::<u32>);
        matches!(count, Some(Ok(_)))
            || matches!(&line[..], "get" | "alive" | "crash" | "watch")
            || text.is_some_and(|text| !text.contains('\u{fffd}'))
    }

    fn command(&mut self, conn: Conn, line: &[u8]) {
        let line = Self::trimmed(line);
        match &line[..] {
            "get" => self.send_line(conn, format!("messages {}", self.log.join(","))),
            "alive" => {
                let ids: Vec<String> = self.alive().iter().map(u32::to_string).collect();
                self.send_line(conn, format!("alive {}", ids.join(",")));
            }
            "crash" => self.crashed = true,
            "watch" => self.clients.get_mut(&conn).expect("open").watches = true,
            _ if line.starts_with("watch ") && self.is_valid(line.as_bytes()) => {
                let count = line["watch ".len()..].parse().expect("it is valid");
                let from = self.history.len().saturating_sub(count);
                for at in from..self.history.len() {
                    self.send_line(conn, self.history[at].clone());
                }
                self.clients.get_mut(&conn).expect("open").watches = true;
            }
            _ => match line.strip_prefix("broadcast ") {
                Some(text) if !text.contains('\u{fffd}') => {
                    if !self.record(self.id, text) {
                        return self.output.entry(conn).or_default().push(Output::Error);
                    }
                    let peers = self
                        .links
                        .iter()
                        .filter(|l| matches!(l.1.role, Role::Peer(_)));
                    for conn in peers.map(|l| *l.0).collect::<Vec<_>>() {
                        self.send_line(conn, format!("msg {} {text}", self.id));
                    }
                }
                Some(_) | None => self.output.entry(conn).or_default().push(Output::Error),
            },
        }
    }
}
