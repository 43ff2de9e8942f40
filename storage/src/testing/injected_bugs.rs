//! Injected bugs, to test that the simulator finds them. They exist only in debug builds, and with the feature
//! `injected_bugs`. No command or setting of the program can inject one.

/// A rule that the program breaks on purpose, to test that the simulator notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// Injected bug: a replica sends messages and responses that depend on a log flush without waiting for that flush.
    AckBeforeFlush,
    /// Injected bug: a replica sends messages that depend on its term and vote without waiting until these are flushed.
    VoteBeforeFlush,
    /// Injected bug: lets a Raft message overtake earlier messages that are still waiting for a flush.
    ReleaseOutOfOrder,
    /// Injected bug: lets a new leader serve requests before it has committed an entry of its own term.
    ServeBeforeOwnEntry,
    /// Injected bug: a leader that steps down keeps the effects of its uncommitted entries in its state machine.
    KeepOverlay,
    /// Injected bug: truncates flushed log entries without first durably lowering the flushed index in the hard state.
    CutWithoutMark,
    /// Injected bug: acknowledges a write with `acks=all` when only the leader has the batch.
    AnswerBeforeCommit,
    /// Injected bug: a leader answers a linearizable read without a majority confirming that it still leads.
    ReadWithoutQuorum,
    /// Injected bug: treats a failed flush as successful.
    IgnoreFailedFlush,
    /// Injected bug: makes a replica accept Raft messages that are addressed to a different replica id.
    TakeStrangersMessages,
    /// Injected bug: a replica whose data directory is in doubt votes like any other.
    VoteInDoubt,
    /// Injected bug: a replica whose data directory is in doubt follows a leader without asking for the newest term.
    FollowInDoubt,
    /// Injected bug: a replica forgets its Raft vote when it is opened.
    ForgetVote,
    /// Injected bug: skips rewriting unflushed entries when a log is reopened, although they may exist only in the page
    /// cache.
    TrustThePageCache,
    /// Injected bug: promotes a Raft learner to a voter before it has caught up.
    PromoteTooEarly,
    /// Injected bug: lets a replica whose disk was wiped rejoin its Raft group under its old id.
    VoterWithAmnesia,
    /// Injected bug: writes no checkpoint after a Raft membership change. A reopened replica then holds elections with
    /// the outdated membership from its last checkpoint.
    ForgetMembers,
    /// Injected bug: ignores uncommitted batches when checking whether a producer's batch is a duplicate.
    NoDeduplication,
    /// Injected bug: returns records of open transactions to readers with `read_committed`.
    ServeUnstable,
    /// Injected bug: does not report aborted transactions to readers with `read_committed`.
    HideAborted,
    /// Injected bug: ignores the open transactions that a checkpoint lists, when state is restored from the checkpoint.
    ForgetOpenTransactions,
    /// Injected bug: accepts writes to a partition under an old producer epoch.
    TakeOldEpochs,
    /// Injected bug: treats a transaction marker that could not be written as written.
    LoseMarkers,
    /// Injected bug: lets a transaction write to a partition that was never added to it at the transaction coordinator.
    WriteUnadded,
    /// Injected bug: the coordinator forgets the transaction that a commit has begun.
    ForgetNext,
    /// Injected bug: lets a new producer take over a transactional id while the previous transaction is still
    /// committing or aborting.
    KeepPreparing,
    /// Injected bug: accepts a group member's offset commit even if its epoch is stale or it does not own the
    /// partition.
    TakeStaleCommits,
    /// Injected bug: assigns a partition to a new member of a consumer group before the old member has released it.
    GiveTwice,
    /// Injected bug: assigns a consumer group's partitions only once, and does not reassign them when members join or
    /// leave.
    AssignOnce,
    /// Injected bug: ignores the consumer offsets that a committed transaction contains.
    LosePendingOffsets,
    /// Injected bug: applies the consumer offsets that an aborted transaction contains.
    KeepAbortedOffsets,
    /// Injected bug: applies the consumer offsets of a transaction before it is committed.
    CommitPendingAtOnce,
    /// Injected bug: removes a tombstone in the first compaction pass that reads it.
    DropTombstones,
    /// Injected bug: makes compaction keep the older of two records with the same key.
    KeepOlderRecords,
    /// Injected bug: lets a producer end a transaction after a newer producer has replaced it.
    ObeyZombies,
    /// Injected bug: writes abort markers to some partitions of a committed transaction.
    TearTransactions,
    /// Injected bug: acknowledges a record with an offset that is one too high.
    AckNextOffset,
    /// Injected bug: makes simulated consumers skip the first batch of a fetch response.
    SkipBatches,
    /// Injected bug: makes simulated consumers sometimes fetch the same batches twice.
    ReadTwice,
    /// Injected bug: drops the last byte of record values, after all checksums were verified. Affects the simulated
    /// consumers that may read from followers.
    CutValues,
    /// Injected bug: makes followers return the records of a batch in a different order than the leader does.
    SwapValues,
    /// Injected bug: simulated consumers never receive batches that begin above offset 100.
    HideNewRecords,
    /// Injected bug: a simulated producer reverses the order of the records within a batch.
    SendBackwards,
    /// Injected bug: sends consumers the internal control batches that occupy no offset, instead of filtering them out.
    GiveControlBatches,
    /// Injected bug: appends a transaction marker again when the coordinator retries it. The duplicate may end the
    /// producer's next transaction in the same epoch.
    RepeatMarkers,
    /// Injected bug: makes a partition accept a delayed batch of a transaction that has already ended. Normally the
    /// partition refuses such a batch, because the batch's transaction number identifies the ended transaction.
    TakeLateBatches,
    /// Injected bug: a truncation keeps the log's key, so that the journal's older entries stay valid.
    CutKeepsKey,
    /// Injected bug: opening a log keeps its key, although a torn tail may be replaced.
    OpenKeepsKey,
    /// Injected bug: a truncation ends the log's key without flushing the segments that have entries.
    EndKeyUnflushed,
    /// Injected bug: a flush uses the journal although a segment was closed or the directory has changed.
    JournalAfterRoll,
    /// Injected bug: writes a checkpoint of entries that are durable only in the journal.
    CheckpointUnflushed,
    /// Injected bug: a later flush of a segment counts as successful after an earlier one has failed.
    ForgetFailedSegment,
    /// Injected bug: opens a log again without a replay, although the flush of a segment has failed.
    ReopenWithoutReplay,
    /// Injected bug: treats a failed write or flush of the journal as successful.
    IgnoreFailedJournal,
    /// Injected bug: a replay ends at the first damaged entry of a file.
    StopReplayAtDamage,
    /// Injected bug: uses a journal file before its name is durable.
    JournalWithoutName,
    /// Injected bug: closing the journal removes files whose entries are still needed.
    RemoveNeededJournal,
    /// Injected bug: creates journal files in a data directory whose manifest allows none.
    JournalBeforeManifest,
    /// Injected bug: counts a log's flush although one that began before it is still running.
    CountLaterFlushFirst,
    /// Injected bug: a flush of the journal uses a file that a running flush has claimed.
    ShareJournalFile,
    /// Injected bug: counts a flush of the journal although its file was retired meanwhile.
    TrustRetiredJournal,
    /// Injected bug: proposes an object for the catalog in a later term than the one in which its upload began.
    ProposeInLaterTerm,
    /// Injected bug: offloads a segment before a durable checkpoint lists the objects that cover it.
    OffloadBeforeCheckpoint,
    /// Injected bug: forgets an aborted transaction of a compacted topic while an object still has its records.
    ForgetArchivedAborts,
    /// Injected bug: local compaction goes further than that of the archive.
    CompactAboveCatalog,
    /// Injected bug: offloads segments of a log that is compacted further than its objects.
    OffloadPartOfCleaned,
    /// Injected bug: continues a catalog from a replica that was compacted differently.
    UploadIncompatible,
    /// Injected bug: a compaction pass marks all objects as clean with its first replacement.
    ReplaceNewestFirst,
    /// Injected bug: takes a backup without first committing its number to the metadata.
    BackupWithoutBegan,
    /// Injected bug: transaction coordinators write commit markers while a backup takes its cuts.
    BackupWithoutPause,
    /// Injected bug: a coordinator answers a pause before its decided transactions have their markers.
    PauseBeforeMarkers,
    /// Injected bug: a backup counts as complete although a coordinator did not lead and pause throughout.
    PauseUnconfirmed,
    /// Injected bug: a backup takes the partitions' cuts before it captures the groups' offsets.
    CutBeforeOffsets,
    /// Injected bug: a leader takes its cut before it notes the names of its uncommitted uploads.
    CutBeforeNames,
    /// Injected bug: a leader puts its cut into a backup without a majority confirming its term.
    CutWithoutQuorum,
    /// Injected bug: a leader uploads and commits compaction between its cut and the upload of the tail.
    CompactDuringBackup,
    /// Injected bug: a broker's part of a backup keeps a partition whose term has changed since the cut.
    KeepCutOfOldTerm,
    /// Injected bug: writes the manifest of a backup before the files that it names.
    ManifestFirst,
    /// Injected bug: the sweep lists the objects after its backup instead of before.
    ListAfterBackup,
    /// Injected bug: the sweep reads the holds before it deletes the manifests of expired backups.
    HoldsBeforeExpiry,
    /// Injected bug: a backup is called complete although it needs an object that is known to be lost.
    CompleteDespiteLoss,
    /// Injected bug: a replica deletes segments whose objects are known to be lost.
    OffloadLostRecords,
    /// Injected bug: the sweep deletes an object the first time that it is garbage.
    SweepAtOnce,
    /// Injected bug: the sweep deletes objects of a partition that the new backup missed.
    SweepMissedPartitions,
    /// Injected bug: the sweep deletes objects that only a hold names.
    SweepIgnoresHolds,
    /// Injected bug: a restore checks that the objects exist before it writes its hold.
    CheckBeforeHold,
    /// Injected bug: a restore creates topics before it commits that it has begun.
    TopicsBeforeRestoreBegan,
    /// Injected bug: a restored partition keeps the transactions that were open at its cut.
    RestoreWithoutAborts,
    /// Injected bug: a mirror's leader appends copied batches without comparing the expected offset.
    CopyAtAnyOffset,
    /// Injected bug: a mirror's leader compares the expected offset with its committed end, ignoring its proposals.
    CompareCommittedEnd,
    /// Injected bug: a promoted partition still accepts copied batches.
    CopyAfterPromotion,
    /// Injected bug: a frozen partition or a mirror accepts the batches of producers.
    WriteWhileFrozen,
    /// Injected bug: ignores who may append to a partition, when state is restored from a checkpoint.
    ForgetWriters,
    /// Injected bug: a mirror records the producers and transactions of copied batches.
    MirrorTracksProducers,
    /// Injected bug: a copied offset replaces one that the group has committed itself.
    CopyOverOwnOffsets,
    /// Injected bug: the copier copies the batches of aborted transactions.
    CopyAborted,
    /// Injected bug: the copier continues without checking whether the source has lost records.
    SkipEpochCheck,
    /// Injected bug: the copier trusts the epochs, and does not compare the records at the mirror's end.
    SkipSeamCheck,
    /// Injected bug: the copier goes on although a comparison has found keys that the source has deleted.
    IgnoreDeletedKeys,
    /// Injected bug: the copier continues although the source may have removed tombstones that the mirror lacks.
    CopyPastMissedTombstones,
    /// Injected bug: a round reads the source's high watermarks before the groups' offsets.
    EndsBeforeOffsets,
    /// Injected bug: a round commits the groups' offsets without waiting until the mirror has the records.
    OffsetsBeforeRecords,
    /// Injected bug: a round reports the time of its end as `synced at`, instead of its beginning.
    SyncedAtRoundEnd,
    /// Injected bug: a planned promotion ends the mirror before it has caught up.
    PromoteWhileBehind,
    /// Injected bug: the shard admits a conditional append without looking at the keys that are not indexed yet.
    AppendWithoutRecentKeys,
    /// Injected bug: a new leader assumes that it knows the keys of the batches of earlier terms.
    TrustRecentKeysAfterElection,
    /// Injected bug: a resent append that gets a conflict does not search the history for its id.
    NoAppendId,
    /// Injected bug: a condition compares only the key's newest offset, so a deleted key equals a new one.
    NoSince,
    /// Injected bug: evaluates a condition before the index has reached the version's `since`.
    ConflictBeforeSince,
    /// Injected bug: a resent append reports a conflict although retention or compaction may have removed its records.
    TrustIncompleteHistory,
    /// Injected bug: answers a lookup without a majority confirming the leader.
    LookupWithoutQuorum,
    /// Injected bug: answers a lookup before the index has reached the last stable offset.
    LookupBeforeIndexed,
    /// Injected bug: indexes the records of aborted transactions.
    IndexAborted,
    /// Injected bug: a lookup takes a key for absent if compaction has removed the record that the index names.
    GoneRecordIsAbsent,
    /// Injected bug: a merge drops tombstones although an older run has entries of their keys.
    MergeDropsTombstones,
    /// Injected bug: keeps an index although compaction has removed tombstones that it has not read.
    KeepIndexPastTombstones,
    /// Injected bug: reads the blocks of a run without verifying their checksums.
    TrustDamagedRuns,
    /// Injected bug: keeps runs that are ahead of the log, or that were made from other records.
    KeepRunsOfOtherLog,
    /// Injected bug: the autopilot does not count what moves under way will write and delete.
    IgnoreMovesUnderWay,
    /// Injected bug: the autopilot balances however near the brokers are to the mean.
    BalanceWithoutBand,
    /// Injected bug: the autopilot acts although more than a third of the brokers are dead.
    HealDuringSplit,
    /// Injected bug: a new controller plans before it has the sizes and loads, and takes them for 0.
    PlanWithoutLoads,
    /// Injected bug: a queue keeps its locks only in the leader's memory.
    KeepLocksInMemory,
    /// Injected bug: a queue delivers records before their locks are committed.
    DeliverBeforeCommit,
    /// Injected bug: a queue confirms a settlement before it is committed.
    ConfirmBeforeCommit,
    /// Injected bug: a queue uses the number of a record's deliveries as the id of its lock.
    CountAsLockId,
    /// Injected bug: a queue finishes a record although its dead letter could not be written.
    DropDeadLetters,
    /// Injected bug: a queue's new leader forgets the keys of the open records.
    ForgetOpenKeys,
    /// Injected bug: a queue gives up a job whose last attempt was interrupted beside other jobs.
    GiveUpInCompany,
    /// Injected bug: a transaction may accept a job whose lock another worker has by now.
    AcceptWithoutLock,
    /// Injected bug: a queue's new leader treats the accepts of open transactions as plain locks.
    ForgetPendingAccepts,
    /// Injected bug: an abort marker finishes the jobs that its transaction has accepted.
    FinishAbortedAccepts,
    /// Injected bug: a queue's new leader forgets which dead letters were sent back.
    ForgetReturned,
    /// Injected bug: a move swaps the voters while it can still be cancelled.
    SwapBeforeMayRemove,
    /// Injected bug: the checkpoint of a joint group lacks its old voters.
    ForgetOutgoingVoters,
    /// Injected bug: a move swaps the voters without a new sign of life from a majority of the new ones.
    SwapWithoutProbe,
    /// Injected bug: a backup has each queue as it was at its partition's cut.
    ProgressAtCut,
    /// Injected bug: a backup captures the progress of queues and groups only when transactions have paused.
    ProgressAfterPause,
    /// Injected bug: a backup takes the queues in the cut of a leader that was elected after the backup began.
    ProgressOfNewLeader,
    /// Injected bug: a backup has the offsets that a group has committed outside transactions during the pause.
    PlainOffsetsAfterPause,
    /// Injected bug: a forced recovery does not store that the partition has lost its end.
    RecoverWithoutLoss,
    /// Injected bug: ignores a partition's lost ranges, when state is restored from a checkpoint.
    CheckpointForgetsLosses,
    /// Injected bug: a partition that continues a backup lacks the lost ranges of its cut.
    RestoreForgetsLosses,
    /// Injected bug: a mirror does not get the lost ranges of its source.
    MirrorIgnoresLosses,
    /// Injected bug: a read by key ignores the partition's lost ranges.
    AbsentDespiteLoss,
    /// Injected bug: an erasure also removes the records that its key has got since.
    EraseNextLife,
    /// Injected bug: reads return erased records until a pass has removed them.
    ServeErased,
    /// Injected bug: a pass that erases leaves the segments alone that an earlier pass has written.
    EraseOnlyNewSegments,
    /// Injected bug: a pass that erases leaves the journal's files alone.
    EraseWithoutJournal,
    /// Injected bug: a replica goes on acknowledging after its files have lost their names.
    WriteToNamelessFiles,
    /// Injected bug: a broker that stops closes its deleted files without saving them.
    CloseNamelessFiles,
    /// Injected bug: the scan for damage leaves out the active segment.
    ScrubOnlySealed,
    /// Injected bug: two replicas count as equal if they have the same offsets.
    CompareOnlyOffsets,
    /// Injected bug: a replica gives up its records as soon as one other replica has different ones.
    OutvoteWithoutMajority,
    /// Injected bug: the files of an outvoted replica are deleted instead of being set aside.
    DeleteOutvotedFiles,
    /// Injected bug: the age of a record counts from its timestamp, although it arrived later.
    AgeByTimestamp,
    /// Injected bug: an election has the same timeout however slow the disks and links are.
    FixedElectionTimeout,
    /// Injected bug: the answer to a heartbeat with a pending read waits for the follower's flush.
    HeartbeatWaitsForDisk,
    /// Injected bug: a partition that has lost all its disks begins again at offset 0.
    EmptyRecoveryForgetsOffsets,
    /// Injected bug: the command that frees transactional ids also removes those with an open transaction.
    FreeIdsInUse,
    /// Injected bug: a broker deletes by its own clock, although another broker's is earlier.
    DeleteByOwnClock,
    /// Injected bug: a restart ends the wait after a leap of the clock.
    RestartEndsClockWait,
    /// Injected bug: the controller confirms the markers for a deleted topic without storing them.
    DropOwedMarkers,
    /// Injected bug: a producer's later batches and markers do not wait for those that it owes to a partition.
    OvertakeOwedMarkers,
    /// Injected bug: a follower accepts a reference although it no longer has the parcel's bytes.
    AcceptLostReference,
    /// Injected bug: a loader decrypts the sections of a parcel without checking their seals.
    TrustUnsealed,
    /// Injected bug: a broker names its parcels by a counter.
    CountParcelNames,
    /// Injected bug: a batch that needs no parcel overtakes earlier batches that wait for theirs.
    OvertakeParcel,
    /// Injected bug: a leader sends a reference each time that it sends a batch, and never the bytes.
    RepeatReference,
    /// Injected bug: batches wait for their parcel without a deadline.
    NoParcelDeadline,
}

impl Bug {
    /// The bugs that break a rule of parcels. The simulator's runs with parcels must find them.
    pub const OF_PARCELS: [Self; 6] = [
        Self::AcceptLostReference,
        Self::TrustUnsealed,
        Self::CountParcelNames,
        Self::OvertakeParcel,
        Self::RepeatReference,
        Self::NoParcelDeadline,
    ];

    /// The bugs that let a wrong clock decide. The simulator's runs with wrong clocks must find them.
    pub const OF_CLOCKS: [Self; 2] = [Self::DeleteByOwnClock, Self::RestartEndsClockWait];

    /// The bugs that lose the end of a transaction in a deleted topic. The simulator's runs with undelete must find them.
    pub const OF_UNDELETE: [Self; 2] = [Self::DropOwedMarkers, Self::OvertakeOwedMarkers];

    /// The bugs that show when all brokers are slow.
    pub const OF_SLOWNESS: [Self; 2] = [Self::FixedElectionTimeout, Self::HeartbeatWaitsForDisk];

    /// The bugs that break a rule about vanished files. The simulator's runs with such files must find them.
    pub const OF_FOLDERS: [Self; 2] = [Self::WriteToNamelessFiles, Self::CloseNamelessFiles];

    /// The bugs that trust an older copy of a disk. The simulator must find them when it puts disks back.
    pub const OF_SNAPSHOTS: [Self; 2] = [Self::VoteInDoubt, Self::FollowInDoubt];

    /// The bugs that break a rule of erasure. The simulator's runs with erasures must find them.
    pub const OF_ERASURES: [Self; 4] =
        [Self::EraseNextLife, Self::ServeErased, Self::EraseOnlyNewSegments, Self::EraseWithoutJournal];

    /// The bugs that break a rule between two features. The simulator's runs with all features must find them.
    pub const OF_COMBINATIONS: [Self; 9] = [
        Self::ProgressAtCut,
        Self::ProgressAfterPause,
        Self::ProgressOfNewLeader,
        Self::PlainOffsetsAfterPause,
        Self::RecoverWithoutLoss,
        Self::CheckpointForgetsLosses,
        Self::RestoreForgetsLosses,
        Self::MirrorIgnoresLosses,
        Self::AbsentDespiteLoss,
    ];

    /// The bugs that break a rule of moves. The simulator's runs with moves must find them.
    pub const OF_MOVES: [Self; 3] = [Self::SwapBeforeMayRemove, Self::ForgetOutgoingVoters, Self::SwapWithoutProbe];

    /// The bugs that break a rule of queues. The simulator's runs with queues must find them.
    pub const OF_QUEUES: [Self; 11] = [
        Self::KeepLocksInMemory,
        Self::DeliverBeforeCommit,
        Self::ConfirmBeforeCommit,
        Self::CountAsLockId,
        Self::DropDeadLetters,
        Self::ForgetOpenKeys,
        Self::GiveUpInCompany,
        Self::AcceptWithoutLock,
        Self::ForgetPendingAccepts,
        Self::FinishAbortedAccepts,
        Self::ForgetReturned,
    ];

    /// The bugs that break a rule of the autopilot. The simulator's runs with the autopilot must find them.
    pub const OF_AUTOPILOT: [Self; 4] =
        [Self::IgnoreMovesUnderWay, Self::BalanceWithoutBand, Self::HealDuringSplit, Self::PlanWithoutLoads];

    /// The bugs that break a rule of mirroring. The simulator's runs with mirrors must find them.
    pub const OF_MIRRORS: [Self; 16] = [
        Self::CopyAtAnyOffset,
        Self::CompareCommittedEnd,
        Self::CopyAfterPromotion,
        Self::WriteWhileFrozen,
        Self::ForgetWriters,
        Self::MirrorTracksProducers,
        Self::CopyOverOwnOffsets,
        Self::CopyAborted,
        Self::SkipEpochCheck,
        Self::SkipSeamCheck,
        Self::IgnoreDeletedKeys,
        Self::CopyPastMissedTombstones,
        Self::EndsBeforeOffsets,
        Self::OffsetsBeforeRecords,
        Self::SyncedAtRoundEnd,
        Self::PromoteWhileBehind,
    ];

    /// The bugs that break a rule of the key index. The simulator's runs with an index must find them.
    pub const OF_KEYS: [Self; 14] = [
        Self::AppendWithoutRecentKeys,
        Self::TrustRecentKeysAfterElection,
        Self::NoAppendId,
        Self::NoSince,
        Self::ConflictBeforeSince,
        Self::TrustIncompleteHistory,
        Self::LookupWithoutQuorum,
        Self::LookupBeforeIndexed,
        Self::IndexAborted,
        Self::GoneRecordIsAbsent,
        Self::MergeDropsTombstones,
        Self::KeepIndexPastTombstones,
        Self::TrustDamagedRuns,
        Self::KeepRunsOfOtherLog,
    ];

    /// The bugs that break a rule of the archive. The simulator's runs with an archive must find them.
    pub const OF_ARCHIVE: [Self; 27] = [
        Self::CompleteDespiteLoss,
        Self::OffloadLostRecords,
        Self::ProposeInLaterTerm,
        Self::OffloadBeforeCheckpoint,
        Self::ForgetArchivedAborts,
        Self::CompactAboveCatalog,
        Self::OffloadPartOfCleaned,
        Self::UploadIncompatible,
        Self::ReplaceNewestFirst,
        Self::BackupWithoutBegan,
        Self::BackupWithoutPause,
        Self::PauseBeforeMarkers,
        Self::PauseUnconfirmed,
        Self::CutBeforeOffsets,
        Self::CutBeforeNames,
        Self::CutWithoutQuorum,
        Self::CompactDuringBackup,
        Self::KeepCutOfOldTerm,
        Self::ManifestFirst,
        Self::ListAfterBackup,
        Self::HoldsBeforeExpiry,
        Self::SweepAtOnce,
        Self::SweepMissedPartitions,
        Self::SweepIgnoresHolds,
        Self::CheckBeforeHold,
        Self::TopicsBeforeRestoreBegan,
        Self::RestoreWithoutAborts,
    ];

    /// The bugs that break a rule of the journal. Its model test must find them.
    pub const OF_JOURNAL: [Self; 15] = [
        Self::CutKeepsKey,
        Self::OpenKeepsKey,
        Self::EndKeyUnflushed,
        Self::JournalAfterRoll,
        Self::CheckpointUnflushed,
        Self::ForgetFailedSegment,
        Self::ReopenWithoutReplay,
        Self::IgnoreFailedJournal,
        Self::StopReplayAtDamage,
        Self::JournalWithoutName,
        Self::RemoveNeededJournal,
        Self::JournalBeforeManifest,
        Self::CountLaterFlushFirst,
        Self::ShareJournalFile,
        Self::TrustRetiredJournal,
    ];

    /// The bugs that the simulator must find.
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
        Self::ForgetNext,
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
        Self::RepeatMarkers,
        Self::TakeLateBatches,
    ];
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
thread_local! {
    /// One bit per bug.
    static INJECTED: std::cell::Cell<[u64; 4]> = const { std::cell::Cell::new([0; 4]) };
}

/// Injects these bugs, and no others, into all code that this thread runs from now on. Several are needed where a
/// second rule covers for a broken one.
#[cfg(any(debug_assertions, feature = "injected_bugs"))]
pub fn inject(bugs: impl IntoIterator<Item = Bug>) {
    let mut bits = [0; 4];
    bugs.into_iter().for_each(|bug| bits[bug as usize / 64] |= 1 << (bug as usize % 64));
    INJECTED.set(bits);
}

/// Returns whether this bug is injected.
#[cfg(any(debug_assertions, feature = "injected_bugs"))]
pub fn is_injected(bug: Bug) -> bool {
    INJECTED.get()[bug as usize / 64] & (1 << (bug as usize % 64)) != 0
}

/// Returns whether this bug is injected. Always false, as this build has no injected bugs.
#[cfg(not(any(debug_assertions, feature = "injected_bugs")))]
pub const fn is_injected(_bug: Bug) -> bool {
    false
}
