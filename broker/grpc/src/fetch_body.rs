//! Encodes `Fetch` responses as gRPC messages without copying the batches.
//!
//! The generated service would copy every batch into its own buffer before sending it. Here, a response is a small head
//! followed by references to parts of the log, so that the bytes go from the page cache to the socket.
//!
//! The bytes of one response, in order:
//!
//! 1. The gRPC prefix: a zero byte ("not compressed"), and the length of the message in 4 bytes.
//! 2. All fields of `FetchResponse` except `batches`.
//! 3. The protobuf tag and the length of the field `batches`.
//! 4. The record batches, in one or more chunks.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_broker_net::sockets::receiving::CallReservations;
use flowstone_broker_node::node::Node;
use flowstone_protocol::frames::fill_frame;
use flowstone_protocol::pb;
use futures::Stream;
use http::{HeaderMap, HeaderValue, header};
use http_body::{Body as HttpBody, Frame};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::body::Body;
use tonic::codec::{Codec, Streaming};
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use super::fetch::{FetchSession, Fetched};
use crate::calls::caller;

/// Field number of `FetchResponse.batches` in `log.proto`.
const BATCHES_FIELD: u32 = 3;
/// Size up to which a fetch response's batches are copied into the HTTP/2 frame that holds the response's other fields.
/// For small batches, a frame of their own would cost more than the copy.
const COPY_BYTES_MAX: usize = 4 << 10;
/// Initial capacity of the buffer into which a fetch response is encoded, in bytes. This size includes neither the
/// record batches nor an error message.
const HEAD_BYTES: usize = 96;

/// Answers one `Fetch` call with a response whose body is the stream of batches.
pub(crate) fn serve(node: Arc<Node>, request: http::Request<Body>) -> http::Response<Body> {
    let bytes_max = node.config.limits.admin_request_bytes;
    let held = request.extensions().get::<CallReservations>().cloned().unwrap_or_default();
    let caller = caller(request.extensions());
    let decoder = ProstCodec::<(), pb::FetchRequest>::default().decoder();
    let requests = Streaming::new_request(decoder, request.into_body(), None, Some(bytes_max));
    let session = FetchSession::new(node, caller, requests, held);
    let body = FetchBody { session, frames: VecDeque::new(), ended: false };
    let mut response = http::Response::new(Body::new(body));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Body of the HTTP response to a `Fetch` call.
struct FetchBody {
    session: FetchSession,
    /// Frames of the current response that were not sent yet.
    frames: VecDeque<Bytes>,
    ended: bool,
}

impl HttpBody for FetchBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(frame) = self.frames.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(frame))));
        }
        if self.ended {
            return Poll::Ready(None);
        }
        let status = match ready!(Pin::new(&mut self.session).poll_next(cx)) {
            Some(Ok(fetched)) => {
                let head = encode(fetched, &mut self.frames);
                return Poll::Ready(Some(Ok(Frame::data(head))));
            }
            Some(Err(status)) => status,
            None => Status::new(Code::Ok, ""),
        };
        self.ended = true;
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }
}

/// Encodes a fetch response as HTTP/2 frames, and returns the first frame. Small record batches are included in that
/// frame. Larger ones are appended to `frames` as separate frames.
fn encode(fetched: Fetched, frames: &mut VecDeque<Bytes>) -> Bytes {
    let Fetched {
        fetch_id,
        session,
        chunks,
        bytes,
        high_watermark,
        last_stable_offset,
        log_start,
        aborted,
        error,
        throttled_ms,
        tombstones_removed_to,
    } = fetched;
    let fields = pb::FetchResponse {
        fetch_id,
        session,
        batches: Bytes::new(),
        high_watermark,
        log_start,
        error,
        last_stable_offset,
        aborted,
        throttled_ms,
        tombstones_removed_to,
    };
    let mut key = BytesMut::with_capacity(16);
    if bytes > 0 {
        encode_key(BATCHES_FIELD, WireType::LengthDelimited, &mut key);
        encode_varint(bytes as u64, &mut key);
    }
    let fields_bytes = fields.encoded_len();
    let copied = if bytes <= COPY_BYTES_MAX { bytes } else { 0 };
    let mut head = BytesMut::with_capacity(HEAD_BYTES + fields_bytes + copied);
    head.put_u8(0);
    // The length fits into 32 bits: a single batch is limited to that, and a response ends near its target size.
    head.put_u32((fields_bytes + key.len() + bytes) as u32);
    fields.encode_raw(&mut head);
    head.put(key);
    if bytes > COPY_BYTES_MAX {
        // Empty pieces are left out, because HTTP/2 clients close a connection after several empty frames.
        frames.extend(chunks.into_iter().filter(|chunk| !chunk.is_empty()));
    } else {
        chunks.iter().for_each(|chunk| head.put_slice(chunk));
        // If a client does not read for long, very many small responses wait. Clients close connections with too many
        // small frames, so these are padded.
        fill_frame(&mut head, 0);
    }
    head.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(chunks: &[&'static [u8]], error: Option<pb::ErrorDetail>) {
        let chunks: Vec<Bytes> = chunks.iter().map(|chunk| Bytes::from_static(chunk)).collect();
        let batches: Bytes = chunks.concat().into();
        let fetched = Fetched {
            fetch_id: 3,
            session: 0,
            bytes: batches.len(),
            chunks,
            high_watermark: -1,
            last_stable_offset: 5,
            log_start: i64::MAX,
            aborted: vec![pb::AbortedTransaction { producer_id: 7, first_offset: 3 }; 2],
            error: error.clone(),
            throttled_ms: 9,
            tombstones_removed_to: 4,
        };
        let mut frames = VecDeque::new();
        let mut wire = encode(fetched, &mut frames).to_vec();
        frames.iter().for_each(|frame| wire.extend_from_slice(frame));
        assert_eq!(wire[0], 0);
        assert_eq!(u32::from_be_bytes([wire[1], wire[2], wire[3], wire[4]]) as usize, wire.len() - 5);
        let read = pb::FetchResponse::decode(&wire[5..]).expect("a message");
        let wanted = pb::FetchResponse {
            fetch_id: 3,
            session: 0,
            batches,
            high_watermark: -1,
            log_start: i64::MAX,
            error,
            throttled_ms: 9,
            tombstones_removed_to: 4,
            last_stable_offset: 5,
            aborted: vec![pb::AbortedTransaction { producer_id: 7, first_offset: 3 }; 2],
        };
        assert_eq!(read, wanted);
    }

    #[test]
    fn encoded_frames_decode_as_fetch_response() {
        static LARGE: [u8; COPY_BYTES_MAX + 1] = [7; COPY_BYTES_MAX + 1];
        check(&[], Some(pb::ErrorDetail { message: "no".repeat(500), ..Default::default() }));
        check(&[b"small"], None);
        check(&[b"small", b"", b"pieces"], None);
        check(&[&LARGE], None);
        check(&[&LARGE, b"and more", &LARGE], None);
    }
}
