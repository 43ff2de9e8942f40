//! Jobs whose keys are erased.

use std::path::{Path, PathBuf};

use flowstone_api::keys_client::KeysClient;
use flowstone_protocol::pb::JobOutcome;
use flowstone_protocol::{ErrorCode, pb};
use tonic::transport::Endpoint;

use crate::queues::support::*;
use crate::queues::world::{Topic, World, soon, until};

/// Erases the key `ann`, and waits until the status says that its records are gone.
async fn erase(world: &World, topic: &Topic) {
    let mut calls = KeysClient::new(channel(world, 1));
    let keys = vec![pb::KeyToErase { key: "ann".into(), records: 1, ..Default::default() }];
    let request = pb::EraseKeysRequest { topic_id: topic.id.clone(), keys, ..Default::default() };
    soon("an erasure", calls.erase_keys(request)).await.expect("begun");
    until("the end of the erasure", async || {
        let request = pb::DescribeErasureRequest { topic_id: topic.id.clone(), key: "ann".into() };
        let status = calls.describe_erasure(request).await.expect("described").into_inner().replicas.remove(0);
        if status.is_disk_done { Ok(()) } else { Err(format!("{status:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn erased_job_in_memory_is_finished_and_its_tombstone_comes_only_on_request() {
    let (world, jobs) = mail(&[(DEAD_LETTERS, "dead"), (LOCK, "1h"), NO_BACKOFF]).await;
    let dead = create_topic(&world, "dead", 1, &[]).await;
    let asking = [(DEAD_LETTERS, "dead"), ("flowstone.deliver.erasures", "true")];
    create_queue(&world, "asking", &["jobs"], &asking).await.expect("created");
    let records = [("ann", "locked"), ("ann", "released"), ("ann", "unread"), ("bob", "kept")];
    put_batch(&world, &jobs, 0, keyed(&records, &[])).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let taken = worker.take(2).await;
    worker.settle(&taken[1..], JobOutcome::Release).await;

    erase(&world, &jobs).await;
    worker.try_settle(settle_jobs(&taken[..1], JobOutcome::Reject)).await.expect("answered");
    put_batch(&world, &jobs, 0, keyed(&[("ann", "new")], &[])).await;
    let rest = worker.take(2).await;
    assert_eq!(values(&rest), ["kept", "new"]);
    worker.accept(&rest).await;
    finished(&world, "mail").await;

    let mut worker = Worker::join(&world, 1, "asking").await;
    let mut all = worker.take(3).await;
    assert!(all[1].record.is_erasure(), "{all:?}");
    worker.settle(&[all.remove(1)], JobOutcome::Reject).await;
    worker.accept(&all).await;
    finished(&world, "asking").await;
    assert_eq!(read_all(&world, &dead, 0).await, []);
    counted(&world, "removed", 0).await;
}

/// Returns the files below `folder` that contain `text`.
fn files_with(folder: &Path, text: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            files.extend(files_with(&path, text));
        } else if String::from_utf8_lossy(&std::fs::read(&path).unwrap_or_default()).contains(text) {
            files.push(path);
        }
    }
    files
}

#[tokio::test(flavor = "multi_thread")]
async fn reason_for_rejecting_an_erased_job_leaves_the_files_and_that_of_another_key_stays() {
    // The dead-letter topic is missing, so rejected jobs stay in the queue with their reasons.
    let (world, jobs) = mail(&[(DEAD_LETTERS, "dead"), (LOCK, "1h")]).await;
    put_batch(&world, &jobs, 0, keyed(&[("ann", "1"), ("bob", "2"), ("ann", "3")], &[])).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let taken = worker.take(3).await;
    let rejection = |job: usize, reason: &str| {
        let mut rejection = settle_jobs(&taken[job..=job], JobOutcome::Reject);
        rejection.settlements[0].reason = reason.to_owned();
        rejection
    };
    worker.try_settle(rejection(0, "Ann's address is wrong")).await.expect("answered");
    worker.try_settle(rejection(1, "Bob's address is wrong")).await.expect("answered");
    let folder = &world.places[&1].dir;
    assert!(!files_with(folder, "Ann's address").is_empty());

    erase(&world, &jobs).await;
    worker.try_settle(rejection(2, "Ann's address is still wrong")).await.expect("answered");
    let dead = create_topic(&world, "dead", 1, &[]).await;
    // The queue passes the erasure's tombstone only while a worker asks for jobs.
    worker.credit(1);
    finished(&world, "mail").await;

    assert_eq!(files_with(folder, "Ann's address"), Vec::<PathBuf>::new());
    let letters = read_all(&world, &dead, 0).await;
    assert!(letters.len() == 1 && format!("{letters:?}").contains("Bob's address is wrong"), "{letters:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn erased_job_that_waits_for_a_slow_stream_is_not_sent() {
    let (world, jobs) = mail(&[(LOCK, "1h")]).await;
    let endpoint = Endpoint::from_shared(format!("http://{}", world.running[&1].client_addr)).expect("an address");
    let narrow = endpoint.initial_stream_window_size(16 << 10).connect_lazy();
    let mut slow = Worker::join_on(narrow, "mail").await.expect("joined");
    slow.credit(9);
    // The first records fill the connection's buffers.
    let large = "-".repeat(450_000);
    for (count, record) in (1..).zip([("bob", &*large), ("bob", &large), ("bob", &large), ("ann", "secret")]) {
        put_batch(&world, &jobs, 0, keyed(&[record], &[])).await;
        until("a delivery", async || match metric(&world, 1, &["flowstone_queue_deliveries_total"]).await {
            delivered if delivered == count => Ok(()),
            delivered => Err(format!("{delivered} of {count}")),
        })
        .await;
    }
    erase(&world, &jobs).await;
    assert_refused(slow.ended().await, ErrorCode::Overloaded, "erased");
    assert!(slow.jobs.iter().all(|job| job.offset < 3));
    let unsent = Worker::join(&world, 1, "mail").await.take(3 - slow.jobs.len() as u32).await;
    assert!(unsent.iter().all(|job| job.offset < 3 && job.deliveries == 1));
}
