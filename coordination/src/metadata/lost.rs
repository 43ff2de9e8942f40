//! Decides what the controller does when brokers report that replicas have lost data: replace those replicas, or
//! recover the partition.
//!
//! | reported as lost | the partition |
//! |---|---|
//! | a minority of the voters | keeps working; each lost replica is replaced under a new id, see below |
//! | all voters, and only entries in memory were lost | recovers on its own from the most up-to-date log |
//! | a majority in any other case | waits for the other reports, or for an operator, who may choose an intact replica |
//!
//! After a power failure of all brokers, the first broker to restart reports its loss alone. Its replica then looks
//! like a lost minority, but may have the most up-to-date log. A replica that lost only entries in memory is therefore
//! replaced only if one of these holds:
//!
//! - The partition has elected another leader since the report.
//! - The other replicas' brokers have been up for one session timeout without reporting a loss.
//!
//! A lost replica may already have been replaced by a new replica that has no entries yet. The controller then does not
//! wait for a report on the old replica, because neither the old nor the new replica has a log to recover from.
//!
//! Reports are kept in memory only: brokers repeat them with every heartbeat until the replica is replaced or the
//! partition is recovered.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use flowstone_protocol::{BrokerId, LeaderEpoch, RaftIndex, ReplicaId, Term, TopicPartition};

use super::change::PartitionEntry;
use super::commands::{MetadataCommand, RecoverPartition, can_replace};
use super::placement::SeededRandom;
use super::table::{MetadataTable, ReplicaLocation};

/// Term and index of the last entry in a replica's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    pub term: Term,
    pub index: RaftIndex,
}

/// Kind of data loss that a broker reports for one of its replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportedLoss {
    /// The replica may have lost entries that it had not flushed yet (`flowstone.flush = relaxed`). The replica cannot
    /// vote, but the partition may be recovered from its log.
    LostMemory(LogEnd),
    /// Entries or votes that the replica had confirmed as stored are gone or unreadable.
    Lost,
    /// The replica has no entries, and is waiting to copy the log from other replicas. Its broker must report this
    /// state in every heartbeat, or the controller forgets it.
    Nothing,
}

impl ReportedLoss {
    /// Classifies a replica's data loss. `lost_memory` is true if the replica lost only unflushed entries. `end`
    /// identifies its last remaining entry. The replica counts as empty if `lost_memory` is true and no entry remains.
    pub fn of(lost_memory: bool, end: LogEnd) -> Self {
        match lost_memory {
            true if end.index == RaftIndex::new(0) => Self::Nothing,
            true => Self::LostMemory(end),
            false => Self::Lost,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct LossReport {
    told: ReportedLoss,
    by: BrokerId,
    /// Time at which the controller first evaluated this data-loss report, and the partition's leader epoch at that
    /// time.
    seen: Option<(Instant, LeaderEpoch)>,
}

/// Replicas that brokers have reported to the controller as having lost data.
#[derive(Clone, Debug, Default)]
pub struct LostReplicas {
    told: HashMap<TopicPartition, BTreeMap<ReplicaId, LossReport>>,
}

impl LostReplicas {
    /// Forgets which replicas the broker `by` has reported as having no entries. Call this before processing each
    /// heartbeat of that broker. Every heartbeat lists again the replicas that still have no entries.
    pub fn heard(&mut self, by: BrokerId) {
        for told in self.told.values_mut() {
            told.retain(|_, word| word.told != ReportedLoss::Nothing || word.by != by);
        }
    }

    pub fn tell(&mut self, by: BrokerId, tp: TopicPartition, replica: ReplicaId, told: ReportedLoss) {
        let words = self.told.entry(tp).or_default();
        let seen = words.get(&replica).and_then(|word| word.seen);
        words.insert(replica, LossReport { told, by, seen });
    }

    /// Returns the replicas of `tp` that brokers have reported as lost. Used when an operator recovers the partition.
    pub fn known_lost(&self, tp: TopicPartition) -> Vec<ReplicaId> {
        let told = self.told.get(&tp).into_iter().flatten();
        told.map(|(replica, _)| *replica).collect()
    }

    /// Returns the commands to run now to replace lost replicas or recover their partitions. Forgets reports about
    /// replicas that have left their Raft group. `patience` (one session timeout) is how long to wait for other
    /// restarted brokers to report losses too.
    pub fn due(&mut self, table: &MetadataTable, patience: Duration, now: Instant, seed: u64) -> Vec<MetadataCommand> {
        let mut draws = SeededRandom::from_seed(seed);
        self.told.retain(|tp, told| {
            let entry = table.partition(*tp);
            // Observers of the metadata are not in its assignment, but are reported as well.
            let observes = |replica: ReplicaId| table.observers().any(|place| place.replica == replica);
            // A leaving replica may still be a voter: it counts where all voters have to report.
            told.retain(|replica, _| entry.is_some_and(|entry| entry.place(*replica).is_some()) || observes(*replica));
            for word in told.values_mut() {
                word.seen.get_or_insert_with(|| (now, entry.map_or(LeaderEpoch::NONE, led_in)));
            }
            !told.is_empty()
        });
        let mut partitions: Vec<_> = self.told.iter().collect();
        partitions.sort_unstable_by_key(|(tp, _)| **tp);
        partitions.into_iter().flat_map(|(tp, told)| settle(table, *tp, told, (patience, now), &mut draws)).collect()
    }
}

/// Returns the partition's leader epoch according to the metadata, or `LeaderEpoch::NONE` if no leader is recorded.
fn led_in(entry: &PartitionEntry) -> LeaderEpoch {
    entry.leader().map_or(LeaderEpoch::NONE, |leader| leader.epoch)
}

/// Returns the commands that replace the lost replicas of partition `tp`, or recover the partition. `told` holds the
/// loss reports by replica. `patience` is how long to wait for other restarted brokers to report losses too.
fn settle(
    table: &MetadataTable,
    tp: TopicPartition,
    told: &BTreeMap<ReplicaId, LossReport>,
    (patience, now): (Duration, Instant),
    draws: &mut SeededRandom,
) -> Vec<MetadataCommand> {
    let Some(entry) = table.partition(tp) else { return Vec::new() };
    let has_nothing = |replica: ReplicaId| told.get(&replica).is_some_and(|word| word.told == ReportedLoss::Nothing);
    // A joining replica without entries does not vote.
    let fresh: Vec<ReplicaLocation> = entry.joining().filter(|place| has_nothing(place.replica)).copied().collect();
    let mut possible_voter_sets = entry.possible_voter_sets();
    for voters in &mut possible_voter_sets {
        voters.retain(|voter| !fresh.contains(voter));
        // A lost replica and its lost successor count once. Otherwise one broker of three would be half of the voters.
        let is_lost = |place: &ReplicaLocation| told.contains_key(&place.replica);
        for successor in entry.joining().filter(|place| is_lost(place)) {
            if voters.contains(successor) {
                voters.retain(|voter| voter == successor || voter.directory != successor.directory || !is_lost(voter));
            }
        }
    }
    // No new replica votes while the move can be cancelled.
    let only_old_vote = !entry.may_remove();
    let has_majority_of = |is_counted: &dyn Fn(&ReplicaLocation) -> bool| {
        possible_voter_sets
            .iter()
            .take(if only_old_vote { 1 } else { usize::MAX })
            .all(|voters| voters.iter().filter(|voter| is_counted(voter)).count() > voters.len() / 2)
    };
    if has_majority_of(&|voter| !told.contains_key(&voter.replica)) {
        let is_leaving = |replica: ReplicaId| entry.leaving().iter().any(|place| place.replica == replica);
        let is_up = |voter: &ReplicaLocation| table.broker(voter.broker).is_some_and(|broker| !broker.fenced);
        let others_are_there = has_majority_of(&|voter| !told.contains_key(&voter.replica) && is_up(voter));
        let is_due = |word: &LossReport| match (word.told, word.seen) {
            (ReportedLoss::Lost, _) => true,
            (ReportedLoss::LostMemory(_), Some((since, epoch))) => {
                led_in(entry) > epoch || (others_are_there && now.saturating_duration_since(since) >= patience)
            }
            (ReportedLoss::LostMemory(_), None) | (ReportedLoss::Nothing, _) => false,
        };
        return told
            .iter()
            .filter(|(_, word)| is_due(word))
            .map(|(replica, _)| *replica)
            // A leaving replica has been replaced, or is to be removed anyway.
            .filter(|replica| !is_leaving(*replica) && can_replace(table, entry, *replica))
            .map(|replica| MetadataCommand::ReplaceReplica { tp, replica, seed: draws.next() })
            .collect();
    }
    // A recovery waits until every voter has reported: a voter without a report may be intact, or have more entries
    // than all others. There is no recovery either if a voter lost entries on disk: it may have been the only one with
    // acknowledged records. While a change is under way, this applies to every replica that may be a voter already, or
    // still.
    let mut voters: Vec<ReplicaLocation> = possible_voter_sets.into_iter().flatten().collect();
    voters.sort_unstable_by_key(|voter| voter.replica);
    voters.dedup();
    let mut best: Option<(LogEnd, ReplicaId)> = None;
    // A replaced replica stays a voter until its successor has caught up. The successor's copy has replaced its files.
    let is_overwritten = |voter: &&ReplicaLocation| {
        let is_successor = |place: &ReplicaLocation| place.directory == voter.directory && !has_nothing(place.replica);
        entry.leaving().contains(voter) && entry.replicas().iter().any(is_successor)
    };
    for voter in voters.iter().filter(|voter| !is_overwritten(voter)) {
        match told.get(&voter.replica).map(|word| word.told) {
            Some(ReportedLoss::LostMemory(end)) => best = best.max(Some((end, voter.replica))),
            Some(ReportedLoss::Nothing) => {}
            // This replica was lost earlier. A replica without entries has replaced it in the same data directory, so
            // its broker no longer reports it.
            None if fresh.iter().any(|place| place.directory == voter.directory) => {}
            Some(ReportedLoss::Lost) | None => return Vec::new(),
        }
    }
    let Some((best, survivor)) = best else { return Vec::new() };
    let lost_voters = voters.iter().filter(|voter| told.contains_key(&voter.replica)).count();
    vec![MetadataCommand::RecoverPartition(RecoverPartition {
        tp,
        survivor,
        survives_as: None,
        known_lost: told.keys().copied().collect(),
        reason: format!(
            "{lost_voters} of {} voters lost their unflushed records (flowstone.flush = relaxed); the partition goes \
             on with the most up-to-date log, up to index {} of term {}",
            voters.len(),
            best.index,
            best.term
        ),
        seed: draws.next(),
        validate_only: false,
        lost: Vec::new(),
    })]
}

#[cfg(test)]
mod tests {
    use super::super::commands::MoveProgress;
    use super::super::testing::Cluster;
    use super::*;

    fn end(term: u64, index: u64) -> LogEnd {
        LogEnd { term: Term::new(term), index: RaftIndex::new(index) }
    }

    /// Builds a test cluster with one partition, replicated on brokers 1, 2 and 3. Returns the cluster, the partition
    /// and its replica ids.
    fn world() -> (Cluster, TopicPartition, Vec<ReplicaId>) {
        let mut cluster = Cluster::of(3);
        cluster.create_on("t", &[&[1, 2, 3]]);
        let topic = cluster.topic("t");
        let (tp, entry) = topic.entries().next().expect("one");
        let replicas = entry.replicas().iter().map(|place| place.replica).collect();
        (cluster, tp, replicas)
    }

    const PATIENCE: Duration = Duration::from_secs(6);

    /// Test fixture: the controller's list of replicas reported as lost, and the test's current time.
    struct Story {
        lost: LostReplicas,
        now: Instant,
    }

    impl Story {
        fn new() -> Self {
            Self { lost: LostReplicas::default(), now: Instant::now() }
        }

        /// Reports to the controller that `replica` has lost data, as if the replica's broker had sent the report.
        fn tell(&mut self, cluster: &Cluster, tp: TopicPartition, replica: ReplicaId, told: ReportedLoss) {
            let entry = cluster.table().partition(tp).expect("there");
            let by = entry.place(replica).expect("a member").broker;
            self.lost.tell(by, tp, replica, told);
        }

        fn due(&mut self, cluster: &Cluster, seed: u64) -> Vec<MetadataCommand> {
            self.lost.due(cluster.table(), PATIENCE, self.now, seed)
        }
    }

    #[test]
    fn lost_target_of_a_single_replica_is_replaced() {
        let (mut cluster, mut story) = (Cluster::of(3), Story::new());
        cluster.create_on("t", &[&[1]]);
        cluster.move_to("t", 0, &[2]).expect("begun");
        let topic = cluster.topic("t");
        let (tp, entry) = topic.entries().next().expect("one");
        let target = entry.replicas()[0].replica;
        story.tell(&cluster, tp, target, ReportedLoss::Lost);
        let due = story.due(&cluster, 1);
        assert!(matches!(due[..], [MetadataCommand::ReplaceReplica { replica, .. }] if replica == target), "{due:?}");
    }

    #[test]
    fn lost_minority_is_replaced() {
        let (mut cluster, tp, replicas) = world();
        let mut story = Story::new();
        story.tell(&cluster, tp, replicas[1], ReportedLoss::Lost);
        let due = story.due(&cluster, 1);
        cluster.run_all(due);
        let entry = cluster.table().partition(tp).expect("there").clone();
        assert!(entry.leaving().iter().any(|place| place.replica == replicas[1]) && entry.may_remove());
        assert_eq!(story.due(&cluster, 2).len(), 0, "a repeated report of a handled loss is ignored");
        story.tell(&cluster, tp, replicas[1], ReportedLoss::Lost);
        assert_eq!(story.due(&cluster, 3).len(), 0);
    }

    #[test]
    fn successor_that_is_lost_too_is_replaced_unless_another_voter_is_lost() {
        let (mut cluster, tp, replicas) = world();
        let mut story = Story::new();
        story.tell(&cluster, tp, replicas[1], ReportedLoss::Lost);
        let due = story.due(&cluster, 1);
        cluster.run_all(due);
        let successor = cluster.table().partition(tp).expect("there").replicas()[1].replica;
        story.tell(&cluster, tp, successor, ReportedLoss::Lost);
        let due = story.due(&cluster, 2);
        assert!(
            matches!(due[..], [MetadataCommand::ReplaceReplica { replica, .. }] if replica == successor),
            "{due:?}"
        );
        story.tell(&cluster, tp, replicas[0], ReportedLoss::Lost);
        assert_eq!(story.due(&cluster, 3).len(), 0);
    }

    #[test]
    fn lost_majority_of_the_targets_is_not_replaced_once_the_old_replicas_may_be_removed() {
        let (mut cluster, mut story) = (Cluster::of(5), Story::new());
        cluster.create_on("t", &[&[1, 2, 3]]);
        cluster.move_to("t", 0, &[1, 4, 5]).expect("begun");
        let topic = cluster.topic("t");
        let (tp, entry) = topic.entries().next().expect("one");
        let wanted: Vec<ReplicaId> = entry.replicas().iter().map(|place| place.replica).collect();
        let progress = MoveProgress { tp, may_remove: true, removed: Vec::new(), wanted: wanted.clone(), seed: 1 };
        cluster.run(MetadataCommand::MoveProgress(progress)).expect("registered");
        story.tell(&cluster, tp, wanted[1], ReportedLoss::Lost);
        assert_eq!(story.due(&cluster, 1).len(), 1);
        story.tell(&cluster, tp, wanted[2], ReportedLoss::Lost);
        assert_eq!(story.due(&cluster, 2).len(), 0, "the two may have been the only ones with a record");
    }

    #[test]
    fn replica_with_lost_memory_is_replaced_once_others_work() {
        let (mut cluster, tp, replicas) = world();
        cluster.lead(tp, 2, 3);
        let mut story = Story::new();
        story.tell(&cluster, tp, replicas[1], ReportedLoss::LostMemory(end(3, 90)));
        assert_eq!(story.due(&cluster, 1).len(), 0, "the power may have failed everywhere");
        // The other brokers report no loss for a whole session timeout.
        story.now += PATIENCE;
        cluster.fence(3);
        assert_eq!(story.due(&cluster, 2).len(), 0, "one of them is not back");
        cluster.restart(3);
        assert_eq!(story.due(&cluster, 3).len(), 1);
        // Alternatively, another replica has been elected leader.
        story.now -= PATIENCE;
        assert_eq!(story.due(&cluster, 4).len(), 0);
        cluster.lead(tp, 1, 4);
        let due = story.due(&cluster, 5);
        assert!(matches!(due[..], [MetadataCommand::ReplaceReplica { replica, .. }] if replica == replicas[1]));
    }

    #[test]
    fn replica_whose_successor_has_a_copy_is_neither_awaited_nor_the_survivor() {
        let (mut cluster, tp, replicas) = world();
        let mut earlier = Story::new();
        earlier.tell(&cluster, tp, replicas[0], ReportedLoss::LostMemory(end(3, 95)));
        cluster.run(MetadataCommand::ReplaceReplica { tp, replica: replicas[0], seed: 1 }).expect("replaced");
        let successor = cluster.table().partition(tp).expect("there").replicas()[0].replica;
        for mut story in [Story::new(), earlier] {
            for (replica, index) in [(replicas[1], 90), (replicas[2], 92), (successor, 91)] {
                story.tell(&cluster, tp, replica, ReportedLoss::LostMemory(end(3, index)));
            }
            let due = story.due(&cluster, 2);
            let [MetadataCommand::RecoverPartition(recover)] = &due[..] else { panic!("{due:?}") };
            assert_eq!(recover.survivor, replicas[2]);
        }
    }

    #[test]
    fn replaced_replica_does_not_delay_recovery() {
        let (mut cluster, tp, replicas) = world();
        let mut story = Story::new();
        story.tell(&cluster, tp, replicas[0], ReportedLoss::LostMemory(end(3, 95)));
        story.due(&cluster, 1);
        story.now += PATIENCE;
        let due = story.due(&cluster, 2);
        cluster.run_all(due);
        let fresh = cluster.table().partition(tp).expect("there").joining().next().expect("a new one").replica;
        // A new controller begins: the replaced replica is no longer reported.
        for (told_before, best) in [(false, replicas[2]), (true, replicas[0])] {
            let mut story = if told_before { Story { lost: story.lost.clone(), ..story } } else { Story::new() };
            story.tell(&cluster, tp, replicas[1], ReportedLoss::LostMemory(end(3, 90)));
            story.tell(&cluster, tp, replicas[2], ReportedLoss::LostMemory(end(3, 92)));
            assert_eq!(story.due(&cluster, 3).len(), 0, "the new one may have a copy by now");
            story.tell(&cluster, tp, fresh, ReportedLoss::of(true, end(0, 0)));
            let due = story.due(&cluster, 4);
            assert!(
                matches!(&due[..], [MetadataCommand::RecoverPartition(recover)] if recover.survivor == best),
                "{due:?}"
            );
            // The broker's next heartbeat does not repeat the report.
            let by = cluster.table().partition(tp).and_then(|entry| entry.place(fresh)).expect("there").broker;
            story.lost.heard(by);
            assert_eq!(story.due(&cluster, 5).len(), 0);
            if told_before {
                story.tell(&cluster, tp, fresh, ReportedLoss::Nothing);
                let due = story.due(&cluster, 6);
                cluster.run_all(due);
                break;
            }
        }
        assert!(cluster.table().partition(tp).expect("there").recovered().is_some());
    }

    #[test]
    fn lost_majority_recovers_from_best_log_after_all_reports() {
        let (mut cluster, tp, replicas) = world();
        let mut story = Story::new();
        story.tell(&cluster, tp, replicas[0], ReportedLoss::LostMemory(end(3, 90)));
        story.tell(&cluster, tp, replicas[1], ReportedLoss::LostMemory(end(4, 70)));
        assert_eq!(story.due(&cluster, 1).len(), 0, "the third replica may be intact or have a longer log");
        story.tell(&cluster, tp, replicas[2], ReportedLoss::LostMemory(end(4, 60)));
        let due = story.due(&cluster, 1);
        cluster.run_all(due);
        let entry = cluster.table().partition(tp).expect("there").clone();
        assert_eq!(entry.recovered().map(|recovered| recovered.from), Some(replicas[1]), "the newest term wins");
        let recovery = cluster.table().recoveries().next().expect("the recovery is recorded");
        assert!(recovery.reason.contains("3 of 3 voters"), "{}", recovery.reason);
        assert_eq!(recovery.given_up.len(), 3);
        assert_eq!(story.due(&cluster, 2).len(), 0);
    }

    #[test]
    fn leaving_replica_must_report_during_move() {
        let mut cluster = Cluster::of(4);
        cluster.create_on("t", &[&[1, 2, 3]]);
        cluster.move_to("t", 0, &[4, 2, 3]).expect("begun");
        let (tp, entry) = cluster.topic("t").entries().map(|(tp, entry)| (tp, entry.clone())).next().expect("one");
        let replica = |broker: i32| entry.places().find(|place| place.broker.get() == broker).expect("there").replica;
        let mut story = Story::new();
        for broker in [1, 2, 3] {
            story.tell(&cluster, tp, replica(broker), ReportedLoss::LostMemory(end(3, 80 - broker as u64)));
        }
        assert_eq!(story.due(&cluster, 1).len(), 0, "the new replica may be an intact voter by now");
        story.tell(&cluster, tp, replica(4), ReportedLoss::LostMemory(end(2, 99)));
        let due = story.due(&cluster, 1);
        cluster.run_all(due);
        let recovered = cluster.table().partition(tp).expect("there").recovered();
        assert_eq!(recovered.map(|recovered| recovered.from), Some(replica(1)), "the leaving replica has the best log");
    }

    #[test]
    fn loss_on_disk_is_never_recovered_automatically() {
        let (cluster, tp, replicas) = world();
        let mut story = Story::new();
        for (replica, told) in
            replicas.iter().zip([ReportedLoss::Lost, ReportedLoss::Lost, ReportedLoss::LostMemory(end(9, 9))])
        {
            story.tell(&cluster, tp, *replica, told);
        }
        assert_eq!(story.due(&cluster, 1).len(), 0, "an operator decides");
        assert_eq!(story.lost.known_lost(tp).len(), 3);
    }
}
