//! Checks the rules of Paxos on the messages that servers send and the records that they store.
//!
//! Breaking one of these rules makes replicas disagree only if several further faults follow, so a
//! monitor needs far fewer runs to find a bug than an end-to-end checker. A [`Decoder`] translates
//! a protocol's bytes into [`facts`], and the rules know nothing else about the protocol.
//!
//! A message is observed when the transport takes it, which may be long after the server produced
//! it. No rule therefore depends on the order of messages on different links. A server's messages
//! to itself are never observed, so its records stand in for them.
//!
//! The earliest violation is reported at the end of the run. An end-to-end checker thus gets the
//! chance to show the harm that the bug does to clients.

mod acceptor;
mod commit;
pub mod facts;
mod group;
mod history;
mod log;
mod quorums;
pub(crate) mod wire;

pub(crate) use commit::CommitDecoder;
pub(crate) use log::LogDecoder;

use chatroom_machine::Instant;
use chatroom_machine::{Machine, VolumeId};
use chatroom_sim::names::{Host, Incarnation, Peer};
use chatroom_sim::observer::{Context, DiskEvent, Event, Violation};
use chatroom_sim::plan::{Change, DiskFault};
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::Cause;
use chatroom_sim::wire::Stream;
use facts::{Config, Fact, GroupId, Message, Record, Replica};
use group::Group;
use std::collections::{BTreeMap, BTreeSet};

/// Property: a new ballot, a promise or a vote is sent only once it is durable.
const SYNC: &str = "paxos-sync";
/// Property: promises and votes survive compaction and restarts.
const RECOVERY: &str = "paxos-recovery";
/// Property: an acceptor neither promises nor votes below an earlier promise.
const PROMISE: &str = "paxos-promise";
/// Property: a ballot is used by one incarnation, with one value per slot.
const BALLOT: &str = "paxos-ballot";
/// Property: a promise truthfully reports the latest vote, or the decision, of each requested slot.
const REPORT: &str = "paxos-report";
/// Property: a proposal follows promises from a quorum of the slot's members, and carries the value
/// of their highest vote.
const PROPOSAL: &str = "paxos-proposal";
/// Property: a decision follows votes in one ballot from a quorum of the slot's members.
const DECISION: &str = "paxos-decision";
const PROPERTIES: [&str; 7] = [SYNC, RECOVERY, PROMISE, BALLOT, REPORT, PROPOSAL, DECISION];

/// Translates one protocol into the terms of Paxos, and skips everything else.
pub trait Decoder {
    /// The events that the protocol's servers emit.
    type Event;
    /// The volume to which promises and votes are written.
    const LOG: VolumeId;

    /// Returns the configuration of a group that this decoder has named.
    fn config(&self, group: GroupId) -> Config;

    /// Decodes the body of a message that `host` sends on `link`.
    fn message(&mut self, host: Host, link: u64, body: &[u8], out: impl FnMut(Replica, Message));

    /// Decodes a record that `host` stores or recovers.
    fn record(&mut self, host: Host, volume: VolumeId, bytes: &[u8]) -> Option<(Replica, Record)>;

    /// Learns about the groups from an event that a server emits.
    fn event(&mut self, _event: &Self::Event) {}
}

/// Observes a run, and checks each replica group in it.
#[derive(Clone, Debug)]
pub struct Monitor<D> {
    decoder: D,
    groups: BTreeMap<GroupId, Group>,
    /// The open connections between servers, by sender and link.
    streams: BTreeMap<(Host, u64), Stream>,
    /// What will hold once each host's current sync completes.
    syncing: BTreeMap<Host, Vec<(Replica, Fact)>>,
    /// The hosts whose files a fault has replaced or damaged.
    tampered: BTreeSet<Host>,
    /// The incarnations that have started with such files.
    suspects: BTreeSet<Incarnation>,
    /// Why the rest of the run is not monitored: Paxos assumes that such a fault never happens.
    waived: Option<Cause>,
}

impl<D: Decoder> Monitor<D> {
    /// Creates a monitor that reads the protocol's messages and records with `decoder`.
    pub const fn new(decoder: D) -> Self {
        Self {
            decoder,
            groups: BTreeMap::new(),
            streams: BTreeMap::new(),
            syncing: BTreeMap::new(),
            tampered: BTreeSet::new(),
            suspects: BTreeSet::new(),
            waived: None,
        }
    }

    /// Handles an event that the end-to-end checkers have accepted. Fails only at [`Event::Over`].
    pub fn observe<M: Machine>(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, D::Event>,
        sometimes: &mut Sometimes,
    ) -> Result<(), Violation> {
        if let Event::Over = event {
            return self.finish(context.now, sometimes);
        }
        if self.waived.is_some() {
            return Ok(());
        }
        match *event {
            Event::Sent {
                who, link, bytes, ..
            } => self.sent(context.step, who, link, bytes),
            Event::Disk { who, event } => self.follow_disk(context, who, event),
            Event::Emitted { event, .. } => self.decoder.event(event),
            Event::Opened {
                who,
                link,
                peer: Peer::Host(_),
                ..
            } => {
                self.streams.insert((who.host, link), Stream::default());
            }
            Event::Closed { who, link, .. } => {
                self.streams.remove(&(who.host, link));
            }
            Event::Started { who } if self.tampered.contains(&who.host) => {
                self.suspects.insert(who);
            }
            Event::Ended { who, .. } => {
                self.streams.retain(|(host, _), _| *host != who.host);
                for group in self.groups.values_mut() {
                    group.exit(who.host);
                }
            }
            Event::Change { change } => self.follow_fault(change),
            _ => {}
        }
        if let Some(cause) = self.waived {
            for property in PROPERTIES {
                sometimes.waive(property, cause, context.now);
            }
        }
        Ok(())
    }

    fn sent(&mut self, step: u64, who: Incarnation, link: u64, bytes: &[u8]) {
        let Some(stream) = self.streams.get_mut(&(who.host, link)) else {
            return;
        };
        let mut messages = Vec::new();
        stream.push(bytes, |message| {
            if let Some(body) = message.body() {
                let collect = |replica, message| messages.push((replica, message));
                self.decoder.message(who.host, link, body, collect);
            }
        });
        for (replica, message) in messages {
            self.apply(step, who, replica, Fact::Sent(message));
        }
    }

    fn follow_disk<M: Machine>(
        &mut self,
        context: &Context<'_, M>,
        who: Incarnation,
        event: DiskEvent<'_>,
    ) {
        let host = who.host;
        match event {
            // The production driver reports `Stored` when the machine has dropped the records.
            DiskEvent::Storing { volume, count, .. } if volume == D::LOG => {
                if let Some(machine) = context.machine(host) {
                    self.begin_sync(host, machine, count);
                }
            }
            DiskEvent::Stored { volume, .. } if volume == D::LOG => {
                for (replica, fact) in self.syncing.remove(&host).unwrap_or_default() {
                    self.apply(context.step, who, replica, fact);
                }
            }
            DiskEvent::Recovered { volume, bytes, .. } => {
                if let Some((replica, record)) = self.decoder.record(host, volume, bytes) {
                    self.apply(context.step, who, replica, Fact::Recovered(record));
                }
            }
            _ => {}
        }
    }

    fn begin_sync(&mut self, host: Host, machine: &impl Machine, count: usize) {
        let mut facts = Vec::new();
        let mut rewritten = Vec::new();
        for bytes in (0..count).filter_map(|index| machine.unsaved(D::LOG, index)) {
            if let Some((replica, record)) = self.decoder.record(host, D::LOG, bytes) {
                if let Record::Rewrite = record {
                    rewritten.push((replica, Fact::Rewritten));
                }
                facts.push((replica, Fact::Stored(record)));
            }
        }
        // A full batch may end in the middle of a rewrite.
        if machine.unsaved(D::LOG, count).is_none() {
            facts.append(&mut rewritten);
        }
        self.syncing.insert(host, facts);
    }

    fn follow_fault(&mut self, change: &Change) {
        match change {
            _ if change.corrupts_link() => self.waived = Some(Cause::CORRUPTION),
            Change::Disk(host, DiskFault::Lose) => {
                self.tampered.remove(host);
                for group in self.groups.values_mut() {
                    group.lose_state(*host);
                }
            }
            Change::Disk(
                host,
                DiskFault::Restore
                | DiskFault::Flip(_)
                | DiskFault::CutFile(_)
                | DiskFault::LoseFile(_),
            ) => {
                self.tampered.insert(*host);
            }
            _ => {}
        }
    }

    fn apply(&mut self, step: u64, who: Incarnation, replica: Replica, fact: Fact) {
        if self.suspects.contains(&who) {
            // Rollback detection usually ends such a server before it takes part.
            if !matches!(fact, Fact::Recovered(_) | Fact::Sent(Message::Disk(_))) {
                self.waived = Some(Cause::DAMAGED_FILES);
            }
            return;
        }
        self.groups
            .entry(replica.group)
            .or_insert_with(|| Group::new(&self.decoder.config(replica.group)))
            .observe(step, who, replica, fact);
    }

    fn finish(&self, end: Instant, sometimes: &mut Sometimes) -> Result<(), Violation> {
        sometimes.expect(quorums::CHECKED_PROPOSAL);
        sometimes.expect(quorums::CHECKED_DECISION);
        let violations = self.groups.iter().filter_map(|(id, group)| {
            let config = self.decoder.config(*id);
            let mut violation = group.finish(&config, end, sometimes)?;
            if let Some(name) = config.name {
                violation.text = format!("in {name}, {}", violation.text);
            }
            Some(violation)
        });
        earliest(violations).map_or(Ok(()), Err)
    }
}

fn earliest(violations: impl Iterator<Item = Violation>) -> Option<Violation> {
    violations.min_by_key(|violation| violation.events.last().copied())
}

fn violated(
    property: &'static str,
    events: impl IntoIterator<Item = u64>,
    text: String,
) -> Result<(), Violation> {
    let events: BTreeSet<_> = events.into_iter().collect();
    Violation::unless(false, property, events, || text)
}
