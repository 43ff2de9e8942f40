//! Sweeps, backups, restores and erasures while a deleted topic can come back, and after it has.

use flowstone_client::admin::UndeleteTopic;
use flowstone_client::archive::{RestoreCluster, RestoreTopic};
use flowstone_client::copies::PlaceKind;
use flowstone_client::security::{Acl, Operation, Resource};
use flowstone_client::{Client, ErrorCode, Record};

use super::{assert_refused, restore, send, values};
use crate::archive::support::{TestArchive, backup, client, cluster_id, configure, create, delete_now};
use crate::archive::sweeps::{HASTY, only, release, sweeps};
use crate::archive::world::World;

const INDEXED: [(&str, &str); 2] = [("flowstone.key.index", "true"), ("retention.ms", "-1")];

/// Starts a broker that keeps deleted topics.
async fn keeping(archive: &TestArchive) -> (World, Client) {
    let (world, _) = archive.enabled(1).await;
    configure(&world, &[("undelete.window", "1d")]).await;
    let client = client(&world).await;
    (world, client)
}

async fn put(world: &World, topic: &str, key: &str, value: &str) {
    let producer = client(world).await.producer().build().await.expect("a producer");
    producer.send(Record::to(topic).key(key).value(value)).await.expect("queued").await.expect("stored");
}

#[tokio::test(flavor = "multi_thread")]
async fn sweeps_keep_the_objects_of_a_deleted_topic_and_of_its_origin_until_the_purge() {
    let archive = TestArchive::new();
    let (world, client) = keeping(&archive).await;
    create(&world, "first", 1, &[]).await.expect("created");
    send(&client, "first", &["restored"]).await;
    backup(&world).await;
    // Only the folder of `first` has this record of `second`.
    client.archive().restore_topic(RestoreTopic::new("first").new_name("second")).await.expect("restored");
    send(&client, "second", &["own"]).await;
    backup(&world).await;
    delete_now(&world, "first").await;
    client.admin().delete_topic("second").await.expect("deleted");
    let objects = archive.files("/objects/");
    assert!(objects.len() >= 2, "{objects:?}");
    assert_eq!(backup(&world).await.topics, 0);

    configure(&world, &HASTY).await;
    assert_eq!(sweeps(&world, 3).await.sweep_error, "");
    assert!(objects.iter().all(|object| object.exists()));
    client.admin().undelete_topic(UndeleteTopic::new("second").new_name("third")).await.expect("undeleted");
    assert_eq!(values(&client, "third").await, ["restored", "own"]);
    backup(&world).await;
    client.archive().restore_topic(RestoreTopic::new("third").new_name("fourth")).await.expect("restored");
    assert_eq!(values(&client, "fourth").await, ["restored", "own"]);

    for name in ["third", "fourth"] {
        client.admin().delete_topic(name).await.expect("deleted");
        client.admin().purge_topic(name, None).await.expect("purged");
    }
    only(&archive, "/objects/", &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_name_a_deleted_topic_and_its_hold_stays_until_the_purge() {
    let archive = TestArchive::new();
    let ((old, client), (new, other)) = tokio::join!(keeping(&archive), keeping(&archive));
    for name in ["gone", "living"] {
        create(&old, name, 1, &[]).await.expect("created");
        send(&client, name, &["a"]).await;
    }
    backup(&old).await;
    client.admin().delete_topic("gone").await.expect("deleted");
    backup(&old).await;
    let planned = client.archive().restore_topic(RestoreTopic::new("gone").validate_only(true)).await.expect("a plan");
    assert!(planned.warnings.iter().any(|text| text.contains("`flowstone topic undelete gone --id ")), "{planned:?}");

    let restored = restore(&new, RestoreCluster::new(cluster_id(&old))).await.expect("restored");
    assert!(restored.warnings.iter().any(|text| text.starts_with("left out: deleted topics (`gone`)")), "{restored:?}");
    assert!(other.admin().list_deleted_topics(None).await.expect("listed").topics.is_empty());

    // No backup of the new cluster names the old cluster's objects, but the deleted topic needs them.
    other.admin().delete_topic("living").await.expect("deleted");
    backup(&new).await;
    let refusal = release(&new, &restored.hold.expect("a hold"), true, true).await.expect_err("refused");
    assert!(refusal.message.contains("`flowstone topic purge living --yes`"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn erasure_in_a_restored_copy_marks_its_origin_and_spares_records_from_after_the_undeletion() {
    let archive = TestArchive::new();
    let (world, client) = keeping(&archive).await;
    create(&world, "people", 1, &INDEXED).await.expect("created");
    put(&world, "people", "ada", "old").await;
    let before = backup(&world).await.number;
    client.admin().delete_topic("people").await.expect("deleted");
    client.archive().restore_topic(RestoreTopic::new("people").new_name("copy")).await.expect("restored");
    client.keys("copy").erase("ada").await.expect("erased");
    let places = client.erasure_copies("copy", &[]).await.expect("described").places;
    assert!(places.iter().any(|place| place.kind == PlaceKind::DeletedTopic), "{places:#?}");

    let undeletion = || UndeleteTopic::new("people");
    let refused = client.admin().undelete_topic(undeletion()).await;
    assert_refused(refused, ErrorCode::InvalidRequest, &["--without-erasures"]);
    client.admin().undelete_topic(undeletion().without_erasures(true)).await.expect("undeleted");
    put(&world, "people", "ada", "new").await;
    let after = backup(&world).await.number;
    for (number, name, expected) in [(before, "before", &[][..]), (after, "after", &["old", "new"][..])] {
        let request = RestoreTopic::new("people").new_name(name).backup(number);
        client.archive().restore_topic(request).await.expect("restored");
        assert_eq!(values(&client, name).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_returns_under_another_name_only_with_its_denials() {
    let archive = TestArchive::new();
    let (world, client) = keeping(&archive).await;
    create(&world, "salaries", 1, &[]).await.expect("created");
    let deny = async |user: &str, topic: &str| {
        client.security().add_acls([Acl::deny(user, Operation::Read, Resource::topic(topic))]).await.expect("added");
    };
    deny("ann", "salaries").await;
    deny("bob", "old").await;
    client.admin().delete_topic("salaries").await.expect("deleted");
    let undelete = async || client.admin().undelete_topic(UndeleteTopic::new("salaries").new_name("old")).await;
    assert_refused(undelete().await, ErrorCode::InvalidRequest, &["deny access to topic `salaries`"]);
    deny("ann", "old").await;
    undelete().await.expect("undeleted");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_is_refused_if_it_would_bring_back_a_key_that_was_erased_elsewhere() {
    let archive = TestArchive::new();
    let ((world, client), (new, other)) = tokio::join!(keeping(&archive), keeping(&archive));
    for name in ["deleted", "moved"] {
        create(&world, name, 1, &INDEXED).await.expect("created");
        put(&world, name, "ada", "secret").await;
    }
    let number = backup(&world).await.number;
    restore(&new, RestoreCluster::new(cluster_id(&world)).backup(number)).await.expect("restored");
    other.keys("moved").erase("ada").await.expect("erased");
    client.admin().delete_topic("deleted").await.expect("deleted");
    create(&world, "deleted", 1, &INDEXED).await.expect("created");
    put(&world, "deleted", "ada", "secret").await;
    client.keys("deleted").erase("ada").await.expect("erased");

    for (name, why) in [("deleted", "after its deletion"), ("moved", "if it was a drill")] {
        let request = RestoreTopic::new(name).new_name(format!("{name}-copy")).backup(number);
        let refused = client.archive().restore_topic(request.clone()).await;
        assert_refused(refused, ErrorCode::InvalidRequest, &[why, "`--skip-lost`"]);
        client.archive().restore_topic(request.skip_lost(true)).await.expect("restored");
    }
}
