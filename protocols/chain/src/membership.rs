//! The configuration manager of the lab's chain, which van Renesse and Schneider's paper on chain
//! replication calls the master. The lab has no separate process for it, so the tail does the job:
//! it removes failed members, and admits new ones at the head. If the tail fails, its predecessor
//! takes over.
//!
//! Each server broadcasts its [`Status`], and all decisions are derived from the latest ones.
//! This is safe only if a lost connection means that the peer has crashed. A partition can produce
//! two chains; when they meet, the one with the shorter history dissolves.

use crate::replica::Configuration;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};
use core::cmp::Reverse;

/// How long a server must have seen no chain before it starts one. The period scales with the
/// [suspicion timeout](chatroom_core::Times::patience), because after a restart, peers need that
/// timeout to notice that the old process is dead before they reconnect.
pub const GRACE: Duration = Duration::from_millis(1200);

/// Identifies one attempt of a server to be a member. It changes whenever the server restarts or
/// leaves, so a server that rejoins counts as a new member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Generation {
    pub(crate) incarnation: u64,
    pub(crate) attempt: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Member {
    pub(crate) id: u32,
    pub(crate) generation: Generation,
    /// The version of the view that admitted this member.
    pub(crate) since: u32,
}

/// The members of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct View {
    pub(crate) version: u32,
    /// The members from head to tail; never empty. The tail is the author of this view.
    pub(crate) members: Vec<Member>,
}

impl View {
    fn tail(&self) -> &Member {
        self.members.last().expect("a view has members")
    }

    /// Returns the configuration number. A failed tail may have issued versions that the next tail
    /// never saw. So the high bits hold the version at which the tail joined, which is greater for
    /// the next tail.
    fn number(&self) -> u64 {
        u64::from(self.tail().since) << 32 | u64::from(self.version)
    }

    /// Returns whether this view may follow `earlier`. A tail that `earlier` has removed leads another
    /// chain, whose history may differ.
    fn continues(&self, earlier: &Self) -> bool {
        self.number() > earlier.number() && earlier.members.contains(self.tail())
    }

    fn has(&self, id: u32, generation: Generation) -> bool {
        self.members
            .iter()
            .any(|member| (member.id, member.generation) == (id, generation))
    }

    pub(crate) fn configuration(&self) -> Configuration {
        Configuration {
            number: self.number(),
            members: self.members.iter().map(|member| member.id).collect(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    /// The server is in no chain, and knows none that it could join.
    Outside,
    /// The server asks `tail` for admission. It is connected to all members of that tail's view
    /// `version`.
    Joining {
        tail: u32,
        version: u32,
    },
    Member,
    Tail(View),
}

/// What a server tells its peers about itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Status {
    pub(crate) generation: Generation,
    /// The length of the sender's history when it sent this status. Outside a chain, this is the
    /// history kept from its previous chain.
    pub(crate) length: usize,
    pub(crate) role: Role,
}

impl Status {
    pub(crate) const fn is_in_chain(&self) -> bool {
        matches!(self.role, Role::Member | Role::Tail(_))
    }

    const fn view(&self) -> Option<&View> {
        match &self.role {
            Role::Tail(view) => Some(view),
            Role::Outside | Role::Joining { .. } | Role::Member => None,
        }
    }

    /// Returns the key that settles a conflict between two tails, or between two servers that could
    /// start a chain. The longer history wins, then the higher view version, then the lower id.
    fn precedence(&self, id: u32) -> impl Ord + use<> {
        (
            self.length,
            self.view().map(|view| view.version),
            Reverse(id),
        )
    }
}

/// A membership change that the server must apply to its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// This server is the only member of a new chain.
    Founded,
    /// This server has installed a new view.
    Configured,
    /// This server is no longer a member.
    Left,
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Membership {
    id: u32,
    generation: Generation,
    view: Option<View>,
    /// The highest version of any view that this server was in.
    version: u32,
    /// The tail that this server has asked for admission, and the version of that tail's view.
    asked: Option<(u32, u32)>,
    /// The connected peers, each with its status once that has arrived.
    peers: BTreeMap<u32, Option<Status>>,
    /// The status that this server last broadcast.
    announced: Option<Status>,
    grace: Duration,
    /// Since when this server has seen no chain.
    alone_since: Option<Instant>,
    /// When the grace period for finding a chain ends, while it is running.
    timeout: Option<Instant>,
}

impl Membership {
    pub(crate) const fn new(id: u32, incarnation: u64, grace: Duration) -> Self {
        Self {
            id,
            generation: Generation {
                incarnation,
                attempt: 0,
            },
            view: None,
            version: 0,
            asked: None,
            peers: BTreeMap::new(),
            announced: None,
            grace,
            alone_since: None,
            timeout: None,
        }
    }

    pub(crate) const fn view(&self) -> Option<&View> {
        self.view.as_ref()
    }

    pub(crate) const fn next_timeout(&self) -> Option<Instant> {
        self.timeout
    }

    pub(crate) fn peer_up(&mut self, peer: u32) {
        self.peers.insert(peer, None);
        self.announced = None;
    }

    pub(crate) fn peer_down(&mut self, peer: u32) {
        self.peers.remove(&peer);
        if self.asked.is_some_and(|(tail, _)| tail == peer) {
            self.leave();
        }
    }

    pub(crate) fn handle_status(&mut self, peer: u32, status: Status) {
        self.peers.insert(peer, Some(status));
    }

    /// Leaves the chain or abandons the attempt to join one, and starts a new generation.
    pub(crate) fn leave(&mut self) {
        self.generation.attempt = self.generation.attempt.wrapping_add(1);
        self.view = None;
        self.asked = None;
        self.alone_since = None;
    }

    /// Returns this server's status if it must be broadcast, because it has changed or a peer has
    /// connected. `length` is the length of this server's history.
    pub(crate) fn announcement(&mut self, length: usize) -> Option<&Status> {
        let role = match (&self.view, self.asked) {
            (Some(view), _) if view.tail().id == self.id => Role::Tail(view.clone()),
            (Some(_), _) => Role::Member,
            (None, Some((tail, version))) => Role::Joining { tail, version },
            (None, None) => Role::Outside,
        };
        let generation = self.generation;
        let known = self.announced.as_ref();
        if known.is_some_and(|known| known.generation == generation && known.role == role) {
            return None;
        }
        Some(self.announced.insert(Status {
            generation,
            length,
            role,
        }))
    }

    /// Makes the next membership change that is due, if any. `is_complete` tells whether this
    /// server's replica has copied the whole history.
    pub(crate) fn decide(&mut self, now: Instant, is_complete: bool) -> Option<Change> {
        self.timeout = None;
        if let Some(view) = self.next_view() {
            return self.install(view.clone());
        }
        let Some(view) = &self.view else {
            self.request_join();
            return self.bootstrap(now);
        };
        let mut members = view.members.clone();
        members.retain(|member| !self.is_gone(member));
        let is_last = members.last().is_some_and(|last| last.id == self.id);
        if self.is_superseded(view) || is_last && !is_complete {
            self.leave();
            return Some(Change::Left);
        }
        if !is_last {
            return None;
        }
        let version = self.version.saturating_add(1);
        if members.len() == view.members.len() {
            let (id, generation) = self.join_request(view)?;
            members.insert(
                0,
                Member {
                    id,
                    generation,
                    since: version,
                },
            );
        }
        self.install(View { version, members })
    }

    fn install(&mut self, view: View) -> Option<Change> {
        self.version = self.version.max(view.version);
        self.view = Some(view);
        self.asked = None;
        Some(Change::Configured)
    }

    fn statuses(&self) -> impl Iterator<Item = (u32, &Status)> {
        self.peers
            .iter()
            .filter_map(|(id, status)| Some((*id, status.as_ref()?)))
    }

    fn tails(&self) -> impl Iterator<Item = (u32, &Status, &View)> {
        self.statuses()
            .filter_map(|(id, status)| Some((id, status, status.view()?)))
    }

    /// Returns whether a member has failed, restarted or left. A server joins only when it is
    /// connected to all members, so a missing connection must have been lost.
    fn is_gone(&self, member: &Member) -> bool {
        match self.peers.get(&member.id) {
            None => member.id != self.id,
            Some(None) => false,
            Some(Some(Status { generation, .. })) => {
                generation.incarnation != member.generation.incarnation
                    || generation.attempt > member.generation.attempt
            }
        }
    }

    /// Returns a newer view that includes this server, once this server has itself seen every
    /// removed member go. By then it has received all their messages, so an update that a head sent
    /// just before it died is not lost.
    fn next_view(&self) -> Option<&View> {
        let follows = |own: &View, view: &View| {
            let mut removed = own
                .members
                .iter()
                .filter(|member| !view.members.contains(member));
            view.continues(own) && removed.all(|member| self.is_gone(member))
        };
        let views = self.tails().map(|(_, _, view)| view);
        views
            .filter(|view| view.has(self.id, self.generation))
            .find(|view| self.view.as_ref().is_none_or(|own| follows(own, view)))
    }

    /// Returns whether this server must leave its chain. A tail must if it meets a tail with higher
    /// precedence. Any other member must if members of its view have moved to a view that it cannot
    /// adopt.
    fn is_superseded(&self, own: &View) -> bool {
        if own.tail().id == self.id {
            // Both tails compare what they have announced, so that only one of them yields.
            let announced = self
                .announced
                .as_ref()
                .map(|status| status.precedence(self.id));
            let best = self
                .tails()
                .map(|(id, status, _)| status.precedence(id))
                .max();
            return best > announced;
        }
        self.tails().any(|(_, _, view)| {
            let is_related = view
                .members
                .iter()
                .any(|member| own.members.contains(member));
            let is_next = view.continues(own) && view.has(self.id, self.generation);
            is_related && view != own && !is_next
        })
    }

    /// Returns a server that asks this tail to join its view.
    fn join_request(&self, view: &View) -> Option<(u32, Generation)> {
        let asking = Role::Joining {
            tail: self.id,
            version: view.version,
        };
        let is_new = |id| view.members.iter().all(|member| member.id != id);
        let (id, status) = self
            .statuses()
            .find(|(id, status)| status.role == asking && is_new(*id))?;
        Some((id, status.generation))
    }

    /// Asks a tail for admission, once this server is connected to all members of its view. A
    /// server asks only one tail per generation, so that two chains never both count on it. It asks
    /// none while it sees two tails, since one of them is dead or about to yield.
    fn request_join(&mut self) {
        let asked = self.asked.map(|(tail, _)| tail);
        if asked.is_some() && self.tails().all(|(id, ..)| Some(id) != asked) {
            self.leave();
        }
        let is_linked = |member: &Member| {
            self.statuses()
                .any(|(id, status)| (id, status.generation) == (member.id, member.generation))
        };
        if let [(tail, _, view)] = self.tails().collect::<Vec<_>>()[..]
            && view.members.iter().all(is_linked)
        {
            self.asked = Some((tail, view.version));
        }
    }

    /// Starts a new chain if there has been none for the grace period, and every connected peer has
    /// sent a status with lower precedence.
    fn bootstrap(&mut self, now: Instant) -> Option<Change> {
        if self
            .statuses()
            .any(|(_, status)| status.role != Role::Outside)
        {
            self.alone_since = None;
            return None;
        }
        let due = *self.alone_since.get_or_insert(now) + self.grace;
        if now < due {
            self.timeout = Some(due);
            return None;
        }
        let own = self.announced.as_ref()?.precedence(self.id);
        let prevails = |(id, status): (&u32, &Option<Status>)| {
            status
                .as_ref()
                .is_some_and(|status| status.precedence(*id) < own)
        };
        if !self.peers.iter().all(prevails) {
            return None;
        }
        let id = self.id;
        let generation = self.generation;
        let version = self.version.saturating_add(1);
        let members = vec![Member {
            id,
            generation,
            since: version,
        }];
        self.install(View { version, members });
        Some(Change::Founded)
    }
}
