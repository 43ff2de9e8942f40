//! Splits the body of a streaming call into its requests, without copying large ones.
//!
//! The generated service would copy every request into a buffer of its own, and keep that buffer. Here, a large request
//! that arrives in one HTTP/2 frame stays in that frame. All other requests are copied, so that a few bytes never keep a
//! large frame in memory.

use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::buf::Chain;
use bytes::{Buf, Bytes, BytesMut};
use flowstone_protocol::frames::PREFIX_BYTES;
use http_body::Body as _;
use tonic::Status;
use tonic::body::Body;

/// Size from which the end of a request is left in its frame.
const SHARED_BYTES_MIN: usize = 16 << 10;
/// Maximum size of a request's fields before its batch. Clients may send them in a frame of their own.
pub(super) const HEAD_BYTES_MAX: usize = 1 << 10;

/// A request of a streaming call.
pub(super) trait FromWire: Sized {
    /// Decodes one gRPC message. The error for a malformed one has the code `INTERNAL`.
    fn from_wire(message: Chain<Bytes, Bytes>) -> Result<Self, Status>;
}

/// The requests in the body of a streaming call.
pub(super) struct StreamRequests<R> {
    body: Body,
    decoder: Decoder,
    request: PhantomData<fn() -> R>,
}

impl<R: FromWire> StreamRequests<R> {
    /// `bytes_max` is the maximum size of one request.
    pub(super) fn new(body: Body, bytes_max: usize) -> Self {
        Self { body, decoder: Decoder { bytes_max, ..Decoder::default() }, request: PhantomData }
    }

    /// Polls for the next request; `None` at the end of the body. Errors have the codes of the generated service.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<R, Status>>> {
        loop {
            if let Some(message) = self.decoder.next().transpose() {
                return Poll::Ready(Some(message.and_then(R::from_wire)));
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => self.decoder.push(frame.into_data().unwrap_or_default()),
                Some(Err(status)) => return Poll::Ready(Some(Err(status))),
                None if self.decoder.is_between_requests() => return Poll::Ready(None),
                None => return Poll::Ready(Some(Err(Status::internal("the stream ends in the middle of it")))),
            }
        }
    }
}

#[derive(Debug, Default)]
struct Decoder {
    bytes_max: usize,
    /// Unread part of the newest frame.
    frame: Bytes,
    /// Size of the whole newest frame.
    frame_bytes: usize,
    /// Length of the current request. `None` while its prefix is incomplete.
    length: Option<usize>,
    /// Bytes of the incomplete prefix or request that came in earlier frames.
    begun: BytesMut,
}

impl Decoder {
    /// Adds a frame. [`Self::next`] must have returned `None` since the previous one.
    fn push(&mut self, frame: Bytes) {
        self.frame_bytes = frame.len();
        self.frame = frame;
    }

    fn is_between_requests(&self) -> bool {
        self.length.is_none() && self.begun.is_empty()
    }

    /// Returns the next request; `None` if it has not arrived in full.
    fn next(&mut self) -> Result<Option<Chain<Bytes, Bytes>>, Status> {
        let Some(length) = self.length()? else { return Ok(None) };
        let missing = length - self.begun.len();
        let is_shared = self.begun.len() <= HEAD_BYTES_MAX
            && (SHARED_BYTES_MIN.max(self.frame_bytes / 2)..=self.frame.len()).contains(&missing);
        let end = if is_shared { self.frame.split_to(missing) } else { Bytes::new() };
        if !is_shared && !self.copy_up_to(length) {
            return Ok(None);
        }
        self.length = None;
        self.release_read_frame();
        Ok(Some(std::mem::take(&mut self.begun).freeze().chain(end)))
    }

    /// Returns the length of the current request; `None` if its prefix has not arrived in full.
    fn length(&mut self) -> Result<Option<usize>, Status> {
        if self.length.is_some() || !self.copy_up_to(PREFIX_BYTES) {
            return Ok(self.length);
        }
        let mut prefix = std::mem::take(&mut self.begun);
        if prefix.get_u8() != 0 {
            return Err(Status::internal("it is marked as compressed"));
        }
        let length = prefix.get_u32() as usize;
        if length > self.bytes_max {
            return Err(Status::out_of_range(format!("it has {length} bytes")));
        }
        self.length = Some(length);
        Ok(self.length)
    }

    /// Moves bytes from the frame to `begun` until that has `length` bytes. Returns whether the frame had enough.
    fn copy_up_to(&mut self, length: usize) -> bool {
        let missing = length - self.begun.len();
        let count = missing.min(self.frame.len());
        if self.begun.len() + count > HEAD_BYTES_MAX {
            // The whole request will be copied.
            self.begun.reserve(missing);
        }
        self.begun.extend_from_slice(&self.frame[..count]);
        self.frame.advance(count);
        self.release_read_frame();
        count == missing
    }

    /// An empty `Bytes` still keeps its memory.
    fn release_read_frame(&mut self) {
        if self.frame.is_empty() {
            self.frame = Bytes::new();
        }
    }
}
