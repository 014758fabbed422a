//! The table of connection handles, with the layer that owns each connection.

use alloc::vec::Vec;
use chatroom_machine::{ApiMisuse, Conn};

/// The layer that a connection belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Owner {
    Mesh,
    Clients,
}

/// Allocates connection handles. A handle is a table index with a generation, which counts how
/// often the index was reused.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Slots {
    table: Vec<(u32, Option<Owner>)>,
    free: Vec<u32>,
}

impl Slots {
    /// Returns the largest number of connections that were open at once.
    pub(crate) const fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn take(&mut self, owner: Owner) -> Conn {
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None => {
                self.table.push((0, None));
                self.table.len() as u32 - 1
            }
        };
        let entry = &mut self.table[slot as usize];
        entry.1 = Some(owner);
        Conn::new(slot, entry.0)
    }

    pub(crate) fn owner(&self, conn: Conn) -> Result<Owner, ApiMisuse> {
        match self.table.get(conn.slot()) {
            Some(&(generation, Some(owner))) if generation == conn.generation() => Ok(owner),
            Some(_) | None => Err(ApiMisuse::Stale),
        }
    }

    /// Invalidates the handle `conn`. Its slot is not reused until it is [freed](Self::free).
    pub(crate) fn release(&mut self, conn: Conn) {
        debug_assert!(self.owner(conn).is_ok());
        let entry = &mut self.table[conn.slot()];
        entry.0 = entry.0.wrapping_add(1);
        entry.1 = None;
    }

    /// Makes the slot of `conn`, which was released, available again. Called once the driver knows
    /// that the handle is dead, so that a driver never has two open handles with the same slot.
    pub(crate) fn free(&mut self, conn: Conn) {
        self.free.push(conn.slot() as u32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reused_slot_rejects_its_old_handle() {
        let mut slots = Slots::default();
        let old = slots.take(Owner::Mesh);
        slots.release(old);
        assert_eq!(slots.owner(old), Err(ApiMisuse::Stale));
        assert_ne!(slots.take(Owner::Clients).slot(), old.slot());
        slots.free(old);
        let new = slots.take(Owner::Clients);
        assert_eq!(old.slot(), new.slot());
        assert_eq!(slots.owner(old), Err(ApiMisuse::Stale));
        assert_eq!(slots.owner(new), Ok(Owner::Clients));
        assert_eq!(slots.owner(Conn::new(9, 0)), Err(ApiMisuse::Stale));
    }
}
