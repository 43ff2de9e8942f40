//! The producer of `bare copies`. It sends blocks, and can wait for their flushes as a real producer does.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

use crate::CHUNK_BYTES;

/// Number of files of each copy. They stand for partitions.
pub(crate) const FILES: usize = 8;

/// Number of the file that stores the decisions to commit. It comes after the files of the blocks.
pub(crate) const DECISIONS: usize = FILES;
/// Longest wait for a flush. Without it, a producer whose brokers have failed could wait for ever.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// When the producer waits for flushes. By default it never does.
#[derive(Clone, Copy, Default)]
pub(crate) struct Waits {
    /// Greatest number of blocks that are sent but not acknowledged.
    pub(crate) window: Option<usize>,
    /// Duration of a transaction. At its end, the producer waits for all its blocks, and then for the flush of a
    /// decision to commit. There are no markers, and the next transaction needs no preparation.
    pub(crate) commit_every: Option<Duration>,
}

/// Tells the producer that one copy of a file has its first `writes` writes on the disk.
pub(crate) struct Flushed {
    pub(crate) copy: usize,
    pub(crate) file: usize,
    pub(crate) writes: u64,
    pub(crate) at: Instant,
}

/// The result of [`send`].
#[derive(Debug)]
pub(crate) struct Sent {
    /// Median time from sending a block to its acknowledgement.
    pub(crate) latency: Duration,
    pub(crate) commits: u64,
}

/// The writes that are not acknowledged yet. A write is acknowledged when a majority of the copies
/// has flushed it.
struct UnderWay {
    files: Vec<FileProgress>,
    /// Time from sending each acknowledged block to its acknowledgement.
    latencies: Vec<Duration>,
}

#[derive(Clone)]
struct FileProgress {
    /// Number of flushed writes in each copy.
    flushed: Vec<u64>,
    acknowledged: u64,
    /// When each of the later writes was sent.
    sent: VecDeque<Instant>,
}

impl UnderWay {
    fn new(copies: usize) -> Self {
        let file = FileProgress { flushed: vec![0; copies], acknowledged: 0, sent: VecDeque::new() };
        Self { files: vec![file; DECISIONS + 1], latencies: Vec::new() }
    }

    fn len(&self) -> usize {
        self.files.iter().map(|file| file.sent.len()).sum()
    }

    fn sent(&mut self, file: usize, now: Instant) {
        self.files[file].sent.push_back(now);
    }

    fn flushed(&mut self, flushed: &Flushed) {
        let file = &mut self.files[flushed.file];
        file.flushed[flushed.copy] = flushed.writes;
        while file.flushed.iter().filter(|writes| **writes > file.acknowledged).count() > file.flushed.len() / 2
            && let Some(sent) = file.sent.pop_front()
        {
            file.acknowledged += 1;
            if flushed.file != DECISIONS {
                self.latencies.push(flushed.at.saturating_duration_since(sent));
            }
        }
    }

    fn wait_until_below(&mut self, writes: usize, flushes: &Receiver<Flushed>) -> io::Result<()> {
        while self.len() >= writes {
            let flushed = flushes.recv_timeout(WAIT_MAX).map_err(|_| io::Error::other("the flushes have stopped"))?;
            self.flushed(&flushed);
        }
        Ok(())
    }
}

/// Writes `chunks` blocks to `leader`, and waits until they are acknowledged. `deciders` has one entry per copy, and
/// asks that copy to store a decision.
pub(crate) fn send(
    mut leader: impl Write,
    chunks: u64,
    waits: Waits,
    deciders: Vec<Sender<()>>,
    flushes: &Receiver<Flushed>,
) -> io::Result<Sent> {
    let chunk = vec![7; CHUNK_BYTES];
    let mut under_way = UnderWay::new(deciders.len());
    let mut transaction_began = Instant::now();
    for number in 0..chunks {
        under_way.wait_until_below(waits.window.unwrap_or(usize::MAX), flushes)?;
        under_way.sent(number as usize % FILES, Instant::now());
        leader.write_all(&chunk)?;
        if waits.commit_every.is_some_and(|every| transaction_began.elapsed() >= every || number + 1 == chunks) {
            under_way.wait_until_below(1, flushes)?;
            under_way.sent(DECISIONS, Instant::now());
            deciders.iter().try_for_each(|decider| decider.send(())).map_err(io::Error::other)?;
            under_way.wait_until_below(1, flushes)?;
            transaction_began = Instant::now();
        }
    }
    under_way.wait_until_below(1, flushes)?;
    let mut latencies = under_way.latencies;
    latencies.sort_unstable();
    let latency = latencies.get(latencies.len() / 2).copied().unwrap_or_default();
    Ok(Sent { latency, commits: under_way.files[DECISIONS].acknowledged })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn write_is_acknowledged_when_a_majority_has_flushed_it() {
        let (mut under_way, began) = (UnderWay::new(3), Instant::now());
        (0..3).for_each(|_| under_way.sent(5, began));
        let mut left_after = |copy, writes, ms| {
            under_way.flushed(&Flushed { copy, file: 5, writes, at: began + Duration::from_millis(ms) });
            under_way.len()
        };
        assert_eq!([left_after(0, 3, 1), left_after(2, 2, 2), left_after(1, 1, 3), left_after(1, 3, 4)], [3, 1, 1, 0]);
        assert_eq!(under_way.latencies, [2, 2, 4].map(Duration::from_millis));
    }

    /// Returns how many blocks and decisions a producer sends if only the first write of these files is flushed.
    fn sent_until_stuck(waits: Waits, flushed_files: &[usize]) -> (usize, usize) {
        let (mut blocks, (decider, decisions), (report, flushes)) = (Vec::new(), mpsc::channel(), mpsc::channel());
        for &file in flushed_files {
            report.send(Flushed { copy: 0, file, writes: 1, at: Instant::now() }).expect("received later");
        }
        drop(report);
        send(&mut blocks, 6, waits, vec![decider], &flushes).expect_err("the last flushes are missing");
        (blocks.len() / CHUNK_BYTES, decisions.iter().count())
    }

    #[test]
    fn window_moves_with_the_flushes() {
        let waits = Waits { window: Some(2), commit_every: None };
        assert_eq!(sent_until_stuck(Waits::default(), &[]), (6, 0));
        assert_eq!(sent_until_stuck(waits, &[]), (2, 0));
        assert_eq!(sent_until_stuck(waits, &[1]), (3, 0));
    }

    #[test]
    fn commit_waits_for_the_blocks_and_then_for_the_decision() {
        let waits = Waits { window: None, commit_every: Some(Duration::ZERO) };
        assert_eq!(sent_until_stuck(waits, &[]), (1, 0));
        assert_eq!(sent_until_stuck(waits, &[0]), (1, 1));
        assert_eq!(sent_until_stuck(waits, &[0, DECISIONS]), (2, 1));
    }
}
