//! Logs what one queue has lost or cannot do. Each cause gets at most one line a minute.

use std::time::{Duration, Instant};

use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_coordination::config::queue::DEAD_LETTER_TOPIC;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_protocol::{Error, ErrorCode, Offset};
use flowstone_queues::{Counts, DELIVER_AT_HEADER};

const LOG_EVERY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum Cause {
    Expired,
    Dropped,
    Removed,
    Lost,
    BadDelay,
    Shortened,
    Letters,
    Overdue,
    Trouble,
}

/// When each [`Cause`] was logged last.
#[derive(Default)]
pub(super) struct LossLog([Option<Instant>; Cause::Trouble as usize + 1]);

impl LossLog {
    pub(super) fn counted(&mut self, queue: &Queue, source: &OpenPartition, counts: &Counts) {
        let Counts { expired, dropped, lost, .. } = counts;
        let removed = counts.removed - lost;
        if *expired > 0 {
            let what = format_args!(
                "{expired} locks have expired, because a worker has died or needs more time; raise the time with \
                 `flowstone queue alter --lock`, or lower `max.poll.records` of Kafka clients"
            );
            self.log(Cause::Expired, queue, source, None, what);
        }
        if counts.dropped_at.is_some() {
            let what = format_args!(
                "dropped {dropped} records that were rejected or have had their last delivery; set \
                 `{DEAD_LETTER_TOPIC}` to keep such records"
            );
            self.log(Cause::Dropped, queue, source, counts.dropped_at, what);
        }
        if counts.removed_at.is_some() {
            let what = format_args!(
                "{removed} records were deleted from the topic before the queue had finished them; add workers, or \
                 keep records longer"
            );
            self.log(Cause::Removed, queue, source, counts.removed_at, what);
        }
        if counts.lost_at.is_some() {
            let number = if *lost > 0 { lost.to_string() } else { "an unknown number of".to_owned() };
            let what = format_args!(
                "the partition has lost {number} records that the queue will never deliver; `flowstone topic describe` \
                 lists the lost offsets"
            );
            self.log(Cause::Lost, queue, source, counts.lost_at, what);
        }
        if counts.bad_delay_at.is_some() {
            let what = format_args!(
                "a record is given up without a delivery, because its header `{DELIVER_AT_HEADER}` is malformed; it \
                 must have milliseconds since 1970, as text"
            );
            self.log(Cause::BadDelay, queue, source, counts.bad_delay_at, what);
        }
    }

    pub(super) fn letters(
        &mut self,
        queue: &Queue,
        source: &OpenPartition,
        shortened: &[Offset],
        error: Option<&Error>,
    ) {
        if let Some(offset) = shortened.first() {
            let what = format_args!(
                "a dead letter has only headers, because its record is too large; raise `max.message.bytes` of the \
                 dead-letter topic"
            );
            self.log(Cause::Shortened, queue, source, Some(*offset), what);
        }
        // An election is over before the next attempt.
        if let Some(error) = error.filter(|it| !matches!(it.code, ErrorCode::NotLeader | ErrorCode::LeaderNotReady)) {
            let what = format_args!("cannot write dead letters, so their records stay open: {error}");
            self.log(Cause::Letters, queue, source, None, what);
        }
    }

    /// Logs the result of aborting a transaction whose marker is overdue.
    pub(super) fn overdue(&mut self, queue: &Queue, source: &OpenPartition, aborted: Result<(), Error>) {
        let result = match aborted {
            Ok(()) => "it was aborted, so these jobs run again".to_owned(),
            Err(error) => format!("they stay locked, because it cannot be aborted: {error}"),
        };
        let what = format_args!(
            "a transaction has accepted jobs, and has not ended within `transaction.max_timeout`; {result}"
        );
        self.log(Cause::Overdue, queue, source, None, what);
    }

    pub(super) fn trouble(&mut self, queue: &Queue, source: &OpenPartition, error: &Error) {
        self.log(Cause::Trouble, queue, source, None, format_args!("cannot deliver records: {error}"));
    }

    fn log(
        &mut self,
        cause: Cause,
        queue: &Queue,
        source: &OpenPartition,
        offset: Option<Offset>,
        what: std::fmt::Arguments<'_>,
    ) {
        let logged = &mut self.0[cause as usize];
        if logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            *logged = Some(Instant::now());
            tracing::warn!(
                queue = queue.name.as_str(),
                topic = &*source.topic,
                partition = source.tp.partition.get(),
                offset = offset.map(Offset::get),
                "{what} (logged once a minute for each queue)"
            );
        }
    }
}
