//! Spreads the writes for a line with many recipients over several timer ticks.
//!
//! The driver carries out all actions of a call before it reads or sends anything else. Encrypting
//! and writing a long message for thousands of clients in one call would delay heartbeats until
//! peers drop their links. So the line is queued for all clients, but only some of the clients are
//! announced to the driver in each call. For the remaining clients, lines published in the meantime
//! go out in the same write.

use super::Clients;
use crate::outputs::Outputs;
use crate::timers::Timer;
use chatroom_machine::{Conn, Duration};

/// How many clients get their write in one call.
const CLIENTS_PER_CALL: usize = 256;
/// The pause between two such calls, which only has to let the driver serve other sockets.
const PAUSE: Duration = Duration::from_micros(1);

impl Clients {
    /// Returns how many receivers of a new line may get it without delay. None may overtake the
    /// clients that wait, or a steady stream of lines would starve those.
    pub(super) fn prompt_receivers(&self) -> usize {
        if self.deferred.is_empty() {
            CLIENTS_PER_CALL
        } else {
            0
        }
    }

    /// Hides a client's output from the driver until that client's turn in the fan-out, unless the
    /// driver is already sending to it.
    pub(super) fn defer_output(&mut self, out: &mut Outputs, conn: Conn) {
        if let Some(client) = self.get_mut(conn)
            && !client.sending
            && !client.is_deferred
        {
            client.is_deferred = true;
            // Output that the client could not read yet must not make it look stalled.
            client.last_active = out.now;
            self.deferred.push_back(conn);
            out.timers.set_at_latest(Timer::FanOut, out.now + PAUSE);
        }
    }

    /// Announces the output of the clients that have waited longest.
    pub(crate) fn continue_fan_out(&mut self, out: &mut Outputs) {
        for _ in 0..CLIENTS_PER_CALL {
            let Some(conn) = self.deferred.pop_front() else {
                break;
            };
            if let Some(client) = self.get_mut(conn) {
                client.is_deferred = false;
                if !client.queued.is_empty() {
                    Self::send(out, client);
                }
            }
        }
        let next = (!self.deferred.is_empty()).then(|| out.now + PAUSE);
        out.timers.set(Timer::FanOut, next);
    }
}
