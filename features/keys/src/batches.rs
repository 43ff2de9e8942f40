//! Reads batches from the log or the archive, checks them, and takes entries out of them.

use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_archive::env::timeout;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::control::{decode_marker, is_marker};
use flowstone_protocol::record::{headers_at, records};
use flowstone_protocol::{BatchError, BatchHeader, Compression, Error, ErrorCode, LeaderEpoch, Offset, PartitionId};
use flowstone_replication::{ReadAnswer, ReadRequest};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{DECOMPRESSED_BYTES_MAX, ReadError};
use futures::future::BoxFuture;

use crate::entry::{Entry, KeyHash};
use crate::parts::Topic;
use crate::requests::id_in;
use crate::shared::Shared;
use crate::strays::Strays;

/// Size up to which uncompressed batches are parsed on the caller's thread. That takes about as long as a change of
/// threads.
pub(crate) const INLINE_BYTES_MAX: usize = 128 << 10;
/// Number of entries after which the rest of a read is left for the next one.
const DIGEST_ENTRIES_MAX: usize = 1 << 16;
/// A read waits this many times longer for the archive than for the index.
const ARCHIVE_PATIENCE: u32 = 5;

/// A read that was sent to the replica.
pub(crate) struct Reading {
    request: ReadRequest,
    answer: BoxFuture<'static, Result<ReadAnswer, Error>>,
}

impl Shared {
    /// Sends a read of the one batch that has `offset`.
    pub(crate) fn read_batch(&self, offset: Offset) -> Reading {
        self.read(ReadRequest { any_replica: true, ..ReadRequest::new(offset, 1) })
    }

    pub(crate) fn read(&self, request: ReadRequest) -> Reading {
        Reading { request, answer: self.parts.replica.read(request) }
    }

    /// Waits for a read's answer, and for the archive if only that has the batches.
    pub(crate) async fn receive(&self, mut reading: Reading) -> Result<ReadAnswer, Error> {
        loop {
            let request = reading.request;
            if let Some(answer) = self.receive_unless_loading(reading, || ()).await? {
                return Ok(answer);
            }
            reading = self.read(request);
        }
    }

    /// Like [`Self::receive`], but returns `None` after a wait for the archive. Calls `loads` before that wait.
    pub(crate) async fn receive_unless_loading(
        &self,
        reading: Reading,
        loads: impl FnOnce(),
    ) -> Result<Option<ReadAnswer>, Error> {
        let mut answer = reading.answer.await?;
        if answer.archived.is_some()
            && let Some(loading) = self.parts.remote.complete(&mut answer, reading.request.max_bytes)?
        {
            loads();
            let limit = self.parts.settings.wait_max * ARCHIVE_PATIENCE;
            return timeout(&*self.parts.env, limit, loading).await.map(|()| None).ok_or_else(|| {
                let offset = reading.request.from;
                let message = format!(
                    "the archive has not delivered offset {offset} within {limit:?}; try again, and see `flowstone \
                     archive status`"
                );
                self.error(ErrorCode::StorageFailed, message)
            });
        }
        Ok(Some(answer))
    }

    /// Checks the batches of `answer`, and passes them to `parse`. Has damage repaired.
    pub(crate) async fn parse<T: Send + 'static>(
        &self,
        mut answer: ReadAnswer,
        parse: impl FnOnce(&ReadAnswer) -> Result<T, BatchError> + Send + 'static,
    ) -> Result<T, Error> {
        let first = answer.bytes.first;
        let is_quick = is_quick_to_parse(&answer.bytes.chunks);
        let work = move || answer.bytes.verify().map(|()| parse(&answer));
        let parsed = if is_quick { work() } else { self.parts.budget.parsing.run(&*self.parts.env, work).await };
        let damage = match parsed {
            Ok(Ok(parsed)) => return Ok(parsed),
            Ok(Err(error)) => format!("a batch from offset {first} on is malformed: {error}"),
            Err(ReadError::Corrupt { offset, detail, .. }) => {
                let damage = format!("the log is damaged at offset {offset}: {detail}");
                if offset >= self.parts.replica.status().local_start() && !self.parts.remote.peers().is_empty() {
                    self.parts.replica.found_corrupt(offset);
                    let message = format!("{damage}; it is being repaired from another replica: try again in a moment");
                    return Err(self.error(ErrorCode::StorageFailed, message));
                }
                damage
            }
            Err(error) => error.to_string(),
        };
        let message = format!("{damage}; restore the topic from a backup with `flowstone topic restore`");
        Err(self.error(ErrorCode::CorruptLog, message))
    }
}

/// Returns whether parsing these batches takes less than handing them to another thread.
pub fn is_quick_to_parse(chunks: &[Bytes]) -> bool {
    chunks.iter().map(Bytes::len).sum::<usize>() <= INLINE_BYTES_MAX && chunks.iter().all(|it| is_plain(it))
}

/// Returns whether `chunk` consists of uncompressed batches.
fn is_plain(mut chunk: &[u8]) -> bool {
    while let Ok(header) = BatchHeader::parse(chunk)
        && header.attributes.compression() == Ok(Compression::None)
        && let Some(rest) = chunk.get(header.total_bytes()..)
    {
        chunk = rest;
    }
    chunk.is_empty()
}

pub(crate) fn batches(answer: &ReadAnswer) -> impl Iterator<Item = Result<(BatchHeader, Bytes), BatchError>> {
    answer.bytes.chunks.iter().cloned().flat_map(split_batches)
}

/// The entries of the first batches of a read.
#[derive(Debug)]
pub(crate) struct Digest {
    /// Ordered by batch.
    pub(crate) entries: Vec<Entry>,
    /// Offset after the last batch; the requested offset if there was none.
    pub(crate) to: Offset,
    pub(crate) first_epoch: LeaderEpoch,
    pub(crate) last_epoch: LeaderEpoch,
    /// Offset after the last batch that has offsets without records.
    pub(crate) holes_to: Option<Offset>,
    /// Offset of the first record that has the id of a request or an append.
    pub(crate) first_with_id: Option<Offset>,
    pub(crate) misplaced: u64,
    pub(crate) partitions: i32,
    pub(crate) strays: Strays,
    pub(crate) log_bytes: u64,
}

impl Digest {
    /// Digests the records from offset `from` on, in the answer to a read of committed records.
    pub(crate) fn of(
        answer: &ReadAnswer,
        from: Offset,
        partition: PartitionId,
        topic: Topic,
    ) -> Result<Self, BatchError> {
        let Topic { partitions, partitioner, .. } = topic;
        let (first_epoch, last_epoch) = (LeaderEpoch::NONE, LeaderEpoch::NONE);
        let mut digest = Self {
            entries: Vec::new(),
            to: from,
            first_epoch,
            last_epoch,
            holes_to: None,
            first_with_id: None,
            misplaced: 0,
            partitions,
            strays: Strays::by(partitioner, false),
            log_bytes: 0,
        };
        let mut later_aborts = answer.aborted.clone();
        later_aborts.sort_unstable_by_key(|(_, first)| std::cmp::Reverse(*first));
        let mut aborting = BTreeSet::new();
        let mut in_batch = Vec::new();
        for batch in batches(answer) {
            let (header, batch) = batch?;
            if digest.entries.len() >= DIGEST_ENTRIES_MAX {
                break;
            }
            if header.next_offset() <= from {
                continue;
            }
            if digest.to == from {
                digest.first_epoch = header.leader_epoch;
            }
            (digest.to, digest.last_epoch) = (header.next_offset(), header.leader_epoch);
            digest.log_bytes += batch.len() as u64;
            // One control batch may stand for many entries of a queue. No record is missing there.
            if i64::from(header.record_count) < header.offsets() && !header.attributes.is_control() {
                digest.holes_to = Some(digest.to);
            }
            while let Some((producer, _)) = later_aborts.pop_if(|(_, first)| *first < digest.to) {
                aborting.insert(producer);
            }
            let is_aborted = header.attributes.is_transactional() && aborting.contains(&header.producer_id);
            if is_aborted && is_marker(&header) && !decode_marker(&batch)?.commit {
                aborting.remove(&header.producer_id);
            }
            if header.data_records() == 0 || (is_aborted && !is_injected(Bug::IndexAborted)) {
                continue;
            }
            let mut records = records(batch, DECOMPRESSED_BYTES_MAX)?;
            let bytes = records.record_bytes().clone();
            while let Some(record) = records.next_layout().transpose()? {
                if record.offset >= from {
                    let key = record.key.map(|(at, length)| &bytes[at..at + length]);
                    let is_stray =
                        key.is_some_and(|key| partitions > 1 && partitioner.partition(key, partitions) != partition);
                    digest.strays.are_possible |= is_stray;
                    digest.misplaced += u64::from(is_stray || key.is_none());
                    in_batch.extend(key.map(|key| Entry::new(KeyHash::of(key), record.offset, record.value.is_none())));
                    let mut headers = headers_at(&bytes, record.headers_at, record.header_count);
                    if digest.first_with_id.is_none() && headers.any(|(name, value)| id_in(name, value).is_some()) {
                        digest.first_with_id = Some(record.offset);
                    }
                }
            }
            in_batch.sort_unstable_by(|a, b| b.cmp(a));
            in_batch.dedup_by_key(|entry| entry.hash());
            digest.entries.append(&mut in_batch);
        }
        Ok(digest)
    }
}
