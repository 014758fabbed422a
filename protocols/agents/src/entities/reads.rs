//! What handlers read outside the log: a query's state, and the items and events of any call.

use super::Entities;
use super::records::Kind;
use crate::codec::Read as _;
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

    /// Returns the state on which a client's call may run as a query. Returns `None` if the log has
    /// seen that call, perhaps when its handler still wrote, and so must answer its retry.
    pub(crate) fn state_for_query(&self, key: &str, client: &str, number: u64) -> Option<&str> {
        let oldest = self
            .records
            .read(&Kind::Client.key(client), |from| from.number());
        let kept = self.records.get(&Kind::Result.numbered(client, number));
        (kept.is_none() && number >= oldest.unwrap_or(0)).then(|| self.state(key))
    }
}
