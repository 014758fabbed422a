//! What a running handler reads beside its state: items of its maps, and its events.

use super::Entities;
use alloc::string::String;
use chatroom_entity_protocol::read::Read;

impl Entities {
    /// Returns the result of a read by a handler of `key`. Its page ends once it has `size` bytes, but
    /// not before its first item or event.
    pub(crate) fn read(&self, epoch: u64, key: &str, read: Read<'_>, size: usize) -> String {
        let (Read::Items { mut limit, .. } | Read::Events { mut limit, .. }) = read;
        let mut taken = 0;
        let has_room = |bytes: usize| {
            let has_room = limit > 0 && taken <= size;
            limit = limit.saturating_sub(1);
            taken += bytes + 1;
            has_room
        };
        match read {
            Read::Items {
                map,
                from,
                to,
                direction,
                ..
            } => self
                .items(key, map, (from, to), direction, has_room)
                .encode(),
            Read::Events { after, .. } => self.history(epoch, key, after, has_room).encode(),
        }
    }
}
