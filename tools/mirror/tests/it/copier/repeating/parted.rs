//! Erasures in a mirror that has parted from its source: the source has deleted the topic, or has gone back.

use bytes::Bytes;
use flowstone_client::archive::RestoreCluster;
use flowstone_client::copies::{PlaceKind, PlaceState};
use flowstone_client::{Client, ErrorCode, NewTopic};
use flowstone_protocol::pb;

use super::{put, values};
use crate::copier::faults::copy_folder;
use crate::copier::{described, file, run, sync};
use crate::support::{assert_refused, client, cluster};
use crate::world::until;

async fn create(client: &Client, keys: &[&str]) {
    let topic = NewTopic::new("t").partitions(1).config("flowstone.key.index", "true").config("retention.ms", "-1");
    client.admin().create_topic(topic).await.unwrap();
    for key in keys {
        put(client, key, key).await;
    }
}

async fn stops(to: &Client) {
    described(to, "the stop", |mirror| mirror.partitions_stopped == 1).await;
}

/// Returns the states of the records and of all copies in the only mirror of `t`, which may be gone.
async fn row(from: &Client, key: &'static str) -> (PlaceState, PlaceState) {
    let erasing = from.mirrors().erasing();
    let keys = [Bytes::from(key)];
    let mut places = if erasing.gone_topics().await.unwrap().is_empty() {
        erasing.copies("t", &[], &keys).await.unwrap().places
    } else {
        erasing.copies_of_gone("t", &keys).await.unwrap().places
    };
    places.retain(|place| place.kind == PlaceKind::Mirror);
    assert_eq!(places.len(), 1, "{places:#?}");
    (places[0].records, places[0].all)
}

async fn assert_pending(from: &Client, key: &'static str) {
    assert_eq!(row(from, key).await, (PlaceState::Pending, PlaceState::Pending), "{key}");
}

async fn reaches(from: &Client, key: &'static str, all: PlaceState) {
    until("the mirror's confirmation", async || match row(from, key).await {
        (PlaceState::Done, state) if state == all => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_deleted_topic_is_erased_by_name_until_it_is_forgotten() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    create(&from, &["ada", "bob", "cy", "di"]).await;
    let file = file(&source, &destination, "erasures = true");
    let mut copier = run(&file);
    sync(&to).await;
    copier.shutdown().await;

    from.admin().delete_topic("t").await.unwrap();
    assert_pending(&from, "ada").await;
    from.mirrors().erasing().order("t", &["ada".into()], false).await.unwrap();
    assert_pending(&from, "ada").await;
    let mut copier = run(&file);
    reaches(&from, "ada", PlaceState::Done).await;
    assert_eq!(values(&to).await, ["bob", "cy", "di"]);
    assert_pending(&from, "bob").await;

    // The new topic has no record of the key.
    let from = client(&source).await;
    create(&from, &[]).await;
    from.keys("t").erase("bob").await.unwrap();
    reaches(&from, "bob", PlaceState::Done).await;
    assert_eq!(values(&to).await, ["cy", "di"]);
    let unreached = from.erasure_copies("t", &[]).await.unwrap().out_of_reach;
    assert!(unreached.iter().any(|sentence| sentence.contains("unusual encodings")), "{unreached:?}");
    assert!(unreached.iter().any(|sentence| sentence.contains("returns from an older disk")), "{unreached:?}");

    copier.shutdown().await;
    assert_eq!(from.mirrors().forget("m", None, &["t".to_owned()], false).await.unwrap(), ["t"]);
    assert_eq!(
        from.erasure_copies("t", &[]).await.unwrap().places.iter().find(|row| row.kind == PlaceKind::Mirror),
        None
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn earlier_erasure_keeps_its_bound_and_an_operator_erases_in_the_stopped_copy() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    create(&from, &["ada", "bob", "cy"]).await;
    let mut copier = run(&file(&source, &destination, "erasures = false"));
    sync(&to).await;
    from.keys("t").erase("ada").await.unwrap();
    put(&from, "ada", "new").await;
    sync(&to).await;
    assert_refused(to.keys("t").erase("bob").await, ErrorCode::TopicReadOnly, "at the source");

    from.admin().delete_topic("t").await.unwrap();
    stops(&to).await;
    to.keys("t").erase("bob").await.unwrap();
    assert_eq!(values(&to).await, ["ada", "cy", "new"]);
    assert_pending(&from, "ada").await;
    copier.shutdown().await;

    let _copier = run(&file(&source, &destination, "erasures = true"));
    reaches(&from, "ada", PlaceState::Done).await;
    assert_eq!(values(&to).await, ["cy", "new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn erasure_at_a_source_from_an_older_disk_goes_up_to_the_mirrors_end() {
    let (mut source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    create(&from, &["ada", "bob"]).await;
    let file = file(&source, &destination, "erasures = true");
    let mut copier = run(&file);
    sync(&to).await;

    source.kill(1).await;
    let earlier = source.home.path().join("earlier");
    copy_folder(&source.places[&1].dir, &earlier);
    source.start(1).await;
    put(&from, "ada", "at the offset of the tombstone").await;
    put(&from, "cy", "only in the mirror").await;
    sync(&to).await;
    copier.shutdown().await;

    source.kill(1).await;
    source.places.get_mut(&1).unwrap().dir = earlier;
    source.start(1).await;
    for key in ["ada", "cy"] {
        from.keys("t").erase(key).await.unwrap();
        assert_pending(&from, key).await;
    }

    let _copier = run(&file);
    reaches(&from, "ada", PlaceState::Done).await;
    reaches(&from, "cy", PlaceState::Done).await;
    assert_eq!(values(&to).await, ["bob"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_cluster_remembers_the_mirror_and_erases_its_later_records() {
    let archive = tempfile::tempdir().unwrap();
    let settings = [("archive.url", archive.path().to_str().unwrap())];
    let (mut old, new, destination) = tokio::join!(cluster(1, &settings), cluster(1, &settings), cluster(1, &[]));
    let (before, to) = (client(&old).await, client(&destination).await);
    before.archive().enable().await.unwrap();
    create(&before, &["ada", "bob"]).await;
    let mut copier = run(&file(&old, &destination, "erasures = true"));
    sync(&to).await;
    until("a complete backup", async || {
        before.archive().create_backup().await.map_err(|error| error.to_string())?.partial.map_or(Ok(()), Err)
    })
    .await;
    for key in ["cy", "ada"] {
        put(&before, key, key).await;
    }
    sync(&to).await;
    copier.shutdown().await;
    old.kill(1).await;

    let after = client(&new).await;
    after.archive().restore_cluster(RestoreCluster::new(before.cluster_id())).await.unwrap();
    after.keys("t").erase("ada").await.unwrap();
    assert_pending(&after, "ada").await;

    let _copier = run(&file(&new, &destination, "erasures = true"));
    reaches(&after, "ada", PlaceState::Done).await;
    assert_eq!(values(&to).await, ["bob", "cy"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_copy_is_not_done_while_the_deleted_one_can_come_back() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let set = vec![pb::ConfigEntry { key: "undelete.window".into(), value: "1d".into() }];
    let window = pb::AlterClusterConfigRequest { set, ..Default::default() };
    destination.any().admin.alter_cluster_config(window).await.unwrap();
    let (from, to) = (client(&source).await, client(&destination).await);
    create(&from, &["ada"]).await;
    let _copier = run(&file(&source, &destination, "erasures = true"));
    sync(&to).await;

    from.admin().delete_topic("t").await.unwrap();
    let from = client(&source).await;
    create(&from, &[]).await;
    stops(&to).await;
    to.admin().delete_topic("t").await.unwrap();
    sync(&to).await;

    from.keys("t").erase("ada").await.unwrap();
    reaches(&from, "ada", PlaceState::Pending).await;
    sync(&to).await;
    assert_eq!(row(&from, "ada").await, (PlaceState::Done, PlaceState::Pending));
}
