//! Queues on a standby.

use flowstone_client::admin::NewQueue;
use flowstone_client::queue::Outcome as JobOutcome;

use super::*;

async fn take(client: &Client, queue: &str, count: usize) -> Vec<flowstone_client::queue::TakenJob> {
    client.queue(queue).take(count, PATIENCE).await.unwrap().jobs
}

#[tokio::test(flavor = "multi_thread")]
async fn promoted_queue_starts_at_the_lowest_unfinished_offset_with_its_settings() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    for topic in ["t", "dead"] {
        from.admin().create_topic(NewTopic::new(topic)).await.unwrap();
    }
    send(&from, "t", 0, &["a", "b", "c", "d"]).await.unwrap();
    let queue = NewQueue::new("q").topic("t").config("flowstone.order", "key");
    from.admin().create_queue(queue.config("errors.deadletterqueue.topic.name", "dead")).await.unwrap();
    let file = file(&source, &destination, "prefix = 'dc.'");
    let _copier = run(&file);
    sync(&to).await;

    // The destination has the name of this one already.
    to.admin().create_queue(NewQueue::new("dc.own").topic("dc.t")).await.unwrap();
    from.admin()
        .create_queue(NewQueue::new("own").topic("t").config("share.auto.offset.reset", "latest"))
        .await
        .unwrap();
    let jobs = take(&from, "q", 4).await;
    let accepted = [0, 2].map(|index| (jobs[index].receipt, JobOutcome::Accept));
    from.queue("q").settle(&accepted).await.unwrap();
    assert!(matches!(finish(&file, quick(), all()).await, Outcome::Promoted { .. }));

    let copied = to.admin().describe_queue("dc.q", 0).await.unwrap().queue;
    assert_eq!((copied.is_ordered, copied.dead_letter_topic.as_deref()), (true, Some("dc.dead")));
    for (queue, expected) in [("dc.q", &[1, 2, 3][..]), ("dc.own", &[0, 1, 2, 3])] {
        assert_eq!(Vec::from_iter(take(&to, queue, 4).await.iter().map(|job| job.receipt.offset())), expected);
    }
}
