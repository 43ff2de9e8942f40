//! Tests of what a connection does while its batches wait for a parcel.

use std::time::Duration;

use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{ProduceRequest, ProduceResponse};
use flowstone_test_support::until_within;

use crate::archive::support::Fault;
use crate::kafka::client::{Client, produce_request};
use crate::parcels::racks::Racks;
use crate::parcels::world::{PATIENCE, Topic, batch};

const VERSION: i16 = 12;
/// Size of a value that makes a parcel pay by itself.
const LARGE_BYTES: usize = 900_000;

/// A connection to broker 1, whose latest batch is in a parcel that does not arrive.
struct Stuck {
    racks: Racks,
    client: Client,
    topic: Topic,
    /// The offset that the waiting batch will get.
    offset: i64,
}

fn request(topic: &str, value: &str) -> ProduceRequest {
    ProduceRequest { timeout_ms: 600_000, ..produce_request(topic, 0, batch(&[value])) }
}

impl Stuck {
    /// Makes the requests of one `kind` hang at `broker`, and sends large batches until one waits for that.
    async fn at(broker: i32, kind: &str, timeout_ms: i32) -> Self {
        let mut racks = Racks::places().await;
        racks.world.set_all(&[("listen.kafka", "127.0.0.1:0")]);
        let racks = racks.started().await;
        let topic = racks.topic("slow", &[]).await;
        let (store, mut client) = (&racks.stores[&broker], Client::of_broker(&racks.world, 1).await);
        store.strike(Fault::Hang, kind);
        let large = ProduceRequest { timeout_ms, ..request("slow", &"x".repeat(LARGE_BYTES)) };
        let mut offset = 0;
        loop {
            client.send(VERSION, &large).await;
            tokio::select! {
                biased;
                () = until_within(PATIENCE, "a request that hangs", async || !store.requests(kind).is_empty()) => break,
                stored = next_offset(&mut client) => offset = stored + 1,
            }
            // A broker gathers only after its first interval.
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert!(offset < 60, "the broker does not gather");
        }
        Self { racks, client, topic, offset }
    }

    async fn at_put() -> Self {
        Self::at(1, " put", 600_000).await
    }

    async fn until_end_is(&self, topic: &Topic, end: i64) {
        until_within(PATIENCE, "stored batches", async || self.racks.world.ends(topic, 0).await.0 == end).await;
    }

    /// Returns the values from the waiting batch on, and expects the same on all brokers. Shortens large ones to `x`.
    async fn values(&self) -> Vec<String> {
        let values = self.racks.copies(&self.topic).await.split_off(self.offset as usize);
        values.into_iter().map(|value| if value.len() == LARGE_BYTES { "x".to_owned() } else { value }).collect()
    }
}

async fn next_offset(client: &mut Client) -> i64 {
    let (_, mut response): (_, ProduceResponse) = client.receive(VERSION).await;
    let answer = response.responses.remove(0).partition_responses.remove(0);
    assert_eq!(answer.error_code, ErrorCode::NONE, "{answer:?}");
    answer.base_offset
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hundreds_of_requests_pass_a_waiting_batch_except_those_of_its_partition() {
    const PASSING: i64 = 300;
    let mut stuck = Stuck::at_put().await;
    let quick = stuck.racks.topic("quick", &[]).await;
    stuck.racks.set_replication("quick", "direct").await;
    stuck.client.send(VERSION, &request("slow", "before the change")).await;
    for number in 0..PASSING {
        stuck.client.send(VERSION, &request("quick", &number.to_string())).await;
    }
    stuck.until_end_is(&quick, PASSING).await;
    assert_eq!(stuck.racks.world.ends(&stuck.topic, 0).await.0, stuck.offset);

    stuck.racks.set_replication("slow", "direct").await;
    stuck.client.send(VERSION, &request("slow", "after the change")).await;
    let first = stuck.offset;
    for wanted in [first, first + 1].into_iter().chain(0..PASSING).chain([first + 2]) {
        assert_eq!(next_offset(&mut stuck.client).await, wanted);
    }
    assert_eq!(stuck.values().await, ["x", "before the change", "after the change"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_connection_writes_only_its_waiting_batches_without_acks() {
    let mut stuck = Stuck::at_put().await;
    for (acks, value) in [(0, "first"), (1, "dropped"), (0, "second")] {
        stuck.client.send(VERSION, &ProduceRequest { acks, ..request("slow", value) }).await;
    }
    stuck.client = Client::of_broker(&stuck.racks.world, 1).await;
    stuck.until_end_is(&stuck.topic, stuck.offset + 2).await;

    stuck.racks.stores[&1].heal();
    stuck.client.send(VERSION, &request("slow", "later")).await;
    next_offset(&mut stuck.client).await;
    assert_eq!(stuck.values().await, ["first", "second", "later"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_waits_for_half_of_its_timeout() {
    let stuck = Stuck::at(1, " put", 6_000).await;
    let stored = async || stuck.racks.world.ends(&stuck.topic, 0).await.0 > stuck.offset;
    until_within(PATIENCE, "the batch is stored", stored).await;
    stuck.racks.goes_directly("short_timeout").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_that_has_lost_its_parcel_gets_the_bytes() {
    let mut stuck = Stuck::at(3, " get", 600_000).await;
    until_within(PATIENCE, "a loaded parcel", async || stuck.racks.memory(2, "loaded").await > 0).await;
    stuck.racks.world.stop(2).await;
    stuck.racks.world.start(2).await;
    stuck.racks.world.healthy().await;

    stuck.racks.stores[&3].heal();
    assert_eq!(next_offset(&mut stuck.client).await, stuck.offset);
    assert_eq!(stuck.values().await, ["x"]);
}
