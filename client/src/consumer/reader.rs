//! A consumer whose partitions the program adds and removes while it runs.

use std::ops::Range;
use std::task::{Context, Poll, ready};

use flowstone_protocol::pb;

use super::partition::Fetching;
use super::{Consumer, ConsumerBuilder, RecordBatch};
use crate::error::{Error, ErrorCode, Result};
use crate::offsets::known_partition;
use crate::waiting::WaitFor;

/// The next offset to read, and the leader epoch of the record before it.
///
/// With the epoch, a broker notices if the log has lost that record, and answers `LOG_DIVERGED`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The next offset to read.
    pub offset: i64,
    /// Leader epoch of the record before the offset; -1 if unknown.
    pub leader_epoch: i32,
}

/// One answer of a broker for one partition.
#[derive(Debug)]
#[non_exhaustive]
pub struct Fetched {
    /// The records. The batch is empty if the answer had only control records or aborted records.
    pub batch: RecordBatch,
    /// Where reading continues.
    pub next: Cursor,
    /// First offset of the oldest open transaction, or the high watermark if none is open.
    pub last_stable_offset: i64,
    /// Offset below which the answering replica may have removed tombstones; 0 if it has removed none.
    pub tombstones_removed_to: i64,
}

/// Reads the partitions that the program gives it, for programs that keep their positions themselves. It is made by
/// [`ConsumerBuilder::reader`], and reconnects and prefetches as a [`Consumer`] does.
#[derive(Debug)]
pub struct Reader {
    consumer: Consumer,
}

impl ConsumerBuilder {
    /// Returns a reader without partitions. It ignores the builder's topics, partitions, start and stop, and always has
    /// [`leader_checks`](Self::leader_checks).
    ///
    /// # Errors
    /// `INVALID_REQUEST` for invalid settings.
    pub fn reader(self) -> Result<Reader> {
        self.check()?;
        Ok(Reader { consumer: Consumer { of_reader: true, ..Consumer::empty(self.leader_checks(true)) } })
    }
}

impl Reader {
    /// Makes a reader with `read_committed` return aborted records too, which
    /// [`is_aborted`](super::RecordRef::is_aborted) tells from the others. It still stops before an open transaction.
    #[must_use]
    pub fn keep_aborted(mut self) -> Self {
        self.consumer.keeps_aborted = true;
        self
    }

    /// Starts reading a partition at `from`. If the partition is being read already, moves its position.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`; `TIMED_OUT` if no broker answers.
    pub async fn add(&mut self, topic: &str, partition: i32, from: Cursor) -> Result<()> {
        let cluster = self.consumer.settings.cluster.clone();
        let topic = cluster.topic(topic).await?;
        known_partition(&topic, partition)?;
        self.consumer.assign(&topic, partition, from.offset, from.leader_epoch);
        Ok(())
    }

    /// Like [`add`](Self::add), but reads only the batches that have these `offsets`. It returns those whole, so that
    /// the program can keep the records that it would otherwise have to fetch again.
    ///
    /// # Errors
    /// As [`add`](Self::add).
    #[doc(hidden)]
    pub async fn add_batches(&mut self, topic: &str, partition: i32, offsets: Range<i64>) -> Result<()> {
        self.add(topic, partition, Cursor { offset: offsets.start, leader_epoch: -1 }).await?;
        let index = self.consumer.index(topic, partition)?;
        let partition = &mut self.consumer.partitions[index];
        (partition.until, partition.has_whole_batches) = (offsets.end, true);
        partition.check_done();
        Ok(())
    }

    /// Stops reading a partition, and drops what has arrived for it. Does nothing if it is not being read.
    pub fn remove(&mut self, topic: &str, partition: i32) {
        if let Some(topic_id) = self.consumer.topic_id(topic, partition) {
            self.consumer.unassign(&topic_id, partition);
            self.consumer.errors.retain(|error| (error.topic(), error.partition()) != (Some(topic), Some(partition)));
        }
    }

    /// Tells the broker to send no more of a partition, until [`resume`](Self::resume). Answers that are under way are
    /// still returned, so that nothing is fetched twice. They are at most the
    /// [prefetch](ConsumerBuilder::prefetch_bytes).
    pub fn pause(&mut self, topic: &str, partition: i32) {
        let Ok(index) = self.consumer.index(topic, partition) else { return };
        let partition = &mut self.consumer.partitions[index];
        if !std::mem::replace(&mut partition.paused, true)
            && let Fetching::Set(broker) = partition.state
            && let Some(stream) = self.consumer.streams.iter().find(|stream| stream.broker == broker)
        {
            stream.send(pb::FetchRequest { remove: vec![index as u32], ..Default::default() });
        }
    }

    /// Resumes a paused partition after the last answer that was returned.
    pub fn resume(&mut self, topic: &str, partition: i32) {
        let Ok(index) = self.consumer.index(topic, partition) else { return };
        let partition = &mut self.consumer.partitions[index];
        if std::mem::take(&mut partition.paused) {
            if matches!(partition.state, Fetching::Set(_)) {
                self.consumer.unset(index);
            }
            self.consumer.dirty = true;
        }
    }

    /// Returns the number of brokers from which the reader has fetched. Each may send the
    /// [prefetch](ConsumerBuilder::prefetch_bytes).
    pub fn brokers(&self) -> usize {
        self.consumer.streams.len()
    }

    /// Returns why a partition is not being fetched now; `None` if all are. The reader retries without a limit, so a
    /// program that wants one asks this from time to time.
    pub fn obstacle(&self) -> Option<Error> {
        self.consumer.partitions.iter().find_map(|partition| {
            let error = match self.consumer.obstacle(partition)? {
                (_, Some(error)) => error,
                (WaitFor::Leader { .. }, None) => Error::new(ErrorCode::NoLeader, "the partition has no leader"),
                (WaitFor::Broker { address }, None) => Error::unreachable(format!("not connected to {address} yet")),
                _ => return None,
            };
            Some(error.at(&partition.topic, partition.partition))
        })
    }

    /// Waits for the next answer for any partition. Dropping the future loses no records.
    ///
    /// # Errors
    /// As [`Consumer::next_batch`]. The error names its partition, which is not read until it is added again.
    pub async fn next(&mut self) -> Result<Fetched> {
        std::future::poll_fn(|context| self.poll_next(context)).await
    }

    /// Polls for the next answer. This is [`next`](Self::next) for code that polls instead of awaiting.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Fetched>> {
        let Some(fetched) = ready!(self.consumer.poll_fetched(context)) else { return Poll::Pending };
        Poll::Ready(fetched.map(|(index, batch)| {
            let partition = &mut self.consumer.partitions[index];
            partition.position = batch.next_offset();
            Fetched {
                batch,
                next: Cursor { offset: partition.position, leader_epoch: partition.last_epoch },
                last_stable_offset: partition.last_stable_offset,
                tombstones_removed_to: partition.tombstones_removed_to,
            }
        }))
    }
}
