//! [`Reader`]: cuts the bytes of a link into frames, each in one piece of memory.

use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::buf::Limit;
use bytes::{BufMut, Bytes};
use flowstone_protocol::{Error, ErrorCode};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::super::wire::{self, PREFIX_BYTES};
use super::{MESSAGE, SIGN_OF_LIFE};

/// Size of the buffer that each end of a link keeps.
const BUFFER_BYTES: usize = 16 << 10;
/// Size up to which a frame's content is read into that buffer. A larger one gets memory of its own, in which its
/// batches then stay.
pub(crate) const SMALL_BYTES_MAX: usize = BUFFER_BYTES - PREFIX_BYTES;

/// What a [`Reader`] has next.
#[derive(Debug)]
pub(crate) enum Next<'a> {
    SignOfLife,
    Small(&'a [u8]),
    Large(Bytes),
    /// A large frame of this size has begun. Reading goes on after [`Reader::begin_large`].
    NeedsSpace(u32),
    NeedsBytes,
}

/// How far a frame has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Number of frames before this one.
    pub(crate) frame: u64,
    pub(crate) bytes: usize,
}

/// Received bytes that are not handled yet. It takes memory for a large frame only when its owner allows that.
#[derive(Debug)]
pub(crate) struct Reader {
    buffer: Vec<u8>,
    /// Number of bytes at the start of `buffer` that are handled.
    taken: usize,
    /// The large frame that is arriving, and its full size. `buffer` is empty meanwhile.
    large: Option<(Vec<u8>, usize)>,
    frames: u64,
}

impl Reader {
    pub(crate) fn new() -> Self {
        Self { buffer: Vec::with_capacity(BUFFER_BYTES), taken: 0, large: None, frames: 0 }
    }

    /// Takes the next frame, or says what is missing for it.
    ///
    /// # Errors
    /// The frame has an unknown kind, or more than `bytes_max` bytes. Its prefix is enough to tell.
    pub(crate) fn take(&mut self, bytes_max: usize) -> Result<Next<'_>, Error> {
        if let Some((content, _)) = self.large.take_if(|(content, bytes)| content.len() == *bytes) {
            self.frames += 1;
            return Ok(Next::Large(content.into()));
        }
        let Some((&[kind, length @ ..], rest)) = self.buffer[self.taken..].split_first_chunk::<PREFIX_BYTES>() else {
            return Ok(Next::NeedsBytes);
        };
        let length = u32::from_be_bytes(length);
        let bytes = length as usize;
        if kind != MESSAGE && (kind, bytes) != (SIGN_OF_LIFE, 0) {
            let why = format!("a frame between brokers has kind {kind} and {bytes} bytes; this is a bug in the sender");
            return Err(Error::new(ErrorCode::InvalidRequest, why));
        }
        wire::check_size(bytes, bytes_max)?;
        if bytes > SMALL_BYTES_MAX {
            return Ok(Next::NeedsSpace(length));
        }
        let Some(content) = rest.get(..bytes) else { return Ok(Next::NeedsBytes) };
        self.taken += PREFIX_BYTES + bytes;
        self.frames += 1;
        Ok(if kind == MESSAGE { Next::Small(content) } else { Next::SignOfLife })
    }

    /// Takes memory for the frame of [`Next::NeedsSpace`].
    pub(crate) fn begin_large(&mut self, bytes: u32) {
        let mut content = Vec::with_capacity(bytes as usize);
        // The frame is larger than the buffer, so nothing of a later frame is in there.
        content.extend_from_slice(&self.buffer[self.taken + PREFIX_BYTES..]);
        self.buffer.clear();
        self.taken = 0;
        self.large = Some((content, bytes as usize));
    }

    /// Returns the place for the next bytes. After [`Next::NeedsBytes`] it has room for at least one.
    pub(crate) fn room(&mut self) -> Limit<&mut Vec<u8>> {
        self.buffer.drain(..self.taken);
        self.taken = 0;
        let (buffer, bytes_max) = match &mut self.large {
            Some((content, bytes)) => (content, *bytes),
            None => (&mut self.buffer, BUFFER_BYTES),
        };
        let free = bytes_max - buffer.len();
        buffer.limit(free)
    }

    /// Reads from `socket` after [`Next::NeedsBytes`]. The end of the stream is the error `UnexpectedEof`.
    pub(crate) fn poll_fill(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut room = self.room();
        let read = ready!(pin!(socket.read_buf(&mut room)).poll(cx))?;
        Poll::Ready(if read > 0 { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) })
    }

    /// Returns how far the next frame has arrived; `None` if it has not begun.
    pub(crate) fn progress(&self) -> Option<Progress> {
        let bytes = match &self.large {
            Some((content, _)) => PREFIX_BYTES + content.len(),
            None => self.buffer.len() - self.taken,
        };
        (bytes > 0).then_some(Progress { frame: self.frames, bytes })
    }
}
