//! Versions of an app that follow each other, with records and state between them.

use std::time::Duration;

use flowstone_client::Record;
use flowstone_client::placement::KeyPartitioner;
use flowstone_streams::{App, ErrorKind};
use flowstone_test_support::until;

use super::scene::{COUNTS, Scene, WORDS, assert_says, count, counting, numbered_words};

fn shuffling(app: App, name: &str) -> App {
    count(&app.stream(WORDS).named(name).shuffle());
    app
}

#[tokio::test(flavor = "multi_thread")]
async fn shuffle_keeps_state_and_records_when_it_is_added_and_renamed() {
    let scene = Scene::new(4).await;
    // The producer follows another partitioner than the topic names.
    let place =
        |word: String| Record::to("words").partition(KeyPartitioner::Crc32.partition(word.as_bytes(), 4)).key(word);
    let send = async || scene.brokers.send(numbered_words(20).map(|word| place(word).value(""))).await;
    send().await;
    scene.run(counting(scene.app("state"))).await;
    numbered_words(4).for_each(|word| scene.command(&format!("flowstone streams get app seen {word}")));
    send().await;
    let running = scene.start(shuffling(scene.app("state"), "first")).await;
    scene.expect_of(&running, &scene.recount().await).await;

    let hasty = scene.app("other").session_timeout(Duration::from_secs(1));
    let error = scene.failure(shuffling(hasty, "second")).await;
    assert_says(&error, ErrorKind::Setup, &["1 other process", "no shuffle `app.first.shuffle`"]);
    running.stop().await.unwrap();

    // A value as a step writes it: its kind, its time, and MessagePack of a delay and an empty text.
    let unread = || Record::to("app.first.shuffle").key("left").value(&b"\0\0\0\0\0\0\0\0\0\x92\0\xa0"[..]);
    scene.brokers.send([unread()]).await;
    let error = scene.failure(shuffling(scene.app("state"), "second")).await;
    assert_says(&error, ErrorKind::Setup, &["would lose records", "1 record(s)", r#"`.named("first")`"#]);
    let mut wanted = scene.recount().await;
    wanted.insert("left".to_owned(), 1);
    scene.run_to(shuffling(scene.app("state"), "first"), &wanted).await;

    scene.brokers.send([unread()]).await;
    let error = scene.failure(shuffling(scene.app("state"), "second")).await;
    scene.follow(&error, "flowstone group seek app --topic app.first.shuffle --to end");
    scene.follow(&error, "flowstone streams resume app --at group");
    // A version without the store runs in between.
    let bare = scene.app("state");
    let _ = bare.stream(WORDS);
    scene.start(bare).await.stop().await.unwrap();
    let error = scene.failure(shuffling(scene.app("state"), "first")).await;
    assert_says(&error, ErrorKind::Setup, &["the store `seen`", "lacks the records"]);
    let mut dry_run = std::process::Command::new(env!("CARGO_BIN_EXE_flowstone-streams"));
    dry_run
        .args(["resume", "app", "--at", "group", "--dry-run"])
        .env("FLOWSTONE_SERVER", scene.brokers.cluster.servers());
    let said = String::from_utf8(dry_run.output().unwrap().stdout).unwrap();
    assert!(said.contains("Store `seen` may go on without the records"), "{said}");
    scene.follow(&error, "flowstone streams resume app --at group");
    send().await;
    wanted.extend(scene.recount().await);
    scene.run_to(shuffling(scene.app("state"), "first"), &wanted).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn app_of_an_earlier_format_keeps_its_state_and_gets_the_present_one_once_it_runs_alone() {
    /// What such an app has stored about itself.
    const ENTRY: &str = r#"{"format":1,"inputs":[{"topic":"words","is_shuffle":false,"is_timed":false}],
        "outputs":["counts"],"stores":["seen"],"sinks":[]}"#;
    let scene = Scene::new(1).await;
    let corrects = || {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_flowstone-streams"));
        command.args(["describe", "app", "-o", "json"]).env("FLOWSTONE_SERVER", scene.brokers.cluster.servers());
        serde_json::from_slice::<serde_json::Value>(&command.output().unwrap().stdout).unwrap()["corrects"].as_bool()
    };
    scene.send(numbered_words(5)).await;
    let running = scene.start(counting(scene.app("state"))).await;
    scene.expect_of(&running, &scene.recount().await).await;
    scene.brokers.send([Record::to("app.manifest").key("app").value(ENTRY)]).await;

    let error = scene.failure(counting(scene.app("other").session_timeout(Duration::from_secs(1)))).await;
    assert_says(&error, ErrorKind::Setup, &["1 other process", "the format with corrections"]);
    running.stop().await.unwrap();
    assert_eq!(corrects(), Some(false));

    scene.send(numbered_words(5)).await;
    scene.run(counting(scene.app("state"))).await;
    assert_eq!(corrects(), Some(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn lookup_is_not_removed_while_records_wait_in_it() {
    const CHANGELOG: &str = "app.words.counts.lookup.changelog";
    let scene = Scene::new(1).await;
    let looking = |by_time: bool| {
        let app = scene.app("state");
        let (words, counts) = (app.stream(WORDS), app.table(COUNTS));
        let _ = if by_time { words.lookup(&counts, |_, _| ()) } else { words.lookup_newest(&counts, |_, _| ()) };
        app
    };
    scene.start(looking(true)).await.stop().await.unwrap();
    // The description of a page: MessagePack of its id, that it is not told, and three times.
    let page = [&[0x95, 0x9c][..], &[0; 12], &[0xc2, 0, 0, 0]].concat();
    scene.brokers.send([Record::to(CHANGELOG).key(vec![6_u8; 13]).value(page)]).await;
    let error = scene.failure(looking(false)).await;
    assert_says(&error, ErrorKind::Setup, &["no lookup `words.counts.lookup`", "still wait"]);
    let way = format!("flowstone topic delete {CHANGELOG}");
    assert_says(&error, ErrorKind::Setup, &[&way]);
    scene.command(&format!("{way} --yes"));
    scene.start(looking(false)).await.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn other_fingerprint_is_refused_until_a_reset() {
    let scene = Scene::new(1).await;
    let version = |text: &str| {
        let app = counting(scene.app("state"));
        app.fingerprint(text);
        app
    };
    scene.send(["a"]).await;
    scene.run(version("first")).await;
    assert_says(&scene.failure(version("")).await, ErrorKind::Changed, &["has changed"]);
    scene.send(["a"]).await;
    scene.run(version("first")).await;
    let error = scene.failure(version("second")).await;
    scene.follow(&error, "flowstone streams reset app");
    let running = scene.start(version("second")).await;
    until("the count of both records", async || running.counts().written == 1).await;
    running.stop().await.unwrap();
}
