//! Mirrors of topics with a key index.

use std::path::Path;

use flowstone_client::{Condition, ErrorCode, Event, Keys, NewTopic, Partitioner, Record};
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::task::Task;
use flowstone_mirror::{Mode, Settings};
use tokio::task::JoinSet;

use crate::support::{assert_refused, client, cluster, servers};
use crate::world::{soon, until};

async fn history(keys: &Keys, key: &str) -> flowstone_client::Result<Vec<(i64, String)>> {
    let history = keys.history(key).await?;
    assert!(history.is_complete(), "{history:?}");
    Ok(history.records().iter().map(|record| (record.offset, record.value_text().into_owned())).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioner_and_index_are_copied() {
    let (from, to) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (source, destination) = (client(&from).await, client(&to).await);
    let topic = NewTopic::new("accounts").partitions(7).config("retention.ms", "-1");
    let topic = topic.config("flowstone.key.index", "true").config("flowstone.key.partitioner", "fnv1a");
    source.admin().create_topic(topic).await.expect("created");
    source.keys("accounts").append("a", Condition::Any, [Event::new("opened")]).await.expect("stored");

    let (kafka, server) = (from.running[&1].kafka_addrs[0], servers(&to));
    let file = format!("name = 'dr'\ntopics = ['accounts']\nfrom.kafka = '{kafka}'\nto.server = '{server}'");
    let file = MirrorFile::parse(&file, Path::new("dr.toml")).expect("a valid file");
    let mut copier = JoinSet::new();
    copier.spawn(Task::new(file, crate::copier::quick(), Mode::Run).run());
    let copy = destination.keys("accounts");
    until("the copied history", async || match history(&copy, "a").await {
        Ok(copied) if copied == [(0, "opened".to_owned())] => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_answers_by_key_and_takes_conditions_once_it_is_promoted() {
    let (from, to) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (source, destination) = (client(&from).await, client(&to).await);
    let admin = source.admin();
    admin.create_topic(NewTopic::new("accounts").partitions(2).config("retention.ms", "-1")).await.expect("created");
    let (original, copy) = (source.keys("accounts"), destination.keys("accounts"));

    // The log begins with a misplaced record and an aborted one.
    let own = original.partition("ada").await.expect("a partition");
    let mut producer = source.producer().transactional_id("bank").build().await.expect("a producer");
    let stray = ["b", "c", "d", "e"].into_iter().find(|key| Partitioner::partition_for_key(key.as_bytes(), 2) == own);
    for (key, partition, commits) in [(stray.expect("a key"), 1 - own, true), ("ada", own, false)] {
        let transaction = producer.begin().await.expect("begun");
        let record = Record::to("accounts").partition(partition).key(key).value("unseen");
        transaction.send(record).await.expect("queued").await.expect("stored");
        if commits { transaction.commit().await } else { transaction.abort().await }.expect("ended");
    }
    let index = flowstone_client::AlterTopic::new("accounts").set("flowstone.key.index", "true");
    admin.alter_topic(index).await.expect("indexed");
    original.append("ada", Condition::Any, [Event::new("opened"), Event::new("paid")]).await.expect("stored");
    let written = until("the end of the transaction", async || {
        let written = history(&original, "ada").await.map_err(|error| error.to_string())?;
        if written.len() == 2 { Ok(written) } else { Err(format!("{written:?}")) }
    })
    .await;

    let (kafka, server) = (from.running[&1].kafka_addrs[0], servers(&to));
    let file = format!("name = 'dr'\ntopics = ['accounts']\nfrom.kafka = '{kafka}'\nto.server = '{server}'");
    let file = MirrorFile::parse(&file, Path::new("dr.toml")).expect("a valid file");
    let mut copier = JoinSet::new();
    copier.spawn(Task::new(file, Settings::default(), Mode::Run).run());
    until("the copied history", async || match history(&copy, "ada").await {
        Ok(copied) if copied == written => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    until("the misplaced record", async || match copy.status().await {
        Ok(all) if all.iter().map(|status| status.misplaced).sum::<u64>() == 1 => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    let version = copy.get("ada").await.expect("an answer").version();
    assert_refused(copy.append("ada", version, [Event::new("early")]).await, ErrorCode::TopicReadOnly, "dr");

    copier.shutdown().await;
    soon("the promotion", destination.mirrors().end("dr", &["accounts".to_owned()], false)).await.expect("promoted");
    copy.append("ada", version, [Event::new("promoted")]).await.expect("the version still holds");
    assert_refused(copy.append("ada", version, [Event::new("late")]).await, ErrorCode::KeyChanged, "");
    let verified = copy.verify(own, 1, |_, _| {}).await.expect("verified");
    assert_eq!((verified.entries, verified.faults), (2, Vec::new()));
}
