//! Bugs that tests inject to verify that the simulator's checker detects them. The compiler removes
//! their hooks from production servers.

chatroom_core::defects! {
    /// An update counts as stable once it was passed on.
    StableWhenSent "stable-when-sent",
    /// A new successor is not sent the updates that it lacks.
    SentForgotten "sent-forgotten",
    /// A new replica takes part without a copy of the history.
    HistoryNotCopied "history-not-copied",
    /// Every replica answers queries, from updates that may not be stable.
    QueriesAnywhere "queries-anywhere",
    /// A replica that becomes the tail does not acknowledge its sent list.
    SentUnacknowledged "sent-unacknowledged",
    /// The head acknowledges an update to its client before it is stable.
    AcknowledgedAtOnce "acknowledged-at-once",
    /// A server founds a chain without waiting for links to an existing one.
    FoundedAtOnce "founded-at-once",
}
