//! Benchmark client that writes prebuilt record batches over Kafka's protocol and reads them back.

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_kafka::messages::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionProduceData, ProduceRequest, ProduceResponse,
    TopicProduceData,
};
use flowstone_kafka::{ErrorCode, Request, Response, decode_response, encode_request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{BATCH_RECORDS, Client, IN_FLIGHT, PARTITIONS, READ_BYTES, TOPIC};
use crate::Failure;

/// Last version of `Produce` and `Fetch` that identifies topics by name.
const VERSION: i16 = 12;

pub(super) struct KafkaClient {
    socket: TcpStream,
    buffer: BytesMut,
}

pub(super) async fn connect(address: &str) -> Result<KafkaClient, Failure> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    Ok(KafkaClient { socket, buffer: BytesMut::new() })
}

impl KafkaClient {
    async fn send(&mut self, request: &impl Request) -> Result<(), Failure> {
        Ok(self.socket.write_all_buf(&mut encode_request(VERSION, 0, None, request)?).await?)
    }

    async fn receive<R: Response>(&mut self) -> Result<R, Failure> {
        let length = self.socket.read_u32().await? as usize;
        self.buffer.reserve(length);
        let mut rest = (&mut self.buffer).limit(length);
        while rest.has_remaining_mut() {
            if self.socket.read_buf(&mut rest).await? == 0 {
                return Err("the broker has closed the connection".into());
            }
        }
        Ok(decode_response(VERSION, self.buffer.split().freeze())?.1)
    }
}

fn check(code: ErrorCode) -> Result<(), Failure> {
    if code == ErrorCode::NONE { Ok(()) } else { Err(format!("the broker answered {code}").into()) }
}

impl Client for KafkaClient {
    async fn write(&mut self, batch: &Bytes, count: usize) -> Result<(), Failure> {
        for number in 0..count + IN_FLIGHT {
            if number >= IN_FLIGHT {
                check(self.receive::<ProduceResponse>().await?.responses[0].partition_responses[0].error_code)?;
            }
            if number < count {
                let index = (number % PARTITIONS) as i32;
                let partition_data = vec![PartitionProduceData { index, records: Some(batch.clone()) }];
                let topic_data = vec![TopicProduceData { name: TOPIC.into(), partition_data, ..Default::default() }];
                self.send(&ProduceRequest { acks: -1, timeout_ms: 60_000, topic_data, ..Default::default() }).await?;
            }
        }
        Ok(())
    }

    async fn read(&mut self, batch: &Bytes, count: usize) -> Result<(), Failure> {
        let mut received = [0; PARTITIONS];
        while received.iter().sum::<usize>() < count {
            let partitions = received.iter().zip(0..).map(|(batches, partition)| FetchPartition {
                partition,
                fetch_offset: (batches * BATCH_RECORDS) as i64,
                partition_max_bytes: (READ_BYTES / PARTITIONS) as i32,
                ..Default::default()
            });
            let topics =
                vec![FetchTopic { topic: TOPIC.into(), partitions: partitions.collect(), ..Default::default() }];
            self.send(&FetchRequest { max_wait_ms: 500, min_bytes: 1, topics, ..Default::default() }).await?;
            for partition in self.receive::<FetchResponse>().await?.responses.remove(0).partitions {
                check(partition.error_code)?;
                received[partition.partition_index as usize] +=
                    partition.records.unwrap_or_default().len() / batch.len();
            }
        }
        Ok(())
    }
}
