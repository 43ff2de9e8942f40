//! Topics that are missing, grow or do not fit each other, and programs that do not fit what they have stored.

use std::time::Duration;

use flowstone_client::{OffsetSpec, Record};
use flowstone_streams::{App, ErrorKind, Topic, Window, text};
use flowstone_test_support::{soon, until};

use super::scene::{Scene, WORDS, assert_says, count, counting, counts, numbered_words};

const OTHERS: Topic<String, String> = Topic::new("others", text());
const SECOND: Duration = Duration::from_secs(1);

fn counting_behind_shuffle(app: App) -> App {
    count(&app.stream(WORDS).shuffle());
    app
}

/// Counts the words that the table `others` has.
fn counting_known(app: App, is_shuffled: bool) -> App {
    let (words, others) = (app.stream(WORDS), app.table(OTHERS));
    let words = if is_shuffled { words.shuffle() } else { words };
    count(&words.lookup(&others, |_, other| other.cloned()).flat_map(|other| other));
    app
}

/// Gives `words` four partitions, and waits until the test's client uses them.
async fn grow(scene: &Scene) {
    scene.command("flowstone topic alter words -p 4");
    until("the partitions", async || scene.brokers.client.partition_count("words").await.unwrap() == 4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_output_stops_the_app_and_prints_the_command_that_makes_it() {
    let scene = Scene::of(1, &[("words", 1)]).await;
    scene.send(["a"]).await;
    let error = counting(scene.app("state")).start(&scene.brokers.client).await.err().unwrap();
    assert_says(&error, ErrorKind::Setup, &["app `app`"]);
    assert_eq!(scene.brokers.client.admin().list_topics().await.unwrap().len(), 1);
    assert_eq!(scene.follow_all(&error), ["flowstone topic create counts"]);
    let running = scene.start(counting(scene.app("state"))).await;
    scene.expect_of(&running, &counts(&[("a", 1)])).await;

    scene.command("flowstone topic delete counts --yes");
    scene.send(["a"]).await;
    let error = soon("the failure", running.failed()).await;
    assert_says(&error, ErrorKind::Setup, &[]);
    assert_eq!(scene.follow_all(&error), ["flowstone topic create counts"]);
    scene.run(counting(scene.app("state"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn source_that_grows_behind_shuffle_changes_no_count() {
    let scene = Scene::new(2).await;
    let running = scene.start(counting_behind_shuffle(scene.app("state"))).await;
    scene.send(numbered_words(40)).await;
    scene.expect_of(&running, &scene.recount().await).await;
    grow(&scene).await;
    scene.send(numbered_words(40)).await;
    scene.expect_of(&running, &scene.recount().await).await;
    assert_eq!(scene.positions().await.len(), 4);
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn source_that_grows_under_state_stops_the_app_and_needs_a_shuffle() {
    let scene = Scene::new(2).await;
    let running = scene.start(counting(scene.app("state"))).await;
    scene.send(numbered_words(40)).await;
    scene.expect_of(&running, &scene.recount().await).await;
    grow(&scene).await;
    let error = soon("the failure", running.failed()).await;
    assert_says(&error, ErrorKind::Setup, &["`words` has 4 partitions", "is for 2", "keys have moved", ".shuffle()"]);
    scene.assert_nothing_half_committed().await;
    scene.send(numbered_words(40)).await;
    scene.run(counting_behind_shuffle(scene.app("state"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn join_of_unequal_partition_counts_needs_a_shuffle() {
    let scene = Scene::of(1, &[("words", 3), ("others", 2), ("counts", 1)]).await;
    let error = scene.failure(counting_known(scene.app("state"), false)).await;
    let joins = "`app` joins `others` (2 partitions) with `words` (3): equal keys do not meet";
    assert_says(&error, ErrorKind::Setup, &[joins, "`.shuffle()`"]);
    scene
        .brokers
        .send(numbered_words(40).map(|word| Record::to("others").key(word).value("").timestamp_millis(1)))
        .await;
    scene.send(numbered_words(40)).await;
    scene.run(counting_known(scene.app("state"), true)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn key_in_wrong_partition_of_join_is_named_and_needs_a_shuffle() {
    let scene = Scene::of(1, &[("words", 2), ("others", 2), ("counts", 1)]).await;
    scene.brokers.send([Record::to("others").key("a").value("").timestamp_millis(1)]).await;
    let right = scene.brokers.records("others").await[0].partition;
    scene.brokers.send([Record::to("words").key("a").value("").partition(1 - right)]).await;
    let offset = scene.brokers.records("words").await[0].offset;
    let error = scene.failure(counting_known(scene.app("state"), false)).await;
    let place = format!("offset {offset} of partition {} of topic `words`", 1 - right);
    let belongs = format!("its key \"a\" belongs into partition {right}");
    assert_says(&error, ErrorKind::BadRecord, &[&place, &belongs, "`.shuffle()`"]);
    scene.assert_nothing_half_committed().await;
    scene.run(counting_known(scene.app("state"), true)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_window_or_key_type_is_refused_and_new_name_is_accepted() {
    let scene = Scene::new(1).await;
    let windows = |name: &str, length: Duration| {
        let app = scene.app("state");
        let _ = app.stream(WORDS).window(Window::tumbling(length)).count(name);
        app
    };
    let by_length = |name: &str| {
        let app = scene.app("state");
        let _ = app.stream(WORDS).key_by(|value| value.len() as u64).window(Window::tumbling(SECOND)).count(name);
        app
    };
    scene.start(windows("first", SECOND)).await.stop().await.unwrap();
    let ways = ["the store `first`", "a new name", "`flowstone streams reset app`"];
    let error = scene.failure(windows("first", 2 * SECOND)).await;
    assert_says(&error, ErrorKind::Setup, &[&ways[..], &["windows of 1000 ms", "windows of 2000 ms"]].concat());
    let error = scene.failure(by_length("first")).await;
    assert_says(&error, ErrorKind::Setup, &[&ways[..], &["by `String`", "by `u64`"]].concat());
    scene.start(by_length("second")).await.stop().await.unwrap();
    scene.follow(&error, "flowstone streams reset app");
    scene.send(["a"]).await;
    scene.run(counting(windows("first", 2 * SECOND))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shuffle_is_trimmed_once_it_is_read() {
    let scene = Scene::new(1).await;
    scene.send(numbered_words(40)).await;
    let running = scene.start(counting_behind_shuffle(scene.app("state"))).await;
    scene.expect_of(&running, &scene.recount().await).await;
    until("the trim", async || {
        let offsets = scene.brokers.client.admin().topic_offsets("app.words.shuffle", OffsetSpec::End).await.unwrap();
        offsets[0].log_start >= 40
    })
    .await;
    running.stop().await.unwrap();
    scene.send(numbered_words(40)).await;
    scene.run(counting_behind_shuffle(scene.app("state"))).await;
}
