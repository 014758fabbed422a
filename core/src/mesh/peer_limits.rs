//! The limits that peers announce in `hello`, their handshake line. They can differ within a grid,
//! for example during a rolling configuration change.
//!
//! A client's message is rejected up front if it exceeds any peer's size limit. If the server
//! accepted such a message, it would close that peer's link on every attempt to deliver it.

use super::{Mesh, Report};
use crate::config::{ACK_EVERY, Limits, SAFE_TEXT};
use crate::event::CloseReason;
use crate::warning::Warning;
use crate::wire::{self, Hello, PeerLimits};
use alloc::format;
use alloc::string::String;
use chatroom_machine::Conn;

impl Mesh {
    /// Returns the limits that this server announces.
    pub(super) fn peer_limits(&self) -> PeerLimits {
        PeerLimits {
            max_message: self.limits.message(),
            lag: self.limits.lag as u64,
            suspicion: self.times.suspicion,
        }
    }

    /// Adopts the message version and limits from a peer's `hello`, or defaults if it sent none.
    /// Only the first call in a session has an effect.
    pub(super) fn adopt_peer_limits(&mut self, conn: Conn, peer: u32, hello: Option<&Hello<'_>>) {
        let own = self.peer_limits();
        let longest = self.limits.message();
        let link = self.links[conn.slot()].as_mut();
        let Some(link) = link.filter(|link| link.messages.is_none()) else {
            return;
        };
        let version = hello.map_or(0, |hello| hello.messages);
        let peer_limits = hello.and_then(|hello| hello.peer_limits);
        // An early 0.1.0 peer announces no limits. Nothing is known about a server that sends no
        // `hello`.
        let max_message =
            hello.map(|_| peer_limits.map_or(SAFE_TEXT, |peer_limits| peer_limits.max_message));
        link.messages = Some(version);
        link.fast_path_max = match peer_limits {
            None if hello.is_some() => SAFE_TEXT,
            Some(_) | None => longest,
        };
        link.peer_suspicion =
            peer_limits.map_or(own.suspicion, |peer_limits| peer_limits.suspicion);
        let lag = peer_limits.map_or(own.lag, |peer_limits| peer_limits.lag.min(own.lag));
        link.ack_every = ACK_EVERY.min(lag / 8);
        self.reports.push_back(Report::Version { peer, version });
        let known = &mut self.peers[peer as usize];
        known.max_message = max_message;
        known.suspicion = peer_limits.map(|peer_limits| peer_limits.suspicion);
        self.update_message_limit();
    }

    /// Returns a warning for each peer that accepts less than this server's `Limits::text`, or has
    /// a different suspicion timeout.
    pub(crate) fn limit_warnings(&self) -> impl Iterator<Item = Warning> {
        (0..).zip(&self.peers).flat_map(|(peer, known)| {
            let shorter = known
                .max_message
                .filter(|max_message| *max_message < self.limits.text);
            let other = known
                .suspicion
                .filter(|timeout| *timeout != self.times.suspicion);
            let texts = shorter.map(|longest| Warning::ShorterTexts { peer, longest });
            let suspicion = other.map(|suspicion| Warning::OtherSuspicion { peer, suspicion });
            texts.into_iter().chain(suspicion)
        })
    }

    /// Returns a message size in bytes that every peer accepts, normally [`SAFE_TEXT`]. An early
    /// 0.1.0 peer announces no limit and is assumed to be configured like this server, so this
    /// server's limit applies then if it is lower.
    pub(crate) fn safe_message_size(&self) -> usize {
        let mut peers = self.peers.iter();
        if peers.any(|peer| peer.max_message.is_some() && peer.suspicion.is_none()) {
            self.limits.text.min(SAFE_TEXT)
        } else {
            SAFE_TEXT
        }
    }

    /// Recomputes the size limit for client messages from this server's limit and its peers'
    /// limits.
    pub(super) fn update_message_limit(&mut self) {
        let max_message = self.peers.iter().filter_map(|peer| peer.max_message);
        self.max_client_message = max_message.fold(self.limits.text, usize::min);
    }

    /// If a peer lowers the message size limit, returns this server's configured limits and an
    /// error text that names the peer.
    pub(crate) fn peer_limit_error(&self) -> Option<(Limits, String)> {
        if self.max_client_message == self.limits.text {
            return None;
        }
        let mut peers = (0..).zip(&self.peers);
        let peer = peers.find_map(|(id, peer)| {
            (peer.max_message == Some(self.max_client_message)).then_some(id)
        });
        let reason = format!(
            "server {} takes texts of at most {} bytes",
            peer.unwrap_or(self.id),
            self.max_client_message
        );
        Some((self.limits.clone(), reason))
    }

    /// Checks the size of a message from a peer. If it exceeds what the peer was thought to accept,
    /// that estimate is raised: a peer accepts messages as large as those it sends.
    pub(super) fn check_length(
        &mut self,
        conn: Conn,
        peer: u32,
        length: usize,
    ) -> Result<(), CloseReason> {
        if length > self.limits.message() {
            return Err(CloseReason::TooLong);
        }
        let known = &mut self.peers[peer as usize];
        if let Some(link) = self.links[conn.slot()].as_mut()
            && known
                .max_message
                .is_some_and(|max_message| max_message < length)
        {
            known.max_message = Some(length);
            link.fast_path_max = length;
            self.update_message_limit();
        }
        Ok(())
    }

    /// Returns the maximum length of a line on a link, in bytes.
    pub(crate) fn longest_on(&self, conn: Conn) -> usize {
        let link = self.links[conn.slot()].as_ref();
        match link.and_then(|link| link.peer()) {
            Some(_) => wire::longest(self.word, self.limits.message()),
            None => self.longest(),
        }
    }
}
