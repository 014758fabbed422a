//! The encoded entries that a leader has yet to propose.
//!
//! They leave in the order of their arrival, with one exception: once other entries fill half of a
//! value, clients' requests overtake them. So a flood of messages from agents delays a client only
//! by the values that are in flight, and still gets half of the log. Each lane has a bound of its
//! own, so that such a flood makes no client repeat its request either.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The size in bytes beyond which a value gets no more entries.
const MAX_VALUE: usize = 48 << 10;
/// The maximum size of a lane in bytes. Further messages are dropped, and their senders retransmit
/// them.
const MAX_LANE: usize = 4 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Clients,
    Others,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The entries of each lane, with the numbers of their arrivals.
    lanes: [VecDeque<(u64, Vec<u8>)>; 2],
    sizes: [usize; 2],
    arrivals: u64,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.lanes.iter().all(VecDeque::is_empty)
    }

    /// Returns about how many bytes [`fill`](Self::fill) would append.
    pub(super) fn next_size(&self) -> usize {
        MAX_VALUE.min(self.sizes.iter().sum())
    }

    pub(super) fn fills_value(&self) -> bool {
        self.next_size() == MAX_VALUE
    }

    pub(super) const fn has_room(&self, lane: Lane, entry: &[u8]) -> bool {
        self.sizes[lane as usize] + entry.len() <= MAX_LANE
    }

    pub(super) fn push(&mut self, lane: Lane, entry: Vec<u8>) {
        self.arrivals += 1;
        self.sizes[lane as usize] += entry.len();
        self.lanes[lane as usize].push_back((self.arrivals, entry));
    }

    /// Moves the next entries into a value.
    pub(super) fn fill(&mut self, value: &mut Vec<u8>) {
        loop {
            let lane = self.next_lane(value.len() >= MAX_VALUE / 2) as usize;
            let Some((_, entry)) = self.lanes[lane].pop_front() else {
                return;
            };
            self.sizes[lane] -= entry.len();
            value.extend_from_slice(&entry);
            if value.len() >= MAX_VALUE {
                return;
            }
        }
    }

    fn next_lane(&self, clients_overtake: bool) -> Lane {
        let first = |lane: Lane| Some(self.lanes[lane as usize].front()?.0);
        match (first(Lane::Clients), first(Lane::Others)) {
            (Some(client), Some(other)) if other < client && !clients_overtake => Lane::Others,
            (Some(_), _) => Lane::Clients,
            (None, _) => Lane::Others,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    const ENTRY: usize = MAX_VALUE / 8;

    fn flood(queue: &mut Queue, lane: Lane, byte: u8) {
        while queue.has_room(lane, &[byte; ENTRY]) {
            queue.push(lane, vec![byte; ENTRY]);
        }
    }

    fn next(queue: &mut Queue) -> Vec<u8> {
        let mut value = Vec::new();
        queue.fill(&mut value);
        value.into_iter().step_by(ENTRY).collect()
    }

    #[test]
    fn a_client_gets_into_the_next_value_behind_a_flood_from_agents() {
        let mut queue = Queue::default();
        flood(&mut queue, Lane::Others, b'a');
        assert_eq!(next(&mut queue), b"aaaaaaaa");
        queue.push(Lane::Clients, vec![b'c'; ENTRY]);
        assert_eq!(next(&mut queue), b"aaaacaaa");
        flood(&mut queue, Lane::Clients, b'c');
        assert_eq!(next(&mut queue), b"aaaacccc");
    }
}
