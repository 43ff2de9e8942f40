//! Stores a stream of bytes several times, as brokers on one machine do. There are no records or checksums, and
//! acknowledgements go through memory. What is left is the work of the sockets, the page cache and the disk.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate};

use crate::producer::{self, DECISIONS, FILES, Flushed, Sent, Waits};
use crate::{CHUNK_BYTES, zeroed};

/// Sends `chunks` blocks to a leader, which forwards them to `count - 1` followers. All store them in `folder`.
/// Returns the time until all copies were flushed, and what the producer has measured.
pub(crate) fn store(folder: &Path, chunks: u64, count: u8, flush: bool, waits: Waits) -> io::Result<(Duration, Sent)> {
    let connections: io::Result<Vec<_>> = (0..count).map(|_| connection()).collect();
    let (mut followers, sockets): (Vec<_>, Vec<_>) = connections?.into_iter().unzip();
    let leader = followers.remove(0);
    let (report, flushes) = mpsc::channel();
    let began = Instant::now();
    let sent = thread::scope(|scope| {
        let (mut threads, mut deciders) = (Vec::new(), Vec::new());
        for (copy, socket) in sockets.into_iter().enumerate() {
            let broker = Broker { copy, stem: folder.join(copy.to_string()), flush, report: report.clone() };
            let (decider, decisions) = mpsc::channel();
            deciders.push(decider);
            if waits.commit_every.is_some() {
                let broker = broker.clone();
                threads.push(scope.spawn(move || broker.store_decisions(&decisions)));
            }
            // The first broker is the leader, and takes all connections to the followers.
            let followers = std::mem::take(&mut followers);
            threads.push(scope.spawn(move || broker.store_blocks(socket, followers, chunks)));
        }
        drop(report);
        let sent = producer::send(leader, chunks, waits, deciders, &flushes);
        threads.into_iter().map(join).fold(Ok(()), io::Result::and).and(sent)
    })?;
    Ok((began.elapsed(), sent))
}

/// Returns the sending and the receiving end of a loopback connection.
fn connection() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let sender = TcpStream::connect(listener.local_addr()?)?;
    sender.set_nodelay(true)?;
    Ok((sender, listener.accept()?.0))
}

/// The owner of one copy.
#[derive(Clone)]
struct Broker {
    copy: usize,
    /// Path of the copy's files, without their extension.
    stem: PathBuf,
    flush: bool,
    report: Sender<Flushed>,
}

impl Broker {
    /// Receives the blocks, forwards them, and appends them to the files in turn.
    fn store_blocks(&self, mut socket: TcpStream, mut followers: Vec<TcpStream>, chunks: u64) -> io::Result<()> {
        let files = (0..FILES).map(|number| Ok((File::create_new(self.path(number))?, AtomicU64::new(0))));
        let files = files.collect::<io::Result<Vec<_>>>()?;
        for (file, _) in &files {
            // Flowstone reserves disk space too, if the file system can.
            let _ = fallocate(file, FallocateFlags::KEEP_SIZE, 0, chunks.div_ceil(FILES as u64) * CHUNK_BYTES as u64);
        }
        thread::scope(|scope| {
            let (mut outputs, mut flushers) = (Vec::new(), Vec::new());
            for (number, (file, writes)) in files.iter().enumerate() {
                // One waiting request is enough: its flush covers everything that is written before it begins.
                let (request, requests) = mpsc::sync_channel(1);
                let flush = move |()| self.flush(file, number, writes.load(Ordering::SeqCst));
                flushers.push(scope.spawn(move || requests.iter().try_for_each(flush)));
                outputs.push((file, writes, request));
            }
            let mut chunk = vec![0; CHUNK_BYTES];
            let written = (0..chunks).try_for_each(|number| {
                socket.read_exact(&mut chunk)?;
                followers.iter_mut().try_for_each(|follower| follower.write_all(&chunk))?;
                let (file, writes, request) = &mut outputs[number as usize % FILES];
                file.write_all(&chunk)?;
                writes.fetch_add(1, Ordering::SeqCst);
                // Fails if a request is waiting already, or if a flush has failed, which is reported below.
                let _ = request.try_send(());
                Ok(())
            });
            drop(outputs);
            flushers.into_iter().map(join).fold(Ok(()), io::Result::and).and(written)
        })
    }

    /// Stores each decision by overwriting one counter, so that the file never has to grow.
    fn store_decisions(&self, decisions: &Receiver<()>) -> io::Result<()> {
        let file = zeroed(&self.path(DECISIONS), size_of::<u64>() as u64)?;
        (1_u64..).zip(decisions).try_for_each(|(writes, ())| {
            file.write_all_at(&writes.to_be_bytes(), 0)?;
            self.flush(&file, DECISIONS, writes)
        })
    }

    /// Flushes the file with this `number`, and tells the producer that its first `writes` writes are durable.
    fn flush(&self, file: &File, number: usize, writes: u64) -> io::Result<()> {
        if self.flush {
            file.sync_data()?;
        }
        let flushed = Flushed { copy: self.copy, file: number, writes, at: Instant::now() };
        self.report.send(flushed).map_err(io::Error::other)
    }

    fn path(&self, number: usize) -> PathBuf {
        self.stem.with_extension(number.to_string())
    }
}

fn join(thread: ScopedJoinHandle<'_, io::Result<()>>) -> io::Result<()> {
    thread.join().unwrap_or_else(|_| Err(io::Error::other("a thread panicked")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_copy_has_all_blocks_and_decisions() {
        for (window, commit_every) in [(None, None), (Some(2), None), (None, Some(Duration::ZERO))] {
            let folder = tempfile::tempdir().expect("a folder");
            store(folder.path(), 9, 3, true, Waits { window, commit_every }).expect("stored");
            for copy in 0..3 {
                let path = |file| folder.path().join(format!("{copy}.{file}"));
                let len = |file| path(file).metadata().expect("a file").len();
                assert_eq!((0..FILES).map(len).sum::<u64>(), 9 * CHUNK_BYTES as u64);
                let decisions = commit_every.map(|_| 9_u64.to_be_bytes().to_vec());
                assert_eq!(std::fs::read(path(DECISIONS)).ok(), decisions);
            }
        }
    }
}
