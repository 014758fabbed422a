//! Recovery after this process was suspended: stopped or not scheduled, as by SIGSTOP or a paused
//! VM. Links get a grace period before their peers are suspected. Under a fail-stop protocol, a
//! server that its peers may have declared failed also behaves as if it had crashed.
//!
//! Three-phase commit needs this, because its servers proceed without a peer that they suspect. A
//! server whose process or disk stalled for the suspicion timeout therefore closes its links, and
//! rejoins as if it had restarted. The disk's timeout doubles after each stall, up to a minute.

use super::Mesh;
use crate::config::WAKEUP_SLACK;
use crate::event::CloseReason;
use crate::outputs::Outputs;
use crate::slots::Owner;
use crate::timers::Timer;
use chatroom_machine::{Conn, Duration, Instant};

impl Mesh {
    /// Gives every link a grace period after this process was suspended: it could not receive
    /// anything, and if the whole machine was suspended, all its processes resume at once. A link
    /// that has not been heard since its last grace period gets no new one.
    pub(crate) fn grant_grace_period(&mut self, now: Instant) {
        let until = now + self.times.heartbeat;
        for &slot in &self.link_slots {
            let Some(link) = &mut self.links[slot] else {
                continue;
            };
            link.grace_until.get_or_insert(until);
        }
    }

    /// Returns whether a gap between two calls means that this process was suspended.
    pub(crate) fn was_suspended(&self, gap: Duration) -> bool {
        gap > self.times.heartbeat + WAKEUP_SLACK
    }

    /// Returns whether this server's heartbeats are so late, because its process stalled, that
    /// peers may consider it failed.
    pub(crate) fn may_be_suspected(&self, out: &Outputs) -> bool {
        let beats = self.times.heartbeat + WAKEUP_SLACK;
        let late = self
            .times
            .suspicion
            .as_micros()
            .saturating_sub(beats.as_micros());
        let late = Duration::from_micros(late).max(WAKEUP_SLACK);
        self.up > 0 && out.timers.is_late(Timer::Heartbeat, out.now, late)
    }

    /// Effectively disables heartbeats and timeouts. Used for a hosted service, whose links are
    /// multiplexed over those of a host node that detects failures itself.
    pub(crate) const fn disable_failure_detection(&mut self) {
        self.times.heartbeat = Duration::from_millis(1_800_000);
        self.times.suspicion = Duration::from_millis(3_600_000);
        self.times.greeting = self.times.suspicion;
        self.times.dial = self.times.suspicion;
    }

    /// Closes all links and makes no new ones, so that peers consider this server failed.
    pub(crate) fn isolate(&mut self, out: &mut Outputs) {
        self.isolated = true;
        out.gate(Owner::Mesh).held = true;
        self.peers.iter_mut().for_each(|peer| peer.redial = None);
        self.end_where(out, |_, _| Some(CloseReason::Silent));
        let next = out.now + self.times.heartbeat;
        out.timers.set(Timer::Heartbeat, Some(next));
    }

    /// Undoes [`Self::isolate`]: accepts links and dials peers again.
    pub(crate) fn rejoin(&mut self, out: &mut Outputs) {
        self.isolated = false;
        out.gate(Owner::Mesh).held = false;
        for peer in 0..self.id {
            self.dial(out, peer);
        }
    }

    /// Ends the grace period of a link on which bytes were received, once the link has identified
    /// its peer.
    pub(crate) fn end_grace_period(&mut self, conn: Conn) {
        if let Some(link) = self.links[conn.slot()].as_mut()
            && link.peer().is_some()
        {
            link.grace_until = None;
        }
    }
}
