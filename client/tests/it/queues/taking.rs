//! Jobs without a worker: `take` and `settle`.

use std::time::{Duration, Instant};

use flowstone_client::ErrorCode;
use flowstone_client::queue::{JOBS_MAX, Outcome, Receipt, Settled};
use flowstone_test_support::{PATIENCE, until};

use super::{described, mail, progress, put};

#[tokio::test]
async fn receipts_are_settled_by_another_client_with_a_result_each() {
    let (broker, client) = mail(&[]).await;
    put(&client, 0, 0..5).await;
    let taken = client.queue("mail").take(3, Duration::ZERO).await.unwrap();
    assert_eq!((taken.lock_time, taken.deliveries_max), (Duration::from_secs(30), 5));
    let values: Vec<_> = taken.jobs.iter().map(|job| job.record.value_text()).collect();
    assert_eq!(values, ["0", "1", "2"]);
    assert_eq!(progress(&client, |_| true).await.open.locked, 3);

    let [a, b, c]: [Receipt; 3] = [0, 1, 2].map(|index| taken.jobs[index].receipt.to_string().parse().unwrap());
    let queue = broker.client().await.unwrap().queue("mail");
    let settle = async |settlements: &[(Receipt, Outcome)]| -> Vec<Settled> {
        queue.settle(settlements).await.unwrap().into_iter().map(Result::unwrap).collect()
    };
    assert_eq!(settle(&[(c, Outcome::Renew), (b, Outcome::Release), (a, Outcome::Accept)]).await, [Settled::Done; 3]);
    let again = settle(&[(c, Outcome::Accept), (a, Outcome::Accept), (b, Outcome::Accept)]).await;
    assert_eq!(again, [Settled::Done, Settled::AlreadyFinished, Settled::LockLost]);
    assert_eq!(settle(&[]).await, []);

    let rest = queue.take(JOBS_MAX, Duration::ZERO).await.unwrap().jobs;
    assert_eq!(rest.iter().map(|job| job.deliveries).collect::<Vec<_>>(), [2, 1, 1]);
}

#[tokio::test]
async fn take_waits_for_a_record_and_keeps_its_limits() {
    let (_broker, client) = mail(&[]).await;
    let (queue, began) = (client.queue("mail").bytes_max(25), Instant::now());
    assert!(queue.take(1, Duration::from_millis(200)).await.unwrap().jobs.is_empty());
    assert!(began.elapsed() >= Duration::from_millis(200));
    let (taken, ()) = tokio::join!(queue.take(9, PATIENCE), put(&client, 0, ["ten bytes."; 4]));
    assert!((1..=2).contains(&taken.unwrap().jobs.len()));
    let open = progress(&client, |_| true).await.open_jobs;
    assert!(open.iter().map(|job| job.deliveries).sum::<u32>() <= 2, "{open:?}");

    for count in [0, JOBS_MAX + 1] {
        assert_eq!(queue.take(count, Duration::ZERO).await.unwrap_err().code(), ErrorCode::InvalidRequest);
    }
    assert_eq!(client.queue("absent").take(1, PATIENCE).await.unwrap_err().code(), ErrorCode::UnknownQueue);
    assert_eq!(client.queue("absent").settle(&[]).await.unwrap_err().code(), ErrorCode::UnknownQueue);
}

#[tokio::test]
async fn cancelled_take_gives_back_what_it_got() {
    let (_broker, client) = mail(&[]).await;
    let queue = client.queue("mail");
    let mut take = Box::pin(queue.take(2, PATIENCE));
    tokio::select! {
        taken = &mut take => panic!("{taken:?}"),
        () = until("the worker", async || described(&client).await.workers.len() == 1) => {}
    }
    put(&client, 0, ["a"]).await;
    progress(&client, |it| it.open.locked == 1).await;
    drop(take);
    assert_eq!(progress(&client, |it| it.open.available == 1).await.open_jobs[0].deliveries, 0);
}
