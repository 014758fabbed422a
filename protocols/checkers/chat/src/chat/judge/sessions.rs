//! Checks message delivery: nothing is invented, duplicated, reordered or lost within a session
//! (properties 1 to 4 and 6 to 8).
//!
//! The properties are numbered as in docs/reference/guarantees.md.

use super::client::WatchEvent;
use super::inbox::Reading;
use super::reach::SMALL_LAG;
use super::state::{Broadcast, IncarnationState, Position, Side};
use super::{
    ARRIVAL_TIME, CheckResult, EMPTY_START, FIFO, INCARNATION_ORDER, Judge, NO_CREATION,
    NO_DUPLICATION, PREFIX, SETTLED, STALL, VALIDITY, WIRE_FORMAT, cases, past, violated,
};
use chatroom_core::HEARTBEAT;
use chatroom_machine::{Conn, Instant};
use chatroom_sim::names::{Host, Incarnation};
use chatroom_sim::observer::Ending;
use chatroom_sim::waiver::Cause;

/// The minimum framing of a message on a link, in bytes: `msg`, an id of one digit, two spaces and
/// a newline.
const FRAMING: u64 = 7;
/// The longest heartbeat: `ping`, a blank, two digits and a newline, or `ack` with eight digits;
/// plus the lines that begin a session, spread over the first two heartbeats.
pub(super) const MAX_HEARTBEAT: u64 = 64;

impl Judge {
    pub(super) fn handle_broadcast(
        &mut self,
        now: Instant,
        step: u64,
        who: Incarnation,
        text: &str,
    ) -> CheckResult {
        let attributed = self.attribute(step, who, text);
        self.append(now, who, who.host.0.into(), text);
        if attributed.is_err() && self.is_of_added_command(text) {
            return Ok(());
        }
        attributed?;
        let state = self.state_mut(who);
        let sessions: Vec<usize> = state.up.iter().copied().flatten().collect();
        state.broadcast_bytes += text.len() as u64 + FRAMING;
        let written = state.broadcast_bytes;
        state.broadcasts.push(Broadcast {
            text: text.into(),
            at: now,
            step,
            sessions: u32::try_from(sessions.len()).unwrap_or(u32::MAX),
            arrived: 0,
            end: written,
        });
        for link in sessions {
            self.check_lag(step, who, link, written, text.len());
        }
        Ok(())
    }

    fn append(&mut self, now: Instant, who: Incarnation, sender: u32, text: &str) {
        self.state_mut(who).append(text);
        let event = WatchEvent::Delivered(sender as usize, text.into());
        self.queue_watch_event(now, who, event);
    }

    /// Returns whether a text may be in a log without a broadcast, as that of `tell 1 TEXT` may.
    fn is_of_added_command(&self, text: &str) -> bool {
        self.added_commands.iter().any(|line| line.ends_with(text))
    }

    /// Returns whether a new session of two servers may leave a gap without announcing it.
    fn may_jump(&self, one: Host, other: Host) -> bool {
        let omits_hello = |host: Host| self.no_hello >> (host.0 % 64) & 1 == 1;
        let is_forgetful = omits_hello(one) || omits_hello(other);
        is_forgetful && !self.strict || self.members.ever_removed(one, other)
    }

    pub(super) fn handle_delivery(
        &mut self,
        now: Instant,
        step: u64,
        who: Incarnation,
        conn: Option<Conn>,
        sender: u32,
        text: &str,
    ) -> CheckResult {
        self.append(now, who, sender, text);
        self.state_mut(who).deliveries += 1;
        let index = sender as usize;
        if self.damaged {
            return Ok(());
        }
        if index >= self.hosts || index == who.host.index() {
            let text = shown(text);
            let text = format!("server {who} delivered {text} from {sender}, which is not a peer");
            return violated(NO_CREATION, text, &[step]);
        }
        // The link does not decide whether the entry is right: the server may have held the message.
        let link = conn.and_then(|conn| self.handles[who.host.index()].get(conn));
        let host = Host(sender as u16);
        let inbox = &self.state(who).inboxes[index];
        let mut readings = inbox.after(
            text,
            &self.incarnations[index],
            self.may_jump(who.host, host),
        );
        if self.is_of_added_command(text) {
            readings.extend(&inbox.readings);
            readings.sort_unstable();
            readings.dedup();
            self.state_mut(who).inboxes[index].readings = readings;
            return Ok(());
        }
        let before = inbox.readings[0];
        let has_dropped = self.state(who).missed[index] > 0;
        let Some(&Reading {
            incarnation: Some(number),
            next,
            ..
        }) = readings.first().filter(|_| !has_dropped)
        else {
            return self.explain(step, who, host, link, text);
        };
        let from = Incarnation { host, number };
        if before.incarnation.is_some_and(|before| before < number) {
            self.sometimes.hit(cases::TWO_INCARNATIONS);
        } else if before.incarnation.is_some() && next > before.next + 1 {
            self.sometimes.hit(cases::GAP);
        }
        self.count_delivery(from, next - 1, text);
        let state = self.state_mut(who);
        state.inboxes[index].readings = readings;
        if let Some(position) = &mut state.positions[index] {
            position.set(now, position.number + 1);
        }
        let session = state.up[index];
        let Some((link, side)) = link.filter(|(link, _)| session == Some(*link)) else {
            let text = shown(text);
            let text = format!("server {who} delivered {text} from {from} outside their session");
            self.defer(ARRIVAL_TIME, text, &[step]);
            return Ok(());
        };
        self.links[link].sides[side].delivered += 1;
        if self.links[link].had_messages_before {
            self.sometimes.hit(cases::REPEATED_SESSION);
        }
        Ok(())
    }

    /// Returns the first broadcast of `from` that `who` has neither delivered nor reported as
    /// dropped. Their session began with broadcast `first`.
    fn due(&self, who: Incarnation, from: Incarnation, first: u64) -> Option<&Broadcast> {
        let state = self.state(who);
        let inbox = &state.inboxes[from.host.index()];
        let next = inbox.due(from.number, first, self.may_jump(who.host, from.host));
        let next = next + state.missed[from.host.index()];
        self.state(from).broadcasts.get(next as usize)
    }

    /// Handles the announcement of a peer's next broadcast: the one after those already received
    /// or, if there are none, the first of the session. Lost broadcasts are announced with it, and
    /// may only result from a small lag limit.
    pub(super) fn handle_stream_started(
        &mut self,
        now: Instant,
        step: u64,
        who: Incarnation,
        conn: Conn,
        count: u64,
        lost: u64,
    ) -> CheckResult {
        let (link, side) = self.find_link(who, conn, step)?;
        let theirs = 1 - side;
        let other = &self.links[link].sides[theirs];
        let (Some(from), Some((first, began))) = (other.who, other.first) else {
            if !self.damaged {
                let text = format!(
                    "server {who} received a position in broadcasts before the session began"
                );
                self.defer(WIRE_FORMAT, text, &[step]);
            }
            return Ok(());
        };
        let index = from.host.index();
        if let Some(position) = &mut self.state_mut(who).positions[index] {
            position.end_outage(now);
        }
        if lost > 0 {
            let state = self.state_mut(who);
            state.lost += lost;
            *state.inboxes[index].lost.entry(from.number).or_default() += lost;
            self.queue_watch_event(now, who, WatchEvent::Gap(index, lost));
        }
        let before = (count as usize).checked_sub(1);
        let before = before.and_then(|last| self.state(from).broadcasts.get(last));
        self.links[link].sides[theirs].base = before.map_or(0, |broadcast| broadcast.end);
        let known = self.state(who).positions[index].clone();
        let known = known.filter(|position| position.incarnation == from.number);
        if let Some(mut position) = known.clone()
            && self.state(who).log_was_full
        {
            // Broadcasts that do not fit into the log count as well, and are announced later.
            position.set(now, position.number + lost);
            self.state_mut(who).positions[index] = Some(position);
            return Ok(());
        }
        if self.members.ever_removed(who.host, from.host) {
            // The server that removed the other had forgotten its position.
            self.state_mut(who).positions[index] = Some(Position::new(from.number, count, now));
            return Ok(());
        }
        let expected = known
            .as_ref()
            .map_or(first, |position| position.number + lost);
        if !self.damaged && (count != expected || known.is_none() && lost > 0) {
            let text = format!(
                "server {who} continues after {count} broadcasts of {from}, {lost} of them lost: expected {expected}"
            );
            self.defer_either(text, &[step, began]);
        }
        if lost > 0 {
            self.sometimes.hit(cases::GAP);
            let state = self.state(from);
            let ends = known.and_then(|position| {
                let last = position.known.checked_sub(1)?;
                let last = state.broadcasts.get(last as usize);
                last.map(|broadcast| broadcast.end)
            });
            let kept = state.broadcast_bytes - ends.unwrap_or(0);
            if kept <= self.limits.lag as u64 && !self.damaged {
                let text = format!(
                    "server {who} lost {lost} broadcasts that are within the last {kept} bytes of {from}"
                );
                // Headers and other messages may fill a small limit.
                if self.limits.lag >= SMALL_LAG {
                    return violated(FIFO, text, &[step, began]);
                }
                self.defer(WIRE_FORMAT, text, &[step, began]);
            }
        } else if known.is_some() {
            self.sometimes.hit(cases::RESUMED);
        }
        let position = &mut self.state_mut(who).positions[index];
        match position {
            Some(position) if position.incarnation == from.number => position.set(now, count),
            _ => *position = Some(Position::new(from.number, count, now)),
        }
        Ok(())
    }

    /// Reports which property is broken by an entry from `host` that is not the next one due. It is
    /// blamed on the session of `link`, or else on the latest one.
    fn explain(
        &self,
        step: u64,
        who: Incarnation,
        host: Host,
        link: Option<(usize, usize)>,
        text: &str,
    ) -> CheckResult {
        let state = self.state(who);
        let links = link.map(|(link, _)| link).into_iter();
        let session = links
            .chain(state.latest_link[host.index()])
            .flat_map(|link| &self.links[link].sides)
            .find_map(|side| side.who.filter(|from| from.host == host).zip(side.first));
        let entry = shown(text);
        let Some((from, (first, began))) = session else {
            let text =
                format!("server {who} delivered {entry} from {host} before their session began");
            return violated(EMPTY_START, text, &[step]);
        };
        let delivery = format!("server {who} delivered {entry} from {from}");
        let inbox = &state.inboxes[host.index()];
        if state.missed[host.index()] > 0 {
            let text = format!("{delivery} after dropping an earlier message from it");
            return violated(FIFO, text, &[step, began]);
        }
        let latest = inbox.readings[0].incarnation.unwrap_or(0);
        let has_text =
            |sender: &&IncarnationState| sender.broadcasts.iter().any(|sent| *sent.text == *text);
        if (link.is_none() || from.number < latest)
            && let Some(earlier) = self.incarnations[host.index()][..latest as usize]
                .iter()
                .rfind(has_text)
        {
            let text = format!(
                "server {who} delivered {entry} from {} after messages of the later incarnation {host}.{latest}",
                earlier.who
            );
            return violated(INCARNATION_ORDER, text, &[step]);
        }
        let broadcasts = &self.state(from).broadcasts;
        let number = inbox.due(from.number, first, self.may_jump(who.host, host)) as usize;
        let earliest = inbox.sessions.iter().find(|(of, _)| *of == from.number);
        let first = earliest.map_or(first, |(_, first)| *first) as usize;
        let expected = broadcasts.get(number);
        let due = expected.map_or_else(String::new, |expected| {
            format!(": expected broadcast {number} ({})", shown(&expected.text))
        });
        let mut events = vec![step, began];
        events.extend(expected.map(|expected| expected.step));
        let dead = self.state(from).ended.is_some();
        if let Some(expected) = expected
            && expected.text.starts_with(text)
        {
            let property = if dead { PREFIX } else { NO_CREATION };
            let whole = shown(&expected.text);
            let text = format!("{delivery}, truncated from broadcast {number} ({whole})");
            return violated(property, text, &events);
        }
        let found = |from: usize, to: usize| {
            let range = from.min(broadcasts.len())..to.min(broadcasts.len());
            broadcasts[range.clone()]
                .iter()
                .position(|broadcast| *broadcast.text == *text)
                .map(|index| range.start + index)
        };
        let (property, what, index) = if let Some(index) = found(number, broadcasts.len()) {
            let property = if dead { PREFIX } else { FIFO };
            (property, "too early", index)
        } else if let Some(index) = found(first, number) {
            (NO_DUPLICATION, "twice", index)
        } else if let Some(index) = found(0, first) {
            (EMPTY_START, "from before the session", index)
        } else {
            let text = format!("{delivery}, which never broadcast it{due}");
            return violated(NO_CREATION, text, &events);
        };
        events.push(broadcasts[index].step);
        let text =
            format!("server {who} delivered broadcast {index} of {from} ({entry}) {what}{due}");
        violated(property, text, &events)
    }

    /// Counts a correct arrival.
    fn count_delivery(&mut self, from: Incarnation, number: u64, text: &str) {
        let state = &mut self.incarnations[from.host.index()][from.number as usize];
        let (before, rest) = state.broadcasts.split_at_mut(number as usize);
        rest[0].arrived += 1;
        if before
            .last()
            .is_some_and(|before| before.arrived > 0 && *before.text == *text)
        {
            self.sometimes.hit(cases::SAME_TEXT);
        }
        if text.starts_with("ping ") || text.starts_with("msg ") {
            self.sometimes.hit(cases::WIRE_TEXT);
        }
        if text.len() + 3 >= self.limits.text {
            self.sometimes.hit(cases::LONGEST);
        }
    }

    /// Checks that everything broadcast on sessions that still stand has arrived, unless it is
    /// recent, still in flight, or excused by a recent fault.
    pub(super) fn check_validity(&mut self, now: Instant, step: u64) -> CheckResult {
        if self.damaged {
            return Ok(());
        }
        let mut whole = 0;
        let mut is_owed = false;
        let mut overdue = None;
        for link in &self.links {
            let [one, other] = &link.sides;
            if !one.up || !other.up {
                continue;
            }
            for (from, to) in [(one, other), (other, one)] {
                let (Some(sender), Some(receiver), Some((first, began))) =
                    (from.who, to.who, from.first)
                else {
                    continue;
                };
                whole += u64::from(to.delivered > 0);
                let due = self.due(receiver, sender, first);
                is_owed |= due.is_some();
                let late = due.filter(|broadcast| past(broadcast.at, SETTLED, now));
                if let Some(broadcast) = late
                    && !in_flight(to, from.sent, broadcast.end.saturating_sub(from.base), now)
                    && !self.is_paused(sender.host)
                    && !self.is_paused(receiver.host)
                    && past(
                        self.last_fault_between(sender.host, receiver.host, now),
                        SETTLED,
                        now,
                    )
                {
                    let text = format!(
                        "server {sender} broadcast {} at {}, which never reached {receiver}, although their session lasted to the end",
                        shown(&broadcast.text),
                        broadcast.at
                    );
                    let events = [began, broadcast.step, step];
                    // On a busy link, it may be behind headers or have arrived only just now.
                    if past(to.last_busy, SETTLED, now) {
                        return violated(VALIDITY, text, &events);
                    }
                    overdue = Some((text, events));
                }
            }
        }
        if let Some((text, events)) = overdue {
            self.defer_either(text, &events);
        }
        if is_owed {
            self.sometimes.waive(VALIDITY, Cause::EARLY_END, now);
        }
        self.sometimes.add(cases::LASTING_SESSION, whole);
        Ok(())
    }

    /// Finds a session of a host on which no bytes arrive, although messages are due on it.
    pub(super) fn find_stall(
        &self,
        now: Instant,
        step: u64,
        host: usize,
    ) -> Option<(String, [u64; 3])> {
        let state = self.running(host).filter(|state| !state.shutting_down)?;
        for link in state.up.iter().copied().flatten() {
            let [one, other] = &self.links[link].sides;
            let (to, from) = if one.who == Some(state.who) {
                (one, other)
            } else {
                (other, one)
            };
            let (Some(sender), Some((first, began))) = (from.who, from.first) else {
                continue;
            };
            if past(to.last_received.max(state.resumed_at), STALL, now)
                && let Some(due) = self.due(state.who, sender, first)
                && from.up
                && !state.log_was_full
                && past(due.at, STALL, now)
                && !self.damaged
                && past(
                    self.last_fault_between(sender.host, state.who.host, now),
                    SETTLED,
                    now,
                )
            {
                let text = format!(
                    "server {sender} broadcast {} at {}, but {} has received nothing on their session since {}",
                    shown(&due.text),
                    due.at,
                    state.who,
                    to.last_received
                );
                return Some((text, [began, due.step, step]));
            }
        }
        None
    }

    /// Counts the broadcasts of killed incarnations that reached only some peers.
    pub(super) fn count_partial_arrivals(&mut self) {
        let mut partial = 0;
        for state in self.incarnations.iter().flatten() {
            if matches!(state.ended, Some(Ending::Killed(_) | Ending::Crashed)) {
                let reached_some = |broadcast: &&Broadcast| {
                    broadcast.arrived > 0 && broadcast.arrived < broadcast.sessions
                };
                partial += state.broadcasts.iter().filter(reached_some).count() as u64;
            }
        }
        self.sometimes.add(cases::PARTIAL_DELIVERY, partial);
    }

    /// Returns whether the last broadcast and the last fault are so old that all their effects have
    /// happened.
    fn is_quiet(&self, now: Instant) -> bool {
        let mut last = self
            .incarnations
            .iter()
            .flatten()
            .filter_map(|state| state.broadcasts.last());
        last.all(|broadcast| past(broadcast.at, SETTLED + STALL, now)) && self.are_faults_over(now)
    }

    /// Checks that a server's counters agree with what was observed.
    pub(super) fn check_counters<M: super::Chat>(&mut self, context: &super::Context<'_, M>) {
        for incarnations in &self.incarnations {
            let Some(state) = incarnations.last().filter(|state| state.ended.is_none()) else {
                continue;
            };
            let Some(machine) = context.machine(state.who.host) else {
                continue;
            };
            let counters = machine.counters();
            let counted = [counters.broadcasts, counters.deliveries, counters.missed];
            // The latest messages that were not kept are announced a little later.
            let announced: u64 = state.missed.iter().sum();
            let missed = if self.is_quiet(context.now) {
                announced + state.lost
            } else {
                counters.missed
            };
            let reported = [state.broadcasts.len() as u64, state.deliveries, missed];
            if counted != reported {
                let text = format!(
                    "server {} counted {counted:?} broadcasts, deliveries and dropped messages, but reported {reported:?}",
                    state.who
                );
                return self.defer_either(text, &[context.step]);
            }
        }
    }
}

/// Returns whether a broadcast may still be in flight to side `to`, on a narrow link for example.
/// It ends at byte `end` of all broadcasts on the session, and the sender has sent `sent` bytes.
fn in_flight(to: &Side, sent: u64, end: u64, now: Instant) -> bool {
    let more = to.within_line || to.received < sent;
    let beats = now.as_micros() / HEARTBEAT.as_micros() + 2;
    more && !past(to.last_received, STALL, now) && to.received < end + beats * MAX_HEARTBEAT
}

/// Returns a message in quotes, shortened if it is long.
pub(super) fn shown(text: &str) -> String {
    const MAX: usize = 40;
    if text.chars().nth(MAX).is_none() {
        return format!("{text:?}");
    }
    let head: String = text.chars().take(MAX).collect();
    format!("{head:?}… ({} bytes)", text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broadcast_is_in_flight_while_earlier_bytes_may_arrive() {
        let now = Instant::ZERO + HEARTBEAT.times(5);
        let last_received = now - STALL;
        let side = |within_line, received, last_received| Side {
            within_line,
            received,
            last_received,
            ..Side::default()
        };
        // Seven heartbeats may precede its last byte.
        let last = 1000 + 7 * MAX_HEARTBEAT;
        let in_flight = |side, sent| in_flight(&side, sent, 1000, now);
        assert!(in_flight(side(true, last - 1, last_received), 0));
        assert!(!in_flight(side(true, last, last_received), 0));
        assert!(in_flight(side(false, 10, last_received), 11));
        assert!(!in_flight(side(false, 10, last_received), 10));
        assert!(!in_flight(side(false, 10, last_received), 9));
        let before = Instant::from_micros(last_received.as_micros() - 1);
        assert!(!in_flight(side(true, 10, before), 11));
    }
}
