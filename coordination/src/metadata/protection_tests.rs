//! Tests of what `flowstone.protected` and `delete.topic.enable` refuse.

use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicId};

use super::commands::{AlterClusterConfig, AlterTopic, MetadataCommand, MirrorCommand, MovePartition, check_may_trim};
use super::mirror::MirrorSource;
use super::testing::Cluster;
use crate::access::Authority;
use crate::config::protection::{DELETE_TOPIC_ENABLE, PROTECTED};

type Pairs<'a> = &'a [(&'a str, &'a str)];

const REFUSED: Option<ErrorCode> = Some(ErrorCode::TopicProtected);

fn pairs(configs: Pairs<'_>) -> Vec<(String, String)> {
    configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn code<T>(result: Result<T, Error>) -> Option<ErrorCode> {
    result.err().map(|error| error.code)
}

fn change(set: Pairs<'_>, unset: &[&str]) -> AlterTopic {
    let unset = unset.iter().map(|key| (*key).to_owned()).collect();
    AlterTopic { name: "t".to_owned(), set: pairs(set), unset, partitions: 0, seed: 1, validate_only: false }
}

fn alter(cluster: &mut Cluster, set: Pairs<'_>, unset: &[&str]) -> Option<ErrorCode> {
    code(cluster.run(MetadataCommand::AlterTopic(change(set, unset))))
}

fn configure(cluster: &mut Cluster, set: Pairs<'_>, unset: &[&str]) -> Option<ErrorCode> {
    let unset = unset.iter().map(|key| (*key).to_owned()).collect();
    let alter = AlterClusterConfig { set: pairs(set), unset, authority: Authority::Local, validate_only: false };
    code(cluster.run(MetadataCommand::AlterClusterConfig(alter)))
}

/// Returns the refusal of deleting `t`, which must be the same by name and by id.
fn refusal_of_deletion(cluster: &mut Cluster) -> Option<ErrorCode> {
    let id = cluster.topic("t").id;
    let by_name = code(cluster.run(MetadataCommand::DeleteTopic { name: "t".to_owned() }));
    if by_name.is_some() {
        assert_eq!(code(cluster.run(MetadataCommand::DeleteTopicById(id))), by_name);
    }
    by_name
}

/// Returns a cluster of four brokers with the protected topic `t`, which has three replicas and these settings.
fn with_protected(settings: Pairs<'_>) -> Cluster {
    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[1, 2, 3]]);
    assert_eq!(alter(&mut cluster, &[settings, &[(PROTECTED, "true")]].concat(), &[]), None);
    cluster
}

#[test]
fn protected_topic_refuses_settings_that_remove_records_sooner() {
    let own = [("retention.ms", "30d"), ("retention.bytes", "1GB"), ("min.compaction.lag.ms", "1h")];
    for (key, value, expected) in [
        ("retention.ms", "29d", REFUSED),
        ("retention.ms", "31d", None),
        ("retention.ms", "-1", None),
        ("retention.bytes", "999999999", REFUSED),
        ("retention.bytes", "-1", None),
        ("cleanup.policy", "compact", REFUSED),
        ("cleanup.policy", "compact,delete", REFUSED),
        ("cleanup.policy", "delete", None),
        ("delete.retention.ms", "0", REFUSED),
        ("min.compaction.lag.ms", "0", REFUSED),
        ("max.compaction.lag.ms", "1d", REFUSED),
        ("min.cleanable.dirty.ratio", "0.1", REFUSED),
        ("remote.log.copy.disable", "true", REFUSED),
        ("compression.type", "lz4", None),
        ("segment.ms", "1h", None),
    ] {
        assert_eq!(alter(&mut with_protected(&own), &[(key, value)], &[]), expected, "{key}={value}");
    }
    let cluster = &mut with_protected(&own);
    assert_eq!(alter(cluster, &[], &["retention.ms"]), REFUSED, "the default is a week");
    assert_eq!(alter(cluster, &[], &["retention.bytes"]), None, "the default is no limit");
    assert_eq!(alter(cluster, &[("retention.bytes", "1TB")], &[]), REFUSED);
}

#[test]
fn protection_ends_only_by_a_request_of_its_own() {
    let cluster = &mut with_protected(&[]);
    assert_eq!(refusal_of_deletion(cluster), REFUSED);
    assert_eq!(alter(cluster, &[(PROTECTED, "false"), ("retention.ms", "1")], &[]), REFUSED);
    assert_eq!(alter(cluster, &[("compression.type", "lz4")], &[PROTECTED]), REFUSED);
    let growing = AlterTopic { partitions: 2, ..change(&[], &[PROTECTED]) };
    assert_eq!(code(cluster.run(MetadataCommand::AlterTopic(growing))), REFUSED);
    assert_eq!(alter(cluster, &[(PROTECTED, "false"), ("cleanup.policy", "delete")], &[]), None, "the same policy");
    assert_eq!(refusal_of_deletion(cluster), None);
}

#[test]
fn default_cannot_fall_while_a_protected_topic_inherits_it() {
    let cluster = &mut with_protected(&[]);
    assert_eq!(configure(cluster, &[("topic.retention.ms", "1")], &[]), REFUSED);
    assert_eq!(configure(cluster, &[("topic.cleanup.policy", "compact")], &[]), REFUSED);
    assert_eq!(configure(cluster, &[("topic.retention.ms", "30d")], &[]), None);
    assert_eq!(configure(cluster, &[], &["topic.retention.ms"]), REFUSED);
    assert_eq!(alter(cluster, &[("retention.ms", "30d")], &[]), None);
    assert_eq!(configure(cluster, &[("topic.retention.ms", "1")], &[]), None);
    assert_eq!(configure(cluster, &[("topic.flowstone.protected", "true")], &[]), Some(ErrorCode::InvalidConfig));
}

#[test]
fn protected_partition_moves_and_grows_but_never_shrinks() {
    let cluster = &mut with_protected(&[]);
    assert_eq!(code(cluster.move_to("t", 0, &[1, 2])), REFUSED);
    let brokers = vec![BrokerId::new(4)];
    let shift = MovePartition { topic: "t".to_owned(), partition: 0, brokers, seed: 1, validate_only: true };
    assert_eq!(code(cluster.run(MetadataCommand::ShiftPartition(shift))), REFUSED);
    assert_eq!(code(cluster.move_to("t", 0, &[4, 2, 3])), None);
    cluster.finish_moves();
    assert_eq!(code(cluster.move_to("t", 0, &[4, 2, 3, 1])), None);
}

#[test]
fn only_the_own_copier_passes_the_protection_and_only_until_the_promotion() {
    let mut cluster = Cluster::of(1);
    let mut topic = cluster.creation("t", 1, 1);
    topic.configs = pairs(&[(PROTECTED, "true")]);
    let source = MirrorSource { cluster: "far".to_owned(), topic: "t".to_owned(), topic_id: TopicId::new(7) };
    let create = MirrorCommand::Create { topic, mirror: "edge".to_owned(), source, awaits_queues: false };
    cluster.run_all(vec![MetadataCommand::Mirror(create)]);
    let follow = |cluster: &mut Cluster, mirror: &str, retention: &str| {
        let change = change(&[("retention.ms", retention)], &[]);
        let altered = cluster.run(MetadataCommand::Mirror(MirrorCommand::Follow { change, mirror: mirror.to_owned() }));
        [code(altered), code(check_may_trim(&cluster.topic("t"), mirror))]
    };
    assert_eq!(follow(&mut cluster, "", "2d"), [REFUSED; 2]);
    assert_eq!(follow(&mut cluster, "other", "2d"), [REFUSED; 2]);
    assert_eq!(follow(&mut cluster, "edge", "2d"), [None; 2]);
    let end = MirrorCommand::End { mirror: "edge".to_owned(), topics: vec!["t".to_owned()], validate_only: false };
    cluster.run_all(vec![MetadataCommand::Mirror(end)]);
    assert_eq!(follow(&mut cluster, "edge", "1d"), [REFUSED; 2]);
}

#[test]
fn cluster_can_forbid_all_deletions() {
    let cluster = &mut Cluster::of(1);
    cluster.create("t", 1, 1);
    let forbidding = [(DELETE_TOPIC_ENABLE, "False")];
    assert_eq!(configure(cluster, &[(DELETE_TOPIC_ENABLE, "no")], &[]), Some(ErrorCode::InvalidConfig));
    assert_eq!(configure(cluster, &forbidding, &[]), None);
    assert_eq!(refusal_of_deletion(cluster), Some(ErrorCode::TopicDeletionDisabled));
    assert_eq!(configure(cluster, &[], &[DELETE_TOPIC_ENABLE]), None);
    assert_eq!(refusal_of_deletion(cluster), None);
}
