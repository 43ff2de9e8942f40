//! Long polls, as used by Kafka's `Fetch`: reads many partitions for one response, and waits a limited time for enough
//! records.
//!
//! Most of a client's partitions are idle. A poll therefore watches each replica's status, such as its high watermark.
//! It sends a read to the replica's shard (thread) only if there are records. Idle partitions cost the shards nothing,
//! and a cancelled poll needs no cleanup. A poll in a fetch session does not even visit them: see [`PartitionWatch`].
//!
//! A partition that grows during the wait is read again from the client's offset, so that its batches remain one slice
//! of the log. Checksums are verified once, at the end.
//!
//! Offloaded records that are not in memory are loaded for many partitions at the same time. The poll waits for them
//! as for new records, so never beyond its limit. A load outlasts the poll, and serves the client's next one.

mod partition;
mod two_threads;
mod watch;

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{BrokerId, Error};
use flowstone_usage::Side;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep_until};

use self::partition::PolledPartition;
pub use self::partition::{Content, PollFrom, Polled};
use self::two_threads::map_on_two_threads;
pub use self::watch::{PartitionWatch, Turn};
use super::leader_epoch::Refusal;
use super::read::Attempt;
use crate::access::Caller;
use crate::node::Node;

/// Maximum total size of the batches in one fetch response. The first batch is returned even if it is larger.
const BYTES_MAX: usize = 16 << 20;
/// Upper limit on how long a fetch waits for records. The limit exists because the request occupies buffer space while
/// it waits.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Maximum number of partition reads that one fetch runs at the same time. Each read may exceed its byte limit by one
/// batch.
const READS_AT_ONCE: usize = 32;
/// The same, if partitions have so few new records that they are probably small. Each wave of reads waits for the busy
/// shards, so a reader of many partitions falls behind if it needs many waves.
const SMALL_READS_AT_ONCE: usize = 128;
/// Size up to which the new records of a partition count as small. They take only that much of the response's space
/// while they are read.
const SMALL_BYTES: usize = 64 << 10;
/// Limit of a read that is expected to be small. If there is more, the client gets it with its next fetch.
const SMALL_READ_BYTES_MAX: usize = 1 << 20;
/// Number of partitions that wait for the archive, after which a fetch leaves its other offloaded partitions out. Their
/// blocks would fill the cache long before the client reads them, and other clients would wait behind it.
const LOADING_MAX: usize = 64;
/// A second thread helps to verify a response that has at least this many bytes outside its largest partition. One
/// partition is never split between threads.
const SHARED_BYTES_MIN: usize = 2 << 20;

/// Settings that apply to all partitions of one long-polling fetch.
#[derive(Debug)]
pub struct PollSettings {
    /// The poll stops waiting once it has read this many bytes.
    pub bytes_min: usize,
    /// Maximum total size of the batches returned for all partitions, in bytes. The first batch is returned even if it
    /// is larger.
    pub bytes_max: usize,
    pub wait_max: Duration,
    /// Whether to read only up to the last stable offset, and to list aborted transactions.
    pub committed: bool,
    /// Whether the fetch may read from a follower, and not only from the partition's leader.
    pub any_replica: bool,
    /// Brokers in the same rack as the fetching client. A partition's leader redirects the client to an in-sync replica
    /// on one of these brokers.
    pub nearer: Vec<BrokerId>,
    /// Whether the client is in this broker's rack.
    pub side: Side,
}

/// Reads records from the partitions in `positions`, and waits for new records if necessary. Returns one result for
/// each element of `positions`, in the same order. If an element is an `Err`, its result is that error. All partitions
/// share the size limit `settings.bytes_max`, and earlier partitions are served first.
///
/// Stops waiting early if a partition fails, if a partition has more records than one read returns, or if the broker
/// shuts down.
pub async fn poll(
    node: &Node,
    caller: &Caller,
    settings: &PollSettings,
    positions: Vec<Result<PollFrom, Error>>,
) -> Vec<Result<Polled, Refusal>> {
    let mut poll = LongPoll::new(node, caller, settings);
    poll.add(positions);
    let is_drained = poll.gather(None).await;
    poll.finish(is_drained).await
}

/// Polls like [`poll`], but visits only the partitions of `watch` that are due, or become due during the wait. Calls
/// `position_of` once for each of them. Returns their turns and their results, both in the order of these calls.
///
/// If the future is dropped, `watch` has lost the visited partitions and must not be used again.
pub async fn poll_session(
    node: &Node,
    caller: &Caller,
    settings: &PollSettings,
    watch: &mut PartitionWatch,
    mut position_of: impl FnMut(Turn) -> Result<PollFrom, Error> + Send,
) -> (Vec<Turn>, Vec<Result<Polled, Refusal>>) {
    watch.set_conditions(&node.access.rules(), settings.committed, settings.any_replica);
    watch.revisit_if_due(std::time::Instant::now());
    let mut session = Session { watch, position_of: &mut position_of, visited: Vec::new() };
    let mut poll = LongPoll::new(node, caller, settings);
    let is_drained = poll.gather(Some(&mut session)).await;
    if is_drained {
        // The client has to look for the new leaders of the idle partitions, too.
        session.watch.set_all_due();
        poll.add(session.take_due());
    }
    for (turn, partition) in session.visited.iter().zip(&poll.partitions) {
        match partition {
            Ok(partition) if !is_drained && partition.is_idle() => {
                session.watch.set_idle(*turn, partition.progressed().boxed());
            }
            _ => session.watch.set_due(*turn),
        }
    }
    (session.visited, poll.finish(is_drained).await)
}

/// The source of the partitions of a poll in a fetch session.
struct Session<'a> {
    watch: &'a mut PartitionWatch,
    position_of: &'a mut (dyn FnMut(Turn) -> Result<PollFrom, Error> + Send),
    /// Turn of each element of [`LongPoll::partitions`].
    visited: Vec<Turn>,
}

impl Session<'_> {
    fn take_due(&mut self) -> Vec<Result<PollFrom, Error>> {
        let due = self.watch.take_due();
        self.visited.extend(&due);
        due.into_iter().map(&mut self.position_of).collect()
    }
}

/// Waits until an idle partition of `session` may have become due. Never completes without a session.
async fn woken(session: &mut Option<&mut Session<'_>>) {
    match session {
        Some(session) => session.watch.woken().await,
        None => pending().await,
    }
}

/// State of one fetch while it reads its partitions and waits for records in [`poll`].
struct LongPoll<'a> {
    node: &'a Node,
    caller: &'a Caller,
    settings: &'a PollSettings,
    partitions: Vec<Result<PolledPartition, Refusal>>,
    /// Total size in bytes of the batches that this fetch has read so far.
    bytes: usize,
    /// Number of partitions that have had to wait for the archive.
    loading: usize,
    /// Whether the fetch must be answered now, without waiting for more records.
    is_due: bool,
}

impl<'a> LongPoll<'a> {
    fn new(node: &'a Node, caller: &'a Caller, settings: &'a PollSettings) -> Self {
        Self { node, caller, settings, partitions: Vec::new(), bytes: 0, loading: 0, is_due: false }
    }

    fn add(&mut self, positions: Vec<Result<PollFrom, Error>>) {
        let (node, caller, settings) = (self.node, self.caller, self.settings);
        let mut tally = None;
        let open = |from: Result<PollFrom, Error>| PolledPartition::open(node, caller, settings, from?, &mut tally);
        self.partitions.extend(positions.into_iter().map(open));
    }

    /// Runs two checks for each partition that this broker leads: whether the client's position has diverged from the
    /// log, and whether a replica in the client's rack can serve the client instead. Most fetches need neither check.
    /// Skips the partitions before the index `first`.
    async fn ask_leaders(&mut self, first: usize) {
        let (node, nearer) = (self.node, &self.settings.nearer);
        if self.partitions[first..].iter().all(|slot| slot.as_ref().is_ok_and(|it| !it.must_ask_leader(nearer))) {
            return;
        }
        let mut checks = FuturesUnordered::new();
        for slot in &mut self.partitions[first..] {
            if slot.as_ref().is_ok_and(|partition| partition.must_ask_leader(nearer)) {
                checks.push(async move {
                    if let Ok(partition) = slot
                        && let Err(refusal) = partition.ask_leader(node, nearer).await
                    {
                        *slot = Err(refusal);
                    }
                });
            }
            if checks.len() >= READS_AT_ONCE {
                checks.next().await;
            }
        }
        checks.count().await;
        self.is_due |=
            self.partitions[first..].iter().any(|slot| slot.as_ref().map_or(true, PolledPartition::is_redirected));
    }

    /// Reads records as they arrive, until the response is ready or the wait is over. Adds the partitions of `session`
    /// as they become due. Returns `true` if a broker shutdown cut the wait short.
    async fn gather(&mut self, mut session: Option<&mut Session<'_>>) -> bool {
        let deadline = Instant::now() + self.settings.wait_max.min(WAIT_MAX);
        let (mut changed, mut checked) = (Vec::new(), 0);
        let mut watched = FuturesUnordered::new();
        let mut expired = pin!(sleep_until(deadline));
        let mut drained = self.node.drained();
        // A poll without partitions has nothing to wait for.
        self.is_due = self.partitions.is_empty() && session.is_none();
        loop {
            if let Some(session) = &mut session {
                self.add(session.take_due());
            }
            self.ask_leaders(checked).await;
            changed.extend(checked..self.partitions.len());
            checked = self.partitions.len();
            self.read(&changed).await;
            if self.is_due || self.bytes >= self.settings.bytes_min || Instant::now() >= deadline {
                return false;
            }
            for at in changed.drain(..) {
                if let Ok(partition) = &mut self.partitions[at] {
                    watched.push(partition.changed().map(move |()| at));
                }
            }
            let _parked = self.node.metrics.read_parks();
            let mut next = tokio::select! {
                Some(at) = watched.next() => Some(at),
                () = woken(&mut session) => None,
                () = &mut expired => return false,
                () = &mut drained => return true,
            };
            while let Some(at) = next {
                if let Ok(partition) = &mut self.partitions[at]
                    && let Err(refusal) = partition.refresh(self.settings.any_replica)
                {
                    self.refuse(at, refusal);
                }
                changed.push(at);
                next = watched.next().now_or_never().flatten();
            }
            changed.sort_unstable();
        }
    }

    /// Reads new records until the fetch response is full. `changed` lists the partitions to read, as indexes into
    /// `self.partitions`. Several partitions are read concurrently as long as the sum of their size limits still fits
    /// into the response.
    async fn read(&mut self, mut changed: &[usize]) {
        let bytes_max = self.settings.bytes_max.clamp(1, BYTES_MAX);
        let mut is_full = false;
        while !changed.is_empty() && !is_full {
            let mut free = bytes_max.saturating_sub(self.bytes);
            let mut reads = Vec::new();
            while let [at, rest @ ..] = changed {
                if let Ok(partition) = &self.partitions[*at]
                    && partition.has_news()
                    && (self.loading < LOADING_MAX || !partition.may_begin_loading())
                {
                    let wanted = partition.bytes_wanted();
                    let (share, limit, reads_max) = match partition.bytes_expected() <= SMALL_BYTES as u64 {
                        true => (wanted.min(SMALL_BYTES), wanted.min(SMALL_READ_BYTES_MAX), SMALL_READS_AT_ONCE),
                        false => (wanted, wanted, READS_AT_ONCE),
                    };
                    if reads.len() >= reads_max || (share > free && !reads.is_empty()) {
                        break;
                    }
                    reads.push((*at, partition.read(self.node, limit.min(free))));
                    free = free.saturating_sub(share);
                }
                changed = rest;
            }
            for (at, read) in reads {
                match (read.await, &mut self.partitions[at]) {
                    (Ok(Attempt::Loading(loading)), Ok(partition)) => {
                        self.loading += usize::from(partition.may_begin_loading());
                        partition.wait_for(loading);
                    }
                    (Ok(Attempt::Read(answer)), Ok(partition)) => {
                        let others = self.bytes - partition.bytes();
                        let total = others + answer.bytes.len();
                        if others == 0 || total <= bytes_max {
                            self.bytes = total;
                            partition.keep(answer);
                            // The read has reached a limit, or the end of a segment.
                            self.is_due |= partition.has_news();
                        }
                        is_full |= total >= bytes_max;
                    }
                    (Err(error), _) => self.refuse(at, error.into()),
                    (Ok(_), Err(_)) => unreachable!("a refused partition is not read"),
                }
            }
        }
        self.is_due |= is_full;
    }

    /// Returns the result of each partition. If `is_drained` is set, partitions without records are refused.
    async fn finish(self, is_drained: bool) -> Vec<Result<Polled, Refusal>> {
        let (node, mut results) = (self.node, Vec::with_capacity(self.partitions.len()));
        for partition in self.verify_if_large().await {
            results.push(match partition {
                Ok(partition) if is_drained && partition.bytes() == 0 => Err(Error::shutting_down().into()),
                Ok(partition) => partition.finish(node).await,
                Err(refusal) => Err(refusal),
            });
        }
        results
    }

    /// Returns the partitions. If the response is large, two threads verify their checksums first, because the client
    /// gets nothing until all are verified. Otherwise that is left to [`PolledPartition::finish`].
    async fn verify_if_large(self) -> Vec<Result<PolledPartition, Refusal>> {
        let largest = self.partitions.iter().flatten().map(PolledPartition::bytes).max().unwrap_or(0);
        // The last permit is left to producers. With a single core, it is the only one.
        if self.bytes >= largest + SHARED_BYTES_MIN
            && self.node.checks.available_permits() > 1
            && let Ok(permit) = Arc::clone(&self.node.checks).try_acquire_owned()
        {
            return map_on_two_threads(self.partitions, permit, |slot| slot.map(PolledPartition::verify)).await;
        }
        self.partitions
    }

    fn refuse(&mut self, at: usize, refusal: Refusal) {
        if let Ok(partition) = std::mem::replace(&mut self.partitions[at], Err(refusal)) {
            self.bytes -= partition.bytes();
        }
        self.is_due = true;
    }
}
