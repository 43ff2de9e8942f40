//! Brokers that die during a commit, or lose a part of a changelog.

use std::fs;
use std::time::Duration;

use flowstone_chaos::{HANG, Link, Node};
use flowstone_client::{OffsetSpec, TransactionState};
use flowstone_streams::ErrorKind;
use flowstone_test_support::{until, until_within};

use super::scene::{CHANGELOG, Scene, assert_says, counting, counts, numbered_words};

#[tokio::test(flavor = "multi_thread")]
async fn death_of_coordinator_or_leader_during_commit_counts_each_record_once() {
    let mut scene = Scene::of(3, &[("words", 1), ("counts", 1)]).await;
    let admin = scene.brokers.client.admin();
    let running = scene.start(counting(scene.app("state"))).await;
    let id = admin.list_transactions(None).await.unwrap().remove(0).transactional_id;
    for kills_coordinator in [true, false] {
        scene.send(["a"]).await;
        scene.expect_of(&running, &scene.recount().await).await;
        scene.brokers.cluster.start_all().unwrap();
        scene.brokers.cluster.wait_healthy().unwrap();
        let victim = match kills_coordinator {
            true => admin.describe_transaction(&id).await.unwrap().coordinator,
            false => scene.brokers.cluster.wait_leader(CHANGELOG, 0, None).unwrap(),
        };
        // Slow replication keeps a transaction open for long enough to see it.
        let slow = Link { delay: Duration::from_millis(40), ..Link::default() };
        for (from, to) in [(1, 2), (2, 3), (3, 1), (2, 1), (3, 2), (1, 3)] {
            scene.brokers.cluster.network().set(Node::Broker(from), Node::Broker(to), slow);
        }
        until("an open transaction", async || {
            scene.send(["a", "b"]).await;
            admin.describe_transaction(&id).await.unwrap().summary.state == TransactionState::Ongoing
        })
        .await;
        scene.brokers.cluster.broker(victim).kill().unwrap();
        scene.brokers.cluster.network().heal();
    }
    scene.send(["a", "b"]).await;
    scene.expect_of(&running, &scene.recount().await).await;
    running.stop().await.unwrap();
    // The changelog has the same state.
    scene.send(["a", "b"]).await;
    scene.run(counting(scene.app("restored"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changelog_recovered_with_loss_stops_the_app_until_it_is_resumed() {
    lose_commit_and_resume(0).await;
}

/// These brokers have no dense offsets, so each new leader takes an offset.
#[tokio::test(flavor = "multi_thread")]
async fn loss_in_changelog_is_noticed_although_elections_have_taken_the_lost_offsets() {
    lose_commit_and_resume(3).await;
}

async fn lose_commit_and_resume(elections_after_recovery: usize) {
    let mut scene = Scene::of(3, &[("words", 1), ("counts", 1)]).await;
    // With a long session, the task runs on through the outage.
    let running = scene.start(counting(scene.app("state").session_timeout(HANG))).await;
    scene.send(["a"]).await;
    scene.expect_of(&running, &counts(&[("a", 1)])).await;
    let topic_id = scene.brokers.client.topic_id(CHANGELOG).await.unwrap();
    let admin = scene.brokers.client.admin();
    until("the commit's marker", async || !scene.brokers.records(CHANGELOG).await.is_empty()).await;
    // A broker that has led the partition has all of it.
    until("broker 3 as the leader", async || admin.transfer_leader(CHANGELOG, 0, Some(3)).await.is_ok()).await;
    scene.brokers.cluster.broker(3).terminate(HANG).unwrap();
    // This is the smallest commit that can be lost.
    scene.send(["a"]).await;
    let before_loss = scene.recount().await;
    scene.expect_of(&running, &before_loss).await;

    // Broker 1 keeps all but the changelog, of which only the older copy on broker 3 is left.
    let cluster = &mut scene.brokers.cluster;
    cluster.broker(1).kill().unwrap();
    cluster.broker(2).kill().unwrap();
    cluster.remove(2);
    fs::remove_dir_all(cluster.broker(1).data_dir().join("topics").join(topic_id)).unwrap();
    cluster.start(1).unwrap();
    cluster.start(3).unwrap();
    cluster.eventually(&["partition", "recover", CHANGELOG, "0", "--from", "3", "--yes"]).unwrap();
    for _ in 0..elections_after_recovery {
        let end = [(CHANGELOG, 0, OffsetSpec::End)];
        until("a leader", async || admin.list_offsets_linearizable(&end).await.is_ok()).await;
        cluster.broker(3).kill().unwrap();
        cluster.start(3).unwrap();
    }

    until("leaders and a coordinator after the outage", async || {
        let ends = ["words", "counts", CHANGELOG].map(|topic| (topic, 0, OffsetSpec::End));
        admin.list_offsets_linearizable(&ends).await.is_ok() && admin.describe_group("app").await.is_ok()
    })
    .await;

    // The next commit has more records than were lost.
    scene.send(numbered_words(40)).await;
    let place = format!("partition 0 of `{CHANGELOG}`");
    let words = [place.as_str(), "no longer fit", "`flowstone streams reset app`"];
    // A commit that the outage has interrupted may wait for a whole session first.
    let commit = until_within(HANG * 2, "the app's failure", async || scene.counts().await.len() > before_loss.len());
    let error = tokio::select! {
        error = running.failed() => error,
        () = commit => panic!("the app has committed on top of the loss"),
    };
    assert_says(&error, ErrorKind::Positions, &words);
    // One process has more than the changelog. The other has only the positions to compare with.
    for folder in ["state", "empty"] {
        assert_says(&scene.failure(counting(scene.app(folder))).await, ErrorKind::Positions, &words);
    }
    assert_eq!(scene.counts().await, before_loss);

    scene.follow(&error, "flowstone streams resume app --at group");
    scene.send(["a"]).await;
    let left = numbered_words(40).map(|word| (word, 1)).chain([("a".to_owned(), 2)]);
    scene.run_to(counting(scene.app("state")), &left.collect()).await;
}
