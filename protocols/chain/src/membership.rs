//! The master of the lab's chain. The lab has no process for it, so the tail does its work: it removes
//! members that are gone, and admits new ones at the head. When the tail is gone, the next member takes over.
//!
//! Each server announces its [`Standing`], and all decisions follow from the latest ones. They are right
//! as long as a link ends only when its peer has. Otherwise there may be two chains, and when they meet,
//! the one with the shorter history dissolves.

use crate::replica::Configuration;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};
use core::cmp::Reverse;

/// How long a server must have seen no chain before it founds one; longer in proportion to the
/// [suspicion timeout](chatroom_core::Times::patience). Peers need that timeout to notice that its last
/// process is dead, and then dial it.
pub const GRACE: Duration = Duration::from_millis(1200);

/// One attempt of a server to be a member. A member that leaves never comes back in the same life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Life {
    pub(crate) incarnation: u64,
    pub(crate) attempt: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Member {
    pub(crate) id: u32,
    pub(crate) life: Life,
    /// The version of the view that admitted it.
    pub(crate) since: u32,
}

/// The members of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct View {
    pub(crate) version: u32,
    /// From the head to the tail, which made this view. Never empty.
    pub(crate) members: Vec<Member>,
}

impl View {
    fn tail(&self) -> &Member {
        self.members.last().expect("a view has members")
    }

    /// A tail that dies may leave versions that its successor in office never saw. That one joined
    /// later, so its numbers are higher nevertheless.
    fn number(&self) -> u64 {
        u64::from(self.tail().since) << 32 | u64::from(self.version)
    }

    fn has(&self, id: u32, life: Life) -> bool {
        self.members.iter().any(|it| (it.id, it.life) == (id, life))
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
    /// In no chain, and knows none that it could join.
    Outside,
    /// Asks a tail to admit it to the view with this version, with whose members it has links.
    Joining {
        tail: u32,
        version: u32,
    },
    Member,
    Tail(View),
}

/// What a server tells its peers about itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Standing {
    pub(crate) life: Life,
    /// How many updates it had when it said this. Outside a chain, those of its last one.
    pub(crate) length: usize,
    pub(crate) role: Role,
}

impl Standing {
    const fn view(&self) -> Option<&View> {
        match &self.role {
            Role::Tail(view) => Some(view),
            Role::Outside | Role::Joining { .. } | Role::Member => None,
        }
    }

    /// Of two tails, or two servers that could found a chain, the higher one prevails.
    fn precedence(&self, id: u32) -> impl Ord + use<> {
        (
            self.length,
            self.view().map(|view| view.version),
            Reverse(id),
        )
    }
}

/// A change that concerns the replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// This server is the only member of a new chain.
    Founded,
    /// It has a new view.
    Configured,
    /// It is no longer a member.
    Left,
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Membership {
    id: u32,
    life: Life,
    view: Option<View>,
    /// The highest version of any view that it was in.
    version: u32,
    /// The tail that it has asked in this life, and the version of that tail's view.
    asked: Option<(u32, u32)>,
    /// The linked peers, with their standings once these have arrived.
    peers: BTreeMap<u32, Option<Standing>>,
    /// What peers were last told.
    announced: Option<Standing>,
    grace: Duration,
    /// Since when it has seen no chain.
    alone_since: Option<Instant>,
    /// When that will have lasted for the grace period, unless it already has.
    timeout: Option<Instant>,
}

impl Membership {
    pub(crate) const fn new(id: u32, incarnation: u64, grace: Duration) -> Self {
        Self {
            id,
            life: Life {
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

    pub(crate) fn heard(&mut self, peer: u32, standing: Standing) {
        self.peers.insert(peer, Some(standing));
    }

    /// Begins a new life outside any chain.
    pub(crate) fn leave(&mut self) {
        self.life.attempt = self.life.attempt.wrapping_add(1);
        (self.view, self.asked, self.alone_since) = (None, None, None);
    }

    /// Returns its standing if peers have yet to be told. `length` is that of its history.
    pub(crate) fn announcement(&mut self, length: usize) -> Option<&Standing> {
        let role = match (&self.view, self.asked) {
            (Some(view), _) if view.tail().id == self.id => Role::Tail(view.clone()),
            (Some(_), _) => Role::Member,
            (None, Some((tail, version))) => Role::Joining { tail, version },
            (None, None) => Role::Outside,
        };
        let life = self.life;
        let known = self.announced.as_ref();
        if known.is_some_and(|known| known.life == life && known.role == role) {
            return None;
        }
        Some(self.announced.insert(Standing { life, length, role }))
    }

    /// Makes the next change that is due. `is_complete` is whether its replica has copied the history.
    pub(crate) fn decide(&mut self, now: Instant, is_complete: bool) -> Option<Change> {
        self.timeout = None;
        if let Some(view) = self.offered() {
            return self.install(view.clone());
        }
        let Some(view) = &self.view else {
            self.ask();
            return self.found(now);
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
            let (id, life) = self.applicant(view)?;
            members.insert(
                0,
                Member {
                    id,
                    life,
                    since: version,
                },
            );
        }
        self.install(View { version, members })
    }

    fn install(&mut self, view: View) -> Option<Change> {
        self.version = self.version.max(view.version);
        (self.view, self.asked) = (Some(view), None);
        Some(Change::Configured)
    }

    fn standings(&self) -> impl Iterator<Item = (u32, &Standing)> {
        self.peers
            .iter()
            .filter_map(|(id, it)| Some((*id, it.as_ref()?)))
    }

    fn tails(&self) -> impl Iterator<Item = (u32, &Standing, &View)> {
        self.standings()
            .filter_map(|(id, it)| Some((id, it, it.view()?)))
    }

    /// Nobody joins without links to all members, so a missing link is one that has ended.
    fn is_gone(&self, member: &Member) -> bool {
        match self.peers.get(&member.id) {
            None => member.id != self.id,
            Some(None) => false,
            Some(Some(Standing { life, .. })) => {
                life.incarnation != member.life.incarnation || life.attempt > member.life.attempt
            }
        }
    }

    /// Returns a later view with this server. It waits until it has seen the end of those that the view
    /// removes, and with that all their messages: an update that a head sent before it died is not lost.
    fn offered(&self) -> Option<&View> {
        let follows = |own: &View, view: &View| {
            let mut removed = own.members.iter().filter(|it| !view.members.contains(it));
            view.number() > own.number() && removed.all(|member| self.is_gone(member))
        };
        let views = self.tails().map(|(_, _, view)| view);
        views
            .filter(|view| view.has(self.id, self.life))
            .find(|view| self.view.as_ref().is_none_or(|own| follows(own, view)))
    }

    /// Returns whether this server is a tail and has met one that prevails, or another member whose
    /// fellows went on in a view that it can't follow.
    fn is_superseded(&self, own: &View) -> bool {
        if own.tail().id == self.id {
            // Both tails compare what they have announced, so that only one of them yields.
            let announced = self.announced.as_ref().map(|it| it.precedence(self.id));
            let best = self.tails().map(|(id, it, _)| it.precedence(id)).max();
            return best > announced;
        }
        self.tails().any(|(_, _, view)| {
            let is_related = view.members.iter().any(|it| own.members.contains(it));
            let is_next = view.number() > own.number() && view.has(self.id, self.life);
            is_related && view != own && !is_next
        })
    }

    /// Returns a server that asks this tail to join its view.
    fn applicant(&self, view: &View) -> Option<(u32, Life)> {
        let asking = Role::Joining {
            tail: self.id,
            version: view.version,
        };
        let is_new = |id| view.members.iter().all(|member| member.id != id);
        let (id, standing) = self
            .standings()
            .find(|(id, it)| it.role == asking && is_new(*id))?;
        Some((id, standing.life))
    }

    /// Asks a tail to admit it. It asks only one in each life, so that no two chains count on it, and
    /// none while it sees two, of which one is dead or about to yield.
    fn ask(&mut self) {
        let asked = self.asked.map(|(tail, _)| tail);
        if asked.is_some() && self.tails().all(|(id, ..)| Some(id) != asked) {
            self.leave();
        }
        let is_linked = |member: &Member| {
            self.standings()
                .any(|(id, it)| (id, it.life) == (member.id, member.life))
        };
        if let [(tail, _, view)] = self.tails().collect::<Vec<_>>()[..]
            && view.members.iter().all(is_linked)
        {
            self.asked = Some((tail, view.version));
        }
    }

    /// Founds a chain if there has been none for the grace period, and no peer has a better claim.
    fn found(&mut self, now: Instant) -> Option<Change> {
        if self.standings().any(|(_, it)| it.role != Role::Outside) {
            self.alone_since = None;
            return None;
        }
        let due = *self.alone_since.get_or_insert(now) + self.grace;
        if now < due {
            self.timeout = Some(due);
            return None;
        }
        let own = self.announced.as_ref()?.precedence(self.id);
        let prevails = |(id, it): (&u32, &Option<Standing>)| {
            it.as_ref().is_some_and(|it| it.precedence(*id) < own)
        };
        if !self.peers.iter().all(prevails) {
            return None;
        }
        let (id, life, version) = (self.id, self.life, self.version.saturating_add(1));
        let members = vec![Member {
            id,
            life,
            since: version,
        }];
        self.install(View { version, members });
        Some(Change::Founded)
    }
}
