//! Checks message delivery: nothing is invented, duplicated, reordered or lost within a session
//! (properties 1 to 4 and 6 to 8).
//!
//! The properties are numbered as in docs/reference/guarantees.md.

use super::client::WatchEvent;
use super::state::{Broadcast, Position, Side};
use super::{
    CheckResult, EMPTY_START, FIFO, INCARNATION_ORDER, Judge, NO_CREATION, NO_DUPLICATION, PREFIX,
    SETTLED, STALL, VALIDITY, cases, past, violated,
};
use chatroom_core::HEARTBEAT;
use chatroom_machine::{Conn, Instant};
use chatroom_sim::names::Incarnation;
use chatroom_sim::observer::{Ending, Violation};
use chatroom_sim::waiver::Cause;
use core::fmt;

/// The minimum framing of a message on a link, in bytes: `msg`, an id of one digit, two spaces and
/// a newline.
const FRAMING: u64 = 7;
/// The longest heartbeat: `ping`, a blank, two digits and a newline, or `ack` with eight digits;
/// plus the lines that begin a session, spread over the first two heartbeats.
const MAX_HEARTBEAT: u64 = 64;

/// A delivery, formatted only when needed, which is rare.
struct Delivery<'a> {
    who: Incarnation,
    text: &'a str,
    from: Incarnation,
}

impl Delivery<'_> {
    /// Describes the delivery with the number of the broadcast.
    fn numbered(&self, number: u64) -> String {
        let Self { who, text, from } = self;
        let text = shown(text);
        format!("server {who} delivered broadcast {number} of {from} ({text})")
    }
}

impl fmt::Display for Delivery<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { who, text, from } = self;
        write!(f, "server {who} delivered {} from {from}", shown(text))
    }
}

impl Judge {
    pub(super) fn handle_broadcast(
        &mut self,
        now: Instant,
        step: u64,
        who: Incarnation,
        text: &str,
    ) -> CheckResult {
        self.attribute(step, who, text)?;
        let state = &mut self.incarnations[who.host.index()][who.number as usize];
        let sessions: Vec<usize> = state.up.iter().copied().flatten().collect();
        let number = state.broadcasts.len() as u64;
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
        state.append(text);
        state.last[who.host.index()] = Some((who.number, number));
        self.queue_watch_event(
            now,
            who,
            WatchEvent::Delivered(who.host.index(), text.into()),
        );
        for link in sessions {
            self.check_lag(step, who, link, written, text.len())?;
        }
        Ok(())
    }

    pub(super) fn handle_delivery(
        &mut self,
        now: Instant,
        step: u64,
        who: Incarnation,
        conn: Conn,
        sender: u32,
        text: &str,
    ) -> CheckResult {
        let (link, side) = self.find_link(who, conn, step)?;
        let state = &mut self.incarnations[who.host.index()][who.number as usize];
        state.append(text);
        state.deliveries += 1;
        self.queue_watch_event(
            now,
            who,
            WatchEvent::Delivered(sender as usize, text.into()),
        );
        if self.damaged {
            return Ok(());
        }
        let [ours, theirs] = match side {
            0 => [0, 1],
            _ => [1, 0],
        };
        let Some(from) = self.links[link].sides[theirs].who else {
            let text =
                format!("server {who} delivered a message from a master's connection {conn}");
            return violated(NO_CREATION, text, &[step]);
        };
        let delivery = Delivery { who, text, from };
        if from.host.0 != u16::try_from(sender).unwrap_or(u16::MAX) {
            return violated(
                NO_CREATION,
                format!("{delivery} as a broadcast of server {sender}"),
                &[step],
            );
        }
        let Some((first, began)) = self.links[link].sides[theirs].first else {
            return violated(
                EMPTY_START,
                format!("{delivery} before their session began"),
                &[step],
            );
        };
        if self.state(who).missed[from.host.index()] > 0 {
            let text = format!("{delivery} after dropping an earlier message from it");
            return violated(FIFO, text, &[step, began]);
        }
        let up = self.links[link].sides[ours].up;
        let number = self.next_number(link, ours, first);
        self.links[link].sides[ours].delivered += 1;
        if let Some(position) = &mut self.state_mut(who).positions[from.host.index()] {
            position.set(now, position.number + 1);
        }
        let expected = self.state(from).broadcasts.get(number as usize);
        let same = expected.is_some_and(|expected| *expected.text == *text);
        if !up {
            let last = self.state(who).last[from.host.index()];
            let newer = last.is_some_and(|(incarnation, _)| incarnation > from.number);
            let property = if newer { INCARNATION_ORDER } else { FIFO };
            let text = format!("{delivery} on a link without a session");
            return violated(property, text, &[step, began]);
        }
        if !same {
            return self.explain(step, began, first, number, &delivery);
        }
        self.check_order(step, who, from, number, &delivery)?;
        self.count_delivery(link, from, number, text);
        Ok(())
    }

    /// Returns the number of the next broadcast due at side `ours` of a session: the number that
    /// the other side announced or, without an announcement, the one that follows from the
    /// session's start.
    fn next_number(&self, link: usize, ours: usize, first: u64) -> u64 {
        let sides = &self.links[link].sides;
        let announced = sides[ours]
            .who
            .zip(sides[1 - ours].who)
            .and_then(|(who, from)| {
                let position = self.state(who).positions[from.host.index()].as_ref()?;
                (position.incarnation == from.number).then_some(position.number)
            });
        announced.unwrap_or(first + sides[ours].delivered)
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
            return if self.damaged {
                Ok(())
            } else {
                let text = format!(
                    "server {who} received a position in broadcasts before the session began"
                );
                violated(EMPTY_START, text, &[step])
            };
        };
        let index = from.host.index();
        if let Some(position) = &mut self.state_mut(who).positions[index] {
            position.end_outage(now);
        }
        if lost > 0 {
            self.state_mut(who).lost += lost;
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
            return violated(FIFO, text, &[step, began]);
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
                return violated(FIFO, text, &[step, began]);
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

    /// Reports which property is broken by a message that is not the next one due.
    fn explain(
        &self,
        step: u64,
        began: u64,
        first: u64,
        number: u64,
        delivery: &Delivery<'_>,
    ) -> CheckResult {
        let Delivery { from, text, .. } = *delivery;
        let broadcasts = &self.state(from).broadcasts;
        let first = first as usize;
        let number = number as usize;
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
        let text = format!("{} {what}{due}", delivery.numbered(index as u64));
        violated(property, text, &events)
    }

    /// Checks the order of a message and the earlier entries of the log.
    fn check_order(
        &mut self,
        step: u64,
        who: Incarnation,
        from: Incarnation,
        number: u64,
        delivery: &Delivery<'_>,
    ) -> CheckResult {
        let position = self.state(who).positions[from.host.index()].as_ref();
        let known = position.is_some_and(|position| position.incarnation == from.number);
        let strict = self.strict;
        let state = self.state_mut(who);
        let last = state.last[from.host.index()].replace((from.number, number));
        let Some((incarnation, last)) = last else {
            return Ok(());
        };
        if incarnation > from.number {
            let host = from.host;
            let text =
                format!("{delivery} after messages of the later incarnation {host}.{incarnation}");
            return violated(INCARNATION_ORDER, text, &[step]);
        }
        if incarnation < from.number {
            self.sometimes.hit(cases::TWO_INCARNATIONS);
            return Ok(());
        }
        if number == last {
            let text = format!("{} twice", delivery.numbered(number));
            return violated(NO_DUPLICATION, text, &[step]);
        }
        if number < last {
            let text = format!("{} after broadcast {last}", delivery.numbered(number));
            return violated(FIFO, text, &[step]);
        }
        if number > last + 1 {
            if strict && !known {
                let text = format!(
                    "{} after broadcast {last}, although no link broke",
                    delivery.numbered(number)
                );
                return violated(FIFO, text, &[step]);
            }
            self.sometimes.hit(cases::GAP);
        }
        Ok(())
    }

    /// Counts a correct arrival.
    fn count_delivery(&mut self, link: usize, from: Incarnation, number: u64, text: &str) {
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
        if self.links[link].had_messages_before {
            self.sometimes.hit(cases::REPEATED_SESSION);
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
        for (number, link) in self.links.iter().enumerate() {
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
                // Messages that were not kept have been announced.
                let missed = self.state(receiver).missed[sender.host.index()];
                let ours = usize::from(core::ptr::eq(to, other));
                let next = self.next_number(number, ours, first) + missed;
                let due = self.state(sender).broadcasts.get(next as usize);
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
                    return violated(VALIDITY, text, &[began, broadcast.step, step]);
                }
            }
        }
        if is_owed {
            self.sometimes.waive(VALIDITY, Cause::EARLY_END, now);
        }
        self.sometimes.add(cases::LASTING_SESSION, whole);
        Ok(())
    }

    /// Checks that no session of a host is stalled while messages are due on it: bytes must keep
    /// arriving, whatever other peers do.
    pub(super) fn check_stalls(&self, now: Instant, step: u64, host: usize) -> CheckResult {
        let Some(state) = self.running(host).filter(|state| !state.shutting_down) else {
            return Ok(());
        };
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
            let broadcasts = &self.state(sender).broadcasts;
            let missed = state.missed[sender.host.index()];
            let ours = usize::from(one.who != Some(state.who));
            let due = broadcasts.get((self.next_number(link, ours, first) + missed) as usize);
            if let Some(due) = due
                && from.up
                && !state.log_was_full
                && past(due.at, STALL, now)
                && past(to.last_received.max(state.resumed_at), STALL, now)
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
                return violated(VALIDITY, text, &[began, due.step, step]);
            }
        }
        Ok(())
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
    pub(super) fn check_counters<M: super::Chat>(
        &self,
        context: &super::Context<'_, M>,
    ) -> Result<(), Violation> {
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
                return violated(super::BOUNDS, text, &[context.step]);
            }
        }
        Ok(())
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
