//! The playlist: songs with their URLs, and a bound on their size.

use crate::transaction::{Decision, Op};
use crate::{PLAYLIST_MAX, WORD_MAX};
use alloc::collections::BTreeMap;
use alloc::string::String;

/// The bytes that each entry counts against [`PLAYLIST_MAX`] in addition to its song and URL.
const ENTRY_COST: usize = 32;
/// The most bytes that one entry can count against [`PLAYLIST_MAX`].
pub(crate) const ENTRY_MAX: usize = 2 * WORD_MAX + ENTRY_COST;

/// Returns the bytes that an entry counts against [`PLAYLIST_MAX`].
const fn cost(song: &str, url: &str) -> usize {
    song.len() + url.len() + ENTRY_COST
}

/// Returns the most bytes by which an operation can grow a playlist.
pub(crate) const fn added_cost(op: &Op) -> usize {
    match op {
        Op::Add { song, url } => cost(song.as_str(), url.as_str()),
        Op::Delete { .. } => 0,
    }
}

/// Songs and their URLs.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Playlist {
    songs: BTreeMap<String, String>,
    cost: usize,
}

impl Playlist {
    pub(crate) fn get(&self, song: &str) -> Option<&str> {
        self.songs.get(song).map(String::as_str)
    }

    /// Returns all songs with their URLs, ordered by song.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let songs = self.songs.iter();
        songs.map(|(song, url)| (song.as_str(), url.as_str()))
    }

    pub(crate) fn into_songs(self) -> impl Iterator<Item = (String, String)> {
        self.songs.into_iter()
    }

    /// Returns the playlist's size in bytes: all songs and URLs, plus 32 per entry.
    pub(crate) const fn cost(&self) -> usize {
        self.cost
    }

    pub(crate) fn insert(&mut self, song: String, url: String) {
        self.remove(&song);
        self.cost += cost(&song, &url);
        self.songs.insert(song, url);
    }

    fn remove(&mut self, song: &str) {
        if let Some(url) = self.songs.remove(song) {
            self.cost -= cost(song, &url);
        }
    }

    /// Applies a committed operation; an abort changes nothing.
    pub(crate) fn apply(&mut self, decision: &Decision) {
        match &decision.op {
            _ if !decision.commit => {}
            Op::Add { song, url } => self.insert(song.clone(), url.clone()),
            Op::Delete { song } => self.remove(song),
        }
    }

    /// Returns whether `op` fits, with `reserved` bytes kept free for concurrent transactions.
    pub(crate) fn has_room(&self, op: &Op, reserved: usize) -> bool {
        matches!(op, Op::Delete { .. }) || self.cost + added_cost(op) + reserved <= PLAYLIST_MAX
    }

    /// Appends the entries to a record, one per line.
    pub(crate) fn write(&self, record: &mut String) {
        for (song, url) in self.iter() {
            record.extend([song, " ", url, "\n"]);
        }
    }

    /// Parses what [`write`](Self::write) wrote; returns `None` for anything else.
    pub(crate) fn read(entries: &str) -> Option<Self> {
        let mut playlist = Self::default();
        for entry in entries.lines() {
            let (song, url) = entry.split_once(' ')?;
            playlist.insert(song.into(), url.into());
        }
        Some(playlist)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction::Txn;
    use std::format;

    /// A server votes on each of several concurrent transactions as if it were the last to fit.
    #[test]
    fn room_is_reserved_for_the_largest_entries() {
        let concurrent = 100;
        let mut playlist = Playlist::default();
        let mut entries = (0..).map(|i| (format!("{i:0WORD_MAX$}"), "u".repeat(WORD_MAX)));
        for (song, url) in entries.by_ref() {
            let op = Op::Add { song, url };
            let fits = playlist.has_room(&op, concurrent * ENTRY_MAX);
            let commit = true;
            let txn = Txn { seq: 1, term: 1 };
            playlist.apply(&Decision { txn, op, commit });
            if !fits {
                break;
            }
        }
        for (song, url) in entries.take(concurrent - 1) {
            playlist.insert(song, url);
        }
        assert!(playlist.cost() <= PLAYLIST_MAX, "{}", playlist.cost());
    }
}
