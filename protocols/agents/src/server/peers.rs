//! This server's sessions with its peers: what each has announced, and what waits to be sent to it.
//!
//! [`Peers`] hides from senders whether a session uses a link or a tunnel, and knows nothing of
//! replicas or clients.

mod links;
mod tunnels;

pub(super) use links::FRAME;
pub(super) use tunnels::Arrival;

use super::setup::Setup;
use crate::backlog::Backlog;
use crate::directory::Directory;
use crate::event::Cx;
use crate::frame::{Hello, Item, Space};
use crate::keys::GroupId;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};
use core::ops::{Index, IndexMut, Range};
use tunnels::Tunnels;

/// How often an idle server checks whether its last report of disk space is outdated.
const SPACE_INTERVAL: Duration = Duration::from_millis(2_000);

#[derive(Debug)]
pub(super) struct Peers {
    setup: Arc<Setup>,
    /// Says to which agent an item belongs, so that agents take turns on a busy link.
    pub(super) directory: Arc<Directory>,
    /// The number of servers in this server's configuration file.
    pub(super) listed: u32,
    /// By server id, with an entry for this server too.
    sessions: Vec<Peer>,
    /// The peers that knew the latest messages when they were last connected.
    pub(super) upgraded: BTreeSet<u32>,
    tunnels: Tunnels,
    /// When to check the reports of disk space, even if nothing else happens.
    pub(super) reviews_space_at: Option<Instant>,
}

/// This server's session with one peer.
#[derive(Debug, Default)]
pub(super) struct Peer {
    pub(super) is_up: bool,
    /// When the peer last connected or disconnected.
    pub(super) since: Instant,
    /// The number of servers in the peer's configuration file, once the peer has announced it.
    pub(super) listed: Option<u32>,
    /// The peer's latest hello. Until one arrives, this server sends the peer nothing but a hello.
    pub(super) hello: Option<Hello>,
    /// The latest table version exchanged with the peer. `table` collects the chunks of one that it
    /// sends.
    pub(super) table_sent: u64,
    pub(super) table: Vec<u8>,
    /// The groups whose replicas on the peer have completed the reconfiguration step of the current
    /// table version. This server's own entry lists those that have done so durably.
    pub(super) done: BTreeSet<GroupId>,
    /// The groups that the peer claims to lead, among those without a local replica.
    pub(super) leading: BTreeSet<GroupId>,
    /// The groups whose replicas on the peer are electing a leader. This server's own entry lists
    /// its local ones.
    pub(super) electing: BTreeSet<GroupId>,
    /// The servers with which the peer has a session, each with the number of links that it crosses.
    reaches: BTreeMap<u32, u32>,
    /// The space on the peer's disk, if it has reported any.
    pub(super) space: Option<Space>,
    /// The space on this server's disk, as last reported to the peer.
    space_sent: Option<Space>,
    /// The encoded items of the next frame to the peer.
    frame: Vec<u8>,
    pub(super) backlog: Backlog,
}

impl Peers {
    pub(super) fn new(setup: Arc<Setup>, directory: Arc<Directory>, servers: u32) -> Self {
        Self {
            setup,
            directory,
            listed: 0,
            sessions: (0..servers).map(|_| Peer::default()).collect(),
            upgraded: BTreeSet::new(),
            tunnels: Tunnels::default(),
            reviews_space_at: None,
        }
    }

    /// Returns the number of servers that have an entry, including this one.
    pub(super) const fn count(&self) -> u32 {
        self.sessions.len() as u32
    }

    pub(super) const fn ids(&self) -> Range<u32> {
        0..self.count()
    }

    pub(super) fn get(&self, peer: u32) -> Option<&Peer> {
        self.sessions.get(peer as usize)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.sessions.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.sessions.iter_mut()
    }

    /// Returns the id and the latest hello of each connected peer.
    pub(super) fn hellos(&self) -> impl Iterator<Item = (u32, &Hello)> {
        let peers = (0..).zip(&self.sessions);
        peers.filter_map(|(id, peer)| Some((id, peer.hello.as_ref()?)))
    }

    /// Makes room for `count` servers, and returns whether there was none. No entry is ever dropped,
    /// because logs may still name servers that have left.
    pub(super) fn grow(&mut self, count: usize) -> bool {
        let grows = count > self.sessions.len();
        if grows {
            self.sessions.resize_with(count, Peer::default);
        }
        grows
    }

    pub(super) fn begin_session(&mut self, now: Instant, peer: u32) {
        self[peer] = Peer {
            is_up: true,
            since: now,
            ..Peer::default()
        };
    }

    /// Returns the session that has ended.
    pub(super) fn end_session(&mut self, now: Instant, peer: u32) -> Peer {
        let ended = Peer {
            since: now,
            ..Peer::default()
        };
        core::mem::replace(&mut self[peer], ended)
    }

    /// Reports this server's disk space to the peers whose last report is outdated.
    pub(super) fn announce_space(&mut self, cx: &mut Cx<'_>, space: Space) {
        let is_current = |sent: Space| {
            sent.missing_mib == space.missing_mib && sent.allowance.is_close_to(space.allowance)
        };
        for peer in self.ids() {
            if self[peer].hello.is_none() {
                continue;
            }
            self.reviews_space_at
                .get_or_insert(cx.now() + SPACE_INTERVAL);
            if !self[peer].space_sent.is_some_and(is_current) {
                self[peer].space_sent = Some(space);
                self.push(cx, peer, &Item::Space(space));
            }
        }
    }

    /// Sends a hello at once, unless the peer is down.
    pub(super) fn send_hello(&mut self, cx: &mut Cx<'_>, peer: u32, hello: Hello) {
        if self[peer].is_up {
            Item::Hello(hello).write(&mut self[peer].frame);
            self.send(cx, peer);
        }
    }
}

impl Index<u32> for Peers {
    type Output = Peer;

    fn index(&self, peer: u32) -> &Peer {
        &self.sessions[peer as usize]
    }
}

impl IndexMut<u32> for Peers {
    fn index_mut(&mut self, peer: u32) -> &mut Peer {
        &mut self.sessions[peer as usize]
    }
}
