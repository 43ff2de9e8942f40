//! Fetches partitions of one topic, and hands out their records in slices that take little time to scan.

use std::ops::Range;

use flowstone_client::{Cursor, Error, Isolation, Reader, RecordBatch, RecordRef};
use tokio::time::{Instant, timeout_at};

use super::scan;
use super::topic::Topic;
use crate::failure::Failure;

/// How far each broker may send ahead. This much is fetched in vain when a read or a window ends.
const PREFETCH_BYTES: usize = 2 << 20;
/// Size of a slice. Between two slices other tasks run, and a cancelled read ends.
const SLICE_BYTES: usize = 256 << 10;
/// What a record counts in a slice apart from its own bytes.
const RECORD_BYTES: usize = 128;

pub(super) struct Feed {
    pub(super) topic: Topic,
    reader: Reader,
    /// The last fetched batch, and the index of its first record that was not handed out.
    current: Option<(RecordBatch, usize)>,
}

/// Consecutive records of one partition. There are none if the offsets hold only control records or aborted records.
pub(super) struct Slice<'a> {
    batch: &'a RecordBatch,
    indexes: Range<usize>,
}

impl Feed {
    pub(super) fn new(topic: Topic, isolation: Isolation) -> Result<Self, Failure> {
        let reader = topic.client.consumer().isolation(isolation).prefetch_bytes(PREFETCH_BYTES).reader()?;
        Ok(Self { topic, reader, current: None })
    }

    /// Starts to fetch a partition at `offset`, or moves its position there.
    pub(super) async fn start(&mut self, partition: i32, offset: i64) -> Result<(), Failure> {
        self.stop(partition);
        self.reader.add(&self.topic.name, partition, Cursor { offset, leader_epoch: -1 }).await?;
        // The reader has looked the topic up by its name.
        self.topic.check_id(&self.topic.id).await
    }

    pub(super) fn stop(&mut self, partition: i32) {
        self.current.take_if(|(batch, _)| batch.partition() == partition);
        self.reader.remove(&self.topic.name, partition);
    }

    /// Waits for the next slice of any partition. Returns `None` at the deadline.
    pub(super) async fn next(&mut self, deadline: Instant) -> Result<Option<Slice<'_>>, Error> {
        let current = match self.current.take().filter(|(batch, next)| *next < batch.len()) {
            Some(rest) => rest,
            None => match timeout_at(deadline, self.reader.next()).await {
                Ok(fetched) => (fetched?.batch, 0),
                Err(_) => return Ok(None),
            },
        };
        let (batch, next) = self.current.insert(current);
        tokio::task::yield_now().await;
        let (first, mut bytes) = (*next, 0);
        while let Some(record) = batch.get(*next).filter(|_| bytes < SLICE_BYTES) {
            bytes += RECORD_BYTES + scan::size(record);
            *next += 1;
        }
        Ok(Some(Slice { batch, indexes: first..*next }))
    }
}

impl<'a> Slice<'a> {
    pub(super) fn partition(&self) -> i32 {
        self.batch.partition()
    }

    pub(super) fn records(&self) -> impl Iterator<Item = RecordRef<'a>> + use<'a> {
        let batch = self.batch;
        self.indexes.clone().filter_map(move |index| batch.get(index))
    }

    /// Returns the offset at which the partition's next slice begins.
    pub(super) fn next_offset(&self) -> i64 {
        self.batch.get(self.indexes.end).map_or(self.batch.next_offset(), |record| record.offset())
    }
}
