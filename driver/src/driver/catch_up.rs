//! A timeout may close connections because they seem silent or stalled. Before such a timeout, the
//! driver serves their sockets, so that its own delay is not blamed on a peer.
//!
//! Two rules must both hold. Input must never be backdated, so the clock is read after each read
//! from a socket. And a connection may count as silent only if it was polled after the latest clock
//! reading. So whenever input advances the clock, the connections without input are polled again.

use super::{Driver, Observer, get};
use crate::{InjectedFault, System};
use chatroom_machine::{Conn, Duration, Machine};
use std::collections::BTreeSet;

/// After a pass that took this long, the connections that it read first may look silent again: the
/// process was probably paused. The pass is repeated only once, so that load can't starve timeouts.
const SLOW_PASS: Duration = Duration::from_millis(10);

impl<M: Machine, O: Observer<M>, S: System> Driver<M, O, S> {
    /// Reads from every suspect connection that has input, and continues its blocked writes.
    pub(super) fn catch_up(&mut self) {
        let started = self.now;
        self.serve_all();
        if self.now.since(started) >= SLOW_PASS {
            self.serve_all();
        }
    }

    fn serve_all(&mut self) {
        let mut suspects = Vec::new();
        if !self.machine.suspects(&mut |conn| suspects.push(conn)) {
            let connections = self.connections.iter().flatten();
            suspects.extend(connections.map(|connection| connection.conn));
        }
        let mut silent = suspects.clone();
        let mut polled_at = self.now;
        self.read_ready(&mut silent);
        // Retrying writes here would mask the injected bug `LostWakeUp`.
        if S::INJECTED_FAULT != Some(InjectedFault::LostWakeUp) {
            self.write_all(&suspects);
        }
        // The time advances only if `silent` shrinks, so this ends.
        while polled_at < self.now {
            polled_at = self.now;
            self.read_ready(&mut silent);
        }
    }

    /// Reads once from each connection in `silent` that has input and is not paused, and removes
    /// it.
    fn read_ready(&mut self, silent: &mut Vec<Conn>) {
        if S::INJECTED_FAULT == Some(InjectedFault::SuspectsUnread) {
            return;
        }
        let (conns, sockets): (Vec<_>, Vec<_>) = silent
            .iter()
            .filter_map(|conn| get(&self.connections, *conn))
            .filter(|connection| connection.is_read())
            .map(|connection| (connection.conn, &*connection.socket))
            .unzip();
        let mut was_read = BTreeSet::new();
        for index in self.system.wait(&sockets, Duration::ZERO) {
            // Remaining input does not matter: one byte proves that the peer is alive.
            let _ = self.read(conns[index]);
            self.drain();
            was_read.insert(conns[index]);
        }
        silent.retain(|conn| !was_read.contains(conn));
    }

    fn write_all(&mut self, conns: &[Conn]) {
        let connections = conns.iter().filter_map(|conn| self.connection(*conn));
        let blocked = connections.filter(|connection| connection.blocked);
        for conn in blocked.map(|blocked| blocked.conn).collect::<Vec<_>>() {
            self.continue_writing(conn);
        }
    }
}
