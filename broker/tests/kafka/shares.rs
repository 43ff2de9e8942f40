//! Tests of share groups. This file has a share consumer that sends single requests.

mod acknowledgements;
mod administration;
mod failover;
mod members;
mod permissions;
mod sessions;

use std::ops::RangeInclusive;

use flowstone_api::queues_client::QueuesClient;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use flowstone_protocol::pb;
use tonic::transport::Channel;
use uuid::Uuid;

use crate::kafka::client::{Client, produce_request, topic_id};
use crate::kafka::membership::{self, GROUP};
use crate::kafka::transactions::settled;
use crate::kafka::world::{World, batch, channel, records, until};

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;
const LOCK: &str = "share.record.lock.duration.ms";

/// First offset, last offset and types of acknowledgements.
type Ack = (i64, i64, &'static [i8]);
/// Offset and delivery count of a record.
type Job = (i64, i16);

/// Starts a broker with the topic `orders`, and a share group without members that reads it. Partition 0 has one batch
/// of `count` records.
async fn started(sets: &[(&str, &str)], count: usize) -> (World, Uuid, Client) {
    let (world, topic, mut client) = membership::started(sets).await;
    create_group(&mut client, &["orders"]).await;
    write(&mut client, 0, 0..count).await;
    (world, topic_id(&topic), client)
}

/// Creates the share group at its coordinator. Its locks do not expire during a test.
async fn create_group(client: &mut Client, topics: &[&str]) {
    assert_eq!(configure(client, &[(LOCK, "3600000")]).await, Code::NONE);
    until("an assignment of all topics", async || {
        let response = client.call(1, &joining("first", topics)).await;
        response.assignment.filter(|it| it.topic_partitions.len() == topics.len())
    })
    .await;
    assert_eq!(client.call(1, &beat("first", -1)).await.error_code, Code::NONE);
}

async fn configure(client: &mut Client, configs: &[(&str, &str)]) -> Code {
    let config = |&(key, value): &(&str, &str)| IncrementalAlterableConfig {
        name: key.into(),
        config_operation: 0,
        value: Some(value.into()),
    };
    let configs = configs.iter().map(config).collect();
    let resources = vec![IncrementalAlterConfigsResource { resource_type: 32, resource_name: GROUP.into(), configs }];
    client.call(1, &IncrementalAlterConfigsRequest { resources, validate_only: false }).await.responses[0].error_code
}

/// Writes one batch to `orders`. Each value is the record's expected offset.
async fn write(client: &mut Client, partition: i32, offsets: std::ops::Range<usize>) {
    let values: Vec<_> = offsets.map(|offset| offset.to_string()).collect();
    if !values.is_empty() {
        let request = produce_request("orders", partition, batch(&Vec::from_iter(values.iter().map(String::as_str))));
        let written = async || settled(client.call(9, &request).await.responses[0].partition_responses[0].error_code);
        assert_eq!(until("a leader", written).await, Code::NONE);
    }
}

fn beat(member: &str, member_epoch: i32) -> ShareGroupHeartbeatRequest {
    ShareGroupHeartbeatRequest { group_id: GROUP.into(), member_id: member.into(), member_epoch, ..Default::default() }
}

fn joining(member: &str, topics: &[&str]) -> ShareGroupHeartbeatRequest {
    let subscribed_topic_names = Some(topics.iter().map(|&name| name.into()).collect());
    ShareGroupHeartbeatRequest { subscribed_topic_names, ..beat(member, 0) }
}

fn jobs(offsets: RangeInclusive<i64>, deliveries: i16) -> Vec<Job> {
    offsets.map(|offset| (offset, deliveries)).collect()
}

/// Returns the locked records of a response, and checks that it has their values.
fn acquired(response: &ShareFetchResponse) -> Vec<Job> {
    assert_eq!(response.error_code, Code::NONE, "{response:?}");
    let mut all = Vec::new();
    for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
        let values = records(&partition.records, 0);
        for range in &partition.acquired_records {
            let offsets = range.first_offset..=range.last_offset;
            assert!(offsets.clone().all(|offset| values.contains(&(offset, offset.to_string()))), "{values:?}");
            all.extend(jobs(offsets, range.delivery_count));
        }
    }
    all
}

/// Returns the number and the error code of each partition in a response.
fn codes(response: &ShareFetchResponse) -> Vec<(i32, Code)> {
    response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions)
        .map(|it| (it.partition_index, it.error_code))
        .collect()
}

async fn describe(channel: Channel) -> pb::DescribeQueueResponse {
    let request = pb::DescribeQueueRequest { name: GROUP.into(), open_jobs_max: 0 };
    QueuesClient::new(channel).describe_queue(request).await.expect("the queue exists").into_inner()
}

/// Waits until the queue has exactly these workers, each with this number of locks.
async fn workers_become(channel: Channel, expected: &[(&str, u32)]) {
    until(&format!("the workers {expected:?}"), async || {
        let workers = describe(channel.clone()).await.workers;
        workers.iter().map(|worker| (&*worker.name, worker.locked)).eq(expected.iter().copied()).then_some(())
    })
    .await;
}

async fn grpc(world: &World) -> Channel {
    channel(&world.broker).await
}

/// A share session on a connection of its own. It acknowledges in partition 0.
struct Session {
    client: Client,
    member: &'static str,
    topic: Uuid,
    /// Epoch of the next request.
    epoch: i32,
}

impl Session {
    async fn of(world: &World, member: &'static str, topic: Uuid) -> Self {
        Self { client: Client::of(world).await, member, topic, epoch: 0 }
    }

    fn topics(&self, partitions: &[i32], acks: &[Ack]) -> Vec<ShareTopic> {
        let batch = |&(first_offset, last_offset, types): &Ack| AcknowledgementBatch {
            first_offset,
            last_offset,
            acknowledge_types: types.to_vec(),
        };
        let partitions = partitions.iter().map(|&partition_index| SharePartition {
            partition_index,
            acknowledgement_batches: acks.iter().filter(|_| partition_index == 0).map(batch).collect(),
        });
        vec![ShareTopic { topic_id: self.topic, partitions: partitions.collect() }]
    }

    /// Returns the session's next fetch. It adds partition 0, and hardly waits.
    fn next_fetch(&mut self, max_records: usize, acks: &[Ack]) -> ShareFetchRequest {
        self.epoch += 1;
        ShareFetchRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(self.member.into()),
            share_session_epoch: self.epoch - 1,
            max_records: max_records as i32,
            topics: self.topics(&[0], acks),
            ..Default::default()
        }
    }

    fn next_acknowledge(&mut self, acks: &[Ack]) -> ShareAcknowledgeRequest {
        let ShareFetchRequest { group_id, member_id, share_session_epoch, topics, .. } = self.next_fetch(0, acks);
        let is_renew_ack = acks.iter().any(|(.., types)| types.contains(&RENEW));
        ShareAcknowledgeRequest { group_id, member_id, share_session_epoch, is_renew_ack, topics }
    }

    /// Sends the next fetch, as `change` leaves it.
    async fn fetch(&mut self, acks: &[Ack], change: impl FnOnce(&mut ShareFetchRequest)) -> ShareFetchResponse {
        let mut request = self.next_fetch(100, acks);
        change(&mut request);
        self.client.call(2, &request).await
    }

    /// Begins a fetch that waits for records.
    async fn begin_wait(&mut self) {
        let request = ShareFetchRequest { max_wait_ms: i32::MAX, ..self.next_fetch(100, &[]) };
        self.client.send(2, &request).await;
    }

    /// Returns the response to [`Self::begin_wait`], which must come before the broker's longest wait is over.
    async fn end_wait(&mut self) -> ShareFetchResponse {
        let receiving = tokio::time::timeout(std::time::Duration::from_secs(25), self.client.receive(2));
        receiving.await.expect("the wait ends early").1
    }

    /// Fetches until it has locked `count` records, and returns them by offset.
    async fn take(&mut self, count: usize) -> Vec<Job> {
        let mut taken = Vec::new();
        until("records", async || {
            let request = self.next_fetch(count - taken.len(), &[]);
            taken.extend(acquired(&self.client.call(2, &request).await));
            (taken.len() >= count).then_some(())
        })
        .await;
        taken.sort_unstable();
        taken
    }

    /// Returns the error code of the partition.
    async fn acknowledge(&mut self, acks: &[Ack]) -> Code {
        let request = self.next_acknowledge(acks);
        let response = self.client.call(2, &request).await;
        assert_eq!(response.error_code, Code::NONE, "{response:?}");
        response.responses[0].partitions[0].error_code
    }
}
