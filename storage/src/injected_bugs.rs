//! Injected bugs, to test that the simulator finds them. They exist only in builds with the feature `injected_bugs`.

/// A rule that the program breaks on purpose, to test that the simulator notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// Injected bug: a replica sends messages and responses that depend on a log flush without waiting for that flush.
    AckBeforeFlush,
    /// Injected bug: a replica sends messages that depend on its term and vote without waiting until these are flushed.
    VoteBeforeFlush,
    /// Lets a Raft message overtake earlier messages that are still waiting for a flush.
    ReleaseOutOfOrder,
    /// Lets a new leader serve requests before its own first entry is committed.
    ServeBeforeOwnEntry,
    /// Keeps the effects of uncommitted entries when a leader steps down.
    KeepOverlay,
    /// Truncates flushed log entries without first durably lowering the flushed index in the hard state.
    CutWithoutMark,
    /// Acknowledges a write with `acks=all` when only the leader has the batch.
    AnswerBeforeCommit,
    /// Answers a linearizable read without a confirmation by a majority.
    ReadWithoutQuorum,
    /// Treats a failed flush as successful.
    IgnoreFailedFlush,
    /// Makes a replica accept Raft messages that are addressed to a different replica id.
    TakeStrangersMessages,
    /// Forgets the vote when the replica is opened.
    ForgetVote,
    /// Skips rewriting unflushed entries when a log is reopened, although they may exist only in the page cache.
    TrustThePageCache,
    /// Lets a learner vote before it has caught up.
    PromoteTooEarly,
    /// Lets a replica whose disk was wiped return under its old id.
    VoterWithAmnesia,
    /// Writes no checkpoint after a Raft membership change. A reopened replica then holds elections with the outdated
    /// membership from its last checkpoint.
    ForgetMembers,
    /// Ignores uncommitted batches when checking whether a producer's batch is a duplicate.
    NoDeduplication,
    /// Returns records of open transactions to readers with `read_committed`.
    ServeUnstable,
    /// Does not report aborted transactions to readers with `read_committed`.
    HideAborted,
    /// Ignores the open transactions that a checkpoint lists, when state is restored from the checkpoint.
    ForgetOpenTransactions,
    /// Accepts writes to a partition under an old producer epoch.
    TakeOldEpochs,
    /// Treats a transaction marker that could not be written as written.
    LoseMarkers,
    /// Lets a transaction write to a partition that was never added to it at the transaction coordinator.
    WriteUnadded,
    /// Lets a new producer take over a transactional id while the previous transaction is still committing or aborting.
    KeepPreparing,
    /// Accepts a group member's offset commit even if its epoch is stale or it does not own the partition.
    TakeStaleCommits,
    /// Assigns a partition to a new member of a consumer group before the old member has released it.
    GiveTwice,
    /// Assigns a consumer group's partitions only once, and does not reassign them when members join or leave.
    AssignOnce,
    /// Ignores the consumer offsets that a committed transaction contains.
    LosePendingOffsets,
    /// Applies the consumer offsets that an aborted transaction contains.
    KeepAbortedOffsets,
    /// Applies the consumer offsets of a transaction before it is committed.
    CommitPendingAtOnce,
    /// Removes a tombstone in the first compaction pass that reads it.
    DropTombstones,
    /// Makes compaction keep the older of two records with the same key.
    KeepOlderRecords,
    /// Lets a producer end a transaction after a newer producer has replaced it.
    ObeyZombies,
    /// Writes abort markers to some partitions of a committed transaction.
    TearTransactions,
    /// Acknowledges a record with an offset that is one too high.
    AckNextOffset,
    /// Makes simulated consumers skip the first batch of a fetch response.
    SkipBatches,
    /// Makes simulated consumers sometimes fetch the same batches twice.
    ReadTwice,
    /// Drops the last byte of record values, after all checksums were verified. Affects the simulated consumers that
    /// may read from followers.
    CutValues,
    /// Makes followers return the records of a batch in a different order than the leader does.
    SwapValues,
    /// Injected bug: simulated consumers never receive batches that begin above offset 100.
    HideNewRecords,
    /// Writes a producer's records of one batch in the wrong order.
    SendBackwards,
    /// Sends consumers the internal control batches that occupy no offset, instead of filtering them out.
    GiveControlBatches,
    /// Creates logs whose control batches take no offset, although some brokers cannot read such logs.
    CreateTooNewLogs,
    /// Appends a transaction marker again when the coordinator retries it. The duplicate may end the producer's next
    /// transaction in the same epoch.
    RepeatMarkers,
    /// Makes a partition accept a delayed batch of a transaction that has already ended. Normally the batch is refused,
    /// because it carries the sequence number of that earlier transaction.
    TakeLateBatches,
}

impl Bug {
    /// All bugs that can be injected.
    pub const ALL: [Self; 44] = [
        Self::AckBeforeFlush,
        Self::VoteBeforeFlush,
        Self::ReleaseOutOfOrder,
        Self::ServeBeforeOwnEntry,
        Self::KeepOverlay,
        Self::CutWithoutMark,
        Self::AnswerBeforeCommit,
        Self::ReadWithoutQuorum,
        Self::IgnoreFailedFlush,
        Self::TakeStrangersMessages,
        Self::ForgetVote,
        Self::TrustThePageCache,
        Self::PromoteTooEarly,
        Self::VoterWithAmnesia,
        Self::ForgetMembers,
        Self::NoDeduplication,
        Self::ServeUnstable,
        Self::HideAborted,
        Self::ForgetOpenTransactions,
        Self::TakeOldEpochs,
        Self::LoseMarkers,
        Self::WriteUnadded,
        Self::KeepPreparing,
        Self::TakeStaleCommits,
        Self::GiveTwice,
        Self::AssignOnce,
        Self::LosePendingOffsets,
        Self::KeepAbortedOffsets,
        Self::CommitPendingAtOnce,
        Self::DropTombstones,
        Self::KeepOlderRecords,
        Self::ObeyZombies,
        Self::TearTransactions,
        Self::AckNextOffset,
        Self::SkipBatches,
        Self::ReadTwice,
        Self::CutValues,
        Self::SwapValues,
        Self::HideNewRecords,
        Self::SendBackwards,
        Self::GiveControlBatches,
        Self::CreateTooNewLogs,
        Self::RepeatMarkers,
        Self::TakeLateBatches,
    ];
}

#[cfg(feature = "injected_bugs")]
thread_local! {
    static INJECTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Injects a bug into all code that this thread runs from now on. `None` removes the bug.
#[cfg(feature = "injected_bugs")]
pub fn inject(bug: Option<Bug>) {
    INJECTED.set(bug);
}

/// Returns whether this bug is injected.
#[cfg(feature = "injected_bugs")]
pub fn is_injected(bug: Bug) -> bool {
    INJECTED.get() == Some(bug)
}

/// Returns whether this bug is injected. Always false, as this build has no injected bugs.
#[cfg(not(feature = "injected_bugs"))]
pub const fn is_injected(_bug: Bug) -> bool {
    false
}
