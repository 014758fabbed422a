//! The steps that a coordinator's tasks consist of.

/// The steps of a task. A step ends once all servers that it waits for have answered and the
/// coordinator's own record is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Step {
    /// It waits for the reports of members.
    Reports,
    /// It waits for votes.
    Votes,
    /// It waits until servers have the latest playlist.
    CatchUp,
    /// It waits for acknowledgements of the pre-commit.
    PreCommit,
    /// It waits until the decision is on every disk.
    Decide,
    /// It waits until the set of members is on every disk.
    Install,
    /// It waits until that set has taken effect at those that were members before.
    Begin,
}
