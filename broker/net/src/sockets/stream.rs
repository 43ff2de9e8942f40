//! The byte stream of one connection: plain TCP, TLS over TCP, a Unix socket, or a pipe in memory.

mod slices;

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsStream;

use self::slices::{first_slice, must_share, spend_budget};
use super::send_file;

/// Maximum number of encrypted bytes that are read from the socket with one system call.
const READ_AHEAD_BYTES: usize = 64 << 10;
/// Maximum number of bytes that TLS encrypts before it writes them to the socket.
const WRITE_BUFFER_BYTES: usize = 256 << 10;

/// An open connection. With TLS, written bytes may stay in a buffer until the stream is flushed.
#[derive(Debug)]
pub enum ByteStream {
    Plain(TcpStream),
    Tls(Box<TlsStream<ReadAhead>>),
    Local(UnixStream),
    Pipe(DuplexStream),
}

impl ByteStream {
    /// Wraps a TLS connection whose handshake is complete.
    pub fn tls(stream: impl Into<TlsStream<ReadAhead>>) -> Self {
        let mut stream = stream.into();
        match &mut stream {
            TlsStream::Client(stream) => stream.get_mut().1.set_buffer_limit(Some(WRITE_BUFFER_BYTES)),
            TlsStream::Server(stream) => stream.get_mut().1.set_buffer_limit(Some(WRITE_BUFFER_BYTES)),
        }
        Self::Tls(Box::new(stream))
    }
}

/// Calls a method of `AsyncWrite` on the stream inside a [`ByteStream`].
macro_rules! write_to {
    ($this:ident.$method:ident($($argument:expr),*)) => {
        match $this.get_mut() {
            ByteStream::Plain(stream) => Pin::new(stream).$method($($argument),*),
            ByteStream::Tls(stream) => Pin::new(stream).$method($($argument),*),
            ByteStream::Local(stream) => Pin::new(stream).$method($($argument),*),
            ByteStream::Pipe(stream) => Pin::new(stream).$method($($argument),*),
        }
    };
}

impl AsyncRead for ByteStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let filled = buf.filled().len();
        let read = match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Local(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Pipe(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(stream) => match ready!(Pin::new(stream).poll_read(cx, buf)) {
                // A killed process closes its socket without TLS's closing message. That is an ordinary end here,
                // because all our protocols state the length of their messages.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
                read => Poll::Ready(read),
            },
        };
        let bytes = buf.filled().len() - filled;
        if must_share(bytes) {
            spend_budget(cx, bytes);
        }
        read
    }
}

impl AsyncWrite for ByteStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        write_to!(self.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let slice = must_share(bufs.iter().map(|part| part.len()).sum()).then(|| first_slice(bufs));
        let bufs = slice.as_deref().unwrap_or(bufs);
        let written = ready!(match self.get_mut() {
            Self::Plain(socket) => send_file::poll_write_parts(socket, cx, bufs),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Local(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Pipe(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
        })?;
        if slice.is_some() {
            spend_budget(cx, written);
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        write_to!(self.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        write_to!(self.poll_shutdown(cx))
    }
}

/// A TCP socket with a read buffer, for TLS connections. The TLS library reads 4 KiB at a time. Without the buffer,
/// each read would need a system call, which costs more than decrypting the data. An idle connection has no buffer.
#[derive(Debug)]
pub struct ReadAhead {
    socket: TcpStream,
    buffer: Vec<u8>,
    /// Number of bytes at the start of the read buffer that the TLS library has already consumed.
    taken: usize,
    /// Whether the last write found the socket full.
    is_full: bool,
}

impl ReadAhead {
    pub fn new(socket: TcpStream) -> Self {
        Self { socket, buffer: Vec::new(), taken: 0, is_full: false }
    }

    /// Waits until a blocked TLS handshake can continue: until the socket is writable if the last write found it full,
    /// and otherwise until there are bytes to read.
    pub(super) fn poll_unblocked(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_full {
            self.socket.poll_write_ready(cx)
        } else if self.taken < self.buffer.len() {
            Poll::Ready(Ok(()))
        } else {
            self.socket.poll_read_ready(cx)
        }
    }

    /// Replaces the contents of the read buffer with the next bytes from the socket. At the end of the stream, the
    /// buffer stays empty.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.buffer.clear();
        self.taken = 0;
        ready!(self.socket.poll_read_ready(cx))?;
        self.buffer.reserve_exact(READ_AHEAD_BYTES);
        pin!(self.socket.read_buf(&mut self.buffer)).poll(cx).map_ok(drop)
    }
}

impl AsyncRead for ReadAhead {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.taken == this.buffer.len() && this.poll_fill(cx)?.is_pending() {
            this.buffer = Vec::new();
            return Poll::Pending;
        }
        let bytes = buf.remaining().min(this.buffer.len() - this.taken);
        buf.put_slice(&this.buffer[this.taken..this.taken + bytes]);
        this.taken += bytes;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ReadAhead {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(cx, bufs);
        self.is_full = written.is_pending();
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
