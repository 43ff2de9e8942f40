//! Mirrors that repeat their source's erasures, and what the source learns of that.

mod parted;

use std::time::Duration;

use flowstone_client::copies::{ErasedPartition, Place, PlaceState};
use flowstone_client::{AlterTopic, Client, NewTopic, Record};
use flowstone_mirror::task::Task;
use flowstone_mirror::{Mode, Outcome, Settings};
use flowstone_protocol::{TopicId, pb};

use super::faults::copy_folder;
use super::{all, file, finish, quick, run, sync};
use crate::support::{client, cluster, records};
use crate::world::{PATIENCE, until};

async fn put(client: &Client, key: &str, value: &str) {
    let producer = client.producer().build().await.unwrap();
    producer.send(Record::to("t").key(key).value(value)).await.unwrap().await.unwrap();
}

async fn values(client: &Client) -> Vec<String> {
    records(client, "t", 0).await.into_iter().map(|(_, value)| value).filter(|value| !value.is_empty()).collect()
}

async fn status(client: &Client, key: &'static str) -> pb::ErasureStatus {
    let id: TopicId = client.admin().describe_topic("t").await.unwrap().topic_id.parse().unwrap();
    let request = pb::DescribeErasureRequest { topic_id: id.to_bytes().to_vec().into(), key: key.into() };
    client.admin().call_leader("t", 0, &request).await.unwrap().replicas.remove(0)
}

/// Waits until the source has one mirror, of which `holds` is true for the erasure of `key`.
async fn mirror(from: &Client, key: &'static str, holds: impl Fn(&Place) -> bool) -> Place {
    let erased = [ErasedPartition::new(0, status(from, key).await.index, None)];
    until("the status of the mirror", async || match &from.erasure_copies("t", &erased).await.unwrap().places[..] {
        [place] if holds(place) => Ok(place.clone()),
        places => Err(format!("{places:#?}")),
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_repeats_erasures_by_default_and_before_its_promotion() {
    let (mut source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    let topic = NewTopic::new("t").partitions(1).config("flowstone.key.index", "true").config("retention.ms", "-1");
    from.admin().create_topic(topic).await.unwrap();
    for key in ["ada", "bob", "cy", "di"] {
        put(&from, key, key).await;
    }
    let (plain, erasing) = (file(&source, &destination, "erasures = false"), file(&source, &destination, ""));
    let mut copier = run(&plain);
    sync(&to).await;
    from.keys("t").erase("ada").await.unwrap();
    put(&from, "ada", "new").await;
    sync(&to).await;
    assert_eq!(mirror(&from, "ada", |it| it.detail.contains("erasures = true")).await.records, PlaceState::Pending);
    assert_eq!(values(&to).await, ["ada", "bob", "cy", "di", "new"]);
    copier.shutdown().await;

    // A mirror that follows its source keeps the tombstone. A stopped one would erase that too.
    let mut copier = run(&erasing);
    mirror(&from, "ada", |it| it.records == PlaceState::Done).await;
    assert_eq!(values(&to).await, ["bob", "cy", "di", "new"]);
    copier.shutdown().await;

    // The mirror misses this tombstone, which stops it until it has erased the key.
    from.admin().alter_topic(AlterTopic::new("t").set("delete.retention.ms", "0")).await.unwrap();
    from.keys("t").erase("bob").await.unwrap();
    // A start begins a round of retention, which would otherwise take up to 30 seconds.
    source.kill(1).await;
    source.start(1).await;
    let is_gone = async || status(&from, "bob").await.is_tombstone_gone.then_some(()).ok_or_else(String::new);
    until("the end of the tombstone", is_gone).await;
    from.admin().alter_topic(AlterTopic::new("t").set("delete.retention.ms", "1d")).await.unwrap();
    assert_eq!(mirror(&from, "bob", |_| true).await.records, PlaceState::Pending);
    let mut copier = run(&erasing);
    mirror(&from, "bob", |it| it.records == PlaceState::Done).await;
    assert!(status(&to, "bob").await.is_disk_done);
    assert_eq!(mirror(&from, "ada", |_| true).await.all, PlaceState::Pending, "the mirror has that tombstone");
    assert_eq!(values(&to).await, ["cy", "di", "new"]);
    copier.shutdown().await;

    from.keys("t").erase("cy").await.unwrap();
    assert!(matches!(finish(&erasing, quick(), all()).await, Outcome::Promoted { .. }));
    assert_eq!(values(&to).await, ["di", "new"]);
    let mut copier = run(&erasing);
    from.keys("t").erase("di").await.unwrap();
    assert_eq!(mirror(&from, "di", |it| it.detail.contains("promoted")).await.records, PlaceState::Pending);
    copier.shutdown().await;
    assert_eq!(values(&to).await, ["di", "new"]);
    assert_eq!(from.mirrors().forget("m", None, &[], false).await.unwrap(), ["t"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn source_knows_a_mirror_whose_copier_died_after_the_first_record() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    let topic = NewTopic::new("t").partitions(1).config("flowstone.key.index", "true").config("retention.ms", "-1");
    from.admin().create_topic(topic).await.unwrap();
    put(&from, "ada", "ada").await;
    let without_later_passes = Settings { round_interval: Duration::from_secs(3600), ..quick() };
    let copier =
        Task::new(file(&source, &destination, "erasures = false"), without_later_passes, Mode::Run).timeout(PATIENCE);
    let has_record = async || match to.admin().describe_topic("t").await {
        Ok(topic) if topic.partitions[0].records > 0 => Ok(()),
        other => Err(format!("{other:?}")),
    };
    tokio::select! {
        outcome = copier.run() => panic!("the copier has ended: {outcome:?}"),
        () = until("the copy of the record", has_record) => {}
    }

    from.keys("t").erase("ada").await.unwrap();
    assert_eq!(mirror(&from, "ada", |_| true).await.records, PlaceState::Pending);
}

#[tokio::test(flavor = "multi_thread")]
async fn running_copier_erases_again_in_a_mirror_from_an_older_disk() {
    let (source, mut destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let from = client(&source).await;
    let to = client(&destination).await;
    let topic = NewTopic::new("t").partitions(1).config("flowstone.key.index", "true").config("retention.ms", "-1");
    from.admin().create_topic(topic).await.unwrap();
    for key in ["ada", "bob"] {
        put(&from, key, key).await;
    }
    let _copier = run(&file(&source, &destination, "erasures = true"));
    sync(&to).await;

    destination.kill(1).await;
    let earlier = destination.home.path().join("earlier");
    copy_folder(&destination.places[&1].dir, &earlier);
    destination.start(1).await;
    from.keys("t").erase("ada").await.unwrap();
    mirror(&from, "ada", |place| place.records == PlaceState::Done).await;

    destination.kill(1).await;
    destination.places.get_mut(&1).unwrap().dir = earlier;
    destination.start(1).await;
    until("the second erasure", async || match values(&to).await {
        left if left == ["bob"] => Ok(()),
        left => Err(format!("{left:?}")),
    })
    .await;
}
