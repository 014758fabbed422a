//! The connections of the gateway: handles, unsent output, and the actions for the driver, which
//! owns the sockets.

use crate::irc::GatewayEvent;
use crate::irc::line::truncate;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use chatroom_machine::{Action, ApiMisuse, Conn};

#[derive(Debug, Default)]
struct Slot {
    generation: u32,
    open: bool,
    /// Queued output, of which the first `sent` bytes were sent.
    output: Vec<u8>,
    sent: usize,
    /// Whether to close the connection once all output is sent.
    finishing: bool,
    paused: bool,
}

/// Allocates handles and holds the unsent output.
#[derive(Debug, Default)]
pub(crate) struct Conns {
    slots: Vec<Slot>,
    free: Vec<usize>,
    pub(crate) actions: VecDeque<Action<GatewayEvent>>,
}

impl Conns {
    pub(crate) fn open(&mut self) -> Conn {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            self.slots.len() - 1
        });
        let generation = self.slots[index].generation;
        self.slots[index] = Slot {
            generation,
            open: true,
            ..Slot::default()
        };
        Conn::new(index as u32, generation)
    }

    pub(crate) fn check(&self, conn: Conn) -> Result<(), ApiMisuse> {
        self.slot(conn).map(|_| ()).ok_or(ApiMisuse::Stale)
    }

    fn slot(&self, conn: Conn) -> Option<&Slot> {
        let slot = self.slots.get(conn.slot())?;
        (slot.open && slot.generation == conn.generation()).then_some(slot)
    }

    fn slot_mut(&mut self, conn: Conn) -> Option<&mut Slot> {
        let slot = self.slots.get_mut(conn.slot())?;
        (slot.open && slot.generation == conn.generation()).then_some(slot)
    }

    /// Returns the number of unsent bytes.
    pub(crate) fn unsent(&self, conn: Conn) -> usize {
        self.slot(conn)
            .map_or(0, |slot| slot.output.len() - slot.sent)
    }

    pub(crate) fn pending(&self, conn: Conn, skip: usize) -> &[u8] {
        self.slot(conn)
            .and_then(|slot| slot.output.get(slot.sent + skip..))
            .unwrap_or_default()
    }

    pub(crate) fn write(&mut self, conn: Conn, bytes: &[u8]) {
        if let Some(slot) = self.slot_mut(conn)
            && !slot.finishing
            && !bytes.is_empty()
        {
            let idle = slot.sent == slot.output.len();
            slot.output.extend_from_slice(bytes);
            if idle {
                self.actions.push_back(Action::Send(conn));
            }
        }
    }

    /// Writes a line to an IRC client, with formatted tags. The line, not counting its tags, is cut
    /// at the maximum length.
    pub(crate) fn write_line(&mut self, conn: Conn, tags: &str, line: &str) {
        let line = format!("{tags}{}\r\n", truncate(line));
        self.write(conn, line.as_bytes());
    }

    pub(crate) fn sent(&mut self, conn: Conn, count: usize) -> Result<(), ApiMisuse> {
        let slot = self.slot_mut(conn).ok_or(ApiMisuse::Stale)?;
        if count > slot.output.len() - slot.sent {
            return Err(ApiMisuse::TooMuch);
        }
        slot.sent += count;
        // The rest is no longer than what was sent, so moving it costs amortised constant time per
        // byte.
        if slot.sent * 2 >= slot.output.len() {
            slot.output.drain(..slot.sent);
            slot.sent = 0;
        }
        if slot.finishing && slot.output.is_empty() {
            self.close(conn);
        }
        Ok(())
    }

    pub(crate) fn pause(&mut self, conn: Conn, paused: bool) {
        if let Some(slot) = self.slot_mut(conn)
            && slot.paused != paused
        {
            slot.paused = paused;
            self.actions.push_back(if paused {
                Action::Pause(conn)
            } else {
                Action::Resume(conn)
            });
        }
    }

    /// Closes a connection once all output is sent.
    pub(crate) fn finish(&mut self, conn: Conn) {
        if self.unsent(conn) == 0 {
            self.close(conn);
        } else if let Some(slot) = self.slot_mut(conn) {
            slot.finishing = true;
        }
    }

    pub(crate) fn close(&mut self, conn: Conn) {
        if self.end(conn) {
            // The unsent output was discarded.
            self.actions.retain(|action| *action != Action::Send(conn));
            self.actions.push_back(Action::Close(conn));
        }
    }

    /// Invalidates a handle, without releasing its slot.
    fn end(&mut self, conn: Conn) -> bool {
        let Some(slot) = self.slot_mut(conn) else {
            return false;
        };
        *slot = Slot {
            generation: slot.generation + 1,
            ..Slot::default()
        };
        true
    }

    /// Handles a connection that the driver reported as lost.
    pub(crate) fn lost(&mut self, conn: Conn) {
        if self.end(conn) {
            self.free.push(conn.slot());
        }
    }

    /// Returns the next action. Releases a slot when the driver gets its `Close`.
    pub(crate) fn poll(&mut self) -> Option<Action<GatewayEvent>> {
        let action = self.actions.pop_front();
        if let Some(Action::Close(conn)) = &action {
            self.free.push(conn.slot());
        }
        action
    }

    /// Returns the number of open connections.
    pub(crate) fn count(&self) -> usize {
        self.slots.iter().filter(|slot| slot.open).count()
    }
}
