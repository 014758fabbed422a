//! The limits that peers announce in `hello`, their handshake line. They can differ within a grid,
//! for example during a rolling configuration change.
//!
//! A client's message is rejected up front if it exceeds any peer's size limit. If the server
//! accepted such a message, it would close that peer's link on every attempt to deliver it.

use super::{Mesh, Report};
use crate::config::{ACK_EVERY, Limits};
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
        let link = self.links[conn.slot()].as_mut();
        let Some(link) = link.filter(|link| link.messages.is_none()) else {
            return;
        };
        let version = hello.map_or(0, |hello| hello.messages);
        let peer_limits = hello.and_then(|hello| hello.peer_limits);
        link.messages = Some(version);
        link.peer_suspicion =
            peer_limits.map_or(own.suspicion, |peer_limits| peer_limits.suspicion);
        let lag = peer_limits.map_or(own.lag, |peer_limits| peer_limits.lag.min(own.lag));
        link.ack_every = ACK_EVERY.min(lag / 8);
        self.reports.push_back(Report::Version { peer, version });
        let known = &mut self.peers[peer as usize];
        known.max_message = peer_limits.map(|peer_limits| peer_limits.max_message);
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

    /// Returns the maximum length of a line on a link, in bytes.
    pub(crate) fn longest_on(&self, conn: Conn) -> usize {
        let link = self.links[conn.slot()].as_ref();
        match link.and_then(|link| link.peer()) {
            Some(_) => wire::longest(self.word, self.limits.message()),
            None => self.longest(),
        }
    }
}
