//! The playlists of grids that were formed separately, and what their merge must preserve.
//!
//! The lab requires a server that finds no others to work alone. Each grid then has a history of its
//! own, whose slots say nothing about those of another.

use chatroom_commit::{Decision, Op, Txn};
use std::collections::BTreeMap;

/// Identifies a grid as its `up` records do. Protocols that decide by majority have only one.
pub(super) type Grid = Option<(u64, u64)>;

pub(super) type Playlist = BTreeMap<String, String>;

#[derive(Debug)]
struct Transaction {
    grid: Grid,
    op: Op,
    /// The step at which a server first recorded or decided it.
    began: u64,
    /// Whether it copies a song from another grid, and so has no client.
    is_copy: bool,
    /// `None` while it is undecided.
    is_committed: Option<bool>,
}

impl Transaction {
    const fn is_add(&self) -> bool {
        matches!(self.op, Op::Add { .. })
    }
}

#[derive(Debug, Default)]
pub(super) struct Grids {
    /// In the order of their slots.
    transactions: BTreeMap<Txn, Transaction>,
    first: Option<Grid>,
    is_split: bool,
}

impl Grids {
    /// Returns whether more than one grid has begun a transaction.
    pub(super) const fn is_split(&self) -> bool {
        self.is_split
    }

    pub(super) fn has_begun(&self, txn: Txn) -> bool {
        self.transactions.contains_key(&txn)
    }

    /// Notes a transaction, unless it is known.
    pub(super) fn begin(&mut self, step: u64, grid: Grid, txn: Txn, op: &Op, is_copy: bool) {
        self.is_split |= *self.first.get_or_insert(grid) != grid;
        self.transactions.entry(txn).or_insert_with(|| Transaction {
            grid,
            op: op.clone(),
            began: step,
            is_copy,
            is_committed: None,
        });
    }

    pub(super) fn decide(&mut self, step: u64, grid: Grid, decision: &Decision) {
        self.begin(step, grid, decision.txn, &decision.op, false);
        let transaction = self.transactions.entry(decision.txn);
        transaction.and_modify(|known| known.is_committed = Some(decision.commit));
    }

    fn committed(&self) -> impl Iterator<Item = &Transaction> {
        let all = self.transactions.values();
        all.filter(|each| each.is_committed == Some(true))
    }

    /// Returns the playlist that results from a grid's commits.
    pub(super) fn playlist(&self, grid: Grid) -> Playlist {
        let mut playlist = Playlist::new();
        for transaction in self.committed().filter(|each| each.grid == grid) {
            match &transaction.op {
                Op::Add { song, url } => playlist.insert(song.clone(), url.clone()),
                Op::Delete { song } => playlist.remove(song),
            };
        }
        playlist
    }

    /// Returns whether `grid` may copy a song: another grid has added it with this URL, and has
    /// committed no change to it since. That add may be undecided.
    pub(super) fn may_copy(&self, grid: Grid, op: &Op) -> bool {
        let all = self.transactions.values();
        let mut sources = all
            .filter(|each| each.grid != grid && each.op == *op && each.is_committed != Some(false));
        sources.any(|source| {
            !self.committed().any(|other| {
                other.grid == source.grid
                    && other.op.song() == op.song()
                    && other.began > source.began
            })
        })
    }

    /// Returns a client's change that has replaced an add, or a copy of it, which `playlist` shows
    /// nevertheless. It comes with the steps of that add and of itself.
    pub(super) fn undone_change(&self, playlist: &Playlist) -> Option<(&Op, [u64; 2])> {
        let is_shown = |each: &&Transaction| match &each.op {
            Op::Add { song, url } => playlist.get(song) == Some(url),
            Op::Delete { .. } => false,
        };
        // Otherwise the playlist may show another client's equal add.
        let is_unique = |add: &&Transaction| {
            let all = self.transactions.values();
            all.filter(|each| each.op == add.op && !each.is_copy)
                .count()
                == 1
        };
        let adds = self.committed().enumerate();
        let mut adds = adds.filter(|(_, add)| is_shown(add) && is_unique(add));
        adds.find_map(|(index, add)| {
            // The slots decide what is later: Paxos Commit may decide a request long after it began.
            let change = self.committed().skip(index + 1).find(|each| {
                (each.grid, each.op.song()) == (add.grid, add.op.song())
                    && each.op != add.op
                    && !each.is_copy
            })?;
            Some((&change.op, [add.began, change.began]))
        })
    }

    /// Returns whether a grid may have added or copied a song.
    pub(super) fn may_have(&self, grid: Grid, song: &str) -> bool {
        let mut all = self.transactions.values();
        all.any(|each| {
            each.grid == grid
                && each.op.song() == song
                && each.is_add()
                && each.is_committed != Some(false)
        })
    }

    /// Returns the songs that `playlist` lacks, although a client's add of each was committed, and no
    /// grid that had the song has begun to delete it since. Each comes with the step of that add.
    pub(super) fn lost_songs(&self, playlist: &Playlist) -> Vec<(String, u64)> {
        let possible = |song: &str, is_add: bool| {
            let all = self.transactions.values();
            let changes = all.filter(|each| each.op.song() == song && each.is_add() == is_add);
            changes
                .filter(|each| each.is_committed != Some(false))
                .collect::<Vec<_>>()
        };
        let is_deleted = |add: &Transaction| {
            let adds = possible(add.op.song(), true);
            possible(add.op.song(), false).iter().any(|delete| {
                delete.began > add.began
                    && adds
                        .iter()
                        .any(|own| own.grid == delete.grid && own.began < delete.began)
            })
        };
        let adds = self
            .committed()
            .filter(|each| each.is_add() && !each.is_copy);
        adds.filter(|add| !playlist.contains_key(add.op.song()) && !is_deleted(add))
            .map(|add| (add.op.song().into(), add.began))
            .collect()
    }
}
