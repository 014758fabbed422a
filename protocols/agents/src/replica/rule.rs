//! Which votes a group needs.

use chatroom_consensus::{InitialQuorum, Members, Quorums};

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Rule {
    /// Whether the replicas are a [chain](crate::table::Chain), which needs all of its members.
    pub(super) is_chain: bool,
    /// Whether the server is about to end.
    pub(super) is_retiring: bool,
}

impl Quorums for Rule {
    fn has_begun(&self, members: &Members) -> bool {
        InitialQuorum::All.has_begun(members)
    }

    fn size(&self, members: &Members) -> usize {
        match self.is_chain {
            true => members.ids().count(),
            false => InitialQuorum::All.size(members),
        }
    }

    fn may_lead(&self) -> bool {
        !self.is_retiring
    }
}
