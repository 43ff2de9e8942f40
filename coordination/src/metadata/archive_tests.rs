//! Tests of the commands and settings of the archive.

use std::sync::Arc;

use flowstone_protocol::{ClusterId, ControlFormat, Error, ErrorCode, LeaderEpoch, Offset, TopicId};
use flowstone_replication::Start;

use super::archive::{BackupId, CutSource, HoldId, Origin};
use super::commands::{
    AlterClusterConfig, AlterTopic, ArchiveCommand, MetadataCommand, MetadataReply, RestoreCommand, RestorePartition,
    RestoreTopic,
};
use super::table::MetadataTable;
use super::testing::Cluster;
use super::wanted_replica::WantedReplica;
use crate::access::{Authority, Mode};
use crate::coordinator::StateMachine;

const BACKUP: BackupId = BackupId { cluster: ClusterId::new(5), number: 7, random: 8 };
const HOLD: HoldId = HoldId { backup: BACKUP, random: 9 };
const CUT: CutSource = CutSource { backup: BACKUP, topic: TopicId::new(77), after: LeaderEpoch::NONE };
const ENABLE: MetadataCommand = MetadataCommand::Archive(ArchiveCommand::Enable { id: 3, validate_only: false });

fn enabled() -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.run_all(vec![ENABLE]);
    cluster
}

fn pairs(set: &[(&str, &str)]) -> Vec<(String, String)> {
    set.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn alter(cluster: &mut Cluster, name: &str, set: &[(&str, &str)]) -> Result<MetadataReply, Error> {
    let (name, set) = (name.to_owned(), pairs(set));
    let alter = AlterTopic { name, set, unset: Vec::new(), partitions: 0, seed: 1, validate_only: false };
    cluster.run(MetadataCommand::AlterTopic(alter))
}

fn configure(cluster: &mut Cluster, set: &[(&str, &str)]) -> Result<MetadataReply, Error> {
    let alter =
        AlterClusterConfig { set: pairs(set), unset: Vec::new(), authority: Authority::Local, validate_only: false };
    cluster.run(MetadataCommand::AlterClusterConfig(alter))
}

#[track_caller]
fn assert_refused(result: Result<MetadataReply, Error>, code: ErrorCode, part: &str) {
    let error = result.expect_err(part);
    assert!(error.code == code && error.message.contains(part), "{error:?}");
}

#[track_caller]
fn assert_survives_checkpoint(cluster: &Cluster) {
    let (table, copy) =
        (cluster.table(), MetadataTable::from_checkpoint(&cluster.table().checkpoint()).expect("valid"));
    assert_eq!(copy.archive(), table.archive());
    assert!(copy.recoveries().eq(table.recoveries()));
    for (copied, topic) in copy.topics().zip(table.topics()) {
        assert_eq!((copied.had_local_limit, &copied.origins), (topic.had_local_limit, &topic.origins));
        assert_eq!(copied.partitions, topic.partitions);
    }
}

fn restored_topic(cluster: &mut Cluster, hold: Option<HoldId>) -> MetadataCommand {
    let origin =
        Origin { topic: CUT.topic, ends: vec![Offset::new(4), Offset::ZERO], is_archived: true, backup: BACKUP };
    MetadataCommand::Restore(RestoreCommand::Topic(Box::new(RestoreTopic {
        writers: Default::default(),
        create: cluster.creation("orders", 2, 3),
        control_format: ControlFormat::WithOffset,
        origins: vec![origin],
        cuts: vec![Some(CUT), None],
        has_records: true,
        hold,
        beyond_limits: false,
        lost: Vec::new(),
    })))
}

#[test]
fn settings_of_the_archive_need_an_enabled_archive() {
    let mut cluster = Cluster::of(3);
    cluster.create("orders", 1, 3);
    let archived = [("remote.storage.enable", "true")];
    assert_refused(alter(&mut cluster, "orders", &archived), ErrorCode::InvalidConfig, "archive enable");
    alter(&mut cluster, "orders", &[("local.retention.ms", "8d")]).expect("without effect");
    assert_refused(
        cluster.run(ENABLE),
        ErrorCode::InvalidConfig,
        "local.retention.ms (691200000) is above retention.ms",
    );
    assert_eq!(cluster.table().archive().id(), None);
    alter(&mut cluster, "orders", &[("local.retention.ms", "-2")]).expect("valid");
    cluster.run(ENABLE).expect("enabled");
    assert!(cluster.table().is_archived(&cluster.topic("orders")));
    assert_refused(
        alter(&mut cluster, "orders", &[("local.retention.ms", "-1")]),
        ErrorCode::InvalidConfig,
        "is above",
    );
    let other = MetadataCommand::Archive(ArchiveCommand::Enable { id: 4, validate_only: false });
    assert_refused(cluster.run(other), ErrorCode::InvalidConfig, "another archive");
}

#[test]
fn topic_that_ever_had_a_local_limit_stays_archived() {
    let mut cluster = enabled();
    for name in ["own", "heir", "plain"] {
        cluster.create(name, 1, 3);
    }
    alter(&mut cluster, "plain", &[("local.retention.bytes", "-2")]).expect("valid");
    alter(&mut cluster, "own", &[("local.retention.ms", "1h"), ("local.retention.bytes", "-2")]).expect("valid");
    alter(&mut cluster, "own", &[("local.retention.ms", "-2")]).expect("valid");
    configure(&mut cluster, &[("topic.local.retention.bytes", "1 GiB")]).expect("valid");
    cluster.create("later", 1, 3);
    configure(&mut cluster, &[("topic.local.retention.bytes", "-2")]).expect("valid");
    assert_survives_checkpoint(&cluster);

    let off = [("remote.storage.enable", "false")];
    for name in ["own", "heir", "later"] {
        assert_refused(alter(&mut cluster, name, &off), ErrorCode::InvalidConfig, "the only copy");
    }
    let default_off = configure(&mut cluster, &[("topic.remote.storage.enable", "false")]);
    assert_refused(default_off, ErrorCode::InvalidConfig, "the only copy");
    alter(&mut cluster, "plain", &off).expect("its disks have all records");
}

#[test]
fn only_begun_or_accepted_backups_are_known() {
    let mut cluster = enabled();
    let mut run = |command| cluster.run(MetadataCommand::Archive(command)).expect("valid");
    let mut begin = |random, above| match run(ArchiveCommand::BeginBackup { random, above }) {
        MetadataReply::BackupBegan(id) => id.number,
        other => panic!("{other:?}"),
    };
    assert_eq!([begin(11, 0), begin(12, 4), begin(13, 0)], [1, 5, 6]);
    let known = |cluster: &Cluster| {
        [(1, 11), (1, 12), (3, 1), (5, 12), (9, 1)]
            .map(|(number, random)| cluster.table().archive().knows_backup(number, random))
    };
    assert_eq!(known(&cluster), [true, false, false, true, false]);
    let adopt = |id, through| MetadataCommand::Archive(ArchiveCommand::Adopt { cluster: ClusterId::new(id), through });
    cluster.run_all(vec![adopt(9, 8), adopt(5, 20)]);
    assert_eq!(known(&cluster), [true, true, true, true, false]);
    assert_eq!(cluster.table().archive().last_backup(), 8);
    assert!(cluster.table().archive().adopted().eq([(ClusterId::new(5), 20)]));
    assert_survives_checkpoint(&cluster);
}

#[test]
fn restore_needs_an_empty_cluster_and_keeps_others_from_changing_topics() {
    let mut cluster = enabled();
    let restore = MetadataCommand::Restore;
    cluster.create("first", 1, 3);
    assert_refused(cluster.run(restore(RestoreCommand::Begin { hold: HOLD })), ErrorCode::InvalidRequest, "`first`");
    let topic = restored_topic(&mut cluster, None);
    assert_refused(cluster.run(topic.clone()), ErrorCode::InvalidRequest, "has ended");
    cluster.run_all(vec![MetadataCommand::DeleteTopic { name: "first".to_owned() }]);

    cluster.run_all(vec![restore(RestoreCommand::Begin { hold: HOLD }); 2]);
    let other = restore(RestoreCommand::Begin { hold: HoldId { random: 1, ..HOLD } });
    assert_refused(cluster.run(other), ErrorCode::InvalidRequest, "already being restored");
    let create = MetadataCommand::CreateTopic(cluster.creation("orders", 1, 3));
    for command in [create, MetadataCommand::Archive(ArchiveCommand::BeginBackup { random: 1, above: 0 })] {
        assert_refused(cluster.run(command), ErrorCode::LeaderNotReady, "being restored");
    }
    cluster.run_all(vec![topic; 2]);
    assert_survives_checkpoint(&cluster);
    let orders = cluster.topic("orders");
    let wanted: Vec<_> = orders.entries().map(|(tp, it)| WantedReplica::of(tp, it, it.replicas()[0].replica)).collect();
    assert_eq!((&wanted[0].start, wanted[0].restored.as_ref().map(|it| it.cut)), (&Start::Learner, Some(CUT)));
    assert!(matches!((&wanted[1].start, &wanted[1].restored), (Start::FirstVoter { .. }, None)));
    assert!(orders.had_local_limit && orders.control_format == ControlFormat::WithOffset);

    cluster.run_all(vec![restore(RestoreCommand::End { access: Mode::Enforce }); 2]);
    assert_eq!(cluster.table().access().mode(), Mode::Enforce);
    assert_refused(
        cluster.run(restore(RestoreCommand::Access(Arc::default()))),
        ErrorCode::InvalidRequest,
        "has ended",
    );
    assert_survives_checkpoint(&cluster);
    cluster.create("second", 1, 3);
}

#[test]
fn partition_continues_from_a_backup_only_without_a_majority() {
    let mut cluster = enabled();
    cluster.create("orders", 1, 3);
    let (tp, before) = cluster.topic("orders").entries().map(|(tp, entry)| (tp, entry.clone())).next().expect("one");
    cluster.lead(tp, 1, 6);
    let recover = RestorePartition {
        tp,
        cut: CUT,
        end: 0.into(),
        known_end: 0.into(),
        hold: HOLD,
        known_lost: Vec::new(),
        seed: 1,
    };
    let recover = MetadataCommand::Restore(RestoreCommand::Partition(recover));
    assert_refused(cluster.run(recover.clone()), ErrorCode::InvalidRequest, "seems to be alive");
    cluster.fence(1);
    cluster.fence(2);
    cluster.run(recover).expect("recovered");

    let entry = cluster.table().partition(tp).expect("there");
    assert!(entry.replicas().len() == 3 && entry.places().all(|place| before.place(place.replica).is_none()));
    assert_eq!((entry.initial_voters(), entry.replicas()[0].broker.get()), (vec![entry.replicas()[0].replica], 3));
    assert_eq!(entry.restored(), Some(CutSource { after: LeaderEpoch::new(6), ..CUT }));
    assert!(cluster.topic("orders").had_local_limit && cluster.table().archive().holds().count() == 1);
    assert_survives_checkpoint(&cluster);
}

#[test]
fn lost_end_replaces_later_ranges_and_is_not_stored_for_a_mirror() {
    let ranges = |text| flowstone_protocol::lost::LostRanges::from_setting(text).expect("valid");
    let new = Vec::from_iter(ranges("5//recovery/2/false").iter());
    for (is_copied, wanted) in [(false, "3/5/restore/1/true;5//recovery/2/false"), (true, "3/5/restore/1/true")] {
        let known = ranges("3/6/restore/1/true;9//restore/1/true");
        assert_eq!(super::commands::after_loss(known, &new, is_copied), ranges(wanted));
    }
}

#[test]
fn losses_change_only_from_their_known_state_and_a_new_archive_is_doubted() {
    use super::losses::{AtRisk, Losses};

    let mut cluster = enabled();
    let (tp, mut losses) = (flowstone_protocol::TopicPartition::new(TopicId::new(7), 0.into()), Losses::default());
    losses.add_at_risk([AtRisk { tp, first: 0.into(), end: 9.into(), objects: 1 }]);
    let set =
        MetadataCommand::Archive(ArchiveCommand::SetLosses { old: Arc::default(), new: Arc::new(losses.clone()) });
    cluster.run(set.clone()).expect("stored");
    assert_refused(cluster.run(set), ErrorCode::Overloaded, "just changed");

    let afresh = ArchiveCommand::StartAfresh { id: 4, validate_only: false };
    cluster.run(MetadataCommand::Archive(afresh)).expect("started");
    assert_eq!(cluster.table().archive().id(), Some(4));
    assert_eq!(**cluster.table().archive().losses(), Losses { doubted_through: Some(0), ..losses });
    assert_survives_checkpoint(&cluster);
}

#[test]
fn move_keeps_the_old_replica_while_the_archive_has_lost_records_of_its_partition() {
    use super::losses::{AtRisk, Losses};

    let mut cluster = enabled();
    cluster.create_on("orders", &[&[1], &[1]]);
    let (tp, mut losses) = (cluster.topic("orders").entries().next().expect("a partition").0, Losses::default());
    losses.add_at_risk([AtRisk { tp, first: 0.into(), end: 9.into(), objects: 1 }]);
    for partition in [0, 1] {
        cluster.move_to("orders", partition, &[2]).expect("begun");
    }
    let losses = Arc::new(losses);
    for (old, new, waiting) in [(Arc::default(), Arc::clone(&losses), vec![tp]), (losses, Arc::default(), vec![])] {
        cluster.run(MetadataCommand::Archive(ArchiveCommand::SetLosses { old, new })).expect("stored");
        cluster.finish_moves();
        assert_eq!(cluster.table().changing().map(|(tp, _)| tp).collect::<Vec<_>>(), waiting);
    }
}
