//! Topics whose records follow another partitioner than their setting.

use flowstone_api::keys_client::KeysClient;
use flowstone_client::placement::{KeyPartitioner, Verdict};
use flowstone_client::{AlterTopic, Condition, ErrorCode, Event, Partitioner, Record};
use flowstone_protocol::pb;
use flowstone_test_worlds::channels::lazy_channel;

use crate::keys::support::*;
use crate::keys::world::until;

const SETTING: &str = "flowstone.key.partitioner";

#[tokio::test(flavor = "multi_thread")]
async fn no_key_is_absent_and_no_history_complete_while_its_records_may_lie_on_another_broker() {
    let mut world = cluster(3, &[]).await;
    let client = client(&world).await;
    let (admin, accounts) = (client.admin(), create(&client, plain("accounts", 3).replicas(1)).await);
    let [murmur2, crc32] =
        [KeyPartitioner::Murmur2, KeyPartitioner::Crc32].map(|it| move |key: &str| it.partition(key.as_bytes(), 3));
    let names: Vec<_> = (0..40).map(|number| format!("k{number}")).collect();
    let (old, new) = names.split_at(20);
    let moved = old.iter().find(|key| murmur2(key) != crc32(key)).expect("a key");
    let producer = client.producer().build().await.expect("a producer");
    for key in old {
        producer.send(Record::to("accounts").key(key).value("opened").partition(crc32(key))).await.expect("queued");
    }
    producer.send(Record::to("accounts").value("no key")).await.expect("queued");
    producer.flush().await.expect("stored");
    let found = admin.placement("accounts").await.expect("a sample");
    assert_eq!((found.verdict, found.sampled, found.follows), (Verdict::Other, 20, vec![KeyPartitioner::Crc32]));

    set_index(&client, "accounts", true).await;
    caught_up(&accounts).await;
    let history = accounts.history(moved).await.expect("an answer");
    assert!(!history.is_complete() && history.complete_from() == i64::MAX, "{history:?}");
    let elsewhere = format!("has records in partition {}", crc32(moved));
    assert_refused(accounts.get(moved).await, ErrorCode::InvalidConfig, &elsewhere);
    assert_refused(
        accounts.append(moved, history.version(), [Event::new("again")]).await,
        ErrorCode::InvalidConfig,
        &elsewhere,
    );
    assert_refused(accounts.update(moved, |_| Ok([Event::new("again")])).await, ErrorCode::InvalidConfig, &elsewhere);
    assert!(accounts.clone().own_partition_only().get(moved).await.expect("an answer").record().is_none());
    assert!(accounts.history(&new[0]).await.expect("an answer").is_complete(), "other keys are not affected");

    admin.alter_topic(AlterTopic::new("accounts").set(SETTING, "crc32")).await.expect("changed");
    for id in world.ids() {
        until("the new partitioner", async || match world.client(id).metadata("accounts").await {
            Ok(metadata) if metadata.topics[0].key_partitioner == "crc32" => Ok(()),
            other => Err(format!("broker {id}: {other:?}")),
        })
        .await;
    }
    produce(&client, Record::to("accounts").key(moved).value("paid")).await.expect("stored");
    until("the whole history", async || match accounts.history(moved).await {
        Ok(history) if history.is_complete() && history.records().len() == 2 => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    let fixed = client.producer().partitioner(Partitioner::murmur2()).build().await.expect("a producer");
    let ack = fixed.send(Record::to("accounts").key(moved).value("lost")).await.expect("queued");
    assert_refused(ack.await, ErrorCode::InvalidRecord, "and the partitioner crc32");

    // The request of a client that knows only murmur2.
    let leader = world.leader(1, "accounts", murmur2(moved)).await;
    let request = pb::KeyRequest {
        topic_id: world.described(1, "accounts").await.topic_id,
        partition: murmur2(moved),
        key: moved.clone().into(),
        call: Some(pb::key_request::Call::Get(Default::default())),
        ..Default::default()
    };
    let mut raw = KeysClient::new(lazy_channel(world.running[&leader].client_addr));
    let mut answers = raw.exchange(futures::stream::iter([request])).await.expect("a stream").into_inner();
    let error =
        answers.message().await.expect("no failure").expect("an answer").results.remove(0).error.expect("refused");
    assert!(error.kind() == pb::ErrorKind::Fatal && error.message.contains("upgrade the client"), "{error:?}");
    drop((raw, answers));

    // A broker that has heard of no misplaced keys goes on without the other partition, but not after its restart.
    let absent = new.iter().find(|key| crc32(key) == 0).expect("a key");
    let (own, other) = (world.leader(1, "accounts", 0).await, world.leader(1, "accounts", 1).await);
    assert_ne!(own, other);
    let complete = async || match accounts.history(absent).await {
        Ok(history) if history.is_complete() => Ok(()),
        other => Err(format!("{other:?}")),
    };
    // It hears that in the background, and gives up on a slow answer. Nothing but the outcome shows that it has heard.
    // So each round leaves it more time.
    for round in 0.. {
        until("a complete history", async || complete().await).await;
        tokio::time::sleep(round * std::time::Duration::from_millis(500)).await;
        world.stop(other).await;
        let Err(found) = complete().await else { break };
        assert!(round < 5, "{found}");
        world.start(other).await;
    }
    assert_eq!(value(&accounts, absent).await, None);
    world.stop(own).await;
    world.start(own).await;
    let accounts = crate::keys::support::client(&world).await.keys("accounts");
    let history = accounts.history(absent).await.expect("an answer");
    assert_eq!(history.doubt().map(|doubt| doubt.code()), Some(ErrorCode::IndexNotReady));
    let brief = accounts.clone().timeout(BRIEFLY / 4);
    assert_refused(brief.get(absent).await, ErrorCode::IndexNotReady, "partition 1 is not known");
    accounts.append(absent, Condition::Any, [Event::new("anyway")]).await.expect("stored");
}
