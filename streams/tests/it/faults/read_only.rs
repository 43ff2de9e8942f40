//! Apps that only read: up to an end, or on from there.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use flowstone_client::schemas::{Format, RegisterSchema, Source};
use flowstone_client::{AlterTopic, Record};
use flowstone_streams::{App, BoxError, ErrorKind, Key, Reading, Stream, Topic, Value, Window};
use flowstone_test_support::{soon, until};

use super::scene::{Scene, WORDS, assert_says, counts, numbered_words};

/// The least that an app takes. A quarter of it is for state.
const MEMORY: usize = 16 << 20;

/// Returns the sorted results.
async fn all<K: Key, V: Value + Ord>(reading: &mut Reading<K, V>) -> Vec<(K, V)> {
    let mut all = Vec::new();
    while let Some(results) = soon("results", reading.next()).await.unwrap() {
        all.extend(results.into_iter().map(|(key, value)| (key, value.unwrap())));
    }
    all.sort();
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn once_reads_the_committed_records_of_its_start_with_any_number_of_workers() {
    let scene = Scene::of(1, &[("words", 5), ("names", 2)]).await;
    let client = &scene.brokers.client;
    scene.send(numbered_words(300).chain(numbered_words(100))).await;
    let mut producer = client.producer().transactional_id("open").build().await.unwrap();
    let transaction = producer.begin().await.unwrap();
    transaction.send(Record::to("words").key("aborted").value("")).await.unwrap();
    transaction.flush().await.unwrap();
    transaction.abort().await.unwrap();
    scene.brokers.send([Record::to("names").key("word-7").value("seven")]).await;

    for workers in [1, 2, 7] {
        let app = App::new("query").workers(workers);
        let names = app.table(WORDS.named("names"));
        let named = app.stream(WORDS).shuffle().lookup_newest(&names, |_, name| name.cloned());
        let sums = named.with_key().key_by(|(word, name)| name.clone().unwrap_or(word.clone())).count("counts");
        let mut expected = scene.recount().await;
        let seven = expected.remove("word-7").unwrap();
        expected.insert("seven".to_owned(), seven);
        let mut reading = app.read_once(client, sums.results()).await.unwrap();
        scene.send(numbered_words(10)).await;
        assert_eq!(all(&mut reading).await, Vec::from_iter(expected), "{workers} workers");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_state_goes_through_full_queues_into_a_folder_that_is_limited_and_removed() {
    let scene = Scene::new(4).await;
    scene.send(numbered_words(40)).await;
    let parent = scene.brokers.path("spill");
    let folders = || std::fs::read_dir(&parent).map_or(0, Iterator::count);
    let start = async |disk_max| {
        let app = App::new("query").memory(MEMORY).workers(2).state_dir(&parent).spill_max(disk_max);
        let many = app.stream(WORDS).with_key().flat_map(|(word, _)| (0..50).map(move |n| format!("{word}.{n}")));
        let table = many.key_by(String::clone).map(|key| key.repeat(1000)).to_table("rows");
        let is_whole = table.with_key().map(|(key, value)| value == key.repeat(1000));
        app.read_once(&scene.brokers.client, is_whole.results()).await.unwrap()
    };
    let mut reading = start(u64::MAX).await;
    let rows = all(&mut reading).await;
    assert_eq!((rows.len(), rows.iter().filter(|(_, is_whole)| *is_whole).count()), (2000, 2000));
    reading.stop().await;
    assert!(parent.is_dir() && folders() == 0);

    let mut reading = start(1 << 20).await;
    for _ in 0..2 {
        assert_says(&soon("the limit", reading.next()).await.unwrap_err(), ErrorKind::LocalState, &["1048576 bytes"]);
    }
    drop(reading);
    until("the end of the folder", async || folders() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn app_waits_for_its_reader_and_can_be_stopped_halfway() {
    static MADE: AtomicUsize = AtomicUsize::new(0);

    let scene = Scene::new(1).await;
    scene.send(numbered_words(2000)).await;
    let app = App::new("query").memory(MEMORY);
    let many = app.stream(WORDS).flat_map(|_| 0..100).map(|_| MADE.fetch_add(1, Ordering::Relaxed));
    let mut reading = app.read_once(&scene.brokers.client, many.results()).await.unwrap();
    let taken = soon("the first results", reading.next()).await.unwrap().unwrap().len();
    until("results that wait", async || MADE.load(Ordering::Relaxed) > taken).await;
    // Another app reads all meanwhile.
    let other = App::new("other");
    let count = other.stream(WORDS).flat_map(|_| 0..100).key_by(|_| ()).count("all").results();
    assert_eq!(all(&mut other.read_once(&scene.brokers.client, count).await.unwrap()).await, [((), 200_000)]);
    soon("the stop", reading.stop()).await;
    assert!(MADE.load(Ordering::Relaxed) < 50_000, "{MADE:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_results_come_in_small_batches_from_records_tables_and_lookups() {
    let scene = Scene::new(1).await;
    scene.send(numbered_words(100)).await;
    type Steps = fn(&App) -> Stream<String, ()>;
    let steps: [Steps; 3] = [
        |app| app.stream(WORDS).map(drop),
        |app| app.stream(WORDS).count("counts").at_end().map(drop),
        |app| {
            let words = app.stream(WORDS);
            words.lookup_newest(&words.shuffle().count("counts"), |_, _| ())
        },
    ];
    for (number, steps) in steps.into_iter().enumerate() {
        let app = App::new("query").memory(MEMORY);
        // They only claim their size.
        let large = steps(&app).weigh(2 << 20, |()| 1 << 20);
        let (mut reading, mut count) = (app.read_once(&scene.brokers.client, large.results()).await.unwrap(), 0);
        while let Some(batch) = soon("results", reading.next()).await.unwrap() {
            assert!(batch.len() <= 4, "{} results of steps {number}", batch.len());
            count += batch.len();
        }
        assert_eq!(count, 100);
    }

    let app = App::new("query");
    let large = app.stream(WORDS).flat_map(|_| [(); 3]).weigh(2 << 20, |()| 1 << 20);
    let mut reading = app.read_once(&scene.brokers.client, large.results()).await.unwrap();
    assert_says(&soon("the limit", reading.next()).await.unwrap_err(), ErrorKind::BadRecord, &["at once"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_stays_small_although_its_reader_fills_it() {
    static QUEUED: AtomicUsize = AtomicUsize::new(0);

    let scene = Scene::new(1).await;
    scene.send(numbered_words(400)).await;
    let app = App::new("query").memory(MEMORY);
    let counts = app.stream(WORDS).count("counts");
    let large = counts.at_end().map(|_| (QUEUED.fetch_add(1, Ordering::Relaxed), "a".repeat(50_000)));
    let queued = large.shuffle().map(|_| QUEUED.fetch_sub(1, Ordering::Relaxed));
    let queued = queued.lookup_newest(&counts, |queued, _| queued);
    let queued = all(&mut app.read_once(&scene.brokers.client, queued.results()).await.unwrap()).await;
    assert_eq!(queued.len(), 400);
    assert!(queued.iter().all(|(_, count)| *count < 200), "{queued:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn records_have_the_schemas_that_they_name_and_bad_ones_stop_or_are_counted() {
    let scene = Scene::new(1).await;
    let client = &scene.brokers.client;
    let request = RegisterSchema::new("other", Source::new(Format::Avro, r#""long""#));
    let id = client.schemas().register(request).await.unwrap().version.id;
    let framed = |id: i32| [&[0][..], &id.to_be_bytes(), &[84]].concat();
    scene.brokers.send([framed(id), framed(999), b"plain".to_vec()].map(|it| Record::to("words").value(it))).await;
    let offsets: Vec<_> = scene.brokers.records("words").await.iter().map(|record| record.offset).collect();
    let start = async |app: App| {
        app.call_steps("`FROM words`");
        let values = app.records(Topic::raw("words").with_value_schemas(), |record| {
            let json = record.value_schema()?.map(|(_, schema, payload)| schema.decode_for(&schema, payload).unwrap());
            Ok::<_, BoxError>(Some((record.offset, record.key.is_none(), json)))
        });
        app.read_once(client, values.results()).await.unwrap()
    };
    let error = start(App::new("query")).await.next().await.unwrap_err();
    let place = format!("`FROM words` cannot take the record at offset {} of partition 0 of topic `words`", offsets[1]);
    assert_eq!(error.to_string(), format!("{place}: its value names schema 999, which the registry does not have"));

    let mut reading = start(App::new("query").dead_letters("none")).await;
    assert_eq!(
        all(&mut reading).await,
        [((), (offsets[0], true, Some("42".to_owned()))), ((), (offsets[2], true, None))]
    );
    assert_eq!(reading.counts().bad, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_gives_changes_and_corrections_counts_late_records_and_notices_new_partitions() {
    let scene = Scene::new(2).await;
    let client = &scene.brokers.client;
    let send = async |times: &[i64]| {
        let record = |time: &i64| Record::to("words").partition(0).key("a").value("").timestamp_millis(*time);
        scene.brokers.send(times.iter().map(record)).await;
    };
    send(&[1000, 1500]).await;
    let app = App::new("query").quiet_after(Some(Duration::from_millis(100)));
    let windows = app.stream(WORDS).shuffle().window(Window::tumbling(Duration::from_secs(1)).grace(Duration::ZERO));
    let mut windows = app.follow(client, windows.count("counts").map(|it| it.value).results()).await.unwrap();
    assert_eq!(soon("the window", windows.next()).await.unwrap().unwrap(), [("a".to_owned(), Some(2))]);
    send(&[5, 1700]).await;
    assert_eq!(soon("the correction", windows.next()).await.unwrap().unwrap(), [("a".to_owned(), Some(3))]);
    assert_eq!(windows.counts().late, 1);

    let app = App::new("query");
    let sums = app.stream(WORDS).shuffle().count("counts").filter(|count| *count < 5);
    let (mut sums, mut rows) = (app.follow(client, sums.results()).await.unwrap(), BTreeMap::new());
    for wanted in [counts(&[("a", 4)]), counts(&[])] {
        while rows != wanted {
            for (key, count) in soon("a change", sums.next()).await.unwrap().unwrap() {
                rows.remove(&key);
                rows.extend(count.map(|count| (key, count)));
            }
        }
        send(&[0]).await;
    }
    client.admin().alter_topic(AlterTopic::new("words").partitions(3)).await.unwrap();
    assert_says(&soon("the error", sums.next()).await.unwrap_err(), ErrorKind::Setup, &["more partitions"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn example_of_the_manual_ends_also_without_records_and_creates_nothing() -> Result<(), BoxError> {
    let scene = Scene::new(3).await;
    let (client, mut found) = (scene.brokers.client.clone(), Vec::new());
    for words in [&[][..], &["a", "a"]] {
        scene.send(words.iter().copied()).await;
        let app = App::new("query");
        let counts = app.stream(WORDS).shuffle().count("counts");
        let mut reading = app.read_once(&client, counts.results()).await?;
        while let Some(rows) = reading.next().await? {
            found.extend(rows);
        }
    }
    assert_eq!(found, [("a".to_owned(), Some(2))]);
    assert!(client.admin().list_topics().await?.iter().all(|topic| !topic.name.starts_with("query")));
    Ok(())
}
