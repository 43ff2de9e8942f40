//! Accepts inside transactions.

use flowstone_client::queue::Outcome;
use flowstone_client::{
    Client, ErrorCode, Isolation, Job, NewTopic, Record, StartAt, Transaction, TransactionalProducer,
};
use flowstone_test_support::{PATIENCE, soon};

use super::{LOCK, mail, next, progress, put, seen};

/// Begins a transaction that accepts `jobs`, and has stored `output`.
async fn accepting<'a>(producer: &'a mut TransactionalProducer, jobs: &[&Job], output: &str) -> Transaction<'a> {
    let transaction = producer.begin().await.unwrap();
    jobs.iter().for_each(|job| transaction.accept(job));
    transaction.send(Record::to("out").value(output.to_owned())).await.unwrap().await.unwrap();
    transaction
}

async fn assert_outputs(client: &Client, expected: &[&str]) {
    let consumer = client.consumer().partition("out", 0).start_at(StartAt::Earliest);
    let mut consumer = consumer.isolation(Isolation::ReadCommitted).build().await.unwrap();
    for value in expected {
        assert_eq!(soon("an output", consumer.next_record()).await.unwrap().unwrap().value_text(), *value);
    }
}

#[tokio::test]
async fn job_and_its_output_count_together_or_not_at_all() {
    let (_broker, client) = mail(&[(LOCK, "1h")]).await;
    client.admin().create_topic(NewTopic::new("out").partitions(1)).await.unwrap();
    let mut producer = client.producer().transactional_id("mailer").build().await.unwrap();
    let mut worker = client.queue("mail").jobs_max(2).start().await.unwrap();

    // An abort leaves the job with the program, and a commit uses it up.
    put(&client, 0, ["a"]).await;
    let job = next(&mut worker).await;
    accepting(&mut producer, &[&job], "aborted").await.abort().await.unwrap();
    accepting(&mut producer, &[&job, &job], "a").await.commit().await.unwrap();
    let twice = accepting(&mut producer, &[&job], "twice").await.commit().await;
    assert_eq!(twice.unwrap_err().code(), ErrorCode::TransactionAborted);
    assert_eq!(job.release().await.unwrap_err().code(), ErrorCode::LockLost);
    progress(&client, |it| it.lag == 0).await;

    // One lost lock aborts the transaction, which does not run again. Both jobs come back.
    put(&client, 0, ["b", "c"]).await;
    let (jobs, mut runs) = ([next(&mut worker).await, next(&mut worker).await], 0);
    client.queue("mail").settle(&[(jobs[0].receipt(), Outcome::Release)]).await.unwrap();
    let late = producer.transaction(async |t| {
        runs += 1;
        jobs.iter().for_each(|job| t.accept(job));
        t.send(Record::to("out").value("late")).await?;
        Ok(())
    });
    assert_eq!((late.await.unwrap_err().code(), runs), (ErrorCode::TransactionAborted, 1));

    // A job that is dropped before the commit is not released.
    for _ in jobs {
        let job = next(&mut worker).await;
        assert_eq!(seen(&job).1, 2);
        let transaction = accepting(&mut producer, &[&job], "again").await;
        drop(job);
        transaction.commit().await.unwrap();
    }
    progress(&client, |it| it.lag == 0).await;
    assert_outputs(&client, &["a", "again", "again"]).await;
    worker.close(PATIENCE).await.unwrap();
}
