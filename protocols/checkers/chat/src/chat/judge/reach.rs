//! Checks failure detection, for completeness and accuracy (properties 10 and 11), and resource
//! limits (property 12).
//!
//! The properties are numbered as in docs/reference/guarantees.md.

use super::client::WatchEvent;
use super::state::Side;
use super::{
    ACCURACY, AFTERMATH, BOUNDS, COMPLETENESS, Chat, CheckResult, Context, DETECTION_LIMIT, Judge,
    RECONNECT_LIMIT, WIRE_FORMAT, cases, past, violated,
};
use chatroom_core::{CloseReason, Gauges, HEARTBEAT, Limits};
use chatroom_machine::{Conn, Duration, Instant};
use chatroom_sim::names::{Host, Incarnation};
use chatroom_sim::recovery::RECENT_FAULT;
use chatroom_sim::waiver::Cause;

/// The size allowed for one reply, not counting the log, in bytes.
const REPLY: u64 = 1024;
/// The name of the gauge that the lag limit bounds.
const LAG: &str = "bytes queued for a slow peer";
/// More than late timers and jitter can delay a heartbeat.
const HEARTBEAT_DELAY: Duration = Duration::from_millis(50);
/// A lag limit below this many bytes is small enough for a simulated run to reach.
pub(super) const SMALL_LAG: usize = 1 << 20;

impl Judge {
    pub(super) fn count_survived_pause(&mut self, who: Incarnation) {
        let is_up = (0..self.hosts).any(|host| {
            self.running(host)
                .and_then(|state| state.up[who.host.index()])
                .is_some_and(|link| {
                    self.links[link]
                        .sides
                        .iter()
                        .any(|side| side.who == Some(who))
                })
        });
        if is_up {
            self.sometimes.hit(cases::PAUSE_SURVIVED);
        }
    }

    pub(super) fn handle_up(
        &mut self,
        now: Instant,
        step: u64,
        who: Incarnation,
        peer: u32,
        conn: Conn,
    ) -> CheckResult {
        let (link, side) = self.find_link(who, conn, step)?;
        let other = self.links[link].sides[1 - side].who;
        let index = peer as usize;
        let right = other.is_some_and(|other| other.host.index() == index);
        if (!right && !self.damaged) || index >= self.hosts {
            let text = format!(
                "server {who} reported server {peer} as up on a link to {}",
                other.map_or_else(|| "a client".to_owned(), |other| other.to_string())
            );
            return violated(ACCURACY, text, &[step]);
        }
        if let Some(other) = other
            && self.members.recently_disagreed(who.host, other.host, now)
        {
            self.sometimes.hit(cases::AGREED);
            self.links[link].size_disputed = true;
        }
        let state = self.state(who);
        if state.up[index].is_some() {
            let text = format!("server {who} reported server {peer} as up twice");
            return violated(ACCURACY, text, &[step]);
        }
        if let Some(before) = state.latest_link[index]
            && self.links[before]
                .sides
                .iter()
                .any(|side| side.who == other)
        {
            self.sometimes.hit(cases::RECONNECTED);
            self.links[link].had_messages_before = self.links[before].had_messages_before
                || self.links[before]
                    .sides
                    .iter()
                    .any(|side| side.delivered > 0);
        }
        let state = &mut self.incarnations[who.host.index()][who.number as usize];
        state.latest_link[index] = Some(link);
        state.set_up(index, Some(link));
        let ours = &mut self.links[link].sides[side];
        let first = state.broadcasts.len() as u64;
        ours.first = Some((first, step));
        ours.base = state.broadcast_bytes;
        ours.up = true;
        ours.last_received = now;
        ours.last_busy = now;
        if let Some(other) = other {
            let inbox = &mut self.state_mut(other).inboxes[who.host.index()];
            inbox.sessions.push((who.number, first));
        }
        self.queue_watch_event(now, who, WatchEvent::Up(index));
        Ok(())
    }

    /// Returns whether faults of two servers, or between them, excuse giving up a link.
    fn excused(&mut self, now: Instant, who: Incarnation, other: Incarnation) -> bool {
        let gone = |who: Incarnation| {
            let state = self.state(who);
            state.ended.is_some() || state.shutting_down
        };
        // A damaged identity can be that of any server.
        if self.damaged || gone(other) || gone(who) {
            return true;
        }
        let last_fault = self.last_fault_between(who.host, other.host, now);
        let is_recent = !past(last_fault, AFTERMATH, now);
        if is_recent {
            self.sometimes.excuse(ACCURACY, RECENT_FAULT, now);
        }
        is_recent
    }

    /// Returns whether the only recent fault of two servers is that both were paused over exactly
    /// the same interval, so that neither was absent for the other.
    fn only_paused_together(&self, now: Instant, who: Incarnation, other: Incarnation) -> bool {
        let states = [who, other].map(|who| self.state(who));
        let any_ended = states
            .iter()
            .any(|state| state.ended.is_some() || state.shutting_down);
        !self.damaged
            && !any_ended
            && self
                .paused_together(who, other, now)
                .is_some_and(|(before, since)| past(before, AFTERMATH, since))
    }

    pub(super) fn handle_down(
        &mut self,
        now: Instant,
        step: u64,
        who: Incarnation,
        peer: u32,
        conn: Conn,
        reason: CloseReason,
    ) -> CheckResult {
        let (link, side) = self.find_link(who, conn, step)?;
        let index = peer as usize;
        if index >= self.hosts || self.state(who).up[index] != Some(link) {
            let text =
                format!("server {who} reported server {peer} as down, which was not up on {conn}");
            return violated(ACCURACY, text, &[step]);
        }
        let began = self.links[link].sides[side]
            .first
            .map_or(step, |first| first.1);
        let state = &mut self.incarnations[who.host.index()][who.number as usize];
        state.set_up(index, None);
        if let Some(position) = &mut state.positions[index] {
            position.handle_disconnect(now);
        }
        self.queue_watch_event(now, who, WatchEvent::Down(index));
        self.links[link].sides[side].up = false;
        self.check_silence(now, step, who, link, side)?;
        let Some(other) = self.links[link].sides[1 - side].who else {
            return Ok(());
        };
        let excused = self.excused(now, who, other);
        let disagreed = self.members.recently_disagreed(who.host, other.host, now);
        let disputed = disagreed
            && (self.links[link].size_disputed || self.members.ever_removed(who.host, other.host));
        if self.damaged {
            self.record_loss(who.host, other.host, now);
        }
        let right = match reason {
            CloseReason::Silent => {
                self.sometimes.hit(cases::SILENT);
                excused && !self.only_paused_together(now, who, other)
            }
            CloseReason::Finished | CloseReason::Broken | CloseReason::Replaced => {
                if reason == CloseReason::Replaced {
                    self.sometimes.hit(cases::REPLACED);
                } else if self.state(other).ended.is_some() {
                    self.sometimes.hit(cases::DETECTED);
                }
                excused || disputed
            }
            CloseReason::Removed => self.was_removed(who, index),
            CloseReason::FellBehind => {
                self.sometimes.hit(cases::FELL_BEHIND);
                self.record_loss(who.host, other.host, now);
                self.limits.lag < SMALL_LAG
            }
            CloseReason::Ending => self.state(who).shutting_down,
            CloseReason::TooLong
            | CloseReason::NotUtf8
            | CloseReason::Malformed
            | CloseReason::OutsideGrid
            | CloseReason::OwnId
            | CloseReason::OtherId
            | CloseReason::ShouldNotDial
            | CloseReason::OtherProtocol
            | CloseReason::OtherGrid
            | CloseReason::OtherSize
            | CloseReason::Outdated
            | CloseReason::NoIdentity => {
                self.sometimes.hit(cases::MALFORMED_LINE);
                self.record_loss(who.host, other.host, now);
                // The first line was sent before a resize, and the `hello` after it.
                let resized = reason == CloseReason::OtherSize
                    && self.members.recently_disagreed(who.host, other.host, now);
                self.damaged || disputed || resized
            }
            _ => false,
        };
        if right {
            return Ok(());
        }
        let text = format!(
            "server {who} closed its session with {other}, which is up and reachable: {reason}"
        );
        violated(ACCURACY, text, &[began, step])
    }

    /// Handles the end of a link without a session, or of a client's connection.
    pub(super) fn handle_closed(
        &mut self,
        now: Instant,
        step: u64,
        who: Incarnation,
        conn: Conn,
        reason: CloseReason,
    ) -> CheckResult {
        let (link, side) = self.find_link(who, conn, step)?;
        if self.links[link].client.is_some() {
            return self.handle_client_closed(now, step, who, link, reason);
        }
        let held = &self.links[link];
        if side == 1 && held.sides[0].who.is_none() {
            self.sometimes.hit(cases::STRANGER);
            return Ok(());
        }
        for (case, occurred) in [
            (cases::NO_GREETING, reason == CloseReason::NoGreeting),
            (cases::DIAL_TIMEOUT, reason == CloseReason::DialTimeout),
            (cases::MALFORMED_LINE, reason.is_fault()),
        ] {
            if occurred {
                self.sometimes.hit(case);
            }
        }
        // A dial that was never accepted was meant for the target's current incarnation.
        let held = &self.links[link];
        let there = held.target.and_then(|host| self.running(host.index()));
        let Some(other) = held.sides[1 - side].who.or(there.map(|state| state.who)) else {
            return Ok(());
        };
        let young = |who: Incarnation| !past(self.state(who).started_at, AFTERMATH, now);
        let is_young = young(who) || young(other);
        let disagreed = self.members.recently_disagreed(who.host, other.host, now);
        let right = if reason == CloseReason::Contested {
            self.sometimes.hit(cases::CONTESTED);
            self.damaged || self.state(who).up[other.host.index()].is_some()
        } else if reason.is_fault() {
            self.record_loss(who.host, other.host, now);
            self.damaged || disagreed
        } else {
            !matches!(reason, CloseReason::NoGreeting | CloseReason::DialTimeout)
                || is_young
                || disagreed
                || self.excused(now, who, other)
        };
        if right {
            return Ok(());
        }
        let text =
            format!("server {who} closed a link to {other}, which is up and reachable: {reason}");
        violated(ACCURACY, text, &[step])
    }

    /// Checks that `who` has not reported the peer on `link` as up for longer than
    /// [`DETECTION_LIMIT`] after the peer's last byte.
    fn check_silence(
        &self,
        now: Instant,
        step: u64,
        who: Incarnation,
        link: usize,
        side: usize,
    ) -> CheckResult {
        let ours = &self.links[link].sides[side];
        let since = ours.last_received.max(self.state(who).resumed_at);
        if past(since, DETECTION_LIMIT, now) {
            let text = format!(
                "server {who} received nothing from {} since {}, but reported it as up until {now}",
                self.links[link].sides[1 - side]
                    .who
                    .map_or_else(|| "nobody".to_owned(), |other| other.to_string()),
                ours.last_received
            );
            return violated(
                COMPLETENESS,
                text,
                &[ours.first.map_or(step, |first| first.1), step],
            );
        }
        Ok(())
    }

    /// Waives completeness if the run ends while a server still reports a peer as up that has ended
    /// or missed a heartbeat.
    pub(super) fn waive_open_detections(&mut self, now: Instant) {
        let is_open = |[ours, theirs]: [&Side; 2]| {
            let has_ended = theirs
                .who
                .is_some_and(|who| self.state(who).ended.is_some());
            let is_overdue = |since| past(since, HEARTBEAT + HEARTBEAT_DELAY, now);
            // A server that has just been paused itself could not have noticed anything.
            let is_awake = |who: Incarnation| is_overdue(self.last_fault_of(who.host, now));
            ours.up
                && ours.who.is_some_and(is_awake)
                && (has_ended || is_overdue(ours.last_received))
        };
        let mut sides = self.links.iter().map(|link| &link.sides);
        if sides.any(|[one, other]| is_open([one, other]) || is_open([other, one])) {
            self.sometimes.waive(COMPLETENESS, Cause::EARLY_END, now);
        }
    }

    /// Checks that no peer that is up for a host has been silent for too long.
    pub(super) fn check_silences(&mut self, now: Instant, step: u64, host: usize) -> CheckResult {
        let Some(state) = self.running(host) else {
            return Ok(());
        };
        let who = state.who;
        if self.is_paused(who.host) {
            self.state_mut(who).resumed_at = now;
            return Ok(());
        }
        for link in state.up.iter().copied().flatten() {
            let side = usize::from(self.links[link].sides[1].who == Some(who));
            self.check_silence(now, step, who, link, side)?;
        }
        Ok(())
    }

    /// Checks that two servers that can reach each other report each other as up within
    /// [`RECONNECT_LIMIT`].
    pub(super) fn check_reconnection(
        &mut self,
        now: Instant,
        step: u64,
        one: usize,
        other: usize,
    ) -> CheckResult {
        let (Some(one), Some(other)) = (self.running(one), self.running(other)) else {
            return Ok(());
        };
        if one.shutting_down || other.shutting_down {
            return Ok(());
        }
        let a = one.who;
        let b = other.who;
        let seen = one.up[b.host.index()];
        let back = other.up[a.host.index()];
        if seen.is_some() && seen == back {
            return Ok(());
        }
        let able = one.started_at.max(other.started_at);
        let able = able.max(self.last_fault_between(a.host, b.host, now));
        let able = able.max(
            self.members
                .disagreed_until(a.host, b.host, now)
                .unwrap_or(able),
        );
        if !past(able, RECONNECT_LIMIT, now) {
            return Ok(());
        }
        let shown = |seen: Option<usize>| match seen {
            Some(link) => format!("up on link {link}"),
            None => "not up".to_owned(),
        };
        let text = format!(
            "servers {a} and {b} could reach each other since {able}, but at {now} {b} is {} for {a} and {a} is {} for {b}",
            shown(seen),
            shown(back)
        );
        violated(ACCURACY, text, &[step])
    }

    /// Checks that the bytes queued for a peer are within the lag limit.
    pub(super) fn check_lag(
        &mut self,
        step: u64,
        who: Incarnation,
        link: usize,
        written: u64,
        last: usize,
    ) {
        let side = usize::from(self.links[link].sides[1].who == Some(who));
        let ours = &self.links[link].sides[side];
        // A lower bound: `sent` also counts heartbeats and the greeting.
        let queued = (written - ours.base).saturating_sub(ours.sent);
        let limit = self.limits.lag as u64 + last as u64 + REPLY;
        if queued > limit {
            let text =
                format!("server {who} has {queued} bytes queued for a peer, more than {limit}");
            self.defer(WIRE_FORMAT, text, &[step]);
        }
    }

    pub(super) fn handle_log_full(&mut self, step: u64, who: Incarnation) -> CheckResult {
        let limit = self.log_limit;
        let longest = self.limits.text as u64 + 1;
        let state = self.state_mut(who);
        state.log_was_full = true;
        let bytes = state.log.len() as u64;
        if bytes + longest <= limit {
            let text = format!("server {who} reported its log of {bytes} bytes as full");
            return violated(BOUNDS, text, &[step]);
        }
        self.sometimes.hit(cases::LOG_FULL);
        Ok(())
    }

    pub(super) fn handle_gap(
        &mut self,
        now: Instant,
        step: u64,
        who: Incarnation,
        peer: u32,
        count: u64,
    ) -> CheckResult {
        let index = peer as usize;
        let state = self.state_mut(who);
        if !state.log_was_full || count == 0 || index >= state.missed.len() {
            let text = format!(
                "server {who} reported {count} dropped messages of server {peer}, but its log is not full"
            );
            return violated(BOUNDS, text, &[step]);
        }
        state.missed[index] += count;
        self.sometimes.hit(cases::MISSED);
        self.queue_watch_event(now, who, WatchEvent::Gap(index, count));
        Ok(())
    }

    /// Checks that a server's gauges are within its limits.
    pub(super) fn check_gauges<M: Chat>(
        &mut self,
        context: &Context<'_, M>,
        host: Host,
    ) -> CheckResult {
        let Some(machine) = context.machine(host) else {
            return Ok(());
        };
        let gauges = machine.gauges();
        let log = (machine.log_bytes(), self.log_limit);
        if let Some((name, value, most)) = excess(&gauges, log, &self.limits, self.hosts) {
            let text = format!("server {host} has {value} {name}, more than {most}");
            // One message with a header may be longer than a small lag limit.
            if name != LAG || value > self.limits.text as u64 + REPLY {
                return violated(BOUNDS, text, &[context.step]);
            }
            self.defer(WIRE_FORMAT, text, &[context.step]);
        }
        for case in full(&gauges, &self.limits) {
            self.sometimes.hit(case);
        }
        Ok(())
    }
}

/// Returns the first gauge that exceeds its limit: its name, its value and the limit. `log` is the
/// size of the log and its limit, in bytes.
fn excess(
    gauges: &Gauges,
    log: (u64, u64),
    limits: &Limits,
    hosts: usize,
) -> Option<(&'static str, u64, u64)> {
    let clients = gauges.masters as u64;
    let reply = log.0 + REPLY;
    let things = [
        (
            "unidentified links",
            gauges.unidentified as u64,
            limits.unidentified as u64,
        ),
        (
            "masters",
            clients,
            (limits.masters + limits.unidentified) as u64,
        ),
        ("bytes of log", log.0, log.1),
        (LAG, gauges.lag_bytes, limits.lag as u64),
        (
            "bytes queued for masters",
            gauges.queued_bytes,
            clients * (limits.replies as u64 + limits.watch as u64 + reply),
        ),
        ("peers", gauges.peers as u64, hosts as u64 - 1),
    ];
    things.into_iter().find(|(_, value, most)| value > most)
}

/// Returns the cases for the soft limits that a server exceeds.
fn full(gauges: &Gauges, limits: &Limits) -> impl Iterator<Item = &'static str> {
    let congested = gauges.lag_bytes > limits.high_water as u64;
    let unread = gauges.queued_bytes > limits.replies as u64;
    let cases = [
        (congested, cases::CONGESTED),
        (unread, cases::UNREAD_REPLIES),
    ];
    cases
        .into_iter()
        .filter_map(|(so, case)| so.then_some(case))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        text: 1,
        unidentified: 2,
        masters: 3,
        accepts: 4,
        high_water: 50,
        lag: 60,
        replies: 700,
        watch: 8000,
    };
    const LOG: (u64, u64) = (90_000, 90_000);
    /// The maximum for five servers with these limits.
    const MOST: Gauges = Gauges {
        peers: 4,
        unidentified: 2,
        masters: 5,
        lag_bytes: 60,
        queued_bytes: 5 * (700 + 8000 + 90_000 + REPLY),
    };

    type More = fn(&mut Gauges);

    #[test]
    fn gauges_may_reach_but_not_exceed_their_limits() {
        assert_eq!(excess(&MOST, LOG, &LIMITS, 5), None);
        let more: [(&str, More); 5] = [
            ("unidentified links", |gauges| gauges.unidentified += 1),
            ("bytes queued for a slow peer", |gauges| {
                gauges.lag_bytes += 1
            }),
            ("bytes queued for masters", |gauges| {
                gauges.queued_bytes += 1
            }),
            ("peers", |gauges| gauges.peers += 1),
            ("masters", |gauges| gauges.masters += 1),
        ];
        for (name, more) in more {
            let mut gauges = MOST;
            more(&mut gauges);
            let excess =
                excess(&gauges, LOG, &LIMITS, 5).map(|(name, value, most)| (name, value - most));
            assert_eq!(excess, Some((name, 1)));
        }
        let excess = excess(&MOST, (LOG.0 + 1, LOG.1), &LIMITS, 5);
        assert_eq!(excess, Some(("bytes of log", LOG.1 + 1, LOG.1)));
    }

    #[test]
    fn soft_limits_are_exceeded_by_one_byte() {
        let past = |lag_bytes, queued_bytes| {
            let gauges = Gauges {
                lag_bytes,
                queued_bytes,
                ..MOST
            };
            full(&gauges, &LIMITS).collect::<Vec<_>>()
        };
        assert_eq!(past(50, 700), [""; 0]);
        assert_eq!(past(51, 700), [cases::CONGESTED]);
        assert_eq!(past(50, 701), [cases::UNREAD_REPLIES]);
    }
}
