//! Counts what happened in runs of the simulator. If an event never happened, the runs have not tested it.

macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident),+ $(,)?) => {
        /// Numbers of events in runs of the simulator, by kind.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct Counts {
            $($(#[$doc])* pub $name: u64,)+
        }

        impl Counts {
            /// Adds the numbers of another run to these.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)+
            }

            /// Returns all numbers with their names.
            pub fn all(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name)),+]
            }
        }
    };
}

counts! {
    /// Simulated time of all runs, in milliseconds.
    simulated_millis,
    /// Handled events of all kinds, such as messages, requests, jobs and rounds of shards.
    events,
    /// Elections that had a winner.
    elections,
    /// Leaderships that a leader has transferred to another replica.
    transfers,
    /// Logs that were truncated, because another leader had different entries.
    truncations,
    /// Requests for checkpoints and ranges of logs of other replicas.
    pulls,
    /// Requested checkpoints and ranges of logs that arrived damaged.
    pulls_damaged,
    /// Replicas that were copied from another one by a snapshot transfer.
    snapshots,
    /// Committed membership changes.
    membership_changes,
    /// Moves of replicas to other brokers that were completed.
    moves,
    /// Crashes of brokers.
    crashes,
    /// Crashes by a power failure.
    power_failures,
    /// Crashes of brokers in the middle of a disk operation.
    crashes_in_operation,
    /// Files in which a power failure kept some unflushed sectors and lost others.
    torn_files,
    /// Unflushed disk sectors that a power failure has lost.
    sectors_lost,
    /// Disk operations that failed because the simulator caused a fault.
    disk_faults,
    /// Replicas that ended because of an error, and were opened again in the same process.
    reopened,
    /// Brokers that were stopped cleanly.
    stops,
    /// Brokers that were upgraded from an earlier release.
    upgrades,
    /// Committed control batches that take no offset.
    controls_without_offset,
    /// Pauses of brokers.
    pauses,
    /// Faults that cut the network.
    cuts,
    /// Messages between brokers that arrived.
    delivered,
    /// Messages between brokers that the network lost.
    lost,
    /// Disks that were filled.
    full_disks,
    /// Bits that were flipped on a disk.
    rot,
    /// Reads of clients that found damaged data.
    rotten_reads,
    /// Disks that were replaced by empty ones.
    wipes,
    /// Voters that crashed right after they had voted.
    struck_voters,
    /// Replicas that were moved away from a broker while it was cut off.
    moves_behind,
    /// Partitions of which a majority of the replicas was destroyed.
    lost_majorities,
    /// Power failures of brokers whose topics acknowledge records before they are flushed.
    relaxed_power_failures,
    /// Replicas that were lost and replaced by new ones.
    replaced,
    /// Changes of a broker's wall clock by a large amount.
    clock_jumps,
    /// Log starts that a client has moved.
    trims,
    /// Commands that brokers have submitted to coordinators and to the controller.
    commands,
    /// Commands of brokers to coordinators and to the controller that succeeded.
    commanded,
    /// Transactions whose producer received a successful commit.
    transactions_committed,
    /// Transactions of version 1 after which the producer continued with the same epoch.
    epochs_kept,
    /// Transactions that are known to be aborted.
    transactions_aborted,
    /// Transactions whose producer learned that they had timed out.
    transactions_timed_out,
    /// Producers that learned that another producer has fenced them.
    producers_fenced,
    /// New assignments that members of a consumer group have received.
    rebalances,
    /// Offsets that consumer groups have committed, including those in transactions.
    offset_commits,
    /// Committed transactions that contain an offset of a consumer group.
    transactional_offset_commits,
    /// Offset commits that were refused because the member does not own the partition, or because its epoch is
    /// outdated.
    stale_commits_refused,
    /// Members that learned that they were removed from their consumer group.
    members_fenced,
    /// Compaction passes that were completed.
    compactions,
    /// Bytes that compaction has removed from logs.
    compacted_away_bytes,
    /// Scans in which a reader has read the whole compacted topic.
    keyed_scans,
    /// Repeated calls for transactions that were answered a second time.
    errands_repeated,
    /// Calls for transactions that were refused, because the transaction had ended or the sender was no longer the
    /// coordinator.
    errands_refused,
    /// Partitions added to transactions.
    partitions_added,
    /// Batches of aborted transactions that readers with `ReadCommitted` have skipped.
    aborted_batches_passed,
    /// Partitions that were recovered after the loss of their majority.
    recoveries,
    /// Log starts that were moved by retention.
    retained,
    /// Times that retention has deleted all records of a partition.
    emptied,
    /// Readers that had read everything, and continued after retention had moved the log start beyond their position.
    caught_up_below_log_start,
    /// Batches whose timestamp was in the future.
    batches_ahead,
    /// Bytes in sealed segments that background checks have read to find damage.
    scrubbed_bytes,
    /// Damaged parts of files that were replaced with the data of another replica.
    repairs,
    /// Linearizable reads of the high watermark that clients have made.
    linearizable_reads,
    /// Batches that were acknowledged to producers.
    acknowledged,
    /// Batches that producers sent again after an error or a timeout.
    retries,
    /// Batches that were sent again and recognized as duplicates. They got the offset of the first copy.
    answered_again,
    /// Batches whose producer does not know whether they were stored.
    unknown,
    /// Records that clients have read.
    reads,
    /// Records that clients have read from followers.
    follower_reads,
    /// States of state machines that were compared with a replay of the log during a run.
    states_compared,
    /// State machines that were compared with a replay of the log at the end of a run.
    replays,
}
