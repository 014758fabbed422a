//! State transfer: receives the whole playlist from another server.

use crate::deferred::Deferred;
use crate::message::{Message, Mode};
use crate::playlist::Playlist;
use crate::round::Round;
use crate::rules::Rules;
use crate::step::Step;
use crate::transaction::Rank;
use crate::{Commit, Cx, PLAYLIST_MAX};
use alloc::string::String;
use chatroom_core::CloseReason;

/// A playlist that is received entry by entry.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Incoming {
    pub(crate) from: u32,
    rank: Rank,
    last: Option<Round>,
    playlist: Playlist,
    bytes: usize,
}

impl<R: Rules> Commit<R> {
    pub(crate) fn handle_state(
        &mut self,
        cx: &mut Cx<'_>,
        from: u32,
        rank: Rank,
        last: Option<Round>,
    ) {
        if self.is_donor(from, rank)
            || self.merges_from(from, rank)
            || self.accepts_coordinator(cx, from, rank)
        {
            self.incoming = Some(Incoming {
                from,
                rank,
                last,
                playlist: Playlist::default(),
                bytes: 0,
            });
        }
    }

    /// Returns whether this server, as the coordinator, waits for the playlist of `from`.
    fn is_donor(&self, from: u32, rank: Rank) -> bool {
        let work = self.work.as_ref();
        work.is_some_and(|work| work.rank == rank && work.donor == Some(from))
    }

    pub(crate) fn handle_song(
        &mut self,
        from: u32,
        song: String,
        url: String,
    ) -> Result<(), CloseReason> {
        if let Some(incoming) = self
            .incoming
            .as_mut()
            .filter(|incoming| incoming.from == from)
        {
            incoming.bytes += song.len() + url.len();
            if incoming.bytes > PLAYLIST_MAX {
                return Err(CloseReason::TooLong);
            }
            incoming.playlist.insert(song, url);
        }
        Ok(())
    }

    pub(crate) fn handle_state_end(&mut self, cx: &mut Cx<'_>, from: u32, rank: Rank) {
        let ours = |incoming: &mut Incoming| incoming.from == from && incoming.rank == rank;
        let Some(Incoming { last, playlist, .. }) = self.incoming.take_if(ours) else {
            return;
        };
        if self.merges_from(from, rank) {
            return self.handle_donation(cx, from, last.as_ref(), playlist);
        }
        let donor = self.is_donor(from, rank);
        if !donor && !self.accepts_coordinator(cx, from, rank) {
            return;
        }
        if self.mode != Mode::Member
            && let Some(status) = self.statuses.get(&from).cloned()
        {
            if !donor && self.awaits_merge(cx, status.grid) {
                // The admission rests on an outdated status.
                return self.when_durable(cx, Deferred::SendStatus(Some(from)));
            }
            self.remember_group(cx, &status);
        }
        self.ledger.store_state(cx, last.clone(), &playlist);
        self.when_durable(cx, Deferred::Replace(last, playlist));
        if self.mode != Mode::Member {
            // Any coordinator may base an admission on this server's last status.
            self.when_durable(cx, Deferred::SendStatus(None));
        }
        let action = if donor {
            Deferred::FinishLocalStep(rank, Step::CatchUp)
        } else {
            Deferred::Send {
                to: from,
                message: Message::Done(rank),
                crashes: false,
            }
        };
        self.when_durable(cx, action);
    }
}
