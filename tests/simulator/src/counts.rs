//! Counts the events in simulator runs, to show their coverage. If a kind of event never happened, the runs have not
//! tested it.

macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident),+ $(,)?) => {
        /// Counters for each kind of event in one or more simulator runs.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct Counts {
            $($(#[$doc])* pub $name: u64,)+
        }

        impl Counts {
            /// Adds each counter of `other` to the same counter of `self`.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)+
            }

            /// Returns the name and value of every counter.
            pub fn all(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name)),+]
            }
        }
    };
}

impl Counts {
    /// Returns the kinds of events that have not occurred: those of runs with the autopilot for the `prefix`
    /// `autopilot_`, those of runs with a queue for `queue_`, those of runs with all features for `combined_`, those of
    /// runs with erasures for `erasure_`, those of runs with undelete for `undelete_`, those of runs with parcels
    /// for `parcel_`, those of runs with mixed groups for `mixed_`, and all others for an empty one.
    pub fn missing(&self, prefix: &str) -> Vec<&'static str> {
        let missing = self.all().into_iter().filter(|(_, count)| *count == 0).map(|(name, _)| name);
        let prefix_of = |name: &str| {
            ["autopilot_", "queue_", "combined_", "erasure_", "undelete_", "parcel_", "mixed_"]
                .into_iter()
                .find(|it| name.starts_with(it))
                .unwrap_or("")
        };
        missing.filter(|name| prefix_of(name) == prefix).collect()
    }
}

counts! {
    /// Simulated time of all runs, in milliseconds.
    simulated_millis,
    /// Number of simulation events handled, such as network deliveries, client requests and background jobs.
    events,
    /// Number of Raft elections that produced a leader.
    elections,
    /// Number of successful leadership transfers.
    transfers,
    /// Number of times that a replica's log got shorter, for example after a conflict with a new leader's log.
    truncations,
    /// Number of requests from one replica to another for a checkpoint or a log range.
    pulls,
    /// Number of log ranges that the simulator corrupted in transit between replicas.
    pulls_damaged,
    /// Number of snapshot transfers that replicas requested.
    snapshots,
    /// Number of committed Raft membership changes.
    membership_changes,
    /// Number of those that have made a group joint.
    joint_changes,
    /// Number of completed partition reassignments.
    moves,
    /// Number of times that a broker's process ended, including clean stops.
    crashes,
    /// Number of times that a broker lost power.
    power_failures,
    /// Number of broker crashes in the middle of a disk operation.
    crashes_in_operation,
    /// Number of files in which a power failure kept some unflushed sectors and lost others.
    torn_files,
    /// Number of unflushed disk sectors lost in power failures.
    sectors_lost,
    /// Number of disk operations that failed because the simulator caused a fault.
    disk_faults,
    /// Number of times that a replica failed and was reopened without a broker restart.
    reopened,
    /// Number of times that a broker was stopped cleanly.
    stops,
    /// Number of times that a broker was upgraded from an earlier release.
    upgrades,
    /// Number of times that a replica committed a control batch that occupies no offset.
    controls_without_offset,
    /// Number of times that a broker's process was paused.
    pauses,
    /// Number of injected network partitions.
    cuts,
    /// Number of Raft messages delivered to brokers.
    delivered,
    /// Number of Raft messages that the network dropped.
    lost,
    /// Number of times that the simulator filled a broker's disk.
    full_disks,
    /// Number of times that the disks of all brokers became slow.
    all_disks_slow,
    /// Number of times that all links between brokers became slow.
    all_links_slow,
    /// Number of times that the disks of all brokers were filled.
    all_disks_full,
    /// Number of times that all brokers were paused.
    all_paused,
    /// Number of crashes after which a cluster had to make progress while it was slow.
    slow_failovers,
    /// Number of bits that were flipped on a disk.
    rot,
    /// Number of log flushes that went through a journal.
    journal_entries,
    /// Number of flushes of a journal that began beside another.
    journal_overlaps,
    /// Number of small log flushes for which the journal had no room.
    journal_refusals,
    /// Number of failed writes and flushes of a journal.
    journal_failures,
    /// Number of times that a journal's file was used again.
    journal_reuses,
    /// Number of journal entries that were written into their segments again.
    journal_replays,
    /// Number of bits that were flipped in a journal after a power failure.
    journal_rot,
    /// Number of client reads that hit corrupt data.
    rotten_reads,
    /// Number of disks that were replaced by empty ones.
    wipes,
    /// Number of Raft voters that crashed right after casting a vote in an election.
    struck_voters,
    /// Number of attempts to move a replica away from its broker while that broker was cut off from the other brokers.
    moves_behind,
    /// Number of times that the simulator destroyed a majority of a partition's replicas.
    lost_majorities,
    /// Number of power failures in runs where a topic acknowledges records before flushing them.
    relaxed_power_failures,
    /// Number of replicas that were lost and replaced by new ones.
    replaced,
    /// Number of times that a broker's wall clock jumped.
    clock_jumps,
    /// Number of successful client requests to advance a partition's log start offset.
    trims,
    /// Number of commands submitted to the controller.
    commands,
    /// Number of commands that succeeded, counting both commands to the controller and commands that the coordinators
    /// submit in their background work.
    commanded,
    /// Number of transaction commits that were acknowledged to the producer.
    transactions_committed,
    /// Number of times that a producer kept its producer epoch for its next transaction. Only Kafka's
    /// `transaction.version` 1 allows this; with version 2, each transaction has its own epoch.
    epochs_kept,
    /// Number of transactions that are known to be aborted.
    transactions_aborted,
    /// Number of transactions whose producer learned that they had timed out.
    transactions_timed_out,
    /// Number of producers that learned that another producer has fenced them.
    producers_fenced,
    /// Number of new assignments that members of a consumer group have received.
    rebalances,
    /// Number of offsets that consumer groups have committed, including those in transactions.
    offset_commits,
    /// Number of committed transactions that contain an offset of a consumer group.
    transactional_offset_commits,
    /// Number of offset commits that were refused because the member does not own the partition, or because its epoch
    /// is outdated.
    stale_commits_refused,
    /// Number of members that learned that they were removed from their consumer group.
    members_fenced,
    /// Number of compaction passes that were completed.
    compactions,
    /// Number of bytes that compaction has removed from logs.
    compacted_away_bytes,
    /// Number of complete scans of the compacted topic.
    keyed_scans,
    /// Number of late or duplicate replies to the calls that brokers make to each other for transactions. Such a reply
    /// arrives after its call has completed or timed out.
    errands_repeated,
    /// Number of inter-broker transaction calls rejected with `ProducerFenced` or `NotCoordinator`.
    errands_refused,
    /// Number of partitions added to transactions.
    partitions_added,
    /// Number of batches of aborted transactions that readers with `ReadCommitted` have skipped.
    aborted_batches_passed,
    /// Number of partitions that were recovered after the loss of their majority.
    recoveries,
    /// Number of times that retention advanced a partition's log start offset.
    retained,
    /// Number of times that retention has deleted all records of a partition.
    emptied,
    /// Number of times that the log start offset moved past the position of a reader that had already read every
    /// record. Such a reader continues at the log start without missing a record.
    caught_up_below_log_start,
    /// Number of batches whose timestamp was in the future.
    batches_ahead,
    /// Number of bytes that background checks for corruption read from sealed segments.
    scrubbed_bytes,
    /// Number of bytes that replicas have compared with those of others.
    compared_bytes,
    /// Number of partitions whose replicas were found equal at the end of a run.
    equal_partitions,
    /// Number of corrupt log ranges that were repaired with data from another replica.
    repairs,
    /// Number of linearizable reads of the high watermark that clients have made.
    linearizable_reads,
    /// Number of batches that were acknowledged to producers.
    acknowledged,
    /// Number of batches that producers sent again after an error or a timeout.
    retries,
    /// Number of batches that were acknowledged after at least one retry.
    answered_again,
    /// Number of batches whose producer does not know whether they were stored.
    unknown,
    /// Number of records that clients have read.
    reads,
    /// Number of records received by readers that are allowed to read from followers.
    follower_reads,
    /// Number of times during a run that a replica's state machine was compared with the state that replaying its log
    /// produces.
    states_compared,
    /// Number of state machines that were checked at the end of a run. The check replays a machine's log, and compares
    /// the result with the machine's state.
    replays,
    /// Number of files that were put into the object store.
    store_puts,
    /// Number of requests to the object store that failed.
    store_failures,
    /// Number of such requests that took effect after they had failed.
    store_late_effects,
    /// Number of objects that entered the catalog of a partition.
    objects_cataloged,
    /// Number of compaction passes over objects that were completed.
    objects_compacted,
    /// Number of objects that sweeps have deleted.
    objects_swept,
    /// Number of objects that faults have removed or damaged.
    objects_lost,
    /// Number of such objects that a broker has put again.
    objects_put_again,
    /// Number of backups that were judged while a loss was known.
    backups_after_losses,
    /// Number of client reads that were served from the archive.
    archived_reads,
    /// Number of complete backups.
    backups_complete,
    /// Number of partial backups.
    backups_partial,
    /// Number of times that a backup was held while the cluster went on sweeping.
    drills,
    /// Number of partitions whose topic was deleted.
    partitions_deleted,
    /// Number of partitions of topics that were restored into the living cluster, and then read.
    topics_restored,
    /// Number of backups that were restored into another cluster, and then read.
    clusters_restored,
    /// Number of files and folders that were deleted under a running broker.
    files_vanished,
    /// Number of appends of copiers that a mirror has stored.
    appends_copied,
    /// Number of appends of copiers that a mirror refused, because it ends at another offset.
    copies_misplaced,
    /// Number of appends of copiers that a promoted mirror refused.
    copies_after_promotion,
    /// Number of times that a copier was killed.
    copier_deaths,
    /// Number of times that a copier paused a partition, because another one writes to it.
    copier_rivalries,
    /// Number of aborted batches for which a mirror has an empty batch.
    aborted_batches_left_out,
    /// Number of batches that compaction removed before they were copied.
    compacted_batches_left_out,
    /// Number of batches that retention deleted before they were copied.
    deleted_batches_left_out,
    /// Number of partitions that a copier stopped, because the source has lost records.
    stops_for_lost_records,
    /// Number of times that a mirror's source has returned from a copy, with its old epochs.
    returns_from_copy,
    /// Number of partitions that a copier stopped, because the mirror may miss a tombstone.
    stops_for_tombstones,
    /// Number of reported `synced at` times that were checked.
    recovery_points,
    /// Number of groups' offsets that a mirror has stored.
    offsets_copied,
    /// Number of copied offsets that were not stored, because the group has committed its own.
    own_offsets_kept,
    /// Number of times that the source's topics were frozen.
    freezes,
    /// Number of clients' batches that a mirror refused before its promotion.
    writes_refused_by_mirror,
    /// Number of planned promotions that succeeded.
    promotions_planned,
    /// Number of planned promotions that gave up.
    promotions_refused,
    /// Number of forced promotions.
    promotions_forced,
    /// Number of checked answers with a key's newest record.
    key_gets,
    /// Number of checked pages of a key's history.
    key_pages,
    /// Number of such pages that retention or compaction may have thinned.
    key_pages_incomplete,
    /// Number of calls by key that failed with `INDEX_NOT_READY`.
    key_calls_not_ready,
    /// Number of conditional appends that were stored.
    key_appends,
    /// Number of those that end with a tombstone.
    key_deletes,
    /// Number of conditional appends that got `KEY_CHANGED`.
    key_conflicts,
    /// Number of times that a shard refused a conditional append because of the recent keys.
    key_appends_held_back,
    /// Number of resent appends that were found by their id.
    key_appends_found,
    /// Number of resent appends whose outcome retention or compaction has hidden.
    key_appends_unknown,
    /// Number of transactions in the indexed topic that were aborted.
    key_transactions_aborted,
    /// Number of runs in which a bit was flipped, or that were removed.
    index_runs_damaged,
    /// Number of times that an index dropped runs and read the log again.
    index_rebuilds,
    /// Number of times that an index copied runs from a peer.
    index_copies,
    /// Number of indexes that were compared with their logs at the end of a run.
    indexes_verified,
    /// Number of brokers that were lost for good.
    autopilot_brokers_lost,
    /// Number of brokers that joined a running cluster.
    autopilot_brokers_joined,
    /// Number of brokers' reports that were lost although the heartbeat arrived.
    autopilot_reports_lost,
    /// Number of reports that a controller refused, because it needed a complete one.
    autopilot_reports_refused,
    /// Number of the autopilot's steps in which nothing was allowed to move.
    autopilot_braked_steps,
    /// Number of moves that replace a dead broker's replica.
    autopilot_heals,
    /// Number of times that the operator had to enlarge the disks, so that a lost broker could be healed.
    autopilot_heals_without_space,
    /// Number of moves off a disk that is too full.
    autopilot_disk_moves,
    /// Number of moves into another rack.
    autopilot_rack_moves,
    /// Number of changes of a preferred leader.
    autopilot_leader_changes,
    /// Number of moves that balance the brokers.
    autopilot_balance_moves,
    /// Number of moves of a vote of the metadata.
    autopilot_metadata_moves,
    /// Number of the autopilot's moves that it has cancelled.
    autopilot_cancels,
    /// Number of moves that it has given up for lack of progress.
    autopilot_give_ups,
    /// Number of its actions that failed, because the controller was deposed or the plan was outdated.
    autopilot_actions_refused,
    /// Number of committed entries of the queue.
    queue_entries,
    /// Number of such entries that a forced recovery has lost.
    queue_entries_lost,
    /// Number of records that were sent to workers.
    queue_deliveries,
    /// Number of those that had a delivery before.
    queue_deliveries_repeated,
    /// Number of those that came alone, because they may have crashed a worker.
    queue_deliveries_alone,
    /// Number of records that were counted as accepted.
    queue_accepts,
    /// Number of records that were counted as dead letters.
    queue_dead_letters,
    /// Number of records that a queue without dead letters has given up.
    queue_records_dropped,
    /// Number of offsets that were deleted before they were finished.
    queue_records_removed,
    /// Number of locks whose renewal was confirmed.
    queue_renewals,
    /// Number of times that a worker took its credit back.
    queue_revocations,
    /// Number of settlements that had lost a lock.
    queue_settlements_refused,
    /// Number of settlements that were sent again.
    queue_settlements_resent,
    /// Number of jobs that were settled after their partition was loaded again.
    queue_settlements_at_new_leader,
    /// Number of times that a partition was loaded with open records.
    queue_takeovers,
    /// Number of workers that a record has crashed.
    queue_poison_crashes,
    /// Number of jobs that the marker of a transaction has finished.
    queue_accepts_committed,
    /// Number of jobs that an operator has dropped.
    queue_records_discarded,
    /// Number of dead letters that were sent back.
    queue_letters_sent_back,
    /// Number of seeks of the queue.
    queue_seeks,
    /// Number of transactions in the queue's topic that were aborted.
    queue_transactions_aborted,
    /// Number of workers' results that were jobs in the queue's other partition.
    combined_results_as_jobs,
    /// Number of workers' results that were committed in a transaction.
    combined_results_in_transactions,
    /// Number of finished jobs whose effects were found in a complete backup, summed over these backups.
    combined_jobs_finished,
    /// Number of jobs that such a backup would deliver again, although it has their effects.
    combined_jobs_repeated,
    /// Number of complete backups with an offset of the consumer.
    combined_offsets,
    /// Number of forced recoveries that continued a backup.
    combined_recoveries_from_backups,
    /// Number of forced recoveries that lost records.
    combined_ends_lost,
    /// Number of those whose lost end a mirror has passed.
    combined_ends_mirrored,
    /// Number of batches that a mirror has skipped, and lists as lost.
    combined_batches_skipped,
    /// Number of lost ranges that a backup has brought into a restored cluster.
    combined_ranges_restored,
    /// Number of records that a restore past lost objects has left out.
    combined_records_lost,
    /// Number of those that were unfinished jobs.
    combined_jobs_lost,
    /// Number of reads of a key that were refused, because its records may be lost.
    combined_keys_unknown,
    /// Number of acknowledged requests to erase keys.
    erasure_requests,
    /// Number of keys without records that were erased, because the log was trimmed or compacted.
    erasure_keys_not_found,
    /// Number of judged reads of a replica with erasures.
    erasure_reads,
    /// Number of times that all files of a broker were searched for erased records.
    erasure_disks_searched,
    /// Number of those searches after the time of a tombstone was over.
    erasure_tombstones_expired,
    /// Number of times that an object was searched for erased records.
    erasure_objects_searched,
    /// Number of deletions of a topic that can come back.
    undelete_deletions,
    /// Number of times that it came back.
    undelete_returns,
    /// Number of those in which it got another name than its first.
    undelete_renames,
    /// Number of returns that brought the topic's space above its limit.
    undelete_returns_above_limit,
    /// Number of attempts to store a marker for a deleted topic.
    undelete_markers_owed,
    /// Number of confirmed writes of a stored commit marker.
    undelete_owed_commits_written,
    /// Number of additions and markers that had to wait for a deleted topic, or for a stored marker.
    undelete_waits,
    /// Number of parcels with batches that were put.
    parcel_puts,
    /// Number of those puts that failed.
    parcel_puts_failed,
    /// Number of failed puts that the bucket carried out later.
    parcel_puts_late,
    /// Number of probes for a bucket or a loader that is away.
    parcel_probes,
    /// Number of gets of a parcel that was gone.
    parcel_gets_missing,
    /// Number of gets that gave damaged bytes.
    parcel_gets_damaged,
    /// Number of loads that a loader refused for lack of memory.
    parcel_loads_refused,
    /// Number of parcels that a sweep found in two listings.
    parcel_leftovers,
    /// Number of batches that a follower took from a parcel.
    parcel_references,
    /// Number of those whose partition was being moved.
    parcel_references_in_moves,
    /// Number of those that were not in the first section of their parcel.
    parcel_references_in_later_sections,
    /// Number of appends with a reference to a section that was gone.
    parcel_references_lost,
    /// Number of crashes of a broker whose batches waited for parcels.
    parcel_crashes,
    /// Number of batches whose broker lost the leadership while they waited.
    parcel_batches_deposed,
    /// Number of waiting batches that a stop or a change of the setting released.
    parcel_batches_withdrawn,
    /// Number of waiting batches whose connection closed.
    parcel_batches_dropped,
    /// Number of batches without a parcel that waited behind one with a parcel.
    parcel_batches_held_back,
    /// Number of transactional batches that waited.
    parcel_batches_in_transactions,
    /// Number of batches that went directly because a parcel would not pay.
    parcel_direct_too_few,
    /// Number of batches that went directly because of their request's timeout.
    parcel_direct_short_timeout,
    /// Number of batches that went directly because their parcel was late.
    parcel_direct_deadline,
    /// Number of batches that went directly because their broker had stopped gathering.
    parcel_direct_bucket_away,
    /// Number of batches that went directly to a loader that was no longer awaited.
    parcel_direct_loader_away,
    /// Number of batches that went directly for lack of memory.
    parcel_direct_memory,
    /// Number of runs that ended with the bucket away.
    parcel_ends_without_bucket,
    /// Number of runs in which parcels were used again after the faults.
    parcel_ends_with_bucket,
    /// Number of stored generations of a classic group.
    mixed_generations,
    /// Number of times that a member of the other protocol has joined a classic group.
    mixed_conversions,
    /// Number of times that a mixed group has become classic again.
    mixed_reversions,
    /// Number of joins of classic members in a mixed group.
    mixed_joins,
    /// Number of those that needed a second command.
    mixed_join_ends,
    /// Number of new coordinators that found a mixed group.
    mixed_failovers,
    /// Number of new coordinators that found a classic group.
    mixed_classic_failovers,
}
