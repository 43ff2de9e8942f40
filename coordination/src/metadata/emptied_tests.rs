//! Tests of the recovery of a partition as an empty log.

use flowstone_protocol::{Error, Offset, PartitionId, TopicPartition};
use flowstone_replication::{RECOVERED_TERMS, Start};

use super::change::PartitionEntry;
use super::commands::{MetadataCommand, MetadataReply, RecoverEmpty, RecoverPartition};
use super::emptied::Reached;
use super::table::{METADATA_PARTITION, MetadataTable};
use super::testing::Cluster;
use super::wanted_replica::WantedReplica;
use crate::coordinator::StateMachine;

/// Returns five brokers, and a partition that broker 4 leads in epoch 6, with a second replica on broker 5.
fn cluster() -> (Cluster, TopicPartition) {
    let mut cluster = Cluster::of(5);
    cluster.create_on("orders", &[&[4, 5]]);
    let tp = TopicPartition::new(cluster.topic("orders").id, PartitionId::new(0));
    cluster.lead(tp, 4, 6);
    (cluster, tp)
}

fn entry(cluster: &Cluster, tp: TopicPartition) -> PartitionEntry {
    cluster.table().partition(tp).expect("the partition").clone()
}

fn lose_disks(cluster: &mut Cluster, tp: TopicPartition) {
    for place in entry(cluster, tp).places() {
        cluster.fence(place.broker.get());
        let directory = cluster.draw().into();
        cluster.try_register(place.broker.get(), directory).expect("registered");
    }
}

fn empty(cluster: &mut Cluster, tp: TopicPartition, committed: &[i64]) -> Result<MetadataReply, Error> {
    let mut known = Reached::default();
    committed.iter().for_each(|offset| known.raise(Offset::new(*offset), String::new));
    let command = RecoverEmpty { tp, known, known_lost: Vec::new(), seed: cluster.draw(), validate_only: false };
    cluster.run(MetadataCommand::RecoverEmpty(command))
}

/// Returns the first offset of the new log, and the term that it exceeds.
fn first_log(cluster: &Cluster, tp: TopicPartition) -> (i64, u64) {
    let entry = entry(cluster, tp);
    let start = |position: usize| WantedReplica::of(tp, &entry, entry.replicas()[position].replica).start;
    assert_eq!(start(1), Start::Learner);
    let Start::Restored { cut, after_term, .. } = start(0) else { panic!("{:?}", start(0)) };
    (cut.log_start.get(), after_term.get())
}

#[test]
fn live_majority_and_metadata_are_refused() {
    let (mut cluster, tp) = cluster();
    assert!(empty(&mut cluster, tp, &[]).expect_err("alive").message.contains("seems to be alive"));
    assert!(empty(&mut cluster, METADATA_PARTITION, &[]).expect_err("metadata").message.contains("--from BROKER"));
}

#[test]
fn offsets_and_epochs_do_not_go_back_in_two_recoveries() {
    let (mut cluster, tp) = cluster();
    lose_disks(&mut cluster, tp);
    empty(&mut cluster, tp, &[-2, 40, i64::MAX, 7]).expect("recovered");
    assert_eq!(first_log(&cluster, tp), (40, 6));
    let lost: Vec<String> = cluster.table().lost(tp).iter().map(|range| range.to_string()).collect();
    assert_eq!(lost, ["offsets 0 to 39", "an unknown number of records at offset 40"]);

    lose_disks(&mut cluster, tp);
    empty(&mut cluster, tp, &[]).expect("recovered");
    assert_eq!(first_log(&cluster, tp), (40, 6 + RECOVERED_TERMS));
}

#[test]
fn given_up_replicas_are_remembered_through_recoveries_moves_and_checkpoints() {
    let (mut cluster, tp) = cluster();
    let original = entry(&cluster, tp);
    for _ in 0..2 {
        lose_disks(&mut cluster, tp);
        empty(&mut cluster, tp, &[]).expect("recovered");
    }
    let replicas = entry(&cluster, tp).replicas().to_vec();
    cluster.run_all(vec![MetadataCommand::RecoverPartition(RecoverPartition {
        tp,
        survivor: replicas[0].replica,
        survives_as: None,
        known_lost: vec![replicas[1].replica],
        lost: Vec::new(),
        reason: "a test".to_owned(),
        seed: 77,
        validate_only: false,
    })]);
    cluster.move_to("orders", 0, &[1, 2]).expect("moving");
    cluster.finish_moves();

    let copy = MetadataTable::from_checkpoint(&cluster.table().checkpoint()).expect("valid");
    let copied = copy.partition(tp).expect("the partition");
    assert_eq!(*copied, entry(&cluster, tp));
    assert!(original.places().all(|place| copied.given_up().any(|replica| replica == place.replica)));
    let is_given_up = |position: usize| copied.given_up().any(|replica| replica == replicas[position].replica);
    assert_eq!([0, 1].map(is_given_up), [false, true], "only the survivor's files go on");
}
