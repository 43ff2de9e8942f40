//! Stores a stream of bytes several times, as brokers on one machine do. There are no records, checksums or
//! acknowledgements: only the sockets, the page cache and the disk are left.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc;
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use crate::CHUNK_BYTES;

/// Number of files of each copy. They stand for partitions.
pub(crate) const FILES: u64 = 8;

/// Sends `chunks` blocks to a leader, which forwards them to `count - 1` followers. Returns the time until all have
/// stored them in `folder`.
pub(crate) fn store(folder: &Path, chunks: u64, count: u8, flush: bool) -> io::Result<Duration> {
    let connections: io::Result<Vec<_>> = (0..count).map(|_| connection()).collect();
    let (mut followers, sockets): (Vec<_>, Vec<_>) = connections?.into_iter().unzip();
    let leader = followers.remove(0);
    let began = Instant::now();
    thread::scope(|scope| {
        let mut brokers = Vec::new();
        for (number, socket) in sockets.into_iter().enumerate() {
            // The first broker is the leader, and takes all connections to the followers.
            let (followers, stem) = (std::mem::take(&mut followers), folder.join(number.to_string()));
            brokers.push(scope.spawn(move || broker(socket, followers, &stem, chunks, flush)));
        }
        let sent = send(leader, chunks);
        brokers.into_iter().map(join).fold(Ok(()), io::Result::and).and(sent)
    })?;
    Ok(began.elapsed())
}

/// Returns the sending and the receiving end of a loopback connection.
fn connection() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let sender = TcpStream::connect(listener.local_addr()?)?;
    sender.set_nodelay(true)?;
    Ok((sender, listener.accept()?.0))
}

fn send(mut socket: TcpStream, chunks: u64) -> io::Result<()> {
    let chunk = vec![7; CHUNK_BYTES];
    (0..chunks).try_for_each(|_| socket.write_all(&chunk))
}

/// Receives the blocks, forwards them, and appends them in turn to files whose names begin with `stem`.
fn broker(
    mut socket: TcpStream,
    mut followers: Vec<TcpStream>,
    stem: &Path,
    chunks: u64,
    flush: bool,
) -> io::Result<()> {
    let files = (0..FILES).map(|number| File::create_new(stem.with_extension(number.to_string())));
    let files = files.collect::<io::Result<Vec<File>>>()?;
    thread::scope(|scope| {
        let (mut outputs, mut flushers) = (Vec::new(), Vec::new());
        for file in &files {
            // One waiting request is enough: its flush covers everything that is written before it begins.
            let (request, requests) = mpsc::sync_channel(1);
            flushers.push(scope.spawn(move || requests.iter().try_for_each(|()| file.sync_data())));
            outputs.push((file, request));
        }
        let mut chunk = vec![0; CHUNK_BYTES];
        for number in 0..chunks {
            socket.read_exact(&mut chunk)?;
            followers.iter_mut().try_for_each(|follower| follower.write_all(&chunk))?;
            let (file, request) = &mut outputs[(number % FILES) as usize];
            file.write_all(&chunk)?;
            if flush {
                // Fails if a request is waiting already, or if a flush has failed, which is reported below.
                let _ = request.try_send(());
            }
        }
        drop(outputs);
        flushers.into_iter().try_for_each(join)
    })
}

fn join(thread: ScopedJoinHandle<'_, io::Result<()>>) -> io::Result<()> {
    thread.join().unwrap_or_else(|_| Err(io::Error::other("a thread panicked")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_copy_has_all_bytes() {
        let folder = tempfile::tempdir().expect("a folder");
        store(folder.path(), 9, 3, true).expect("stored");
        for copy in 0..3 {
            let len = |file| folder.path().join(format!("{copy}.{file}")).metadata().expect("a file").len();
            assert_eq!((0..FILES).map(len).sum::<u64>(), 9 * CHUNK_BYTES as u64);
        }
    }
}
