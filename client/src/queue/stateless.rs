//! Takes and settles jobs for a program that keeps no worker. Each call has a session of its own.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Queue;
use super::machine::{Delivered, Machine, Purpose, Reply};
use super::receipt::{Outcome, Receipt, Settled};
use super::shared::Shared;
use crate::admin::{Admin, QueuePartition};
use crate::consumer::ConsumerRecord;
use crate::error::{Error, Result};

/// Time for which a take looks for records that exist, however short its wait is.
const LOOK_MAX: Duration = Duration::from_secs(2);
/// Time for which a take without a job waits for the leaders' streams, and again for deliveries that are under way.
/// Each take has a new session. If it gave up sooner than slow links or disks answer, no take would ever get a job.
const SLOW_LEADER_MAX: Duration = Duration::from_secs(15);
/// Time between two questions whether records exist.
const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// Time for which a take that has jobs waits for further ones.
const FILL_MAX: Duration = Duration::from_millis(200);
/// Time for which a take waits for revocations, and again for giving back. The session finishes both after that.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// The result of [`Queue::take`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Taken {
    /// The jobs; none if the wait has ended without any.
    pub jobs: Vec<TakenJob>,
    /// The queue's lock time. It counts from a job's delivery, shortly before the call returned, or from its renewal.
    pub lock_time: Duration,
    /// Number of deliveries after which the queue gives a record up.
    pub deliveries_max: u32,
    /// Why some partitions could deliver nothing. They may have records.
    pub troubles: Vec<Error>,
}

/// A record that is locked until its receipt is settled, or until the lock expires.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TakenJob {
    /// The job's record.
    pub record: ConsumerRecord,
    /// Number of the record's deliveries, including this one.
    pub deliveries: u32,
    /// Whether the record may have crashed an earlier worker. It is then the only job of its take.
    pub is_alone: bool,
    /// Names this delivery in [`Queue::settle`].
    pub receipt: Receipt,
}

#[inline(never)]
pub(super) fn take(queue: &Queue, count: usize, wait: Duration) -> BoxFuture<'_, Result<Taken>> {
    Box::pin(async move {
        let deadline = Instant::now() + wait;
        // Until the hand-over, dropping the session gives all records back.
        let session = queue.open(Purpose::Take, count)?;
        let shared = &session.0;
        shared.joined(queue.cluster.request_timeout()).await?;
        let has_asked = |machine: &Machine| machine.has_prefetched() || machine.has_tried_all_leaders();
        shared.until(Instant::now() + SLOW_LEADER_MAX, has_asked).await?;
        let look_until = Instant::now() + LOOK_MAX;
        if shared.until(deadline, Machine::has_prefetched).await? || look(queue, shared, look_until).await? {
            shared.until(Instant::now() + FILL_MAX, Machine::has_all).await?;
        }
        shared.with(|state, _| state.machine.pause());
        // A leader confirms the revocation only after the deliveries whose locks it is committing.
        let is_answered = |machine: &Machine| machine.has_prefetched() || machine.is_quiet();
        shared.until(Instant::now() + SLOW_LEADER_MAX, is_answered).await?;
        shared.until(Instant::now() + ANSWER_MAX, Machine::is_quiet).await?;
        shared.with(|state, now| state.machine.give_back_surplus(now));
        shared.until(Instant::now() + ANSWER_MAX, Machine::is_confirmed).await?;
        shared.with(|state, now| {
            let (has_leader, troubles) = (state.machine.has_leader(), state.troubles.errors());
            let job = |Delivered { record, receipt, deliveries, is_alone }| TakenJob {
                record,
                deliveries,
                is_alone,
                receipt,
            };
            let jobs: Vec<TakenJob> = state.machine.hand_over(now).into_iter().map(job).collect();
            match troubles.first() {
                Some(trouble) if jobs.is_empty() && !has_leader => Err(trouble.clone()),
                _ => Ok(Taken {
                    jobs,
                    lock_time: state.machine.lock_time(),
                    deliveries_max: state.deliveries_max,
                    troubles,
                }),
            }
        })
    })
}

/// Waits for a job until `deadline`, but only while the queue may have one. Returns whether one has arrived.
///
/// A leader reads the log only when it has credit, and sends no answer if it finds no record. Only the queue's
/// description distinguishes a slow read from an empty queue.
async fn look(queue: &Queue, shared: &Shared, deadline: Instant) -> Result<bool> {
    shared.until(deadline, |machine| machine.has_prefetched() || machine.has_all()).await?;
    let admin = Admin::new(queue.cluster.clone());
    let is_empty = async {
        loop {
            let described = admin.describe_queue(&queue.name, 0).await;
            if described.is_ok_and(|it| it.queue.is_paused || !it.partitions.iter().any(may_deliver)) {
                return;
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    };
    tokio::select! {
        biased;
        has_job = shared.until(deadline, Machine::has_prefetched) => has_job,
        () = is_empty => Ok(false),
    }
}

fn may_deliver(partition: &QueuePartition) -> bool {
    partition
        .progress
        .as_ref()
        .is_none_or(|it| it.stall.is_none() && (it.open.available > 0 || it.lag > it.open.total()))
}

#[inline(never)]
pub(super) fn settle<'a>(
    queue: &'a Queue,
    settlements: &'a [(Receipt, Outcome)],
) -> BoxFuture<'a, Result<Vec<Result<Settled>>>> {
    Box::pin(async move {
        let session = queue.open(Purpose::Settle, settlements.len().max(1))?;
        session.0.joined(queue.cluster.request_timeout()).await?;
        let mut answers = Vec::with_capacity(settlements.len());
        session.0.with(|state, now| {
            for (receipt, outcome) in settlements {
                let (reply, answer) = oneshot::channel();
                state.machine.send(*receipt, outcome.clone(), Reply::Receipt(reply), now);
                answers.push(answer);
            }
        });
        let mut results = Vec::with_capacity(answers.len());
        for answer in answers {
            results.push(answer.await.unwrap_or_else(|_| Err(Error::closed("client"))));
        }
        Ok(results)
    })
}
