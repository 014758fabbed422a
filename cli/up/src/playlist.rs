//! Finds out which decisions a server of atomic commit has.
//!
//! A server logs only the decisions that it takes part in, and gets the others by copying a whole
//! playlist. So the web UI asks it for the songs: a server has a commit if its playlist shows the
//! effect of that commit, or of a later one for the same song.

use crate::grid::Grid;
use crate::lines::next_line;
use crate::page::MAX_ROWS;
use smol::Timer;
use smol::io::{AsyncWriteExt, BufReader};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

/// Returns the song that a decision changes, and the reply to `get` afterwards. `None` for an
/// abort, and if the server's log may have escaped a character.
pub(crate) fn effect(decision: &str) -> Option<(&str, &str)> {
    let decision = Some(decision).filter(|text| !text.contains("\\u"))?;
    let mut words = decision.strip_prefix("commit ")?.split(' ').skip(2);
    Some((words.next()?, words.next().unwrap_or("NONE")))
}

/// Polls a server, over a connection of its own so that the user's replies stay apart.
pub(crate) async fn poll(grid: &Grid, id: usize, interval: Duration) -> io::Result<()> {
    let (reads, mut writes) = grid.connect(id).await?;
    let mut replies = BufReader::new(reads);
    loop {
        let mut urls = BTreeMap::new();
        let mut end = 0;
        let mut rows = 0;
        for row in grid.texts.borrow().without_sender() {
            end = end.max(row.id + 1);
            rows += usize::from(row.holders != 0);
            // Even a commit that the server had may be gone, after a partition.
            let is_wanted = rows <= MAX_ROWS || !row.is_at(id);
            if let Some((song, _)) = effect(&row.text).filter(|_| is_wanted) {
                urls.insert(song.to_owned(), Vec::new());
            }
        }
        for (song, reply) in &mut urls {
            writes.write_all(format!("get {song}\n").as_bytes()).await?;
            while !reply.starts_with(b"resp ") {
                if !next_line(&mut replies, reply).await? {
                    return Ok(());
                }
            }
        }
        let mut reached = BTreeSet::new();
        grid.texts.borrow_mut().revise(id, |row| {
            let asked =
                effect(&row.text).and_then(|(song, url)| Some((urls.get_key_value(song)?, url)));
            let Some(((song, reply), url)) = asked else {
                return row.is_at(id);
            };
            if reply.strip_prefix(b"resp ") == Some(url.as_bytes()) {
                reached.insert(song);
            }
            // The replies may be older than a decision that has appeared meanwhile.
            reached.contains(song) || (row.id >= end && row.is_at(id))
        });
        grid.servers.borrow_mut()[id].is_replaying = false;
        Timer::after(interval).await;
    }
}
