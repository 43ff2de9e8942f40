//! Records that an app cannot take, and steps that fail on them.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::{AlterTopic, Record};
use flowstone_streams::{App, BoxError, ErrorKind, Running, Stream, Timestamp, Topic, Value, Window, json, text};
use flowstone_test_support::until;
use serde::{Deserialize, Serialize};

use super::scene::{CHANGELOG, COUNTS, Scene, WORDS, assert_says, count, counting, counts, long_words};

const SECOND: Duration = Duration::from_secs(1);
const TOPICS: &[(&str, i32)] = &[("words", 1), ("counts", 1), ("bad", 1)];

/// Returns how an error names the last record of `words`.
async fn last_record(scene: &Scene) -> String {
    let last = scene.brokers.records("words").await.pop().unwrap();
    format!("the record at offset {} of partition {} of topic `words`", last.offset, last.partition)
}

/// Returns the headers of the dead letters, once there are this many.
async fn dead_letters(scene: &Scene, count: usize) -> Vec<BTreeMap<String, String>> {
    let letters = until("the dead letters", async || {
        Some(scene.brokers.records("bad").await).filter(|letters| letters.len() == count)
    });
    let text = crate::support::text;
    let letters = letters.await;
    letters
        .iter()
        .map(|it| it.headers.iter().map(|(key, value)| (text(Some(key)), text(value.as_deref()))).collect())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn undecodable_value_or_null_key_stops_the_app_or_becomes_dead_letter() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Order {
        cents: u64,
    }
    const ORDERS: Topic<String, Order> = Topic::new("words", json());
    let orders = |app: App| {
        app.stream(ORDERS).count("seen").to(COUNTS);
        app
    };
    let scene = Scene::of(1, TOPICS).await;
    // The letter without a key must fit there too.
    let compacted = AlterTopic::new("bad").set("cleanup.policy", "compact");
    scene.brokers.client.admin().alter_topic(compacted).await.unwrap();
    let order = || Record::to("words").key("a").value(r#"{"cents":1}"#);
    let bad = [(order().value(b"\xff{"), "its value is no `Order`"), (order().key(None::<&str>), "it has no key")];
    for (round, (record, reason)) in (1..).zip(bad) {
        scene.brokers.send([order(), record]).await;
        let error = scene.failure(orders(scene.app("state"))).await;
        assert_says(&error, ErrorKind::BadRecord, &[&last_record(&scene).await, reason, "`dead_letters`"]);
        scene.run_to(orders(scene.app("state").dead_letters("bad")), &counts(&[("a", round as u64)])).await;

        let headers = dead_letters(&scene, round).await.pop().unwrap();
        let sent = scene.brokers.records("words").await.pop().unwrap();
        let letter = scene.brokers.records("bad").await.pop().unwrap();
        assert_eq!((letter.key_bytes(), letter.value_bytes()), (sent.key_bytes().or(Some(&[])), sent.value_bytes()));
        assert!(headers["flowstone.error"].contains(reason), "{headers:?}");
        let place = ["topic", "partition", "offset"].map(|name| headers[&format!("flowstone.{name}")].clone());
        assert_eq!(place, ["words", "0", &sent.offset.to_string()]);
    }
    let limit = async |bytes: &str| {
        scene.brokers.client.admin().alter_topic(AlterTopic::new("bad").set("max.message.bytes", bytes)).await.unwrap()
    };
    limit("1023").await;
    let error = scene.failure(orders(scene.app("state").dead_letters("bad"))).await;
    assert_says(&error, ErrorKind::Setup, &["`max.message.bytes` to 1024"]);
    limit("1024").await;
    let large = "x".repeat(5000);
    scene.brokers.send([order().key(&large).value(&large).header("own", &large), order()]).await;
    scene.run_to(orders(scene.app("state").dead_letters("bad")), &counts(&[("a", 3)])).await;
    assert_eq!(dead_letters(&scene, 3).await[2]["flowstone.key-cut-from"], "5000");
}

#[tokio::test(flavor = "multi_thread")]
async fn result_too_large_for_its_topic_names_its_record() {
    const COPIES: Topic<String, String> = Topic::new("bad", text());
    let scene = Scene::of(1, TOPICS).await;
    scene.brokers.send([Record::to("words").key("a").value("x")]).await;
    let app = counting(scene.app("state"));
    app.stream(WORDS).map(|_| long_words(3000).concat()).to(COPIES);
    let error = scene.failure(app).await;
    assert_says(&error, ErrorKind::BadRecord, &[&last_record(&scene).await, "`bad`"]);
    assert!(scene.counts().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn step_that_panics_or_hangs_is_named_and_leaves_nothing_half_done() {
    let scene = Scene::new(1).await;
    scene.send(["a"]).await;
    scene.run(counting(scene.app("state"))).await;
    scene.brokers.send(["", "", "poison"].map(|value| Record::to("words").key("a").value(value))).await;
    let (place, here) = (last_record(&scene).await, file!());

    // The count has taken the record before the step gets it.
    let app = counting(scene.app("state"));
    let _ = app.stream(WORDS).map(|value| assert!(value.is_empty(), "no poison, please"));
    let error = scene.failure(app).await;
    assert_says(&error, ErrorKind::Step, &[&format!("`map` at {here}:"), "panicked", &place, "no poison, please"]);
    scene.assert_nothing_half_committed().await;

    let app = counting(scene.app("state").call_timeout(Duration::from_millis(300)));
    let _ = app.stream(WORDS).map_async(4, |value| async move {
        if value.is_empty() { Ok::<_, BoxError>(()) } else { std::future::pending().await }
    });
    let error = scene.failure(app).await;
    assert_says(&error, ErrorKind::Step, &[&format!("`map_async` at {here}:"), &place, "300ms", "`call_timeout`"]);
    scene.assert_nothing_half_committed().await;
    assert!(scene.counts().await["a"] < 4);
    scene.run(counting(scene.app("state"))).await;
}

/// Writes the count of each window of a second, under its word.
fn count_seconds<V: Value>(words: &Stream<String, V>) {
    words.window(Window::tumbling(SECOND)).count("seen").map(|window| window.value).to(COUNTS);
}

fn word_at(word: &str, time: i64) -> Record<'_> {
    Record::to("words").key(word).value("").timestamp_millis(time)
}

/// The client refuses a timestamp of -1, and the broker one of 2262. So the times are in the values.
#[tokio::test(flavor = "multi_thread")]
async fn time_of_1970_is_late_and_times_of_2262_or_minus_one_are_refused() {
    const TIMES: Topic<String, i64> = Topic::new("words", json());
    const IN_2262: i64 = i64::MAX / 1_000_000;
    let (scene, now) = (Scene::of(1, TOPICS).await, Timestamp::now().0);
    let app = || {
        let app = scene.app("state").quiet_after(None);
        count_seconds(&app.stream(TIMES).event_time(|time| Timestamp(*time)));
        app
    };
    let at = |time: i64| Record::to("words").key("a").value(time.to_string());
    scene.brokers.send([at(now), at(now), at(5)]).await;
    for (round, (time, reason)) in (1..).zip([(IN_2262, "more than a day ahead"), (-1, "before 1970")]) {
        scene.brokers.send([at(time)]).await;
        let error = scene.failure(app()).await;
        assert_says(&error, ErrorKind::BadRecord, &[&last_record(&scene).await, &format!("time is {time}"), reason]);
        scene.run_to(app().dead_letters("bad"), &counts(&[])).await;
        assert!(dead_letters(&scene, round).await[round - 1]["flowstone.error"].contains(reason));
    }
    // The window is still open.
    scene.brokers.send([at(now), at(now + 1000)]).await;
    let running = scene.start(app()).await;
    scene.expect_of(&running, &counts(&[("a", 3)])).await;
    until("one late record", async || running.status().iter().map(|task| task.late_records).eq([1])).await;
    running.stop().await.unwrap();
}

fn times(running: &Running) -> BTreeMap<String, Option<i64>> {
    running.status().into_iter().map(|task| (task.task, task.time.map(|time| time.0))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_a_day_behind_holds_windows_back_and_loses_nothing() {
    let (scene, now) = (Scene::new(2).await, Timestamp::now().0);
    let (yesterday, later) = (now - 86_400_000, now + 1000);
    let sent = [("a", now, 0), ("end", later, 0), ("old", yesterday, 1)];
    scene.brokers.send(sent.map(|(word, time, partition)| word_at(word, time).partition(partition))).await;
    let app = scene.app("state").quiet_after(None);
    count_seconds(&app.stream(WORDS).shuffle());
    let running = scene.start(app).await;
    let shuffle = [("app.words.shuffle/0", yesterday), ("app.words.shuffle/1", yesterday)];
    let wanted = shuffle.into_iter().chain([("words/0", later), ("words/1", yesterday)]);
    let wanted: BTreeMap<_, _> = wanted.map(|(task, time)| (task.to_owned(), Some(time))).collect();
    until("the times", async || (times(&running) == wanted).then_some(()).ok_or(format!("{:?}", times(&running))))
        .await;
    scene.expect_of(&running, &counts(&[])).await;

    scene.brokers.send([word_at("a", now).partition(1), word_at("end", later).partition(1)]).await;
    scene.expect_of(&running, &counts(&[("old", 1), ("a", 2)])).await;
    assert_eq!(scene.brokers.records("counts").await.len(), 2);
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn state_value_over_one_megabyte_names_store_and_key() {
    let scene = Scene::new(1).await;
    let large = "x".repeat(600_000);
    scene.brokers.send([Record::to("words").key("greedy").value(&large)]).await;
    let joining = || {
        let app = scene.app("state");
        let words = app.stream(WORDS);
        count(&words);
        words.fold("all", |all: &mut String, value| all.push_str(&value));
        app
    };
    scene.run(joining()).await;
    scene.brokers.send([Record::to("words").key("greedy").value(&large)]).await;
    let error = scene.failure(joining()).await;
    assert_says(&error, ErrorKind::Step, &["key \"greedy\" in store `all`", "1000000 is the limit", "keep less"]);
    assert_eq!(scene.counts().await, counts(&[("greedy", 1)]));
    scene.assert_nothing_half_committed().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn key_with_half_of_all_records_is_stored_once_per_commit_and_is_noted() {
    let scene = Scene::new(2).await;
    scene.send((0..10_000).map(|at| if at % 2 == 0 { "hot".to_owned() } else { format!("word-{}", at % 100) })).await;
    scene.run(counting(scene.app("state"))).await;
    let changes = scene.brokers.records(CHANGELOG).await;
    assert!(changes.iter().filter(|change| change.key_text().ends_with("hot")).count() < 100);
    until("the note for `describe`", async || {
        scene.brokers.records("app.tasks").await.iter().any(|it| it.value_text().contains(r#""hot_key":["\"hot\"""#))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backlog_finds_the_newest_rows_of_a_table_that_was_filled_after_it() {
    const PRICES: Topic<String, u64> = Topic::new("prices", json());
    for (is_shuffled, is_moved) in [(false, false), (true, false), (true, true)] {
        let scene = Scene::of(1, &[("words", 1), ("prices", 1), ("counts", 1)]).await;
        let now = Timestamp::now().0;
        scene.brokers.send([word_at("a", now - 10_000_000)]).await;
        let price =
            |(value, age): (&'static str, i64)| Record::to("prices").key("a").value(value).timestamp_millis(now - age);
        scene.brokers.send([("1", 20_000_000), ("7", 0)].map(price)).await;
        let app = scene.app("state");
        let prices = if is_shuffled { app.table(PRICES).shuffle() } else { app.table(PRICES) };
        let words = app.stream(WORDS).with_key();
        let words = if is_moved { words.key_by(|(word, _)| word.clone()) } else { words };
        words.lookup_newest(&prices, |_, price| price.copied().unwrap_or(0)).to(COUNTS);
        scene.run_to(app, &[("a".to_owned(), 7)].into()).await;
        if is_moved {
            // The record has waited in its shuffle.
            assert!(scene.brokers.records("app.words.prices.newest.changelog").await.is_empty());
        }
    }
}
