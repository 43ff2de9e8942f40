//! Adds one record to a batch: checks the record, and chooses its timestamp and its partition.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::{Instant, SystemTime};

use super::{ProducerCore, ProducerTopic};
use crate::error::{Error, ErrorCode};
use crate::locked;
use crate::producer::ack::Ack;
use crate::producer::batcher::Added;
use crate::producer::clock;
use crate::producer::link::PartitionQueue;
use crate::producer::window::Route;
use crate::record::Record;

/// Result of one attempt to add a record to a batch.
pub(crate) enum Attempt {
    Added(Ack),
    /// The topic's metadata is not loaded yet.
    UnknownTopic,
    /// The record was not added, because the producer's buffer is full. Holds the number of bytes that must be free
    /// before the next attempt.
    BufferFull(usize),
    Refused(Error),
}

impl ProducerCore {
    /// Adds a record to a batch if its topic is known and the buffer has space. `credit` is buffer space that the
    /// caller has already reserved.
    ///
    /// Every record passes here, so this function is inlined, and leaves unusual cases to [`Self::append_rare`].
    #[inline(always)]
    pub(crate) fn try_append(&self, record: &Record<'_>, credit: &mut usize) -> Attempt {
        if self.closing.load(Ordering::Relaxed) {
            return Attempt::Refused(Error::closed("producer"));
        }
        if let Some(error) = self.abort_reason() {
            return Attempt::Refused(error);
        }
        let bytes = record.bytes_max();
        if bytes > self.settings.record_bytes_max {
            return Attempt::Refused(too_large(record, self.settings.record_bytes_max));
        }
        let timestamp = record.timestamp.unwrap_or_else(|| clock::timestamp(SystemTime::now()));
        if timestamp < 0 {
            return Attempt::Refused(before_1970(record, timestamp));
        }
        if record.is_delayed_too_long {
            return Attempt::Refused(record.delay_error());
        }
        let topics = self.topics.read().unwrap_or_else(PoisonError::into_inner);
        let Some(topic) = topics.get(record.topic) else { return Attempt::UnknownTopic };
        let count = topic.info.partition_count();
        let partition = match record.partition {
            Some(partition) => partition,
            None => self.settings.partitioner.choose(record, count, topic.info.partitioner, &topic.sticky),
        };
        let queue = usize::try_from(partition).ok().and_then(|number| topic.queues.get(number));
        let Some(queue) = queue else { return Attempt::Refused(unknown_partition(record, partition, count)) };
        if let Some((delivery, index)) = locked(&queue.state).batches.append_to_open(record, bytes, timestamp) {
            return Attempt::Added(Ack::new(delivery, index, timestamp));
        }
        let (attempt, due) = self.append_rare(record, timestamp, credit, topic, queue);
        drop(topics);
        if let Some(queue) = due {
            self.dispatch(&queue);
        }
        attempt
    }

    /// Adds a record that may begin or fill a batch, or needs more buffer space. Also returns the queue if it has a
    /// batch to send. The caller [dispatches](Self::dispatch) it after unlocking the topic map.
    #[inline(never)]
    fn append_rare(
        &self,
        record: &Record<'_>,
        timestamp: i64,
        credit: &mut usize,
        topic: &ProducerTopic,
        queue: &Arc<PartitionQueue>,
    ) -> (Attempt, Option<Arc<PartitionQueue>>) {
        let reserve_space = |bytes: usize| self.reserve_space(bytes);
        let route = self.route(record, topic, queue.partition);
        let appended =
            locked(&queue.state).batches.append(record, timestamp, route, credit, Instant::now, reserve_space);
        let Added { delivery, index, opened, sealed } = match appended {
            Ok(Some(added)) => added,
            // Assumes that the record needs a new batch with its header, so that the reserved space is always enough.
            Ok(None) => return (Attempt::BufferFull(record.bytes_max() + flowstone_protocol::HEADER_BYTES), None),
            Err(error) => return (Attempt::Refused(error), None),
        };
        if opened.is_some() {
            self.outstanding.fetch_add(1, Ordering::SeqCst);
        }
        if sealed {
            topic.sticky.move_on(queue.partition, &topic.info.leaders);
        }
        // If the producer was closed during this call, the batch is sent at once, or fails at once if the tasks have
        // ended.
        let late = opened.is_some() && self.closing.load(Ordering::SeqCst);
        let now_due = late || opened.is_some() && self.batching.linger.is_zero();
        if let Some((number, due)) = opened {
            if now_due || sealed {
                self.timers.touch();
            } else {
                self.timers.linger(due, number, queue.clone());
            }
        }
        (Attempt::Added(Ack::new(delivery, index, timestamp)), (sealed || now_due).then(|| queue.clone()))
    }

    /// Returns the route of a batch that begins with `record`.
    fn route(&self, record: &Record<'_>, topic: &ProducerTopic, partition: i32) -> Route {
        // Batches that fill side by side also close together. A short window would run empty while the next ones fill.
        let is_direct = self.settings.fits_batches
            && topic.info.answers_at_once
            && self.settings.partitioner.fills_one_batch(record, topic.info.partition_count());
        match topic.info.leaders.get(partition as usize) {
            Some(&Some(broker)) if is_direct => Route::Direct { broker },
            _ => Route::Queued,
        }
    }
}

#[cold]
fn too_large(record: &Record<'_>, most: usize) -> Error {
    let message = format!("the record takes up to {} bytes, this producer's limit is {most}", record.bytes_max());
    Error::new(ErrorCode::MessageTooLarge, message).at_topic(record.topic)
}

#[cold]
fn before_1970(record: &Record<'_>, timestamp: i64) -> Error {
    let message = format!("a record's timestamp must not be before 1970, but it is {timestamp} ms");
    Error::new(ErrorCode::InvalidTimestamp, message).at_topic(record.topic)
}

#[cold]
fn unknown_partition(record: &Record<'_>, partition: i32, count: i32) -> Error {
    let message = format!("there is no partition {partition}: the topic has 0 to {}", count - 1);
    Error::new(ErrorCode::UnknownPartition, message).at(record.topic, partition)
}
