//! Administration of queues, and what a worker notices of it.

use flowstone_client::admin::QueuePosition;
use flowstone_client::{AlterQueue, ErrorCode, NewQueue, NewTopic, Record, SeekQueue};
use flowstone_test_support::{PATIENCE, soon};

use super::{LOCK, described, mail, next, progress, put, seen};

#[tokio::test]
async fn queue_is_listed_altered_moved_and_deleted_under_its_worker() {
    let (_broker, client) = mail(&[]).await;
    let admin = client.admin();
    let again = admin.create_queue(NewQueue::new("mail").topic("jobs")).await;
    assert_eq!(again.unwrap_err().code(), ErrorCode::QueueAlreadyExists);
    admin.create_queue(NewQueue::new("planned").topic("jobs").validate_only(true)).await.unwrap();
    put(&client, 0, ["a"]).await;
    progress(&client, |it| it.lag == 1).await;
    let [listed] = &admin.list_queues(false).await.unwrap()[..] else { panic!("not one queue") };
    assert_eq!((listed.queue.name.as_str(), &listed.figures), ("mail", &None));
    assert_eq!(listed.queue.topics[0].topic_id, Some(client.topic_id("jobs").await.unwrap()));
    assert_eq!(admin.list_queues(true).await.unwrap()[0].figures.as_ref().unwrap().lag, Some(1));

    let mut worker = client.queue("mail").worker_name("ada").start().await.unwrap();
    next(&mut worker).await.accept().await.unwrap();
    assert_eq!(described(&client).await.workers[0].name, "ada");
    let seek = SeekQueue::new("mail").to(None, None, QueuePosition::Start);
    assert_eq!(admin.seek_queue(seek.clone()).await.unwrap_err().code(), ErrorCode::GroupNotEmpty);
    assert_eq!(admin.seek_queue(seek.force(true)).await.unwrap()[0].to, 0);
    let job = next(&mut worker).await;
    assert_eq!(seen(&job), ("a".into(), 1));
    job.accept().await.unwrap();

    admin.create_topic(NewTopic::new("more")).await.unwrap();
    let altered = admin.alter_queue(AlterQueue::new("mail").add_topic("more").set(LOCK, "45000")).await.unwrap();
    assert!(altered.configs.iter().any(|config| config.key == LOCK && config.value == "45000"));
    client.producer().build().await.unwrap().send(Record::to("more").value("b")).await.unwrap().await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!((&*job.record().topic, worker.lock_time().as_secs()), ("more", 45));

    assert_eq!(admin.delete_queue("mail", false).await.unwrap_err().code(), ErrorCode::GroupNotEmpty);
    admin.delete_queue("mail", true).await.unwrap();
    assert_eq!(soon("the end", worker.next_job()).await.unwrap().unwrap_err().code(), ErrorCode::UnknownQueue);
    assert!(worker.next_job().await.is_none() && job.is_lock_lost());
    assert_eq!(job.accept().await.unwrap_err().code(), ErrorCode::UnknownQueue);
    worker.close(PATIENCE).await.unwrap();
    assert_eq!(client.queue("mail").start().await.unwrap_err().code(), ErrorCode::UnknownQueue);
}
