//! gRPC framing for the produce and fetch streams, without copying payloads.
//!
//! The client that tonic generates copies every record twice: into one buffer to encode a request, and into another to
//! collect a response. This module avoids both copies. HTTP/2 sends a batch (the payload) directly from the buffer in
//! which it was built. A fetched payload is a slice of the HTTP/2 frame that carried it, if it came in a single frame.
//!
//! An outgoing gRPC message consists of a short head and the payload. Each is sent in an HTTP/2 DATA frame of its own:
//!
//! ```text
//! | compression flag (0) | length (u32) | other protobuf fields | payload's tag and length | payload |
//! |<---------------------------------------- head ---------------------------------------->|
//! ```
//!
//! As an exception, a small payload is copied into the frame of its head. Small messages that are ready together share
//! one frame.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flowstone_protocol::frames::{PREFIX_BYTES, fill_frame};
use futures::stream::Fuse;
use futures::{Stream, StreamExt};
use http_body::{Body as _, Frame};
use prost::Message;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::connection::BrokerChannel;

/// Largest record payload that is copied into the same HTTP/2 frame as the rest of its gRPC message. Up to this size, a
/// copy is cheaper than a second frame.
const INLINE_BYTES_MAX: usize = 4 << 10;
/// Target size of an HTTP/2 frame. No further message is added once it is reached.
const FRAME_BYTES_AIM: usize = 16 << 10;

/// An outgoing gRPC message in two parts, to avoid copying records: the `payload`, and the encoded bytes that precede
/// it (`head`).
pub(crate) struct Outgoing {
    head: BytesMut,
    payload: Bytes,
}

impl Outgoing {
    /// Builds a gRPC message from the protobuf message `fields` and from `payload`, without copying the payload. The
    /// payload becomes the last field, with field number `tag`. That field must be empty in `fields`.
    pub(crate) fn with_payload(fields: &impl Message, tag: u32, payload: Bytes) -> Self {
        let mut head = BytesMut::with_capacity(PREFIX_BYTES + fields.encoded_len() + 16 + inline(&payload));
        head.put_bytes(0, PREFIX_BYTES);
        // The buffer grows as needed, so encoding cannot fail.
        let _ = fields.encode(&mut head);
        prost::encoding::encode_key(tag, prost::encoding::WireType::LengthDelimited, &mut head);
        prost::encoding::encode_varint(payload.len() as u64, &mut head);
        Self { head, payload }
    }

    pub(crate) fn new(message: &impl Message) -> Self {
        let mut head = BytesMut::with_capacity(PREFIX_BYTES + message.encoded_len());
        head.put_bytes(0, PREFIX_BYTES);
        let _ = message.encode(&mut head);
        Self { head, payload: Bytes::new() }
    }

    /// Appends this gRPC message to the HTTP/2 frame that is being built. A large payload is not appended but returned,
    /// and must be sent in a frame of its own.
    fn write(self, frame: &mut BytesMut) -> Option<Bytes> {
        let Self { mut head, payload } = self;
        // A batch is shorter than 2 GiB, because its length is an `i32`.
        let length = (head.len() - PREFIX_BYTES + payload.len()) as u32;
        head[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
        let is_inline = payload.len() <= INLINE_BYTES_MAX;
        if is_inline {
            head.extend_from_slice(&payload);
        }
        if frame.is_empty() {
            *frame = head;
        } else {
            frame.extend_from_slice(&head);
        }
        (!is_inline).then_some(payload)
    }
}

fn inline(payload: &Bytes) -> usize {
    if payload.len() <= INLINE_BYTES_MAX { payload.len() } else { 0 }
}

/// A stream of messages, as the HTTP body of a call.
struct RequestBody<S> {
    /// The messages to send. The stream is fused, because it is polled again after its end.
    messages: Fuse<S>,
    /// Large record payload to send as the next HTTP/2 frame. The payload is the rest of a gRPC message whose first
    /// part has already been sent.
    payload: Option<Bytes>,
}

impl<S: Stream<Item = Outgoing> + Unpin> http_body::Body for RequestBody<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if let Some(payload) = self.payload.take() {
            return Poll::Ready(Some(Ok(Frame::data(payload))));
        }
        let (mut frame, mut last) = (BytesMut::new(), 0);
        while frame.len() < FRAME_BYTES_AIM {
            match Pin::new(&mut self.messages).poll_next(context) {
                Poll::Ready(Some(message)) => {
                    last = frame.len();
                    self.payload = message.write(&mut frame);
                    if self.payload.is_some() {
                        return Poll::Ready(Some(Ok(Frame::data(frame.freeze()))));
                    }
                }
                // Send the messages that are ready, without waiting for more.
                _ if !frame.is_empty() => break,
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        }
        // The broker may read more slowly than this client writes, so small frames are padded (see
        // `flowstone_protocol::frames`).
        fill_frame(&mut frame, last);
        Poll::Ready(Some(Ok(Frame::data(frame.freeze()))))
    }
}

/// Starts a bidirectional streaming call of the gRPC method `path`, which sends `messages`. Returns the response
/// stream, which accepts messages of up to `message_bytes_max` bytes.
pub(crate) async fn open<S>(
    channel: BrokerChannel,
    path: &'static str,
    messages: S,
    message_bytes_max: usize,
) -> Result<Incoming, Status>
where
    S: Stream<Item = Outgoing> + Send + Unpin + 'static,
{
    send(channel, http::Request::post(path), messages, message_bytes_max).await
}

/// Starts a `Produce` call like [`open`]. Tells the broker the `timeout` of each batch, which limits the wait for a parcel.
pub(crate) async fn open_produce<S>(
    channel: BrokerChannel,
    timeout: Duration,
    messages: S,
    message_bytes_max: usize,
) -> Result<Incoming, Status>
where
    S: Stream<Item = Outgoing> + Send + Unpin + 'static,
{
    // gRPC's format has at most eight digits. Its own header would limit the whole stream.
    let timeout = format!("{}m", timeout.as_millis().min(99_999_999));
    let request = http::Request::post("/flowstone.v1.Log/Produce").header("client-timeout", timeout);
    let request = request.header("tell-pauses", "1");
    send(channel, request, messages, message_bytes_max).await
}

async fn send<S>(
    channel: BrokerChannel,
    request: http::request::Builder,
    messages: S,
    message_bytes_max: usize,
) -> Result<Incoming, Status>
where
    S: Stream<Item = Outgoing> + Send + Unpin + 'static,
{
    let request = request
        .version(http::Version::HTTP_2)
        .header(http::header::CONTENT_TYPE, "application/grpc")
        .header(http::header::TE, "trailers")
        .body(Body::new(RequestBody { messages: messages.fuse(), payload: None }))
        .map_err(|error| Status::internal(error.to_string()))?;
    let response = channel.send(request).await?;
    if response.status() != http::StatusCode::OK {
        return Err(Status::unavailable(format!("the server answered HTTP status {}", response.status())));
    }
    // If the server refuses a call at once, the status is in the headers.
    if let Some(status) = Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok) {
        return Err(status);
    }
    Ok(Incoming { body: response.into_body(), chunks: Chunks::default(), message_bytes_max, _channel: channel })
}

/// The response side of a streaming gRPC call.
pub(crate) struct Incoming {
    body: Body,
    chunks: Chunks,
    message_bytes_max: usize,
    /// Held so that the connection stays open: it closes when its last handle is dropped.
    _channel: BrokerChannel,
}

impl Incoming {
    /// Polls for the next message; `None` if the server ended the call without an error.
    pub(crate) fn poll_message<M: Message + Default>(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<M, Status>>> {
        loop {
            match self.chunks.take_message(self.message_bytes_max) {
                Ok(Some(message)) => return Poll::Ready(Some(Ok(message))),
                Ok(None) => {}
                Err(status) => return Poll::Ready(Some(Err(status))),
            }
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                Some(Err(status)) => return Poll::Ready(Some(Err(status))),
                None => return Poll::Ready(None),
            };
            match frame.into_data() {
                Ok(data) => self.chunks.push(data),
                Err(frame) => {
                    let status = frame.trailers_ref().and_then(Status::from_header_map);
                    if let Some(status) = status.filter(|status| status.code() != Code::Ok) {
                        return Poll::Ready(Some(Err(status)));
                    }
                }
            }
        }
    }

    pub(crate) async fn message<M: Message + Default>(&mut self) -> Option<Result<M, Status>> {
        std::future::poll_fn(|context| self.poll_message(context)).await
    }
}

/// Received bytes, in the pieces in which they arrived from the network.
#[derive(Debug, Default)]
struct Chunks {
    pieces: VecDeque<Bytes>,
    bytes: usize,
}

impl Chunks {
    fn push(&mut self, piece: Bytes) {
        if !piece.is_empty() {
            self.bytes += piece.len();
            self.pieces.push_back(piece);
        }
    }

    /// Removes and decodes the next gRPC message; `None` if it has not arrived in full. Fails if the message is larger
    /// than `bytes_max`.
    fn take_message<M: Message + Default>(&mut self, bytes_max: usize) -> Result<Option<M>, Status> {
        if self.bytes < PREFIX_BYTES {
            return Ok(None);
        }
        let mut prefix = [0; PREFIX_BYTES];
        let places = self.pieces.iter().flat_map(|piece| piece.iter());
        for (to, from) in prefix.iter_mut().zip(places) {
            *to = *from;
        }
        let [flag, length @ ..] = prefix;
        if flag != 0 {
            return Err(Status::unimplemented("the server compressed a message, which was not asked for"));
        }
        let length = u32::from_be_bytes(length) as usize;
        if length > bytes_max {
            return Err(Status::out_of_range(format!(
                "a message of {length} bytes is above the client's message_bytes_max ({bytes_max}); raise it"
            )));
        }
        if self.bytes < PREFIX_BYTES + length {
            return Ok(None);
        }
        self.advance(PREFIX_BYTES);
        let rest = self.bytes - length;
        let message = M::decode((&mut *self).take(length))
            .map_err(|error| Status::internal(format!("failed to decode a message of the server: {error}")))?;
        debug_assert_eq!(self.bytes, rest);
        Ok(Some(message))
    }
}

impl Buf for Chunks {
    fn remaining(&self) -> usize {
        self.bytes
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.front().map_or(&[], |piece| piece)
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.bytes, "advanced by {count} of {} bytes", self.bytes);
        self.bytes -= count;
        while let Some(front) = self.pieces.front_mut() {
            if count < front.len() {
                front.advance(count);
                return;
            }
            count -= front.len();
            self.pieces.pop_front();
        }
    }

    /// Returns the next `count` bytes, without copying if they all arrived in the same HTTP/2 frame.
    fn copy_to_bytes(&mut self, count: usize) -> Bytes {
        assert!(count <= self.bytes, "{count} of {} bytes asked for", self.bytes);
        if let Some(front) = self.pieces.front_mut().filter(|front| front.len() >= count) {
            let slice = front.split_to(count);
            self.bytes -= count;
            if front.is_empty() {
                self.pieces.pop_front();
            }
            return slice;
        }
        let mut all = BytesMut::with_capacity(count);
        all.put(self.take(count));
        all.freeze()
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::pb;

    use super::*;

    fn framed(message: Outgoing) -> (Vec<u8>, usize) {
        let mut head = BytesMut::new();
        let payload = message.write(&mut head);
        let frames = 1 + usize::from(payload.is_some());
        ([head.freeze(), payload.unwrap_or_default()].concat(), frames)
    }

    /// Returns the frames in which these messages are sent if all are ready at once.
    fn frames_of(messages: Vec<Outgoing>) -> Vec<Bytes> {
        let mut body = RequestBody { messages: futures::stream::iter(messages).fuse(), payload: None };
        let mut context = Context::from_waker(std::task::Waker::noop());
        let mut frames = Vec::new();
        while let Poll::Ready(Some(frame)) = Pin::new(&mut body).poll_frame(&mut context) {
            frames.push(frame.unwrap().into_data().unwrap());
        }
        frames
    }

    fn requests_in(frames: &[Bytes]) -> Vec<pb::ProduceRequest> {
        let mut chunks = Chunks::default();
        frames.iter().for_each(|frame| chunks.push(frame.clone()));
        let read = std::iter::from_fn(|| chunks.take_message(1 << 30).unwrap()).collect();
        assert_eq!(chunks.bytes, 0);
        read
    }

    fn produce(batch: Bytes) -> pb::ProduceRequest {
        let topic_id = Bytes::from_static(&[7; 16]);
        pb::ProduceRequest {
            request_id: 300,
            topic_id,
            partition: 5,
            acks: pb::Acks::Leader.into(),
            batch,
            ..Default::default()
        }
    }

    #[test]
    fn framed_message_decodes_with_prost() {
        for (bytes, frames) in
            [(0, 1), (1, 1), (200, 1), (INLINE_BYTES_MAX, 1), (INLINE_BYTES_MAX + 1, 2), (1 << 20, 2)]
        {
            let payload = Bytes::from(vec![9; bytes]);
            let (wire, in_frames) = framed(Outgoing::with_payload(&produce(Bytes::new()), 5, payload.clone()));
            assert_eq!(in_frames, frames, "{bytes}");
            assert_eq!(wire[..PREFIX_BYTES], [&[0][..], &(wire.len() as u32 - 5).to_be_bytes()].concat());
            assert_eq!(pb::ProduceRequest::decode(&wire[PREFIX_BYTES..]).unwrap(), produce(payload));
        }
        let request = pb::FetchRequest { credit_bytes: 77, remove: vec![1, 2], ..Default::default() };
        let (wire, _) = framed(Outgoing::new(&request));
        assert_eq!(pb::FetchRequest::decode(&wire[PREFIX_BYTES..]).unwrap(), request);
    }

    #[test]
    fn small_messages_share_frames() {
        let batches: Vec<Bytes> = (0..1_000).map(|number: usize| vec![number as u8; number % 90].into()).collect();
        let sent: Vec<_> = batches.iter().cloned().map(produce).collect();
        let outgoing = |batch: &Bytes| Outgoing::with_payload(&produce(Bytes::new()), 5, batch.clone());
        let frames = frames_of(batches.iter().map(outgoing).collect());
        assert!(frames.len() < 10, "{} frames", frames.len());
        assert_eq!(requests_in(&frames), sent);
        let (small, large) = (batches[1].clone(), Bytes::from(vec![9; 100_000]));
        let frames = frames_of([&small, &large, &small].map(outgoing).into());
        assert_eq!(frames.len(), 3, "two heads, the large payload by reference, the rest");
        assert_eq!(frames[1].as_ptr(), large.as_ptr());
        assert_eq!(requests_in(&frames), [produce(small.clone()), produce(large), produce(small)]);
    }

    #[test]
    fn single_small_message_is_padded_to_minimum_frame() {
        let frames = frames_of(vec![Outgoing::with_payload(&produce(Bytes::new()), 5, Bytes::from_static(b"tiny"))]);
        assert!(frames.len() == 1 && frames[0].len() >= flowstone_protocol::frames::FRAME_BYTES_MIN);
        assert_eq!(requests_in(&frames), [produce(Bytes::from_static(b"tiny"))]);
    }

    fn fetched(bytes: usize) -> pb::FetchResponse {
        let batches = (0..bytes).map(|byte| byte as u8).collect::<Vec<_>>().into();
        pb::FetchResponse { fetch_id: 3, session: 1, batches, high_watermark: 9, log_start: 0, ..Default::default() }
    }

    #[test]
    fn messages_cut_into_any_pieces_are_decoded() {
        let sent: Vec<pb::FetchResponse> = [0, 1, 127, 128, 5000].map(fetched).into();
        let wire: Vec<u8> = sent.iter().flat_map(|message| framed(Outgoing::new(message)).0).collect();
        for step in [1, 2, 3, 5, 7, 64, 1000, wire.len()] {
            let mut chunks = Chunks::default();
            let mut got = Vec::new();
            for piece in wire.chunks(step) {
                chunks.push(Bytes::copy_from_slice(piece));
                while let Some(message) = chunks.take_message::<pb::FetchResponse>(1 << 20).unwrap() {
                    got.push(message);
                }
            }
            assert_eq!(got, sent, "in steps of {step}");
            assert_eq!(chunks.bytes, 0);
        }
    }

    #[test]
    fn payload_in_one_piece_is_not_copied() {
        let (wire, _) = framed(Outgoing::new(&fetched(100_000)));
        let wire = Bytes::from(wire);
        let range = wire.as_ptr_range();
        let mut chunks = Chunks::default();
        chunks.push(wire.clone());
        let message = chunks.take_message::<pb::FetchResponse>(1 << 20).unwrap().unwrap();
        assert!(range.contains(&message.batches.as_ptr()));
    }

    #[test]
    fn oversized_or_compressed_message_is_refused_by_its_prefix() {
        let mut chunks = Chunks::default();
        chunks.push(Bytes::from_static(&[0, 0xff, 0xff, 0xff, 0xff]));
        assert_eq!(chunks.take_message::<pb::FetchResponse>(1000).unwrap_err().code(), Code::OutOfRange);
        let mut chunks = Chunks::default();
        chunks.push(Bytes::from_static(&[1, 0, 0, 0, 0]));
        assert_eq!(chunks.take_message::<pb::FetchResponse>(1000).unwrap_err().code(), Code::Unimplemented);
        let mut chunks = Chunks::default();
        chunks.push(Bytes::from_static(&[0, 0, 0, 0, 2, 0xff, 0xff]));
        assert_eq!(chunks.take_message::<pb::FetchResponse>(1000).unwrap_err().code(), Code::Internal);
    }
}
