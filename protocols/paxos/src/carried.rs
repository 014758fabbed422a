//! Reads that a later write of their client *carries* through the log.
//!
//! If a write had to wait for the reads before it, a pipeline that mixes both would cost a round of
//! Paxos for every request. Instead the write is sent at once, and those reads are answered just
//! before it is applied. That is linearizable without a read index: the write was sent after they had
//! arrived, so its place in the log follows every write that was acknowledged by then.
//!
//! Such an answer cannot wait for a slow client. So a write still waits if the replies of its client's
//! carried reads would exceed [`MAX_WEIGHT`].

use crate::Cx;
use crate::framing::Framing;
use crate::reasons::Unanswered;
use crate::requests::{OVERHEAD, Requests};
use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::Conn;
use chatroom_store::replica::state_machine::StateMachine;

/// The limit for the expected replies of one client's carried reads, in bytes.
const MAX_WEIGHT: usize = 1 << 20;
/// A client that does not read its replies gets at most this many times the expected bytes.
const MAX_GROWTH: usize = 4;
const OUTGROWN: &str =
    "the reply has grown while earlier ones were unread: read those, and ask again";

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Carried {
    /// By the sequence number of the write.
    loads: BTreeMap<u64, Load>,
    /// The total weight of each client's loads.
    weights: BTreeMap<Conn, usize>,
    /// The size of all queries, with their overhead.
    size: usize,
    /// The length and the sequence number of each pending command that is longer than all later
    /// ones. Any read may get the value of the first.
    largest: VecDeque<(usize, u64)>,
}

/// The reads that one write carries.
#[derive(Clone, Debug, Hash)]
struct Load {
    client: Conn,
    queries: Vec<String>,
    /// About how many bytes their replies have.
    weight: usize,
}

fn size_of(queries: &[String]) -> usize {
    queries.iter().map(|query| query.len() + OVERHEAD).sum()
}

impl Carried {
    pub(crate) const fn size(&self) -> usize {
        self.size
    }

    pub(crate) fn has(&self, client: Conn) -> bool {
        self.weights.contains_key(&client)
    }

    /// Notes the length of the command with the sequence number `number`.
    pub(crate) fn note_command(&mut self, requests: &Requests, number: u64, length: usize) {
        let largest = &mut self.largest;
        largest.truncate(largest.partition_point(|(longer, _)| *longer > length));
        while largest
            .front()
            .is_some_and(|(_, first)| !requests.waits_for(*first))
        {
            largest.pop_front();
        }
        largest.push_back((length, number));
    }

    /// Returns the weight of a client's queries, unless a write cannot carry them.
    pub(crate) fn weigh<'a>(
        &self,
        machine: &impl StateMachine,
        client: Conn,
        mut queries: impl Iterator<Item = &'a str>,
    ) -> Option<usize> {
        let room = MAX_WEIGHT.checked_sub(self.weights.get(&client).copied().unwrap_or(0))?;
        let largest = self.largest.front().map_or(0, |(length, _)| *length);
        queries.try_fold(0, |weight, query| {
            let reply = machine.read_frame(query).len().max(largest);
            Some(weight + reply + OVERHEAD).filter(|weight| *weight <= room)
        })
    }

    pub(crate) fn insert(&mut self, write: u64, client: Conn, queries: Vec<String>, weight: usize) {
        *self.weights.entry(client).or_default() += weight;
        self.size += size_of(&queries);
        let load = Load {
            client,
            queries,
            weight,
        };
        self.loads.insert(write, load);
    }

    fn remove(&mut self, write: u64) -> Option<Load> {
        let load = self.loads.remove(&write)?;
        self.size -= size_of(&load.queries);
        if let Entry::Occupied(mut weight) = self.weights.entry(load.client) {
            *weight.get_mut() -= load.weight;
            if *weight.get() == 0 {
                weight.remove();
            }
        }
        Some(load)
    }

    /// Answers the reads that a write carries, from the state before that write.
    pub(crate) fn answer<S: StateMachine>(
        &mut self,
        cx: &mut Cx<'_>,
        (machine, framing): (&S, Framing),
        write: u64,
    ) {
        let Some(Load {
            client,
            queries,
            weight,
        }) = self.remove(write)
        else {
            return;
        };
        // Other clients may have stored much larger values meanwhile.
        let mut room = MAX_GROWTH * weight;
        for query in queries {
            let is_outgrown =
                cx.is_backpressured(client) && machine.read_frame(&query).len() > room;
            if is_outgrown {
                cx.refuse_with(client, ErrorCode::Unavailable, OUTGROWN);
            } else {
                room = room.saturating_sub(framing.answer(cx, machine, client, &query));
            }
        }
    }

    /// Fails the reads that a write carries, if this server cannot answer them at its place in the log.
    pub(crate) fn fail(&mut self, cx: &mut Cx<'_>, write: u64) {
        if let Some(load) = self.remove(write) {
            for _ in load.queries {
                let reason = Unanswered::Query.text();
                cx.refuse_with(load.client, ErrorCode::Unavailable, reason);
            }
        }
    }
}
