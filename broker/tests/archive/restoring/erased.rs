//! Restores of backups from before an erasure, and the status of those backups.

use std::time::{Duration, SystemTime};

use flowstone_client::admin::ChangeJob;
use flowstone_client::archive::{RestoreCluster, RestoreTopic};
use flowstone_client::copies::{Copies, ErasedPartition, Place, PlaceKind, PlaceState};
use flowstone_client::{Client, ErrorCode, NewQueue, Record};
use flowstone_protocol::pb;

use super::{assert_refused, kill_all, restore, values};
use crate::archive::support::{TestArchive, backup, calls, client, cluster_id, configure, create, delete_now};
use crate::archive::world::{Topic, until};

const SECRET: &str = "1 Elm Road";
const INDEXED: [(&str, &str); 2] = [("flowstone.key.index", "true"), ("retention.ms", "-1")];

async fn put(client: &Client, topic: &str, key: &str, value: &str) {
    let producer = client.producer().build().await.expect("a producer");
    producer.send(Record::to(topic).key(key).value(value)).await.expect("queued").await.expect("stored");
}

/// Waits until the current objects lack the records of `ada`, and their copies are such that `holds` is true.
async fn copies(client: &Client, topic: &Topic, holds: impl Fn(&Copies) -> bool) -> Copies {
    until("the status of the copies", async || {
        let request = pb::DescribeErasureRequest { topic_id: topic.id.clone(), key: "ada".into() };
        let status = client.admin().call_leader(&topic.name, 0, &request).await.expect("described").replicas.remove(0);
        let erased = ErasedPartition::new(0, status.index, Some(status.last_index));
        let copies = client.erasure_copies(&topic.name, &[erased]).await.expect("described");
        if status.is_archive_done == Some(true) && holds(&copies) {
            Ok(copies)
        } else {
            Err(format!("{status:?} {copies:#?}"))
        }
    })
    .await
}

fn has_secret(archive: &TestArchive) -> bool {
    let mut files = archive.files("").into_iter().flat_map(std::fs::read);
    files.any(|bytes| bytes.windows(SECRET.len()).any(|part| part == SECRET.as_bytes()))
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_applies_later_erasures_only_up_to_its_cut() {
    let archive = TestArchive::new();
    let (world, _) = archive.enabled(1).await;
    let client = client(&world).await;
    create(&world, "people", 1, &INDEXED).await.expect("created");
    for (key, value) in [("ada", SECRET), ("bob", "bob's"), ("cy", "cy's")] {
        put(&client, "people", key, value).await;
    }
    let number = backup(&world).await.number;
    put(&client, "people", "bob", "later").await;
    let later = backup(&world).await.number;
    put(&client, "people", "ada", SECRET).await;
    client.keys("people").erase("ada").await.expect("erased");
    let request = |name: &str| RestoreTopic::new("people").new_name(name).backup(number);
    let restored = async |name: &str, without: bool| {
        client.archive().restore_topic(request(name).without_erasures(without)).await.expect("restored");
        values(&client, name).await
    };
    assert_eq!(restored("copy", false).await, ["bob's", "cy's"]);
    // This record gets an offset below the end of the original erasure.
    put(&client, "copy", "ada", "new").await;
    assert_eq!(values(&client, "copy").await, ["bob's", "cy's", "new"]);
    assert_eq!(restored("mistake", true).await, [SECRET, "bob's", "cy's"]);

    // A copy's erasure counts for its original only if that was deleted before.
    client.keys("copy").erase("cy").await.expect("erased");
    client.admin().delete_topic("people").await.expect("deleted");
    client.keys("copy").erase("ada").await.expect("erased");
    assert_eq!(restored("people", false).await, ["bob's", "cy's"]);
    client.keys("people").erase("bob").await.expect("erased");
    assert_eq!(restored("again", false).await, ["cy's"]);
    client.archive().restore_topic(request("later").backup(later)).await.expect("restored");
    assert_eq!(values(&client, "later").await, ["cy's"]);

    archive.files("/erasures/").iter().for_each(|file| std::fs::write(file, "damaged").expect("written"));
    assert_refused(client.archive().restore_topic(request("refused")).await, ErrorCode::CorruptLog, &["--skip-lost"]);
    let salvaged = client.archive().restore_topic(request("salvaged").skip_lost(true)).await.expect("restored");
    assert!(salvaged.warnings.iter().any(|it| it.contains("may be back")), "{salvaged:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn purged_topic_is_not_restored_after_an_erasure_that_it_may_have_missed() {
    let archive = TestArchive::new();
    let (world, _) = archive.enabled(1).await;
    let client = client(&world).await;
    for name in ["people", "orders"] {
        create(&world, name, 1, &INDEXED).await.expect("created");
        put(&client, name, "ada", SECRET).await;
    }
    let request = RestoreTopic::new("people").backup(backup(&world).await.number);
    delete_now(&world, "people").await;
    let plan = async || client.archive().restore_topic(request.clone().validate_only(true)).await;
    plan().await.expect("nothing was erased");

    client.keys("orders").erase("ada").await.expect("erased");
    let refusal = until("the archive's list", async || plan().await.err().ok_or_else(String::new)).await;
    assert!(refusal.message().contains("no erasure reaches a purged topic"), "{refusal}");
    client.archive().restore_topic(request.skip_lost(true)).await.expect("restored");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_leaves_out_the_reason_for_rejecting_a_job_that_was_erased_later() {
    let archive = TestArchive::new();
    let (world, _) = archive.enabled(1).await;
    let client = client(&world).await;
    create(&world, "people", 1, &INDEXED).await.expect("created");
    put(&client, "people", "ada", "a job").await;
    put(&client, "people", "bob", "bob's").await;

    // The dead-letter topic is missing, so the job keeps its reason.
    let queue = NewQueue::new("mail").topic("people").config("errors.deadletterqueue.topic.name", "dead");
    client.admin().create_queue(queue).await.expect("created");
    client.admin().change_job(ChangeJob::reject("mail", 0, 0, SECRET)).await.expect("rejected");
    let number = backup(&world).await.number;
    assert!(has_secret(&archive));

    client.keys("people").erase("ada").await.expect("erased");
    let request = RestoreTopic::new("people").new_name("copy").backup(number);
    client.archive().restore_topic(request).await.expect("restored");
    assert_eq!(values(&client, "copy").await, ["bob's"]);

    let topics = client.admin().list_topics().await.expect("listed");
    let copy = topics.iter().find(|topic| topic.name == "copy").expect("the restored topic");
    let replica = world.places[&1].dir.join("topics").join(&copy.topic_id).join("0");
    for file in std::fs::read_dir(replica).expect("the replica's folder").flatten() {
        let bytes = std::fs::read(file.path()).unwrap_or_default();
        assert!(!String::from_utf8_lossy(&bytes).contains(SECRET), "{file:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_backups_and_a_forgotten_hold_until_no_file_has_the_records() {
    let archive = TestArchive::new();
    let ((world, _), (mut drill, _)) = tokio::join!(archive.enabled(1), archive.fresh(1));
    let (own, other) = (client(&world).await, client(&drill).await);
    let topic = create(&world, "people", 1, &INDEXED).await.expect("created");
    put(&own, "people", "ada", SECRET).await;
    put(&own, "people", "bob", "bob's").await;
    let before = backup(&world).await;
    own.keys("people").erase("ada").await.expect("erased");
    let request = RestoreCluster::new(cluster_id(&world)).backup(before.number);
    let hold = restore(&drill, request).await.expect("restored").hold.expect("a hold");
    assert_eq!(values(&other, "people").await, ["bob's"]);
    kill_all(&mut drill).await;

    let places = copies(&own, &topic, |_| true).await.places;
    let place = |name: &str| places.iter().find(|it| it.name == name).map(|it| (it.records, it.until_ms));
    let (state, until_ms) = place(&before.number.to_string()).expect("the backup");
    assert_eq!(
        (state, until_ms.map(|until| (until - before.at_ms + 30_000) / 60_000)),
        (PlaceState::Pending, Some(26 * 60))
    );
    assert_eq!(place(&hold), Some((PlaceState::Pending, None)));

    configure(&world, &[("backup.retention", "0s"), ("archive.sweep_interval", "1s")]).await;
    copies(&own, &topic, |it| it.places.iter().map(|it| it.kind).eq([PlaceKind::Hold, PlaceKind::ReplacedObjects]))
        .await;
    assert!(has_secret(&archive));
    let release = pb::ReleaseHoldRequest { hold, force: true, ..Default::default() };
    calls(&world).release_hold(release).await.expect("released");
    copies(&own, &topic, Copies::are_gone).await;
    assert!(!has_secret(&archive));

    let files = || archive.files(&format!("{}/erasures/", cluster_id(&world)));
    assert!(!files().is_empty());
    configure(&world, &[("backup.retention", "1d")]).await;
    own.admin().delete_topic("people").await.expect("deleted");
    for (name, is_namesake) in [("people", true), ("other", false)] {
        create(&world, name, 1, &[]).await.expect("created");
        let copies = own.erasure_copies(name, &[]).await.expect("described");
        assert!(copies.out_of_reach.iter().any(|place| place.contains("a crash has interrupted")), "{copies:#?}");
        let is_named = copies.out_of_reach.iter().any(|it| it.contains("`people`"));
        assert_eq!((copies.are_gone(), is_named), (!is_namesake, !is_namesake), "{copies:#?}");
    }
    configure(&world, &[("backup.retention", "0s")]).await;
    until(
        "the end of the topic's erasures",
        async || if files().is_empty() { Ok(()) } else { Err(format!("{:?}", files())) },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_upload_of_a_deleted_namesake_is_a_copy_until_a_sweep_deletes_it() {
    let archive = TestArchive::new();
    let (world, _) = archive.enabled(1).await;
    let client = client(&world).await;
    create(&world, "people", 1, &[]).await.expect("created");
    put(&client, "people", "ada", SECRET).await;
    backup(&world).await;
    let object = archive.files("/objects/").remove(0);
    let interrupted = object.with_extension("0~unfinished");
    std::fs::copy(&object, &interrupted).expect("copied");

    delete_now(&world, "people").await;
    create(&world, "people", 1, &[]).await.expect("created");
    let copies = async || client.erasure_copies("people", &[]).await.expect("described");
    assert!(!copies().await.are_gone());

    configure(&world, &[("backup.retention", "0s"), ("archive.sweep_interval", "1s")]).await;
    until("the deletion of the object", async || if object.exists() { Err(String::new()) } else { Ok(()) }).await;
    let left = copies().await;
    let is_named = |place: &Place| place.all == PlaceState::Pending && place.detail.contains("interrupted an upload");
    assert!(has_secret(&archive) && left.places.iter().any(is_named), "{left:#?}");

    let long_ago = SystemTime::now() - Duration::from_secs(2 * 60 * 60);
    std::fs::File::open(&interrupted).expect("opened").set_modified(long_ago).expect("dated back");
    until("the end of all copies", async || {
        let left = copies().await;
        if left.are_gone() { Ok(()) } else { Err(format!("{left:#?}")) }
    })
    .await;
    assert!(!has_secret(&archive));
}
