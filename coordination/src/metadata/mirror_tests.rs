//! Tests of the commands about mirror topics and frozen topics, and of the setting `flowstone.key.index`.

use flowstone_protocol::pb::{ErasureProgress, KnownMirror, MirrorHistory, MirrorVerdict};
use flowstone_protocol::{Error, ErrorCode, Offset, PartitionId, Timestamp, TopicId, TopicPartition};

use super::commands::{
    AddPartitions, AlterClusterConfig, AlterTopic, MetadataCommand, MirrorCommand, PromotedEnd, copy_target,
};
use super::mirror::{MirrorProgress, MirrorSource, Trouble};
use super::table::{MetadataTable, Topic};
use super::testing::Cluster;
use crate::access::Authority;
use crate::config::topic::KEY_INDEX;
use crate::coordinator::StateMachine;

fn source(cluster: &str, id: u128) -> MirrorSource {
    MirrorSource { cluster: cluster.to_owned(), topic: "orders".to_owned(), topic_id: TopicId::new(id) }
}

fn pairs(configs: &[(&str, &str)]) -> Vec<(String, String)> {
    configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Returns the code of an error, or `None` for success.
fn code<T>(result: Result<T, Error>) -> Option<ErrorCode> {
    result.err().map(|error| error.code)
}

impl Cluster {
    /// Returns the number of records that the command writes.
    fn mirror(&mut self, command: MirrorCommand) -> Result<usize, Error> {
        let before = self.log.len();
        self.run(MetadataCommand::Mirror(command)).map(|_| self.log.len() - before)
    }

    fn create_mirror(&mut self, name: &str, mirror: &str, source: MirrorSource) -> Result<usize, Error> {
        let topic = self.creation(name, 2, 1);
        self.mirror(MirrorCommand::Create { topic, mirror: mirror.to_owned(), source, awaits_queues: false })
    }

    fn promote(&mut self, mirror: &str, topics: &[&str]) -> Result<usize, Error> {
        let topics = topics.iter().map(|name| (*name).to_owned()).collect();
        self.mirror(MirrorCommand::End { mirror: mirror.to_owned(), topics, validate_only: false })
    }

    fn freeze(&mut self, topic: &str, undo: bool) -> Result<usize, Error> {
        self.mirror(MirrorCommand::Freeze { topics: vec![topic.to_owned()], undo, validate_only: false })
    }

    fn alter_to(&mut self, name: &str, set: &[(&str, &str)], unset: &[&str], partitions: i32) -> Option<ErrorCode> {
        let (name, unset) = (name.to_owned(), unset.iter().map(|key| (*key).to_owned()).collect());
        let alter = AlterTopic { name, set: pairs(set), unset, partitions, seed: 1, validate_only: false };
        code(self.run(MetadataCommand::AlterTopic(alter)))
    }
}

#[test]
fn mirror_topic_is_created_once_and_never_over_another_topic() {
    let mut cluster = Cluster::of(1);
    cluster.create("plain", 1, 1);
    assert_eq!(cluster.create_mirror("copy", "edge", source("a", 7)), Ok(1));
    assert_eq!(cluster.create_mirror("copy", "edge", source("a", 7)), Ok(0));
    for (name, mirror, source, code, hint) in [
        ("plain", "edge", source("a", 7), ErrorCode::TopicAlreadyExists, "`prefix`"),
        ("copy", "other", source("a", 7), ErrorCode::TopicAlreadyExists, "`prefix`"),
        ("copy", "edge", source("b", 7), ErrorCode::TopicAlreadyExists, "`prefix`"),
        ("copy", "edge", source("a", 8), ErrorCode::TopicAlreadyExists, "the source has deleted"),
        ("new", "edge", source("b", 9), ErrorCode::InvalidRequest, "copies from cluster a"),
        ("new", "a b", source("a", 9), ErrorCode::InvalidRequest, "a mirror's name"),
        ("new", "edge", source("", 9), ErrorCode::InvalidRequest, "cluster id"),
        ("__consumer_offsets", "edge", source("a", 9), ErrorCode::InternalTopic, "own topics"),
    ] {
        let error = cluster.create_mirror(name, mirror, source).expect_err(hint);
        assert!(error.code == code && error.message.contains(hint), "{error}");
    }
    let change = |from| MirrorCommand::ChangeSource { topic: cluster.topic("copy").id, from, to: source("b", 9) };
    let (wrong, right) = (change(source("a", 8)), change(source("a", 7)));
    assert_eq!(code(cluster.mirror(wrong)), Some(ErrorCode::InvalidRequest));
    assert_eq!((cluster.mirror(right.clone()), cluster.mirror(right)), (Ok(1), Ok(0)));
    assert_eq!(cluster.create_mirror("copy", "edge", source("b", 9)), Ok(0));
}

#[test]
fn promotion_is_final_and_each_change_of_writers_has_a_higher_version() {
    let mut cluster = Cluster::of(1);
    cluster.create("plain", 1, 1);
    cluster.create_mirror("copy", "edge", source("a", 7)).expect("created");
    let tp = TopicPartition::new(cluster.topic("copy").id, PartitionId::new(1));
    assert_eq!(code(cluster.freeze("copy", true)), Some(ErrorCode::InvalidRequest));
    assert_eq!(code(cluster.promote("edge", &["copy", "plain"])), Some(ErrorCode::NotAMirror));
    assert_eq!(code(cluster.promote("other", &["copy"])), Some(ErrorCode::NotAMirror));
    assert_eq!(code(copy_target(cluster.table(), tp)), None);

    assert_eq!((cluster.promote("edge", &["copy", "copy"]), cluster.promote("edge", &["copy"])), (Ok(1), Ok(0)));
    assert_eq!(code(copy_target(cluster.table(), tp)), Some(ErrorCode::NotAMirror));
    assert_eq!(code(cluster.create_mirror("copy", "edge", source("a", 7))), Some(ErrorCode::NotAMirror));
    let promoted = cluster.topic("copy").writers_version;
    assert_eq!((cluster.freeze("copy", false), cluster.freeze("copy", false)), (Ok(1), Ok(0)));
    assert_eq!(cluster.alter_to("copy", &[], &[], 3), Some(ErrorCode::InvalidPartitions));
    let restored = MetadataTable::from_checkpoint(&cluster.table().checkpoint()).expect("valid");
    let writers = |topic: &Topic| (topic.mirror.clone(), topic.is_frozen, topic.writers_version);
    assert_eq!(writers(restored.topic(tp.topic).expect("stored")), writers(&cluster.topic("copy")));

    assert_eq!((cluster.freeze("copy", true), cluster.alter_to("copy", &[], &[], 3)), (Ok(1), None));
    let topic = cluster.topic("copy");
    assert_eq!((topic.is_frozen, topic.writers_version), (false, promoted + 2));
    assert_eq!([1, 2].map(|partition| topic.begins_copied(PartitionId::new(partition))), [true, false]);
}

#[test]
fn end_of_a_promoted_partition_is_stored_once_and_only_for_the_present_promotion() {
    let mut cluster = Cluster::of(1);
    cluster.create_mirror("copy", "edge", source("a", 7)).expect("created");
    let id = cluster.topic("copy").id;
    let report = |partition, writers_version, offset| {
        let tp = TopicPartition::new(id, PartitionId::new(partition));
        MirrorCommand::StoreEnds(vec![PromotedEnd { tp, writers_version, offset: Offset::new(offset) }])
    };
    assert_eq!(cluster.mirror(report(1, 1, 3)), Ok(0), "it is not promoted");

    cluster.promote("edge", &["copy"]).expect("promoted");
    let version = cluster.topic("copy").writers_version;
    assert_eq!(cluster.mirror(report(1, version - 1, 3)), Ok(0), "an earlier promotion");
    assert_eq!(cluster.mirror(report(2, version, 3)), Ok(0), "no such partition");
    assert_eq!(cluster.mirror(report(1, version, 5)), Ok(1));
    assert_eq!(cluster.mirror(report(1, version, 6)), Ok(0), "it is known");

    let restored = MetadataTable::from_checkpoint(&cluster.table().checkpoint()).expect("valid");
    let mirror = restored.topic(id).expect("stored").mirror.clone().expect("it was a mirror");
    assert_eq!(mirror.to_pb().copied_ends, [-1, 5]);
}

#[test]
fn report_is_stored_if_a_partition_changes_or_a_minute_has_passed() {
    let mut cluster = Cluster::of(1);
    cluster.create_mirror("copy", "edge", source("a", 7)).expect("created");
    let id = cluster.topic("copy").id;
    // The reported second, partition, reason and skipped offsets; then the stored second, stops and skipped offsets.
    for (reported, stored) in [
        ((100, 0, "", 0), (100, 0, 0)),
        ((159, 0, "", 0), (100, 0, 0)),
        ((160, 0, "", 0), (160, 0, 0)),
        ((161, 1, "why", 5), (161, 1, 5)),
        ((162, 9, "no such partition", 1), (161, 1, 5)),
        ((50, 1, "", 0), (161, 0, 5)),
        ((170, 0, "for good", 0), (170, 1, 5)),
        ((171, 0, "", 0), (170, 1, 5)),
    ] {
        let (second, partition, stopped, skipped_offsets) = reported;
        let trouble = Trouble { stopped: stopped.to_owned(), stopped_for_good: stopped == "for good", skipped_offsets };
        let report = MirrorProgress {
            synced_at: Some(Timestamp::new(second * 1000)),
            partitions: [(PartitionId::new(partition), trouble)].into(),
            ..MirrorProgress::default()
        };
        cluster.mirror(MirrorCommand::Report(vec![(id, report)])).expect("accepted");
        let table = MetadataTable::from_checkpoint(&cluster.table().checkpoint()).expect("valid");
        let progress = &table.topic(id).and_then(|topic| topic.live_mirror()).expect("a mirror").progress;
        let skipped: u64 = progress.partitions.values().map(|trouble| trouble.skipped_offsets).sum();
        assert_eq!((progress.synced_at.map_or(0, Timestamp::get) / 1000, progress.stopped(), skipped), stored);
    }
}

#[test]
fn pass_and_its_end_are_stored_at_once() {
    let mut cluster = Cluster::of(1);
    cluster.create_mirror("copy", "edge", source("a", 7)).expect("created");
    let (id, at) = (cluster.topic("copy").id, |second: i64| Some(Timestamp::new(second * 1000)));
    for (caught_up_at, passed_at, records) in
        [(at(100), None, 1), (None, at(105), 1), (at(101), None, 0), (at(110), None, 1)]
    {
        let report = MirrorProgress { caught_up_at, passed_at, ..MirrorProgress::default() };
        assert_eq!(cluster.mirror(MirrorCommand::Report(vec![(id, report)])), Ok(records));
    }
    let table = MetadataTable::from_checkpoint(&cluster.table().checkpoint()).expect("valid");
    assert_eq!(table.topic(id).and_then(|topic| topic.live_mirror()).expect("a mirror").progress.passed_at, at(105));
}

#[test]
fn indexed_topic_keeps_its_records_flushes_and_partitions() {
    let (invalid, on) = (Some(ErrorCode::InvalidConfig), (KEY_INDEX, "true"));
    let mut cluster = Cluster::of(1);
    cluster.create("events", 1, 1);
    assert_eq!(cluster.alter_to("events", &[on], &[], 0), invalid);
    assert_eq!(cluster.alter_to("events", &[on, ("cleanup.policy", "compact,delete")], &[], 0), invalid);
    assert_eq!(cluster.alter_to("events", &[on, ("retention.ms", "-1")], &[], 2), Some(ErrorCode::InvalidPartitions));
    assert_eq!(cluster.alter_to("events", &[on, ("retention.ms", "-1")], &[], 1), None);
    assert_eq!(cluster.alter_to("events", &[("flowstone.flush", "relaxed")], &[], 0), invalid);
    assert_eq!(cluster.alter_to("events", &[], &["retention.ms"], 0), invalid);
    assert_eq!(cluster.alter_to("events", &[("cleanup.policy", "compact")], &["retention.ms"], 0), None);
    let add = AddPartitions { name: "events".to_owned(), total: 2, assigned: None, seed: 1, validate_only: false };
    assert_eq!(code(cluster.run(MetadataCommand::AddPartitions(add))), Some(ErrorCode::InvalidPartitions));
    for default in [
        ("topic.flowstone.flush", "relaxed"),
        ("topic.flowstone.key.index", "true"),
        ("topic.flowstone.key.partitioner", "crc32"),
    ] {
        let (set, authority) = (pairs(&[default]), Authority::Local);
        let alter = AlterClusterConfig { set, unset: Vec::new(), authority, validate_only: false };
        assert_eq!(code(cluster.run(MetadataCommand::AlterClusterConfig(alter))), invalid, "{default:?}");
    }
}

#[test]
fn known_mirror_loses_progress_only_with_its_history_or_its_topic() {
    let mut cluster = Cluster::of(1);
    cluster.create_mirror("orders", "chain", source("first", 1)).unwrap();
    let topic = cluster.table().topic_named("orders").unwrap().id;
    // The mirror topic's id, the user, the mirror's history and its progress; then what is stored.
    let rows: [(u8, &str, u64, u64, &[u64]); 6] = [
        (1, "copier", 0, 9, &[9]),
        (1, "copier", 0, 4, &[9]),
        (1, "copier", 1, 4, &[4]),
        (1, "copier", 0, 9, &[4]),
        (2, "copier", 0, 2, &[2]),
        (3, "reader", 0, 9, &[2, 9]),
    ];
    for (id, user, mirror_history, gone_to, expected) in rows {
        let report = KnownMirror {
            topic_id: topic.to_bytes().to_vec().into(),
            mirror_topic_id: vec![id].into(),
            reported_by: user.to_owned(),
            partitions: vec![ErasureProgress { mirror_history, gone_to, ..Default::default() }],
            ..Default::default()
        };
        cluster.mirror(MirrorCommand::Register(vec![report.clone()])).unwrap();
        assert_eq!(cluster.mirror(MirrorCommand::Register(vec![report])).unwrap(), 0);
        let table = MetadataTable::from_checkpoint(&cluster.table().checkpoint()).unwrap();
        assert_eq!(Vec::from_iter(table.known_mirrors().of(topic).map(|it| it.partitions[0].gone_to)), expected);
    }
}

#[test]
fn mirror_topic_awaits_queues_until_its_first_recovery_point() {
    let mut cluster = Cluster::of(1);
    let (topic, mirror) = (cluster.creation("copy", 1, 1), "edge".to_owned());
    cluster
        .mirror(MirrorCommand::Create { topic, mirror, source: source("a", 7), awaits_queues: true })
        .expect("created");
    let (id, created, at) = (cluster.topic("copy").id, cluster.table().applied(), Some(Timestamp::new(9)));
    let mut report = |progress| {
        cluster.mirror(MirrorCommand::Report(vec![(id, progress)])).expect("stored");
        let awaits = cluster.topic("copy").live_mirror().is_some_and(|mirror| mirror.awaits_queues);
        (awaits, cluster.table().changed_since(created).count())
    };
    assert_eq!(report(MirrorProgress { caught_up_at: at, ..MirrorProgress::default() }), (true, 0));
    assert_eq!(report(MirrorProgress { synced_at: at, ..MirrorProgress::default() }), (false, 1));
}

#[test]
fn history_takes_only_its_next_revision_survives_a_checkpoint_and_ends_with_its_mirror() {
    let mut cluster = Cluster::of(1);
    let store = |cluster: &mut Cluster, revision: u64, verdict: Option<MirrorVerdict>| {
        let history = Box::new(MirrorHistory { revision, followed: None, verdict });
        cluster.mirror(MirrorCommand::History { mirror: "m".to_owned(), history }).map_err(|error| error.code)
    };
    assert_eq!(store(&mut cluster, 1, None), Err(ErrorCode::InvalidRequest));
    let (changes, _) = cluster.table().lineage().changes.end();
    for name in ["a", "b"] {
        cluster.create_mirror(name, "m", source("far", 1)).unwrap();
    }
    assert_eq!(store(&mut cluster, 1, None), Ok(1));
    assert_eq!(store(&mut cluster, 1, None), Ok(0));
    for revision in [1, 3] {
        assert_eq!(store(&mut cluster, revision, Some(MirrorVerdict::default())), Err(ErrorCode::InvalidRequest));
    }
    assert_eq!(store(&mut cluster, 2, Some(MirrorVerdict::default())), Ok(1));
    assert_eq!(cluster.table().lineage().changes.end().0, changes + 2, "only the topics are changes");

    let restored = MetadataTable::from_checkpoint(&cluster.table().checkpoint()).unwrap();
    assert_eq!(restored.lineage(), cluster.table().lineage());
    assert_eq!(restored.mirror_history("m"), cluster.table().mirror_history("m"));

    cluster.promote("m", &["a"]).unwrap();
    let deletion = cluster.run(MetadataCommand::DeleteTopic { name: "b".to_owned() });
    assert_eq!(code(deletion), Some(ErrorCode::InvalidRequest), "the verdict would go with it");
    assert!(cluster.table().mirror_history("m").is_some());
    cluster.promote("m", &["b"]).unwrap();
    assert_eq!(cluster.table().mirror_history("m"), None);
}
