//! Merges the playlists of groups that were formed separately.
//!
//! A server that finds no others must work alone, so two groups can decide transactions without
//! knowing of each other. When they meet, one continues. Its coordinator takes these steps before it
//! admits a server that has decided something in the other group:
//!
//! 1. It waits for the servers that [may have failed last](crate::up_sets) in that group. Any other
//!    server may still have songs that the group has deleted.
//! 2. It *seals* the group: the group's last coordinator adds this server to its stored UP set. The
//!    group then does not resume without this server, and so cannot change songs that were copied.
//! 3. It fetches the latest of their playlists, including a round that has been pre-committed.
//! 4. It commits the songs that its own playlist lacks. These rounds have no participants, so nobody
//!    can vote NO. A song that both playlists have keeps the URL of the continuing group. Each round
//!    also commits a *bookmark*, so that no song is merged again after a crash.
//! 5. All servers record that the group is merged up to its highest rank. From then on, a server of
//!    that group is admitted like any other that is behind.
//!
//! Until they are admitted, the other group's servers answer `get` from their old playlist, and
//! their `add` and `delete` wait. If the songs exceed the playlist's limit, the coordinator logs a
//! warning, and the rest of the merge waits until its clients have deleted enough.
//!
//! A bookmark is an entry of the playlist that no client can name, since it begins with a tab. It is
//! therefore as durable as the round's songs, and every copy of the playlist has it. Its URL is
//! the last song that was merged, or [`ALL_SONGS`].

use crate::deferred::Deferred;
use crate::message::{Message, Mode, Status};
use crate::playlist::{self, Playlist};
use crate::round::{Report, Round};
use crate::rules::{Defect, Rules};
use crate::transaction::{Op, Rank};
use crate::words::OP_OVERHEAD;
use crate::{Commit, Cx, PLAYLIST_MAX, ROUND_MAX, WORD_MAX};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::Warning;

/// The URL of a finished merge's bookmark.
const ALL_SONGS: &str = "\tall";
/// More bytes than a bookmark takes in a round or in the playlist.
const BOOKMARK_MAX: usize = WORD_MAX + 128;

/// Returns the name of the bookmark for merging `group` as of its rank `latest`.
fn bookmark(group: Rank, latest: Rank) -> String {
    format!("\t{group}@{latest}")
}

pub(crate) fn is_bookmark(song: &str) -> bool {
    song.starts_with('\t')
}

/// A merge that this server has begun as the coordinator.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Merge {
    /// The rank at which it began. It is void in any later term.
    rank: Rank,
    group: Rank,
    /// The highest rank of that group.
    latest: Rank,
    /// The server whose playlist is awaited, or its seal.
    donor: Option<u32>,
    /// The songs that are left, each with its URL.
    songs: VecDeque<(String, String)>,
}

impl<R: Rules> Commit<R> {
    /// Returns whether groups merge, which only an injected bug prevents.
    pub(crate) fn merges(&self) -> bool {
        !self.has_injected_bug(Defect::MergeSkipped)
    }

    /// Returns whether merges use seals and bookmarks, which only an injected bug prevents.
    fn seals(&self) -> bool {
        self.merges() && !self.has_injected_bug(Defect::MergeRepeated)
    }

    /// Returns whether a log has decisions of another group than `grid` that are not merged yet.
    fn needs_merge(&self, log: &Status, grid: Option<Rank>) -> bool {
        self.merges()
            && log.grid != grid
            && log.report.may_have_decided()
            && log
                .grid
                .zip(log.up_as_of)
                .is_some_and(|(group, rank)| !self.ledger.is_merged(group, rank))
    }

    /// Returns whether a peer's playlist must be merged before the peer is admitted.
    pub(crate) fn is_unmerged(&self, status: &Status) -> bool {
        self.needs_merge(status, self.ledger.grid)
    }

    /// Returns whether the group `grid` must merge this server's playlist before it may replace it.
    pub(crate) fn awaits_merge(&self, cx: &Cx<'_>, grid: Option<Rank>) -> bool {
        self.needs_merge(&self.status(cx), grid)
    }

    /// Takes the next step of a merge, if there is one. Returns whether that has begun a task.
    pub(crate) fn merge(&mut self, cx: &mut Cx<'_>) -> bool {
        // A group without decisions dissolves instead.
        let (Some(rank), Some(_)) = (self.ledger.rank, &self.ledger.report.last) else {
            return false;
        };
        self.merge.take_if(|merge| merge.rank.term != rank.term);
        let ops = self.next_songs();
        if !ops.is_empty() {
            self.begin_unvoted_round(cx, rank, ops);
            return true;
        }
        let is_done = |merge: &mut Merge| merge.donor.is_none() && merge.songs.is_empty();
        if let Some(merge) = self.merge.take_if(is_done) {
            self.handle_merged(cx, merge.group, merge.latest);
        }
        self.merge.is_none() && self.begin_merge(cx, rank)
    }

    /// Requests the playlist of another group. Returns whether an election has to come first.
    fn begin_merge(&mut self, cx: &mut Cx<'_>, rank: Rank) -> bool {
        let Some((group, (latest, donor))) = self.next_group(cx) else {
            return false;
        };
        let (donor, request) = match self.unsealed_coordinator(group, latest) {
            Some(coordinator) => (coordinator, Message::Seal(rank)),
            None => (donor, Message::Pull(rank)),
        };
        if self.outrank(cx, self.statuses[&donor].rank.filter(|known| *known > rank)) {
            return true;
        }
        self.merge = Some(Merge {
            rank,
            group,
            latest,
            donor: Some(donor),
            songs: VecDeque::new(),
        });
        self.send(cx, donor, &request);
        false
    }

    /// Returns a group that can be merged now, with its highest rank and the server to pull from.
    fn next_group(&mut self, cx: &mut Cx<'_>) -> Option<(Rank, (Rank, u32))> {
        let outsiders = self.statuses.iter();
        let outsiders = outsiders.filter(|(id, _)| !self.members.contains(**id));
        let unmerged = outsiders.filter(|(_, status)| self.is_unmerged(status));
        let unmerged: Vec<_> = unmerged
            .filter_map(|(id, status)| Some((*id, status.grid?, status.up_as_of?)))
            .collect();
        for &(_, group, _) in &unmerged {
            let (latest, _) = self.missing_of(group)?;
            // A later group that has sealed this one may have merged it, and then changed its songs.
            let last = self.last_up_set(group)?;
            let has_sealed = |&(id, other, rank): &(u32, Rank, Rank)| {
                other != group
                    && rank > latest
                    && last.contains(id)
                    && !self.ledger.is_merged(other, rank)
            };
            if self.seals() && self.ledger.playlist.get(&bookmark(group, latest)) == Some(ALL_SONGS)
            {
                self.handle_merged(cx, group, latest);
            } else if !(self.seals() && unmerged.iter().any(has_sealed))
                && let Some(log) = self.final_log(group)
            {
                return Some((group, log));
            }
        }
        None
    }

    /// Returns the last coordinator of a group, if it could still resume without this server.
    fn unsealed_coordinator(&self, group: Rank, latest: Rank) -> Option<u32> {
        let coordinator = latest.coordinator(self.servers);
        let status = self.statuses.get(&coordinator)?;
        let can_resume = (status.grid, status.up_as_of) == (Some(group), Some(latest))
            && !status.up.contains(self.id);
        (can_resume && self.seals()).then_some(coordinator)
    }

    /// Seals this server's group for `merger`. The status in reply makes that begin again.
    pub(crate) fn handle_seal(&mut self, cx: &mut Cx<'_>, merger: u32, rank: Rank) {
        if !self.accepts_coordinator(cx, merger, rank) {
            return;
        }
        if let Some(latest) = self.ledger.up_as_of
            && latest.coordinator(self.servers) == self.id
            && self.mode != Mode::Member
        {
            let up = self.ledger.up.iter().chain([merger]).collect();
            self.ledger.store_up(cx, latest, up);
        }
        self.when_durable(cx, Deferred::SendStatus(None));
    }

    /// Returns the highest rank of another group and the server with its latest playlist, once the
    /// group has no members, and those that may have failed last are back.
    fn final_log(&self, group: Rank) -> Option<(Rank, u32)> {
        let (latest, missing) = self.missing_of(group)?;
        let logs = self.statuses.iter();
        let logs = logs.filter(|(_, status)| status.grid == Some(group));
        let is_active = logs.clone().any(|(_, status)| status.mode == Mode::Member);
        if is_active || !missing.is_empty() && !self.has_injected_bug(Defect::StaleMerged) {
            return None;
        }
        let progress = |report: &Report| (report.position(), report.committable().is_some());
        // A server that failed earlier may have pre-committed a round that the others have aborted.
        let last = self.last_up_set(group)?;
        let is_last = |server: u32| self.seals() && last.contains(server);
        let (donor, _) =
            logs.max_by_key(|(id, status)| (is_last(**id), progress(&status.report)))?;
        Some((latest, *donor))
    }

    /// Returns whether this server has requested the playlist of `from` at `rank` for a merge.
    pub(crate) fn merges_from(&self, from: u32, rank: Rank) -> bool {
        let merge = self.merge.as_ref();
        merge.is_some_and(|merge| merge.donor == Some(from) && merge.rank == rank)
    }

    /// Stops waiting for the playlist of a peer that has died, or may have ignored the request.
    pub(crate) fn forget_donor(&mut self, peer: u32) {
        self.merge.take_if(|merge| merge.donor == Some(peer));
    }

    /// Handles the playlist of the other group.
    pub(crate) fn handle_donation(
        &mut self,
        cx: &mut Cx<'_>,
        from: u32,
        last: Option<&Round>,
        mut playlist: Playlist,
    ) {
        let seals = self.seals();
        let report = self.statuses.get(&from).map(|status| &status.report);
        let report = report.filter(|report| report.last.as_ref() == last);
        // If the donor has moved on, its next status restarts the merge.
        if let (Some(merge), Some(report)) = (&mut self.merge, report) {
            // A client may have been told of this round's commit before the decision was stored.
            for decision in report.committable().into_iter().flat_map(Round::decisions) {
                playlist.apply(&decision);
            }
            merge.donor = None;
            let own = &self.ledger.playlist;
            let merged_up_to = own.get(&bookmark(merge.group, merge.latest));
            let is_left = |song: &str| !seals || merged_up_to < Some(song);
            let differs = |&(song, url): &(&str, &str)| {
                is_left(song) && !is_bookmark(song) && own.get(song).is_some_and(|own| own != url)
            };
            let replaced = playlist.iter().filter(differs);
            let replaced: Vec<_> = replaced
                .map(|(song, url)| format!("{song} {url}"))
                .collect();
            if !replaced.is_empty() {
                let text = format!(
                    "two grids had the same songs, and their merge drops these URLs: {}",
                    replaced.join(", ")
                );
                self.replaced = Some(text.into());
            }
            let songs = playlist.into_songs();
            merge.songs = songs.filter(|(song, _)| is_left(song)).collect();
            self.pump(cx);
        }
    }

    /// Takes the songs for the next round. One that does not fit waits until clients have made room.
    fn next_songs(&mut self) -> Vec<Op> {
        let mut ops = Vec::new();
        let seals = self.seals();
        let Some(merge) = &mut self.merge else {
            return ops;
        };
        let mut bytes = if seals { BOOKMARK_MAX } else { 0 };
        let mut reserved = bytes;
        let mut last = String::new();
        while let Some((song, url)) = merge.songs.front().cloned() {
            if self.ledger.playlist.get(&song).is_none() {
                let song = song.clone();
                let op = Op::Add { song, url };
                bytes += op.len() + OP_OVERHEAD;
                if bytes > ROUND_MAX || !self.ledger.playlist.has_room(&op, reserved) {
                    break;
                }
                reserved += playlist::added_cost(&op);
                ops.push(op);
            }
            merge.songs.pop_front();
            last = song;
        }
        // Passing over a song that both playlists have is progress too, which must outlast a wait for room.
        let must_wait = !last.is_empty() && !merge.songs.is_empty();
        if seals && (must_wait || !ops.is_empty()) {
            let song = bookmark(merge.group, merge.latest);
            let url = if merge.songs.is_empty() {
                ALL_SONGS.into()
            } else {
                last
            };
            ops.push(Op::Add { song, url });
        }
        ops
    }

    /// Records that a group is merged up to `latest`, and tells the peers if that is news.
    pub(crate) fn handle_merged(&mut self, cx: &mut Cx<'_>, group: Rank, latest: Rank) {
        if !self.ledger.is_merged(group, latest) {
            self.ledger.store_merged(cx, group, latest);
            for peer in cx.alive().into_iter().filter(|peer| *peer != self.id) {
                self.send_merged(cx, peer);
            }
        }
    }

    /// Tells a peer which groups are merged.
    pub(crate) fn send_merged(&self, cx: &mut Cx<'_>, peer: u32) {
        for (&group, &latest) in &self.ledger.merged {
            self.send(cx, peer, &Message::Merged(group, latest));
        }
    }

    /// Returns the URLs that the last merge has replaced, and whether one waits for room.
    pub(crate) fn merge_warnings(&self) -> Vec<Warning> {
        let is_idle = self.is_coordinator() && self.work.is_none();
        let left = self.merge.as_ref().map_or(0, |merge| merge.songs.len());
        let stalled = (is_idle && left > 0).then(|| {
            let text = format!(
                "the servers of another grid cannot join, because its songs would grow the \
                 playlist beyond {PLAYLIST_MAX} bytes: delete some songs"
            );
            text.into()
        });
        let texts = self.replaced.clone().into_iter().chain(stalled);
        texts.map(|text| Warning::Other { text }).collect()
    }
}
