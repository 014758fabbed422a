//! The log of distributed transactions (DT log) that a server keeps on disk, and the state in
//! memory that follows from it.
//!
//! Each record is text, and starts with its kind:
//! - `uncertain`: a YES vote or a vote request. It is omitted if the pre-commit is the next record.
//! - `committable`: a pre-commit, logged before it is acknowledged. The textbook does not log it,
//!   so a recovering server would forget its promise.
//! - `commit`, `abort`: a decision.
//! - `up`: the servers known to be up, from which recovery determines the last to fail.
//! - `merged`: a group whose playlist has become part of another's, and the rank up to which it has.
//! - `state`: the whole playlist, which replaces all earlier records.

use crate::CommitEvent;
use crate::journal::Journal;
use crate::playlist::Playlist;
use crate::round::{Report, Round};
use crate::servers::Servers;
use crate::transaction::{Rank, Txn};
use crate::words::Words;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use chatroom_core::Context;

/// The state that a server's log describes.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Ledger {
    /// The playlist as of the last decision that took effect.
    pub(crate) playlist: Playlist,
    /// The last decided round and the pending one, whether or not they are durable yet.
    pub(crate) report: Report,
    /// The servers in this server's last `up` record.
    pub(crate) up: Servers,
    /// The rank at which `up` was stored; `None` if this server has never stored a membership.
    pub(crate) up_as_of: Option<Rank>,
    /// Identifies the group to which `up` belongs, by the term in which it was formed and a number.
    pub(crate) grid: Option<Rank>,
    /// The groups that have been [merged](crate::merge), each with its highest rank at that time.
    pub(crate) merged: BTreeMap<Rank, Rank>,
    /// The highest rank that this server knows.
    pub(crate) rank: Option<Rank>,
    pub(crate) journal: Journal,
}

impl Ledger {
    /// Replays a stored record at startup. Returns `false` if the record is invalid.
    pub(crate) fn recover(&mut self, servers: u32, number: u64, record: &str) -> bool {
        self.journal.recovered(number, record);
        self.read(servers, record).is_some()
    }

    fn read(&mut self, servers: u32, record: &str) -> Option<()> {
        let (head, entries) = record.split_once('\n').unwrap_or((record, ""));
        let mut w = Words::new(head, servers);
        let before = w.clone();
        match w.word()? {
            "uncertain" | "committable" => {
                w = before;
                let pending = w.pending_round()?;
                self.learn_term(pending.round.txn);
                self.report.pending = Some(pending);
            }
            "commit" | "abort" => {
                w = before;
                let round = w.round()?;
                for decision in round.decisions() {
                    self.playlist.apply(&decision);
                }
                self.report = Report {
                    last: Some(round),
                    pending: None,
                };
            }
            "up" => {
                (self.up_as_of, self.up) = (Some(w.rank()?), w.servers()?);
                self.grid = Some(w.rank()?);
                self.rank = self.rank.max(self.up_as_of);
            }
            "merged" => _ = self.merged.insert(w.rank()?, w.rank()?),
            "state" => {
                let last = w.maybe(Words::round)?;
                last.iter().for_each(|last| self.learn_term(last.txn));
                self.playlist = Playlist::read(entries)?;
                self.report = Report {
                    last,
                    pending: None,
                };
            }
            _ => return None,
        }
        w.end()
    }

    /// Raises this server's rank to at least the term in which a transaction began.
    fn learn_term(&mut self, Txn { term, .. }: Txn) {
        self.rank = self.rank.max(Some(Rank { term, number: 0 }));
    }

    /// Stores the servers that are up as of `rank`.
    pub(crate) fn store_up(&mut self, cx: &mut Context<'_, CommitEvent>, rank: Rank, up: Servers) {
        let grid = *self.grid.get_or_insert(rank);
        self.journal.store(cx, &format!("up {rank} {up} {grid}"));
        self.rank = self.rank.max(Some(rank));
        self.up_as_of = Some(rank);
        self.up = up;
    }

    /// Returns whether all that a group had decided by the rank `as_of` has been merged.
    pub(crate) fn is_merged(&self, group: Rank, as_of: Rank) -> bool {
        self.merged
            .get(&group)
            .is_some_and(|latest| *latest >= as_of)
    }

    pub(crate) fn store_merged(
        &mut self,
        cx: &mut Context<'_, CommitEvent>,
        group: Rank,
        latest: Rank,
    ) {
        self.journal.store(cx, &format!("merged {group} {latest}"));
        self.merged.insert(group, latest);
    }

    /// Stores another server's playlist. It replaces this server's own once it is durable.
    pub(crate) fn store_state(
        &mut self,
        cx: &mut Context<'_, CommitEvent>,
        last: Option<Round>,
        playlist: &Playlist,
    ) {
        self.report = Report {
            last,
            pending: None,
        };
        self.write_state(cx, playlist);
    }

    fn write_state(&mut self, cx: &mut Context<'_, CommitEvent>, playlist: &Playlist) {
        let mut record = match &self.report.last {
            Some(last) => format!("state {last}\n"),
            None => String::from("state -\n"),
        };
        playlist.write(&mut record);
        let mut records = vec![record];
        // The last `up` record precedes the snapshot and would be discarded with the rest.
        if let (Some(rank), Some(grid)) = (self.up_as_of, self.grid) {
            records.push(format!("up {rank} {} {grid}", self.up));
        }
        let merged = self.merged.iter();
        records.extend(merged.map(|(group, latest)| format!("merged {group} {latest}")));
        self.journal.store_snapshot(cx, &records);
    }

    /// Stores a snapshot of the playlist if the log has grown large and no round is undecided. The
    /// playlist must include the last decision.
    pub(crate) fn compact(&mut self, cx: &mut Context<'_, CommitEvent>) {
        if self.report.pending.is_none() && self.journal.needs_snapshot(self.playlist.cost()) {
            let playlist = core::mem::take(&mut self.playlist);
            self.write_state(cx, &playlist);
            self.playlist = playlist;
        }
    }
}
