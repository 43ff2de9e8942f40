//! Tests how the controller's commands change the cluster metadata.

use flowstone_protocol::{BrokerId, LeaderEpoch, Offset, ReplicaId, Timestamp, TopicId, TopicPartition};

use super::change::{Leader, PartitionEntry};
use super::commands::{
    AlterClusterConfig, AlterTopic, Leadership, MetadataCommand, MetadataReply, MetadataRules, MovePartition,
    MoveProgress, RecoverPartition, Registration, ReplaceBroker,
};
use super::table::{BrokerEntry, METADATA_PARTITION, METADATA_TOPIC, MetadataTable, ReplicaLocation};
use super::testing::{Cluster, registration, rules};
use crate::config::topic::{FlushPolicy, TopicConfig, TopicOverrides};
use crate::coordinator::StateMachine;
use crate::internal_topics::InternalTopic;

fn broker(cluster: &Cluster, id: i32) -> BrokerEntry {
    BrokerEntry::clone(cluster.table().broker(BrokerId::new(id)).expect("registered"))
}

fn entry(cluster: &Cluster, tp: TopicPartition) -> PartitionEntry {
    cluster.table().partition(tp).expect("there").clone()
}

fn only(cluster: &Cluster, topic: &str) -> TopicPartition {
    cluster.topic(topic).entries().next().expect("one").0
}

fn brokers_of(places: &[ReplicaLocation]) -> Vec<i32> {
    places.iter().map(|place| place.broker.get()).collect()
}

fn observers(cluster: &Cluster) -> Vec<i32> {
    cluster.table().observers().map(|place| place.broker.get()).collect()
}

fn progress(cluster: &mut Cluster, tp: TopicPartition, may_remove: bool, removed: &[ReplicaId]) {
    let wanted = entry(cluster, tp).replicas().iter().map(|place| place.replica).collect();
    let progress = MoveProgress { tp, may_remove, removed: removed.to_vec(), wanted, seed: cluster.draw() };
    cluster.run(MetadataCommand::MoveProgress(progress)).expect("registered");
}

fn recovery(
    cluster: &mut Cluster,
    tp: TopicPartition,
    survivor: ReplicaLocation,
    known_lost: Vec<ReplicaId>,
) -> RecoverPartition {
    let seed = cluster.draw();
    let (survivor, reason) = (survivor.replica, "the others burnt".to_owned());
    RecoverPartition {
        tp,
        survivor,
        survives_as: None,
        known_lost,
        reason,
        seed,
        validate_only: false,
        lost: Vec::new(),
    }
}

#[test]
fn restarted_broker_keeps_replica_and_changes_address() {
    let mut cluster = Cluster::of(4);
    let written = cluster.log.len();
    let same = |cluster: &Cluster, id: i32| registration(id, id as u128, "", cluster.incarnation(id));
    let again = same(&cluster, 4);
    cluster.run(MetadataCommand::RegisterBroker(again)).expect("a repeated registration succeeds");
    assert_eq!(cluster.log.len(), written, "nothing new");

    let before = broker(&cluster, 4);
    let moved = Registration { client_address: "10.0.0.9:7070".to_owned(), incarnation: 9, ..same(&cluster, 4) };
    let reply = cluster.run(MetadataCommand::RegisterBroker(moved)).expect("its address changed");
    let after = broker(&cluster, 4);
    assert_eq!((after.client_address.as_str(), after.incarnation), ("10.0.0.9:7070", 9));
    assert_eq!(after.metadata_replica, before.metadata_replica, "the same directory has the same replica");
    assert!(matches!(reply, MetadataReply::Registered { is_initial_voter: false, .. }), "{reply:?}");

    let reply = cluster.try_register(2, 2).expect("an initial voter");
    let MetadataReply::Registered { metadata_replica, is_initial_voter: true } = reply else { panic!("{reply:?}") };
    assert_eq!(metadata_replica, ReplicaId::new(1_002), "the value from the bootstrap");
    assert_eq!(observers(&cluster), [4]);
}

#[test]
fn addresses_for_kafka_clients_are_stored() {
    let listeners = registration(1, 1, "", 1).kafka_listeners;
    assert_eq!(listeners.len(), 1);
    assert_eq!(broker(&Cluster::of(1), 1).kafka_listeners, listeners);
}

#[test]
fn second_copy_of_data_directory_is_refused() {
    let mut cluster = Cluster::of(4);
    let checked = Some(cluster.incarnation(4));
    let copy = |port: u16, incarnation, replaces| {
        let peer_address = format!("10.0.0.9:{port}");
        let registration = Registration { peer_address, replaces, ..registration(4, 4, "", incarnation) };
        MetadataCommand::RegisterBroker(registration)
    };
    cluster.run(copy(1, 101, checked)).expect("the earlier incarnation has stopped");
    cluster.run(copy(1, 101, checked)).expect("the same incarnation registers again");
    let error = cluster.run(copy(2, 102, checked)).expect_err("a newer incarnation has registered");
    assert!(error.is_retriable() && error.message.contains("is a copy"), "{error}");
    assert_eq!(broker(&cluster, 4).incarnation, 101);
    cluster.run(copy(2, 102, Some(101))).expect("it was checked again");
    cluster.fence(4);
    cluster.run(copy(3, 103, checked)).expect("the session has ended");
}

#[test]
fn restart_ends_fencing_but_not_draining() {
    let mut cluster = Cluster::of(4);
    let id = BrokerId::new(4);
    let drain = |undo| MetadataCommand::DrainBroker { broker: id, undo, seed: 1, validate_only: false };
    let earlier = cluster.incarnation(4);
    cluster.run(drain(false)).expect("the broker has no replicas");
    cluster.fence(4);
    cluster.restart(4);
    let known = broker(&cluster, 4);
    assert!(known.draining && !known.fenced, "the broker is alive and still draining: {known:?}");
    let written = cluster.log.len();
    cluster.run(MetadataCommand::FenceBroker { broker: id, incarnation: earlier }).expect("ignored");
    cluster
        .run(MetadataCommand::UnfenceBroker { broker: id, incarnation: cluster.incarnation(4) })
        .expect("a repeated command succeeds");
    assert_eq!(cluster.log.len(), written, "a command for the previous incarnation has no effect");
    cluster.run(drain(true)).expect("stops");
    cluster.run(drain(true)).expect("a repeated command succeeds");
    assert_eq!(cluster.log.len(), written + 1);
    assert!(broker(&cluster, 4).takes_replicas());
}

#[test]
fn validate_only_writes_no_records() {
    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[1, 2, 3], &[2, 3, 1]]);
    cluster.fence(3);
    let written = cluster.log.len();
    let tp = only(&cluster, "t");
    let ids: Vec<BrokerId> = [4, 2, 1].map(BrokerId::new).to_vec();
    let (old, new) = (BrokerId::new(3), BrokerId::new(4));
    let wanted =
        MovePartition { topic: "t".to_owned(), partition: 0, brokers: ids.clone(), seed: 1, validate_only: true };
    let (moves, _) = cluster.moves(MetadataCommand::MovePartition(wanted));
    assert_eq!((moves[0].to.clone(), moves[0].from.len()), (ids, 3));
    let (moves, _) =
        cluster.moves(MetadataCommand::DrainBroker { broker: new, undo: false, seed: 1, validate_only: true });
    assert_eq!(moves, [], "the broker has no replicas");
    let replace = ReplaceBroker { old, new, seed: 1, validate_only: true };
    let (moves, more) = cluster.moves(MetadataCommand::ReplaceBroker(replace));
    assert_eq!((moves.len(), more), (3, false), "two of the topic, one of the metadata");
    let survivor = *entry(&cluster, tp).replicas().first().expect("three");
    let lost = entry(&cluster, tp).replicas()[1..].iter().map(|place| place.replica).collect();
    let asked = RecoverPartition { validate_only: true, ..recovery(&mut cluster, tp, survivor, lost) };
    let reply = cluster.run(MetadataCommand::RecoverPartition(asked)).expect("two of three are lost");
    assert!(matches!(reply, MetadataReply::Recovered { given_up } if given_up.len() == 3));
    assert_eq!(cluster.log.len(), written);
}

#[test]
fn leader_report_with_older_epoch_is_ignored() {
    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[1, 2, 3]]);
    let tp = only(&cluster, "t");
    let leader =
        |cluster: &Cluster| entry(cluster, tp).leader().map(|Leader { broker, epoch }| (broker.get(), epoch.get()));
    let tell = |cluster: &mut Cluster, from: i32, replica: ReplicaId, epoch: i32| {
        let leaders = vec![Leadership { tp, replica, epoch: LeaderEpoch::new(epoch) }];
        cluster.run(MetadataCommand::LeadersChanged { broker: BrokerId::new(from), leaders }).expect("registered");
    };
    let replicas: Vec<ReplicaId> = entry(&cluster, tp).replicas().iter().map(|place| place.replica).collect();
    assert_eq!(leader(&cluster), None);
    tell(&mut cluster, 2, replicas[1], 3);
    assert_eq!(leader(&cluster), Some((2, 3)));
    for (from, replica, epoch) in
        [(1, replicas[0], 2), (1, replicas[0], 3), (4, replicas[0], 9), (1, ReplicaId::new(1), 9)]
    {
        let written = cluster.log.len();
        tell(&mut cluster, from, replica, epoch);
        assert_eq!((leader(&cluster), cluster.log.len()), (Some((2, 3)), written), "from {from} in epoch {epoch}");
    }
    assert_eq!(cluster.table().load(BrokerId::new(2)).leads, 1);
    tell(&mut cluster, 3, replicas[2], 4);
    assert_eq!(leader(&cluster), Some((3, 4)));
    assert_eq!(cluster.table().load(BrokerId::new(2)).leads, 0);
    cluster.move_to("t", 0, &[1, 2, 4]).expect("moves");
    assert_eq!(leader(&cluster), Some((3, 4)), "it leads until leadership is transferred");
    progress(&mut cluster, tp, true, &[]);
    assert_eq!(leader(&cluster), Some((3, 4)));
    // One heartbeat reports two leader epochs, the later one first.
    let of = |replica: usize, epoch: i32| Leadership { tp, replica: replicas[replica], epoch: LeaderEpoch::new(epoch) };
    let leaders = vec![of(2, 8), of(2, 6)];
    cluster.run(MetadataCommand::LeadersChanged { broker: BrokerId::new(3), leaders }).expect("registered");
    assert_eq!(leader(&cluster), Some((3, 8)));
    // Reports about a partition or topic that is gone are ignored.
    let gone = TopicPartition { topic: TopicId::new(5), ..tp };
    let leaders = vec![Leadership { tp: gone, replica: replicas[0], epoch: LeaderEpoch::new(9) }];
    cluster.run(MetadataCommand::LeadersChanged { broker: BrokerId::new(1), leaders }).expect("ignored");
}

#[test]
fn changed_topics_exclude_leader_changes() {
    let mut cluster = Cluster::of(3);
    cluster.create("a", 2, 3);
    cluster.create("b", 2, 3);
    let changed = |cluster: &Cluster, since| {
        let names: Vec<&str> = cluster.table().changed_since(since).map(|topic| topic.name.as_str()).collect();
        names.join(" ")
    };
    let start = cluster.table().applied();
    assert_eq!(changed(&cluster, start), "");
    let tp = only(&cluster, "b");
    cluster.lead(tp, 1, 1);
    assert_eq!(changed(&cluster, start), "", "no topic changed");
    let turned: Vec<i32> = brokers_of(entry(&cluster, tp).replicas()).into_iter().rev().collect();
    cluster.move_to("b", 0, &turned).expect("another order");
    cluster.create("c", 1, 1);
    assert_eq!(changed(&cluster, start), "b c");
    let later = cluster.table().applied();
    cluster.run(MetadataCommand::DeleteTopic { name: "c".to_owned() }).expect("deleted");
    assert_eq!(changed(&cluster, later), "");
    assert_eq!(changed(&cluster, Offset::new(-1)), format!("{METADATA_TOPIC} a b"), "each once");
}

fn configure(set: &[(&str, &str)], unset: &[&str], validate_only: bool) -> MetadataCommand {
    MetadataCommand::AlterClusterConfig(AlterClusterConfig {
        set: set.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        unset: unset.iter().map(|key| (*key).to_owned()).collect(),
        authority: crate::access::Authority::Operator,
        validate_only,
    })
}

#[test]
fn user_topics_inherit_cluster_defaults_and_internal_ones_do_not() {
    let relaxed = TopicOverrides::from([("flowstone.flush".to_owned(), "relaxed".to_owned())]);
    let relaxed_rules = MetadataRules { topic_defaults: relaxed, ..rules() };
    let mut cluster = Cluster::with_rules(&["", "", ""], relaxed_rules);
    cluster.create("t", 1, 3);
    let seed = cluster.draw();
    let ensure =
        MetadataCommand::EnsureInternalTopic { topic: InternalTopic::Transactions, topic_id: TopicId::new(5), seed };
    cluster.run(ensure).expect("made");
    let flush = |cluster: &Cluster, topic: &str| {
        let topic = cluster.topic(topic);
        TopicConfig::resolve(&cluster.table().inherited(&topic), &topic.overrides).expect("valid").flush
    };
    assert_eq!(flush(&cluster, "t"), FlushPolicy::Relaxed, "the settings from the bootstrap");
    assert_eq!(flush(&cluster, "__transaction_state"), FlushPolicy::Quorum);

    let followed = |cluster: &mut Cluster, command: MetadataCommand| {
        let (since, written) = (cluster.table().applied(), cluster.log.len());
        cluster.run(command).expect("valid");
        let names = cluster.table().changed_since(since).map(|topic| topic.name.as_str()).collect::<Vec<_>>().join(" ");
        (names, cluster.log.len() - written)
    };
    let quorum = [("topic.flowstone.flush", "quorum")];
    assert_eq!(followed(&mut cluster, configure(&quorum, &[], true)), (String::new(), 0), "validation changes nothing");
    assert_eq!(flush(&cluster, "t"), FlushPolicy::Relaxed);
    assert_eq!(
        followed(&mut cluster, configure(&quorum, &[], false)),
        ("t".to_owned(), 1),
        "topics whose replicas must apply the change"
    );
    assert_eq!(flush(&cluster, "t"), FlushPolicy::Quorum);
    assert_eq!(
        followed(&mut cluster, configure(&quorum, &[], false)),
        (String::new(), 0),
        "a repeated command changes nothing"
    );
    assert_eq!(followed(&mut cluster, configure(&[("log.level", "debug")], &[], false)), (String::new(), 1));
    assert_eq!(cluster.table().config().log_level(), Some("debug"));
    followed(&mut cluster, configure(&[], &["topic.flowstone.flush", "log.level"], false));
    assert!(cluster.table().config().settings().is_empty());
}

#[test]
fn already_invalid_topic_does_not_block_changes() {
    let mut cluster = Cluster::of(3);
    cluster.create("t", 1, 3);
    // The next controller has stricter limits than the one that created the topic.
    let mut stricter = MetadataTable::new(MetadataRules { batch_bytes_max: 1 << 10, ..rules() });
    stricter.restore(&cluster.table().checkpoint()).expect("own bytes");
    let (records, reply) = stricter.decide(configure(&[("topic.retention.ms", "1d")], &[], false), Timestamp::new(1));
    reply.expect("it is no worse than before");
    assert_eq!(records.len(), 1);
    let brokers = [3, 1, 2].map(BrokerId::new).to_vec();
    let turned = MovePartition { topic: "t".to_owned(), partition: 0, brokers, seed: 1, validate_only: false };
    let (_, reply) = stricter.decide(MetadataCommand::MovePartition(turned), Timestamp::new(1));
    reply.expect("it has as many replicas as before");
}

#[test]
fn moves_without_live_source_do_not_block_drain() {
    let mut cluster = Cluster::of(4);
    cluster.create_on("stuck", &[&[1]]);
    cluster.create_on("waits", &[&[4]]);
    let (stuck, waits) = (only(&cluster, "stuck"), only(&cluster, "waits"));
    cluster.lead(stuck, 1, 1);
    cluster.lead(waits, 4, 1);
    cluster.move_to("stuck", 0, &[3]).expect("begun");
    cluster
        .run(MetadataCommand::DrainBroker { broker: BrokerId::new(4), undo: false, seed: 1, validate_only: false })
        .expect("drains");
    let moved = |cluster: &Cluster| {
        let due = super::upkeep::due(cluster.table(), &Default::default(), 1, 1);
        due.iter().any(|due| matches!(due, MetadataCommand::ShiftPartition(wanted) if wanted.topic == "waits"))
    };
    assert!(!moved(&cluster), "one at a time");
    cluster.fence(1);
    assert!(moved(&cluster), "nothing is copied from a broker that is down");
}

#[test]
fn topic_deleted_while_broker_is_down_can_be_created_again() {
    let mut cluster = Cluster::of(3);
    cluster.create("t", 2, 3);
    let (before, since) = (cluster.topic("t").id, cluster.table().applied());
    cluster.fence(2);
    cluster.run(MetadataCommand::DeleteTopic { name: "t".to_owned() }).expect("the command needs no live broker");
    cluster.create("t", 1, 2);
    assert_ne!(cluster.topic("t").id, before);
    assert_eq!(cluster.table().deleted_since(since), Some(vec![before]), "its brokers learn of it when they are back");
    assert!(cluster.table().topic(before).is_none());
    // Late reports of the deleted topic's leader are ignored.
    let tp = TopicPartition { topic: before, partition: 0.into() };
    let late = MoveProgress { tp, may_remove: true, removed: Vec::new(), wanted: Vec::new(), seed: 1 };
    cluster.run(MetadataCommand::MoveProgress(late)).expect("ignored");
    let late = MetadataCommand::ReplaceReplica { tp, replica: ReplicaId::new(1), seed: 1 };
    cluster.run(late).expect("ignored");
}

#[test]
fn progress_of_earlier_change_is_ignored() {
    let mut cluster = Cluster::of(5);
    cluster.create_on("t", &[&[1, 2, 3]]);
    let tp = only(&cluster, "t");
    cluster.move_to("t", 0, &[4, 2, 3]).expect("moves");
    let of_first: Vec<ReplicaId> = entry(&cluster, tp).replicas().iter().map(|place| place.replica).collect();
    cluster.run(MetadataCommand::CancelMove { topic: "t".to_owned(), partition: 0 }).expect("cancelled");
    cluster.finish_moves();
    cluster.move_to("t", 0, &[5, 2, 3]).expect("moves");
    let late = MoveProgress { tp, may_remove: true, removed: Vec::new(), wanted: of_first, seed: 1 };
    cluster.run(MetadataCommand::MoveProgress(late)).expect("ignored");
    assert!(!entry(&cluster, tp).may_remove(), "broker 5 has not caught up");
    progress(&mut cluster, tp, true, &[]);
    assert!(entry(&cluster, tp).may_remove());
}

#[test]
fn added_partitions_even_out_the_topic() {
    let mut cluster = Cluster::of(3);
    cluster.create("other", 30, 1);
    cluster.create_on("t", &[&[1], &[1], &[1]]);
    let alter = AlterTopic {
        name: "t".to_owned(),
        set: Vec::new(),
        unset: Vec::new(),
        partitions: 9,
        seed: 5,
        validate_only: false,
    };
    cluster.run(MetadataCommand::AlterTopic(alter)).expect("more");
    let mut counts = [0; 3];
    for (_, entry) in cluster.topic("t").entries() {
        counts[entry.replicas()[0].broker.get() as usize - 1] += 1;
    }
    assert_eq!(counts, [3, 3, 3]);
}

#[test]
fn metadata_voter_and_observer_swap_roles() {
    let mut cluster = Cluster::of(5);
    assert_eq!(observers(&cluster), [4, 5]);
    let observer = broker(&cluster, 4).metadata_replica;
    cluster.fence(3);
    cluster.move_to(METADATA_TOPIC, 0, &[1, 2, 4]).expect("moves");
    let moving = entry(&cluster, METADATA_PARTITION);
    assert_eq!(moving.replicas()[2].replica, observer, "the observer keeps its id as a voter");
    assert_eq!(observers(&cluster), [5]);
    cluster.finish_moves();
    let left = broker(&cluster, 3);
    assert_eq!(observers(&cluster), [3, 5], "the former voter is an observer");
    assert_ne!(left.metadata_replica, ReplicaId::new(1_003), "its replica id is new");
    assert!(left.fenced, "the broker is still down");

    // A move is cancelled half way. The replica that was to become a voter is an observer again, with yet another id.
    let joined = broker(&cluster, 5).metadata_replica;
    cluster.move_to(METADATA_TOPIC, 0, &[1, 2, 5]).expect("moves");
    cluster.run(MetadataCommand::CancelMove { topic: METADATA_TOPIC.to_owned(), partition: 0 }).expect("cancelled");
    cluster.finish_moves();
    assert_eq!(brokers_of(entry(&cluster, METADATA_PARTITION).replicas()), [1, 2, 4]);
    assert_eq!(observers(&cluster), [3, 5]);
    assert_ne!(broker(&cluster, 5).metadata_replica, joined);
}

#[test]
fn lost_metadata_replicas_get_new_ids() {
    let mut cluster = Cluster::of(4);
    let lost = |cluster: &mut Cluster, replica: ReplicaId| {
        let seed = cluster.draw();
        cluster.run(MetadataCommand::ReplaceReplica { tp: METADATA_PARTITION, replica, seed }).expect("replaced");
    };
    let observer = broker(&cluster, 4).metadata_replica;
    lost(&mut cluster, observer);
    assert_ne!(broker(&cluster, 4).metadata_replica, observer);
    assert!(!entry(&cluster, METADATA_PARTITION).is_changing(), "an observer is no voter");

    lost(&mut cluster, ReplicaId::new(1_002));
    let after = entry(&cluster, METADATA_PARTITION);
    assert_eq!(brokers_of(after.replicas()), [1, 2, 3]);
    assert_eq!(after.replicas()[1].replica, broker(&cluster, 2).metadata_replica);
    assert!(after.may_remove() && !after.is_initial_voter(after.replicas()[1].replica));
    cluster.finish_moves();
    assert_eq!(observers(&cluster), [4]);
    assert_eq!(entry(&cluster, METADATA_PARTITION).initial_voters().len(), 3, "the bootstrap record is unchanged");
}

#[test]
fn metadata_recovery_gives_all_brokers_new_replica_ids() {
    let mut cluster = Cluster::of(5);
    cluster.create("t", 2, 3);
    let topic = only(&cluster, "t");
    let voted = entry(&cluster, topic).replicas()[0].replica;
    assert!(entry(&cluster, topic).is_initial_voter(voted));
    let survivor = entry(&cluster, METADATA_PARTITION).replicas()[1];
    let before: Vec<ReplicaId> = (1..=5).map(|id| broker(&cluster, id).metadata_replica).collect();
    let lost = vec![ReplicaId::new(1_001), ReplicaId::new(1_003)];
    cluster.fence(3);
    let recover = RecoverPartition {
        survives_as: Some(ReplicaId::new(77)),
        ..recovery(&mut cluster, METADATA_PARTITION, survivor, lost)
    };
    cluster.run(MetadataCommand::RecoverPartition(recover)).expect("it leads already");
    let after = entry(&cluster, METADATA_PARTITION);
    assert_eq!(after.replicas()[0], ReplicaLocation { replica: ReplicaId::new(77), ..survivor });
    assert_eq!(brokers_of(after.replicas())[..2], [2, 1], "live brokers get new replicas");
    assert!([4, 5].contains(&brokers_of(after.replicas())[2]), "in place of the one that is down");
    assert_eq!(after.initial_voters(), []);
    for (id, before) in (1..=5).zip(before) {
        assert_ne!(broker(&cluster, id).metadata_replica, before, "broker {id}: the group knows none of the old ids");
    }
    assert!(broker(&cluster, 3).fenced);
    assert_eq!(cluster.table().recoveries().count(), 1);
    assert!(!entry(&cluster, topic).is_initial_voter(voted), "its state of other brokers may be stale");
    let first = cluster.table().recovery();
    let mut restored = MetadataTable::new(MetadataRules::default());
    restored.restore(&cluster.table().checkpoint()).expect("its own");
    assert_eq!(restored.recovery(), first);
    assert!(!restored.partition(topic).expect("there").is_initial_voter(voted));
    // Each recovery has a higher number than the last, whatever the clock says.
    let again = RecoverPartition {
        survives_as: Some(ReplicaId::new(78)),
        ..recovery(&mut cluster, METADATA_PARTITION, after.replicas()[0], Vec::new())
    };
    cluster.run(MetadataCommand::RecoverPartition(again)).expect("it leads already");
    assert!(cluster.table().recovery() > first);
}

#[test]
fn metadata_recovery_accepts_survivor_that_already_leads() {
    // The survivor is an observer. The table contains its broker as down, and all others as alive.
    let mut cluster = Cluster::of(4);
    cluster.fence(4);
    let observer = cluster.table().observers().next().expect("one");
    assert_eq!(observer.broker.get(), 4);
    let recover = recovery(&mut cluster, METADATA_PARTITION, observer, Vec::new());
    cluster.run(MetadataCommand::RecoverPartition(recover.clone())).expect_err("the voters seem to be alive");
    let recover = RecoverPartition { survives_as: Some(ReplicaId::new(77)), ..recover };
    cluster.run(MetadataCommand::RecoverPartition(recover)).expect("it is already recovered");
    let after = entry(&cluster, METADATA_PARTITION);
    assert_eq!(after.replicas()[0], ReplicaLocation { replica: ReplicaId::new(77), ..observer });
    assert_eq!(broker(&cluster, 4).metadata_replica, ReplicaId::new(77));
}

#[test]
fn recovered_partition_accepts_lower_leader_epoch() {
    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[1, 2, 3]]);
    let tp = only(&cluster, "t");
    cluster.lead(tp, 1, 9);
    let replicas = entry(&cluster, tp).replicas().to_vec();
    cluster.fence(1);
    cluster.fence(2);
    let recover = recovery(&mut cluster, tp, replicas[2], Vec::new());
    let reply = cluster.run(MetadataCommand::RecoverPartition(recover)).expect("two of three are gone");
    let MetadataReply::Recovered { given_up } = reply else { panic!("{reply:?}") };
    assert_eq!(given_up, replicas);
    let after = entry(&cluster, tp);
    let survivor = after.replicas()[0];
    assert_eq!(survivor.broker.get(), 3);
    assert_eq!(after.leader(), None, "the previous leader is cleared");
    assert_eq!(after.recovered().map(|recovered| recovered.from), Some(replicas[2].replica));
    assert_eq!(after.replicas().len(), 3);
    assert!(brokers_of(after.replicas()).contains(&4), "a live broker comes first: {:?}", after.replicas());
    // The survivor may have missed the last elections, so its leader epochs may begin below those of the former leader.
    let leaders = vec![Leadership { tp, replica: survivor.replica, epoch: LeaderEpoch::new(7) }];
    cluster.run(MetadataCommand::LeadersChanged { broker: BrokerId::new(3), leaders }).expect("registered");
    // The broker of a removed replica returns, and reports that this replica leads.
    cluster.restart(1);
    let stale = vec![Leadership { tp, replica: replicas[0].replica, epoch: LeaderEpoch::new(9) }];
    cluster.run(MetadataCommand::LeadersChanged { broker: BrokerId::new(1), leaders: stale }).expect("ignored");
    assert_eq!(entry(&cluster, tp).leader().map(|leader| (leader.broker.get(), leader.epoch.get())), Some((3, 7)));
    let recovery = cluster.table().recoveries().next().expect("the recovery is recorded");
    assert_eq!((recovery.tp, recovery.reason.as_str(), recovery.given_up.len()), (tp, "the others burnt", 3));
    assert!(recovery.at.get() > 0);
}

#[test]
fn late_initial_voter_still_gets_original_voters() {
    // Broker 3 was down when the topic was created, and one of the others has been replaced since.
    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[1, 2, 3]]);
    let tp = only(&cluster, "t");
    let initial_voters = entry(&cluster, tp).initial_voters();
    cluster.move_to("t", 0, &[4, 2, 3]).expect("moves");
    cluster.finish_moves();
    let after = entry(&cluster, tp);
    assert_eq!(after.initial_voters(), initial_voters);
    assert!(
        after.is_initial_voter(after.replicas()[2].replica) && !after.is_initial_voter(after.replicas()[0].replica)
    );
}

#[test]
fn wiped_brokers_get_new_replicas_once_partition_has_leader() {
    let mut cluster = Cluster::of(3);
    cluster.create_on("t", &[&[1, 2, 3]]);
    let tp = only(&cluster, "t");
    cluster.fence(1);
    cluster.fence(2);
    let survivor = entry(&cluster, tp).replicas().iter().copied().find(|place| place.broker.get() == 3).expect("there");
    let recover = recovery(&mut cluster, tp, survivor, Vec::new());
    cluster.run(MetadataCommand::RecoverPartition(recover)).expect("two of three are gone");
    let learners: Vec<ReplicaLocation> = entry(&cluster, tp).replicas()[1..].to_vec();
    assert_eq!(learners.len(), 2, "they get new replicas when they return");
    // Both brokers return at the same time, with empty disks.
    for id in [1, 2] {
        cluster.try_register(id, 10 + id as u128).expect("its session has ended");
    }
    let wants = |cluster: &Cluster| {
        let due = super::upkeep::due(cluster.table(), &Default::default(), 9, 1);
        due.into_iter().filter(|due| matches!(due, MetadataCommand::ReplaceReplica { tp: of, .. } if *of == tp)).count()
    };
    assert_eq!(wants(&cluster), 0, "there is no leader");
    cluster.lead(tp, 3, 9);
    assert_eq!(wants(&cluster), 2);
    let due = super::upkeep::due(cluster.table(), &Default::default(), 9, 1);
    for command in due {
        // Commands about the metadata partition's own voters may fail. This test does not check them.
        drop(cluster.run(command));
    }
    let after = entry(&cluster, tp);
    for place in after.replicas() {
        assert_eq!(place.directory, broker(&cluster, place.broker.get()).directory);
    }
    assert_eq!(after.leaving(), learners);
}

#[test]
fn recovery_during_move_checks_all_possible_voter_sets() {
    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[1, 2, 3]]);
    let tp = only(&cluster, "t");
    cluster.move_to("t", 0, &[4, 2, 3]).expect("begun");
    let survivor = entry(&cluster, tp).replicas().iter().copied().find(|place| place.broker.get() == 3).expect("there");
    cluster.fence(4);
    let recover = recovery(&mut cluster, tp, survivor, Vec::new());
    cluster.run(MetadataCommand::RecoverPartition(recover)).expect_err("three of four are alive");
    // The new replica may vote by now. Then two of four voters are gone, and no leader can be elected.
    cluster.fence(2);
    let recover = recovery(&mut cluster, tp, survivor, Vec::new());
    cluster.run(MetadataCommand::RecoverPartition(recover)).expect("needed");
}

#[test]
fn repeated_creation_returns_existing_topic() {
    let mut cluster = Cluster::of(3);
    let creation = cluster.creation("orders", 2, 3);
    cluster.run(MetadataCommand::CreateTopic(creation.clone())).expect("created");
    let written = cluster.log.len();
    let MetadataReply::Topic(topic) =
        cluster.run(MetadataCommand::CreateTopic(creation.clone())).expect("the same request created the topic")
    else {
        panic!("unexpected answer");
    };
    assert_eq!((topic.id, cluster.log.len()), (creation.topic_id, written), "nothing new");
    let other = cluster.creation("orders", 2, 3);
    let error = cluster.run(MetadataCommand::CreateTopic(other)).expect_err("another request created the topic");
    assert_eq!(error.code, flowstone_protocol::ErrorCode::TopicAlreadyExists);
}
