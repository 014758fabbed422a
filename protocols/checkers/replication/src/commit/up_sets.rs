//! Monitors the rules on which three-phase commit's recovery from a total failure rests. They are
//! stated in `protocols/commit/src/up_sets.rs`.
//!
//! A wrong `up` record loses a commit only if several crashes follow in a particular order, so this
//! monitor needs far fewer runs than the end-to-end checks. Like the monitors of Paxos, it reports
//! at the end of the run, so that harm to clients takes precedence.

use super::grids::Grid;
use crate::monitor::wire::Fields;
use chatroom_machine::{Machine, VolumeId};
use chatroom_sim::names::{Host, Peer};
use chatroom_sim::observer::{Context, DiskEvent, Event, Violation};
use chatroom_sim::wire::Stream;
use std::collections::{BTreeMap, BTreeSet};

/// Property: the stored UP sets lead a recovery to the server that failed last.
pub(super) const UP_SETS: &str = "up-sets";

const LOG: VolumeId = VolumeId(0);

/// A term, and a counter within it.
type Rank = (u64, u64);

#[derive(Debug)]
enum Record {
    /// `group` identifies the servers that have formed a grid together.
    Up {
        rank: Rank,
        servers: BTreeSet<u16>,
        group: Rank,
    },
    /// A whole playlist.
    State,
}

impl Record {
    fn parse(bytes: &[u8]) -> Option<Self> {
        if bytes.starts_with(b"state ") {
            return Some(Self::State);
        }
        let mut fields = Fields(bytes.strip_prefix(b"up ")?);
        let rank = fields.pair()?;
        let ids = str::from_utf8(fields.word()).ok()?.split(',');
        Some(Self::Up {
            rank,
            servers: ids.map(|id| id.parse().ok()).collect::<Option<_>>()?,
            group: fields.pair()?,
        })
    }
}

/// The set that a rank's coordinator stored last, and the step at which it did.
#[derive(Debug)]
struct UpSet {
    servers: BTreeSet<u16>,
    step: u64,
}

#[derive(Debug, Default)]
pub(super) struct UpSets {
    hosts: u16,
    /// The durable UP sets, by group and rank.
    groups: BTreeMap<Rank, BTreeMap<Rank, UpSet>>,
    /// The group in each host's last `up` record.
    last_groups: BTreeMap<Host, Rank>,
    /// The group of each term, by the last record of its coordinator.
    terms: BTreeMap<u64, Rank>,
    /// The records in each host's current sync.
    syncing: BTreeMap<Host, Vec<Record>>,
    /// The open connections between servers, by sender and link.
    streams: BTreeMap<(Host, u64), Stream>,
    first_violation: Option<Violation>,
    is_stopped: bool,
}

impl UpSets {
    pub(super) fn new(hosts: u16) -> Self {
        Self {
            hosts,
            ..Self::default()
        }
    }

    /// Reports nothing about the rest of the run. Returns whether it was monitored until now.
    pub(super) const fn stop(&mut self) -> bool {
        !std::mem::replace(&mut self.is_stopped, true)
    }

    /// Handles an event. Fails only at [`Event::Over`].
    pub(super) fn observe<M: Machine>(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        if let Event::Over = event {
            return self.first_violation.take().map_or(Ok(()), Err);
        }
        let violation = self.check(context, event).err();
        if !self.is_stopped && self.first_violation.is_none() {
            self.first_violation = violation;
        }
        Ok(())
    }

    /// Returns the grid in which a term's transactions run.
    pub(super) fn grid_of(&self, term: u64) -> Grid {
        self.terms.get(&term).copied()
    }

    /// Returns the grid to which a host belongs.
    pub(super) fn grid_at(&self, host: Host) -> Grid {
        self.last_groups.get(&host).copied()
    }

    fn check<M: Machine>(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        if let Event::Disk { who, event } = *event {
            // The groups are also needed after a violation.
            let mut result = Ok(());
            for record in self.now_durable(context, who.host, event) {
                result = result.and(self.check_record(context.step, who.host, record));
            }
            result?;
        } else if let Event::Opened {
            who,
            link,
            peer: Peer::Host(_),
            ..
        } = *event
        {
            self.streams.insert((who.host, link), Stream::default());
        } else if let Event::Sent {
            who, link, bytes, ..
        } = *event
            && let Some(stream) = self.streams.get_mut(&(who.host, link))
        {
            let mut terms = Vec::new();
            stream.push(bytes, |message| {
                terms.extend(message.body().and_then(term_of_order))
            });
            for term in terms {
                self.check_order(context.step, who.host, term)?;
            }
        }
        Ok(())
    }

    /// Returns the records that `event` shows to be durable.
    fn now_durable<M: Machine>(
        &mut self,
        context: &Context<'_, M>,
        host: Host,
        event: DiskEvent<'_>,
    ) -> Vec<Record> {
        match event {
            // The production driver reports `Stored` when the machine has dropped the records.
            DiskEvent::Storing {
                volume: LOG, count, ..
            } => {
                let machine = context.machine(host);
                let records = (0..count).filter_map(|index| machine?.unsaved(LOG, index));
                self.syncing
                    .insert(host, records.filter_map(Record::parse).collect());
                Vec::new()
            }
            DiskEvent::Stored { volume: LOG, .. } => self.syncing.remove(&host).unwrap_or_default(),
            DiskEvent::Recovered {
                volume: LOG, bytes, ..
            } => Record::parse(bytes).into_iter().collect(),
            DiskEvent::Storing { .. }
            | DiskEvent::Stored { .. }
            | DiskEvent::Recovered { .. }
            | DiskEvent::RecoveryDone { .. }
            | DiskEvent::Failed { .. } => Vec::new(),
        }
    }

    /// Checks rules 1 and 2, and that a playlist follows an `up` record.
    fn check_record(&mut self, step: u64, host: Host, record: Record) -> Result<(), Violation> {
        let Record::Up {
            rank,
            servers,
            group,
        } = record
        else {
            return Violation::unless(
                self.last_groups.contains_key(&host),
                UP_SETS,
                [step],
                || format!("server {host} stored a playlist without its group"),
            );
        };
        let coordinator = |(term, _): Rank| (term % u64::from(self.hosts)) as u16;
        self.last_groups.insert(host, group);
        if host.0 == coordinator(rank) {
            self.terms.insert(rank.0, group);
        }
        let name = |(term, number): Rank| format!("rank {term}.{number}");
        let ranks = self.groups.entry(group).or_default();
        let known = ranks.get(&rank);
        if host.0 != coordinator(rank) {
            let is_copy = known.is_some_and(|up| servers.is_superset(&up.servers));
            let steps = known.map(|up| up.step).into_iter().chain([step]);
            return Violation::unless(is_copy, UP_SETS, steps, || {
                let theirs = known.map_or("nothing".into(), |up| format!("{:?}", up.servers));
                let rank = name(rank);
                format!("server {host} stored {servers:?} for {rank}, but its coordinator {theirs}")
            });
        }
        // A restart recovers the earlier, larger sets again.
        if known.is_some_and(|up| servers.is_superset(&up.servers)) {
            return Ok(());
        }
        ranks.insert(rank, UpSet { servers, step });
        for ((earlier, up), (later, next)) in ranks.iter().zip(ranks.iter().skip(1)) {
            let successor = coordinator(*later);
            let is_known = up.servers.contains(&successor);
            Violation::unless(is_known, UP_SETS, [up.step, next.step], || {
                let earlier = name(*earlier);
                let later = name(*later);
                let up = &up.servers;
                format!("server {successor} stored {later}, but the UP set of {earlier} is {up:?}")
            })?;
        }
        Ok(())
    }

    /// Checks the first half of rule 3. Reversed decisions show a breach of the second half.
    fn check_order(&self, step: u64, host: Host, term: u64) -> Result<(), Violation> {
        let mut ranks = self.groups.values().flat_map(BTreeMap::keys);
        let is_durable = ranks.any(|(stored, _)| *stored == term);
        Violation::unless(is_durable, UP_SETS, [step], || {
            format!("server {host} ran a transaction in term {term} before its UP set was durable")
        })
    }
}

/// If a message begins, pre-commits or decides a transaction, returns the sender's term.
fn term_of_order(body: &[u8]) -> Option<u64> {
    let mut fields = Fields(body);
    let is_order = matches!(fields.word(), b"vote-req" | b"pre-commit" | b"decide");
    is_order
        .then(|| fields.pair())
        .flatten()
        .map(|(term, _)| term)
}
