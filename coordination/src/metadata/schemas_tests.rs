//! Tests of the topic `__schemas`, and of the count of events after which the registry skips ids.

use flowstone_protocol::{ClusterId, Error, ErrorCode, TopicId, TopicPartition, pb};

use super::archive::{BackupId, HoldId};
use super::commands::{
    ArchiveCommand, MetadataCommand, MetadataReply, MirrorCommand, RecoverPartition, RestoreCommand, RestoreSchemas,
    RestoredRegistry,
};
use super::mirror::MirrorSource;
use super::table::MetadataTable;
use super::testing::Cluster;
use super::upkeep;
use crate::access::testing::allow;
use crate::access::{AccessCommand, Mode, Operation, Resource};
use crate::coordinator::StateMachine;
use crate::internal_topics::InternalTopic::Schemas;

const NAME: &str = "__schemas";
const ENSURE: MetadataCommand =
    MetadataCommand::EnsureInternalTopic { topic: Schemas, topic_id: TopicId::new(5), seed: 1 };

fn reloaded(cluster: &Cluster) -> MetadataTable {
    MetadataTable::from_checkpoint(&cluster.table().checkpoint()).expect("valid")
}

#[track_caller]
fn assert_refused(result: Result<MetadataReply, Error>, code: ErrorCode, part: &str) {
    let error = result.expect_err(part);
    assert!(error.code == code && error.message.contains(part), "{error:?}");
}

fn recover(cluster: &mut Cluster, tp: TopicPartition) {
    let replicas = cluster.table().partition(tp).expect("it exists").replicas().to_vec();
    let (survivor, known_lost) = (replicas[0].replica, replicas[1..].iter().map(|place| place.replica).collect());
    let (reason, seed) = ("a fire".to_owned(), cluster.draw());
    let recover = RecoverPartition {
        tp,
        survivor,
        survives_as: None,
        known_lost,
        reason,
        seed,
        validate_only: false,
        lost: Vec::new(),
    };
    cluster.run_all(vec![MetadataCommand::RecoverPartition(recover)]);
}

#[test]
fn topic_of_a_user_keeps_the_name_until_it_is_deleted() {
    let mut cluster = Cluster::of(3);
    let read_all = pb::AlterAclsRequest { add: vec![allow("User:ann", pb::AclOperation::Read, "*")], remove: vec![] };
    cluster.run_all(vec![MetadataCommand::Access(AccessCommand::Acls(read_all))]);
    let state = |table: &MetadataTable| {
        let read = table.access().authorize(&["User:ann".to_owned()], None, Operation::Read, Resource::Topic(NAME));
        (table.topic_named(NAME).expect("it exists").coordinated(), table.topic_count(), read.is_allowed())
    };
    let delete = MetadataCommand::DeleteTopic { name: NAME.to_owned() };
    cluster.create(NAME, 2, 1);
    assert_eq!([state(cluster.table()), state(&reloaded(&cluster))], [(None, 1, true); 2]);
    assert!(upkeep::due(cluster.table(), &Default::default(), 10, 1).is_empty(), "it keeps its one replica");
    assert_refused(cluster.run(ENSURE), ErrorCode::Unsupported, "`flowstone topic delete __schemas`");

    cluster.run_all(vec![delete.clone(), ENSURE, ENSURE]);
    assert_eq!([state(cluster.table()), state(&reloaded(&cluster))], [(Some(Schemas), 0, false); 2]);
    let topic = cluster.topic(NAME);
    assert_eq!((topic.partitions.len(), topic.replicas(), &topic.overrides), (1, 3, &Schemas.overrides()));
    for command in [MetadataCommand::CreateTopic(cluster.creation(NAME, 1, 1)), delete] {
        assert_refused(cluster.run(command), ErrorCode::InternalTopic, "the cluster's own");
    }
}

#[test]
fn recoveries_of_the_registry_and_of_the_metadata_are_losses() {
    let mut cluster = Cluster::of(3);
    cluster.run_all(vec![ENSURE]);
    cluster.create("orders", 1, 3);
    for (topic, losses) in [("orders", 0), (NAME, 1), ("__cluster_metadata", 2), (NAME, 3)] {
        let tp = TopicPartition::new(cluster.topic(topic).id, 0.into());
        recover(&mut cluster, tp);
        assert_eq!((cluster.table().schema_losses(), reloaded(&cluster).schema_losses()), (losses, losses), "{topic}");
    }
}

#[test]
fn first_and_last_promotion_of_a_mirror_are_losses() {
    let mut cluster = Cluster::of(3);
    for (id, name) in (1..).zip(["a", "b", "c", "d"]) {
        let source = MirrorSource { cluster: "edge".to_owned(), topic: name.to_owned(), topic_id: TopicId::new(id) };
        let topic = cluster.creation(name, 1, 1);
        cluster.run_all(vec![MetadataCommand::Mirror(MirrorCommand::Create {
            topic,
            mirror: "m".to_owned(),
            source,
            awaits_queues: false,
        })]);
    }
    for (topics, losses) in [(&["a", "b"][..], 1), (&["c"], 1), (&["d"], 2), (&["d"], 2)] {
        let topics = topics.iter().map(|name| (*name).to_owned()).collect();
        let end = MirrorCommand::End { mirror: "m".to_owned(), topics, validate_only: false };
        cluster.run_all(vec![MetadataCommand::Mirror(end)]);
        assert_eq!(cluster.table().schema_losses(), losses);
    }
}

#[test]
fn repeated_steps_of_a_restore_replace_the_registry_once_and_count_one_loss() {
    let mut cluster = Cluster::of(3);
    let hold = HoldId { backup: BackupId { cluster: ClusterId::new(5), number: 7, random: 8 }, random: 9 };
    let enable = MetadataCommand::Archive(ArchiveCommand::Enable { id: 3, validate_only: false });
    let step = |registry| MetadataCommand::Restore(RestoreCommand::Schemas(RestoreSchemas { losses: 2, registry }));
    let id = |cluster: &Cluster| cluster.table().internal_topic(Schemas).map(|topic| topic.id);
    cluster.run_all(vec![ENSURE, enable, MetadataCommand::Restore(RestoreCommand::Begin { hold })]);
    cluster.run_all(vec![step(RestoredRegistry::Kept)]);
    assert_eq!(id(&cluster), Some(TopicId::new(5)));
    cluster.run_all(vec![step(RestoredRegistry::Replaced(TopicId::new(6)))]);
    let written = cluster.log.len();
    cluster.run_all(vec![step(RestoredRegistry::Replaced(TopicId::new(6)))]);
    assert_eq!((id(&cluster), cluster.log.len()), (Some(TopicId::new(6)), written));
    cluster.run_all(vec![step(RestoredRegistry::Removed)]);
    assert!(id(&cluster).is_none() && !cluster.table().access().is_internal_topic(NAME));
    assert_refused(cluster.run(ENSURE), ErrorCode::LeaderNotReady, "being restored");
    cluster.run_all(vec![MetadataCommand::Restore(RestoreCommand::End { access: Mode::Open }); 2]);
    assert_eq!(reloaded(&cluster).schema_losses(), 3);
    assert_refused(cluster.run(step(RestoredRegistry::Removed)), ErrorCode::InvalidRequest, "has ended");
}
