//! The open requests of one connection. Replies carry no request id, so they leave in request
//! order.
//!
//! Nobody can tell whether a deferred request will be answered, so the request keeps its position
//! for as long as that harms nobody: a long poll may last for hours. It times out only if it holds
//! back a later reply, or the connection's input.
//!
//! These timeouts are counted in ticks.

use crate::reply::{Reply, Style};
use crate::window::find;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// How many requests a new connection may have in flight before the size of its replies is known.
const INITIAL_WINDOW: usize = 128;
/// How many open requests a connection may have, however small its budget is.
const MIN_REQUESTS: usize = 4_096;

#[derive(Debug)]
pub(crate) struct Pipeline {
    /// The open requests, in ascending order of request number.
    slots: VecDeque<Slot>,
    /// The number of bytes reserved for the open requests and their replies. The pipeline is full
    /// when this exceeds `budget`.
    bytes: usize,
    budget: usize,
    /// How many open requests are [`State::Ready`].
    ready: usize,
    /// A decaying maximum of the replies' sizes. Each request reserves that much, because a few
    /// bytes of requests can ask for gigabytes of replies.
    pub(super) expected_size: usize,
    /// The tick at which the oldest request last got its deferred answer. While that happens, the
    /// agent is working through a backlog.
    progressed_at: u64,
    /// How many deferred requests older than those in `slots` were evicted to make room. Their
    /// errors are sent only when a later reply needs its turn: a client that is never answered may
    /// never read.
    evicted: u64,
    /// How the reply to the next request is presented to the client.
    pub(crate) style: Style,
}

#[derive(Debug)]
struct Slot {
    request: u64,
    size: usize,
    /// The tick at which the request became deferred or ready.
    since: u64,
    state: State,
    style: Style,
}

#[derive(Debug)]
enum State {
    InFlight,
    Deferred,
    Ready(Reply),
}

impl Slot {
    const fn is_ready(&self) -> bool {
        matches!(self.state, State::Ready(_))
    }

    const fn is_deferred(&self) -> bool {
        matches!(self.state, State::Deferred)
    }
}

impl Pipeline {
    pub(super) fn new(budget: usize) -> Self {
        Self {
            slots: VecDeque::new(),
            bytes: 0,
            budget,
            ready: 0,
            expected_size: budget / INITIAL_WINDOW,
            progressed_at: 0,
            evicted: 0,
            style: Style::default(),
        }
    }

    fn max_requests(&self) -> usize {
        MIN_REQUESTS.max(self.budget / super::OVERHEAD)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns whether the connection's input must wait, until the pipeline [has
    /// room](Self::has_room).
    pub(super) fn is_full(&self) -> bool {
        self.bytes > self.budget || self.slots.len() >= self.max_requests()
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes <= self.budget / 2 && self.slots.len() <= self.max_requests() / 2
    }

    /// Returns whether any request may not have been handled yet.
    pub(super) fn has_in_flight(&self) -> bool {
        self.slots
            .iter()
            .rev()
            .any(|slot| matches!(slot.state, State::InFlight))
    }

    /// Returns whether a ready reply is held back by an earlier request.
    pub(super) const fn is_blocked(&self) -> bool {
        self.ready > 0
    }

    /// Adds a request that counts as at least `length` bytes.
    pub(super) fn push(&mut self, request: u64, length: usize) {
        let size = length.max(self.expected_size);
        self.bytes += size;
        self.slots.push_back(Slot {
            request,
            size,
            since: 0,
            state: State::InFlight,
            style: self.style,
        });
    }

    fn set(&mut self, at: usize, tick: u64, size: usize, state: State) {
        let slot = &mut self.slots[at];
        self.bytes = self.bytes - slot.size + size;
        slot.size = size;
        slot.since = tick;
        slot.state = state;
        self.expected_size = size.max(self.expected_size - self.expected_size.div_ceil(16));
    }

    /// Notes that the agent has handled a request without answering it.
    pub(super) fn defer(&mut self, request: u64, tick: u64) {
        if let Some(at) = find(&self.slots, request, |slot| slot.request) {
            self.set(at, tick, 0, State::Deferred);
        }
    }

    /// Removes a request that gets no reply.
    pub(super) fn cancel(&mut self, request: u64) {
        if let Some(at) = find(&self.slots, request, |slot| slot.request) {
            self.set(at, 0, 0, State::InFlight);
            self.slots.remove(at);
        }
    }

    /// Returns the numbers of the open requests.
    pub(super) fn requests(&self) -> impl Iterator<Item = u64> {
        self.slots.iter().map(|slot| slot.request)
    }

    /// Notes the reply to a request that has none yet.
    pub(super) fn complete(&mut self, request: u64, tick: u64, reply: Reply) {
        let Some(at) = find(&self.slots, request, |slot| slot.request) else {
            return;
        };
        if at == 0 && self.slots[0].is_deferred() && matches!(reply, Reply::Text(_)) {
            self.progressed_at = tick;
        }
        let reply = self.slots[at].style.present(reply);
        if reply == Reply::OneWay {
            return self.cancel(request);
        }
        self.ready += 1;
        self.set(at, tick, reply.size(), State::Ready(reply));
    }

    /// Removes the oldest request if its reply is ready to send, and returns its number and reply.
    pub(super) fn pop(&mut self) -> Option<(u64, Reply)> {
        if self.evicted > 0 || !self.slots.front()?.is_ready() {
            return None;
        }
        let slot = self.slots.pop_front()?;
        if self.slots.is_empty() {
            // Thousands of idle connections must not each keep the memory of their largest burst.
            self.slots.shrink_to(INITIAL_WINDOW);
        }
        self.release(slot)
    }

    fn release(&mut self, slot: Slot) -> Option<(u64, Reply)> {
        let State::Ready(reply) = slot.state else {
            return None;
        };
        self.bytes -= slot.size;
        self.ready -= 1;
        Some((slot.request, reply))
    }

    /// Returns the deferred requests that have held back a reply since before the tick `deadline`.
    pub(super) fn overdue(&self, deadline: u64) -> Vec<u64> {
        if !self.is_blocked() || self.progressed_at >= deadline {
            return Vec::new();
        }
        let is_old = |slot: &Slot| slot.since < deadline;
        let held = self
            .slots
            .iter()
            .rposition(|slot| slot.is_ready() && is_old(slot));
        let earlier = self.slots.range(..held.unwrap_or_default());
        let overdue = earlier.filter(|slot| slot.is_deferred() && is_old(slot));
        overdue.map(|slot| slot.request).collect()
    }

    /// Evicts the oldest request and returns its number, if more than half of the allowed requests
    /// are open, no reply is ready, and the oldest has been deferred without progress since before
    /// the tick `deadline`. After one eviction the agent is assumed not to answer, so further
    /// evictions ignore the deadline.
    pub(super) fn evict(&mut self, deadline: u64) -> Option<u64> {
        if self.slots.len() <= self.max_requests() / 2 || self.is_blocked() {
            return None;
        }
        let oldest = self.slots.front().filter(|slot| slot.is_deferred())?;
        if self.evicted == 0 && oldest.since.max(self.progressed_at) >= deadline {
            return None;
        }
        self.evicted += 1;
        self.slots.pop_front().map(|slot| slot.request)
    }

    /// Returns how many errors to send now for evicted requests.
    pub(super) fn take_evicted(&mut self) -> u64 {
        let most = if self.is_blocked() {
            self.max_requests()
        } else {
            0
        };
        let count = self.evicted.min(most as u64);
        self.evicted -= count;
        count
    }

    /// Injected bug: removes a reply that is ready, even if earlier requests are still open.
    #[cfg(feature = "simulation")]
    pub(crate) fn inject_reordering_bug(&mut self) -> Option<(u64, Reply)> {
        let at = self.slots.iter().position(Slot::is_ready)?;
        let slot = self.slots.remove(at)?;
        self.release(slot)
    }
}
