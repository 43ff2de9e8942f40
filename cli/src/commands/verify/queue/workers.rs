//! The workers of `flowstone verify queue`.
//!
//! Each life of a worker has a runtime of its own. A crash drops that runtime, so the connections close, and the client
//! library has no chance to settle or give back a job.

use super::transactions::{Done, commit_all};
use super::{Checked, POISON, Workbench};
use crate::commands::verify::{Stop, stopped};
use crate::connect;
use crate::failure::{Exit, Failure, Outcome};
use flowstone_checker::ValueId;
use flowstone_checker::queue::{Answer, Place, Settlement, WorkerId};
use flowstone_client::{ErrorCode, Job};
use futures::future::OptionFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Wait before a worker tries again to reach the cluster.
const PAUSE: Duration = Duration::from_millis(200);
/// Time after which a job crashes its worker. Other jobs begin meanwhile.
const CRASH_AFTER: Duration = Duration::from_millis(20);

/// Starts a thread that runs one worker after the other, until `stop`. It reports an error that a new worker would
/// meet again to `failed`.
pub(super) fn start(
    bench: &Arc<Workbench>,
    number: usize,
    jobs_max: usize,
    mut stop: Stop,
    failed: mpsc::Sender<Failure>,
) -> Outcome {
    let bench = Arc::clone(bench);
    let cannot_start = |error| Failure::failed(format!("cannot start a worker: {error}; lower --workers"));
    let mut lives = move || -> Outcome {
        let queue = &bench.queues[number % bench.queues.len()];
        while stop.has_changed().is_ok() {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(cannot_start)?;
            let life = async {
                match live(&bench, queue, number, jobs_max).await.map_err(Failure::from) {
                    Err(Failure::Error { exit: Exit::Unreachable, .. }) => tokio::time::sleep(PAUSE).await,
                    ended => ended?,
                }
                Ok(())
            };
            let ended: Outcome = runtime.block_on(async {
                tokio::select! {
                    ended = life => ended,
                    () = stopped(&mut stop) => Ok(()),
                }
            });
            runtime.shutdown_background();
            ended?;
        }
        Ok(())
    };
    let run = move || {
        if let Err(failure) = lives() {
            // One failure is enough to end the run.
            let _ = failed.try_send(failure.context(format_args!("worker {number}")));
        }
    };
    std::thread::Builder::new().name(format!("worker-{number}")).spawn(run).map(drop).map_err(cannot_start)
}

/// Runs a worker until a job crashes it.
async fn live(bench: &Workbench, queue: &Checked, number: usize, jobs_max: usize) -> flowstone_client::Result<()> {
    let client = connect::quiet(&bench.common, bench.common.timeout).await?;
    // The channel has at most `jobs_max` jobs, since each keeps its slot.
    let (to_commit, done) = mpsc::unbounded_channel();
    let mut committing = None;
    if let Some(topic) = &queue.output_topic {
        // This aborts the transaction that the previous life has left open.
        let producer = client.producer().transactional_id(format!("{}-{number}", queue.name)).build().await?;
        committing = Some(commit_all(queue, topic, producer, done));
    }
    let mut committing = std::pin::pin!(OptionFuture::from(committing));
    let mut worker =
        client.queue(&queue.name).jobs_max(jobs_max).worker_name(format!("verify-{number}")).start().await?;
    let (id, mut running) = (queue.history().worker(), FuturesUnordered::new());
    loop {
        tokio::select! {
            biased;
            Some(crash) = running.next() => {
                if let Some(cause) = crash {
                    queue.history().crashed(id, cause);
                    return Ok(());
                }
            }
            Some(ended) = &mut committing => return match ended {
                // A late request of the previous life can fence this one.
                Err(error) if error.is_retriable() || error.code() == ErrorCode::ProducerFenced => Ok(()),
                ended => ended,
            },
            job = worker.next_job() => match job {
                Some(job) => running.push(run(bench, queue, id, job?, &to_commit)),
                None => return Ok(()),
            },
        }
    }
}

/// Works on a job, and settles it. Returns its record if that crashes the worker.
async fn run(
    bench: &Workbench,
    queue: &Checked,
    worker: WorkerId,
    job: Job,
    to_commit: &mpsc::UnboundedSender<Done>,
) -> Option<ValueId> {
    let (record, count) = (job.record(), job.deliveries());
    let place = Place { partition: record.partition, offset: record.offset };
    let known = match bench.run.decode(record.value_bytes().unwrap_or_default()) {
        Ok(value) => queue.history().delivered(worker, value, place, count).map(|delivery| (value, delivery)),
        Err(why) => {
            queue.history().damaged(Some(place), why.to_string());
            None
        }
    };
    let Some((value, delivery)) = known else {
        drop(job.accept());
        return None;
    };
    let mut dice = bench.dice(value);
    let (work, fate) = (dice.millis(0, 10), dice.below(1_000));
    if value == POISON || (fate < 1 && count == 1) {
        tokio::time::sleep(CRASH_AFTER).await;
        // Dropping the job only hands a release to the client's task, which never runs again.
        return Some(value);
    }
    tokio::time::sleep(work).await;
    let settlement = match (fate, count) {
        (1..10, _) => Settlement::Reject,
        (10..20, 1..=2) | (20..60, 1) => Settlement::Release,
        _ => Settlement::Accept,
    };
    if settlement == Settlement::Accept && queue.output_topic.is_some() {
        // The receiver lives as long as the worker.
        let _ = to_commit.send((job, delivery));
        return None;
    }
    queue.history().settling(delivery, settlement);
    let confirmation = match settlement {
        Settlement::Accept => job.accept(),
        Settlement::Release => job.release(),
        Settlement::Reject => job.reject("rejected by flowstone verify"),
    };
    let answer = match confirmation.await {
        Ok(()) => Answer::Confirmed,
        Err(error) if error.code() == ErrorCode::LockLost => Answer::Refused,
        Err(_) => Answer::Missing,
    };
    queue.history().answered(delivery, answer);
    None
}
