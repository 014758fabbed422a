//! Membership: which servers vote, each identified by its disk, and how a change takes effect.
//!
//! A promise is only as durable as the disk that stores it. So a vote belongs to a server *and its
//! disk*: an empty disk is assigned an identity when it is first used, the log records the identity
//! for each member, and a server's votes from any other disk do not count. Such a server learns,
//! and votes again once a change with its new disk is decided. Chandra et al. (2007, section 5.1)
//! use a marker outside of the group for the same purpose.
//!
//! The log also determines who the members are. A change in slot (log position) S is in force from
//! slot S + [`ALPHA`], and a slot is proposed only once all slots that are [`ALPHA`] or more below
//! it are decided. So all servers know the same members for each slot (Lamport, "Paxos Made
//! Simple", section 3). A leader needs promises from a majority of exactly the members to which it
//! proposes; promises of former members do not count.
//!
//! Old and new majorities therefore need not overlap. The leader fills the slots up to a change
//! with no-ops, and there is one change at a time. For each slot, only one disk of a server may use
//! that server's ballots.
//!
//! Detecting lost disks is safe only if the log records every member's disk id before a disk can be
//! lost. So a new group requires all members to promise and accept until the ids are recorded. From
//! then on, every majority includes a server that knows them.
//!
//! A server without a disk forgets its promises when it exits, so a restart counts as a lost disk.
//! Once it has caught up, the server asks for its vote back, as in the recovery of Viewstamped
//! Replication (Liskov and Cowling 2012, section 4.3).

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::{self, Debug, Write};
use core::hash::Hash;

/// The distance in slots between a change and the first slot where it is in force. It must be the
/// same on all servers, forever, because the members are derived from the log alone.
pub const ALPHA: u64 = 32;

/// The quorum rules of a group: whose votes count, and how many make a quorum.
pub trait Quorums: Clone + Debug + Hash {
    /// Returns whether a group with these members has finished bootstrapping, and may decide the
    /// caller's values. Until then, the leader only registers the members' disk ids.
    fn has_begun(&self, members: &Members) -> bool;

    /// Returns the number of votes that make a quorum of these members.
    fn size(&self, members: &Members) -> usize;

    /// Returns whether a vote cast with the disk id `disk` counts for a member registered with the
    /// disk id `known`. A `known` of 0 means not registered yet, and matches every disk.
    fn counts(&self, known: u64, disk: u64) -> bool {
        known == 0 || known == disk
    }

    /// Returns the distance in slots between a change and the first slot where it is in force. It
    /// must be the same on all servers, forever. A window below [`ALPHA`] also limits how many slots
    /// a leader has in flight.
    fn window(&self) -> u64 {
        ALPHA
    }

    /// Returns in how many slots, from the first undecided one on, a leader may propose. The voters
    /// of later slots are not known yet, so only an injected bug overrides this.
    fn proposal_horizon(&self) -> u64 {
        self.window().clamp(1, ALPHA)
    }

    /// Returns how many failed ballots still lengthen the backoff between elections after a peer
    /// has connected. Only an injected bug overrides this.
    fn remembered_failures(&self) -> u32 {
        2
    }

    /// Returns whether this server may lead. If not, it steps down, and still votes.
    fn may_lead(&self) -> bool {
        true
    }
}

/// The initial members that a new group needs to start deciding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum InitialQuorum {
    /// All initial members must be up together once. From then on, a majority suffices, and every
    /// lost disk is detected.
    #[default]
    All,
    /// Any majority of the initial members suffices, as the Paxos lab requires. The price is that a
    /// lost disk may go undetected while all servers that know the member's previous disk id are
    /// down.
    Majority,
}

impl Quorums for InitialQuorum {
    fn has_begun(&self, members: &Members) -> bool {
        *self == Self::Majority || members.has_all_disks()
    }

    fn size(&self, members: &Members) -> usize {
        if self.has_begun(members) {
            members.0.len() / 2 + 1
        } else {
            members.0.len()
        }
    }
}

/// The servers that vote, in ascending order, each with the identity of its disk. For initial
/// members this may be 0, which means that it is not known yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Members(pub(crate) Vec<(u32, u64)>);

impl FromIterator<(u32, u64)> for Members {
    fn from_iter<T: IntoIterator<Item = (u32, u64)>>(members: T) -> Self {
        let sorted: BTreeMap<_, _> = members.into_iter().collect();
        Self(sorted.into_iter().collect())
    }
}

/// The servers that voted, each with the identity of its disk.
pub type Votes = BTreeMap<u32, u64>;

impl Members {
    /// Creates initial members, whose disks are not known yet.
    pub fn initial(ids: impl Iterator<Item = u32>) -> Self {
        ids.map(|id| (id, 0)).collect()
    }

    /// Returns the ids in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = u32> {
        self.0.iter().map(|(id, _)| *id)
    }

    /// Returns a member's disk id, which is 0 until it is registered, or `None` for a non-member.
    #[must_use]
    pub fn disk(&self, id: u32) -> Option<u64> {
        // Usually all servers are members.
        match self.0.get(id as usize) {
            Some(&(member, disk)) if member == id => Some(disk),
            Some(_) | None => self.search(id),
        }
    }

    #[cold]
    fn search(&self, id: u32) -> Option<u64> {
        let at = self.0.binary_search_by_key(&id, |(id, _)| *id);
        at.ok().map(|at| self.0[at].1)
    }

    /// Returns whether there are no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a member, or replaces its disk.
    pub fn insert(&mut self, id: u32, disk: u64) {
        self.remove(id);
        let at = self.0.partition_point(|(other, _)| *other < id);
        self.0.insert(at, (id, disk));
    }

    /// Removes a member.
    pub fn remove(&mut self, id: u32) {
        self.0.retain(|(other, _)| *other != id);
    }

    pub(crate) fn has_all_disks(&self) -> bool {
        self.0.iter().all(|(_, disk)| *disk != 0)
    }

    /// Parses the output of [`Display`](fmt::Display).
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let members = text.split(',').map(|member| {
            let (id, disk) = member.split_once(':')?;
            Some((id.parse().ok()?, disk.parse().ok()?))
        });
        members.collect()
    }
}

/// Formats as `0:17,1:23`: each member with its disk.
impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (id, disk)) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{id}:{disk}")?;
        }
        Ok(())
    }
}

/// A membership change. Like a compare-and-swap, it applies only if `after` identifies the current
/// membership, so it never undoes a change that its requester did not know about.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Change {
    /// The slot at which the membership being replaced took effect: [`Memberships::since`].
    pub after: u64,
    /// The new members.
    pub members: Members,
}

/// The latest membership and the previous one, which between them cover all undecided slots.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Memberships {
    previous: Arc<Members>,
    latest: Arc<Members>,
    /// The slot at which the latest membership takes effect.
    since: u64,
}

impl Memberships {
    /// Returns the members of a group whose log is empty.
    #[must_use]
    pub fn new(first: Members) -> Self {
        let first = Arc::new(first);
        Self {
            previous: Arc::clone(&first),
            latest: first,
            since: 0,
        }
    }

    /// Returns the members that vote on an undecided slot.
    #[must_use]
    pub const fn at(&self, slot: u64) -> &Arc<Members> {
        if slot < self.since {
            &self.previous
        } else {
            &self.latest
        }
    }

    /// Returns the latest members, whether they are in force yet or not.
    #[must_use]
    pub const fn latest(&self) -> &Arc<Members> {
        &self.latest
    }

    /// Returns the slot at which the latest membership takes effect.
    #[must_use]
    pub const fn since(&self) -> u64 {
        self.since
    }

    /// Applies the change in `slot`, which is in force `window` slots later: [`Quorums::window`].
    /// Ignores it if the previous change is not in force yet, if it is not based on the latest
    /// membership, or if it has no members.
    pub fn apply(&mut self, window: u64, slot: u64, change: Change) {
        if change.after != self.since || slot < self.since || change.members.is_empty() {
            return;
        }
        self.previous = core::mem::replace(&mut self.latest, Arc::new(change.members));
        self.since = slot + window;
    }

    /// Writes the members at the beginning of a snapshot, unless they are the initial ones.
    pub fn write(&self, text: &mut String) {
        // With a window of 0, a change can take effect at slot 0.
        if self.since > 0 || self.previous != self.latest {
            let since = self.since;
            let before = &self.previous;
            let latest = &self.latest;
            // Writing to a string never fails.
            let _ = write!(text, "+{since} {before} {latest} ");
        }
    }

    /// Parses the output of [`write`](Self::write).
    #[must_use]
    pub fn read(bytes: &mut &[u8], first: &Members) -> Option<Self> {
        let Some(rest) = bytes.strip_prefix(b"+") else {
            return Some(Self::new(first.clone()));
        };
        let mut fields = rest.splitn(4, |byte| *byte == b' ');
        let mut text = || core::str::from_utf8(fields.next()?).ok();
        let since = text()?.parse().ok()?;
        let previous = Arc::new(Members::parse(text()?)?);
        let latest = Arc::new(Members::parse(text()?)?);
        *bytes = fields.next()?;
        Some(Self {
            previous,
            latest,
            since,
        })
    }
}
