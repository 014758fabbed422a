//! The steps that a coordinator's tasks consist of.

/// The steps of a task. A step ends once all servers that it waits for have answered and the
/// coordinator's own record is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Step {
    /// The coordinator waits for the members to report their transaction state.
    Reports,
    /// The coordinator waits for votes.
    Votes,
    /// The coordinator waits until all servers have the latest playlist.
    CatchUp,
    /// The coordinator waits for acknowledgements of the pre-commit.
    PreCommit,
    /// The coordinator waits for acknowledgements of the decision.
    Decide,
    /// The coordinator waits until the new membership is on every disk.
    Install,
    /// The coordinator waits until the existing members have switched to the new membership.
    Begin,
}
