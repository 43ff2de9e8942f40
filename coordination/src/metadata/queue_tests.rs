//! Tests of the queues in the metadata: generations, repeats, limits, and restored topics.

use std::sync::Arc;

use flowstone_protocol::internal::{ConfigValue, QueueAction, QueueHeldTopics, QueueRequest, QueueStart, QueueTopic};
use flowstone_protocol::{ClusterId, ControlFormat, Error, ErrorCode, Offset, PartitionId, TopicId};

use super::archive::{BackupId, HoldId, Origin};
use super::commands::{AlterClusterConfig, ArchiveCommand, MetadataCommand, RestoreCommand, RestoreTopic};
use super::records::show_topic;
use super::table::MetadataTable;
use super::testing::Cluster;
use crate::access::Authority;
use crate::config::queue::{HOLD_BYTES, LOCK, ORDER};
use crate::coordinator::StateMachine;

const BACKUP: BackupId = BackupId { cluster: ClusterId::new(5), number: 7, random: 8 };
const HOLD: HoldId = HoldId { backup: BACKUP, random: 9 };

/// Returns a cluster with an archive, and without topics.
fn empty() -> Cluster {
    let mut cluster = Cluster::of(1);
    let enable = MetadataCommand::Archive(ArchiveCommand::Enable { id: 3, validate_only: false });
    cluster.run_all(vec![enable]);
    cluster
}

/// Returns a cluster with the topic `jobs` of two partitions. The queue `mail` begins at 10 in the first one.
fn with_mail() -> Cluster {
    let mut cluster = empty();
    cluster.create("jobs", 2, 1);
    assert_eq!(cluster.change_queue(on_jobs(&cluster, QueueAction::Create, &[(0, 10)])), Ok(1));
    cluster
}

fn request(action: QueueAction, name: &str, id: u64) -> QueueRequest {
    QueueRequest { action: action.into(), name: name.to_owned(), id, ..QueueRequest::default() }
}

/// Returns a request for the queue `mail`, with these offsets of partitions of `jobs`.
fn on_jobs(cluster: &Cluster, action: QueueAction, offsets: &[(i32, i64)]) -> QueueRequest {
    let start =
        |&(partition, offset): &(i32, i64)| QueueStart { partition, offset: Some(offset), ..Default::default() };
    let (topic_id, starts) = (show_topic(cluster.topic("jobs").id), offsets.iter().map(start).collect());
    let topics = vec![QueueTopic { name: "jobs".to_owned(), topic_id, starts, ..Default::default() }];
    QueueRequest { topics, known_generation: cluster.table().queue_generation().0, ..request(action, "mail", 1) }
}

fn setting(request: QueueRequest, key: &str, value: &str) -> QueueRequest {
    QueueRequest { set: vec![ConfigValue { key: key.to_owned(), value: value.to_owned() }], ..request }
}

/// Returns the generation and the offset at which `mail` begins in each partition of `jobs`.
fn starts(cluster: &Cluster) -> Vec<(u64, Option<i64>)> {
    let (queue, topic) = (cluster.table().queue("mail").expect("it exists"), cluster.topic("jobs"));
    let starts = topic.entries().map(|(tp, _)| queue.start_in(&topic, tp.partition).expect("it reads the topic"));
    starts.map(|start| (start.generation.0, start.offset.map(Offset::get))).collect()
}

impl Cluster {
    /// Returns the number of records that the request writes. Checks that a checkpoint keeps the result.
    fn change_queue(&mut self, request: QueueRequest) -> Result<usize, Error> {
        let before = self.log.len();
        self.run(MetadataCommand::Queue(Box::new(request)))?;
        let copy = MetadataTable::from_checkpoint(&self.table().checkpoint()).expect("valid");
        assert_eq!(copy.queue_table(), self.table().queue_table());
        Ok(self.log.len() - before)
    }

    /// Replaces `jobs` by a topic that continues `origins`, each with the end of its first partition.
    fn restore_jobs(&mut self, origins: &[(TopicId, i64)]) {
        let origin = |&(topic, end): &(TopicId, i64)| Origin {
            topic,
            ends: vec![Offset::new(end)],
            is_archived: true,
            backup: BACKUP,
        };
        let topic = RestoreTopic {
            create: self.creation("jobs", 2, 1),
            control_format: ControlFormat::WithoutOffset,
            origins: origins.iter().map(origin).collect(),
            cuts: Vec::new(),
            has_records: false,
            hold: Some(HOLD),
            beyond_limits: false,
            writers: Default::default(),
            lost: Vec::new(),
        };
        let restore = MetadataCommand::Restore(RestoreCommand::Topic(Box::new(topic)));
        self.run_all(vec![MetadataCommand::DeleteTopic { name: "jobs".to_owned() }, restore]);
    }
}

#[test]
fn seek_raises_the_generation_of_its_partitions_once() {
    let mut cluster = with_mail();
    let first = cluster.table().queue_generation().0;
    assert_eq!(starts(&cluster), [(first, Some(10)), (first, None)]);
    for action in [QueueAction::Create, QueueAction::Alter, QueueAction::Subscribe] {
        assert_eq!(cluster.change_queue(on_jobs(&cluster, action, &[(0, 99)])), Ok(0), "{action:?}");
    }
    let seek = on_jobs(&cluster, QueueAction::Seek, &[(1, 4)]);
    assert_eq!((cluster.change_queue(seek.clone()), cluster.change_queue(seek)), (Ok(1), Ok(0)));
    assert_eq!(starts(&cluster), [(first, Some(10)), (first + 1, Some(4))]);
    assert_eq!(cluster.change_queue(on_jobs(&cluster, QueueAction::Seek, &[(1, 4)])), Ok(1), "another seek");

    assert_eq!(cluster.change_queue(request(QueueAction::Delete, "mail", 2)), Ok(0), "an earlier queue of that name");
    assert_eq!(cluster.change_queue(request(QueueAction::Delete, "mail", 1)), Ok(1));
    assert_eq!((cluster.table().queues().count(), cluster.table().queue_generation().0), (0, first + 2));
}

#[test]
fn starts_end_at_the_cuts_of_a_restored_topic_and_do_not_apply_to_another_topic() {
    let mut cluster = with_mail();
    let (first, original) = (cluster.table().queue_generation().0, cluster.topic("jobs").id);
    cluster.change_queue(on_jobs(&cluster, QueueAction::Seek, &[(1, 4)])).expect("moved");
    for (origins, offset) in [
        (&[(original, 20)][..], 10),
        (&[(original, 7)], 7),
        (&[(TopicId::new(77), 5), (original, 7)], 5),
        (&[(original, 7), (TopicId::new(77), 5)], 7),
    ] {
        cluster.restore_jobs(origins);
        assert_eq!(starts(&cluster), [(first, Some(offset)), (first + 1, None)], "{origins:?}");
    }
    cluster.restore_jobs(&[]);
    assert_eq!(starts(&cluster), [(first, None), (first, None)]);

    cluster.restore_jobs(&[(original, 7)]);
    cluster.change_queue(on_jobs(&cluster, QueueAction::Seek, &[(1, 2)])).expect("moved");
    assert_eq!(starts(&cluster), [(first, Some(7)), (first + 2, Some(2))], "a seek keeps the other partitions");
    let queue = cluster.table().queue("mail").expect("it exists");
    let metadata = cluster.table().topics().find(|topic| topic.internal).expect("the metadata's topic");
    assert_eq!(queue.start_in(metadata, PartitionId::new(0)), None);
}

#[test]
fn settings_of_a_name_reach_a_subscribed_queue_and_not_a_created_one() {
    let mut cluster = empty();
    let preset = setting(request(QueueAction::Configure, "mail", 9), LOCK, "5s");
    assert_eq!((cluster.change_queue(preset.clone()), cluster.change_queue(preset)), (Ok(1), Ok(0)));
    assert_eq!(cluster.table().queues().count(), 0);
    for (action, seconds) in [(QueueAction::Subscribe, 5), (QueueAction::Subscribe, 5), (QueueAction::Create, 30)] {
        cluster.change_queue(request(action, "mail", 1)).expect("created");
        assert_eq!(cluster.table().queue("mail").map(|queue| queue.settings.lock.as_secs()), Some(seconds));
        let delete = QueueRequest { keeps_settings: true, ..request(QueueAction::Delete, "mail", 1) };
        assert_eq!(cluster.change_queue(delete), Ok(1));
    }
    assert_eq!(cluster.table().queue_table().name_count(), 0);
}

#[test]
fn order_changes_only_without_topics_and_a_topic_has_64_queues() {
    let mut cluster = with_mail();
    let order = setting(request(QueueAction::Alter, "mail", 0), ORDER, "key");
    assert_eq!(cluster.change_queue(order.clone()).map_err(|error| error.code), Err(ErrorCode::InvalidConfig));
    let removal = QueueRequest { remove_topics: vec!["jobs".to_owned()], ..request(QueueAction::Alter, "mail", 0) };
    assert_eq!((cluster.change_queue(removal), cluster.change_queue(order)), (Ok(1), Ok(1)));

    for id in 2..=66 {
        let create = QueueRequest { name: format!("q{id}"), id, ..on_jobs(&cluster, QueueAction::Create, &[]) };
        let refused = cluster.change_queue(create).err().map(|error| error.message.contains("has 64 queues"));
        assert_eq!(refused, (id == 66).then_some(true), "{id}");
    }
}

#[test]
fn cluster_has_10_000_names() {
    let mut cluster = empty();
    for id in 1..=10_001 {
        let created =
            cluster.run(MetadataCommand::Queue(Box::new(request(QueueAction::Subscribe, &id.to_string(), id))));
        assert_eq!(created.is_err(), id == 10_001, "{id}");
    }
    let preset = setting(request(QueueAction::Configure, "mail", 9), LOCK, "5s");
    assert_eq!(cluster.change_queue(preset).map_err(|error| error.code), Err(ErrorCode::InvalidRequest));
}

#[test]
fn restored_cluster_gets_the_queues_once() {
    let old = Arc::clone(with_mail().table().queue_table());
    let mut cluster = empty();
    cluster.change_queue(request(QueueAction::Subscribe, "mail", 2)).expect("created");
    cluster.run_all(vec![MetadataCommand::Restore(RestoreCommand::Begin { hold: HOLD })]);
    let before = cluster.log.len();
    cluster.run_all(vec![MetadataCommand::Restore(RestoreCommand::Queues(Arc::clone(&old))); 2]);
    assert_eq!((cluster.table().queue_table(), cluster.log.len() - before), (&old, 1));
}

#[test]
fn queue_holds_no_topic_that_the_sender_has_not_checked() {
    let mut cluster = with_mail();
    let hold = |names: Vec<String>| QueueRequest {
        held: Some(QueueHeldTopics { names }),
        ..setting(request(QueueAction::Alter, "mail", 1), HOLD_BYTES, "1GiB")
    };
    assert_eq!(cluster.change_queue(hold(Vec::new())).map_err(|error| error.code), Err(ErrorCode::Overloaded));
    assert_eq!(cluster.change_queue(hold(vec!["jobs".to_owned()])), Ok(1));
}

#[test]
fn only_a_queue_that_a_kafka_client_creates_gets_the_clusters_defaults() {
    let mut cluster = empty();
    cluster.create("jobs", 1, 1);
    let set = [("group.share.record.lock.duration.ms", "1m"), ("group.errors.deadletterqueue.topic.name", "jobs")];
    let set = set.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec();
    let alter = AlterClusterConfig { set, unset: Vec::new(), authority: Authority::Local, validate_only: false };
    cluster.run_all(vec![MetadataCommand::AlterClusterConfig(alter)]);
    let requests = [
        on_jobs(&cluster, QueueAction::Subscribe, &[]),
        setting(request(QueueAction::Configure, "preset", 0), LOCK, "5s"),
        request(QueueAction::Subscribe, "preset", 2),
        request(QueueAction::Create, "own", 3),
        request(QueueAction::Subscribe, "own", 4),
    ];
    for request in requests {
        cluster.change_queue(request).expect("allowed");
    }
    let of = |name| {
        let settings = &cluster.table().queue(name).expect("it exists").settings;
        (settings.lock.as_secs(), settings.dead_letter_topic.is_some())
    };
    assert_eq!([of("mail"), of("preset"), of("own")], [(60, false), (5, true), (30, false)]);
}

#[test]
fn queue_of_a_kafka_client_reads_committed_records_and_copies_its_dead_letters() {
    let mut cluster = empty();
    cluster.change_queue(request(QueueAction::Subscribe, "mail", 1)).expect("created");
    let letters = setting(request(QueueAction::Configure, "mail", 1), "errors.deadletterqueue.topic.name", "dead");
    cluster.change_queue(letters).expect("changed");
    let settings = &cluster.table().queue("mail").expect("it exists").settings;
    assert!(settings.reads_committed && settings.copies_dead_records && settings.holds_jobs());
}
