//! One memory budget for the buffered requests and the unsent replies of all clients.
//!
//! Backpressure comes first, and connections are closed only if it does not help:
//!
//! - Above a quarter of the budget, memory is *short*. Clients with large unfinished requests are
//!   read in turn, so that a few requests complete instead of all buffers growing together. If a
//!   client gets a reply while memory is short, and has more than 4 KiB of unsent output, it must
//!   read some of that output before its next request is handled.
//! - While replies use more than half of the budget, the protocol is asked to hold back further
//!   replies. If that lasts for [`TIMEOUT`], the clients with the most unsent output are closed.
//! - Above the whole budget, the clients that use the most memory are closed immediately.

use super::{Client, Clients, SMALL_BUFFER};
use crate::error_code::ErrorCode;
use crate::event::CloseReason;
use crate::outputs::Outputs;
use crate::timers::Timer;
use alloc::format;
use alloc::vec::Vec;
use chatroom_machine::{Conn, Duration, Instant};
use core::cmp::Reverse;

/// How long slow clients may delay others: the length of a turn to complete a request, and the time
/// for which replies are held back.
const TIMEOUT: Duration = Duration::from_millis(1000);
/// The maximum number of clients that have a turn at once.
const MAX_TURNS: usize = 64;

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Budget {
    pub(crate) limit: usize,
    /// Bytes of unfinished and unhandled requests.
    pub(super) input: usize,
    /// Bytes of memory in reply queues, in held replies and in the feed of published lines.
    pub(super) output: usize,
    /// Bytes of requests that were passed to the protocol since it became congested.
    pub(crate) overshoot: usize,
    /// The clients that may complete a large request while memory is short, and until when.
    turns: Vec<(Conn, Instant)>,
    max_turns: usize,
    /// When the protocol was asked to hold back replies, if it still is.
    holding_since: Option<Instant>,
}

impl Budget {
    pub(crate) const fn used(&self) -> usize {
        self.input + self.output
    }

    pub(crate) const fn is_short(&self) -> bool {
        self.used() > self.limit / 4
    }

    /// Returns how many more bytes can be used before memory is short.
    pub(crate) const fn room(&self) -> usize {
        (self.limit / 4).saturating_sub(self.used())
    }

    pub(crate) const fn holds_replies(&self) -> bool {
        self.holding_since.is_some()
    }

    /// Returns whether [`Clients::enforce_budget`] may have something to do.
    pub(crate) const fn needs_enforcing(&self) -> bool {
        self.used() > self.limit || self.holds_replies()
    }

    /// Returns whether the protocol has been given so many bytes while it was congested (its peers,
    /// disk or queue lag) that further large requests must stay in their clients' buffers.
    pub(crate) const fn is_overshot(&self) -> bool {
        self.overshoot > self.limit / 8
    }

    pub(super) const fn admits_upload(&self) -> bool {
        !self.is_short() || self.turns.len() < self.max_turns
    }

    fn has_turn(&self, conn: Conn) -> bool {
        self.turns.iter().any(|&(holder, _)| holder == conn)
    }

    /// The size of the output at which the protocol may reply again. The gap to half of the budget
    /// lets it reply in batches.
    const fn low_water(&self) -> usize {
        self.limit / 8 * 3
    }
}

impl Clients {
    /// Sets the budget to `limit` bytes.
    pub(crate) fn set_budget(&mut self, limit: usize) {
        self.budget.limit = limit;
        self.budget.max_turns = (limit / 8 / self.longest_request.max(1)).clamp(1, MAX_TURNS);
    }

    /// Returns the smallest budget under which a single client can reach each of its own limits.
    pub(crate) fn budget_for_one(&self) -> usize {
        let largest_buffer = self
            .longest_request
            .max(self.limits.watch)
            .max(self.limits.replies);
        largest_buffer.saturating_mul(4)
    }

    /// Updates the budget after a client's input buffers have changed.
    pub(crate) fn count_input(&mut self, conn: Conn) {
        if let Some(client) = self.get_mut(conn) {
            let input = client.framer.len() + client.unprocessed.len();
            let before = core::mem::replace(&mut client.counted_input, input);
            self.budget.input = self.budget.input - before + input;
        }
    }

    /// Returns whether a client has to wait for its turn before more of its request is read.
    pub(crate) fn needs_turn(&self, conn: Conn) -> bool {
        let uploads = |client: &Client| client.framer.len() > SMALL_BUFFER && !client.finished;
        self.budget.is_short() && self.get(conn).is_some_and(uploads) && !self.budget.has_turn(conn)
    }

    /// Gives a client a turn to complete its request. Returns false if all turns are taken.
    pub(crate) fn begin_turn(&mut self, out: &mut Outputs, conn: Conn) -> bool {
        let is_free = self.budget.admits_upload();
        if is_free {
            let until = out.now + TIMEOUT;
            self.budget.turns.push((conn, until));
            out.timers.set_at_latest(Timer::ClientMemory, until);
        }
        is_free
    }

    pub(crate) fn end_turn(&mut self, conn: Conn) {
        if self.budget.has_turn(conn) {
            self.budget.turns.retain(|&(holder, _)| holder != conn);
            self.needs_another_pass = true;
        }
    }

    /// Applies the budget after output was queued for a client while memory is short. This cannot
    /// wait until the current event is handled, because meanwhile the protocol may reply to every
    /// client.
    #[cold]
    pub(super) fn ration_output(&mut self, out: &mut Outputs, conn: Conn) {
        if let Some(client) = self.get_mut(conn) {
            client.is_rationed = true;
        }
        if self.budget.output > self.budget.limit / 2 && !self.budget.holds_replies() {
            self.budget.holding_since = Some(out.now);
            out.timers
                .set_at_latest(Timer::ClientMemory, out.now + TIMEOUT);
        }
        // The protocol is running, so it can't be asked to whom it owes replies.
        self.shed_excess(out, &|_| true);
    }

    /// Closes clients if the budget is exceeded. Returns whether the protocol may now send the
    /// replies that it held back.
    pub(crate) fn enforce_budget(
        &mut self,
        out: &mut Outputs,
        owes: &dyn Fn(Conn) -> bool,
    ) -> bool {
        self.shed_excess(out, owes);
        let has_drained = self.budget.output <= self.budget.low_water();
        has_drained && self.budget.holding_since.take().is_some()
    }

    /// Ends the turns that have expired, and closes the clients that have delayed the replies to
    /// others for too long.
    pub(crate) fn handle_memory_timeout(&mut self, out: &mut Outputs) {
        let now = out.now;
        let budget = &mut self.budget;
        budget.turns.retain(|&(_, until)| until > now);
        let expired = budget
            .holding_since
            .take_if(|since| *since + TIMEOUT <= now);
        if expired.is_some() && budget.output > budget.limit / 2 {
            for conn in self.largest(Client::retained_output) {
                if self.budget.output <= self.budget.low_water() {
                    break;
                }
                out.counters.shed += 1;
                self.end(out, conn, CloseReason::FellBehind, false);
            }
        }
        let turn = self.budget.turns.first().map(|&(_, until)| until);
        let hold = self.budget.holding_since.map(|since| since + TIMEOUT);
        out.timers
            .set(Timer::ClientMemory, turn.into_iter().chain(hold).min());
    }

    /// If the budget is exceeded, closes clients until an eighth of it is free, so that the search
    /// for them is rare.
    fn shed_excess(&mut self, out: &mut Outputs, owes: &dyn Fn(Conn) -> bool) {
        let limit = self.budget.limit;
        if self.budget.used() <= limit {
            return;
        }
        for conn in self.largest(|client| client.counted_input + client.retained_output()) {
            if self.budget.used() <= limit - limit / 8 {
                break;
            }
            let Some(client) = self.get(conn) else {
                continue;
            };
            out.counters.shed += 1;
            if client.queue_cost() > 0 {
                self.end(out, conn, CloseReason::FellBehind, false);
            } else if owes(conn) {
                // An error would be taken for the reply to an earlier request.
                self.end(out, conn, CloseReason::Full, false);
            } else {
                let why = format!(
                    "all {limit} bytes for clients are in use (--max-client-memory): try again later"
                );
                self.dismiss(out, conn, CloseReason::Full, ErrorCode::Unavailable, &why);
            }
        }
    }

    /// Returns the clients whose `size` is not zero, largest first. Those that have a turn come
    /// last, because their requests are about to complete.
    fn largest(&self, size: impl Fn(&Client) -> usize) -> Vec<Conn> {
        let clients = self.clients.iter().flatten();
        let mut clients: Vec<_> = clients.filter(|client| size(client) > 0).collect();
        clients.sort_by_cached_key(|client| {
            let has_turn = self.budget.has_turn(client.conn);
            (has_turn, Reverse(size(client)), client.last_active)
        });
        clients.iter().map(|client| client.conn).collect()
    }
}
