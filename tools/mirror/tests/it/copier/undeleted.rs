//! Topics that are deleted and come back, at the source and at the destination.

use flowstone_client::admin::UndeleteTopic;
use flowstone_client::{Client, NewTopic, Record};
use flowstone_protocol::pb;

use super::faults::stopped;
use super::{described, file, run, sync};
use crate::support::{client, cluster, records};
use crate::world::{World, until};

/// Starts a broker that keeps deleted topics.
async fn keeping() -> World {
    let world = cluster(1, &[]).await;
    let set = vec![pb::ConfigEntry { key: "undelete.window".into(), value: "1d".into() }];
    let window = pb::AlterClusterConfigRequest { set, ..Default::default() };
    world.any().admin.alter_cluster_config(window).await.unwrap();
    world
}

/// Waits until `topic` has these values, without tombstones.
async fn has(world: &World, topic: &str, expected: &str) {
    until(topic, async || {
        let client = client(world).await;
        client.admin().describe_topic(topic).await.map_err(|error| error.to_string())?;
        let values = records(&client, topic, 0).await.into_iter().map(|(_, value)| value);
        let values = Vec::from_iter(values.filter(|value| !value.is_empty())).join(" ");
        if values == expected { Ok(()) } else { Err(values) }
    })
    .await;
}

async fn put(client: &Client, topic: &str, key: &str) {
    try_put(client, topic, key).await.unwrap();
}

async fn try_put(client: &Client, topic: &str, key: &str) -> flowstone_client::Result<()> {
    let producer = client.producer().build().await?;
    producer.send(Record::to(topic).key(key).value(key)).await?.await.map(drop)
}

fn indexed(name: &str) -> NewTopic {
    NewTopic::new(name).partitions(1).config("flowstone.key.index", "true").config("retention.ms", "-1")
}

#[tokio::test(flavor = "multi_thread")]
async fn copier_goes_on_with_an_undeleted_source_and_names_a_renamed_one() {
    let (source, destination) = tokio::join!(keeping(), keeping());
    let (from, to) = (client(&source).await, client(&destination).await);
    from.admin().create_topic(indexed("t")).await.unwrap();
    put(&from, "t", "ada").await;
    let _copier = run(&file(&source, &destination, "erasures = true"));
    sync(&to).await;

    from.admin().delete_topic("t").await.unwrap();
    stopped(&to, "t", "topic undelete").await;
    from.admin().undelete_topic(UndeleteTopic::new("t")).await.unwrap();
    put(&client(&source).await, "t", "bob").await;
    has(&destination, "t", "ada bob").await;
    described(&to, "the end of the stop", |mirror| mirror.partitions_stopped == 0).await;

    from.admin().delete_topic("t").await.unwrap();
    from.admin().undelete_topic(UndeleteTopic::new("t").new_name("u")).await.unwrap();
    stopped(&to, "t", "has come back as u").await;
    has(&destination, "u", "ada bob").await;
    // The stopped mirror topic has the same records, so it repeats the erasure too.
    from.keys("u").erase("ada").await.unwrap();
    has(&destination, "t", "bob").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undeleted_mirror_topic_is_copied_on_under_its_name_and_is_promoted_under_another() {
    let (source, destination) = tokio::join!(keeping(), keeping());
    let (from, to) = (client(&source).await, client(&destination).await);
    from.admin().create_topic(indexed("t")).await.unwrap();
    put(&from, "t", "ada").await;
    let file = file(&source, &destination, "erasures = true");
    let mut copier = run(&file);
    sync(&to).await;
    copier.shutdown().await;

    let id = to.admin().describe_topic("t").await.unwrap().topic_id;
    to.admin().delete_topic("t").await.unwrap();
    put(&from, "t", "bob").await;
    to.admin().undelete_topic(UndeleteTopic::new("t")).await.unwrap();
    let _copier = run(&file);
    has(&destination, "t", "ada bob").await;
    assert_eq!(to.admin().describe_topic("t").await.unwrap().topic_id, id);

    // The running copier creates the topic again, and its erasure does not reach the deleted one.
    to.admin().delete_topic("t").await.unwrap();
    has(&destination, "t", "ada bob").await;
    from.keys("t").erase("ada").await.unwrap();
    has(&destination, "t", "bob").await;
    let undeletion = || UndeleteTopic::new("t").new_name("old");
    let refusal = to.admin().undelete_topic(undeletion()).await.unwrap_err();
    assert!(refusal.message().contains("--without-erasures"), "{refusal}");
    to.admin().undelete_topic(undeletion().without_erasures(true)).await.unwrap();
    until("a writable topic", async || try_put(&to, "old", "own").await.map_err(|error| error.to_string())).await;
    has(&destination, "old", "ada bob own").await;
    put(&from, "t", "cy").await;
    has(&destination, "t", "bob cy").await;
}
