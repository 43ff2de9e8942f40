//! Sends and receives the messages of PostgreSQL's protocol: a byte for the kind, a length, and a body.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use crate::error::Error;

const HEADER_BYTES: usize = 5;
/// PostgreSQL allocates no more at once, so it sends no larger message.
const MESSAGE_BYTES_MAX: usize = 1 << 30;
const READ_BYTES: usize = 256 << 10;

/// A socket, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static> Stream for T {}

/// A socket with its buffers. Cancelling a call loses no byte.
pub(crate) struct Wire {
    stream: Box<dyn Stream>,
    received: BytesMut,
    /// Messages that [`Self::flush`] will send.
    pub(crate) outgoing: BytesMut,
}

impl Wire {
    pub(crate) fn new(stream: impl Stream) -> Self {
        Self { stream: Box::new(stream), received: BytesMut::new(), outgoing: BytesMut::new() }
    }

    /// Queues `data` as messages of the kind `CopyData`.
    pub(crate) fn queue_copied(&mut self, data: &[u8]) {
        for chunk in data.chunks(READ_BYTES) {
            self.outgoing.put_u8(b'd');
            self.outgoing.put_u32(chunk.len() as u32 + 4);
            self.outgoing.put_slice(chunk);
        }
    }

    /// Sends the queued messages.
    pub(crate) async fn flush(&mut self) -> Result<(), Error> {
        poll_fn(|context| self.poll_flush(context)).await.map_err(lost)
    }

    /// Sends the queued messages, and returns the next one from the server. It reads while it writes, because a server
    /// that cannot send its notices stops reading.
    pub(crate) async fn receive(&mut self) -> Result<(u8, Bytes), Error> {
        loop {
            if let Some(message) = self.buffered()? {
                return Ok(message);
            }
            let filled = poll_fn(|context| {
                let flushed = self.poll_flush(context);
                match (self.poll_fill(context), flushed) {
                    (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
                    (filled, _) => filled,
                }
            });
            filled.await.map_err(lost)?;
        }
    }

    /// Returns the kind of the next message, if its start has arrived.
    pub(crate) fn next_kind(&self) -> Option<u8> {
        self.received.first().copied()
    }

    /// Returns the next message, if all of it has arrived.
    #[inline]
    pub(crate) fn buffered(&mut self) -> Result<Option<(u8, Bytes)>, Error> {
        let Some(&[kind, a, b, c, d]) = self.received.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if !(4..=MESSAGE_BYTES_MAX).contains(&length) {
            return Err(Error::Protocol("a message with an impossible length; check the port".to_owned()));
        }
        if self.received.len() <= length {
            return Ok(None);
        }
        self.received.advance(HEADER_BYTES);
        Ok(Some((kind, self.received.split_to(length - 4).freeze())))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outgoing.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.outgoing))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.outgoing.advance(count),
            }
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.received.capacity() - self.received.len() < READ_BYTES / 4 {
            self.received.reserve(READ_BYTES);
        }
        if ready!(self.poll_read(context))? == 0 {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server has closed it")));
        }
        // TLS returns a few kilobytes at a time. A failure here shows again after the messages before it.
        while self.received.len() < self.received.capacity() && matches!(self.poll_read(context), Poll::Ready(Ok(1..)))
        {
        }
        Poll::Ready(Ok(()))
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        pin!(self.stream.read_buf(&mut self.received)).poll(context)
    }
}

fn lost(error: io::Error) -> Error {
    match flowstone_security::tls::explain(&error) {
        Some(cause) => Error::Refused(format!("no TLS with PostgreSQL: {cause}")),
        None => Error::Unreachable(format!("lost the connection to PostgreSQL: {error}")),
    }
}
