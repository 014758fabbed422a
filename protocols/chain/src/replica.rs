//! One replica of a chain: its history, its unacknowledged updates, and the repair of the chain
//! after a reconfiguration.

use crate::rules::{Defect, Rules, Sound};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Range;

/// The replicas of a chain, as decided by a configuration manager (the master in van Renesse and
/// Schneider's paper on chain replication).
///
/// From one configuration to the next, the manager may remove any replicas and add new ones in
/// front of the head. The others keep their order. The chain stays available as long as its tail
/// has [the whole history](Replica::is_complete).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Configuration {
    /// The configuration's number: at least 1, and higher than that of every earlier one.
    pub number: u64,
    /// The ids of the replicas, from the head to the tail.
    pub members: Vec<u32>,
}

/// A message between two neighbours.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message<U> {
    /// The [number](Configuration::number) of the sender's configuration.
    pub configuration: u64,
    /// The content of the message.
    pub body: Body<U>,
}

/// The content of a [`Message`]. Updates have sequence numbers that start at 0.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body<U> {
    /// To the successor: the sequence number and content of the next update.
    Update(usize, U),
    /// To the predecessor: an acknowledgement. The first one after a reconfiguration or reconnect
    /// also tells the predecessor where to resume sending.
    Ack {
        /// How many updates the sender has.
        length: usize,
        /// How many of the sender's updates the tail is known to have.
        stable: usize,
    },
    /// To the successor: asks for its history from this update on.
    Fetch(usize),
    /// To the predecessor, in reply to `Fetch`: the sequence number and content of an update.
    Copy(usize, U),
}

/// The error for a neighbour's message that is out of sequence. The caller should close the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutOfOrder;

impl fmt::Display for OutOfOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a neighbour's message does not continue its earlier ones")
    }
}

impl core::error::Error for OutOfOrder {}

/// The link with the predecessor.
#[derive(Clone, Debug, Default, Hash)]
struct Upstream {
    /// How many updates were last reported as stable.
    reported: Option<usize>,
    /// The sequence numbers that the predecessor has requested and not been sent yet.
    copies: Range<usize>,
}

/// The link with the successor.
#[derive(Clone, Debug, Default, Hash)]
struct Downstream {
    /// How many updates the successor has or was sent; unknown until its first acknowledgement.
    length: Option<usize>,
    /// Whether the successor has updates that this replica lacks and has not requested yet.
    must_fetch: bool,
}

/// One replica of a chain with updates of the type `U`.
///
/// The caller passes in configurations and messages. After each call, it sends what
/// [`poll`](Self::poll) returns, over links that preserve the order of messages.
///
/// One rule repairs the chain after any reconfiguration. The tail acknowledges first. On its
/// successor's acknowledgement, a replica sends the updates that the successor lacks or fetches
/// those that it lacks itself, and then acknowledges to its own predecessor. So when the head
/// accepts updates again, each replica's history is a prefix of its predecessor's. A replica that
/// becomes the tail acknowledges all its updates.
///
/// Messages from other configurations have no effect, so stable updates survive even if a live
/// replica is removed. However, a removed tail serves stale reads until it learns of its removal,
/// so a configuration manager that can suspect live replicas needs leases. The history is never
/// truncated, so the caller must bound it.
///
/// ```
/// use chatroom_chain::{Configuration, Replica};
///
/// let mut replicas: [Replica<&str>; 2] = [Replica::with_history(0, vec!["old"]), Replica::new(1)];
/// let both = Configuration { number: 1, members: vec![1, 0] };
/// replicas.iter_mut().for_each(|replica| replica.configure(&both));
/// let deliver = |replicas: &mut [Replica<&str>; 2]| {
///     while let Some((from, (to, message))) =
///         (0..2).find_map(|id| Some((id, replicas[id].poll()?)))
///     {
///         replicas[to as usize].receive(from as u32, message).expect("links keep the order");
///     }
/// };
/// deliver(&mut replicas);
/// assert_eq!(replicas[1].append("new"), Ok(1));
/// assert_eq!(replicas[1].sent(), ["new"]);
/// deliver(&mut replicas);
/// assert_eq!(replicas[1].stable(), ["old", "new"]);
/// ```
#[derive(Clone, Debug, Hash)]
pub struct Replica<U, R = Sound> {
    id: u32,
    rules: R,
    history: Vec<U>,
    /// How many updates the tail is known to have. During catch-up, this can exceed the length of
    /// `history`.
    acknowledged: usize,
    is_complete: bool,
    is_removed: bool,
    /// The number of the current configuration; 0 before the first.
    configuration: u64,
    predecessor: Option<u32>,
    successor: Option<u32>,
    /// Whether the chain from here to the tail is repaired in this configuration.
    is_ready: bool,
    upstream: Upstream,
    downstream: Downstream,
    /// The last acknowledgement of each peer that learned a configuration before this replica did.
    early: BTreeMap<u32, Message<U>>,
}

impl<U: Clone, R: Rules> Replica<U, R> {
    /// Creates a replica that is to join a chain, from which it copies the history.
    #[must_use]
    pub fn new(id: u32) -> Self {
        Self {
            id,
            rules: R::default(),
            history: Vec::new(),
            acknowledged: 0,
            is_complete: false,
            is_removed: false,
            configuration: 0,
            predecessor: None,
            successor: None,
            is_ready: false,
            upstream: Upstream::default(),
            downstream: Downstream::default(),
            early: BTreeMap::new(),
        }
    }

    /// Creates the first replica of a new chain, which must be the tail of its first configuration.
    #[must_use]
    pub fn with_history(id: u32, history: Vec<U>) -> Self {
        Self {
            acknowledged: history.len(),
            history,
            is_complete: true,
            ..Self::new(id)
        }
    }

    pub(crate) fn with_rules(self, rules: R) -> Self {
        Self { rules, ..self }
    }

    /// Returns all of this replica's updates in order, including those that are not stable yet.
    #[must_use]
    pub fn history(&self) -> &[U] {
        &self.history
    }

    /// Returns the stable prefix of the history: the updates that the tail is known to have.
    #[must_use]
    pub fn stable(&self) -> &[U] {
        &self.history[..self.acknowledged.min(self.history.len())]
    }

    /// Returns the updates that the tail has not acknowledged yet, which the paper calls the sent
    /// list.
    #[must_use]
    pub fn sent(&self) -> &[U] {
        &self.history[self.stable().len()..]
    }

    /// Returns the id of the next replica towards the tail, if there is one.
    #[must_use]
    pub const fn successor(&self) -> Option<u32> {
        self.successor
    }

    /// Returns whether this replica has copied the whole history, so that the chain could continue
    /// with it alone.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Returns whether the chain from here to the tail is repaired in its latest configuration.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// Returns whether this replica is the head of a fully repaired chain, and so accepts updates.
    #[must_use]
    pub const fn takes_updates(&self) -> bool {
        self.is_ready && self.predecessor.is_none()
    }

    /// Returns whether this replica is the tail and has the whole history, so that it may answer
    /// queries.
    #[must_use]
    pub fn answers_queries(&self) -> bool {
        self.is_ready && (self.successor.is_none() || self.rules.breaks(Defect::QueriesAnywhere))
    }

    /// Adopts a configuration, unless it is not newer than the current one. Configurations may be
    /// skipped. One that omits this replica removes it permanently: its id can rejoin only as a
    /// [new](Self::new) replica.
    pub fn configure(&mut self, configuration: &Configuration) {
        if configuration.number <= self.configuration || self.is_removed {
            return;
        }
        let members = &configuration.members;
        let position = members.iter().position(|id| *id == self.id);
        self.configuration = configuration.number;
        self.is_removed = position.is_none();
        self.predecessor = position.and_then(|position| Some(members[position.checked_sub(1)?]));
        self.successor = position.and_then(|position| members.get(position + 1).copied());
        (self.upstream, self.downstream) = Default::default();
        self.is_ready = !self.is_removed && self.successor.is_none() && self.is_complete;
        if self.is_ready && !self.rules.breaks(Defect::SentUnacknowledged) {
            self.acknowledged = self.history.len();
        }
        for (peer, ack) in core::mem::take(&mut self.early) {
            // An invalid acknowledgement has no effect, so the error can be ignored.
            let _ = self.receive(peer, ack);
        }
    }

    /// Resynchronises with `peer` after a reconnect, since messages may have been lost. Call it on
    /// both ends before any message is exchanged on the new link.
    pub fn relinked(&mut self, peer: u32) {
        self.forget(peer);
        if self.predecessor == Some(peer) {
            self.upstream = Upstream::default();
        } else if self.successor == Some(peer) {
            self.downstream = Downstream::default();
        }
    }

    /// Drops what a peer has acknowledged ahead of this replica's configuration. The peer may since
    /// have joined another chain, whose configurations have the same numbers.
    pub(crate) fn forget(&mut self, peer: u32) {
        self.early.remove(&peer);
    }

    /// Appends a client's update and returns its number. It has taken effect once it is
    /// [stable](Self::stable).
    ///
    /// # Errors
    /// Returns the update unless this replica [takes updates](Self::takes_updates).
    pub fn append(&mut self, update: U) -> Result<usize, U> {
        if !self.takes_updates() {
            return Err(update);
        }
        self.push(update);
        Ok(self.history.len() - 1)
    }

    fn push(&mut self, update: U) {
        self.history.push(update);
        if self.successor.is_none() {
            self.acknowledged = self.history.len();
        }
    }

    /// Handles a message of another replica.
    ///
    /// # Errors
    /// [`OutOfOrder`] if the message is out of sequence, which no correct neighbour causes. The
    /// message then has no effect.
    pub fn receive(&mut self, from: u32, message: Message<U>) -> Result<(), OutOfOrder> {
        if message.configuration > self.configuration && matches!(message.body, Body::Ack { .. }) {
            self.early.insert(from, message);
            return Ok(());
        }
        let neighbour = match message.body {
            Body::Update(..) | Body::Fetch(_) => self.predecessor,
            Body::Ack { .. } | Body::Copy(..) => self.successor,
        };
        if message.configuration != self.configuration || neighbour != Some(from) {
            return Ok(());
        }
        let own = self.history.len();
        match message.body {
            Body::Update(number, update) if self.is_ready && number == own => self.push(update),
            Body::Fetch(first) if self.is_ready && first <= own => {
                self.upstream.copies = first..own
            }
            Body::Copy(number, update) if number == own && Some(own) < self.downstream.length => {
                self.history.push(update);
            }
            Body::Ack { length, stable } if stable <= self.downstream.length.unwrap_or(length) => {
                self.acknowledged = self.acknowledged.max(stable);
                if self.downstream.length.is_none() {
                    self.attach(length);
                }
            }
            Body::Update(..) | Body::Fetch(_) | Body::Copy(..) | Body::Ack { .. } => {
                return Err(OutOfOrder);
            }
        }
        if self
            .downstream
            .length
            .is_some_and(|length| length <= self.history.len())
        {
            self.is_ready = true;
            self.is_complete = true;
        }
        Ok(())
    }

    /// Continues the link with a successor that has `length` updates.
    fn attach(&mut self, mut length: usize) {
        let own = self.history.len();
        if self.rules.breaks(Defect::SentForgotten) {
            length = length.max(own);
        }
        if self.rules.breaks(Defect::HistoryNotCopied) {
            length = length.min(own);
        }
        self.downstream = Downstream {
            length: Some(length),
            must_fetch: own < length,
        };
    }

    /// Returns the receiver's id and the next message to send. Messages are built on demand, so
    /// none queue up here while the caller applies backpressure.
    pub fn poll(&mut self) -> Option<(u32, Message<U>)> {
        let (to, body) = self.poll_successor().or_else(|| self.poll_predecessor())?;
        let configuration = self.configuration;
        Some((
            to,
            Message {
                configuration,
                body,
            },
        ))
    }

    fn poll_successor(&mut self) -> Option<(u32, Body<U>)> {
        let to = self.successor?;
        let next = self.downstream.length?;
        if core::mem::take(&mut self.downstream.must_fetch) {
            return Some((to, Body::Fetch(self.history.len())));
        }
        let update = self.history.get(next)?.clone();
        self.downstream.length = Some(next + 1);
        if self.rules.breaks(Defect::StableWhenSent) {
            self.acknowledged = next + 1;
        }
        Some((to, Body::Update(next, update)))
    }

    fn poll_predecessor(&mut self) -> Option<(u32, Body<U>)> {
        let to = self.predecessor.filter(|_| self.is_ready)?;
        let length = self.history.len();
        let stable = self.stable().len();
        if self.upstream.reported.replace(stable) != Some(stable) {
            return Some((to, Body::Ack { length, stable }));
        }
        let number = self.upstream.copies.next()?;
        Some((to, Body::Copy(number, self.history[number].clone())))
    }
}

#[cfg(test)]
mod tests;
