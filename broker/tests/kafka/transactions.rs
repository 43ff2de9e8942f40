//! Tests of idempotent producers, and of transactions under both versions of Kafka's transaction protocol.

mod by_operators;
mod read_only;

use bytes::Bytes;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::control::decode_marker;
use flowstone_protocol::{Compression, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence};

use crate::kafka::client::{Client, keys_of_all_coordinators, prepare_cluster, produce_request, start};
use crate::kafka::world::{World, batch, build, now, sequenced, until};

const ID: &str = "payments";
const TOPIC: &str = "orders";
const GROUP: &str = "billing";
const TIMEOUT_MS: i32 = 600_000;

/// Returns `None` if `code` is a Kafka error code on which a client would retry, and `Some(code)` otherwise.
pub(crate) fn settled(code: Code) -> Option<Code> {
    let retriable = [
        Code::COORDINATOR_LOAD_IN_PROGRESS,
        Code::COORDINATOR_NOT_AVAILABLE,
        Code::NOT_COORDINATOR,
        Code::CONCURRENT_TRANSACTIONS,
        Code::NOT_ENOUGH_REPLICAS,
        Code::NOT_LEADER_OR_FOLLOWER,
    ];
    (!retriable.contains(&code)).then_some(code)
}

/// Returns the id of the broker that coordinates `key`. The key is a group name if `key_type` is 0, and a transactional
/// id if it is 1.
async fn coordinator(client: &mut Client, key_type: i8, key: &str) -> i32 {
    let request = FindCoordinatorRequest { key: key.into(), key_type, ..Default::default() };
    until("a coordinator", async || {
        let response = client.call(3, &request).await;
        (response.error_code == Code::NONE).then_some(response.node_id)
    })
    .await
}

async fn produce(client: &mut Client, version: i16, request: &ProduceRequest) -> Result<i64, Code> {
    until("an answer to a batch", async || {
        let answer = client.call(version, request).await.responses.remove(0).partition_responses.remove(0);
        settled(answer.error_code).map(|code| if code == Code::NONE { Ok(answer.base_offset) } else { Err(code) })
    })
    .await
}

/// Fetches partition 0 with `read_committed` until its last stable offset equals `stable`, and returns that response.
async fn read_at(client: &mut Client, stable: i64) -> FetchablePartitionResponse {
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: TOPIC.into(), partitions, ..Default::default() }];
    let request = FetchRequest { isolation_level: 1, topics, ..Default::default() };
    until("the last stable offset", async || {
        let read = client.call(11, &request).await.responses.remove(0).partitions.remove(0);
        (read.last_stable_offset == stable).then_some(read)
    })
    .await
}

/// Returns each transaction marker in a fetch response as its offset, its producer epoch, and whether it is a commit.
fn markers(read: &FetchablePartitionResponse) -> Vec<(i64, i16, bool)> {
    let batches = split_batches(read.records.clone().unwrap_or_default()).flatten();
    let markers = batches.filter_map(|(header, batch)| Some((header, decode_marker(&batch).ok()?)));
    markers.map(|(header, marker)| (header.base_offset.get(), marker.producer_epoch.get(), marker.commit)).collect()
}

/// Returns the first offset of each aborted transaction.
fn aborted(read: &FetchablePartitionResponse) -> Vec<i64> {
    read.aborted_transactions.iter().flatten().map(|aborted| aborted.first_offset).collect()
}

/// A transactional producer with a connection to its coordinator.
struct Producer {
    client: Client,
    id: i64,
    epoch: i16,
}

async fn started() -> (World, Producer) {
    let mut world = start(&[]).await;
    world.create(TOPIC, 2).await;
    let mut producer = Producer::new(Client::of(&world).await, TIMEOUT_MS).await;
    for other in keys_of_all_coordinators() {
        until("the other coordinators", async || settled(producer.describe(&other).await.error_code)).await;
    }
    (world, producer)
}

fn init_request((producer_id, producer_epoch): (i64, i16), transaction_timeout_ms: i32) -> InitProducerIdRequest {
    InitProducerIdRequest { transactional_id: Some(ID.into()), transaction_timeout_ms, producer_id, producer_epoch }
}

impl Producer {
    async fn new(mut client: Client, timeout_ms: i32) -> Self {
        coordinator(&mut client, 1, ID).await;
        let mut producer = Self { client, id: -1, epoch: -1 };
        assert_eq!(producer.init(-1, timeout_ms).await, Code::NONE);
        producer
    }

    /// Sends `InitProducerId` to bump the producer epoch from `epoch`, and adopts the new epoch on success.
    async fn init(&mut self, epoch: i16, timeout_ms: i32) -> Code {
        let request = init_request((self.id, epoch), timeout_ms);
        until("an epoch", async || {
            let response = self.client.call(4, &request).await;
            if response.error_code == Code::NONE {
                (self.id, self.epoch) = (response.producer_id, response.producer_epoch);
            }
            settled(response.error_code)
        })
        .await
    }

    async fn add_all(&mut self, topic: &str, partitions: Vec<i32>) -> Vec<Code> {
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: ID.into(),
            v3_and_below_producer_id: self.id,
            v3_and_below_producer_epoch: self.epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic { name: topic.into(), partitions }],
        };
        until("added partitions", async || {
            let topic = self.client.call(3, &request).await.results_by_topic_v3_and_below.remove(0);
            topic.results_by_partition.iter().map(|result| settled(result.partition_error_code)).collect::<Option<_>>()
        })
        .await
    }

    async fn add(&mut self) {
        assert_eq!(self.add_all(TOPIC, vec![0]).await, [Code::NONE]);
    }

    fn request(&self, sequence: i32) -> ProduceRequest {
        let builder = RecordBatchBuilder::new(Compression::None)
            .producer(ProducerId::new(self.id), ProducerEpoch::new(self.epoch), Sequence::new(sequence))
            .transactional();
        ProduceRequest { transactional_id: Some(ID.into()), ..produce_request(TOPIC, 0, build(builder, &["x"], now())) }
    }

    async fn write(&mut self, version: i16, sequence: i32) -> Result<i64, Code> {
        let request = self.request(sequence);
        produce(&mut self.client, version, &request).await
    }

    async fn end(&mut self, version: i16, committed: bool) -> Code {
        let request =
            EndTxnRequest { transactional_id: ID.into(), producer_id: self.id, producer_epoch: self.epoch, committed };
        until("the end of a transaction", async || {
            let response = self.client.call(version, &request).await;
            if version >= 5 && response.error_code == Code::NONE {
                (self.id, self.epoch) = (response.producer_id, response.producer_epoch);
            }
            settled(response.error_code)
        })
        .await
    }

    async fn add_group(&mut self, group: &str) -> Code {
        let request = AddOffsetsToTxnRequest {
            transactional_id: ID.into(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            group_id: group.into(),
        };
        until("an added group", async || settled(self.client.call(3, &request).await.error_code)).await
    }

    async fn commit_offset(&mut self, version: i16, partition_index: i32, committed_offset: i64) -> Code {
        coordinator(&mut self.client, 0, GROUP).await;
        let partitions =
            vec![TxnOffsetCommitRequestPartition { partition_index, committed_offset, ..Default::default() }];
        let request = TxnOffsetCommitRequest {
            transactional_id: ID.into(),
            group_id: GROUP.into(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            topics: vec![TxnOffsetCommitRequestTopic { name: TOPIC.into(), partitions }],
            ..Default::default()
        };
        until("a commit", async || {
            settled(self.client.call(version, &request).await.topics[0].partitions[0].error_code)
        })
        .await
    }

    /// Returns the group's committed offset for partition 0; `None` while a transactional offset commit is pending.
    async fn stable_offset(&mut self) -> Option<i64> {
        let topics = Some(vec![OffsetFetchRequestTopic { name: TOPIC.into(), partition_indexes: vec![0] }]);
        let request = OffsetFetchRequest { group_id: GROUP.into(), topics, require_stable: true, ..Default::default() };
        let found = self.client.call(7, &request).await.topics.remove(0).partitions.remove(0);
        (found.error_code != Code::UNSTABLE_OFFSET_COMMIT).then_some(found.committed_offset)
    }

    async fn describe(&mut self, id: &str) -> DescribedTransaction {
        let request = DescribeTransactionsRequest { transactional_ids: vec![id.into()] };
        self.client.call(0, &request).await.transaction_states.remove(0)
    }

    async fn wait_for_state(&mut self, state: &str) {
        until(state, async || (self.describe(ID).await.transaction_state == state).then_some(())).await;
    }
}

async fn send(client: &mut Client, batch: Bytes) -> Result<i64, Code> {
    produce(client, 9, &produce_request(TOPIC, 0, batch)).await
}

#[tokio::test]
async fn last_five_batches_get_their_old_offsets_and_next_epoch_begins_at_zero() {
    let mut world = start(&[]).await;
    world.create(TOPIC, 1).await;
    let client = &mut Client::of(&world).await;
    let id = client.call(4, &InitProducerIdRequest::default()).await.producer_id;
    for sequence in (0..6).chain(1..6) {
        assert_eq!(send(client, sequenced(id, 0, sequence, &["x"])).await, Ok(sequence.into()));
    }
    for (epoch, sequence, wanted) in [
        (0, 0, Err(Code::OUT_OF_ORDER_SEQUENCE_NUMBER)),
        (0, 7, Err(Code::OUT_OF_ORDER_SEQUENCE_NUMBER)),
        (1, 6, Err(Code::OUT_OF_ORDER_SEQUENCE_NUMBER)),
        (1, 0, Ok(6)),
        (0, 6, Err(Code::INVALID_PRODUCER_EPOCH)),
    ] {
        assert_eq!(send(client, sequenced(id, epoch, sequence, &["x"])).await, wanted, "{epoch}, {sequence}");
    }
}

#[tokio::test]
async fn producer_that_changes_its_id_in_the_middle_is_refused() {
    let (_world, mut producer) = started().await;
    assert_eq!(send(&mut producer.client, sequenced(7, 0, 0, &["x"])).await, Ok(0));
    assert_eq!(send(&mut producer.client, sequenced(8, 0, 1, &["x"])).await, Err(Code::UNKNOWN_PRODUCER_ID));
    producer.add().await;
    assert_eq!(producer.write(9, 0).await, Ok(1));
    producer.id ^= 1;
    for (version, sequence) in [(9, 0), (9, 1), (12, 0)] {
        assert_eq!(producer.write(version, sequence).await, Err(Code::INVALID_PRODUCER_ID_MAPPING));
    }
    assert_eq!(producer.end(3, false).await, Code::INVALID_PRODUCER_ID_MAPPING);
    producer.id ^= 1;
    assert_eq!(producer.end(3, true).await, Code::NONE);
    assert_eq!(markers(&read_at(&mut producer.client, 3).await), [(2, 0, true)]);
}

#[tokio::test]
async fn version_1_keeps_epoch_and_sequences_over_markers_and_restart() {
    let (world, mut producer) = started().await;
    assert_eq!(producer.end(3, true).await, Code::INVALID_TXN_STATE, "an empty transaction");
    for (sequence, commit) in [(0, true), (1, false), (2, true)] {
        producer.add().await;
        assert_eq!(producer.write(9, sequence).await, Ok(2 * i64::from(sequence)));
        assert_eq!(producer.end(3, commit).await, Code::NONE);
        assert_eq!(producer.end(3, commit).await, Code::NONE, "repeated");
        assert_eq!(producer.end(3, !commit).await, Code::INVALID_TXN_STATE);
    }
    let read = read_at(&mut producer.client, 6).await;
    assert_eq!((markers(&read), aborted(&read)), (vec![(1, 0, true), (3, 0, false), (5, 0, true)], vec![2]));

    let world = World::at(world.stop().await, &[("listen.kafka", "127.0.0.1:0")]).await;
    producer.client = Client::of(&world).await;
    producer.add().await;
    assert_eq!(producer.write(9, 3).await, Ok(6));
    assert_eq!(producer.end(3, true).await, Code::NONE);
    read_at(&mut producer.client, 8).await;
}

#[tokio::test]
async fn version_1_writes_nothing_outside_of_its_transaction() {
    let (_world, mut producer) = started().await;
    assert_eq!(producer.write(9, 0).await, Err(Code::INVALID_TXN_STATE));
    assert_eq!(producer.add_all(TOPIC, vec![1]).await, [Code::NONE]);
    assert_eq!(producer.write(11, 0).await, Err(Code::TRANSACTION_ABORTABLE), "another partition was added");
    producer.add().await;
    assert_eq!(producer.write(9, 0).await, Ok(0));
    assert_eq!(producer.end(3, false).await, Code::NONE);
    read_at(&mut producer.client, 2).await;
    assert_eq!(producer.write(9, 1).await, Err(Code::INVALID_TXN_STATE), "after the marker");
}

#[tokio::test]
async fn invalid_addition_begins_no_transaction() {
    let (_world, mut producer) = started().await;
    let unknown = Code::UNKNOWN_TOPIC_OR_PARTITION;
    assert_eq!(producer.add_all(TOPIC, vec![0, 2, -1]).await, [Code::OPERATION_NOT_ATTEMPTED, unknown, unknown]);
    assert_eq!(producer.add_all("missing", vec![0]).await, [unknown]);
    assert_eq!(producer.add_all("__transaction_state", vec![0]).await, [Code::TOPIC_AUTHORIZATION_FAILED]);
    assert_eq!(producer.add_all(TOPIC, vec![0; 20_000]).await, vec![Code::INVALID_REQUEST; 20_000]);
    assert_eq!(producer.add_group(&"g".repeat(32_000)).await, Code::INVALID_GROUP_ID);
    let mut internal = producer.request(0);
    internal.topic_data[0].name = "__transaction_state".into();
    assert_eq!(produce(&mut producer.client, 12, &internal).await, Err(Code::INVALID_TOPIC_EXCEPTION));
    assert_eq!(producer.describe(ID).await.transaction_state, "Empty");
}

#[tokio::test]
async fn version_2_raises_epoch_even_if_an_older_request_ends_it() {
    let (_world, mut producer) = started().await;
    assert_eq!(producer.write(12, 0).await, Ok(0));
    assert_eq!((producer.end(5, false).await, producer.epoch), (Code::NONE, 1));
    producer.epoch = 0;
    assert_eq!((producer.end(5, false).await, producer.epoch), (Code::NONE, 1), "repeated");
    assert_eq!(producer.write(12, 0).await, Ok(2));
    assert_eq!(producer.end(4, true).await, Code::NONE);
    producer.wait_for_state("CompleteCommit").await;
    assert_eq!(producer.end(4, true).await, Code::NONE, "repeated");
    assert_eq!(producer.end(4, false).await, Code::INVALID_TXN_STATE);
    assert_eq!(producer.write(12, 1).await, Err(Code::INVALID_PRODUCER_EPOCH));
    let read = read_at(&mut producer.client, 4).await;
    assert_eq!((markers(&read), aborted(&read)), (vec![(1, 1, false), (3, 2, true)], vec![0]));
}

#[tokio::test]
async fn new_producer_aborts_open_transaction_and_fences_old_one() {
    let (world, mut old) = started().await;
    old.add().await;
    assert_eq!(old.write(9, 0).await, Ok(0));
    let mut client = Client::of(&world).await;
    assert_eq!(client.call(4, &init_request((-1, -1), TIMEOUT_MS)).await.error_code, Code::CONCURRENT_TRANSACTIONS);
    let mut new = Producer::new(client, TIMEOUT_MS).await;
    assert_eq!(aborted(&read_at(&mut new.client, 2).await), [0]);
    assert_eq!(old.write(9, 1).await, Err(Code::INVALID_PRODUCER_EPOCH));
    assert_eq!(old.end(3, true).await, Code::PRODUCER_FENCED);
    assert_eq!(old.init(0, TIMEOUT_MS).await, Code::PRODUCER_FENCED);

    let epoch = new.epoch;
    for _ in 0..2 {
        assert_eq!((new.init(epoch, TIMEOUT_MS).await, new.epoch), (Code::NONE, epoch + 1));
    }
    assert_eq!(new.init(-1, TIMEOUT_MS).await, Code::INVALID_REQUEST);
    assert_eq!(new.init(epoch + 1, i32::MAX).await, Code::INVALID_TRANSACTION_TIMEOUT);
}

#[tokio::test]
async fn producer_continues_with_next_epoch_after_timeout() {
    let (_world, mut producer) = started().await;
    assert_eq!(producer.init(0, 1).await, Code::NONE);
    producer.add().await;
    producer.wait_for_state("CompleteAbort").await;
    assert_eq!(producer.write(9, 0).await, Err(Code::INVALID_PRODUCER_EPOCH));
    assert_eq!(producer.end(3, true).await, Code::PRODUCER_FENCED);
    assert_eq!(producer.end(3, false).await, Code::NONE);
    assert_eq!((producer.init(1, 1).await, producer.epoch), (Code::NONE, 2));
}

#[tokio::test]
async fn offsets_take_effect_with_their_transaction() {
    let (_world, mut producer) = started().await;
    for (version, offset, commit, wanted) in
        [(3, 5, true, 5), (3, 6, false, 5), (3, 7, true, 7), (5, 8, false, 7), (5, 9, true, 9)]
    {
        if version < 5 {
            assert_eq!(producer.commit_offset(version, 0, 99).await, Code::INVALID_TXN_STATE, "not added");
            assert_eq!(producer.add_group(GROUP).await, Code::NONE);
        }
        assert_eq!(producer.commit_offset(version, 0, offset).await, Code::NONE);
        assert_eq!(producer.commit_offset(version, 2, offset).await, Code::UNKNOWN_TOPIC_OR_PARTITION);
        assert_eq!(producer.stable_offset().await, None);
        assert_eq!(producer.end(version, commit).await, Code::NONE);
        assert_eq!(until("a stable offset", async || producer.stable_offset().await).await, wanted);
    }
}

#[tokio::test]
async fn open_transaction_is_described_and_listed() {
    let (_world, mut producer) = started().await;
    assert_eq!(send(&mut producer.client, batch(&["plain"])).await, Ok(0));
    assert_eq!(producer.write(12, 0).await, Ok(1));
    let found = producer.describe(ID).await;
    assert_eq!(
        (&*found.transaction_state, found.producer_id, found.transaction_timeout_ms),
        ("Ongoing", producer.id, TIMEOUT_MS)
    );
    assert_eq!(found.topics, [DescribedTransactionTopic { topic: TOPIC.into(), partitions: vec![0] }]);
    assert_eq!(producer.describe("missing").await.error_code, Code::TRANSACTIONAL_ID_NOT_FOUND);

    let all = ListTransactionsRequest::default;
    let state = |name: &str| ListTransactionsRequest { state_filters: vec![name.into()], ..all() };
    let pattern = |text: &str| ListTransactionsRequest { transactional_id_pattern: Some(text.into()), ..all() };
    let of = |id| ListTransactionsRequest { producer_id_filters: vec![id], ..all() };
    let old = ListTransactionsRequest { duration_filter: 3_600_000, ..all() };
    let Producer { mut client, id, .. } = producer;
    for (finds, misses) in
        [(all(), old), (state("Ongoing"), state("Dead")), (pattern("pay.*"), pattern("pay")), (of(id), of(id ^ 1))]
    {
        assert_eq!(client.call(2, &finds).await.transaction_states.len(), 1, "{finds:?}");
        assert_eq!(client.call(2, &misses).await, ListTransactionsResponse::default(), "{misses:?}");
    }
    assert_eq!(client.call(2, &state("Open")).await.unknown_state_filters, ["Open"]);
    assert_eq!(client.call(2, &pattern("(")).await.error_code, Code::INVALID_REGULAR_EXPRESSION);

    let topics = vec![DescribeProducersTopic { name: TOPIC.into(), partition_indexes: vec![0, 1, 2] }];
    let partitions = client.call(0, &DescribeProducersRequest { topics }).await.topics.remove(0).partitions;
    let counts: Vec<_> = partitions.iter().map(|it| (it.error_code, it.active_producers.len())).collect();
    assert_eq!(counts, [(Code::NONE, 1), (Code::NONE, 0), (Code::UNKNOWN_TOPIC_OR_PARTITION, 0)]);
    let state = &partitions[0].active_producers[0];
    assert_eq!((state.producer_id, state.last_sequence, state.current_txn_start_offset), (id, 0, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn version_1_continues_on_every_leader_and_followers_name_the_leader() {
    let mut world = prepare_cluster(3).await;
    (1..=3).for_each(|id| world.set(id, "cluster.preferred_leaders", "false"));
    world.start_all(&[1, 2, 3]).await;
    world.healthy().await;
    world.any().create(TOPIC, 1, 3).await.expect("created");
    let mut any = Client::of_broker(&world, 1).await;
    coordinator(&mut any, 1, ID).await;
    world.healthy().await;
    let home = coordinator(&mut any, 1, ID).await;
    let mut producer = Producer::new(Client::of_broker(&world, home).await, TIMEOUT_MS).await;
    for (sequence, leader) in (0..).zip([1, 2, 3, 1]) {
        producer.add().await;
        world.hand_over(TOPIC, 0, leader).await;
        let (request, offset) = (producer.request(sequence), 2 * i64::from(sequence));
        let mut follower = Client::of_broker(&world, leader % 3 + 1).await;
        let port = i32::from(world.running[&leader].kafka_addrs[0].port());
        until("the leader's address", async || {
            let response = follower.call(11, &request).await;
            let named = response.responses[0].partition_responses[0].current_leader.leader_id;
            (named == leader && response.node_endpoints.first()?.port == port).then_some(())
        })
        .await;
        let mut client = Client::of_broker(&world, leader).await;
        assert_eq!(produce(&mut client, 11, &request).await, Ok(offset));
        assert_eq!(producer.end(4, true).await, Code::NONE);
        read_at(&mut client, offset + 2).await;
    }
}
