//! Positions that no longer fit the state or the source.

use std::time::Duration;

use flowstone_streams::ErrorKind;
use flowstone_test_support::{soon, until};

use super::scene::{Scene, assert_says, counting, counts};

const AT_STATE: &str = "flowstone streams resume app --at state";
const AT_GROUP: &str = "flowstone streams resume app --at group";
const RESET: &str = "flowstone streams reset app";

/// Returns a scene whose app has counted three records, and has stopped before a fourth.
async fn three_of_four() -> Scene {
    let scene = Scene::new(1).await;
    scene.send(["a", "a", "a"]).await;
    scene.run(counting(scene.app("state"))).await;
    scene.send(["a"]).await;
    scene
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_position_stops_the_app_with_both_ways_out() {
    let scene = three_of_four().await;
    scene.command("flowstone group seek app --to start");
    let error = scene.failure(counting(scene.app("state"))).await;
    assert_says(&error, ErrorKind::Positions, &["partition 0 of `words`", "state is at offset", "was moved to"]);
    assert_eq!(scene.counts().await, counts(&[("a", 3)]));
    scene.follow(&error, AT_STATE);
    scene.run(counting(scene.app("state"))).await;

    scene.command("flowstone group seek app --to start");
    scene.follow(&scene.failure(counting(scene.app("state"))).await, AT_GROUP);
    scene.run_to(counting(scene.app("state")), &counts(&[("a", 8)])).await;
}

/// A group that expires is deleted too.
#[tokio::test(flavor = "multi_thread")]
async fn expired_position_stops_the_app_until_it_is_resumed() {
    let scene = three_of_four().await;
    scene.command("flowstone group delete app");
    // Without a standby, the app keeps its place in the group after an orderly stop. After this error it must not.
    let error = scene.failure(counting(scene.app("state").standbys(0).session_timeout(Duration::from_secs(60)))).await;
    assert_says(&error, ErrorKind::Positions, &["partition 0 of `words`", "has expired", AT_GROUP]);
    assert_eq!(scene.counts().await, counts(&[("a", 3)]));
    scene.follow(&error, AT_STATE);
    scene.run(counting(scene.app("state"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn source_made_again_stops_the_app_with_both_ways_out() {
    let scene = three_of_four().await;
    let make_again = async || {
        let old = scene.brokers.client.topic_id("words").await.unwrap();
        scene.command("flowstone topic delete words --yes");
        scene.command("flowstone topic create words -p 1");
        until("the new topic", async || scene.brokers.client.topic_id("words").await.is_ok_and(|id| id != old)).await;
        scene.send(["a"; 5]).await;
        let error = scene.failure(counting(scene.app("state"))).await;
        assert_says(&error, ErrorKind::Positions, &["partition 0 of `words`", "deleted and created again"]);
        error
    };
    let error = make_again().await;
    assert_eq!(scene.counts().await, counts(&[("a", 3)]));
    scene.follow(&error, AT_GROUP);
    scene.run_to(counting(scene.app("state")), &counts(&[("a", 8)])).await;

    scene.follow(&make_again().await, RESET);
    let running = scene.start(counting(scene.app("state"))).await;
    scene.expect_of(&running, &counts(&[("a", 5)])).await;

    scene.command("flowstone topic delete words --yes");
    assert_says(&soon("the failure", running.failed()).await, ErrorKind::Setup, &["flowstone topic create words"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn app_goes_on_with_its_undeleted_source_and_counts_each_record_once() {
    let scene = three_of_four().await;
    scene.command("flowstone cluster config set undelete.window=1d");
    let running = scene.start(counting(scene.app("state"))).await;
    scene.expect_of(&running, &counts(&[("a", 4)])).await;
    scene.command("flowstone topic delete words --yes");
    assert_says(&soon("the failure", running.failed()).await, ErrorKind::Setup, &["flowstone topic undelete"]);

    scene.command("flowstone topic undelete words");
    until("the topic", async || scene.brokers.client.topic_id("words").await.is_ok()).await;
    scene.send(["a"]).await;
    scene.run_to(counting(scene.app("state")), &counts(&[("a", 5)])).await;
}

/// Retention moves the start of a log as a trim does.
#[tokio::test(flavor = "multi_thread")]
async fn unread_records_that_are_gone_stop_the_app_and_are_named() {
    let scene = three_of_four().await;
    scene.send(["a", "b"]).await;
    let offsets: Vec<_> = scene.brokers.records("words").await.iter().map(|record| record.offset).collect();
    scene.brokers.client.admin().trim("words", 0, offsets[5]).await.unwrap();
    let error = scene.failure(counting(scene.app("state"))).await;
    let gone = format!("offsets {} to {} were deleted", offsets[3], offsets[4]);
    assert_says(&error, ErrorKind::Positions, &["partition 0 of `words`", &gone, RESET]);
    assert_eq!(scene.counts().await, counts(&[("a", 3)]));
    scene.follow(&error, "flowstone group seek app --topic words -p 0 --to start");
    scene.follow(&error, AT_GROUP);
    scene.run_to(counting(scene.app("state")), &counts(&[("a", 3), ("b", 1)])).await;
}
