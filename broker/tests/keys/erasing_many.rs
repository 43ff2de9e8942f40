//! The calls that find and erase many keys in a topic without an index, and what readers get before the pass has run.

use bytes::Bytes;
use flowstone_api::keys_client::KeysClient;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::erased::MARK;
use flowstone_protocol::record::records;
use flowstone_protocol::{Compression, RecordBatchBuilder, pb};
use flowstone_test_worlds::channels::lazy_channel;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::keys::world::{Topic, World, present, soon, until};

/// Returns a broker that runs no pass, and a topic whose two partitions have the keys ada, bob, ada and eve. The last
/// record is a tombstone that its producer has tried to mark.
async fn filled() -> (World, Topic) {
    let mut world = World::places(1).await;
    world.set(1, "limits.compaction_bytes_per_second", "0");
    world.start(1).await;
    let topic = world.any().create("people", 2, 1).await.expect("created");
    let mut batch = RecordBatchBuilder::new(Compression::Lz4);
    for key in ["ada", "bob", "ada"] {
        batch.append(present(), Some(key.as_bytes()), Some(&[7; 100]), []).expect("small");
    }
    batch.append(present(), Some(b"eve"), None, [MARK]).expect("small");
    let batch = batch.build();
    for partition in 0..2 {
        let produce = async || world.any().produce(&topic, partition, batch.clone()).await.map_err(|it| it.message);
        until("the leader", produce).await;
    }
    (world, topic)
}

/// Returns the offset and key of each record, and whether it is marked.
fn listed(batches: &Bytes) -> Vec<(i64, Bytes, bool)> {
    let batches = split_batches(batches.clone()).flatten().filter(|(header, _)| header.data_records() > 0);
    let all = batches.flat_map(|(_, batch)| records(batch, 1 << 20).expect("a batch").flatten());
    all.map(|record| (record.offset.get(), record.key.clone().unwrap_or_default(), record.is_erasure())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn open_stream_gets_no_erased_record_and_only_the_broker_marks_a_tombstone() {
    let (world, topic) = filled().await;
    let mut calls = KeysClient::new(lazy_channel(world.running[&1].client_addr));
    let (topic_id, keys) = (|| topic.id.clone(), || vec![Bytes::from("nobody"), Bytes::from("ada")]);

    // The credit lasts for one partition, so the batch of the other waits in the broker.
    let set = (0..2).map(|partition| pb::FetchPartition {
        fetch_id: partition as u32,
        topic_id: topic_id(),
        partition,
        last_epoch: -1,
        ..Default::default()
    });
    let (requests, receiver) = mpsc::channel(2);
    requests.send(pb::FetchRequest { set: set.collect(), remove: Vec::new(), credit_bytes: 1 }).await.expect("space");
    let mut answers = world.any().log.fetch(ReceiverStream::new(receiver)).await.expect("a stream").into_inner();
    let mut next = async || soon("batches", answers.message()).await.expect("readable").expect("a response");
    let partition = 1 - next().await.fetch_id as i32;

    let find = pb::FindKeysRequest { topic_id: topic_id(), partition, keys: keys(), ..Default::default() };
    let found = calls.find_keys(find.clone()).await.expect("searched").into_inner();
    let ada = pb::FoundKey { key: "ada".into(), records: 2, ..Default::default() };
    assert_eq!((found.keys, found.next, found.end), (vec![ada], 4, 4));
    // A repeated command finds nothing, and must keep the evidence and the tombstone.
    for (records, end) in [(2, 5), (0, 0)] {
        let keys = keys().into_iter().zip([0, records]).map(|(key, records)| pb::KeyToErase {
            key,
            records,
            ..Default::default()
        });
        let erase =
            pb::EraseKeysRequest { topic_id: topic_id(), partition, keys: keys.collect(), ..Default::default() };
        let erased = calls.erase_keys(erase).await.expect("erased").into_inner().keys;
        assert_eq!(Vec::from_iter(erased.iter().map(|it| it.end)), [0, end]);
        assert!(calls.find_keys(find.clone()).await.expect("searched").into_inner().keys.is_empty());
    }

    let wanted = [(1, "bob", false), (3, "eve", false), (4, "ada", true)];
    let wanted = wanted.map(|(offset, key, is_marked)| (offset, Bytes::from(key), is_marked));
    let again = pb::FetchPartition {
        fetch_id: partition as u32,
        topic_id: topic_id(),
        partition,
        last_epoch: -1,
        ..Default::default()
    };
    for set in [Vec::new(), vec![again]] {
        requests.send(pb::FetchRequest { set, remove: Vec::new(), credit_bytes: 1 << 20 }).await.expect("space");
        let mut read = Vec::new();
        while read.len() < wanted.len() {
            read.extend(listed(&next().await.batches));
        }
        assert_eq!(read, wanted);
    }

    let described = calls.describe_erasures(pb::DescribeErasuresRequest { topic_id: topic_id(), keys: keys() }).await;
    let all =
        Vec::from_iter(described.expect("described").into_inner().replicas.into_iter().flat_map(|it| it.erasures));
    let [status] = &all[..] else { panic!("{all:?}") };
    assert_eq!((status.key, status.records, status.begun_at.is_some()), (1, Some(2), true));
    assert!(status.is_hidden && !status.is_disk_done && status.problem.contains("is 0"), "{status:?}");
}
