//! Clusters for the tests of mirroring, and the calls that most tests make.

use bytes::Bytes;
use flowstone_client::{Client, Record, StopAt};
use flowstone_protocol::batch::stamped_prefix;
use flowstone_protocol::{ErrorCode, LeaderEpoch, Offset, pb};

use crate::world::{PATIENCE, World, batch, free_address, soon, until};

/// Prepares a cluster whose brokers also serve Kafka's protocol, and keep their addresses when they restart.
pub(crate) async fn places(brokers: i32, settings: &[(&str, &str)]) -> World {
    let mut world = World::places(brokers).await;
    for id in 1..=brokers {
        world.set(id, "listen.client", &free_address());
        world.set(id, "listen.kafka", &free_address());
        for (key, value) in settings {
            world.set(id, key, value);
        }
    }
    world
}

/// Starts the cluster that [`places`] prepares.
pub(crate) async fn cluster(brokers: i32, settings: &[(&str, &str)]) -> World {
    let mut world = places(brokers, settings).await;
    world.start_all(&(1..=brokers).collect::<Vec<_>>()).await;
    world
}

/// Returns the gRPC addresses of all running brokers, separated by commas.
pub(crate) fn servers(world: &World) -> String {
    world.running.values().map(|broker| broker.client_addr.to_string()).collect::<Vec<_>>().join(",")
}

pub(crate) async fn client(world: &World) -> Client {
    Client::builder(servers(world)).request_timeout(PATIENCE).connect().await.expect("a broker answers")
}

/// Produces `values` to one partition, and returns the error of the first that is not stored.
pub(crate) async fn send(
    client: &Client,
    topic: &str,
    partition: i32,
    values: &[&str],
) -> flowstone_client::Result<()> {
    let producer = client.producer().build().await?;
    let mut acks = Vec::new();
    for value in values {
        acks.push(producer.send(Record::to(topic).partition(partition).value(*value)).await?);
    }
    soon("acknowledgements", futures::future::try_join_all(acks)).await.map(drop)
}

/// Returns the offset and value of each committed record that a partition has now.
pub(crate) async fn records(client: &Client, topic: &str, partition: i32) -> Vec<(i64, String)> {
    'read: loop {
        let consumer = client.consumer().partition(topic, partition).stop_at(StopAt::End);
        let mut consumer = consumer.build().await.expect("a consumer");
        let mut records = Vec::new();
        while let Some(record) = soon("a record", consumer.next_record()).await {
            // A copier may move the log start between its lookup and the read.
            if record.as_ref().is_err_and(|error| error.code() == flowstone_client::ErrorCode::OffsetOutOfRange) {
                continue 'read;
            }
            let record = record.expect("readable");
            records.push((record.offset, record.value_text().into_owned()));
        }
        return records;
    }
}

/// A mirror topic that a test fills itself, without a copier.
pub(crate) struct Target {
    pub(crate) client: Client,
    pub(crate) name: String,
    pub(crate) id: Bytes,
}

impl Target {
    /// Returns the request that creates the topic `name` in `mirror`, from a source that does not exist.
    pub(crate) fn creation(mirror: &str, name: &str, partitions: i32) -> pb::CreateMirrorTopicRequest {
        let source = pb::MirrorSource { cluster_id: "far".into(), topic: name.into(), topic_id: vec![7; 16].into() };
        let (mirror, name) = (mirror.to_owned(), name.to_owned());
        pb::CreateMirrorTopicRequest { mirror, source: Some(source), name, partitions, ..Default::default() }
    }

    pub(crate) async fn create(client: &Client, request: pb::CreateMirrorTopicRequest) -> Self {
        let created = client.mirrors().copying().create_topic(request).await.expect("created");
        let topic = created.topic.expect("described");
        Self { client: client.clone(), name: topic.name, id: topic.topic_id }
    }

    /// Returns the request that appends `values` at `offset` as one batch. No source epoch is known.
    pub(crate) fn request(&self, partition: i32, offset: i64, values: &[&str]) -> pb::AppendCopiedRequest {
        let batch = batch(values);
        let prefix = stamped_prefix(&batch, Offset::new(offset), LeaderEpoch::NONE);
        pb::AppendCopiedRequest {
            topic_id: self.id.clone(),
            partition,
            expected_offset: offset,
            source_epoch: -1,
            previous_epoch: -1,
            batches: [&prefix[..], &batch[prefix.len()..]].concat().into(),
            ..Default::default()
        }
    }

    /// Sends `request` to its partition's leader, and again after each retriable error.
    pub(crate) async fn append(&self, request: pb::AppendCopiedRequest) -> pb::AppendCopiedResult {
        let copying = self.client.mirrors().copying();
        let attempt = async || {
            let leaders = copying.leaders(&self.name).await.map_err(|error| error.to_string())?;
            let leader = leaders[request.partition as usize].ok_or("no leader")?;
            let (sender, mut results) = copying.append_stream(leader).await.map_err(|error| error.to_string())?;
            sender.send(request.clone());
            let result = results.next().await.map_err(|error| error.to_string())?.remove(0);
            match &result.error {
                Some(error) if error.kind() == pb::ErrorKind::Retriable => Err(error.message.clone()),
                _ => Ok(result),
            }
        };
        until("the leader's answer", attempt).await
    }

    /// Appends `values` at `offset`. Returns the partition's end, or the code of the refusal.
    pub(crate) async fn copy(&self, partition: i32, offset: i64, values: &[&str]) -> Result<i64, ErrorCode> {
        let result = self.append(self.request(partition, offset, values)).await;
        result.error.map_or(Ok(result.end_offset), |error| Err(error.code()))
    }
}

#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(
    result: flowstone_client::Result<T>,
    code: flowstone_client::ErrorCode,
    part: &str,
) {
    let error = result.expect_err("refused");
    assert!(error.code() == code && error.to_string().contains(part), "{error:?}");
}
