//! `bench queue --transaction`: accepts jobs in transactions, with an output for each.

use super::{Backlog, nothing};
use crate::commands::bench::report::Measured;
use crate::failure::{Failure, Outcome};
use flowstone_client::{ErrorKind, Job, Record, Transaction, TransactionalProducer, Worker};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Mutex;

/// Runs one transaction after the other, and measures the time from getting a job until its commit. The tasks of a
/// `worker` take turns to wait for its jobs.
pub(super) async fn work(
    worker: Arc<Mutex<Worker>>,
    mut producer: TransactionalProducer,
    jobs_max: usize,
    outputs: String,
    backlog: Arc<Backlog>,
) -> Outcome<Measured> {
    let (mut own, mut open) = (nothing(), producer.begin().await?);
    loop {
        let jobs = tokio::select! {
            biased;
            () = backlog.ended() => break,
            jobs = async { worker.lock().await.next_jobs(jobs_max).await } => jobs,
        };
        let (jobs, began) = (jobs.ok_or_else(|| Failure::failed("a worker has ended"))??, Instant::now());
        let error = match commit(open, &jobs, &outputs).await {
            Ok(next) => {
                let counted = &jobs[..backlog.count(jobs.len() as u64) as usize];
                own.latencies.record(began.elapsed(), counted.len() as u64);
                own.records += counted.len() as u64;
                own.bytes +=
                    counted.iter().filter_map(|job| job.record().value_bytes()).map(|it| it.len() as u64).sum::<u64>();
                open = next;
                continue;
            }
            Err(error) => error,
        };
        if error.kind() != ErrorKind::Abortable {
            return Err(error.into());
        }
        own.errors += jobs.len() as u64;
        open = producer.begin().await?;
    }
    open.abort().await?;
    Ok(own)
}

async fn commit<'a>(open: Transaction<'a>, jobs: &[Job], outputs: &str) -> flowstone_client::Result<Transaction<'a>> {
    for job in jobs {
        open.accept(job);
        let _told_by_commit = open.send(Record::to(outputs).value(job.record().value_bytes())).await?;
    }
    open.commit_and_begin().await
}
