//! Writes to a plain TCP socket. Large parts that are mapped from a segment file are sent with `sendfile`: the kernel
//! then passes on the pages of its cache, and does not copy them.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use flowstone_storage::MappedFrom;
use rustix::io::Errno;
use tokio::io::{AsyncWrite, Interest};
use tokio::net::TcpStream;

/// Size from which a part is worth a system call of its own.
const PART_BYTES_MIN: usize = 128 << 10;

/// Works like [`AsyncWrite::poll_write_vectored`], and returns the number of bytes written. One call writes either what
/// comes before the first large mapped part, or that part alone.
pub(super) fn poll_write_parts(
    socket: &mut TcpStream,
    cx: &mut Context<'_>,
    parts: &[IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    let mut large = parts.iter().enumerate().filter(|(_, part)| part.len() >= PART_BYTES_MIN);
    let Some((at, from)) = large.find_map(|(at, part)| Some((at, MappedFrom::of(part)?))) else {
        return Pin::new(socket).poll_write_vectored(cx, parts);
    };
    if parts[..at].iter().any(|part| !part.is_empty()) {
        return Pin::new(socket).poll_write_vectored(cx, &parts[..at]);
    }
    loop {
        ready!(socket.poll_write_ready(cx))?;
        let send = || flowstone_platform::sockets::send_file(&*socket, &from.file, from.position, parts[at].len());
        match socket.try_io(Interest::WRITABLE, send) {
            Ok(sent @ 1..) => return Poll::Ready(Ok(sent)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) if !only_sendfile_fails(&error) => return Poll::Ready(Err(error)),
            Ok(0) | Err(_) => return Pin::new(socket).poll_write_vectored(cx, parts),
        }
    }
}

/// Returns whether a plain write may still succeed, for example if the file system or a sandbox refuses `sendfile`.
fn only_sendfile_fails(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP | Errno::PERM | Errno::INTR))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::{Buf, Bytes};
    use flowstone_storage::{Disk, DiskFile, OpenMode, RealDisk};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::sockets::stream::ByteStream;

    /// More than the buffers of a socket hold, so that sending has to wait.
    const FILE_BYTES: usize = 24 << 20;

    /// Returns a deleted file and its map.
    fn mapped_file() -> (Arc<dyn DiskFile>, Bytes) {
        let dir = tempfile::tempdir().expect("a folder");
        let file = RealDisk::default().open(&dir.path().join("segment"), OpenMode::CreateNew).expect("created");
        let bytes: Vec<u8> = (0..FILE_BYTES as u32 / 4).flat_map(u32::to_be_bytes).collect();
        file.write_at(&bytes, 0).expect("written");
        let map = file.map(FILE_BYTES as u64).expect("mapped");
        (file, map)
    }

    async fn connection() -> (ByteStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
        let client = TcpStream::connect(listener.local_addr().expect("an address")).await.expect("connected");
        (ByteStream::Plain(listener.accept().await.expect("accepted").0), client)
    }

    async fn assert_arrives_in_order(map: &Bytes) {
        let message = || {
            let (large, small, last) = (map.slice(13..FILE_BYTES - 7), map.slice(5..100), map.slice(1..1 << 20));
            Bytes::from("head").chain(large).chain(small).chain(&b"between"[..]).chain(last.clone()).chain(last)
        };
        let (mut socket, mut client) = connection().await;
        let send = async move { socket.write_all_buf(&mut message()).await };
        let mut received = Vec::new();
        tokio::try_join!(send, client.read_to_end(&mut received)).expect("sent");
        assert!(received == message().copy_to_bytes(message().remaining()));
    }

    #[tokio::test]
    async fn mapped_and_other_parts_arrive_in_order() {
        let (_file, map) = mapped_file();
        assert!(MappedFrom::of(&map).is_some());
        assert_arrives_in_order(&map).await;
    }

    #[tokio::test]
    async fn map_is_sent_after_its_file_was_closed() {
        assert_arrives_in_order(&mapped_file().1).await;
    }

    #[tokio::test]
    async fn mapped_part_gets_a_call_of_its_own() {
        let ((_file, map), (mut socket, _client)) = (mapped_file(), connection().await);
        let written = socket.write_vectored(&[IoSlice::new(b"head"), IoSlice::new(&map)]).await;
        assert_eq!(written.expect("written"), 4);
    }

    #[tokio::test]
    async fn closed_connection_is_an_error() {
        let ((_file, mut map), (mut socket, client)) = (mapped_file(), connection().await);
        drop(client);
        assert!(socket.write_all_buf(&mut map).await.is_err());
    }
}
