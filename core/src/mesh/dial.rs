//! Dials the peers with lower ids. The backoff between attempts grows with failures, with
//! short-lived sessions, and with the number of missing peers.
//!
//! A peer that is incompatible, for example because it runs another protocol, is dialled every 700 ms.
//! For other peers, the delay is drawn at random between half of a bound (about seven eighths, if many
//! peers are missing) and the full bound. By default the bound is:
//! - 10 ms, doubling to 80 ms, and reset to 10 ms once a session has lasted 250 ms;
//! - up to 400 ms while sessions are shorter than that;
//! - up to 2.5 ms for each missing peer if more than 32 are missing, but at most 2.5 s. The bound
//!   starts at a sixteenth of this cap, if that is more than 10 ms. For a peer that has been up
//!   before, the bound doubles only up to 900 ms, and then grows by a sixteenth with each failure.

use super::Mesh;
use crate::config::{
    BACKOFF_FLAPPING, BACKOFF_INCOMPATIBLE, BACKOFF_MANY_MISSING, BACKOFF_PER_MISSING_PEER,
    BACKOFF_RETURNING_PEER,
};
use crate::event::CloseReason;
use crate::link::{Link, Role};
use crate::outputs::Outputs;
use crate::slots::Owner;
use crate::timers::Timer;
use chatroom_machine::{Action, ApiMisuse, Conn, Dialled, RemoteId};
use chatroom_machine::{Duration, Instant};

/// Returns the cap on the pause between two dials of a peer while `missing` peers are missing,
/// which applies if it exceeds the configured cap. It grows with their number, so that the total
/// rate of dials is bounded.
fn max_pause(missing: u32) -> Duration {
    BACKOFF_PER_MISSING_PEER
        .times(u64::from(missing))
        .min(BACKOFF_MANY_MISSING)
}

/// Returns the pause that follows `pause` if the next dial fails too. A peer that was up is
/// expected back soon, so from [`BACKOFF_RETURNING_PEER`] its pauses grow slowly.
fn longer_pause(pause: Duration, was_up: bool) -> Duration {
    let doubled = pause.times(2);
    if was_up {
        let slowly = Duration::from_micros(pause.as_micros() + pause.as_micros() / 16);
        doubled.min(BACKOFF_RETURNING_PEER.max(slowly))
    } else {
        doubled
    }
}

impl Mesh {
    /// Starts the heartbeats, and dials all peers with lower ids.
    pub(crate) fn start(&mut self, out: &mut Outputs) {
        out.timers
            .set_at_latest(Timer::Heartbeat, out.now + self.times.heartbeat);
        for peer in 0..self.id {
            self.dial(out, peer);
        }
    }

    pub(super) fn dial(&mut self, out: &mut Outputs, peer: u32) {
        let conn = out.slots.take(Owner::Mesh);
        out.counters.dials += 1;
        self.peers[peer as usize].redial = None;
        self.insert(Link::new(
            conn,
            Role::Dialling(peer),
            out.now,
            self.longest(),
        ));
        out.timers
            .set_at_latest(Timer::Dial, out.now + self.times.dial);
        out.push(Action::Dial {
            conn,
            to: RemoteId(peer),
        });
    }

    /// Schedules the next dial of a peer, if this server is the one to dial it. The last link with
    /// the peer was made at `since`. `flapping` means that a session ended within 250 ms.
    pub(super) fn redial_later(
        &mut self,
        out: &mut Outputs,
        peer: u32,
        since: Instant,
        flapping: bool,
    ) {
        if peer >= self.id || self.left || self.isolated {
            return;
        }
        if self.peers[peer as usize].incompatible {
            let at = (since + BACKOFF_INCOMPATIBLE).max(out.now + self.times.backoff_min);
            self.peers[peer as usize].redial = Some(at);
            return out.timers.set_at_latest(Timer::Redial, at);
        }
        let was_up = self.peers[peer as usize].latest > 0;
        let longest = max_pause(self.id - self.dialled_up);
        let most = self.times.backoff_max.max(if flapping {
            longest.max(BACKOFF_FLAPPING)
        } else {
            longest
        });
        let entry = &mut self.peers[peer as usize];
        // If many peers are missing, the first pauses are longer too: four doublings lead to the
        // longest.
        let least = Duration::from_micros(longest.as_micros() / 16);
        let bound = entry.backoff.max(least).min(most);
        entry.backoff = longer_pause(bound, was_up).min(most);
        let bound = bound.as_micros();
        let mut at = out.now.as_micros() + self.rng.between(bound.div_ceil(2), bound);
        if longest.times(4) > self.times.backoff_max.times(3) {
            // If many peers are missing, the pauses are long and need little jitter, and dials that
            // are due at nearly the same time are grouped. A pause drawn from the upper half of its
            // range would on average be three quarters of the longest, which is too short here.
            let tick = (bound / 64).max(1);
            at = out.now.as_micros() + self.rng.between(bound - bound / 8, bound);
            at -= at % tick;
        }
        let at = Instant::from_micros(at);
        entry.redial = Some(at);
        out.timers.set_at_latest(Timer::Redial, at);
    }

    pub(crate) fn handle_dialled(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        let link = self.links[conn.slot()]
            .as_mut()
            .ok_or(ApiMisuse::WrongState)?;
        let Role::Dialling(peer) = link.role else {
            return Err(ApiMisuse::WrongState);
        };
        match outcome {
            Dialled::Failed => self.end(out, conn, CloseReason::Refused, true),
            Dialled::Connected => {
                let greeting = self.greeting(peer);
                let Some(link) = self.links[conn.slot()].as_mut() else {
                    return Err(ApiMisuse::WrongState);
                };
                link.role = Role::Outbound(peer);
                link.since = out.now;
                self.unicast += link.send(out, &[&greeting], &self.log);
                out.timers
                    .set_at_latest(Timer::Greeting, out.now + self.times.greeting);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_pause_is_capped() {
        let ms = Duration::from_millis;
        let us = Duration::from_micros;
        for (missing, pause) in [
            (0, Duration::ZERO),
            (1, us(2500)),
            (999, us(2_497_500)),
            (1000, ms(2500)),
            (1001, ms(2500)),
            (1023, ms(2500)),
        ] {
            assert_eq!(max_pause(missing), pause, "{missing}");
        }
    }

    #[test]
    fn a_peer_that_was_up_is_dialled_often_at_first() {
        let ms = Duration::from_millis;
        for (pause, new, returning) in [
            (ms(10), ms(20), ms(20)),
            (ms(449), ms(898), ms(898)),
            (ms(450), ms(900), ms(900)),
            (ms(451), ms(902), ms(900)),
            (ms(880), ms(1760), ms(935)),
            (ms(1600), ms(3200), ms(1700)),
        ] {
            assert_eq!(longer_pause(pause, false), new, "{pause:?}");
            assert_eq!(longer_pause(pause, true), returning, "{pause:?}");
        }
    }
}
