//! Reads length-prefixed request frames from a Kafka client's connection.
//!
//! [`BufferSpace`] for a whole frame is reserved before the frame is read. Otherwise, many clients with unfinished
//! frames could exhaust the broker's memory.

use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use flowstone_broker_net::sockets::buffer_space::{BufferSpace, FREE_BYTES_MAX, Reserved};
use flowstone_kafka::{ApiKey, FrameLengthError, frame_length};
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::time::{Instant, timeout_at};

/// Maximum size of a `Produce` request. Some clients fill requests up to this size.
const PRODUCE_BYTES_MAX: usize = 100 << 20;
/// Maximum size of any request other than `Produce`.
const REQUEST_BYTES_MAX: usize = 16 << 20;
/// Maximum size in bytes of a request frame from a client that has yet to log in. Also limits every SASL message.
pub(super) const LOGIN_BYTES_MAX: usize = 64 << 10;
/// Size in bytes of the length prefix of each request frame.
const LENGTH_BYTES: usize = 4;
/// Size of a frame's length prefix plus the API key that follows it.
const LENGTH_AND_KEY_BYTES: usize = LENGTH_BYTES + 2;
/// Size of the read buffer while the next frame's length is unknown. Large enough to read a small request in one system
/// call.
const READ_BYTES: usize = 4 << 10;
/// Minimum number of bytes that a client must send within each `limits.message_timeout` period while its request frame
/// is incomplete. Slower clients are disconnected.
const PROGRESS_BYTES_MIN: usize = 1 << 20;

/// Reasons why no further frame can be received.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    #[error(transparent)]
    Length(#[from] FrameLengthError),
    #[error("a frame of {0} bytes before the end of a login, but at most {LOGIN_BYTES_MAX} are allowed")]
    TooLongForLogin(usize),
    #[error("the connection was cut in the middle of a request")]
    Cut,
    #[error("the client stopped sending in the middle of a request (limits.message_timeout)")]
    Silent,
    #[error(transparent)]
    Socket(#[from] std::io::Error),
}

/// A received request frame, without its length prefix.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) frame: Bytes,
    /// Buffer space of the frame. Must be kept until the request no longer needs the frame's bytes.
    pub(super) reserved: Reserved,
    pub(super) at: std::time::Instant,
}

/// Size restriction on the request frames that the broker currently reads from a Kafka client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Accept {
    All,
    /// Only small request frames are read. A frame that is large enough to need reserved buffer space is left unread
    /// for now.
    Small,
    /// The client has not logged in yet, so a request frame larger than [`LOGIN_BYTES_MAX`] is an error.
    Login,
}

/// Reads length-prefixed Kafka request frames from a client's socket.
pub(super) struct Frames<S> {
    socket: S,
    space: BufferSpace,
    message_timeout: Duration,
    /// Bytes read from the socket but not yet returned as a frame. Has no memory while it is empty, so that idle
    /// connections are cheap.
    buffer: BytesMut,
    /// Pending reservation of buffer space for the next frame; set while too little space is free.
    waiting: Option<BoxFuture<'static, Reserved>>,
    /// Buffer space reserved for the frame that is being received.
    reserved: Option<Reserved>,
    /// Time by which the client must finish the current frame or send another [`PROGRESS_BYTES_MIN`] bytes. The second
    /// value is the number of bytes that were buffered when this deadline was set.
    deadline: Option<(Instant, usize)>,
}

impl<S: AsyncRead + Unpin> Frames<S> {
    pub(super) fn new(socket: S, space: BufferSpace, message_timeout: Duration) -> Self {
        Self { socket, space, message_timeout, buffer: BytesMut::new(), waiting: None, reserved: None, deadline: None }
    }

    /// Waits for the client's first bytes, which follow the TLS handshake if there is one. Returns `false` if the
    /// client has closed the connection without sending any.
    pub(super) async fn first_bytes(&mut self) -> Result<bool, FrameError> {
        Ok(self.read().await? > 0)
    }

    /// Returns the next frame, or `None` if the client has closed the connection after a complete frame. The returned
    /// future may be dropped and created again without losing bytes.
    pub(super) async fn next(&mut self, accept: Accept) -> Result<Option<Received>, FrameError> {
        loop {
            if let Some(length) = self.length()? {
                if accept == Accept::Login && length > LOGIN_BYTES_MAX {
                    return Err(FrameError::TooLongForLogin(length));
                }
                if accept == Accept::Small && length > FREE_BYTES_MAX as usize {
                    return std::future::pending().await;
                }
                self.reserve(length).await;
                if self.buffer.len() >= LENGTH_BYTES + length {
                    self.buffer.advance(LENGTH_BYTES);
                    self.deadline = None;
                    let frame = self.buffer.split_to(length).freeze();
                    if length > READ_BYTES || self.buffer.is_empty() {
                        // Otherwise the connection would keep the memory of its largest frame.
                        self.buffer = BytesMut::from(&self.buffer[..]);
                    }
                    return Ok(Some(Received {
                        frame,
                        reserved: self.reserved.take().unwrap_or_default(),
                        at: std::time::Instant::now(),
                    }));
                }
                // Large frames are received into memory of their own size, together with the next frame's length.
                self.buffer.reserve(LENGTH_BYTES + length + LENGTH_AND_KEY_BYTES - self.buffer.len());
            } else if !self.buffer.is_empty() && self.buffer.capacity() < READ_BYTES / 2 {
                self.buffer.reserve(READ_BYTES);
            }
            if self.read().await? == 0 {
                return if self.buffer.is_empty() { Ok(None) } else { Err(FrameError::Cut) };
            }
        }
    }

    /// Reads and drops the frame of `length` bytes that [`Self::next`] has refused as too long for a login. Returns its
    /// API key, version and correlation id. A client that is still sending would not read a response.
    pub(super) async fn discard(&mut self, length: usize) -> Result<[u8; 8], FrameError> {
        let buffered = std::mem::take(&mut self.buffer);
        let mut frame = AsyncReadExt::chain(&buffered[..], &mut self.socket).take((LENGTH_BYTES + length) as u64);
        let mut start = [0; LENGTH_BYTES + 8];
        frame.read_exact(&mut start).await?;
        tokio::io::copy(&mut frame, &mut tokio::io::sink()).await?;
        let [_, _, _, _, head @ ..] = start;
        Ok(head)
    }

    /// Returns whether the frame that is being received has reserved buffer space, or is waiting for such a
    /// reservation.
    pub(super) fn holds_space(&self) -> bool {
        self.waiting.is_some() || self.reserved.as_ref().is_some_and(|reserved| !reserved.is_empty())
    }

    /// Returns the length of the next frame, or `None` if more bytes are needed to validate it. Fails if the length is
    /// not allowed.
    fn length(&self) -> Result<Option<usize>, FrameLengthError> {
        let Some(prefix) = self.buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let length = frame_length(*prefix, PRODUCE_BYTES_MAX)?;
        if length <= REQUEST_BYTES_MAX {
            return Ok(Some(length));
        }
        let Some(start) = self.buffer.first_chunk::<LENGTH_AND_KEY_BYTES>() else { return Ok(None) };
        let key = i16::from_be_bytes([start[LENGTH_BYTES], start[LENGTH_BYTES + 1]]);
        if key == ApiKey::Produce.key() {
            Ok(Some(length))
        } else {
            Err(FrameLengthError::TooLong { length, max: REQUEST_BYTES_MAX })
        }
    }

    async fn reserve(&mut self, length: usize) {
        if self.reserved.is_some() {
            return;
        }
        let bytes = u32::try_from(length).unwrap_or(u32::MAX);
        if self.waiting.is_none() {
            self.reserved = self.space.try_reserve(bytes);
            if self.reserved.is_some() {
                return;
            }
        }
        // The reservation keeps its place in the queue if this future is dropped.
        let space = &self.space;
        let waiting = self.waiting.get_or_insert_with(|| Box::pin(space.reserve(bytes)));
        let reserved = waiting.as_mut().await;
        self.waiting = None;
        self.reserved = Some(reserved);
        // The client was not the one that had to send.
        self.deadline = None;
    }

    async fn read(&mut self) -> Result<usize, FrameError> {
        if self.buffer.is_empty() {
            return match poll_fn(|cx| self.poll_first_read(cx)).await {
                // Many clients close a TLS connection without saying so. Between two frames, nothing is lost by that.
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(0),
                read => Ok(read?),
            };
        }
        let have = self.buffer.len();
        let (until, _) = match self.deadline {
            Some((until, from)) if have - from.min(have) < PROGRESS_BYTES_MIN => (until, from),
            _ => *self.deadline.insert((Instant::now() + self.message_timeout, have)),
        };
        match timeout_at(until, self.socket.read_buf(&mut self.buffer)).await {
            Ok(read) => Ok(read?),
            Err(_) => Err(FrameError::Silent),
        }
    }

    /// Reads into the empty buffer, which gets memory only once bytes have arrived.
    fn poll_first_read(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<usize>> {
        let mut memory = [MaybeUninit::uninit(); READ_BYTES];
        let mut read = ReadBuf::uninit(&mut memory);
        ready!(Pin::new(&mut self.socket).poll_read(cx, &mut read))?;
        self.buffer = BytesMut::from(read.filled());
        Poll::Ready(Ok(self.buffer.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(10);

    fn frames(sent: &'static [u8]) -> Frames<&'static [u8]> {
        Frames::new(sent, BufferSpace::new(1 << 20), TIMEOUT)
    }

    #[tokio::test]
    async fn frames_are_separated() {
        let mut frames = frames(b"\0\0\0\x02ab\0\0\0\0\0\0\0\x03cde");
        for expected in [&b"ab"[..], b"", b"cde"] {
            let received = frames.next(Accept::All).await.expect("valid").expect("a frame");
            assert_eq!(received.frame, expected);
        }
        assert!(frames.next(Accept::All).await.expect("a clean end").is_none());
    }

    #[tokio::test]
    async fn connection_has_no_buffer_between_requests() {
        let (mut client, server) = tokio::io::duplex(64);
        let mut frames = Frames::new(server, BufferSpace::new(1 << 20), TIMEOUT);
        tokio::io::AsyncWriteExt::write_all(&mut client, b"\0\0\0\x02ab").await.expect("open");
        assert_eq!(frames.next(Accept::All).await.expect("valid").expect("a frame").frame, b"ab"[..]);
        assert!(futures::FutureExt::now_or_never(frames.next(Accept::All)).is_none());
        assert!(!frames.buffer.try_reclaim(1));
    }

    #[test]
    fn large_frame_takes_no_space_before_it_may() {
        let mut frames = frames(b"\0\x02\0\0\0\0");
        assert!(futures::FutureExt::now_or_never(frames.next(Accept::Small)).is_none());
        assert!(!frames.holds_space());
    }

    #[tokio::test]
    async fn frame_above_64_kib_is_refused_before_a_login() {
        let refused = async |sent| frames(sent).next(Accept::Login).await.expect_err("refused");
        assert!(matches!(refused(b"\0\x01\0\x01").await, FrameError::TooLongForLogin(65_537)));
        assert!(matches!(refused(b"\0\x01\0\0").await, FrameError::Cut));
    }

    #[tokio::test]
    async fn unusable_starts_are_refused() {
        let refused = async |sent| frames(sent).next(Accept::All).await.expect_err("refused").to_string();
        assert!(refused(b"\0\0\0\x05ab").await.contains("cut in the middle"));
        assert!(refused(b"\0\0").await.contains("cut in the middle"));
        assert!(refused(b"\x16\x03\x01\0\0").await.contains("TLS"));
        assert!(refused(b"GET / HTTP/1.1\r\n").await.contains("HTTP"));
        assert!(refused(b"\x7f\xff\xff\xff\0\x03").await.contains("at most"));
        assert!(refused(b"\xff\xff\xff\xff").await.contains("does not use Kafka's protocol"));
        // 32 MiB are allowed for `Produce` alone, so its key decides.
        assert!(refused(b"\x02\0\0\0\0\x03").await.contains("at most 16777216"));
        assert!(refused(b"\x02\0\0\0\0\0").await.contains("cut in the middle"));
    }

    #[tokio::test]
    async fn client_that_stops_in_the_middle_of_a_frame_is_refused() {
        let (mut client, server) = tokio::io::duplex(64);
        let mut frames = Frames::new(server, BufferSpace::new(1 << 20), TIMEOUT);
        // Between two frames, a client may be silent for any time.
        assert!(tokio::time::timeout(10 * TIMEOUT, frames.next(Accept::All)).await.is_err());
        tokio::io::AsyncWriteExt::write_all(&mut client, b"\0\0\0\x05ab").await.expect("open");
        assert!(matches!(frames.next(Accept::All).await, Err(FrameError::Silent)));
    }
}
