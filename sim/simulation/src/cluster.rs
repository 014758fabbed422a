//! The view of a run that is passed to properties.

use chatroom_core::{Node, Protocol};
use chatroom_sim::names::Host;
use chatroom_sim::observer::Context;
use chatroom_sim::waiver::Cause;
use std::cell::Cell;

/// The servers and clients at one moment of a simulated run.
pub struct Cluster<'a, P: Protocol> {
    pub(crate) server: &'a dyn Fn(Host) -> Option<&'a P>,
    pub(crate) size: u16,
    pub(crate) requests: &'a [String],
    pub(crate) replies: &'a [String],
    pub(crate) replies_after_recovery: &'a [String],
    pub(crate) unanswered: usize,
    /// Why the property that is being evaluated has checked nothing.
    pub(crate) waived: Cell<Option<Cause>>,
}

impl<'a, P: Protocol> Cluster<'a, P> {
    /// Returns the number of servers, including those that are down.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size.into()
    }

    /// Returns the id and the state of each server that is running.
    pub fn servers(&self) -> impl Iterator<Item = (u32, &'a P)> + use<'a, P> {
        let server = self.server;
        (0..self.size).filter_map(move |id| Some((id.into(), server(Host(id))?)))
    }

    /// Returns all lines that clients have sent so far, in order. A server may not have read a line
    /// yet, and never will if it crashes first.
    #[must_use]
    pub const fn requests(&self) -> &'a [String] {
        self.requests
    }

    /// Returns all lines that clients have received so far, in order.
    #[must_use]
    pub const fn replies(&self) -> &'a [String] {
        self.replies
    }

    /// Returns the lines that clients have received since the [recovery
    /// time](crate::Simulation::recovery_time) after the last fault and the last start. A liveness
    /// property can assert that these are not all refusals.
    ///
    /// Generated plans have requests at that time. There are no such lines if shrinking has removed
    /// the requests, or if a server started late.
    #[must_use]
    pub const fn replies_after_recovery(&self) -> &'a [String] {
        self.replies_after_recovery
    }

    /// Returns how many requests are unanswered that no fault has affected: those that were sent after
    /// the recovery time, and those on connections that were opened after the last fault and start.
    /// Each line from a server counts as one answer.
    #[must_use]
    pub const fn unanswered(&self) -> usize {
        self.unanswered
    }

    /// Records that the calling property returns without having checked anything, so that the run
    /// does not count as checked. `cause` is a clause that can follow "because", such as "the
    /// witness was down". A sweep [fails](crate::Simulation::accept_unchecked) if most runs do so.
    pub fn waive(&self, cause: &'static str) {
        self.waived.set(Some(Cause::new(cause)));
    }
}

/// Returns the state of a host's server, or `None` if it is down.
pub(crate) fn server<'a, P: Protocol>(
    context: &'a Context<'_, Node<P>>,
    host: Host,
) -> Option<&'a P> {
    context.machine(host).map(Node::protocol)
}

/// Changes from one step to the next whenever anything in a [`Cluster`] may have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    running: usize,
    handlers: u64,
    lines: [usize; 4],
}

impl Version {
    pub(crate) fn of<P: Protocol>(
        cluster: &Cluster<'_, P>,
        context: &Context<'_, Node<P>>,
    ) -> Self {
        let mut version = Self {
            running: 0,
            handlers: 0,
            lines: [
                cluster.requests.len(),
                cluster.replies.len(),
                cluster.replies_after_recovery.len(),
                cluster.unanswered,
            ],
        };
        for node in (0..cluster.size).filter_map(|id| context.machine(Host(id))) {
            version.running += 1;
            version.handlers += node.protocol_changes();
        }
        version
    }
}
