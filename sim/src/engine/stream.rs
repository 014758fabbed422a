//! How bytes and ends of streams travel along an established link.

use super::host::Slot;
use super::queue::Kind;
use super::{Flow, Run};
use crate::names::Peer;
use crate::net::link::State;
use crate::observer::{Cause, Event};
use crate::random::Choice;
use chatroom_machine::{Disconnect, Machine, gather};

/// The longest wait, in microseconds, before the transport accepts the rest of a write that it
/// accepted in part.
pub(crate) const SHORT_WRITE_WAIT: u64 = 500;
/// How long a blocked window update waits before it is sent again, in microseconds.
const WINDOW_PROBE: u64 = 50_000;

// The keys of the choices made for one write.
const SPLIT: u64 = 0;
const SHORT: u64 = 1;
const SHORT_BY: u64 = 2;
const SHORT_WAIT: u64 = 3;
const CHUNKS: u64 = 4;
const CHUNK: u64 = 16;
const CUT: u64 = 32;
const DAMAGE: u64 = 48;

impl Run<'_> {
    /// Passes a machine's pending bytes to the transport, as far as there is room.
    pub(super) fn pump(&mut self, host: usize, slot: Slot) -> Flow {
        let Slot { conn, link, side } = slot;
        if self.links[link].sides[side].state != State::Live {
            return Ok(());
        }
        let who = self.who(host);
        self.last_call = (who.host.0, "pending");
        loop {
            let Some(machine) = self.machines[host].as_ref() else {
                return Ok(());
            };
            let pipe = &mut self.links[link].pipes[side];
            let room = pipe.room();
            // At least one byte, to learn whether any are pending.
            let pending = gather(machine, conn, room.max(1));
            if pending.is_empty() {
                return Ok(());
            }
            if room == 0 {
                pipe.writer_waits = true;
                return Ok(());
            }
            let choice = pipe.draw();
            let mut count = pending.len();
            let short = choice.at(SHORT).chance(self.net.short_write);
            if short {
                let part = choice.at(SHORT_BY).between(1, count as u64);
                count = usize::try_from(part).unwrap_or(count);
            }
            let bytes = &pending[..count];
            let offset = pipe.sent;
            pipe.append(bytes);
            let link_serial = self.links[link].serial;
            for fault in [&mut self.damage, &mut self.rollback] {
                if fault.has_reached(host) {
                    fault.mark(link_serial, side, offset);
                }
            }
            if let Some(flood) = &mut self.flood {
                // The world describes only what servers send to each other.
                let is_to_server = matches!(self.links[link].sides[1 - side].peer, Peer::Host(_));
                let describe = |body: &[u8]| is_to_server.then(|| self.world.describe(body))?;
                flood.sent(host, (link_serial, side), bytes, &describe);
            }
            let event = Event::Sent {
                who,
                conn,
                link: link_serial,
                offset,
                bytes,
            };
            self.reporter.report(self.now, &self.machines, &event)?;
            self.transmit(link, side, count, choice);
            if let Some((machine, now)) = self.call(host, "handle_sent")
                && machine.handle_sent(now, conn, count).is_err()
            {
                return self.check_contract(host);
            }
            if short {
                let wait = choice.at(SHORT_WAIT).between(1, SHORT_WRITE_WAIT);
                let at = self.at(link, side);
                self.queue.push(self.now + wait, Kind::Room(at));
                return Ok(());
            }
        }
    }

    /// Sends the last `count` appended bytes, whole or in chunks.
    pub(super) fn transmit(&mut self, link: usize, side: usize, count: usize, choice: Choice) {
        if self.links[link].pipes[side].severed {
            return;
        }
        let mut chunks = 1;
        if choice.at(SPLIT).chance(self.net.split) {
            chunks = choice.at(CHUNKS).between(2, 4);
        }
        let damage = self
            .direction(link, side)
            .map_or(0, |direction| direction.damage);
        let mut left = count;
        for chunk in 0..chunks {
            if left == 0 {
                break;
            }
            let len = if chunk + 1 == chunks {
                left
            } else {
                let len = choice.at(CUT + chunk).between(1, left as u64);
                usize::try_from(len).unwrap_or(left)
            };
            let at = self.flight(link, side, choice.at(CHUNK + chunk));
            let serial = self.links[link].serial;
            let pipe = &mut self.links[link].pipes[side];
            let harm = choice.at(DAMAGE + chunk);
            if harm.chance(damage) {
                pipe.damage(left, len, harm.at(0));
                self.damage.mark(serial, side, pipe.sent - left as u64);
            }
            pipe.schedule(at, len);
            left -= len;
        }
        self.arm(link, side);
    }

    /// Makes sure that an event is queued for the arrival of the next chunk that `side` sent.
    pub(super) fn arm(&mut self, link: usize, side: usize) {
        let now = self.now;
        let pipe = &mut self.links[link].pipes[side];
        if pipe.armed {
            return;
        }
        if let Some(at) = pipe.next_at() {
            pipe.armed = true;
            let name = self.at(link, side);
            self.queue.push(at.max(now), Kind::Arrive(name));
        }
    }

    /// Retransmits what a cut held back.
    pub(super) fn retransmit(&mut self, link: usize, side: usize) {
        let resend = self.net.resend.as_micros();
        let now = self.now;
        let pipe = &mut self.links[link].pipes[side];
        if pipe.next_at().is_some() && !pipe.armed {
            let wait = pipe.draw().between(1, resend.max(1));
            pipe.hold(now + wait);
            self.arm(link, side);
        }
    }

    pub(super) fn arrive(&mut self, link: usize, side: usize) -> Flow {
        self.links[link].pipes[side].armed = false;
        if self.blocked(link, side) {
            return Ok(());
        }
        let reader = &self.links[link].sides[1 - side];
        match reader.state {
            State::Waiting | State::SynReceived | State::Queued | State::Silent => Ok(()),
            State::Gone => {
                self.answer_with_reset(link, 1 - side);
                Ok(())
            }
            State::Live => match reader.peer {
                Peer::Client(client) => self.client_receive(client, link),
                Peer::Host(who) => {
                    let slot = Slot {
                        conn: reader.conn,
                        link,
                        side: 1 - side,
                    };
                    self.receive(who.host.index(), slot)
                }
            },
        }
    }

    /// Answers bytes for a side that nobody holds with a reset.
    fn answer_with_reset(&mut self, link: usize, side: usize) {
        let pipe = &mut self.links[link].pipes[1 - side];
        let count = pipe.arrived(self.now, usize::MAX);
        pipe.consume(count);
        if pipe.at_end(self.now) {
            pipe.take_end();
        }
        self.notify_writer(link, 1 - side);
        self.arm(link, 1 - side);
        if count > 0 {
            self.send_reset(link, side);
        }
    }

    /// Delivers what has arrived to a machine, if it is awake and reads.
    pub(super) fn receive(&mut self, host: usize, slot: Slot) -> Flow {
        let Slot { conn, link, side } = slot;
        let serial = self.links[link].serial;
        let limit = self.net.read as usize;
        loop {
            let held = &self.links[link];
            if held.sides[side].state != State::Live
                || !held.sides[side].reading
                || !self.hosts[host].is_awake()
                || self.blocked(link, 1 - side)
            {
                return Ok(());
            }
            let count = held.pipes[1 - side].arrived(self.now, limit);
            if count == 0 {
                break;
            }
            let who = self.who(host);
            self.watch_output(host, None);
            let pipe = &self.links[link].pipes[1 - side];
            for fault in [&mut self.damage, &mut self.rollback] {
                fault.read(host, serial, 1 - side, pipe.read + count as u64);
            }
            let mut bytes = pipe.front(count);
            let mut report = |offset, bytes: &[u8]| {
                let event = Event::Received {
                    who,
                    conn,
                    link: serial,
                    offset,
                    bytes,
                };
                self.reporter.report(self.now, &self.machines, &event)
            };
            let mut filtered = Vec::new();
            if let Some(faults) = &mut self.message_faults
                && let Some(from) = self.links[link].host(1 - side)
            {
                for (offset, chunk) in faults.filter(serial, from, who.host, bytes) {
                    report(offset, &chunk)?;
                    filtered.extend(chunk);
                }
                bytes = &filtered;
            } else {
                report(pipe.read, bytes)?;
            }
            self.last_call = (who.host.0, "handle_bytes");
            let now = self.hosts[host].clock.local(self.now);
            if let Some(machine) = self.machines[host].as_mut().filter(|_| !bytes.is_empty()) {
                // An error is a breach, which the drain reports.
                let _ = machine.handle_bytes(now, conn, bytes);
            }
            self.links[link].pipes[1 - side].consume(count);
            self.notify_writer(link, 1 - side);
            self.drain(host)?;
            self.watch_output(host, Some(count));
        }
        if self.links[link].pipes[1 - side].at_end(self.now) {
            self.links[link].pipes[1 - side].take_end();
            self.report_disconnect(host, slot, Disconnect::Finished)?;
        } else {
            self.arm(link, 1 - side);
        }
        Ok(())
    }

    /// Tells a machine that the other side finished, or that the connection broke.
    fn report_disconnect(&mut self, host: usize, slot: Slot, loss: Disconnect) -> Flow {
        let held = &self.links[slot.link];
        let event = Event::Lost {
            who: self.who(host),
            conn: slot.conn,
            link: held.serial,
            loss,
            cause: held.sides[slot.side].cause,
        };
        self.reporter.report(self.now, &self.machines, &event)?;
        let conn = slot.conn;
        if loss == Disconnect::Broken {
            self.hosts[host].unbind(conn);
            self.links[slot.link].sides[slot.side].state = State::Gone;
            self.release(slot.link);
        }
        if let Some((machine, now)) = self.call(host, "handle_disconnected") {
            // An error is a breach, which the drain reports.
            let _ = machine.handle_disconnected(now, conn, loss);
        }
        self.drain(host)
    }

    /// Notifies a waiting writer after the reader took bytes that `side` sent. As on Linux, a third
    /// of the buffer must be free.
    pub(super) fn notify_writer(&mut self, link: usize, side: usize) {
        let pipe = &self.links[link].pipes[side];
        if pipe.writer_waits && pipe.is_writable() {
            self.links[link].pipes[side].writer_waits = false;
            let arrival = self.arrival(link, 1 - side);
            let at = self.at(link, side);
            self.queue.push(arrival, Kind::Room(at));
        }
    }

    /// Tells a writer that there is room.
    pub(super) fn room(&mut self, link: usize, side: usize) -> Flow {
        if self.blocked(link, 1 - side) {
            let at = self.at(link, side);
            self.queue.push(self.now + WINDOW_PROBE, Kind::Room(at));
            return Ok(());
        }
        if self.links[link].sides[side].state != State::Live {
            return Ok(());
        }
        if let Peer::Client(client) = self.links[link].sides[side].peer {
            return self.client_pump(client);
        }
        match self.holder(link, side) {
            Some((host, slot)) if self.hosts[host].is_awake() => {
                self.pump(host, slot)?;
                self.drain(host)
            }
            // Pending bytes are sent when the host resumes.
            Some(_) | None => Ok(()),
        }
    }

    /// Closes a machine's connection, or cancels its dial.
    pub(super) fn close(&mut self, host: usize, slot: Slot, resets: bool) -> Flow {
        let Slot { conn, link, side } = slot;
        let event = Event::Closed {
            who: self.who(host),
            conn,
            link: self.links[link].serial,
        };
        self.hosts[host].unbind(conn);
        let held = &mut self.links[link];
        if held.sides.iter().all(|side| side.state == State::Waiting) {
            held.sides[side].state = State::Gone;
            self.release(link);
        } else if resets {
            self.reset_side(link, side);
        } else {
            self.close_side(link, side);
        }
        self.reporter.report(self.now, &self.machines, &event)
    }

    /// Closes a side: gracefully, or with a reset if bytes are unread, as kernels do.
    pub(super) fn close_side(&mut self, link: usize, side: usize) {
        if self.links[link].pipes[1 - side].arrived(self.now, 1) > 0 {
            self.reset_side(link, side);
        } else {
            self.finish_and_release(link, side);
        }
    }

    /// Resets a link because a side closes it with bytes unread. What that side has in flight may
    /// be lost.
    fn reset_side(&mut self, link: usize, side: usize) {
        let pipe = &mut self.links[link].pipes[side];
        let choice = pipe.draw();
        pipe.truncate(self.now, choice);
        self.send_reset(link, side);
    }

    /// Ends the stream after the bytes that a side sent. The side continues to read.
    pub(super) fn finish_side(&mut self, link: usize, side: usize) {
        let arrival = self.arrival(link, side);
        let pipe = &mut self.links[link].pipes[side];
        if !pipe.severed {
            pipe.finish(arrival);
        }
        self.arm(link, side);
    }

    /// Ends the stream after the bytes that a side sent, and releases the side.
    pub(super) fn finish_and_release(&mut self, link: usize, side: usize) {
        let arrival = self.arrival(link, side);
        let held = &mut self.links[link];
        held.sides[side].state = State::Gone;
        if !held.pipes[side].severed {
            held.pipes[side].finish(arrival);
        }
        self.arm(link, side);
        // Bytes that arrive later are answered with a reset.
        self.arm(link, 1 - side);
        self.release(link);
    }

    /// Resets the link after the bytes that a side sent, and releases the side.
    pub(super) fn send_reset(&mut self, link: usize, side: usize) {
        let arrival = self.arrival(link, side);
        let held = &mut self.links[link];
        held.sides[side].state = State::Gone;
        if !held.resets[1 - side] && !held.pipes[side].severed {
            held.resets[1 - side] = true;
            let at = arrival.max(held.pipes[side].last_at());
            let name = self.at(link, 1 - side);
            self.queue.push(at, Kind::Reset(name));
        }
        self.arm(link, side);
        self.release(link);
    }

    /// Sends a side the reset of a link that the plan breaks.
    pub(super) fn plan_reset(&mut self, link: usize, side: usize) {
        let arrival = self.arrival(link, 1 - side);
        let held = &mut self.links[link];
        held.sides[side].cause = Cause::Plan;
        if !held.resets[side] {
            held.resets[side] = true;
            let at = arrival.max(held.pipes[1 - side].last_at());
            let name = self.at(link, side);
            self.queue.push(at, Kind::Reset(name));
        }
    }

    pub(super) fn reset(&mut self, link: usize, side: usize) -> Flow {
        self.links[link].resets[side] = false;
        if self.blocked(link, 1 - side) {
            // The reset is lost and not sent again, but the next bytes from this side are answered
            // with another.
            return Ok(());
        }
        let held = &mut self.links[link];
        match held.sides[side].state {
            State::Gone | State::Silent => Ok(()),
            State::Waiting if side == 0 => self.refusal(link),
            State::Waiting | State::SynReceived | State::Queued => {
                held.sides[side].broken = true;
                Ok(())
            }
            State::Live => match held.sides[side].peer {
                Peer::Client(client) => self.client_lost(client, Disconnect::Broken),
                Peer::Host(who) if self.hosts[who.host.index()].paused => {
                    held.sides[side].broken = true;
                    Ok(())
                }
                Peer::Host(_) => self.report_break(link, side),
            },
        }
    }

    /// Tells a machine that a link broke. If the machine reads, it first receives what arrived
    /// before.
    pub(super) fn report_break(&mut self, link: usize, side: usize) -> Flow {
        let Some((host, slot)) = self.holder(link, side) else {
            return Ok(());
        };
        self.receive(host, slot)?;
        if self.links[link].sides[side].state == State::Live {
            self.report_disconnect(host, slot, Disconnect::Broken)?;
        }
        Ok(())
    }
}
