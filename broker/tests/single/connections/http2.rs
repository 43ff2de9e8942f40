//! Tests of unusual traffic that HTTP/2 allows: very many small frames, cancelled calls, late frames, and errors with
//! details.
//!
//! The tests write HTTP/2 frames themselves, because a client in any language may send such frames.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_protocol::{ErrorCode, pb};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::Endpoint;

use crate::single::world::*;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// An HTTP/2 connection on which the test writes every frame itself.
struct Raw {
    socket: TcpStream,
    out: Vec<u8>,
}

impl Raw {
    async fn connect(world: &World) -> Raw {
        let socket = TcpStream::connect(world.broker.client_addr).await.expect("connected");
        let mut raw = Raw { socket, out: b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec() };
        raw.frame(SETTINGS, 0, 0, &[]);
        raw
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        self.out.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
        self.out.extend_from_slice(&[kind, flags]);
        self.out.extend_from_slice(&stream.to_be_bytes());
        self.out.extend_from_slice(payload);
    }

    /// Queues the `HEADERS` frame that starts a `Metadata` gRPC call on the HTTP/2 stream `stream`.
    fn call(&mut self, stream: u32) {
        // `POST` and `http` are entries of HPACK's static table. All other values are written as text.
        let mut block = vec![0x83, 0x86];
        let path = "/flowstone.v1.Log/Metadata";
        for (name, value) in [(&[0x04][..], path), (&[0x01], "broker"), (&[0x0f, 0x10], "application/grpc")] {
            block.extend_from_slice(name);
            block.push(value.len() as u8);
            block.extend_from_slice(value.as_bytes());
        }
        self.frame(HEADERS, END_HEADERS, stream, &block);
    }

    /// Queues the final `DATA` frame of the gRPC call on `stream`. The frame carries an empty request message.
    fn finish(&mut self, stream: u32) {
        self.frame(DATA, END_STREAM, stream, &[0; 5]);
    }

    /// Writes all queued HTTP/2 frames to the socket.
    async fn flush(&mut self) {
        self.socket.write_all(&std::mem::take(&mut self.out)).await.expect("sent");
    }

    /// Returns the stream number and the payload of the next frame of type `wanted`. Returns an error if the connection
    /// ends.
    async fn next(&mut self, wanted: u8) -> Result<(u32, Vec<u8>), String> {
        soon("a frame", async {
            loop {
                let mut head = [0; 9];
                self.socket.read_exact(&mut head).await.map_err(|error| error.to_string())?;
                let [a, b, c, kind, _, stream @ ..] = head;
                let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
                self.socket.read_exact(&mut payload).await.map_err(|error| error.to_string())?;
                if kind == wanted {
                    return Ok((u32::from_be_bytes(stream), payload));
                }
                if kind == GOAWAY {
                    return Err(String::from_utf8_lossy(&payload[8..]).into_owned());
                }
            }
        })
        .await
    }
}

#[tokio::test]
async fn client_may_send_the_default_windows_ahead() {
    let world = World::new().await;
    let mut raw = Raw::connect(&world).await;
    raw.flush().await;
    let (_, settings) = raw.next(SETTINGS).await.expect("the broker's settings");
    let number = |bytes: &[u8]| bytes.iter().fold(0_u32, |number, byte| number << 8 | u32::from(*byte));
    let of_a_call = settings.chunks(6).find(|setting| setting[..2] == [0, 4]).map(|setting| number(&setting[2..]));
    assert_eq!(of_a_call, Some(4 << 20));
    let (stream, more) = raw.next(WINDOW_UPDATE).await.expect("the connection's window");
    assert_eq!((stream, number(&more)), (0, (16 << 20) - 65_535));
    drop(raw);
    world.stop().await;
}

#[tokio::test]
async fn connection_with_too_many_cancelled_calls_is_closed() {
    let world = World::with(&[("limits.pending_reset_streams", "4")]).await;
    for (cancelled, is_closed) in [(4, false), (5, true)] {
        let mut raw = Raw::connect(&world).await;
        // Sent in one piece, so that the broker sees that a call was cancelled before it can start the call.
        for call in 0..cancelled {
            raw.call(1 + 2 * call);
            raw.frame(RST_STREAM, 0, 1 + 2 * call, &8_u32.to_be_bytes());
        }
        raw.call(101);
        raw.finish(101);
        raw.flush().await;
        match raw.next(HEADERS).await {
            Ok((stream, _)) => assert!(!is_closed && stream == 101, "{cancelled} were cancelled"),
            Err(why) => assert!(is_closed && why == "too_many_resets", "{cancelled} were cancelled: {why}"),
        }
    }
    world.stop().await;
}

#[tokio::test]
async fn late_frames_of_ended_calls_do_not_count_as_cancelled_calls() {
    let world = World::with(&[("limits.pending_reset_streams", "4")]).await;
    let mut raw = Raw::connect(&world).await;
    raw.call(1);
    raw.finish(1);
    raw.flush().await;
    raw.next(HEADERS).await.expect("answered");
    // Sends frames for a call that has ended, as a producer does before it learns that the broker has ended its call.
    for _ in 0..20 {
        raw.frame(DATA, 0, 1, b"late");
    }
    raw.call(3);
    raw.finish(3);
    raw.flush().await;
    while raw.next(HEADERS).await.expect("the connection goes on").0 != 3 {}
    // Closed before the broker stops, because this connection does not answer the pings with which the broker closes
    // its connections.
    drop(raw);
    world.stop().await;
}

/// A client sends very many small batches, and at first reads no responses. Like the released Flowstone clients, it
/// sends each batch in its own HTTP/2 frame. The broker must make the client wait instead of closing the connection.
#[tokio::test]
async fn very_many_small_batches_wait_instead_of_ending_their_connection() {
    const BATCHES: u64 = 6_000;
    let windows = [("limits.stream_window_bytes", "256 KiB"), ("limits.connection_window_bytes", "256 KiB")];
    let mut world = World::with(&windows).await;
    let topic = world.create("orders", 1).await;
    let socket = TcpStream::connect(world.broker.client_addr).await.expect("connected");
    // The window has space for a few responses only. When it is full, the broker stops reading.
    let handshake = h2::client::Builder::new().initial_window_size(100).handshake::<_, Bytes>(socket);
    let (mut calls, connection) = handshake.await.expect("HTTP/2");
    let connection = tokio::spawn(connection);
    let request = http::Request::post(format!("http://{}/flowstone.v1.Log/Produce", world.broker.client_addr))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let (response, mut sender) = calls.send_request(request.body(()).expect("a request"), false).expect("sent");
    let (progress, mut sent) = tokio::sync::watch::channel(0);
    tokio::spawn(async move {
        for request_id in 1..=BATCHES {
            let request = pb::ProduceRequest {
                request_id,
                topic_id: topic.id.clone(),
                acks: pb::Acks::Leader.into(),
                batch: batch(&["x"]),
                ..Default::default()
            };
            let mut message = BytesMut::new();
            message.put_u8(0);
            message.put_u32(request.encoded_len() as u32);
            request.encode(&mut message).expect("space");
            sender.reserve_capacity(message.len());
            while sender.capacity() < message.len() {
                let Some(Ok(_)) = std::future::poll_fn(|cx| sender.poll_capacity(cx)).await else { return };
            }
            if sender.send_data(message.freeze(), request_id == BATCHES).is_err() {
                return;
            }
            progress.send_replace(request_id);
        }
    });
    // Waits until the broker accepts no more batches.
    while let Ok(Ok(())) = tokio::time::timeout(Duration::from_millis(300), sent.changed()).await {}
    assert!(*sent.borrow() < BATCHES, "the client never had to wait");
    let mut answers = soon("a response", response).await.expect("the connection is there").into_body();
    let (mut received, mut answered) = (BytesMut::new(), 0);
    while answered < BATCHES {
        let data = soon("answers", answers.data()).await.expect("more").expect("the connection goes on");
        answers.flow_control().release_capacity(data.len()).expect("it was received");
        received.extend_from_slice(&data);
        while received.len() >= 5 {
            let bytes = 5 + u32::from_be_bytes([received[1], received[2], received[3], received[4]]) as usize;
            if received.len() < bytes {
                break;
            }
            let response = pb::ProduceResponse::decode(&received.split_to(bytes)[5..]).expect("a response");
            assert!(response.results.iter().all(|result| result.error.is_none()), "{response:?}");
            answered += response.results.len() as u64;
        }
    }
    connection.abort();
    world.stop().await;
}

#[tokio::test]
async fn errors_in_headers_and_in_trailers_are_a_google_rpc_status() {
    let world = World::new().await;
    for user_agent in ["flowstone-client/0.5.0", "somebody-else/1.0"] {
        let endpoint = Endpoint::from_shared(format!("http://{}", world.broker.client_addr)).expect("an address");
        let channel = endpoint.user_agent(user_agent).expect("a name").connect().await.expect("connected");
        let request = pb::DescribeTopicRequest { name: "nowhere".to_owned() };
        let asked = flowstone_api::admin_client::AdminClient::new(channel.clone()).describe_topic(request).await;
        // The broker answered the call above with an error only. It ends the next call after it has sent response
        // headers.
        let mut fetching = flowstone_api::log_client::LogClient::new(channel)
            .fetch(tokio_stream::once(pb::FetchRequest { remove: vec![0; 20_000], ..Default::default() }))
            .await
            .expect("a stream")
            .into_inner();
        for (status, code) in [
            (asked.expect_err("refused"), ErrorCode::UnknownTopic),
            (soon("the end", fetching.message()).await.expect_err("refused"), ErrorCode::InvalidRequest),
        ] {
            assert_eq!(error_of(&status).code, code);
            let standard = tonic_types::pb::Status::decode(status.details()).expect("a google.rpc.Status");
            let detail = pb::ErrorDetail::decode(&standard.details[0].value[..]).expect("a detail");
            assert_eq!((detail.code(), detail.message.as_str()), (code, status.message()));
        }
    }
    world.stop().await;
}
