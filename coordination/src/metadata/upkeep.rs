//! Maintenance that the controller does on its own, a few partitions at a time:
//!
//! - It replaces replicas whose data directory is gone.
//! - It moves replicas off draining brokers, and off those that have left while a topic was deleted.
//! - It adds replicas to internal topics that were created when there were too few brokers.
//! - It ends the maintenance of brokers whose time is up.
//!
//! This module keeps no state: each call of [`due`] examines the cluster metadata, so a new controller continues where
//! the last one stopped.

use std::collections::BTreeMap;

use flowstone_protocol::{BrokerId, Timestamp, TopicPartition};

use super::balance;
use super::change::PartitionEntry;
use super::commands::{
    AutopilotCommand, MetadataCommand, MovePartition, REPLICATION_FACTOR_DEFAULT, can_replace, waits_for_archive,
};
use super::placement::SeededRandom;
use super::ranking::{BrokerCondition, Counts, Evenness, Prospect, Ranking};
use super::table::{BrokerEntry, MetadataTable, ReplicaLocation};
use super::usage::Usage;
use crate::internal_topics::{AUDIT_TOPIC, InternalTopic, USAGE_TOPIC};

/// Maximum number of replicas that one call of [`due`] replaces. Each replacement is a record in the log, and starts
/// copying a partition.
const REPLACEMENTS_MAX: usize = 100;

/// Returns the controller's maintenance commands that are due now. At most `moves_max` partitions are moved at a time.
/// Run the returned commands before calling this again, and pass a different random `seed` each time.
pub fn due(table: &MetadataTable, usage: &Usage, moves_max: usize, seed: u64) -> Vec<MetadataCommand> {
    let mut draws = SeededRandom::from_seed(seed);
    let mut due: Vec<MetadataCommand> = replacements(table)
        .take(REPLACEMENTS_MAX)
        .map(|(tp, place)| MetadataCommand::ReplaceReplica { tp, replica: place.replica, seed: draws.next() })
        .collect();
    // Stalled changes do not count towards the limit, because they may wait for long: the new replica's broker is down,
    // there is no live replica to copy from, or the archive has lost some of the records.
    let is_up = |place: &ReplicaLocation| {
        table.broker(place.broker).is_some_and(|broker| !broker.fenced) && usage.unfit.outage(place.broker).is_none()
    };
    let is_copied = |entry: &PartitionEntry| {
        let joins = |place: &ReplicaLocation| entry.joining().any(|joining| joining.replica == place.replica);
        entry.joining().all(is_up) && entry.places().any(|place| !joins(place) && is_up(place))
    };
    let copied =
        table.changing().filter(|(tp, entry)| is_copied(entry) && !waits_for_archive(table, *tp, entry)).count();
    let mut moves_left = moves_max.saturating_sub(copied + due.len());
    let draining = table.brokers().filter(|broker| broker.draining && table.load(broker.id).replicas > 0);
    for broker in draining.map(|broker| broker.id).chain(table.departed_brokers()) {
        if moves_left == 0 {
            break;
        }
        let mut moves = balance::emptied(table, usage, broker, moves_left, &mut draws).moves;
        if table.broker(broker).is_none() {
            // A partition without a majority cannot move. It needs a recovery.
            moves.retain(|planned| table.partition(planned.tp).is_some_and(|entry| can_leave(table, entry, broker)));
        }
        moves_left -= moves.len();
        due.extend(moves.into_iter().map(|planned| {
            MetadataCommand::ShiftPartition(MovePartition {
                topic: planned.topic,
                partition: planned.tp.partition.get(),
                brokers: planned.to,
                seed: draws.next(),
                validate_only: false,
            })
        }));
    }
    due.extend(raises(table, usage, moves_left, &mut draws));
    due
}

fn can_leave(table: &MetadataTable, entry: &PartitionEntry, broker: BrokerId) -> bool {
    let mut own = entry.replicas().iter().filter(|place| place.broker == broker);
    own.all(|place| can_replace(table, entry, place.replica))
}

/// Returns the command that ends the maintenance of brokers, if the time of one is up.
pub fn maintenance_due(table: &MetadataTable, now: Timestamp) -> Option<MetadataCommand> {
    let is_due = table.autopilot().maintained.values().any(|until| *until <= now);
    is_due.then_some(MetadataCommand::Autopilot(AutopilotCommand::EndMaintenance { at: now }))
}

/// Returns commands that raise the replication factor of internal topics to the default, or to the number of available
/// brokers if that is lower. Changes at most `moves_left` partitions.
fn raises(table: &MetadataTable, usage: &Usage, moves_left: usize, draws: &mut SeededRandom) -> Vec<MetadataCommand> {
    let unfit = usage.unfit_brokers(table);
    let condition = |broker: &BrokerEntry| BrokerCondition::of(broker, &unfit);
    let able: Vec<_> = table.brokers().filter(|broker| Ranking::Raise.admits(condition(broker))).collect();
    let wanted = able.len().min(REPLICATION_FACTOR_DEFAULT as usize);
    let names = InternalTopic::ALL.into_iter().map(InternalTopic::name).chain([AUDIT_TOPIC, USAGE_TOPIC]);
    let topics = names.filter_map(|name| table.topic_named(name)).filter(|topic| topic.internal);
    let short =
        topics.flat_map(|topic| topic.entries().map(move |(tp, entry)| (topic, tp, entry))).filter(|(_, _, entry)| {
            let staying = entry.replicas().iter().filter(|place| able.iter().any(|broker| broker.id == place.broker));
            // Partitions with a replica on a broker that takes no replicas wait.
            !entry.is_changing() && entry.replicas().len() < wanted && staying.count() == entry.replicas().len()
        });
    let disk_max = table.autopilot_settings().disk_max();
    let mut given: BTreeMap<BrokerId, u32> = BTreeMap::new();
    let mut due = Vec::new();
    for (topic, tp, entry) in short.take(moves_left) {
        let mut brokers: Vec<BrokerId> = entry.replicas().iter().map(|place| place.broker).collect();
        while brokers.len() < wanted {
            let racks: Vec<&str> =
                able.iter().filter(|it| brokers.contains(&it.id)).map(|it| it.rack.as_str()).collect();
            let prospects = able.iter().filter(|broker| !brokers.contains(&broker.id)).map(|broker| {
                let of_all_topics = table.load(broker.id).replicas + given.get(&broker.id).copied().unwrap_or_default();
                let replicas = Counts { of_all_topics, ..Counts::default() };
                let prospect = Prospect {
                    broker: broker.id,
                    condition: condition(broker),
                    lacks_space: usage.free_bytes(broker.id) == 0,
                    passes_limit: usage.bytes_below(broker.id, disk_max) == 0,
                    filling: 0.0,
                    in_rack: racks.iter().filter(|rack| **rack == broker.rack).count(),
                    evenness: Evenness { replicas, ..Evenness::default() },
                };
                (broker.id, prospect)
            });
            let Some(next) = Ranking::Raise.best(prospects) else { break };
            *given.entry(next).or_default() += 1;
            brokers.push(next);
        }
        due.push(MetadataCommand::ShiftPartition(MovePartition {
            topic: topic.name.clone(),
            partition: tp.partition.get(),
            brokers,
            seed: draws.next(),
            validate_only: false,
        }));
    }
    due
}

/// Returns the replicas that must be replaced because their broker no longer has the data directory that held them.
/// Skips replicas whose Raft group cannot carry out a replacement.
fn replacements(table: &MetadataTable) -> impl Iterator<Item = (TopicPartition, ReplicaLocation)> {
    // Such data directories are rare, so all partitions are searched only if there is one.
    let any = table.has_orphaned_replicas();
    let all = any.then(|| table.entries()).into_iter().flatten();
    all.flat_map(|(_, tp, entry)| entry.replicas().iter().map(move |place| (tp, entry, place)))
        .filter(|(_, _, place)| table.broker(place.broker).is_some_and(|broker| broker.directory != place.directory))
        .filter(|(_, entry, place)| can_replace(table, entry, place.replica))
        .map(|(tp, _, place)| (tp, *place))
}

#[cfg(test)]
mod tests {
    use super::super::commands::ReplaceBroker;
    use super::super::table::METADATA_PARTITION;
    use super::super::testing::{Cluster, rules};
    use super::*;
    use crate::config::topic::TopicConfig;
    use flowstone_protocol::TopicId;

    /// Runs the controller's maintenance until nothing is due, completing each reassignment at once. Returns the number
    /// of rounds.
    fn settle(cluster: &mut Cluster, moves_max: usize) -> usize {
        for round in 0..200 {
            let seed = cluster.draw();
            let due = due(cluster.table(), &Usage::default(), moves_max, seed);
            if due.is_empty() {
                return round;
            }
            cluster.run_all(due);
            assert!(cluster.table().changing().count() <= moves_max.max(REPLACEMENTS_MAX));
            cluster.finish_moves();
        }
        panic!("balancing does not terminate");
    }

    #[test]
    fn coordinator_topic_gets_replicas_as_brokers_join() {
        let mut cluster = Cluster::of(1);
        let ensure = |id| MetadataCommand::EnsureInternalTopic {
            topic: InternalTopic::Groups,
            topic_id: TopicId::new(id),
            seed: 5,
        };
        cluster.run(ensure(70)).expect("made");
        let before = cluster.topic("__consumer_offsets");
        assert!(before.internal);
        assert_eq!((before.id, before.partitions.len(), before.replication_factor), (TopicId::new(70), 4, 1));
        assert_eq!(cluster.table().partition_count(), 0, "it does not count for the limits");
        // A second request returns the same topic.
        cluster.run(ensure(71)).expect("there");
        assert_eq!(cluster.topic("__consumer_offsets"), before);
        assert_eq!(settle(&mut cluster, 2), 0, "there is no other broker");
        cluster.register(2);
        cluster.register(3);
        cluster.register(4);
        cluster.fence(4);
        assert!(settle(&mut cluster, 2) >= 2);
        for (_, entry) in cluster.topic("__consumer_offsets").entries() {
            let mut brokers: Vec<i32> = entry.replicas().iter().map(|place| place.broker.get()).collect();
            assert_eq!(brokers[0], 1, "the preferred leader is unchanged");
            brokers.sort_unstable();
            assert_eq!(brokers, [1, 2, 3]);
        }
        assert_eq!(settle(&mut cluster, 2), 0, "nothing is left to do");
    }

    #[test]
    fn audit_topic_has_one_partition_and_gets_replicas_as_brokers_join() {
        let mut cluster = Cluster::of(1);
        cluster.run(MetadataCommand::EnsureAuditTopic { topic_id: TopicId::new(70), seed: 5 }).expect("created");
        cluster.register(2);
        cluster.register(3);
        settle(&mut cluster, 2);
        let topic = cluster.topic(AUDIT_TOPIC);
        assert_eq!(Vec::from_iter(topic.entries().map(|(_, entry)| entry.replicas().len())), [3]);
        let config = TopicConfig::resolve(&cluster.table().inherited(&topic), &topic.overrides).expect("valid");
        assert!(topic.internal && config.deletes);
        assert_eq!(config.retention, Some(std::time::Duration::from_secs(30 * 86_400)));
    }

    #[test]
    fn drained_broker_is_emptied_and_can_be_decommissioned() {
        let mut cluster = Cluster::of(4);
        cluster.create("a", 20, 3);
        cluster.create("b", 5, 1);
        let drain =
            |undo| MetadataCommand::DrainBroker { broker: BrokerId::new(1), undo, seed: 3, validate_only: false };
        cluster.run(drain(false)).expect("there are others");
        let rounds = settle(&mut cluster, 3);
        assert!(rounds >= 5, "{rounds} rounds");
        let load = cluster.table().load(BrokerId::new(1));
        assert_eq!((load.replicas, load.leaving), (0, 0));
        let metadata = cluster.table().partition(METADATA_PARTITION).expect("founded");
        assert!(
            metadata.replicas().iter().all(|place| place.broker != BrokerId::new(1)),
            "another broker replaces it as a voter"
        );
        assert_eq!(metadata.replicas().len(), 3);
        let decommission = MetadataCommand::DecommissionBroker { broker: BrokerId::new(1), validate_only: false };
        cluster.run(decommission).expect("it is empty");
        assert!(cluster.table().broker(BrokerId::new(1)).is_none());
        cluster.try_register(1, 1).expect_err("its data directory cannot register again");
        cluster.try_register(1, 55).expect("an empty data directory can register");
    }

    #[test]
    fn seed_that_registers_late_stays_a_voter() {
        let mut cluster = Cluster::founded(3, rules());
        for id in [1, 2, 4] {
            cluster.register(id);
        }
        assert_eq!(settle(&mut cluster, 3), 0, "nothing is due");
    }

    #[test]
    fn undone_drain_stops_moves() {
        let mut cluster = Cluster::of(4);
        cluster.create("a", 20, 3);
        let broker = BrokerId::new(2);
        cluster
            .run(MetadataCommand::DrainBroker { broker, undo: false, seed: 3, validate_only: false })
            .expect("drains");
        let seed = cluster.draw();
        let moves = due(cluster.table(), &Usage::default(), 2, seed);
        assert_eq!(moves.len(), 2);
        cluster.run_all(moves);
        let seed = cluster.draw();
        assert_eq!(due(cluster.table(), &Usage::default(), 2, seed).len(), 0, "two are under way");
        cluster
            .run(MetadataCommand::DrainBroker { broker, undo: true, seed: 0, validate_only: false })
            .expect("undone");
        cluster.finish_moves();
        assert_eq!(settle(&mut cluster, 2), 0);
        assert!(cluster.table().load(broker).replicas > 5, "it keeps what it still has");
    }

    #[test]
    fn moves_to_dead_broker_do_not_block_others() {
        let mut cluster = Cluster::of(4);
        cluster.create_on("a", &[&[1], &[1], &[1], &[1], &[1], &[1]]);
        for partition in [0, 1] {
            cluster.move_to("a", partition, &[4]).expect("begun");
        }
        let broker = BrokerId::new(1);
        cluster
            .run(MetadataCommand::DrainBroker { broker, undo: false, seed: 3, validate_only: false })
            .expect("drains");
        assert_eq!(due(cluster.table(), &Usage::default(), 2, 1).len(), 0, "two are under way");
        cluster.fence(4);
        assert_eq!(due(cluster.table(), &Usage::default(), 2, 1).len(), 2);
    }

    #[test]
    fn broker_with_empty_disk_gets_new_replicas() {
        let mut cluster = Cluster::of(3);
        cluster.create("a", 10, 3);
        cluster.create("single", 6, 1);
        let error = cluster.try_register(2, 22).expect_err("the other is alive");
        assert!(error.is_retriable() && error.message.contains("session"), "{}", error.message);
        cluster.fence(2);
        cluster.try_register(2, 22).expect("its session has ended");
        settle(&mut cluster, 5);
        let broker = cluster.table().broker(BrokerId::new(2)).expect("registered").clone();
        let mut alone = 0;
        for (topic, tp, entry) in cluster.table().entries() {
            let Some(place) = entry.replicas().iter().find(|place| place.broker == broker.id) else { continue };
            if topic.name == "single" {
                alone += 1;
                assert_ne!(place.directory, broker.directory, "{tp}: no voter is left to add a new replica");
            } else {
                assert_eq!(place.directory, broker.directory, "{tp}");
                assert!(!entry.is_initial_voter(place.replica), "{tp}: it begins as a learner");
            }
        }
        assert_eq!(alone, 2);
        let metadata = cluster.table().partition(METADATA_PARTITION).expect("founded");
        assert!(metadata.place(broker.metadata_replica).is_some(), "it votes on the metadata again, under its new id");
    }

    #[test]
    fn dead_broker_is_replaced_by_another() {
        let mut cluster = Cluster::of(3);
        cluster.create("a", 1_200, 3);
        cluster.register(4);
        cluster.fence(3);
        let replace = |seed| {
            let (old, new) = (BrokerId::new(3), BrokerId::new(4));
            MetadataCommand::ReplaceBroker(ReplaceBroker { old, new, seed, validate_only: false })
        };
        let mut given = 0;
        loop {
            let seed = cluster.draw();
            let (moves, more) = cluster.moves(replace(seed));
            given += moves.len();
            if !more {
                break;
            }
        }
        assert_eq!(given, 1_201, "the metadata's replica as well");
        assert_eq!(cluster.table().load(BrokerId::new(3)).replicas, 0);
        assert_eq!(cluster.table().load(BrokerId::new(4)).replicas, 1_201);
        let entry = cluster.topic("a").partitions.get(7).expect("there").clone();
        assert!(entry.may_remove() && entry.leaving().len() == 1, "a dead one is removed first");
        cluster.finish_moves();
        let decommission = MetadataCommand::DecommissionBroker { broker: BrokerId::new(3), validate_only: false };
        cluster.run(decommission).expect("the broker has no replicas");
    }
}
