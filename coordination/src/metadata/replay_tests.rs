//! Tests of the records whose effect depends on the feature level at which they were written.

use std::time::Duration;

use flowstone_protocol::internal::FeatureLevelRaised;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::pb::KnownMirror;

use super::commands::{MetadataCommand, MetadataRules, RecoverPartition};
use super::known_mirrors::show_changed;
use super::lineage::Lineage;
use super::records::show_topic;
use super::table::{METADATA_PARTITION, MetadataTable};
use super::testing::{Cluster, rules};
use crate::config::autopilot::Mode;
use crate::coordinator::StateMachine;

/// Returns what `read` finds in a cluster that was formed at `level`, changed by `change`, and then raised to level 6.
/// Checks that its checkpoint gives the same.
fn after_rise<T: std::fmt::Debug + PartialEq>(
    level: i32,
    change: impl FnOnce(&mut Cluster),
    read: impl Fn(&MetadataTable) -> T,
) -> T {
    let mut cluster = Cluster::of_old_release(level, rules());
    change(&mut cluster);
    cluster.apply(Kind::FeatureLevelRaised(FeatureLevelRaised { feature_level: 6, undelete_window_ms: None }));
    assert_eq!(read(&reread(&cluster)), read(cluster.table()), "level {level}");
    read(cluster.table())
}

fn reread(cluster: &Cluster) -> MetadataTable {
    MetadataTable::from_checkpoint(&cluster.table().checkpoint()).expect("valid")
}

#[test]
fn autopilot_only_advises_in_a_cluster_that_was_formed_below_level_4() {
    let mode = |level| after_rise(level, |_| {}, MetadataTable::autopilot_default_mode);
    assert_eq!([1, 3, 4].map(mode), [Mode::Advise, Mode::Advise, Mode::On]);
}

#[test]
fn recovery_of_the_metadata_below_level_4_loses_no_schemas() {
    let recover = |cluster: &mut Cluster| {
        let survivor = cluster.table().partition(METADATA_PARTITION).expect("formed").replicas()[0].replica;
        cluster.run_all(vec![MetadataCommand::RecoverPartition(RecoverPartition {
            tp: METADATA_PARTITION,
            survivor,
            survives_as: None,
            known_lost: vec![survivor],
            lost: Vec::new(),
            reason: "a fire".to_owned(),
            seed: 1,
            validate_only: false,
        })]);
    };
    assert_eq!([3, 4].map(|level| after_rise(level, recover, MetadataTable::schema_losses)), [0, 1]);
}

#[test]
fn deletion_below_level_6_forgets_the_mirrors_of_its_topic() {
    let delete = |cluster: &mut Cluster| {
        cluster.create("orders", 1, 1);
        let topic_id = show_topic(cluster.topic("orders").id);
        let mirror = KnownMirror { topic_id, mirror_topic_id: vec![7; 16].into(), ..KnownMirror::default() };
        cluster.apply(show_changed(mirror));
        cluster.run_all(vec![MetadataCommand::DeleteTopic { name: "orders".to_owned() }]);
    };
    let names = |table: &MetadataTable| Vec::from_iter(table.orphaned_mirrors().map(|(_, it)| it.topic.clone()));
    assert_eq!([5, 6].map(|level| after_rise(level, delete, names)), [vec![], vec!["orders".to_owned()]]);
}

#[test]
fn records_below_level_6_are_no_part_of_the_lineage() {
    let create = |cluster: &mut Cluster| cluster.create("orders", 1, 1);
    let is_empty = |table: &MetadataTable| *table.lineage() == Lineage::default();
    assert_eq!([5, 6].map(|level| after_rise(level, create, is_empty)), [true, false]);
}

#[test]
fn cluster_without_a_stored_window_gets_none_from_a_broker() {
    let cluster = Cluster::of_old_release(5, MetadataRules { undelete_window: Duration::from_secs(60), ..rules() });
    assert_eq!([cluster.table(), &reread(&cluster)].map(MetadataTable::default_undelete_window), [None; 2]);
}
