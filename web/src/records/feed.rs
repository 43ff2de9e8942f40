//! Fetches partitions of one topic, and hands out their records in slices that take little time to scan.

use std::ops::Range;
use std::time::Duration;

use flowstone_client::{Cursor, Error, Isolation, Reader, RecordBatch, RecordRef};
use http::StatusCode;
use tokio::time::{Instant, timeout_at};

use super::scan;
use super::topic::{Topic, read_failure};
use crate::failure::Failure;

/// How far each broker may send ahead. This much is fetched in vain when a read or a window ends.
const PREFETCH_BYTES: usize = 2 << 20;
/// Size of a slice. Between two slices other tasks run, and a cancelled read ends.
const SLICE_BYTES: usize = 256 << 10;
/// What a record counts in a slice apart from its own bytes.
const RECORD_BYTES: usize = 128;
/// Longest time between two calls of [`Feed::check`].
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of checks for which a partition may be out of reach. An election takes less time.
const OBSTRUCTED_MAX: u32 = 15;

pub(super) struct Feed {
    pub(super) topic: Topic,
    reader: Reader,
    /// The last fetched batch, and the index of its first record that was not handed out.
    current: Option<(RecordBatch, usize)>,
    check_at: Instant,
    /// Checks that found an obstacle, less those that found none. An attempt that is under way looks like none.
    obstructed: u32,
}

/// Consecutive records of one partition. There are none if the offsets hold only control records or aborted records.
pub(super) struct Slice<'a> {
    batch: &'a RecordBatch,
    indexes: Range<usize>,
}

impl Feed {
    pub(super) fn new(topic: Topic, isolation: Isolation) -> Result<Self, Failure> {
        let reader = topic.client.consumer().isolation(isolation).prefetch_bytes(PREFETCH_BYTES).reader()?;
        Ok(Self { topic, reader, current: None, check_at: Instant::now() + CHECK_INTERVAL, obstructed: 0 })
    }

    /// Fails if fetching has failed for long. The reader itself would retry for ever.
    pub(super) fn check(&mut self) -> Result<(), Failure> {
        if Instant::now() < self.check_at {
            return Ok(());
        }
        self.check_at = Instant::now() + CHECK_INTERVAL;
        match self.reader.obstacle() {
            Some(error) if self.obstructed >= OBSTRUCTED_MAX => {
                return Err(read_failure(error).with_status(StatusCode::SERVICE_UNAVAILABLE));
            }
            Some(_) => self.obstructed += 1,
            None => self.obstructed = self.obstructed.saturating_sub(1),
        }
        Ok(())
    }

    /// Returns the size of the last batch. After a large one, the brokers are taken to have sent their prefetch too.
    pub(super) fn memory_bytes(&self) -> usize {
        let batch = self.current.as_ref().map_or(0, |(batch, _)| batch.memory_bytes());
        batch + if batch < SLICE_BYTES { 0 } else { self.reader.brokers() * PREFETCH_BYTES }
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
        // Yielding comes first, so that the caller counts the memory of a new batch before other reads run.
        tokio::task::yield_now().await;
        let current = match self.current.take().filter(|(batch, next)| *next < batch.len()) {
            Some(rest) => rest,
            None => match timeout_at(deadline, self.reader.next()).await {
                Ok(fetched) => (fetched?.batch, 0),
                Err(_) => return Ok(None),
            },
        };
        let (batch, next) = self.current.insert(current);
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
