//! A cluster with an app that counts words, and the checks that the tests of faults share.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use flowstone_chaos::Setup;
use flowstone_client::{ErrorCode, Record};
use flowstone_streams::{App, Error, ErrorKind, Running, Stream, Topic, json, text};
use flowstone_test_support::{soon, until};

use crate::support::Brokers;

/// The key is the word.
pub(super) const WORDS: Topic<String, String> = Topic::new("words", text());
pub(super) const COUNTS: Topic<String, u64> = Topic::new("counts", json());
/// The changelog of [`count`].
pub(super) const CHANGELOG: &str = "app.seen.changelog";

pub(super) type Counts = BTreeMap<String, u64>;

pub(super) struct Scene {
    pub(super) brokers: Brokers,
}

/// Returns the options for brokers that start quickly, and pass assignments on quickly.
pub(super) fn setup(brokers: i32) -> Setup {
    let settings = ["cluster.internal_partitions=1", "storage.shards=1"];
    settings.into_iter().fold(Setup::new(brokers), Setup::set).set("group.heartbeat_interval=200ms")
}

/// Counts the records of each key into `counts`.
pub(super) fn count(words: &Stream<String, String>) {
    words.count("seen").to(COUNTS);
}

/// Adds the steps that count `words` right on its partitions.
pub(super) fn counting(app: App) -> App {
    count(&app.stream(WORDS));
    app
}

pub(super) fn counts(pairs: &[(&str, u64)]) -> Counts {
    pairs.iter().map(|(word, count)| ((*word).to_owned(), *count)).collect()
}

pub(super) fn numbered_words(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("word-{number}"))
}

/// Returns words of 1000 bytes that compress badly.
pub(super) fn long_words(count: usize) -> Vec<String> {
    let word = |_| (0..50).map(|_| format!("{:020}", rand::random::<u64>())).collect();
    (0..count).map(word).collect()
}

#[track_caller]
pub(super) fn assert_says(error: &Error, kind: ErrorKind, words: &[&str]) {
    assert_eq!(error.kind(), kind, "{error}");
    for word in words {
        assert!(error.to_string().contains(word), "no {word:?} in: {error}");
    }
}

pub(super) fn copy_folder(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
}

impl Scene {
    /// Starts one broker. `words` has this many partitions.
    pub(super) async fn new(partitions: i32) -> Self {
        Self::of(1, &[("words", partitions), ("counts", 1)]).await
    }

    pub(super) async fn of(brokers: i32, topics: &[(&str, i32)]) -> Self {
        Self { brokers: Brokers::of(setup(brokers), topics).await }
    }

    /// Returns the app without steps. With a standby it leaves its group when it stops, so that no test waits for a session
    /// to end.
    pub(super) fn app(&self, folder: &str) -> App {
        App::new("app").state_dir(self.brokers.path(folder)).standbys(1)
    }

    pub(super) async fn start(&self, app: App) -> Running {
        soon("the start", app.start(&self.brokers.client)).await.unwrap()
    }

    /// Runs an app until it fails.
    pub(super) async fn failure(&self, app: App) -> Error {
        soon("the app's failure", app.run(&self.brokers.client)).await.unwrap_err()
    }

    /// Runs an app until it has read all of `words`, and its counts are these.
    pub(super) async fn run_to(&self, app: App, wanted: &Counts) {
        let running = self.start(app).await;
        self.expect_of(&running, wanted).await;
        running.stop().await.unwrap();
    }

    /// Runs an app until its counts equal a plain recount.
    pub(super) async fn run(&self, app: App) {
        self.run_to(app, &self.recount().await).await;
    }

    pub(super) async fn send(&self, words: impl IntoIterator<Item: Into<String>>) {
        self.brokers.send(words.into_iter().map(|word| Record::to("words").key(word.into()).value(""))).await;
    }

    /// Runs a command of `flowstone`, whose arguments have no spaces.
    pub(super) fn try_command(&self, line: &str) -> Result<(), String> {
        let words: Vec<_> = line.split_whitespace().map(|word| word.trim_matches('\'')).collect();
        assert_eq!(words[0], "flowstone", "`{line}` is no command");
        let output = self.brokers.cluster.command(&words[1..]).output().unwrap();
        output.status.success().then_some(()).ok_or(format!("{line}: {}", String::from_utf8_lossy(&output.stderr)))
    }

    #[track_caller]
    pub(super) fn command(&self, line: &str) {
        self.try_command(line).unwrap();
    }

    /// Runs a command that the error names in backticks.
    #[track_caller]
    pub(super) fn follow(&self, error: &Error, line: &str) {
        assert!(error.to_string().contains(&format!("`{line}`")), "no `{line}` in: {error}");
        self.command(line);
    }

    /// Runs the commands that the error prints on lines of their own, and returns them.
    #[track_caller]
    pub(super) fn follow_all(&self, error: &Error) -> Vec<String> {
        let text = error.to_string();
        let lines: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("  ")).map(str::to_owned).collect();
        for line in &lines {
            self.command(line);
        }
        lines
    }

    /// Returns the group's positions in `words`, by partition.
    pub(super) async fn positions(&self) -> BTreeMap<i32, i64> {
        let offsets = match self.brokers.client.admin().describe_group("app").await {
            Err(error) if error.code() == ErrorCode::UnknownGroup => Vec::new(),
            described => described.unwrap().offsets,
        };
        offsets.iter().filter(|it| it.topic == "words").map(|it| (it.partition, it.offset)).collect()
    }

    /// Returns the newest committed count of each word.
    pub(super) async fn counts(&self) -> Counts {
        let records = self.brokers.records("counts").await;
        records.iter().map(|it| (it.key_text().into_owned(), it.value_text().parse().unwrap())).collect()
    }

    pub(super) async fn recount(&self) -> Counts {
        self.recount_where(|_, _| true).await
    }

    async fn recount_where(&self, is_counted: impl Fn(i32, i64) -> bool) -> Counts {
        let mut counts = Counts::new();
        for record in self.brokers.records("words").await.iter().filter(|it| is_counted(it.partition, it.offset)) {
            *counts.entry(record.key_text().into_owned()).or_default() += 1;
        }
        counts
    }

    /// Waits until the app has read all of `words`, and its counts are these.
    pub(super) async fn expect(&self, wanted: &Counts) {
        let records = self.brokers.records("words").await;
        let ends: BTreeMap<_, _> = records.iter().map(|it| (it.partition, it.offset + 1)).collect();
        until("the positions", async || {
            let positions = self.positions().await;
            let is_read = ends.iter().all(|(partition, end)| positions.get(partition) >= Some(end));
            is_read.then_some(()).ok_or(format!("{positions:?} instead of {ends:?}"))
        })
        .await;
        until("the counts", async || equal(&self.counts().await, wanted)).await;
    }

    /// As [`expect`](Self::expect), but panics at once if the app fails.
    pub(super) async fn expect_of(&self, running: &Running, wanted: &Counts) {
        tokio::select! {
            error = running.failed() => panic!("the app has stopped: {error}"),
            () = self.expect(wanted) => {}
        }
    }

    /// Checks that the counts of an app without a shuffle are those of the records before its positions.
    pub(super) async fn assert_nothing_half_committed(&self) {
        until("counts that fit the positions", async || {
            let positions = self.positions().await;
            let wanted = self.recount_where(|partition, offset| positions.get(&partition) > Some(&offset)).await;
            equal(&self.counts().await, &wanted)
        })
        .await;
    }
}

fn equal(found: &Counts, wanted: &Counts) -> Result<(), String> {
    let other = found.keys().chain(wanted.keys()).find(|word| found.get(*word) != wanted.get(*word));
    other.map_or(Ok(()), |word| Err(format!("{word:.20} has {:?} instead of {:?}", found.get(word), wanted.get(word))))
}
