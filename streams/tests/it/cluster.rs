//! Apps in this process, against real brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::{AlterTopic, Partitioner, Record};
use flowstone_streams::{App, Found, FoundRange, Keys, TaskState, Timestamp, Topic, Window, Windowed, json, text};
use flowstone_test_support::until;

use crate::support::{self, Brokers};

const LINES: Topic<(), String> = Topic::new("lines", text());
const COUNTS: Topic<String, u64> = Topic::new("counts", json());

fn word_count(brokers: &Brokers, folder: &str) -> App {
    let app = App::new("words").state_dir(brokers.path(folder));
    let words = app.stream(LINES).flat_map(|line| line.split(' ').map(str::to_owned).collect::<Vec<_>>());
    words.key_by(Clone::clone).count("counts").to(COUNTS);
    app
}

async fn expect_counts(brokers: &Brokers, wanted: &[(&str, u64)]) {
    let wanted: BTreeMap<_, _> = wanted.iter().map(|(word, count)| (word.to_string(), count.to_string())).collect();
    until("the counts", async || {
        let records = brokers.records("counts").await;
        let counts = records.iter().map(|it| (support::text(it.key_bytes()), support::text(it.value_bytes())));
        counts.collect::<BTreeMap<_, _>>() == wanted
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn counts_go_on_after_restart_and_on_another_machine() {
    let brokers = Brokers::with(&[("lines", 3), ("counts", 2)]).await;
    for (round, folder) in (1..).zip(["first", "first", "second"]) {
        brokers.send([Record::to("lines").value("a b a"), Record::to("lines").partition(2).value("c")]).await;
        let app = word_count(&brokers, folder).session_timeout(Duration::from_secs(3));
        let running = app.start(&brokers.client).await.unwrap();
        expect_counts(&brokers, &[("a", 2 * round), ("b", round), ("c", round)]).await;
        until("the query", async || {
            running.get::<_, u64>("counts", &"a".to_owned()).await.unwrap() == Found::Here(Some(2 * round))
        })
        .await;
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn joins_and_queries_follow_the_partitioners_of_their_topics() {
    const NAMES: Topic<String, String> = Topic::new("names", text());
    const VISITS: Topic<String, String> = Topic::new("visits", text());
    let brokers = Brokers::with(&[("names", 3), ("visits", 3), ("counts", 1)]).await;
    for (topic, partitioner) in [("names", "crc32"), ("visits", "fnv1a")] {
        let change = AlterTopic::new(topic).set("flowstone.key.partitioner", partitioner);
        brokers.client.admin().alter_topic(change).await.unwrap();
    }
    let keys = ["a", "b", "c", "d", "e", "f"];
    let joining = |is_shuffled: bool| {
        let app = App::new("joining").state_dir(brokers.path("joining"));
        let visits = if is_shuffled { app.stream(VISITS).shuffle() } else { app.stream(VISITS) };
        visits.lookup(&app.table(NAMES), |_, name| name.map_or(0, |name| name.len() as u64)).to(COUNTS);
        app
    };
    let refusal = joining(false).start(&brokers.client).await.err().unwrap().to_string();
    assert!(refusal.contains("crc32") && refusal.contains("fnv1a") && refusal.contains("shuffle"), "{refusal}");
    let visit = async || brokers.send(keys.map(|key| Record::to("visits").key(key).value("visit"))).await;
    brokers.send(keys.map(|key| Record::to("names").key(key).value("name").timestamp_millis(1))).await;
    visit().await;
    let running = joining(true).start(&brokers.client).await.unwrap();
    expect_counts(&brokers, &keys.map(|key| (key, 4))).await;
    running.stop().await.unwrap();

    // Behind a shuffle, the state stays where the source's partitioner has put it.
    for (count, is_shuffled) in [(2, false), (3, true)] {
        visit().await;
        let app = App::new("counting").state_dir(brokers.path("counting"));
        let visits = if is_shuffled { app.stream(VISITS).shuffle() } else { app.stream(VISITS) };
        visits.count("counts").to(COUNTS);
        let running = app.start(&brokers.client).await.unwrap();
        expect_counts(&brokers, &keys.map(|key| (key, count))).await;
        for key in keys.map(str::to_owned) {
            until("the query", async || {
                running.get::<_, u64>("counts", &key).await.unwrap() == Found::Here(Some(count))
            })
            .await;
        }
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn second_process_takes_half_of_the_tasks_and_follows_the_rest() {
    let brokers = Brokers::with(&[("lines", 4), ("counts", 1)]).await;
    let start = async |name: &str| {
        let client =
            flowstone_client::Client::builder(brokers.cluster.servers()).client_id(name).connect().await.unwrap();
        word_count(&brokers, name).standbys(1).start(&client).await.unwrap()
    };
    let first = start("first").await;
    brokers.send([Record::to("lines").value("a b")]).await;
    expect_counts(&brokers, &[("a", 1), ("b", 1)]).await;
    let second = start("second").await;
    for running in [&first, &second] {
        until("two tasks of each stage, and two standbys", async || {
            let count = |state| running.status().iter().filter(|task| task.state == state).count();
            (count(TaskState::Running), count(TaskState::Standby)) == (4, 2)
        })
        .await;
    }
    let key = "a".to_owned();
    let answers = [first.get::<_, u64>("counts", &key).await.unwrap(), second.get("counts", &key).await.unwrap()];
    let (here, elsewhere) = (Found::Here(Some(1)), |name: &str| Found::Elsewhere(name.to_owned()));
    assert!(answers == [here.clone(), elsewhere("first")] || answers == [elsewhere("second"), here], "{answers:?}");
    let (mut rows, mut missing) = (Vec::new(), Vec::new());
    for (running, other) in [(&first, "second"), (&second, "first")] {
        let found = running.range::<String, u64>("counts", &Keys::range(..)).await.unwrap();
        let FoundRange::Part(page, tasks) = found else { panic!("half of the tasks gave {found:?}") };
        assert!(tasks.iter().all(|task| task.owner.as_deref() == Some(other)), "{tasks:?}");
        rows.extend(page.rows);
        missing.extend(tasks.iter().map(|task| task.number));
    }
    rows.sort();
    missing.sort_unstable();
    assert_eq!((rows, missing), (vec![("a".to_owned(), 1), ("b".to_owned(), 1)], vec![0, 1, 2, 3]));
    first.stop().await.unwrap();
    brokers.send([Record::to("lines").value("a b")]).await;
    expect_counts(&brokers, &[("a", 2), ("b", 2)]).await;
    second.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn window_behind_shuffle_closes_when_partitions_are_quiet() {
    const WINDOWS: Topic<String, Windowed<u64>> = Topic::new("windows", json());
    let brokers = Brokers::with(&[("lines", 3), ("windows", 1)]).await;
    brokers.send([1000, 1500].map(|time| Record::to("lines").partition(1).value("a").timestamp_millis(time))).await;
    let app = App::new("windows").state_dir(brokers.path("state")).quiet_after(Some(Duration::from_secs(1)));
    app.stream(LINES)
        .key_by(Clone::clone)
        .window(Window::tumbling(Duration::from_secs(1)))
        .count("seconds")
        .to(WINDOWS);
    let running = app.start(&brokers.client).await.unwrap();
    let result = until("the window", async || brokers.records("windows").await.pop()).await;
    assert_eq!(support::text(result.value_bytes()), r#"{"start":1000,"end":2000,"value":2,"is_final":true}"#);
    let (key, window) =
        ("a".to_owned(), Windowed { start: Timestamp(1000), end: Timestamp(2000), value: 2_u64, is_final: true });
    let kept = Found::Here(Some(vec![window]));
    until("the kept window", async || running.windows_since("seconds", &key, Timestamp(0)).await.unwrap() == kept)
        .await;
    assert_eq!(running.windows::<_, u64>("seconds", &key).await.unwrap(), Found::Here(None));
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: on a busy machine, a commit can take until the app sends its time again"]
async fn idle_app_with_timed_shuffle_has_no_lag() {
    let brokers = Brokers::with(&[("lines", 3), ("windows", 1)]).await;
    brokers.send([Record::to("lines").partition(1).value("a").timestamp_millis(1000)]).await;
    let app = App::new("windows").state_dir(brokers.path("state")).quiet_after(Some(Duration::from_secs(1)));
    let counts = app.stream(LINES).key_by(Clone::clone).window(Window::tumbling(Duration::from_secs(1)));
    counts.count("seconds").to(Topic::<String, Windowed<u64>>::new("windows", json()));
    let running = app.start(&brokers.client).await.unwrap();
    until("the window", async || brokers.records("windows").await.pop()).await;
    // The idle app goes on sending its time through the shuffle.
    until("a lag that stays at 0", async || {
        let mut lag = 0;
        for _ in 0..4 {
            let admin = brokers.client.admin();
            let group = admin.describe_group("windows").await.unwrap();
            lag += admin.lag_of(&group).await.unwrap().iter().map(|it| it.lag).sum::<u64>();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        lag == 0
    })
    .await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn query_for_key_of_another_partitioner_gives_its_value_or_an_error() {
    const VISITS: Topic<String, String> = Topic::new("visits", text());
    let brokers = Brokers::with(&[("visits", 2)]).await;
    let keys: Vec<String> = (0..16).map(|number| format!("k{number}")).collect();
    let wrong = |key: &str| 1 - Partitioner::partition_for_key(key.as_bytes(), 2);
    brokers.send(keys.iter().map(|key| Record::to("visits").partition(wrong(key)).key(&**key).value("x"))).await;
    let start = async |name: &str| {
        let app = App::new("strays").state_dir(brokers.path(name)).quiet_after(None);
        let visits = app.stream(VISITS);
        let _ = (visits.count("counts"), visits.window(Window::tumbling(Duration::from_secs(86_400))).count("days"));
        app.start(&brokers.client).await.unwrap()
    };
    let first = start("first").await;
    for key in &keys {
        until("the count", async || first.get::<_, u64>("counts", key).await.unwrap() == Found::Here(Some(1))).await;
        until("the window", async || matches!(first.windows::<_, u64>("days", key).await, Ok(Found::Here(Some(_)))))
            .await;
    }
    assert_eq!(first.get::<_, u64>("counts", &"none".to_owned()).await.unwrap(), Found::Here(None));

    let second = start("second").await;
    until("an error that names the remedy", async || {
        let answers = [first.get::<_, u64>("counts", &keys[0]).await, second.get("counts", &keys[0]).await];
        assert!(!answers.iter().any(|answer| matches!(answer, Ok(Found::Here(None)))), "{answers:?}");
        answers.iter().any(|answer| answer.as_ref().is_err_and(|it| it.to_string().contains("key.partitioner")))
    })
    .await;
    first.stop().await.unwrap();
    second.stop().await.unwrap();
}
