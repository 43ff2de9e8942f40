//! Describes a queue in the partitions that this broker leads, with its lag.

use std::collections::HashMap;
use std::time::Duration;

use flowstone_broker_node::access::Caller;
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::records::first_batch::first_record_timestamp;
use flowstone_coordination::metadata::commands::unknown_queue;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_protocol::{Error, ErrorCode, Offset, Timestamp, TopicPartition, pb};
use flowstone_queues::{JobState, OpenCounts, OpenJob, PartitionStatus, QueueId, WorkerId, WorkerKind};
use flowstone_replication::OffsetQuery;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::calls::{Wanted, catch_up, no_leader};
use super::offsets::at_leader;
use crate::broker_calls::{LedState, MeasureQueues, StatesResponse};
use crate::{LocalPartition, LocalWorker, Queues};

/// Time after which a broker answers with the queues and partitions that it has measured so far.
pub(super) const MEASURE_MAX: Duration = Duration::from_secs(3);
/// Maximum number of queues, and of each one's partitions, that are measured at the same time.
pub(super) const AT_ONCE: usize = 16;

/// The timestamp at each queue's lowest unfinished offset in each partition. Finding one reads a batch, and a queue
/// without workers would cause that read at every measurement. The lock is never held across an `await`.
#[derive(Debug, Default)]
pub(super) struct Timestamps(Mutex<HashMap<(QueueId, TopicPartition), Dated>>);

#[derive(Clone, Copy, Debug)]
struct Dated {
    offset: Offset,
    timestamp: Timestamp,
    /// Whether a measurement has used it since the last [`Timestamps::sweep`].
    is_used: bool,
}

impl Timestamps {
    /// Forgets the timestamps that were not used since the previous call.
    pub(super) fn sweep(&self) {
        self.0.lock().retain(|_, dated| std::mem::take(&mut dated.is_used));
    }

    fn insert(&self, key: (QueueId, TopicPartition), offset: Offset, timestamp: Timestamp) {
        self.0.lock().insert(key, Dated { offset, timestamp, is_used: true });
    }

    fn get(&self, key: (QueueId, TopicPartition), offset: Offset) -> Option<Timestamp> {
        let mut all = self.0.lock();
        let dated = all.get_mut(&key).filter(|dated| dated.offset == offset)?;
        dated.is_used = true;
        Some(dated.timestamp)
    }
}

impl Runs<MeasureQueues> for Queues {
    fn run<'a>(&'a self, _caller: &'a Caller, MeasureQueues(request): MeasureQueues) -> Running<'a, MeasureQueues> {
        Box::pin(async move {
            let until = Instant::now() + MEASURE_MAX;
            let wanted = Wanted { jobs_max: request.jobs_max, with_lag: request.with_lag };
            catch_up(&self.node, request.applied).await;
            let states: Vec<_> = request.queues.iter().map(|id| state(self, QueueId(*id), wanted, until)).collect();
            let states: Vec<_> = stream::iter(states).buffer_unordered(AT_ONCE).collect().await;
            Ok(StatesResponse { states: states.into_iter().flatten().collect() })
        })
    }
}

/// Returns a queue's state at this broker. A partition that is not measured by `until` has an error.
pub(super) fn state(
    queues: &Queues,
    id: QueueId,
    wanted: Wanted,
    until: Instant,
) -> BoxFuture<'_, Result<LedState, Error>> {
    Box::pin(async move {
        let queue = queues.node.table.with(|table| table.queue_table().with_id(id).cloned());
        let queue = queue.ok_or_else(|| unknown_queue(&id.0.to_string()))?;
        let local = timeout_at(until, queues.local_state(id, wanted.jobs_max as usize)).await.map_err(|_| late())??;
        let names: HashMap<WorkerId, &str> = local.workers.iter().map(|it| (it.id, it.name.as_str())).collect();
        let until = wanted.with_lag.then_some(until);
        let rows: Vec<_> = local.partitions.iter().map(|local| row(queues, &queue, local, &names, until)).collect();
        let partitions = stream::iter(rows).buffered(AT_ONCE).collect().await;
        Ok(LedState { queue: id.0, partitions, workers: local.workers.iter().map(show_worker).collect() })
    })
}

/// Describes one partition. Its lag is measured only if there is a deadline for that.
async fn row(
    queues: &Queues,
    queue: &Queue,
    LocalPartition { partition, status }: &LocalPartition,
    workers: &HashMap<WorkerId, &str>,
    until: Option<Instant>,
) -> pb::QueuePartition {
    let log = partition.replica.status();
    // This needs no read, so it is also known while the lag waits for the archive.
    let held_bytes = match (status, until) {
        (Ok(status), Some(until)) if queue.settings.hold_bytes.is_some() => {
            held_bytes(queues, partition.tp, OffsetQuery::HeldFrom(status.lowest), until).await
        }
        (Ok(status), Some(until)) if queue.settings.has_default_hold => {
            overdue_bytes(queues, partition, status.lowest, until).await
        }
        _ => None,
    };
    let named = pb::QueuePartition {
        topic: partition.topic.to_string(),
        partition: partition.tp.partition.get(),
        leader_id: queues.node.id.get(),
        leader_epoch: log.leader_epoch().get(),
        held_bytes,
        ..Default::default()
    };
    let failed = |error: &Error| {
        let error = error.clone().with_topic(&*partition.topic).with_partition(partition.tp.partition);
        // These pass within moments. Any other error stops the deliveries.
        let is_passing = matches!(
            error.code,
            ErrorCode::NotLeader | ErrorCode::LeaderNotReady | ErrorCode::ShuttingDown | ErrorCode::UnknownTopic
        );
        let stall = if status.is_ok() || is_passing { String::new() } else { error.message.clone() };
        pb::QueuePartition { error: Some(error.to_detail()), stall, ..named.clone() }
    };
    let status = match status {
        Ok(status) => status,
        Err(error) => return failed(error),
    };
    let measured = match until {
        Some(until) => timeout_at(until, lag(queues, queue, partition, status)).await.unwrap_or_else(|_| Err(late())),
        None => Ok((0, None)),
    };
    let (lag, oldest) = match measured {
        Ok(measured) => measured,
        Err(error) => return failed(&error),
    };
    let OpenCounts { available, locked, waiting, blocked, dying } = status.counts;
    pb::QueuePartition {
        lowest_unfinished: status.lowest.get(),
        next: status.next.get(),
        high_watermark: log.high_watermark.max(status.next).get(),
        lag,
        open: Some(pb::OpenJobCounts { available, locked, waiting, blocked, dying }),
        oldest_timestamp: oldest.map(Timestamp::get),
        stall: status.stall.as_ref().map(ToString::to_string).unwrap_or_default(),
        open_jobs: status.jobs.iter().map(|job| show_job(job, workers)).collect(),
        ..named
    }
}

/// Returns the bytes from `from` on that retention or compaction would have removed from a led partition.
pub(super) async fn overdue_bytes(
    queues: &Queues,
    partition: &OpenPartition,
    from: Offset,
    until: Instant,
) -> Option<u64> {
    if from >= partition.replica.status().high_watermark {
        return Some(0);
    }
    held_bytes(queues, partition.tp, OffsetQuery::OverdueFrom(from), until).await
}

async fn held_bytes(queues: &Queues, tp: TopicPartition, query: OffsetQuery, until: Instant) -> Option<u64> {
    let found = timeout_at(until, at_leader(&queues.node, tp, query, false)).await;
    found.ok()?.ok()??.bytes
}

/// Returns the number of unfinished records, and the timestamp of the first one.
async fn lag(
    queues: &Queues,
    queue: &Queue,
    partition: &OpenPartition,
    status: &PartitionStatus,
) -> Result<(u64, Option<Timestamp>), Error> {
    let node = &*queues.node;
    let log = partition.replica.status();
    let mut records = u64::from(status.counts.total());
    if status.next < log.high_watermark {
        let count =
            if queue.settings.reads_committed { OffsetQuery::RecordsFrom } else { OffsetQuery::UncommittedFrom };
        let found = at_leader(node, partition.tp, count(status.next), false).await?;
        records += found.and_then(|found| found.records).ok_or_else(no_leader)?;
    }
    if records == 0 {
        return Ok((0, None));
    }
    let key = (queue.id, partition.tp);
    let offset = status.lowest.max(log.log_start);
    let known = &queues.admin.timestamps;
    let mut oldest = known.get(key, offset);
    if oldest.is_none() {
        oldest = Box::pin(first_record_timestamp(node, partition, offset)).await;
        if let Some(timestamp) = oldest {
            known.insert(key, offset, timestamp);
        }
    }
    Ok((records, oldest))
}

fn late() -> Error {
    Error::new(ErrorCode::TimedOut, "the leader has not measured the queue in time; try again")
}

fn show_worker(worker: &LocalWorker) -> pb::QueueWorker {
    let is_kafka = worker.kind == WorkerKind::Kafka;
    pb::QueueWorker { name: worker.name.clone(), host: worker.host.clone(), is_kafka, locked: worker.locks }
}

pub(super) fn show_state(state: JobState) -> pb::OpenJobState {
    match state {
        JobState::Available => pb::OpenJobState::Available,
        JobState::Locked => pb::OpenJobState::Locked,
        JobState::Waiting => pb::OpenJobState::Waiting,
        JobState::Blocked => pb::OpenJobState::Blocked,
        JobState::Dying => pb::OpenJobState::Dying,
    }
}

fn show_job(job: &OpenJob, workers: &HashMap<WorkerId, &str>) -> pb::OpenJob {
    pb::OpenJob {
        offset: job.offset.get(),
        state: show_state(job.state).into(),
        deliveries: job.deliveries,
        remaining_ms: job.remaining.map(|remaining| remaining.as_millis() as u64),
        worker: job.worker.and_then(|id| workers.get(&id).copied()).unwrap_or_default().to_owned(),
        has_expired: job.has_expired,
    }
}
