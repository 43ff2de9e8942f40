//! Mirrors of topics from which a key is erased.

use flowstone_client::keys::{Erasure, ErasureState};
use flowstone_client::{AlterTopic, Condition, ErrorCode, Event, Keys, NewTopic, Record};

use super::{file, run, sync};
use crate::support::{assert_refused, client, cluster, records};
use crate::world::until;

async fn erase(keys: &Keys) {
    keys.erase("ada").await.unwrap();
    done(keys, |it| it.records).await;
}

async fn done(keys: &Keys, state: fn(&Erasure) -> ErasureState) {
    until("the end of the erasure", async || match keys.erasure("ada").await {
        Ok(Some(erasure)) if state(&erasure) == ErasureState::Done => Ok(()),
        other => Err(format!("{other:#?}")),
    })
    .await;
}

async fn values(keys: &Keys, key: &str) -> Vec<String> {
    let history = keys.history(key).await.unwrap();
    assert!(history.is_complete(), "{history:?}");
    history.records().iter().map(|record| record.value_text().into_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_goes_on_after_each_side_has_erased_its_last_record() {
    let (mut source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    let producer = from.producer().build().await.unwrap();
    let fill = async |topic: &str| {
        let new = NewTopic::new(topic).partitions(1).config("flowstone.key.index", "true");
        from.admin().create_topic(new.config("retention.ms", "-1")).await.unwrap();
        let mut sent = Vec::new();
        for (key, value) in [("ada", "secret"), ("bob", "opened"), ("ada", "secret")] {
            sent.push(producer.send(Record::to(topic).key(key).value(value)).await.unwrap());
        }
        futures::future::try_join_all(sent).await.unwrap();
        from.keys(topic)
    };
    let (original, copy, file) = (fill("t").await, to.keys("t"), file(&source, &destination, "erasures = false"));
    // Each new copier compares the mirror's last record with the source's.
    let copy_on = async |value: &str| {
        original.append("bob", Condition::Any, [Event::new(value)]).await.unwrap();
        let mut copier = run(&file);
        sync(&to).await;
        copier.shutdown().await;
        assert_eq!(values(&copy, "bob").await.last().map(String::as_str), Some(value));
    };
    let mut copier = run(&file);
    sync(&to).await;
    copier.shutdown().await;
    assert_refused(copy.erase("ada").await, ErrorCode::TopicReadOnly, "at the source");

    // The topic `late` is erased before its first copy.
    let late = fill("late").await;
    tokio::join!(erase(&original), erase(&late));
    let mut copier = run(&file);
    sync(&to).await;
    copier.shutdown().await;
    assert_eq!(records(&to, "late", 0).await, [(1, "opened".to_owned()), (3, String::new())]);
    assert_eq!(values(&to.keys("late"), "bob").await, ["opened"]);
    assert_eq!(values(&copy, "ada").await, ["secret", "secret", ""]);

    // The mirror's last record is the tombstone, which the source loses too.
    from.admin().alter_topic(AlterTopic::new("t").set("delete.retention.ms", "0")).await.unwrap();
    original.erase("ada").await.unwrap();
    // A start begins a round of retention, which would otherwise take up to 30 seconds.
    source.kill(1).await;
    source.start(1).await;
    tokio::join!(done(&original, |it| it.tombstone), erase(&copy));
    assert_eq!(values(&copy, "ada").await, Vec::<String>::new());
    copy_on("paid").await;
    assert!(records(&to, "t", 0).await.iter().all(|record| record.1 != "secret"));
}
