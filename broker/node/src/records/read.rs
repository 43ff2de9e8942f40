//! Reads the committed batches of a partition from a given offset, and waits for new ones at the end of the log.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, Offset, RaftIndex, TopicPartition};
use flowstone_replication::{ReadAnswer, ReadRequest, Reply};
use flowstone_storage::{ReadBytes, ReadError};
use flowstone_usage::Tally;
use futures::future::Either;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::JoinSet;

use super::archived::{Loading, no_archive};
use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// Maximum number of further reads with which one read looks for the end of a gap in the offsets.
const GAP_READS_MAX: usize = 64;
/// Number of partitions of one stream that read offloaded records at the same time.
const TURNS: usize = 32;
/// Bytes after which such a partition lets another one read.
const TURN_BYTES: usize = 4 << 20;

/// Lets the partitions of one stream take turns at reading offloaded records. A client of many partitions would
/// otherwise fill the cache with blocks long before it reads them, and other clients would wait behind it.
#[derive(Debug)]
pub struct Turns(Arc<Semaphore>);

impl Default for Turns {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(TURNS)))
    }
}

/// The offset at which a client starts to read a partition, and which replicas and records it may read.
#[derive(Clone, Copy, Debug)]
pub struct ReadFrom {
    pub offset: Offset,
    /// Epoch of the last record that the client has read; `None` if the client does not know it.
    pub last_epoch: Option<LeaderEpoch>,
    /// Whether any replica may answer, not only the leader.
    pub any_replica: bool,
    /// Highest high watermark that the client has received from any replica of the partition. From this value, a
    /// lagging replica can tell that the requested offset exists.
    pub known_high_watermark: Option<Offset>,
    /// Whether to return only records of committed transactions, and records outside transactions.
    pub committed: bool,
}

/// Reads one partition for one client, and keeps the client's position in it. [`Self::start`] starts a read and
/// [`Self::finish`] handles its result; only one read may be in progress.
///
/// If a read returns damaged bytes, the reader repeats it with one batch at a time. So the client first gets all
/// batches before the damage, and then the error.
///
/// A read of offloaded records that are not in memory starts to load them, and is repeated when they are. The replica
/// thus checks the position again, and may name another object.
///
/// The reader leaves out the erased records that a disk or an object still has.
pub struct PartitionReader {
    partition: Arc<OpenPartition>,
    /// Position of the next read. Its field `last_epoch` is the leader epoch of the last record that the client has
    /// read. The epoch shows whether the client has diverged from the log. That check is needed only once, so the epoch
    /// is cleared after a read returns records.
    from: ReadFrom,
    /// Offset before which the client stops, if it has named one.
    end: Option<Offset>,
    /// Whether a finished read had the batch that reaches `end`.
    is_at_end: bool,
    /// Token that lives as long as the reader. Dropping it cancels a read that is waiting for new records.
    alive: Arc<()>,
    one_by_one: bool,
    /// Limit of the last read that [`Self::start`] began.
    bytes_max: usize,
    /// The load for which the next read must wait.
    loading: Option<Loading>,
    /// Task that starts the next read after a load. It ends with the reader.
    waiter: Option<JoinSet<()>>,
    /// Task that waits for one of the [`Turns`], and the bytes read since. Its result holds the turn until it is dropped.
    turn: Option<(JoinSet<Option<OwnedSemaphorePermit>>, usize)>,
    /// How far the replica had erased before the read in progress began.
    erased_to: RaftIndex,
    /// Latest step of the erasures that the last finished read has obeyed.
    hidden_to: RaftIndex,
    /// Counts for the client; `None` if the broker reads for itself.
    tally: Option<Tally>,
}

/// Belongs to the batches of a finished read that wait before they are sent.
#[derive(Debug)]
pub struct Unsent {
    partition: Arc<OpenPartition>,
    hidden_to: RaftIndex,
}

impl Unsent {
    /// Removes the records that were erased while `chunks` waited.
    pub fn hide_erased(&self, chunks: &mut [Bytes]) -> Result<(), Error> {
        Ok(self.partition.replica.erasures().hide(chunks, self.hidden_to)?)
    }
}

/// Result of a read that does not wait for the archive.
pub(crate) enum Attempt {
    Read(ReadAnswer),
    Loading(Loading),
}

impl std::fmt::Debug for PartitionReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PartitionReader").field("tp", &self.tp()).field("from", &self.from).finish_non_exhaustive()
    }
}

impl PartitionReader {
    /// Creates a reader. The caller must have checked the client's permission to read `partition`.
    pub fn new(partition: Arc<OpenPartition>, from: ReadFrom) -> Self {
        let (alive, erased_to) = (Arc::default(), partition.replica.reads_erased_to());
        Self {
            partition,
            from,
            end: None,
            is_at_end: false,
            alive,
            one_by_one: false,
            bytes_max: 1,
            loading: None,
            waiter: None,
            turn: None,
            erased_to,
            hidden_to: erased_to,
            tally: None,
        }
    }

    /// Counts the batches for a client. That client uses the topic for as long as the reader exists, even if no record
    /// arrives.
    #[must_use]
    pub fn counting(self, tally: Tally) -> Self {
        Self { tally: Some(tally), ..self }
    }

    /// Makes the reader leave out the batches after the one that reaches `end`.
    #[must_use]
    pub fn ending_at(self, end: Option<Offset>) -> Self {
        Self { end, ..self }
    }

    /// Returns whether the reader has reached the offset of [`Self::ending_at`], so that no further read is needed.
    pub fn is_at_end(&self) -> bool {
        self.is_at_end
    }

    pub fn tp(&self) -> TopicPartition {
        self.partition.tp
    }

    /// Starts the next read, of up to `bytes_max` bytes. The first batch is read whole even if it is larger. The
    /// callback `arrived` gets the result on another thread, and must not block.
    ///
    /// Returns how many bytes of buffer space to reserve for the result. Returns 0 if the read waits: for new records
    /// at the end of the log, or for the archive. Such a read may still deliver up to `bytes_max` bytes later.
    pub fn start(
        &mut self,
        node: &Node,
        turns: &Turns,
        bytes_max: usize,
        arrived: impl FnOnce(Result<ReadAnswer, Error>) + Send + 'static,
    ) -> usize {
        let request = self.request(bytes_max, true);
        (self.bytes_max, self.erased_to) = (request.max_bytes, self.partition.replica.reads_erased_to());
        let status = self.partition.replica.status();
        let parks = request.from >= if request.committed { status.last_stable_offset } else { status.high_watermark };
        let parked = parks.then(|| node.metrics.read_parks());
        let reply = Reply::while_alive(&self.alive, move |read| {
            drop(parked);
            arrived(read);
        });
        if let Some(loading) = self.loading.take() {
            let partition = Arc::clone(&self.partition);
            self.waiter.insert(JoinSet::new()).spawn(async move {
                loading.await;
                partition.replica.read(request, reply);
            });
            return 0;
        }
        let is_offloaded = !parks && (status.log_start..status.local_start()).contains(&request.from);
        self.turn.take_if(|(_, bytes)| !is_offloaded || *bytes >= TURN_BYTES);
        if is_offloaded && self.turn.is_none() {
            let (partition, turn) = (Arc::clone(&self.partition), Arc::clone(&turns.0).acquire_owned());
            self.turn.insert((JoinSet::new(), 0)).0.spawn(async move {
                let turn = turn.await.ok();
                partition.replica.read(request, reply);
                turn
            });
            return 0;
        }
        self.partition.replica.read(request, reply);
        if parks { 0 } else { request.max_bytes }
    }

    /// Reads from the current position without waiting for new records. The read starts immediately, even before the
    /// future is polled. Below the local start, the answer has no batches until it is passed to [`Self::finish`].
    pub(crate) fn read_now(&self, bytes_max: usize) -> impl Future<Output = Result<ReadAnswer, Error>> + Send + use<> {
        read_now(&self.partition, self.request(bytes_max, false))
    }

    /// Reads like [`Self::read_now`]. If that finds only offsets without records, continues after them, also in the next
    /// segments. So the result may begin after the reader's position. Takes offloaded records from memory, or starts to
    /// load them.
    pub(crate) fn read_past_gaps<'a>(
        &self,
        node: &'a Node,
        bytes_max: usize,
    ) -> impl Future<Output = Result<Attempt, Error>> + Send + use<'a> {
        let (partition, request) = (Arc::clone(&self.partition), self.request(bytes_max, false));
        let first = match partition.replica.new_records(&request) {
            Some(answer) => Either::Left(ready(Ok(answer))),
            None => Either::Right(self.read_now(bytes_max)),
        };
        async move {
            let mut answer = match complete(node, first.await?, request.max_bytes)? {
                Attempt::Read(answer) => answer,
                loading @ Attempt::Loading(_) => return Ok(loading),
            };
            for _ in 0..GAP_READS_MAX {
                let end = if request.committed { answer.last_stable_offset } else { answer.high_watermark };
                if answer.bytes.next >= end || !is_intact_gap(&answer) {
                    break;
                }
                // If this read fails, the client moves past the gap, and gets the error for its next request.
                let after = read_now(&partition, ReadRequest { from: answer.bytes.next, ..request }).await;
                match after.and_then(|after| complete(node, after, request.max_bytes)) {
                    Ok(Attempt::Read(after)) if !after.bytes.is_empty() => answer = after,
                    _ => break,
                }
            }
            Ok(Attempt::Read(answer))
        }
    }

    /// Returns whether [`Self::finish`] has found that the records are still being loaded from the archive.
    pub(crate) fn is_loading(&self) -> bool {
        self.loading.is_some()
    }

    fn request(&self, bytes_max: usize, wait: bool) -> ReadRequest {
        let ReadFrom { offset, last_epoch, any_replica, known_high_watermark, committed } = self.from;
        let max_bytes = if self.one_by_one { 1 } else { bytes_max };
        ReadRequest { from: offset, max_bytes, last_epoch, wait, any_replica, known_high_watermark, committed }
    }

    /// Verifies the checksums of a completed read, and advances the reader's position past the returned batches.
    /// Returns `None` if the read must be repeated: after a load from the archive, or one batch at a time because one
    /// is corrupt. A large Kafka fetch verifies its reads itself, and calls this only for damaged ones.
    ///
    /// # Errors
    /// Fails if the partition cannot be read at the reader's position.
    pub fn finish(&mut self, node: &Node, read: Result<ReadAnswer, Error>) -> Result<Option<ReadAnswer>, Error> {
        let attempt = read.and_then(|answer| complete(node, answer, self.bytes_max));
        let mut answer = match attempt.map_err(|error| node.explain(error, &self.partition))? {
            Attempt::Read(answer) => answer,
            Attempt::Loading(loading) => {
                self.loading = Some(loading);
                return Ok(None);
            }
        };
        if let Err(damage) = answer.bytes.verify() {
            let is_local = answer.bytes.next > self.partition.replica.status().local_start();
            let is_repairable = is_local && self.partition.has_peers();
            // Each report of damage that cannot be repaired would be examined and logged again.
            let is_known = |offset: &Offset| self.partition.replica.unreadable().is_some_and(|it| it.contains(offset));
            if let ReadError::Corrupt { offset, .. } = &damage
                && (is_repairable || (is_local && !is_known(offset)))
            {
                self.partition.replica.found_corrupt(*offset);
            }
            if !std::mem::replace(&mut self.one_by_one, true) {
                return Ok(None);
            }
            let error = if is_repairable { being_repaired(&damage) } else { corrupt(&damage) };
            return Err(node.explain(error, &self.partition));
        }
        if self.end.is_some_and(|end| cut_after(&mut answer.bytes, end)) {
            (self.is_at_end, self.turn) = (true, None);
        }
        self.hide_erased(&mut answer)?;
        if let Some((_, bytes)) = &mut self.turn {
            *bytes += answer.bytes.len();
        }
        if self.from.any_replica {
            self.from.known_high_watermark = self.from.known_high_watermark.max(Some(answer.high_watermark));
        }
        if answer.bytes.next > self.from.offset {
            self.from.offset = answer.bytes.next;
            // `last_epoch` belonged to a record that the client had read earlier. From here on, the client reads
            // records of this log.
            self.from.last_epoch = None;
        }
        if !answer.bytes.is_empty() {
            self.count(node, &answer);
        }
        Ok(Some(answer))
    }

    /// Counts verified batches that the client gets.
    pub(crate) fn count(&self, node: &Node, answer: &ReadAnswer) {
        node.counters(&self.partition).count_read(&answer.bytes);
        if let Some(tally) = &self.tally {
            tally.add(answer.bytes.len());
        }
    }

    /// Removes the erased records from a verified answer.
    pub(crate) fn hide_erased(&mut self, answer: &mut ReadAnswer) -> Result<(), Error> {
        let erasures = self.partition.replica.hide_erased(&mut answer.bytes.chunks, self.erased_to)?;
        answer.tombstones_removed_to = answer.tombstones_removed_to.max(erasures.tombstones_removed_to());
        self.hidden_to = erasures.last_index();
        Ok(())
    }

    /// Returns what the batches of the last finished read need if they are not sent at once.
    pub fn unsent(&self) -> Unsent {
        Unsent { partition: Arc::clone(&self.partition), hidden_to: self.hidden_to }
    }
}

pub(super) fn read_now(
    partition: &OpenPartition,
    request: ReadRequest,
) -> impl Future<Output = Result<ReadAnswer, Error>> + Send + use<> {
    let (sender, receiver) = oneshot::channel();
    partition.replica.read(request, Reply::from(sender));
    async move { receiver.await.map_err(|_| Error::shutting_down())? }
}

/// Adds the batches to a replica's answer below the local start. Returns other answers as they are.
fn complete(node: &Node, mut answer: ReadAnswer, bytes_max: usize) -> Result<Attempt, Error> {
    if answer.archived.is_some()
        && let Some(loading) = node.archived_reads.get().ok_or_else(no_archive)?.complete(&mut answer, bytes_max)?
    {
        return Ok(Attempt::Loading(loading));
    }
    Ok(Attempt::Read(answer))
}

/// Drops the verified batches after the first one that reaches `end`. Returns whether there is such a batch.
fn cut_after(read: &mut ReadBytes, end: Offset) -> bool {
    if read.next < end {
        return false;
    }
    for number in 0..read.chunks.len() {
        let mut length = 0;
        for (header, batch) in split_batches(read.chunks[number].clone()).flatten() {
            length += batch.len();
            if header.next_offset() >= end {
                read.chunks[number].truncate(length);
                read.chunks.truncate(number + 1);
                read.next = header.next_offset();
                return true;
            }
        }
    }
    false
}

/// Returns whether the batches of a read only fill offsets, and pass their checks. A damaged batch must not be skipped.
fn is_intact_gap(answer: &ReadAnswer) -> bool {
    let mut batches = answer.bytes.chunks.iter().cloned().flat_map(split_batches);
    batches.all(|batch| batch.is_ok_and(|(header, _)| header.is_gap())) && answer.bytes.clone().verify().is_ok()
}

/// Builds the error that tells a client to retry, because corrupt log data is being repaired from another replica.
fn being_repaired(damage: &ReadError) -> Error {
    let message = format!("{damage}; it is being repaired from another replica: try again in a moment");
    Error::new(ErrorCode::StorageFailed, message)
}

/// Builds the error for damaged log data that cannot be repaired, because the partition has no other replica.
fn corrupt(damage: &ReadError) -> Error {
    Error::new(
        ErrorCode::CorruptLog,
        format!(
            "{damage}; other partitions, and offsets after the damage, are not affected: `flowstone partition recover \
             --all --dry-run` names the lost offsets, and after that recovery readers skip them; a backup may have \
             the records (`flowstone topic restore --as`)"
        ),
    )
}
