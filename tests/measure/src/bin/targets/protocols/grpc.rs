//! Benchmark client that writes prebuilt record batches over gRPC and reads them back.

use bytes::Bytes;
use flowstone_api::admin_client::AdminClient;
use flowstone_api::log_client::LogClient;
use flowstone_protocol::pb;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

use super::{Client, IN_FLIGHT, PARTITIONS, READ_BYTES, TOPIC};
use crate::Failure;

pub(super) struct GrpcClient {
    log: LogClient<Channel>,
    topic_id: Bytes,
}

pub(super) async fn connect(address: &str) -> Result<GrpcClient, Failure> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?.max_frame_size(1 << 20);
    let channel =
        endpoint.initial_stream_window_size(8 << 20).initial_connection_window_size(16 << 20).connect().await?;
    let request = pb::DescribeTopicRequest { name: TOPIC.to_owned() };
    let topic = AdminClient::new(channel.clone()).describe_topic(request).await?.into_inner().topic;
    let log = LogClient::new(channel).max_decoding_message_size(2 * READ_BYTES);
    Ok(GrpcClient { log, topic_id: topic.ok_or("the topic is missing")?.topic_id })
}

impl Client for GrpcClient {
    async fn write(&mut self, batch: &Bytes, count: usize) -> Result<(), Failure> {
        let (requests, receiver) = mpsc::channel(IN_FLIGHT);
        let mut responses = self.log.produce(ReceiverStream::new(receiver)).await?.into_inner();
        let (mut sent, mut answered) = (0, 0);
        while answered < count {
            while sent < count.min(answered + IN_FLIGHT) {
                let (topic_id, batch) = (self.topic_id.clone(), batch.clone());
                let (request_id, partition) = (sent as u64, (sent % PARTITIONS) as i32);
                requests
                    .send(pb::ProduceRequest { request_id, topic_id, partition, batch, ..Default::default() })
                    .await?;
                sent += 1;
            }
            for result in responses.message().await?.ok_or("the stream has ended")?.results {
                result.error.map_or(Ok(()), |error| Err(error.message))?;
                answered += 1;
            }
        }
        Ok(())
    }

    async fn read(&mut self, batch: &Bytes, count: usize) -> Result<(), Failure> {
        let (requests, receiver) = mpsc::channel(IN_FLIGHT);
        let set = (0..PARTITIONS).map(|partition| pb::FetchPartition {
            fetch_id: partition as u32,
            topic_id: self.topic_id.clone(),
            partition: partition as i32,
            last_epoch: -1,
            known_high_watermark: -1,
            ..Default::default()
        });
        let credit = |bytes: usize| pb::FetchRequest { credit_bytes: bytes as u64, ..Default::default() };
        requests.send(pb::FetchRequest { set: set.collect(), ..credit(READ_BYTES) }).await?;
        let mut responses = self.log.fetch(ReceiverStream::new(receiver)).await?.into_inner();
        let mut received = 0;
        while received < count * batch.len() {
            let bytes = responses.message().await?.ok_or("the stream has ended")?.batches.len();
            received += bytes;
            requests.send(credit(bytes)).await?;
        }
        Ok(())
    }
}
