//! [`Writer`]: the frames that one end of a link has not written to its socket yet.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Buf;
use flowstone_replication::GroupMessage;
use prost::Message;
use tokio::io::AsyncWrite;

use super::super::references::Referrer;
use super::super::wire::Encoder;
use super::{MESSAGE, SIGN_OF_LIFE, preface};

/// Maximum number of buffers in one write.
const SLICES_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Writer {
    unsent: Encoder,
    /// Whether all frames are in the socket. TLS can hold bytes back that `unsent` no longer has.
    is_idle: bool,
}

impl Writer {
    /// Returns a writer that begins with the preface for `number`.
    pub(super) fn new(number: u8) -> Self {
        let mut writer = Self { unsent: Encoder::default(), is_idle: true };
        writer.put(&preface(number));
        writer
    }

    /// Makes the writer replace batches by their places in parcels.
    pub(super) fn set_referrer(&mut self, referrer: Referrer) {
        self.unsent.referrer = Some(referrer);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Adds a frame with Raft messages to an idle writer, and returns its size.
    pub(super) fn put_raft(&mut self, messages: &[GroupMessage]) -> usize {
        self.is_idle = false;
        self.unsent.encode(messages)
    }

    /// Adds a frame with a hello or an answer.
    pub(super) fn put_message(&mut self, message: &impl Message) {
        let content = message.encode_to_vec();
        self.put(&[MESSAGE]);
        self.put(&(content.len() as u32).to_be_bytes());
        self.put(&content);
    }

    /// Adds a sign of life, unless other bytes wait. So signs do not pile up for a side that does not read.
    pub(super) fn put_sign_of_life(&mut self) {
        if self.is_idle {
            self.put(&[SIGN_OF_LIFE, 0, 0, 0, 0]);
        }
    }

    fn put(&mut self, bytes: &[u8]) {
        self.is_idle = false;
        self.unsent.tail.extend_from_slice(bytes);
    }

    /// Writes until the writer is idle.
    pub(super) fn poll_flush(
        &mut self,
        socket: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_idle {
            return Poll::Ready(Ok(()));
        }
        let (Encoder { chunks, tail, .. }, mut socket) = (&mut self.unsent, Pin::new(socket));
        let some = |written: usize| if written > 0 { Ok(written) } else { Err(io::ErrorKind::WriteZero) };
        while chunks.has_remaining() {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let filled = chunks.chunks_vectored(&mut slices);
            let written = ready!(socket.as_mut().poll_write_vectored(cx, &slices[..filled]))?;
            chunks.advance(some(written)?);
        }
        while tail.has_remaining() {
            let written = ready!(socket.as_mut().poll_write(cx, tail))?;
            tail.advance(some(written)?);
        }
        ready!(socket.poll_flush(cx))?;
        self.is_idle = true;
        Poll::Ready(Ok(()))
    }
}
