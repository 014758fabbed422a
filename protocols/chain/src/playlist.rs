//! The lab's replicated state: a playlist, and the updates from which it is built.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use core::fmt;

/// The longest song and the longest URL, in bytes.
pub(crate) const WORD_MAX: usize = 1024;
/// The maximum size of the history in bytes, counting songs, URLs and 64 bytes per update. Further
/// updates are rejected. The limit is far below that of a peer's send queue
/// ([`Limits::lag`](chatroom_core::Limits::lag)), because a new replica is sent the whole history
/// at once.
pub(crate) const HISTORY_MAX: usize = 4 << 20;

/// A change to the playlist: `add SONG URL` or `delete SONG`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Update {
    /// The song.
    pub song: String,
    /// The song's new URL, or `None` to delete the song.
    pub url: Option<String>,
}

impl Update {
    fn cost(&self) -> usize {
        64 + self.song.len() + self.url.as_ref().map_or(0, String::len)
    }
}

impl fmt::Display for Update {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.url {
            Some(url) => write!(f, "add {} {url}", self.song),
            None => write!(f, "delete {}", self.song),
        }
    }
}

/// Returns updates as a snapshot lists them: `<<add:SONG:URL><delete:SONG>>`.
pub(crate) fn list(updates: &[Update]) -> String {
    let entries = updates.iter().map(|Update { song, url }| match url {
        Some(url) => format!("<add:{song}:{url}>"),
        None => format!("<delete:{song}>"),
    });
    format!("<{}>", entries.collect::<String>())
}

/// The songs and URLs that result from applying a prefix of the history.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Playlist {
    urls: BTreeMap<String, String>,
    /// The number of updates applied.
    pub(crate) applied: usize,
    /// The number of bytes that the applied updates count against [`HISTORY_MAX`].
    pub(crate) cost: usize,
}

impl Playlist {
    pub(crate) fn url(&self, song: &str) -> Option<&str> {
        self.urls.get(song).map(String::as_str)
    }

    pub(crate) fn has_room(&self, update: &Update) -> bool {
        self.cost + update.cost() <= HISTORY_MAX
    }

    pub(crate) fn apply(&mut self, update: &Update) {
        match &update.url {
            Some(url) => self.urls.insert(update.song.clone(), url.clone()),
            None => self.urls.remove(&update.song),
        };
        self.applied += 1;
        self.cost += update.cost();
    }
}
