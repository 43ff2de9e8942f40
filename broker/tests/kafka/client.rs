//! Starts brokers that listen for Kafka's protocol, and sends them single requests.

use std::net::SocketAddr;

use bytes::{Buf, Bytes};
use flowstone_kafka::messages::{PartitionProduceData, ProduceRequest, TopicProduceData};
use flowstone_kafka::{Request, Response, decode_response, encode_request};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use uuid::Uuid;

use crate::kafka::cluster;
use crate::kafka::world::{Topic, World, soon};

/// Settings of every broker in these tests. The internal topics get only a few partitions, so that the coordinators
/// start quickly.
pub(crate) const SETTINGS: [(&str, &str); 2] = [("listen.kafka", "127.0.0.1:0"), ("cluster.internal_partitions", "4")];

/// Returns enough names of groups or transactional ids to have one in each partition of a coordinator's topic.
pub(crate) fn keys_of_all_coordinators() -> impl Iterator<Item = String> {
    (0..32).map(|number| format!("key-{number}"))
}

/// Starts one broker with these additional settings.
pub(crate) async fn start(sets: &[(&str, &str)]) -> World {
    World::with(&[&SETTINGS, sets].concat()).await
}

/// Prepares a test cluster of `brokers` brokers, with ids from 1, without starting them.
pub(crate) async fn prepare_cluster(brokers: i32) -> cluster::World {
    let mut world = cluster::World::places(brokers).await;
    for id in 1..=brokers {
        for (key, value) in SETTINGS {
            world.set(id, key, value);
        }
    }
    world
}

/// Starts a test cluster of `brokers` brokers, with ids from 1.
pub(crate) async fn start_cluster(brokers: i32) -> cluster::World {
    let mut world = prepare_cluster(brokers).await;
    world.start_all(&(1..=brokers).collect::<Vec<_>>()).await;
    world
}

pub(crate) fn topic_id(topic: &Topic) -> Uuid {
    Uuid::from_slice(&topic.id).expect("16 bytes")
}

/// Builds a request that produces one batch with `acks=all`. It identifies the topic by name, so it suits versions up
/// to 12.
pub(crate) fn produce_request(topic: &str, partition: i32, batch: Bytes) -> ProduceRequest {
    let partition_data = vec![PartitionProduceData { index: partition, records: Some(batch) }];
    let topic_data = vec![TopicProduceData { name: topic.into(), partition_data, ..TopicProduceData::default() }];
    ProduceRequest { acks: -1, timeout_ms: 60_000, topic_data, ..ProduceRequest::default() }
}

/// Returns the bytes of a request, with its length in front.
pub(crate) fn encoded<R: Request>(version: i16, correlation_id: i32, request: &R) -> Bytes {
    let mut frame = encode_request(version, correlation_id, Some(&"test".into()), request).expect("a valid request");
    frame.copy_to_bytes(frame.remaining())
}

/// A connection with or without TLS.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + Sync> Socket for S {}

/// One connection to a broker.
pub(crate) struct Client {
    pub(crate) socket: Box<dyn Socket>,
    correlation_id: i32,
}

impl Client {
    pub(crate) async fn of(world: &World) -> Self {
        Self::connect(world.broker.kafka_addrs[0]).await
    }

    pub(crate) async fn of_broker(world: &cluster::World, id: i32) -> Self {
        Self::connect(world.running[&id].kafka_addrs[0]).await
    }

    pub(crate) async fn connect(address: SocketAddr) -> Self {
        let socket = TcpStream::connect(address).await.expect("the broker listens");
        socket.set_nodelay(true).expect("an open socket");
        Self::over(socket)
    }

    pub(crate) fn over(socket: impl Socket + 'static) -> Self {
        Self { socket: Box::new(socket), correlation_id: 0 }
    }

    /// Sends a request and waits for its response.
    pub(crate) async fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        let sent = self.send(version, request).await;
        let (answered, response) = self.receive(version).await;
        assert_eq!(answered, sent, "the response belongs to another request");
        response
    }

    /// Sends a request, and returns its correlation id.
    pub(crate) async fn send<R: Request>(&mut self, version: i16, request: &R) -> i32 {
        self.correlation_id += 1;
        self.send_bytes(&encoded(version, self.correlation_id, request)).await;
        self.correlation_id
    }

    pub(crate) async fn send_bytes(&mut self, bytes: &[u8]) {
        soon("sending", self.socket.write_all(bytes)).await.expect("an open connection");
        soon("flushing", self.socket.flush()).await.expect("an open connection");
    }

    /// Sends bytes that the broker must not answer, and waits until it closes the connection.
    pub(crate) async fn closed_by(&mut self, bytes: &[u8]) {
        // The broker may close the connection before it has received everything.
        soon("sending", async { self.socket.write_all(bytes).await.and(self.socket.flush().await) }).await.ok();
        self.closed().await;
    }

    /// Returns the next response, with its correlation id.
    pub(crate) async fn receive<R: Response>(&mut self, version: i16) -> (i32, R) {
        decode_response(version, self.frame().await).expect("a valid response")
    }

    /// Returns the next frame without its length.
    pub(crate) async fn frame(&mut self) -> Bytes {
        let length = soon("a response", self.socket.read_u32()).await.expect("an open connection");
        let mut frame = vec![0; length as usize];
        soon("the rest of a response", self.socket.read_exact(&mut frame)).await.expect("an open connection");
        frame.into()
    }

    /// Waits until the broker closes the connection. Fails if a response arrives.
    pub(crate) async fn closed(&mut self) {
        assert!(soon("the end of the connection", self.socket.read_u8()).await.is_err(), "the broker has responded");
    }
}
