//! Length-prefixed frames of Kafka's protocol: parses the prefix of incoming frames, and holds the bytes of outgoing
//! ones.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

use crate::ErrorCode;

/// First bytes of a TLS handshake, version 1.0 to 1.3.
const TLS: [u8; 2] = [0x16, 0x03];
/// First bytes of HTTP requests. `PRI ` begins HTTP/2.
const HTTP: &[&[u8; 4]] = &[b"GET ", b"HEAD", b"POST", b"PUT ", b"PATC", b"DELE", b"OPTI", b"CONN", b"TRAC", b"PRI "];

/// Reasons why four bytes are not the start of a frame of Kafka's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameLengthError {
    /// The bytes begin a TLS handshake.
    #[error("a TLS handshake on a listener without TLS: set the client's `security.protocol` to `PLAINTEXT`")]
    Tls,
    /// The bytes begin an HTTP request.
    #[error("an HTTP request on a listener for Kafka's protocol: use `listen.client` for gRPC, or `listen.admin`")]
    Http,
    /// The frame's length prefix is negative.
    #[error("a frame of {0} bytes: the client does not use Kafka's protocol")]
    Negative(i32),
    /// The frame is longer than the listener allows.
    #[error("a frame of {length} bytes, but at most {max} are allowed")]
    TooLong {
        /// Length in the frame's first four bytes.
        length: usize,
        /// Maximum length that the listener allows.
        max: usize,
    },
}

/// Parses a frame's four-byte length prefix, and returns the number of bytes that follow it.
///
/// # Errors
/// If `prefix` is the beginning of another protocol, or the length is above `max`.
pub fn frame_length(prefix: [u8; 4], max: usize) -> Result<usize, FrameLengthError> {
    let length = i32::from_be_bytes(prefix);
    match usize::try_from(length) {
        Ok(length) if length <= max => Ok(length),
        _ if prefix.starts_with(&TLS) => Err(FrameLengthError::Tls),
        _ if HTTP.contains(&&prefix) => Err(FrameLengthError::Http),
        Ok(length) => Err(FrameLengthError::TooLong { length, max }),
        Err(_) => Err(FrameLengthError::Negative(length)),
    }
}

/// A complete frame that is ready to be sent, including its length prefix. The frame consists of several buffers. Its
/// [`Buf`] implementation passes all of them to a vectored write, so that records are sent without being copied.
#[derive(Clone, Debug, Default)]
pub struct Frame {
    /// Parts of the frame, in order; none of them is empty.
    parts: VecDeque<Bytes>,
    remaining: usize,
    first_error: ErrorCode,
}

impl Frame {
    /// Builds a frame by splicing large values into `buffer` without copying them. `larges` holds each value with its
    /// byte position in `buffer`, in ascending order. `first_error` is the first error code in the encoded message.
    pub(crate) fn new(mut buffer: Bytes, larges: Vec<(usize, Bytes)>, first_error: ErrorCode) -> Self {
        let mut frame = Self { parts: VecDeque::with_capacity(2 * larges.len() + 1), remaining: 0, first_error };
        let mut start = 0;
        for (place, large) in larges {
            frame.push(buffer.split_to(place - start));
            frame.push(large);
            start = place;
        }
        frame.push(buffer);
        frame
    }

    fn push(&mut self, part: Bytes) {
        if !part.is_empty() {
            self.remaining += part.len();
            self.parts.push_back(part);
        }
    }

    /// Returns the first error code in the encoded Kafka message, including its nested structures; [`ErrorCode::NONE`]
    /// if there is none.
    pub fn first_error(&self) -> ErrorCode {
        self.first_error
    }

    /// Returns the byte buffers of this frame that are not sent yet.
    pub fn into_parts(self) -> VecDeque<Bytes> {
        self.parts
    }
}

impl Buf for Frame {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn chunk(&self) -> &[u8] {
        self.parts.front().map_or(&[], |part| part)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut filled = 0;
        for (slice, part) in slices.iter_mut().zip(&self.parts) {
            *slice = IoSlice::new(part);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.remaining, "{count} bytes sent of {}", self.remaining);
        self.remaining -= count;
        while let Some(part) = self.parts.front_mut() {
            if count < part.len() {
                part.advance(count);
                return;
            }
            count -= part.len();
            self.parts.pop_front();
        }
    }
}
