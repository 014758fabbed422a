//! Admission control for one listener: limits the unidentified connections, and the number accepted
//! per second. While accepting is paused, new connections wait in the operating system's backlog.
//!
//! A connection is *unidentified* until it is admitted as a peer or a client. These connections are
//! kept in a table, and are evicted only to make room when the table is full.
//!
//! A connection can be evicted if it has sent nothing for [`GRACE`], or nothing valid for the
//! handshake timeout, and only right after the driver has delivered all input that had arrived.
//! Eviction starts with the oldest connection from the source address that has the most
//! unidentified connections.

use crate::config::{ACCEPT_RETRY, EPISODE, GRACE, Limits, Times};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use chatroom_machine::{Action, Conn, ListenerId};
use chatroom_machine::{Duration, Instant};

const SECOND: Duration = Duration::from_millis(1000);

/// A connection that has not identified itself.
#[derive(Clone, Debug, Hash)]
struct Unidentified {
    /// Orders the connections by their arrival.
    number: u64,
    source: u128,
    since: Instant,
    heard: Instant,
    /// Whether the client has sent a valid command and waits for a connection slot, which exempts
    /// it from eviction.
    waits_for_slot: bool,
    /// Whether the connection closes as soon as its queued output is sent.
    closing: bool,
}

impl Unidentified {
    /// Returns when the connection may be closed to make room; `None` while it waits for a
    /// connection slot. A closing connection has [`GRACE`] to read its output.
    fn evictable_at(&self, greeting: Duration) -> Option<Instant> {
        let silent = self.heard + GRACE;
        let at = if self.closing {
            silent
        } else {
            silent.min(self.since + greeting)
        };
        (!self.waits_for_slot).then_some(at)
    }
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Gate {
    listener: ListenerId,
    max_unidentified: usize,
    max_accepts: u32,
    greeting: Duration,
    /// How many connections are admitted beyond `max_unidentified`.
    pub(crate) extra_room: usize,
    unidentified: BTreeMap<Conn, Unidentified>,
    /// The connections that may be closed to make room, by the time from which they may.
    evictable: BTreeSet<(Instant, Conn)>,
    /// The number of unidentified connections of each source address.
    sources: BTreeMap<u128, usize>,
    /// The number of connections admitted since the table was last empty.
    admitted: u64,
    /// The start of the current one-second rate window. `accepts` counts the connections in it.
    window: Instant,
    accepts: u32,
    accept_failed_at: Option<Instant>,
    /// Whether accepting has stopped for good.
    closed: bool,
    /// Whether accepting is suspended because the server has isolated itself from its peers.
    pub(crate) held: bool,
    /// Whether the driver was told to pause.
    paused: bool,
}

impl Gate {
    pub(crate) fn new(listener: ListenerId, times: &Times, limits: &Limits) -> Self {
        Self {
            listener,
            max_unidentified: limits.unidentified,
            max_accepts: limits.accepts,
            greeting: times.greeting,
            extra_room: 0,
            unidentified: BTreeMap::new(),
            evictable: BTreeSet::new(),
            sources: BTreeMap::new(),
            admitted: 0,
            window: Instant::ZERO,
            accepts: 0,
            accept_failed_at: None,
            closed: false,
            held: false,
            paused: false,
        }
    }

    pub(crate) fn unidentified(&self) -> usize {
        self.unidentified.len()
    }

    /// Returns whether there is room for another connection. There is none only if the driver
    /// accepted one although it was told to pause.
    pub(crate) fn has_room(&self) -> bool {
        !self.closed && !self.held && !self.is_full()
    }

    /// Adds a connection that was accepted.
    pub(crate) fn admit(&mut self, now: Instant, conn: Conn, source: u128) {
        if now.since(self.window) >= SECOND {
            self.window = now;
            self.accepts = 0;
        }
        self.accepts += 1;
        self.admitted += 1;
        *self.sources.entry(source).or_default() += 1;
        self.insert(
            conn,
            Unidentified {
                number: self.admitted,
                source,
                since: now,
                heard: now,
                waits_for_slot: false,
                closing: false,
            },
        );
    }

    fn insert(&mut self, conn: Conn, connection: Unidentified) {
        if let Some(at) = connection.evictable_at(self.greeting) {
            self.evictable.insert((at, conn));
        }
        self.unidentified.insert(conn, connection);
    }

    fn take(&mut self, conn: Conn) -> Option<Unidentified> {
        let connection = self.unidentified.remove(&conn)?;
        if let Some(at) = connection.evictable_at(self.greeting) {
            self.evictable.remove(&(at, conn));
        }
        Some(connection)
    }

    fn update(&mut self, conn: Conn, change: impl FnOnce(&mut Unidentified)) {
        if let Some(mut connection) = self.take(conn) {
            change(&mut connection);
            self.insert(conn, connection);
        }
    }

    pub(crate) fn record_activity(&mut self, now: Instant, conn: Conn) {
        self.update(conn, |connection| connection.heard = now);
    }

    pub(crate) fn mark_waiting(&mut self, conn: Conn) {
        self.update(conn, |connection| connection.waits_for_slot = true);
    }

    /// Marks a connection that is about to be closed, and no longer waits for a connection slot.
    pub(crate) fn mark_closing(&mut self, now: Instant, conn: Conn) {
        self.update(conn, |connection| {
            connection.heard = now;
            connection.waits_for_slot = false;
            connection.closing = true;
        });
    }

    /// Removes a connection and returns its source address, if it was in the table. Unless `counts`
    /// is set, the connection is refunded to the rate limit, which is meant only for connections
    /// that stay open without identifying themselves.
    pub(crate) fn remove(&mut self, conn: Conn, counts: bool) -> Option<u128> {
        let connection = self.take(conn)?;
        if let Some(count @ 2..) = self.sources.remove(&connection.source) {
            self.sources.insert(connection.source, count - 1);
        }
        if self.unidentified.is_empty() {
            self.admitted = 0;
        }
        if !counts && connection.since >= self.window {
            self.accepts = self.accepts.saturating_sub(1);
        }
        Some(connection.source)
    }

    /// Records that an accept failed for lack of a resource. Returns whether to report it, which is
    /// so unless the previous failure was within [`EPISODE`].
    pub(crate) fn record_accept_failure(&mut self, now: Instant) -> bool {
        let again = self
            .accept_failed_at
            .is_some_and(|at| now.since(at) < EPISODE);
        self.accept_failed_at = Some(now);
        !again
    }

    pub(crate) fn close(&mut self) {
        self.closed = true;
    }

    /// Returns until when the rate or the lack of a resource pauses accepting.
    fn pauses_until(&self, now: Instant) -> Option<Instant> {
        let rate = (self.accepts >= self.max_accepts).then_some(self.window + SECOND);
        let accept_failed = self.accept_failed_at.map(|at| at + ACCEPT_RETRY);
        rate.max(accept_failed).filter(|&until| until > now)
    }

    fn is_full(&self) -> bool {
        self.unidentified.len() >= self.max_unidentified + self.extra_room
    }

    /// Returns when accepting may resume, if the rate or the lack of a resource paused it.
    pub(crate) fn resumes_at(&self, now: Instant) -> Option<Instant> {
        self.pauses_until(now).filter(|_| !self.closed)
    }

    /// Returns when a connection may be closed to make room, if the table is full.
    pub(crate) fn evicts_at(&self) -> Option<Instant> {
        if self.closed || !self.is_full() {
            return None;
        }
        self.evictable.first().map(|&(at, _)| at)
    }

    /// Returns the connections among which the next eviction chooses, each with the time from which
    /// it may be closed. There are none unless the table is full.
    pub(crate) fn next_evicted(&self) -> impl Iterator<Item = (Instant, Conn)> {
        let count = if self.is_full() {
            self.max_unidentified
        } else {
            0
        };
        self.evictable.iter().copied().take(count)
    }

    /// Returns the action for the driver, if accepting has to pause or resume.
    pub(crate) fn action<N>(&mut self, now: Instant) -> Option<Action<N>> {
        let pause = self.closed || self.held || self.is_full() || self.pauses_until(now).is_some();
        if pause == self.paused {
            return None;
        }
        self.paused = pause;
        Some(if pause {
            Action::PauseAccept(self.listener)
        } else {
            Action::ResumeAccept(self.listener)
        })
    }

    /// Returns the connections to close now to make room: enough to empty half of the table, if
    /// that many may be closed, so that a flood does not cause a scan of the table for every
    /// connection.
    pub(crate) fn evict(&self, now: Instant) -> Vec<Conn> {
        if !self.is_full() {
            return Vec::new();
        }
        let due = self.next_evicted().take_while(|&(at, _)| at <= now);
        let mut evicted: Vec<Conn> = due.map(|(_, conn)| conn).collect();
        evicted.sort_by_cached_key(|conn| {
            let connection = &self.unidentified[conn];
            (
                core::cmp::Reverse(self.sources[&connection.source]),
                connection.number,
            )
        });
        let excess = self.unidentified.len() - self.extra_room - self.max_unidentified / 2;
        evicted.truncate(excess.max(1));
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn gate(unidentified: usize, accepts: u32) -> Gate {
        let limits = Limits {
            unidentified,
            accepts,
            ..Limits::default()
        };
        Gate::new(ListenerId(0), &Times::default(), &limits)
    }

    const fn conn(slot: u32) -> Conn {
        Conn::new(slot, 0)
    }

    const fn ms(ms: u64) -> Instant {
        Instant::from_micros(ms * 1000)
    }

    #[test]
    fn full_gate_pauses_until_eviction() {
        let mut gate = gate(2, 100);
        gate.admit(ms(0), conn(0), 1);
        assert_eq!((gate.action::<()>(ms(0)), gate.evicts_at()), (None, None));
        gate.admit(ms(1), conn(1), 1);
        assert_eq!(
            gate.action::<()>(ms(1)),
            Some(Action::PauseAccept(ListenerId(0)))
        );
        assert_eq!(gate.evicts_at(), Some(Instant::ZERO + GRACE));
        assert_eq!(
            gate.evict(Instant::from_micros(GRACE.as_micros() - 1)),
            vec![]
        );
        assert_eq!(gate.evict(Instant::ZERO + GRACE), vec![conn(0)]);
        gate.record_activity(ms(5), conn(0));
        assert_eq!(gate.evicts_at(), Some(ms(1) + GRACE));
        gate.mark_waiting(conn(1));
        assert_eq!(gate.evicts_at(), Some(ms(5) + GRACE));
        assert_eq!(gate.remove(conn(0), true), Some(1));
        assert_eq!(gate.remove(conn(0), true), None);
        assert_eq!(
            gate.action::<()>(ms(6)),
            Some(Action::ResumeAccept(ListenerId(0)))
        );
    }

    #[test]
    fn newcomer_is_evictable_after_the_greeting_time() {
        let mut gate = gate(1, 100);
        gate.admit(ms(0), conn(0), 1);
        let late = Instant::ZERO + crate::config::GREETING;
        gate.record_activity(Instant::from_micros(late.as_micros() - 1), conn(0));
        assert_eq!(gate.evicts_at(), Some(late));
        assert_eq!(gate.evict(late), vec![conn(0)]);
    }

    #[test]
    fn refused_newcomer_gets_time_to_read_the_reason() {
        let mut gate = gate(1, 100);
        gate.admit(ms(0), conn(0), 1);
        gate.mark_waiting(conn(0));
        assert_eq!(gate.evicts_at(), None);
        gate.mark_closing(ms(5000), conn(0));
        assert_eq!(gate.evict(ms(5000)), vec![]);
        assert_eq!(gate.evicts_at(), Some(ms(5000) + GRACE));
        assert_eq!(gate.evict(ms(5000) + GRACE), vec![conn(0)]);
    }

    #[test]
    fn largest_source_is_evicted_first() {
        let mut gate = gate(8, 100);
        gate.admit(ms(0), conn(0), 7);
        for slot in 1..8 {
            gate.admit(ms(1), conn(slot), 3);
        }
        assert_eq!(gate.evict(ms(99)), vec![conn(1), conn(2), conn(3), conn(4)]);
    }

    #[test]
    fn accept_rate_counts_only_unidentified_connections() {
        let mut gate = gate(100, 2);
        gate.admit(ms(1000), conn(0), 1);
        gate.admit(ms(1001), conn(1), 1);
        assert_eq!(
            gate.action::<()>(ms(1001)),
            Some(Action::PauseAccept(ListenerId(0)))
        );
        assert_eq!(gate.resumes_at(ms(1999)), Some(ms(2000)));
        gate.remove(conn(0), false);
        assert_eq!(
            gate.action::<()>(ms(1002)),
            Some(Action::ResumeAccept(ListenerId(0)))
        );
        gate.admit(ms(1003), conn(2), 1);
        assert_eq!(
            gate.action::<()>(ms(1003)),
            Some(Action::PauseAccept(ListenerId(0)))
        );
        gate.remove(conn(1), true);
        assert_eq!(gate.action::<()>(ms(1999)), None);
        assert_eq!(
            gate.action::<()>(ms(2000)),
            Some(Action::ResumeAccept(ListenerId(0)))
        );
        // A connection that was accepted in an earlier second does not reduce the count.
        gate.admit(ms(2000), conn(3), 1);
        gate.admit(ms(2001), conn(4), 1);
        gate.remove(conn(2), false);
        assert_eq!(
            gate.action::<()>(ms(2001)),
            Some(Action::PauseAccept(ListenerId(0)))
        );
    }

    #[test]
    fn failed_accept_is_reported_once_per_episode() {
        let mut gate = gate(2, 100);
        assert!(gate.record_accept_failure(ms(1)));
        assert_eq!(
            gate.action::<()>(ms(1)),
            Some(Action::PauseAccept(ListenerId(0)))
        );
        assert_eq!(gate.resumes_at(ms(1)), Some(ms(1) + ACCEPT_RETRY));
        assert!(!gate.record_accept_failure(ms(2)));
        assert_eq!(
            gate.action::<()>(ms(2) + ACCEPT_RETRY),
            Some(Action::ResumeAccept(ListenerId(0)))
        );
        assert!(gate.record_accept_failure(ms(2) + EPISODE));
        gate.close();
        assert_eq!((gate.resumes_at(ms(3)), gate.evicts_at()), (None, None));
    }
}
