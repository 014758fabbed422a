//! Delivers committed messages and due timers to the agent, as soon as the group has
//! [room](super::backlog) for more outputs. Until then a message waits in a mailbox, which is part
//! of the replicated state.
//!
//! The clients of each server have a mailbox, and all agents share one. A leader admits nothing for
//! a mailbox that is full, so further messages stay with their senders.
//!
//! A *batch* is consecutive messages from one sender that are logged as one entry.

use super::backlog::{ReplySizes, timer_size};
use super::turn::Source;
use super::{Effects, Scope, State, Stop};
use crate::agent::{Address, Origin, Turn};
use crate::bounds::{Backpressure, Bounds};
use crate::codec::{Read, Write};
use crate::message::{AgentMessage, Endpoint, Entry};
use crate::request::Request;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// The size in bytes at which a mailbox is full. Messages that the leader has already accepted are
/// still added.
const MAX_MAILBOX: usize = 4 << 20;

/// Identifies a mailbox: all sending agents share one, and each server's clients have their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Senders {
    Agents,
    Clients { server: u32 },
}

impl From<Endpoint> for Senders {
    fn from(sender: Endpoint) -> Self {
        match sender {
            Endpoint::Server(server) => Self::Clients { server },
            Endpoint::Agent(_) | Endpoint::Group(_) => Self::Agents,
        }
    }
}

/// The queues of committed messages that wait for room. An empty mailbox is removed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mailboxes(BTreeMap<Senders, Mailbox>);

#[derive(Clone, Debug, Default)]
struct Mailbox {
    messages: VecDeque<Postponed>,
    bytes: usize,
}

/// The messages of a committed batch that the agent has not handled yet.
#[derive(Clone, Debug)]
struct Postponed {
    /// The log time in microseconds at which the batch was committed.
    since: u64,
    entry: Vec<u8>,
}

impl Postponed {
    fn new(since: u64, message: AgentMessage<'_>) -> Self {
        let mut entry = Vec::new();
        Entry::Message(message).write(&mut entry);
        Self { since, entry }
    }

    fn message(&self) -> AgentMessage<'_> {
        let Some(Entry::Message(message)) = Entry::read(&mut &*self.entry) else {
            unreachable!("it was made from a message");
        };
        message
    }
}

impl Mailboxes {
    pub(super) fn check_invariants(&self) {
        for Mailbox { messages, bytes } in self.0.values() {
            assert!(
                !messages.is_empty(),
                "an empty mailbox would hold up its senders"
            );
            let sizes = messages.iter().map(|postponed| postponed.entry.len());
            assert_eq!(*bytes, sizes.sum(), "the size of a mailbox");
        }
    }

    pub(crate) fn is_full(&self, sender: Endpoint) -> bool {
        let mailbox = self.0.get(&sender.into());
        mailbox.is_some_and(|mailbox| mailbox.bytes >= MAX_MAILBOX)
    }

    /// Adds a message to its sender's mailbox. `push` chooses the front or the back.
    fn insert(
        &mut self,
        since: u64,
        message: AgentMessage<'_>,
        push: fn(&mut VecDeque<Postponed>, Postponed),
    ) {
        let mailbox = self.0.entry(message.from.into()).or_default();
        let postponed = Postponed::new(since, message);
        mailbox.bytes += postponed.entry.len();
        push(&mut mailbox.messages, postponed);
    }

    fn pop(&mut self, senders: Senders) -> Option<Postponed> {
        let mailbox = self.0.get_mut(&senders)?;
        let postponed = mailbox.messages.pop_front()?;
        mailbox.bytes -= postponed.entry.len();
        if mailbox.messages.is_empty() {
            self.0.remove(&senders);
        }
        Some(postponed)
    }

    fn messages(&self) -> impl Iterator<Item = &Postponed> {
        self.0.values().flat_map(|mailbox| &mailbox.messages)
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.number(self.messages().count() as u64);
        for postponed in self.messages() {
            out.number(postponed.since);
            out.extend_from_slice(&postponed.entry);
        }
    }

    pub(super) fn read(from: &mut &[u8]) -> Option<Self> {
        let mut mailboxes = Self::default();
        for _ in 0..from.number()? {
            let (since, Entry::Message(message)) = (from.number()?, Entry::read(from)?) else {
                return None;
            };
            mailboxes.insert(since, message, VecDeque::push_back);
        }
        Some(mailboxes)
    }
}

impl State {
    /// Returns the flow-control limits in force. There are none under version 0 of the log's rules,
    /// nor while a sharded store migrates its keys between buckets, when limits could deadlock its
    /// shards.
    fn active_bounds(&self) -> Option<Bounds> {
        self.bounds.filter(|_| !self.rehash.is_migrating())
    }

    fn pressure(&self) -> Backpressure {
        self.active_bounds().map_or(Backpressure::None, |bounds| {
            self.pressure_at(bounds.high_water)
        })
    }

    /// Returns whether there is room to handle a message from `senders`. `replied` counts the bytes
    /// of replies that the current value has already caused.
    fn has_room(&self, senders: Senders, replied: &ReplySizes) -> bool {
        match senders {
            Senders::Agents => self.pressure() < Backpressure::Agents,
            Senders::Clients { server } => self.active_bounds().is_none_or(|bounds| {
                replied.of(server).max(self.backlog.replies.of(server)) <= bounds.replies
            }),
        }
    }

    /// Returns a mailbox for whose next message there is room.
    fn next_mailbox(&self, replied: &ReplySizes) -> Option<Senders> {
        self.mailboxes
            .0
            .keys()
            .copied()
            .find(|senders| self.has_room(*senders, replied))
    }

    fn can_fire_timer(&self) -> bool {
        let next = self.timers.first_key_value();
        next.is_some_and(|((at, _), _)| *at <= self.now)
            && self.pressure() < Backpressure::Timers
            && !self.is_restoring()
    }

    /// Returns whether a due timer or a postponed message has room now, and only needs another
    /// value to be applied.
    pub(crate) fn has_pending_turns(&self) -> bool {
        self.can_fire_timer() || self.next_mailbox(&ReplySizes::default()).is_some()
    }

    /// Returns whether any message waits for room, which logging an acknowledgement might free.
    pub(crate) fn has_postponed_messages(&self) -> bool {
        !self.mailboxes.0.is_empty()
    }

    /// Fires the timers that are due, as far as backpressure allows. The loop ends because any
    /// timer that they set is due later.
    pub(super) fn fire_timers(
        &mut self,
        scope: Scope<'_>,
        effects: &mut Effects,
    ) -> Result<(), Stop> {
        while self.can_fire_timer()
            && let Some((_, (bucket, message))) = self.timers.pop_first()
        {
            let timer = Address::new(Origin::Timer);
            self.backlog.timers -= timer_size(&message);
            self.handle(
                scope,
                bucket,
                Turn::TIMER,
                Source::new(&timer, 0),
                &message,
                effects,
            )?;
        }
        Ok(())
    }

    /// Handles a newly committed batch of messages, and postpones those for which there is no room,
    /// or whose mailbox has earlier messages.
    pub(super) fn deliver(
        &mut self,
        scope: Scope<'_>,
        message: AgentMessage<'_>,
        effects: &mut Effects,
    ) -> Result<(), Stop> {
        let rest = if self.mailboxes.0.contains_key(&message.from.into()) {
            Some(message)
        } else {
            self.take_turns(scope, message, effects)?
        };
        if let Some(rest) = rest {
            self.mailboxes.insert(self.now, rest, VecDeque::push_back);
        }
        Ok(())
    }

    /// Handles postponed messages, as far as there is room. Drops client requests that have timed
    /// out.
    pub(super) fn drain_mailboxes(
        &mut self,
        scope: Scope<'_>,
        effects: &mut Effects,
    ) -> Result<(), Stop> {
        while let Some(senders) = self.next_mailbox(&effects.replied)
            && let Some(postponed) = self.mailboxes.pop(senders)
        {
            if !self.has_timed_out(&postponed)
                && let Some(rest) = self.take_turns(scope, postponed.message(), effects)?
            {
                self.mailboxes
                    .insert(postponed.since, rest, VecDeque::push_front);
            }
        }
        Ok(())
    }

    /// Handles the postponed messages of key buckets that are about to leave, even if there is no
    /// room.
    pub(super) fn flush_mailboxes(
        &mut self,
        scope: Scope<'_>,
        buckets: &[u16],
        effects: &mut Effects,
    ) -> Result<(), Stop> {
        for postponed in core::mem::take(&mut self.mailboxes).messages() {
            let mut message = postponed.message();
            if !buckets.contains(&message.bucket) {
                self.mailboxes
                    .insert(postponed.since, message, VecDeque::push_back);
            } else if !self.has_timed_out(postponed) {
                self.take_turn(scope, &message, effects)?;
                while message.advance().is_some() {
                    self.take_turn(scope, &message, effects)?;
                }
            }
        }
        Ok(())
    }

    /// Returns whether these are client requests that have timed out at their server. They must not
    /// be applied when that server returns, perhaps hours after the clients have retried elsewhere.
    fn has_timed_out(&self, postponed: &Postponed) -> bool {
        let waited = self.now.saturating_sub(postponed.since);
        self.bounds
            .is_some_and(|bounds| waited > bounds.request_timeout.as_micros())
            && !postponed.message().from.is_agent()
    }

    /// Handles the messages of a batch while there is room, and returns the rest.
    fn take_turns<'a>(
        &mut self,
        scope: Scope<'_>,
        mut message: AgentMessage<'a>,
        effects: &mut Effects,
    ) -> Result<Option<AgentMessage<'a>>, Stop> {
        let mut has_more = true;
        while has_more && self.has_room(message.from.into(), &effects.replied) {
            self.take_turn(scope, &message, effects)?;
            has_more = message.advance().is_some();
        }
        self.note_expiry(message.bucket);
        Ok(has_more.then_some(message))
    }

    fn take_turn(
        &mut self,
        scope: Scope<'_>,
        message: &AgentMessage<'_>,
        effects: &mut Effects,
    ) -> Result<(), Stop> {
        let source = Source {
            wants_relay: message.wants_relay,
            ..Source::new(&message.sender, message.at.epoch)
        };
        if !message.from.is_agent()
            && (self.pressure() >= Backpressure::Clients || self.is_restoring())
        {
            self.refuse(scope, message.bucket, &message.sender, effects);
        } else if self.rules.has_sessions()
            && !message.from.is_agent()
            && let Some(request) = Request::read(message.body)
        {
            self.handle_request(scope, message.bucket, source, &request, effects)?;
        } else if !self.intercept(scope, message, effects)? {
            self.handle(
                scope,
                message.bucket,
                message.port,
                source,
                message.body,
                effects,
            )?;
        }
        Ok(())
    }
}
