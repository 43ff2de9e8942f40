//! Tests of what the metadata stores for the autopilot, and of placement that knows disks and loads.

use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicId};

use super::change::{PartitionEntry, Rule};
use super::commands::{AddPartitions, AlterClusterConfig, AutopilotCommand, MetadataCommand, MetadataReply};
use super::table::MetadataTable;
use super::testing::Cluster;
use super::upkeep;
use super::usage::{DiskUsage, Measured, Usage};
use crate::access::Authority;
use crate::config::autopilot::MODE;
use crate::coordinator::StateMachine;
use crate::internal_topics::InternalTopic;

fn brokers(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId::new).collect()
}

fn run(cluster: &mut Cluster, command: AutopilotCommand) -> Result<MetadataReply, Error> {
    cluster.run(MetadataCommand::Autopilot(command))
}

fn set_mode(cluster: &mut Cluster, mode: &str) -> Result<MetadataReply, Error> {
    let set = vec![(MODE.to_owned(), mode.to_owned())];
    let alter = AlterClusterConfig { set, unset: Vec::new(), authority: Authority::Local, validate_only: false };
    cluster.run(MetadataCommand::AlterClusterConfig(alter))
}

fn maintain(id: i32, seconds: Option<u64>, validate_only: bool) -> AutopilotCommand {
    AutopilotCommand::Maintain { broker: BrokerId::new(id), duration: seconds.map(Duration::from_secs), validate_only }
}

fn drain(id: i32) -> MetadataCommand {
    MetadataCommand::DrainBroker { broker: BrokerId::new(id), undo: false, seed: 1, validate_only: false }
}

fn switched_on(count: usize) -> Cluster {
    let mut cluster = Cluster::of(count);
    set_mode(&mut cluster, "on").expect("valid");
    cluster
}

/// Returns the table as a new controller would read it from a checkpoint.
fn reread(cluster: &Cluster) -> MetadataTable {
    MetadataTable::from_checkpoint(&cluster.table().checkpoint()).expect("valid")
}

fn first(cluster: &Cluster, name: &str) -> PartitionEntry {
    reread(cluster).topic_named(name).and_then(|topic| topic.partitions.get(0).cloned()).expect("there")
}

#[track_caller]
fn assert_refused(result: Result<MetadataReply, Error>, code: ErrorCode, part: &str) {
    let error = result.expect_err(part);
    assert!(error.code == code && error.message.contains(part), "{error:?}");
}

#[test]
fn persons_pin_and_drains_keep_the_pin_and_a_cancelled_move_takes_its_own_back() {
    let mut cluster = switched_on(3);
    let topic = cluster.creation("t", 2, 1);
    cluster.run_all(vec![MetadataCommand::CreateAssignedTopic { topic, assigned: vec![brokers(&[1]); 2] }]);
    let pins = |cluster: &Cluster| {
        Vec::from_iter(reread(cluster).topic_named("t").expect("there").partitions.iter().map(|it| it.is_pinned()))
    };
    let unpin = |partition, validate_only| AutopilotCommand::Unpin { topic: "t".to_owned(), partition, validate_only };
    run(&mut cluster, unpin(None, true)).expect("a dry run");
    assert_refused(run(&mut cluster, unpin(Some(2), false)), ErrorCode::UnknownPartition, "no partition 2");
    run(&mut cluster, unpin(Some(1), false)).expect("unpinned");
    assert_eq!(pins(&cluster), [true, false]);

    for partition in [0, 1] {
        cluster.move_to("t", partition, &[2]).expect("begun");
    }
    assert_eq!(pins(&cluster), [true, true]);
    cluster.run_all([0, 1].map(|partition| MetadataCommand::CancelMove { topic: "t".to_owned(), partition }).into());
    cluster.finish_moves();
    assert_eq!(pins(&cluster), [true, false]);

    cluster.register(4);
    cluster.run_all(vec![drain(1)]);
    cluster.run_all(upkeep::due(cluster.table(), &Usage::default(), 9, 1));
    cluster.finish_moves();
    assert_eq!((cluster.table().load(BrokerId::new(1)).replicas, pins(&cluster)), (0, vec![true, false]));

    run(&mut cluster, unpin(None, false)).expect("unpinned");
    let here = first(&cluster, "t").replicas()[0].broker.get();
    cluster.move_to("t", 0, &[here]).expect("it stays");
    assert_eq!(pins(&cluster), [true, false]);
}

#[test]
fn autopilot_marks_its_moves_and_outdated_ones_are_refused() {
    let mut cluster = switched_on(4);
    cluster.create_on("t", &[&[1]]);
    let tp = cluster.topic("t").entries().next().expect("there").0;
    let shift =
        |from, to, rule| AutopilotCommand::Move { tp, from: brokers(&[from]), to: brokers(&[to]), rule, seed: 1 };
    let cancel = |to| AutopilotCommand::Cancel { tp, to: brokers(&[to]) };
    let refused =
        |cluster: &mut Cluster, command, part| assert_refused(run(cluster, command), ErrorCode::InvalidRequest, part);
    refused(&mut cluster, shift(1, 2, Rule::Disks), "pinned");
    refused(&mut cluster, shift(3, 2, Rule::Heal), "other replicas");
    run(&mut cluster, maintain(4, Some(60), false)).expect("begun");
    refused(&mut cluster, shift(1, 4, Rule::Heal), "maintenance");
    run(&mut cluster, AutopilotCommand::Pause { is_paused: true }).expect("paused");
    assert!(reread(&cluster).autopilot().is_paused);
    refused(&mut cluster, shift(1, 2, Rule::Heal), "not on");
    run(&mut cluster, AutopilotCommand::Pause { is_paused: false }).expect("resumed");

    run(&mut cluster, shift(1, 2, Rule::Heal)).expect("begun");
    assert_eq!(first(&cluster, "t").autopilot_rule(), Some(Rule::Heal));
    assert!(cluster.move_to("t", 0, &[3]).is_err_and(|error| error.message.contains("flowstone autopilot pause")));
    run(&mut cluster, cancel(2)).expect("its own");
    cluster.finish_moves();
    assert_eq!((first(&cluster, "t").autopilot_rule(), first(&cluster, "t").is_pinned()), (None, true));
    cluster.move_to("t", 0, &[2]).expect("begun");
    refused(&mut cluster, cancel(2), "not moving");
}

#[test]
fn maintenance_ends_by_time_by_undo_and_with_the_broker() {
    let mut cluster = switched_on(5);
    assert_refused(run(&mut cluster, maintain(9, Some(60), false)), ErrorCode::InvalidRequest, "no broker 9");
    for seconds in [0, 31 * 86_400] {
        assert_refused(run(&mut cluster, maintain(1, Some(seconds), false)), ErrorCode::InvalidRequest, "1s to 30d");
    }
    for (id, seconds) in [(1, 10), (2, 60), (3, 60), (4, 60), (5, 60)] {
        run(&mut cluster, maintain(id, Some(seconds), id == 4)).expect("begun");
    }
    cluster.restart(2);
    let maintained = |cluster: &Cluster| Vec::from_iter(reread(cluster).autopilot().maintained.keys().copied());
    assert_eq!(maintained(&cluster), brokers(&[1, 2, 3, 5]));

    let end = cluster.table().autopilot().maintained[&BrokerId::new(1)];
    assert!(upkeep::maintenance_due(cluster.table(), end.before(Duration::from_millis(1))).is_none());
    cluster.run_all(Vec::from_iter(upkeep::maintenance_due(cluster.table(), end)));
    run(&mut cluster, maintain(3, None, false)).expect("undone");
    cluster.run_all(vec![
        drain(5),
        MetadataCommand::DecommissionBroker { broker: BrokerId::new(5), validate_only: false },
    ]);
    assert_eq!(maintained(&cluster), brokers(&[2]));
}

/// Returns disks of 100 bytes, of which broker 1 and up use `used`.
fn disks(used: &[u64]) -> Usage {
    let disk = |used: &u64| DiskUsage { free_bytes: 100 - used, total_bytes: 100, is_full: *used == 99 };
    Usage { disks: (1..).map(BrokerId::new).zip(used.iter().map(disk)).collect(), ..Usage::default() }
}

/// Returns each broker's number of replicas and of preferred leaders of a topic.
fn counts(cluster: &Cluster, name: &str) -> Vec<(usize, usize)> {
    let topic = cluster.topic(name);
    let count = |id: BrokerId, places: usize| {
        topic.partitions.iter().filter(|entry| entry.replicas().iter().take(places).any(|it| it.broker == id)).count()
    };
    cluster.table().brokers().map(|broker| (count(broker.id, usize::MAX), count(broker.id, 1))).collect()
}

#[test]
fn new_partitions_avoid_full_disks_and_unfit_brokers_unless_there_is_no_other() {
    let placed = |racks: &[&str], usage: Usage, replicas: i32| {
        let mut cluster = Cluster::of_racks(racks);
        let create = MetadataCommand::CreateTopic(cluster.creation("t", 6, replicas));
        let add = AddPartitions { name: "t".to_owned(), total: 12, assigned: None, seed: 1, validate_only: false };
        cluster.run_all([create, MetadataCommand::AddPartitions(add)].map(|it| it.knowing(|| usage.clone())).into());
        counts(&cluster, "t")
    };
    let without_fourth = [(12, 4), (12, 4), (12, 4), (0, 0)];
    assert_eq!(placed(&[""; 4], disks(&[0, 0, 0, 99]), 3), without_fourth);
    assert_eq!(placed(&[""; 4], disks(&[0, 79, 0, 81]), 3), without_fourth);
    assert_eq!(placed(&[""; 4], Usage { degraded: [BrokerId::new(4)].into(), ..Usage::default() }, 3), without_fourth);
    assert_eq!(placed(&[""; 4], disks(&[0, 0, 0, 99]), 4), [(12, 4), (12, 4), (12, 4), (12, 0)]);
    assert_eq!(placed(&[""; 3], disks(&[0, 90, 90]), 3), [(12, 4); 3], "all must hold it, so all lead");
    assert_eq!(placed(&[""; 3], disks(&[90, 90]), 1), [(4, 4); 3], "a disk without a report is not preferred");
    assert_eq!(placed(&["a", "a", "a", "b"], disks(&[0, 0, 0, 81]), 2)[3].0, 12, "racks come before the limit");
    assert_eq!(placed(&["a", "a", "a", "b"], disks(&[0, 0, 0, 99]), 2)[3].0, 0);

    let mut cluster = switched_on(4);
    run(&mut cluster, maintain(4, Some(60), false)).expect("begun");
    cluster.create("t", 12, 3);
    assert_eq!(counts(&cluster, "t"), without_fourth);
    // The fourth broker has the fewest replicas, so it would be the choice.
    run(&mut cluster, maintain(4, None, false)).expect("undone");
    let measured = Arc::new(Measured { busy: [BrokerId::new(4)].into(), ..Measured::default() });
    let create = MetadataCommand::CreateTopic(cluster.creation("small", 1, 3));
    cluster.run_all(vec![create.knowing(|| Usage { measured, ..Usage::default() })]);
    assert_eq!(counts(&cluster, "small")[3], (0, 0));
}

#[test]
fn drain_counts_sizes_and_moves_under_way_and_raises_avoid_full_disks() {
    let mut cluster = Cluster::of(1);
    let topic_id = TopicId::new(70);
    cluster.run_all(vec![MetadataCommand::EnsureInternalTopic { topic: InternalTopic::Groups, topic_id, seed: 5 }]);
    (2..=4).for_each(|id| cluster.register(id));
    cluster.run_all(upkeep::due(cluster.table(), &disks(&[0, 99, 0, 0]), 9, 1));
    assert_eq!(counts(&cluster, "__consumer_offsets"), [(4, 4), (0, 0), (4, 0), (4, 0)]);

    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[4][..]; 6]);
    let bytes = cluster.topic("t").entries().map(|(tp, _)| (tp, 10)).collect();
    let usage = Usage { measured: Arc::new(Measured { bytes, ..Measured::default() }), ..disks(&[65, 75, 0, 60]) };
    cluster.run_all(vec![drain(4)]);
    for moves_max in [3, 6] {
        cluster.run_all(upkeep::due(cluster.table(), &usage, moves_max, 1));
    }
    assert_eq!(counts(&cluster, "t"), [(1, 1), (0, 0), (5, 5), (0, 0)]);
}
