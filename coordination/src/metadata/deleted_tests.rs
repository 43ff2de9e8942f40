//! Tests of deleted topics and queues in the metadata: keeping, coming back, giving way, and what is left of them.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_deliveries::QueueId;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{ConfigValue, FeatureLevelRaised, QueueAction, QueueRequest, QueueTopic};
use flowstone_protocol::{
    BrokerId, Error, ErrorCode, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, Timestamp, TopicId,
    TopicPartition, pb,
};

use super::commands::{AlterClusterConfig, CreateTopic, DeletedCommand, MetadataCommand, MetadataRules, SpaceCommand};
use super::deletion::Deletion;
use super::give_way::{self, Candidate, Purge, Reason};
use super::owed_markers::OwedMarker;
use super::records::show_topic;
use super::table::MetadataTable;
use super::testing::{Cluster, rules};
use super::upkeep;
use super::usage::{DiskUsage, Usage};
use super::wholeness::{self, FoundReplicas, Wholeness};
use crate::access::Authority;
use crate::config::queue::HOLD_BYTES;
use crate::config::topic::TopicConfig;
use crate::coordinator::StateMachine;
use crate::transactions::state::Decision;

const HOUR: Duration = Duration::from_secs(3_600);

fn set(key: &str, value: &str) -> MetadataCommand {
    MetadataCommand::AlterClusterConfig(AlterClusterConfig {
        set: vec![(key.to_owned(), value.to_owned())],
        unset: Vec::new(),
        authority: Authority::Admin,
        validate_only: false,
    })
}

/// Returns a cluster that keeps what is deleted for an hour.
fn keeping(brokers: usize) -> Cluster {
    let mut cluster = Cluster::of(brokers);
    cluster.run_all(vec![set("undelete.window", "1h")]);
    cluster
}

impl Cluster {
    /// Runs a command, and checks that a checkpoint keeps its result.
    fn run_stored(&mut self, command: MetadataCommand) -> Result<(), Error> {
        self.run(command)?;
        let checkpoint = self.table().checkpoint();
        let copy = MetadataTable::from_checkpoint(&checkpoint).expect("valid");
        assert_eq!(copy.checkpoint(), checkpoint);
        assert_eq!(copy.queue_table(), self.table().queue_table());
        assert_eq!(copy.owed_markers(), self.table().owed_markers());
        for deleted in self.table().deleted_topics().all() {
            let copied = copy.deleted_topics().get(deleted.topic.id).expect("kept");
            assert_eq!(copied.topic.partitions, deleted.topic.partitions);
            assert_eq!((&copied.deletion, copied.missed_erasure_at), (&deleted.deletion, deleted.missed_erasure_at));
            assert_eq!((&copied.readers, &copied.inherited), (&deleted.readers, &deleted.inherited));
            assert_eq!((copied.is_unpromised, copied.is_name_reused), (deleted.is_unpromised, deleted.is_name_reused));
        }
        for topic in self.table().topics() {
            assert_eq!(copy.topic(topic.id).expect("stored").absence, topic.absence);
        }
        Ok(())
    }

    fn run_deleted(&mut self, command: DeletedCommand) -> Result<(), Error> {
        self.run_stored(MetadataCommand::Deleted(command))
    }

    fn delete_by(&mut self, name: &str, by: &str) -> TopicId {
        let topic = self.topic(name).id;
        self.run_deleted(DeletedCommand::Delete { topic, by: by.to_owned() }).expect("deleted");
        topic
    }

    fn delete_promised(&mut self, name: &str) -> Result<TopicId, Error> {
        let topic = self.topic(name).id;
        self.run_deleted(DeletedCommand::DeleteNamed { name: name.to_owned(), by: "User:ann".to_owned() })?;
        Ok(topic)
    }

    /// Makes `ads.` a space, in place of the one that it is.
    fn put_space(&mut self, owner: &str, limit: u64, rules: &[&str]) {
        if self.table().spaces().named("ads").is_some() {
            self.run_all(vec![MetadataCommand::Space(Box::new(SpaceCommand::Delete("ads".to_owned())))]);
        }
        let space = pb::Space {
            name: "ads".into(),
            prefix: "ads.".into(),
            owner: owner.into(),
            limits: Some(pb::SpaceLimits { partitions: Some(limit), groups: Some(limit), ..Default::default() }),
            rules: rules.iter().map(|rule| (*rule).to_owned()).collect(),
            ..Default::default()
        };
        self.run_all(vec![MetadataCommand::Space(Box::new(SpaceCommand::Create(space)))]);
    }

    fn undelete(&mut self, topic: TopicId, name: &str) -> Result<(), Error> {
        self.run_deleted(DeletedCommand::Undelete { topic, name: name.to_owned(), without_erasures: false })
    }

    fn run_queue(&mut self, action: QueueAction, name: &str, id: u64, topics: &[&str]) -> Result<(), Error> {
        let topic = |name: &&str| QueueTopic {
            name: (*name).to_owned(),
            topic_id: show_topic(self.topic(name).id),
            ..QueueTopic::default()
        };
        let request = QueueRequest {
            action: action.into(),
            name: name.to_owned(),
            id,
            topics: topics.iter().map(topic).collect(),
            kept_for: Some("User:ann".to_owned()),
            ..QueueRequest::default()
        };
        self.run_stored(MetadataCommand::Queue(Box::new(request)))
    }
}

#[test]
fn new_cluster_keeps_deletions_and_so_does_an_upgraded_one() {
    let rules = MetadataRules { undelete_window: HOUR, ..rules() };
    let new = MetadataTable::from_checkpoint(&Cluster::with_rules(&[""], rules.clone()).table().checkpoint());
    assert_eq!(new.expect("valid").default_undelete_window(), Some(HOUR));

    let mut upgraded = Cluster::of_old_release(5, rules);
    upgraded.apply(Kind::FeatureLevelRaised(FeatureLevelRaised { feature_level: 6, undelete_window_ms: None }));
    upgraded.run_all(vec![MetadataCommand::RaiseFeatureLevel]);
    upgraded.create("orders", 1, 1);
    upgraded.delete_by("orders", "User:ann");
    assert!(!upgraded.table().deleted_topics().is_empty());
    let reread = MetadataTable::from_checkpoint(&upgraded.table().checkpoint()).expect("valid");
    assert_eq!(reread.undelete_window(), HOUR, "a broker's own configuration does not count");
}

#[test]
fn deleted_topic_frees_its_name_and_returns_with_its_replicas() {
    let mut cluster = keeping(3);
    cluster.create("orders", 2, 3);
    let before = cluster.topic("orders");
    let load = cluster.table().load(BrokerId::new(1));
    let id = cluster.delete_by("orders", "User:ann");
    assert_eq!((cluster.table().topic(id), cluster.table().partition_count()), (None, 0));
    assert_eq!(cluster.table().load(BrokerId::new(1)).replicas, load.replicas - 2);

    let repeated = CreateTopic { topic_id: id, ..cluster.creation("orders", 2, 3) };
    assert!(cluster.run(MetadataCommand::CreateTopic(repeated)).is_err(), "two topics would share their folders");
    cluster.create("orders", 1, 3);
    let refusal = cluster.undelete(id, "orders").expect_err("taken");
    assert!(refusal.code == ErrorCode::TopicAlreadyExists && refusal.message.contains("--as"), "{refusal}");
    assert_eq!(cluster.undelete(id, "no name").expect_err("invalid").code, ErrorCode::InvalidTopicName);

    let seen = cluster.table().applied();
    for _ in 0..2 {
        cluster.undelete(id, "orders-old").expect("back");
    }
    let after = cluster.topic("orders-old");
    assert_eq!((after.id, &after.partitions), (id, &before.partitions));
    assert_eq!(cluster.table().changed_since(seen).map(|topic| topic.id).collect::<Vec<_>>(), [id]);
    assert_eq!(cluster.undelete(id, "other").expect_err("not kept").code, ErrorCode::UnknownTopic);
}

#[test]
fn last_deletion_of_a_name_comes_first_although_the_clock_stands_still() {
    let mut cluster = keeping(1);
    let mut newest_first = Vec::new();
    for _ in 0..5 {
        cluster.create("orders", 1, 1);
        newest_first.insert(0, cluster.delete_by("orders", "User:ann"));
    }
    let named = cluster.table().deleted_topics().named("orders");
    assert_eq!(named.map(|deleted| deleted.topic.id).collect::<Vec<_>>(), newest_first);
}

#[test]
fn topic_that_missed_an_erasure_returns_only_on_demand() {
    let mut cluster = keeping(1);
    cluster.create("customers", 1, 1);
    let topic = cluster.delete_by("customers", "User:ann");
    cluster.run_deleted(DeletedCommand::MissErasure(vec![topic])).expect("marked");
    assert!(cluster.undelete(topic, "other").expect_err("refused").message.contains("--without-erasures"));
    let forced = DeletedCommand::Undelete { topic, name: "other".to_owned(), without_erasures: true };
    cluster.run_deleted(forced).expect("back");
    assert!(cluster.run_deleted(DeletedCommand::MissErasure(vec![topic])).expect_err("living").is_retriable());
}

#[test]
fn deleted_topic_expires_only_on_the_earliest_clock() {
    let mut cluster = keeping(1);
    cluster.create("orders", 1, 1);
    let topic = cluster.delete_by("orders", "User:ann");
    cluster.run_all(vec![set("undelete.window", "0s")]);
    let Deletion { at, until, .. } = cluster.table().deleted_topics().get(topic).expect("kept").deletion;
    assert_eq!(until.get() - at.get(), 3_600_000);
    for too_early in [None, Some(Timestamp::new(until.get() - 1))] {
        assert_eq!(give_way::due(cluster.table(), too_early), []);
    }
    assert_eq!(give_way::due(cluster.table(), Some(until)), [Purge { topic, reason: Reason::Expired }]);

    let seen = cluster.table().applied();
    cluster.run_deleted(DeletedCommand::Purge(vec![topic, topic])).expect("purged");
    assert_eq!(cluster.table().deleted_since(seen), Some(vec![topic]), "groups must forget their offsets now");
}

#[test]
fn lowered_limits_of_the_cluster_neither_purge_nor_refuse_a_deleted_topic() {
    let mut cluster = keeping(1);
    for name in ["orders", "bills", "living"] {
        cluster.create(name, 2, 1);
    }
    let (orders, bills) = (cluster.delete_promised("orders").expect("kept"), cluster.delete_by("bills", "User:ann"));
    cluster.run_all(vec![set("limits.partitions", "1"), set("limits.topics", "1")]);
    assert_eq!(give_way::due(cluster.table(), None), []);
    cluster.undelete(orders, "orders").expect("back");
    cluster.undelete(bills, "bills").expect("back");
}

#[test]
fn too_many_deletions_are_refused_if_promised_and_cost_only_unpromised_ones_otherwise() {
    let rules = MetadataRules { partitions_per_topic_max: 10_000, partitions_max: 20_000, ..rules() };
    let mut cluster = Cluster::with_rules(&[""], rules);
    cluster.run_all(vec![set("undelete.window", "1h")]);
    cluster.create("precious", 1, 1);
    cluster.delete_by("precious", "User:ann");
    let mut delete = |is_promised| {
        cluster.create("scratch", 10_000, 1);
        let (topic, by) = (cluster.topic("scratch").id, "User:bob".to_owned());
        let command = match is_promised {
            true => DeletedCommand::DeleteNamed { name: "scratch".to_owned(), by },
            false => DeletedCommand::Delete { topic, by },
        };
        cluster.run(MetadataCommand::Deleted(command)).expect("deleted");
        topic
    };
    let [_, _, topic, _] = [true, true, false, false].map(&mut delete);
    assert_eq!(give_way::due(cluster.table(), None), [Purge { topic, reason: Reason::TooMany }]);
    cluster.create("one-more", 1, 1);
    let refusal = cluster.delete_promised("one-more").expect_err("refused");
    assert!(refusal.message.contains("--now"), "{refusal}");
}

#[test]
fn topics_and_queues_return_to_their_space_under_a_lowered_limit_and_a_newer_rule() {
    let mut cluster = keeping(1);
    for name in ["ads.a", "ads.b", "outside"] {
        cluster.create(name, 3, 1);
    }
    cluster.put_space("", 2, &[]);
    cluster.run_queue(QueueAction::Create, "ads.mail", 1, &["outside"]).expect("created");
    cluster.run_queue(QueueAction::Create, "ads.post", 2, &["outside"]).expect("created");
    cluster.run_queue(QueueAction::Delete, "ads.mail", 1, &[]).expect("deleted");
    let [a, b, outside] = ["ads.a", "ads.b", "outside"].map(|name| cluster.delete_promised(name).expect("kept"));
    cluster.put_space("", 1, &["replicas>=3"]);
    cluster.undelete(a, "ads.a").expect("back");
    cluster.undelete(b, "ads.old").expect("back");
    cluster.run_queue(QueueAction::Undelete, "ads.mail", 1, &[]).expect("back");
    assert_eq!(cluster.undelete(outside, "ads.new").expect_err("new there").code, ErrorCode::PolicyViolation);
}

#[test]
fn returns_fill_a_space_to_at_most_twice_its_limit() {
    let mut cluster = keeping(1);
    cluster.put_space("", 2, &[]);
    let deleted = ["ads.a", "ads.b", "ads.c"].map(|name| {
        cluster.create(name, 2, 1);
        (cluster.delete_promised(name).expect("kept"), name)
    });
    let refusals = deleted.map(|(topic, name)| cluster.undelete(topic, name).err().map(|refusal| refusal.code));
    assert_eq!(refusals, [None, None, Some(ErrorCode::PolicyViolation)]);
}

#[test]
fn topic_returns_with_its_earlier_value_of_a_default_that_would_now_delete_records() {
    let mut cluster = keeping(1);
    cluster.create("orders", 1, 1);
    let topic = cluster.delete_by("orders", "User:ann");
    cluster.run_all(vec![set("topic.retention.ms", "1h"), set("topic.delete.retention.ms", "30d")]);
    cluster.undelete(topic, "orders").expect("back");
    assert_eq!(cluster.topic("orders").overrides, [("retention.ms".to_owned(), "604800000".to_owned())].into());
}

#[test]
fn deletion_knows_whether_its_name_was_used_again() {
    let mut cluster = keeping(1);
    let ids = ["orders", "bills", "orders"].map(|name| {
        cluster.create(name, 1, 1);
        cluster.delete_by(name, "User:ann")
    });
    let reused =
        |cluster: &Cluster| ids.map(|id| cluster.table().deleted_topics().get(id).expect("kept").is_name_reused);
    assert_eq!(reused(&cluster), [true, false, false]);
    cluster.create("bills", 1, 1);
    cluster.run_stored(MetadataCommand::DeleteTopic { name: "bills".to_owned() }).expect("deleted for good");
    assert_eq!(reused(&cluster), [true, true, false]);
}

#[test]
fn time_as_a_deleted_topic_prolongs_retention_until_the_old_records_are_due() {
    let mut cluster = keeping(1);
    let settings = [("cleanup.policy", "compact,delete"), ("retention.ms", "2h"), ("delete.retention.ms", "1h")];
    let configs = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let creation = CreateTopic { configs, ..cluster.creation("orders", 1, 1) };
    cluster.run_all(vec![MetadataCommand::CreateTopic(creation)]);
    let topic = cluster.topic("orders").id;
    let mut table = cluster.table().clone();
    let start = Timestamp::new(1 << 40);
    let mut run_at = |hours: u32, command| {
        let at = Offset::new(table.applied().get() + 1);
        for record in table.decide(MetadataCommand::Deleted(command), start.after(hours * HOUR)).0 {
            table.apply(record, at).expect("valid");
        }
        let topic = table.topic_or_deleted(topic).expect("known");
        let own = TopicConfig::resolve(&table.inherited(topic), &topic.overrides).expect("valid");
        let config = topic.absence.iter().fold(own, |own, absence| absence.prolonged(own));
        (config.retention.expect("set"), config.compaction.expect("set").tombstones_kept)
    };
    let delete = || DeletedCommand::Delete { topic, by: "User:ann".to_owned() };
    let undelete = || DeletedCommand::Undelete { topic, name: "orders".to_owned(), without_erasures: false };
    run_at(0, delete());
    assert_eq!(run_at(1, undelete()), (3 * HOUR, 2 * HOUR));
    run_at(2, delete());
    assert_eq!(run_at(3, undelete()), (4 * HOUR, 3 * HOUR));
    assert_eq!(run_at(4, DeletedCommand::MakeAbsencesUp(start.after(4 * HOUR))), (4 * HOUR, 3 * HOUR));
    assert_eq!(run_at(5, DeletedCommand::MakeAbsencesUp(start.after(5 * HOUR))), (2 * HOUR, HOUR));
}

#[test]
fn victims_are_as_few_as_the_shortage_needs() {
    let check = |deleted: &[(&str, u64)], needed, wanted: &[usize]| {
        let deletions: Vec<_> = (0..)
            .zip(deleted)
            .map(|(at, (user, _))| Deletion::new(user, Timestamp::new(at), HOUR).expect("kept"))
            .collect();
        let candidates =
            deletions.iter().enumerate().map(|(id, deletion)| Candidate { id, deletion, size: deleted[id].1 });
        assert_eq!(give_way::chosen(candidates, needed), wanted, "{needed} of {deleted:?}");
    };
    check(&[("ann", 5)], 0, &[]);
    check(&[("ann", 5), ("ann", 5)], 1, &[0]);
    check(&[("ann", 1), ("ann", 1), ("ann", 50)], 10, &[2]);
    check(&[("ann", 5), ("bob", 4), ("bob", 4), ("bob", 4)], 8, &[1, 2]);
    check(&[("ann", 5), ("bob", 0), ("bob", 4)], 100, &[0, 2]);
}

#[test]
fn disk_takes_deleted_topics_only_before_it_refuses_producers() {
    let needed = |free_bytes| give_way::shortage(DiskUsage { free_bytes, total_bytes: 1_000, is_full: false }, 20);
    assert_eq!([200, 120, 110].map(needed), [0, 0, 10]);
}

#[test]
fn owed_markers_keep_their_order_and_their_bound() {
    let mut cluster = keeping(1);
    cluster.create("orders", 1, 1);
    let topic = cluster.delete_by("orders", "User:ann");
    let tp = TopicPartition::new(topic, PartitionId::new(0));
    let producer = ProducerId::new(7);
    let marker = |epoch| {
        let decision =
            Decision { producer, epoch: ProducerEpoch::new(epoch), number: None, commit: true, begins_next: true };
        OwedMarker::new(tp.partition, decision, LeaderEpoch::new(1))
    };
    for epoch in [1, 1].into_iter().chain(2..60) {
        cluster.run_deleted(DeletedCommand::OweMarkers { topic, markers: vec![marker(epoch)] }).expect("stored");
    }
    cluster.undelete(topic, "orders").expect("back");
    let late = DeletedCommand::OweMarkers { topic, markers: vec![marker(60)] };
    assert!(cluster.run_deleted(late).expect_err("living").is_retriable());
    for epoch in 1..=4 {
        let owed = cluster.table().owed_markers();
        assert_eq!(owed.next().collect::<Vec<_>>(), [(tp, marker(epoch))]);
        assert!(owed.holds_up(tp, producer) && !owed.holds_up(tp, ProducerId::new(8)));
        assert!(owed.comes_too_early(tp, marker(epoch + 1).decision));
        assert!(!owed.comes_too_early(tp, marker(epoch).decision));
        cluster.run_deleted(DeletedCommand::MarkersWritten { topic, markers: vec![marker(epoch)] }).expect("noted");
    }
    assert!(!cluster.table().owed_markers().holds_up(tp, producer));
}

#[test]
fn topic_is_whole_only_with_the_files_of_a_majority() {
    let mut cluster = keeping(3);
    cluster.create("orders", 1, 3);
    let tp = TopicPartition::new(cluster.topic("orders").id, PartitionId::new(0));
    cluster.lead(tp, 1, 1);
    let topic = cluster.topic("orders");
    let judge = |cluster: &Cluster, answers: &[(i32, bool)]| {
        let mut found = FoundReplicas::new();
        for (broker, has_files) in answers {
            let broker = BrokerId::new(*broker);
            let own = topic.entries().flat_map(|(_, entry)| entry.places()).filter(|place| place.broker == broker);
            found.insert(broker, own.filter(|_| *has_files).map(|place| place.replica).collect());
        }
        Wholeness::of(cluster.table(), &topic, &found)
    };
    let incomplete = Wholeness { incomplete: vec![tp.partition], awaited: BTreeSet::new() };
    let awaits_third = Wholeness { incomplete: Vec::new(), awaited: BTreeSet::from([BrokerId::new(3)]) };
    assert_eq!(judge(&cluster, &[(1, true), (2, true)]), Wholeness::default());
    assert_eq!(judge(&cluster, &[(1, true), (2, false)]), awaits_third);
    assert_eq!(judge(&cluster, &[(1, false), (2, false)]), incomplete);
    cluster.fence(3);
    cluster.try_register(3, 33).expect("a new disk");
    assert_eq!(judge(&cluster, &[(1, true), (2, false)]), incomplete);
}

#[test]
fn decommission_leaves_a_deleted_topic_its_majority_which_is_healed_when_it_returns() {
    let mut cluster = keeping(4);
    cluster.create_on("orders", &[&[2, 3, 4]]);
    let topic = cluster.delete_by("orders", "User:ann");
    cluster.fence(4);
    cluster.run_all(vec![MetadataCommand::DecommissionBroker { broker: BrokerId::new(4), validate_only: false }]);
    let needed = |broker| wholeness::needing(cluster.table(), BrokerId::new(broker)).count();
    assert_eq!([1, 2, 3].map(needed), [0, 1, 1]);
    cluster.undelete(topic, "orders").expect("back");
    cluster.run_all(upkeep::due(cluster.table(), &Usage::default(), 8, 1));
    cluster.finish_moves();
    let orders = cluster.topic("orders");
    let places = orders.entries().flat_map(|(_, entry)| entry.places());
    assert_eq!(places.map(|place| place.broker.get()).collect::<BTreeSet<_>>(), BTreeSet::from([1, 2, 3]));
}

#[test]
fn broker_with_the_only_replica_of_a_deleted_topic_is_not_decommissioned() {
    let mut cluster = keeping(4);
    cluster.create_on("orders", &[&[4]]);
    let topic = cluster.delete_by("orders", "User:ann");
    cluster.fence(4);
    let decommission = || MetadataCommand::DecommissionBroker { broker: BrokerId::new(4), validate_only: false };
    let refusal = cluster.run(decommission()).expect_err("refused");
    assert!(refusal.message.contains("flowstone topic purge orders"), "{refusal}");
    cluster.run_deleted(DeletedCommand::Purge(vec![topic])).expect("purged");
    cluster.run_all(vec![decommission()]);
}

#[test]
fn queue_follows_a_topic_to_its_new_name_in_any_order() {
    let check = |delete_queue_first: bool, undelete_queue_first: bool| {
        let mut cluster = keeping(1);
        cluster.create("jobs", 1, 1);
        cluster.run_queue(QueueAction::Create, "mail", 1, &["jobs"]).expect("created");
        let start = |cluster: &Cluster, queue, topic| {
            cluster.table().queue(queue).expect("there").start_in(&cluster.topic(topic), PartitionId::new(0))
        };
        let before = start(&cluster, "mail", "jobs");
        if delete_queue_first {
            cluster.run_queue(QueueAction::Delete, "mail", 1, &[]).expect("deleted");
        }
        let topic = cluster.delete_by("jobs", "User:ann");
        cluster.run_queue(QueueAction::Delete, "mail", 1, &[]).expect("deleted");
        assert!(cluster.table().queue("mail").is_none());
        if undelete_queue_first {
            cluster.run_queue(QueueAction::Undelete, "post", 1, &[]).expect("back");
        }
        cluster.undelete(topic, "jobs-old").expect("back");
        cluster.run_queue(QueueAction::Undelete, "post", 1, &[]).expect("back");
        assert_eq!(start(&cluster, "post", "jobs-old"), before);
        assert_eq!(cluster.table().queue_table().deleted().count(), 0);
    };
    for (delete_queue_first, undelete_queue_first) in [(false, false), (false, true), (true, false), (true, true)] {
        check(delete_queue_first, undelete_queue_first);
    }
}

#[test]
fn topic_returns_to_the_hold_of_a_deleted_queue_and_not_to_a_queue_that_removed_it() {
    let mut cluster = keeping(1);
    cluster.create("jobs", 1, 1);
    let alter =
        |name: &str| QueueRequest { action: QueueAction::Alter.into(), name: name.to_owned(), ..Default::default() };
    cluster.run_queue(QueueAction::Create, "left", 1, &["jobs"]).expect("created");
    cluster.run_queue(QueueAction::Create, "holding", 2, &["jobs"]).expect("created");
    let hold = vec![ConfigValue { key: HOLD_BYTES.to_owned(), value: "1GiB".to_owned() }];
    cluster.run_all(vec![MetadataCommand::Queue(Box::new(QueueRequest { set: hold, ..alter("holding") }))]);
    let topic = cluster.delete_by("jobs", "User:ann");
    let removal = QueueRequest { remove_topics: vec!["jobs".to_owned()], ..alter("left") };
    cluster.run_all(vec![MetadataCommand::Queue(Box::new(removal))]);
    cluster.run_queue(QueueAction::Delete, "holding", 2, &[]).expect("deleted");

    cluster.undelete(topic, "jobs").expect("back");
    let holds = cluster.table().holds_in(&cluster.topic("jobs"), flowstone_protocol::PartitionId::new(0));
    assert_eq!(Vec::from_iter(holds.iter().map(|hold| (hold.queue, hold.bytes_max))), [(2, u64::MAX)]);
    cluster.run_queue(QueueAction::Undelete, "holding", 2, &[]).expect("back");
    assert_eq!(cluster.table().queue_table().reading("jobs").map(|queue| queue.id).collect::<Vec<_>>(), [QueueId(2)]);
}

#[test]
fn deleted_queues_stay_and_return_at_the_limit_of_their_topic() {
    let mut cluster = keeping(1);
    cluster.create("jobs", 1, 1);
    for id in 1..=64 {
        cluster.run_queue(QueueAction::Create, "mail", id, &["jobs"]).expect("created");
        cluster.run_queue(QueueAction::Delete, "mail", id, &[]).expect("deleted");
    }
    for id in 65..=128 {
        cluster
            .run_queue(QueueAction::Create, &format!("q{id}"), id, &["jobs"])
            .expect("deleted queues refuse nothing");
    }
    assert_eq!(give_way::due_queues(cluster.table(), None), []);
    let refusal = cluster.run_queue(QueueAction::Delete, "q65", 65, &[]).expect_err("it could not be undone");
    assert!(refusal.message.contains("`flowstone queue delete q65 --now`"), "{refusal}");

    cluster.run_queue(QueueAction::Undelete, "old", 1, &[]).expect("a return passes the limit");
    cluster.run_queue(QueueAction::Delete, "q65", 65, &[]).expect("the return has made a place");
    cluster.run_queue(QueueAction::Create, "new", 129, &["jobs"]).expect_err("64 are living");
    cluster.run_queue(QueueAction::Purge, "", 2, &[]).expect("purged");
    assert_eq!(
        cluster.run_queue(QueueAction::Undelete, "gone", 2, &[]).expect_err("gone").code,
        ErrorCode::UnknownQueue
    );
    assert_eq!(give_way::due_queues(cluster.table(), Some(Timestamp::new(i64::MAX))).len(), 63);
}
