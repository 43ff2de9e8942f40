//! Tests of the layer below gRPC: incomplete messages, messages with a wrong length or content, and clients that
//! disconnect in the middle of a message.

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_protocol::{Error, ErrorCode, pb};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use prost::Message;
use tokio::net::TcpStream;
use tonic::Status;
use tonic::codegen::http::{Request, header};

use crate::single::http::get;
use crate::single::world::*;

/// An HTTP/2 connection to the broker, without a gRPC client.
struct Wire {
    requests: SendRequest<Bytes>,
    connection: tokio::task::JoinHandle<()>,
}

/// A gRPC call on a raw HTTP/2 connection ([`Wire`]). The test writes the bytes of the request itself.
struct Call {
    body: SendStream<Bytes>,
    response: ResponseFuture,
}

impl Wire {
    async fn to(world: &World) -> Wire {
        let socket = TcpStream::connect(world.broker.client_addr).await.expect("connected");
        let (requests, connection) = h2::client::handshake(socket).await.expect("the broker speaks HTTP/2");
        // The task ends with the connection, successfully or not.
        let connection = tokio::spawn(async move { drop(connection.await) });
        Wire { requests, connection }
    }

    async fn call(&mut self, path: &str) -> Call {
        let request = Request::builder()
            .method("POST")
            .uri(format!("http://broker{path}"))
            .header(header::CONTENT_TYPE, "application/grpc")
            .header("te", "trailers")
            .body(())
            .expect("a request");
        self.requests = self.requests.clone().ready().await.expect("connected");
        let (response, body) = self.requests.send_request(request, false).expect("sent");
        Call { body, response }
    }

    /// Closes the connection without notice, as when the client's process is killed.
    fn cut(self) {
        self.connection.abort();
    }
}

impl Call {
    fn send(&mut self, bytes: impl Into<Bytes>) {
        self.body.send_data(bytes.into(), false).expect("open");
    }

    /// Waits until the broker ends the call, and returns the call's error.
    async fn end(self) -> Error {
        let response = soon("an answer", self.response).await.expect("an answer");
        if let Some(status) = Status::from_header_map(response.headers()) {
            return error_of(&status);
        }
        let mut body: RecvStream = response.into_body();
        while let Some(data) = soon("the end", body.data()).await {
            let data = data.expect("a whole answer");
            body.flow_control().release_capacity(data.len()).expect("received");
        }
        let trailers = soon("the end", body.trailers()).await.expect("an end").expect("trailers");
        error_of(&Status::from_header_map(&trailers).expect("a status"))
    }
}

/// Returns the prefix of a gRPC message, with the given compression flag and message length.
fn prefix(flag: u8, length: usize) -> BytesMut {
    let mut bytes = BytesMut::new();
    bytes.put_u8(flag);
    bytes.put_u32(length as u32);
    bytes
}

fn framed(message: &impl Message) -> BytesMut {
    let mut bytes = prefix(0, message.encoded_len());
    message.encode(&mut bytes).expect("buffer space");
    bytes
}

fn produce(topic: &Topic, request_id: u64, values: &[&str]) -> BytesMut {
    let batch = batch(values);
    framed(&pb::ProduceRequest { request_id, topic_id: topic.id.clone(), batch, ..Default::default() })
}

const PRODUCE: &str = "/flowstone.v1.Log/Produce";
const FETCH: &str = "/flowstone.v1.Log/Fetch";
const LIST_OFFSETS: &str = "/flowstone.v1.Log/ListOffsets";
const CREATE_TOPIC: &str = "/flowstone.v1.Admin/CreateTopic";

#[tokio::test]
async fn malformed_messages_are_refused() {
    let mut world = World::with(&[("limits.message_timeout", "1h")]).await;
    let topic = world.create("orders", 1).await;
    let mut wire = Wire::to(&world).await;
    for path in [PRODUCE, FETCH] {
        let garbage = [prefix(0, 5).freeze(), Bytes::from_static(b"\xff\xff\xff\xff\xff")].concat();
        let compressed = [prefix(1, 2).freeze(), Bytes::from_static(b"\x08\x01")].concat();
        let nonsense = [prefix(9, 2).freeze(), Bytes::from_static(b"\x08\x01")].concat();
        for (what, bytes) in [("garbage", garbage), ("a compressed one", compressed), ("an odd flag", nonsense)] {
            let mut call = wire.call(path).await;
            call.send(bytes);
            let error = call.end().await;
            assert_eq!(error.code, ErrorCode::InvalidRequest, "{what} to {path}: {error:?}");
        }
    }
    world.produce(&topic, 0, batch(&["x"])).await.expect("the broker goes on");
    world.stop().await;
}

#[tokio::test]
async fn message_above_limit_of_its_call_is_refused() {
    let sets = [("limits.request_bytes", "2 MiB"), ("limits.admin_request_bytes", "100 KiB")];
    let mut world = World::with(&sets).await;
    let topic = world.create("orders", 1).await;
    let mut wire = Wire::to(&world).await;
    for (path, length) in [(PRODUCE, 3 << 20), (FETCH, 200 << 10), (LIST_OFFSETS, 200 << 10), (CREATE_TOPIC, 200 << 10)]
    {
        let mut call = wire.call(path).await;
        // The broker refuses the message because of its length, without waiting for the rest.
        call.send([prefix(0, length).freeze(), Bytes::from(vec![0; 100])].concat());
        let error = call.end().await;
        let told = error.code == ErrorCode::MessageTooLarge || error.message.contains("OutOfRange");
        assert!(told, "{path}: {error:?}");
    }
    world.produce(&topic, 0, batch(&["x"])).await.expect("the broker goes on");
    world.stop().await;
}

#[tokio::test]
async fn incomplete_messages_time_out_and_free_buffer_space() {
    let sets =
        [("limits.request_bytes", "2 MiB"), ("limits.receiving_bytes", "4 MiB"), ("limits.message_timeout", "500ms")];
    let mut world = World::with(&sets).await;
    let topic = world.create("orders", 1).await;
    let mut wire = Wire::to(&world).await;
    let mut stalled = Vec::new();
    for _ in 0..16 {
        let mut call = wire.call(PRODUCE).await;
        call.send([prefix(0, 1_900_000).freeze(), Bytes::from(vec![0; 1_000])].concat());
        stalled.push(call);
    }
    // The incomplete messages use all buffer space, so this request has to wait. The space is released when the
    // incomplete messages time out.
    world.produce(&topic, 0, batch(&["x"])).await.expect("stored");
    for call in stalled {
        let error = call.end().await;
        assert_eq!(error.code, ErrorCode::TimedOut, "{error:?}");
        assert!(error.message.contains("limits.message_timeout"), "{}", error.message);
    }
    world.stop().await;
}

#[tokio::test]
async fn disconnect_within_message_frees_buffer_space() {
    let mut world = World::with(&[("limits.receiving_bytes", "32 MiB")]).await;
    let topic = world.create("orders", 1).await;
    for round in 0..20 {
        let mut wire = Wire::to(&world).await;
        let mut call = wire.call(PRODUCE).await;
        let whole = produce(&topic, 1, &["whole"]);
        let half = produce(&topic, 2, &["half"]);
        let cut = half.len() * (round + 1) / 21;
        call.send([whole.freeze(), half.freeze().slice(..cut)].concat());
        let mut fetch = wire.call(FETCH).await;
        let set = vec![position(0, &topic, 0, 0)];
        fetch.send(framed(&pb::FetchRequest { set, credit_bytes: 1 << 20, ..Default::default() }).freeze());
        // The broker answers the complete request. Then the client disconnects while the other request is incomplete
        // and the fetch is still running.
        let response = soon("an answer", call.response).await.expect("an answer");
        let mut answers = response.into_body();
        soon("an answer", answers.data()).await.expect("an answer").expect("an answer");
        wire.cut();
    }
    assert_eq!(world.values(&topic, 0, 0).await, ["whole"; 20]);
    until("what they held is free", async || {
        let (_, metrics) = get(world.broker.admin_addr, "/metrics").await;
        let free = metrics.contains("flowstone_in_flight_bytes 0\n") && metrics.contains("flowstone_connections 1\n");
        free.then_some(())
    })
    .await;
    // All buffer space is free again, and every request releases its own: one stream can send more bytes than there is
    // space.
    let large = batch(&[&"x".repeat(1_000_000)]);
    let mut producer = world.producer().await;
    for _ in 0..40 {
        producer.send(&topic, 0, large.clone()).await;
        producer.answer().await.1.expect("stored");
    }
    for _ in 0..40 {
        producer.send(&topic, 9, large.clone()).await;
        producer.answer().await.1.expect_err("no such partition");
    }
    world.stop().await;
}
