//! The part of a worker of `flowstone verify queue --transactions` that commits its jobs with their outputs.

use super::Checked;
use flowstone_checker::queue::{Answer, DeliveryId, Settlement};
use flowstone_client::{ErrorKind, Job, Record, Result, Transaction, TransactionalProducer};
use tokio::sync::mpsc;

/// One in this many transactions is aborted after its outputs are stored, and then runs again.
const ABORT_EVERY: u64 = 20;

/// A job that has run, and is to be accepted.
pub(super) type Done = (Job, DeliveryId);

/// Commits the jobs that arrive in `done`, as many together as have arrived.
pub(super) async fn commit_all(
    queue: &Checked,
    topic: &str,
    mut producer: TransactionalProducer,
    mut done: mpsc::UnboundedReceiver<Done>,
) -> Result<()> {
    let (mut jobs, mut number) = (Vec::new(), 0);
    while done.recv_many(&mut jobs, usize::MAX).await > 0 {
        number += 1;
        jobs.iter().for_each(|(_, delivery)| queue.history().settling(*delivery, Settlement::Accept));
        let committed = commit(&mut producer, topic, &jobs, number % ABORT_EVERY == 0).await;
        let answer = match &committed {
            Ok(()) => Answer::Confirmed,
            Err(error) if error.kind() == ErrorKind::Abortable => Answer::Refused,
            Err(_) => Answer::Missing,
        };
        jobs.drain(..).for_each(|(_, delivery)| queue.history().answered(delivery, answer));
        if answer == Answer::Missing {
            return committed;
        }
    }
    Ok(())
}

async fn commit(producer: &mut TransactionalProducer, topic: &str, jobs: &[Done], aborts_first: bool) -> Result<()> {
    if aborts_first {
        let transaction = fill(producer, topic, jobs).await?;
        transaction.flush().await?;
        transaction.abort().await?;
    }
    fill(producer, topic, jobs).await?.commit().await
}

async fn fill<'a>(producer: &'a mut TransactionalProducer, topic: &str, jobs: &[Done]) -> Result<Transaction<'a>> {
    let transaction = producer.begin().await?;
    for (job, _) in jobs {
        transaction.accept(job);
        let _told_by_commit = transaction.send(Record::to(topic).value(job.record().value_bytes())).await?;
    }
    Ok(transaction)
}
