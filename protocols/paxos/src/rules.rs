//! Bugs that tests inject to verify that the checkers detect them. Production servers use
//! [`Sound`], for which the compiler removes all hooks.
//!
//! P1a is a candidate's request for promises, P1b the promise, and P2a a leader's proposal of a
//! value for a slot.

chatroom_core::defects! {
    /// A promise is sent before it is stored.
    PromiseUnstored "promise-unstored",
    /// An acceptance is confirmed before it is stored.
    AcceptUnstored "accept-unstored",
    /// A promise is not recovered after a restart.
    PromiseForgotten "promise-forgotten",
    /// A ballot is used before it is stored, so it may be used again after a restart.
    BallotReused "ballot-reused",
    /// A P2a with a ballot below the promised one is accepted.
    StaleAccepted "stale-accepted",
    /// A P1a with a ballot below the promised one gets a promise.
    StalePromised "stale-promised",
    /// A P1b leaves out accepted values.
    AcceptedHidden "accepted-hidden",
    /// A new leader adopts the value of the lowest ballot.
    LowestAdopted "lowest-adopted",
    /// A new leader adopts no values and fills every open slot with a no-op.
    NothingAdopted "nothing-adopted",
    /// A new leader fills a slot with a no-op unless a majority has accepted a value there.
    HoleOverAccepted "hole-over-accepted",
    /// Repeated confirmations of one server are counted.
    CountedTwice "counted-twice",
    /// Half of the servers count as a majority.
    HalfIsEnough "half-is-enough",
    /// A slot is decided without phase 2.
    DecidedAtOnce "decided-at-once",
    /// A command is acknowledged before it is decided.
    AckEarly "ack-early",
    /// A command that was decided twice is applied twice.
    AppliedTwice "applied-twice",
    /// A gap in the log is treated as a no-op.
    GapSkipped "gap-skipped",
    /// A server that was away does not request what it missed.
    NeverLearns "never-learns",
    /// A command is sent to the leader only once.
    NeverRetries "never-retries",
    /// Candidates give up after fixed times, however long others need to answer.
    Impatient "impatient",
    /// A P2a is not resent to a server that comes back.
    NotResent "not-resent",
    /// A snapshot leaves out the state that deduplicates each server's commands.
    StreamsNotKept "streams-not-kept",
    /// Records are discarded before the snapshot that replaces them is durable.
    TruncatedEarly "truncated-early",
    /// The promise is discarded with the records that a snapshot replaces.
    PromiseTruncated "promise-truncated",
    /// Log compaction discards accepted values that are not known to be decided.
    UndecidedTruncated "undecided-truncated",
    /// An acceptor gives a promise to a server that lacks slots which the acceptor has only in a
    /// snapshot.
    SnapshotHidden "snapshot-hidden",
    /// Every read is answered from whatever the server has applied.
    ReadLocally "read-locally",
    /// A leader answers a read without checking that it still leads.
    ReadUnconfirmed "read-unconfirmed",
    /// A leader serves reads without confirming its leadership while it is connected to a majority.
    LeaseTrusted "lease-trusted",
    /// A server that lost its disk still votes.
    LostDiskVotes "lost-disk-votes",
    /// Divergence checks and rollback detection are off, so a server restored from an old disk
    /// image goes unnoticed.
    CopyUnnoticed "copy-unnoticed",
    /// A membership change takes effect at once, although slots are in progress.
    ChangedAtOnce "changed-at-once",
    /// A leader proposes to new members without promises from a majority of them.
    NewMembersUnasked "new-members-unasked",
    /// No write is refused for lack of disk space.
    GrowthAdmitted "growth-admitted",
    /// Deleted data counts until the next snapshot, which a small disk does not bring forward.
    CompactedLate "compacted-late",
    /// A write that fails for lack of disk space ends the server.
    ExitsWhenFull "exits-when-full",
    /// A read that a later write carries does not wait for its connection's earlier writes.
    ReadOvertakesWrite "read-overtakes-write",
    /// A read is answered after the write that carries it has taken effect.
    ReadSeesLaterWrite "read-sees-later-write",
}
