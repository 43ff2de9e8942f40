//! Tests of what the metadata stores about moves: who has ordered them, and the autopilot's history.

use flowstone_protocol::{BrokerId, Timestamp};

use super::change::Rule;
use super::commands::{MetadataCommand, MovePartition, ReplaceBroker};
use super::order::OrderKind;
use super::past_actions::{HISTORY_MAX, Outcome, StoredAction};
use super::table::MetadataTable;
use super::testing::Cluster;
use super::upkeep;
use super::usage::Usage;
use crate::coordinator::StateMachine;

/// Returns a cluster of five brokers, with one partition of `t` on brokers 1, 2 and 3.
fn cluster() -> Cluster {
    let mut cluster = Cluster::of(5);
    cluster.create_on("t", &[&[1, 2, 3]]);
    cluster
}

fn brokers(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId::new).collect()
}

fn shift(cluster: &mut Cluster, to: &[i32]) -> MetadataCommand {
    let (topic, seed) = ("t".to_owned(), cluster.draw());
    MetadataCommand::ShiftPartition(MovePartition {
        topic,
        partition: 0,
        brokers: brokers(to),
        seed,
        validate_only: false,
    })
}

fn cancel() -> MetadataCommand {
    MetadataCommand::CancelMove { topic: "t".to_owned(), partition: 0 }
}

fn drain(id: i32) -> MetadataCommand {
    MetadataCommand::DrainBroker { broker: BrokerId::new(id), undo: false, seed: 1, validate_only: false }
}

/// Returns the table as a new controller would read it from a checkpoint.
fn reread(cluster: &Cluster) -> MetadataTable {
    MetadataTable::from_checkpoint(&cluster.table().checkpoint()).expect("valid")
}

fn order(cluster: &Cluster) -> String {
    let table = reread(cluster);
    let order = table.topic_named("t").and_then(|topic| topic.partitions.get(0)?.order());
    order.map_or_else(|| "none".to_owned(), |order| format!("{} by {}", order.kind.as_str(), order.user))
}

fn action(cluster: &Cluster, to: &[i32]) -> StoredAction {
    let topic = cluster.topic("t");
    let (tp, entry) = topic.entries().next().expect("there");
    StoredAction {
        at: Timestamp::new(0),
        kind: "move".to_owned(),
        rule: Rule::Disks,
        topic: "t".to_owned(),
        tp,
        from: entry.replicas().iter().map(|place| place.broker).collect(),
        to: brokers(to),
        bytes: 7,
        reason: "a disk is full".to_owned(),
        outcome: Outcome::UnderWay,
    }
}

fn acting(cluster: &mut Cluster, to: &[i32]) -> MetadataCommand {
    MetadataCommand::Acting { action: Box::new(action(cluster, to)), command: Box::new(shift(cluster, to)) }
}

#[test]
fn order_lasts_as_long_as_its_move() {
    let mut cluster = cluster();
    let command = shift(&mut cluster, &[4, 2, 3]).ordered_by("User:ada", Some(OrderKind::Rebalance));
    cluster.run_all(vec![command]);
    assert_eq!(order(&cluster), "rebalance by User:ada");
    cluster.run_all(vec![cancel().ordered_by("User:bob", None)]);
    assert_eq!(order(&cluster), "cancel by User:bob");
    assert!(cluster.run(cancel()).is_err_and(|error| error.message.contains("cancelled already")));
    cluster.finish_moves();
    assert_eq!(order(&cluster), "none");

    let commands = [[1, 2, 3, 4], [2, 1, 3, 4]].map(|to| shift(&mut cluster, &to));
    let [grow, reorder] = commands;
    cluster.run_all(vec![grow.ordered_by("User:ada", None), reorder.ordered_by("User:bob", None)]);
    assert_eq!(order(&cluster), "replication_factor by User:ada");
}

#[test]
fn added_replica_is_cancelled_only_if_a_user_has_ordered_it() {
    for (user, is_cancelled) in [("User:ada", true), ("", false)] {
        let mut cluster = cluster();
        let entry = |cluster: &Cluster| cluster.topic("t").entries().next().expect("there").1.clone();
        let before = entry(&cluster);
        let grow = shift(&mut cluster, &[1, 2, 3, 4]).ordered_by(user, None);
        cluster.run_all(vec![grow]);
        let added = entry(&cluster).replicas()[3].replica;
        let cancel = || MetadataCommand::CancelAddition { topic: "t".to_owned(), partition: 0, added: vec![added] };
        assert_eq!(cluster.run(cancel()).is_ok(), is_cancelled);
        assert_eq!(entry(&cluster).is_cancelled(), is_cancelled);
        assert!(cluster.run(cancel()).is_err(), "a repetition must not bring the replica back");
        cluster.finish_moves();
        assert_eq!(entry(&cluster).replicas() == before.replicas(), is_cancelled);
    }
}

#[test]
fn later_moves_of_a_drain_name_its_user() {
    let mut cluster = cluster();
    cluster.run_all(vec![drain(1).ordered_by("User:ada", None).knowing(Usage::default)]);
    cluster.run_all(upkeep::due(&reread(&cluster), &Usage::default(), 9, 1));
    assert_eq!(order(&cluster), "drain by User:ada");
    assert_eq!(reread(&cluster).drained_by(BrokerId::new(1)), "User:ada");
}

#[test]
fn replacements_have_orders_and_are_not_taken_for_cancelled_moves() {
    let mut cluster = cluster();
    let topic = cluster.topic("t");
    let (tp, entry) = topic.entries().next().expect("there");
    cluster.run_all(vec![MetadataCommand::ReplaceReplica { tp, replica: entry.replicas()[0].replica, seed: 1 }]);
    assert_eq!(order(&cluster), "lost_replica by ");
    assert!(cluster.table().changing().all(|(_, entry)| !entry.is_cancelled()));
    cluster.finish_moves();

    cluster.fence(3);
    let replace = ReplaceBroker { old: BrokerId::new(3), new: BrokerId::new(4), seed: 2, validate_only: false };
    cluster.run_all(vec![MetadataCommand::ReplaceBroker(replace).ordered_by("User:ada", None)]);
    assert_eq!(order(&cluster), "replace by User:ada");
}

#[test]
fn record_that_ends_a_move_sets_its_outcome() {
    let mut cluster = cluster();
    let outcomes = |cluster: &Cluster| {
        assert_eq!(reread(cluster).past_actions(), cluster.table().past_actions());
        Vec::from_iter(cluster.table().past_actions().iter().map(|past| past.outcome.as_str()))
    };
    let begin = |cluster: &mut Cluster, to: &[i32]| {
        let command = acting(cluster, to);
        cluster.run(command).is_ok()
    };
    assert!(begin(&mut cluster, &[4, 2, 3]) && !begin(&mut cluster, &[5, 2, 3]));
    assert_eq!(outcomes(&cluster), ["under_way"]);
    cluster.finish_moves();
    assert!(begin(&mut cluster, &[5, 2, 3]));
    cluster.run_all(vec![cancel()]);
    cluster.finish_moves();
    assert!(begin(&mut cluster, &[5, 2, 3]));
    assert_eq!(outcomes(&cluster), ["done", "cancelled", "under_way"]);
    cluster.run_all(vec![MetadataCommand::DeleteTopic { name: "t".to_owned() }]);
    assert_eq!(outcomes(&cluster), ["done", "cancelled", "cancelled"]);
}

#[test]
fn stored_history_and_its_texts_are_bounded() {
    let mut cluster = cluster();
    let refused = StoredAction { outcome: Outcome::Refused("ä".repeat(9_000)), ..action(&cluster, &[4, 2, 3]) };
    let actions = (0..300).map(|bytes| StoredAction { bytes, ..refused.clone() });
    cluster.run_all(vec![MetadataCommand::NoteActions(actions.collect())]);
    let table = reread(&cluster);
    let oldest = table.past_actions().iter().next().expect("stored");
    assert_eq!((table.past_actions().iter().count(), oldest.bytes), (HISTORY_MAX, 100));
    assert_eq!(oldest.outcome, Outcome::Refused("ä".repeat(500)));
}
