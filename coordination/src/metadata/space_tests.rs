//! Tests of spaces in the metadata, and of what their limits and rules refuse.

use std::sync::Arc;

use flowstone_protocol::internal::{QueueAction, QueueRequest, QueueTopic};
use flowstone_protocol::{ClusterId, ControlFormat, Error, ErrorCode, TopicId, pb};

use super::archive::{BackupId, HoldId};
use super::commands::{
    AddPartitions, AlterClusterConfig, AlterTopic, ArchiveCommand, CreateTopic, DeletedCommand, MetadataCommand,
    MirrorCommand, RestoreCommand, RestoreTopic, SpaceCommand,
};
use super::mirror::MirrorSource;
use super::table::MetadataTable;
use super::testing::Cluster;
use crate::access::{Authority, Mode};
use crate::coordinator::StateMachine;
use crate::internal_topics::InternalTopic;
use crate::spaces::Fill;

const REFUSED: Option<ErrorCode> = Some(ErrorCode::PolicyViolation);
const HOLD: HoldId = HoldId { backup: BackupId { cluster: ClusterId::new(5), number: 1, random: 2 }, random: 3 };

fn code<T>(result: Result<T, Error>) -> Option<ErrorCode> {
    result.err().map(|error| error.code)
}

fn pairs(configs: &[(&str, &str)]) -> Vec<(String, String)> {
    configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn creation_of_space(name: &str, prefix: &str, rules: &[&str]) -> MetadataCommand {
    let limits = pb::SpaceLimits { partitions: Some(4), disk_bytes: Some(100), groups: Some(1), ..Default::default() };
    let rules = rules.iter().map(|rule| (*rule).to_owned()).collect();
    let space =
        pb::Space { name: name.into(), prefix: prefix.into(), limits: Some(limits), rules, ..Default::default() };
    MetadataCommand::Space(Box::new(SpaceCommand::Create(space)))
}

fn upgraded() -> Cluster {
    let mut cluster = Cluster::of(3);
    let enable = MetadataCommand::Archive(ArchiveCommand::Enable { id: 7, validate_only: false });
    cluster.run_all(vec![enable]);
    cluster
}

/// Returns a cluster whose space `ads` may have four partitions.
fn with_ads(rules: &[&str]) -> Cluster {
    let mut cluster = upgraded();
    cluster.run_all(vec![creation_of_space("ads", "ads.", rules)]);
    cluster
}

fn create(cluster: &mut Cluster, name: &str, partitions: i32, replicas: i32) -> Option<ErrorCode> {
    let creation = cluster.creation(name, partitions, replicas);
    code(cluster.run(MetadataCommand::CreateTopic(creation)))
}

fn alter(cluster: &mut Cluster, name: &str, set: &[(&str, &str)], partitions: i32) -> Option<ErrorCode> {
    let (name, set) = (name.to_owned(), pairs(set));
    let change = AlterTopic { name, set, unset: Vec::new(), partitions, seed: 1, validate_only: false };
    code(cluster.run(MetadataCommand::AlterTopic(change)))
}

fn configure(cluster: &mut Cluster, key: &str, value: &str) -> Option<ErrorCode> {
    let set = pairs(&[(key, value)]);
    let change = AlterClusterConfig { set, unset: Vec::new(), authority: Authority::Local, validate_only: false };
    code(cluster.run(MetadataCommand::AlterClusterConfig(change)))
}

#[test]
fn no_topic_falls_to_the_owner_of_the_empty_prefix_unless_a_change_names_that_owner() {
    let change = |name: &str, prefix: Option<&str>, owner: Option<&str>| {
        let (name, prefix, owner) = (name.to_owned(), prefix.map(str::to_owned), owner.map(str::to_owned));
        SpaceCommand::Alter(pb::AlterSpaceRequest { name, prefix, owner, ..Default::default() })
    };
    let rest = |owner: &str| {
        SpaceCommand::Create(pb::Space { name: "rest".into(), owner: owner.into(), ..Default::default() })
    };
    let mut cluster = with_ads(&[]);
    assert_eq!(["ads.clicks", "salaries"].map(|name| create(&mut cluster, name, 1, 1)), [None; 2]);
    for (command, refused_for) in [
        (rest("User:oli"), Some("salaries")),
        (change("ads", Some(""), Some("User:ada")), Some("salaries")),
        (rest(""), None),
        (change("rest", None, Some("User:oli")), None),
        (SpaceCommand::Delete("ads".into()), Some("ads.clicks")),
        (change("ads", Some("ads.new."), None), Some("ads.clicks")),
        (change("ads", Some("ads"), None), None),
        (change("ads", None, Some("User:oli")), None),
        (SpaceCommand::Delete("ads".into()), None),
    ] {
        let error = cluster.run(MetadataCommand::Space(Box::new(command.clone()))).err();
        assert_eq!(error.as_ref().and_then(|error| error.message.split('`').nth(1)), refused_for, "{command:?}");
    }
}

#[test]
fn new_prefix_gives_an_owner_no_topic_of_another_unless_the_change_asks_for_that() {
    let space = |name: &str, prefix: &str, owner: &str| {
        let (name, prefix, owner) = (name.to_owned(), prefix.to_owned(), owner.to_owned());
        SpaceCommand::Create(pb::Space { name, prefix, owner, ..Default::default() })
    };
    let change = |name: &str, owner: Option<&str>, added: &[&str], takes_over| {
        let (name, owner) = (name.to_owned(), owner.map(str::to_owned));
        let add_prefixes = added.iter().map(ToString::to_string).collect();
        SpaceCommand::Alter(pb::AlterSpaceRequest { name, owner, add_prefixes, takes_over, ..Default::default() })
    };
    let mut cluster = with_ads(&[]);
    assert_eq!(["ads.clicks", "old-views"].map(|name| create(&mut cluster, name, 1, 1)), [None; 2]);
    for (command, refused_for) in [
        (change("ads", Some("User:ada"), &["old-"], false), None),
        (SpaceCommand::Delete("ads".into()), None),
        (space("new", "ads.", "User:eve"), Some("ads.clicks")),
        (space("new", "ad", "User:eve"), Some("ads.clicks")),
        (space("new", "new.", "User:eve"), None),
        (change("new", None, &["old-"], false), Some("old-views")),
        (change("new", None, &["old-"], true), None),
        (space("again", "ads.", "User:ada"), None),
    ] {
        let error = cluster.run(MetadataCommand::Space(Box::new(command.clone()))).err();
        assert_eq!(error.as_ref().and_then(|error| error.message.split('`').nth(1)), refused_for, "{command:?}");
    }
}

/// Runs `command`, and returns the first name in its refusal.
fn refused_name(cluster: &mut Cluster, command: SpaceCommand) -> Option<String> {
    let error = cluster.run(MetadataCommand::Space(Box::new(command))).err()?;
    Some(error.message.split('`').nth(1).expect("a name").to_owned())
}

fn new_owner_of_ads(owner: &str, takes_over: bool) -> SpaceCommand {
    let (name, owner) = ("ads".to_owned(), Some(owner.to_owned()));
    SpaceCommand::Alter(pb::AlterSpaceRequest { name, owner, takes_over, ..Default::default() })
}

#[test]
fn prefix_without_topics_goes_to_no_other_owner_by_accident() {
    let space = |prefix: &str, owner: &str| {
        let (prefix, owner) = (prefix.to_owned(), owner.to_owned());
        SpaceCommand::Create(pb::Space { name: "new".into(), prefix, owner, ..Default::default() })
    };
    let mut cluster = with_ads(&[]);
    for (command, refused_for) in [
        (new_owner_of_ads("User:ada", false), None),
        (SpaceCommand::Delete("ads".into()), None),
        (space("other.", "User:eve"), None),
        (SpaceCommand::Delete("new".into()), None),
        (space("ads.", "User:eve"), Some("ads.")),
        (space("ad", "User:eve"), Some("ads.")),
        (space("ads.eu.", "User:eve"), Some("ads.")),
        (space("ads.", "User:ada"), None),
    ] {
        assert_eq!(refused_name(&mut cluster, command.clone()).as_deref(), refused_for, "{command:?}");
    }
}

#[test]
fn new_owner_gets_no_topic_whose_producers_an_outside_queue_can_stop() {
    for (queue, may_stop_producers, refused_for) in
        [("outside", true, Some("outside")), ("outside", false, None), ("ads.inside", true, None)]
    {
        let mut cluster = with_ads(&[]);
        cluster.create("ads.clicks", 1, 1);
        let topic_id = cluster.topic("ads.clicks").id.to_bytes().to_vec().into();
        let topics = vec![QueueTopic { name: "ads.clicks".into(), topic_id, may_stop_producers, ..Default::default() }];
        let action = QueueAction::Create.into();
        let request = QueueRequest { action, name: queue.into(), id: 1, topics, ..Default::default() };
        cluster.run_all(vec![MetadataCommand::Queue(Box::new(request))]);
        for (command, refused_for) in [
            (new_owner_of_ads("User:ada", false), None),
            (new_owner_of_ads("User:eve", false), refused_for),
            (new_owner_of_ads("", false), None),
            (new_owner_of_ads("User:eve", false), refused_for),
            (new_owner_of_ads("User:eve", true), None),
        ] {
            assert_eq!(refused_name(&mut cluster, command.clone()).as_deref(), refused_for, "{queue}: {command:?}");
        }
    }
}

fn restoration(create: CreateTopic, hold: Option<HoldId>, beyond_limits: bool) -> MetadataCommand {
    MetadataCommand::Restore(RestoreCommand::Topic(Box::new(RestoreTopic {
        create,
        control_format: ControlFormat::WithoutOffset,
        origins: Vec::new(),
        cuts: Vec::new(),
        has_records: false,
        hold,
        beyond_limits,
        writers: Default::default(),
        lost: Vec::new(),
    })))
}

#[test]
fn space_needs_a_free_name_and_a_free_prefix() {
    let mut cluster = with_ads(&[]);
    assert_eq!(code(cluster.run(creation_of_space("ads", "b", &[]))), Some(ErrorCode::SpaceAlreadyExists));
    assert_eq!(code(cluster.run(creation_of_space("b", "ad", &[]))), Some(ErrorCode::InvalidRequest));
}

#[test]
fn one_space_uses_up_its_partitions_while_the_others_go_on() {
    let mut cluster = with_ads(&[]);
    let groups =
        MetadataCommand::EnsureInternalTopic { topic: InternalTopic::Groups, topic_id: TopicId::new(77), seed: 1 };
    cluster.run_all(vec![creation_of_space("others", "", &[]), groups]);
    assert_eq!(create(&mut cluster, "ads.a", 3, 1), None);
    assert_eq!(create(&mut cluster, "ads.b", 2, 1), REFUSED);
    assert_eq!(alter(&mut cluster, "ads.a", &[], 5), REFUSED);
    let add = AddPartitions { name: "ads.a".into(), total: 5, assigned: None, seed: 1, validate_only: true };
    assert_eq!(code(cluster.run(MetadataCommand::AddPartitions(add))), REFUSED);
    assert_eq!(alter(&mut cluster, "ads.a", &[], 4), None);
    // Neither `ads.a` nor the internal topics count for the empty prefix.
    assert_eq!((create(&mut cluster, "misc", 4, 1), create(&mut cluster, "more", 1, 1)), (None, REFUSED));
}

#[test]
fn rules_bind_creations_settings_replicas_and_defaults() {
    let mut cluster = with_ads(&["replicas>=2", "retention.ms<=30d"]);
    assert_eq!((create(&mut cluster, "ads.a", 1, 1), create(&mut cluster, "free", 1, 1)), (REFUSED, None));
    assert_eq!(create(&mut cluster, "ads.a", 1, 3), None);
    assert_eq!(alter(&mut cluster, "ads.a", &[("retention.ms", "-1")], 0), REFUSED);
    assert_eq!(code(cluster.move_to("ads.a", 0, &[1])), REFUSED);
    assert_eq!(code(cluster.move_to("ads.a", 0, &[1, 2])), None);
    assert_eq!(configure(&mut cluster, "topic.retention.ms", "60d"), REFUSED);
    assert_eq!(configure(&mut cluster, "topic.retention.ms", "20d"), None);
}

#[test]
fn new_rule_changes_no_topic_and_lets_it_be_mended() {
    let mut cluster = upgraded();
    cluster.create("ads.old", 9, 1);
    cluster.run_all(vec![creation_of_space("ads", "ads.", &["replicas>=3"])]);
    let table = cluster.table();
    let breaches: Vec<_> = table.breaches_in(table.spaces().named("ads").expect("created")).collect();
    assert_eq!(breaches, [pb::SpaceBreach { topic: "ads.old".into(), rule: "replicas>=3".into(), value: "1".into() }]);
    assert_eq!(alter(&mut cluster, "ads.old", &[("retention.ms", "1d")], 0), None);
    assert_eq!(code(cluster.move_to("ads.old", 0, &[1, 2])), None);
}

#[test]
fn deleted_topic_does_not_count_and_comes_back_to_a_space_that_has_filled_up() {
    let mut cluster = with_ads(&[]);
    assert_eq!(configure(&mut cluster, "undelete.window", "1d"), None);
    cluster.create("ads.a", 3, 1);
    let topic = cluster.topic("ads.a").id;
    cluster.run_all(vec![MetadataCommand::Deleted(DeletedCommand::Delete { topic, by: "User:ada".into() })]);
    assert_eq!(create(&mut cluster, "ads.b", 3, 1), None);
    let mut undelete = |name: &str| {
        let command = DeletedCommand::Undelete { topic, name: name.into(), without_erasures: false };
        code(cluster.run(MetadataCommand::Deleted(command)))
    };
    assert_eq!(undelete("ads.a"), None);
    assert_eq!(create(&mut cluster, "ads.c", 1, 1), REFUSED);
}

#[test]
fn mirror_topic_counts_but_is_never_refused() {
    let mut cluster = with_ads(&["replicas>=3"]);
    let source = MirrorSource { cluster: "far".into(), topic: "ads.copy".into(), topic_id: TopicId::new(5) };
    let topic = cluster.creation("ads.copy", 6, 1);
    let create_copy = MirrorCommand::Create { topic, mirror: "m".into(), source, awaits_queues: false };
    cluster.run_all(vec![MetadataCommand::Mirror(create_copy)]);
    assert_eq!((alter(&mut cluster, "ads.copy", &[], 7), create(&mut cluster, "ads.own", 1, 3)), (None, REFUSED));
}

#[test]
fn space_has_as_many_queues_as_groups() {
    let mut cluster = with_ads(&[]);
    let mut create_queue = |name: &str, id| {
        let request =
            QueueRequest { action: QueueAction::Subscribe.into(), name: name.into(), id, ..Default::default() };
        code(cluster.run(MetadataCommand::Queue(Box::new(request))))
    };
    assert_eq!([create_queue("ads.a", 1), create_queue("ads.a", 1), create_queue("b", 2)], [None; 3]);
    assert_eq!(create_queue("ads.b", 3), REFUSED);
}

#[test]
fn topics_restore_is_checked_unless_it_goes_beyond_limits() {
    let mut cluster = with_ads(&[]);
    let creation = cluster.creation("ads.a", 5, 1);
    assert_eq!(code(cluster.run(restoration(creation.clone(), Some(HOLD), false))), REFUSED);
    assert_eq!(code(cluster.run(restoration(creation, Some(HOLD), true))), None);
}

#[test]
fn spaces_survive_a_checkpoint_and_the_restore_of_a_cluster() {
    let mut old = with_ads(&["replicas>=3"]);
    let (rules, changes) = (Arc::clone(old.table().access()), old.table().lineage().changes.clone());
    let limits = old.table().spaces().named("ads").expect("created").limits;
    let full = SpaceCommand::Fill { name: "ads".into(), limits, fill: Fill { disk: true, ..Fill::default() } };
    old.run_all(vec![MetadataCommand::Space(Box::new(full))]);
    assert!(Arc::ptr_eq(&rules, old.table().access()) && changes == old.table().lineage().changes);
    let backup = MetadataTable::from_checkpoint(&old.table().checkpoint()).expect("valid");
    assert_eq!(backup.spaces(), old.table().spaces());
    assert!(backup.space_of_topic("ads.a").is_some_and(|space| space.fill.disk));

    let mut cluster = upgraded();
    let spaces = RestoreCommand::Spaces(Arc::clone(backup.spaces()));
    cluster
        .run_all([RestoreCommand::Begin { hold: HOLD }, spaces.clone(), spaces].map(MetadataCommand::Restore).into());
    let topic = restoration(cluster.creation("ads.a", 5, 1), None, true);
    cluster.run_all(vec![topic, MetadataCommand::Restore(RestoreCommand::End { access: Mode::Open })]);
    assert!(cluster.table().space_of_topic("ads.a").is_some_and(|space| !space.fill.disk));
    assert_eq!(create(&mut cluster, "ads.b", 1, 3), REFUSED);
}
