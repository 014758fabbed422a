//! Bugs that tests inject to verify that the checkers detect them. Production servers use
//! [`Sound`], for which the compiler removes all hooks.

chatroom_core::defects! {
    /// A pre-commit is acknowledged without being recorded.
    PreCommitUnlogged "pre-commit-unlogged",
    /// A server that recovers treats committable transactions as uncertain.
    PreCommitForgotten "pre-commit-forgotten",
    /// A NO vote counts as YES.
    NoIgnored "no-ignored",
    /// A participant that dies before it votes counts as a YES.
    DeathIsYes "death-is-yes",
    /// After a unanimous YES, the coordinator commits without a pre-commit.
    PreCommitSkipped "pre-commit-skipped",
    /// The coordinator commits after sending the pre-commits, without waiting for acks.
    AcksNotAwaited "acks-not-awaited",
    /// Termination commits although all are uncertain.
    UncertainCommitted "uncertain-committed",
    /// Termination aborts although some are committable.
    CommittableAborted "committable-aborted",
    /// Termination commits without sending the pre-commit to uncertain servers.
    OthersUncertain "others-uncertain",
    /// After a total failure, servers go on without the last one to fail.
    FirstBackDecides "first-back-decides",
    /// Recovery relies on the UP set of a server that only heard of the members.
    HearsayTrusted "hearsay-trusted",
    /// A server that comes back becomes a member without catching up.
    NotCaughtUp "not-caught-up",
    /// New members take part before all servers have stored the member set.
    BeginEarly "begin-early",
    /// A client is answered as soon as the coordinator has decided.
    AnsweredEarly "answered-early",
    /// Transactions on the same song run together.
    ConflictIgnored "conflict-ignored",
    /// A participant forgets which transactions of a round got a NO vote.
    RefusalsForgotten "refusals-forgotten",
    /// Paxos Commit: an acceptor reports an outcome before it is durable.
    OutcomeUnstored "outcome-unstored",
    /// Paxos Commit: an acceptor does not tell a new leader what it has accepted.
    OutcomeHidden "outcome-hidden",
    /// Paxos Commit: a new leader adopts the outcome of the lowest ballot.
    OldestAdopted "oldest-adopted",
    /// Paxos Commit: a new leader aborts everything undecided.
    AllAborted "all-aborted",
    /// Paxos Commit: a quorum has one acceptor too few.
    TooFewAcceptors "too-few-acceptors",
    /// Paxos Commit: an acceptor counts missing votes as YES.
    MissingIsYes "missing-is-yes",
    /// Paxos Commit: the leader aborts for a dead participant without a new ballot.
    BallotKept "ballot-kept",
    /// Paxos Commit: ballots end after fixed times, however long others need to answer.
    ShortBallots "short-ballots",
    /// Paxos Commit: transactions on the same song run together.
    SongShared "song-shared",
    /// When two groups meet, the playlist of one replaces that of the other.
    MergeSkipped "merge-skipped",
    /// A group's playlist is merged before its last server to fail is back.
    StaleMerged "stale-merged",
    /// A merge that a crash has interrupted begins afresh, although both playlists may have changed.
    MergeRepeated "merge-repeated",
}

impl Defect {
    /// Returns whether this bug is injected into [`PaxosCommit`](crate::PaxosCommit) rather than
    /// into [`Commit`](crate::Commit).
    #[must_use]
    pub fn is_of_paxos_commit(self) -> bool {
        (Self::OutcomeUnstored..=Self::SongShared).contains(&self)
    }
}
