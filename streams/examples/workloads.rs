//! The programs that `tests/peers/run streams` measures beside those of `tests/peers/streams/Workloads.java`.
//!
//! A workload reads the topics `APP-in` and `APP-other`, and writes to `APP-out`. It prints `APP began MILLIS` at its
//! first record, or before its restore, and runs until its standard input ends.

#![allow(clippy::print_stdout, reason = "a program talks on stdout")]

use std::path::PathBuf;
use std::sync::Once;
use std::time::{Duration, UNIX_EPOCH};

use clap::{Parser, ValueEnum};
use flowstone_streams::{App, BoxError, Client, Codec, Key, Stream, Topic, Window, Within, bytes, json, text};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Parser)]
struct Options {
    workload: Workload,
    /// Addresses of the brokers
    #[arg(long, default_value = "127.0.0.1:7070")]
    server: String,
    /// Name of the app, and prefix of its topics
    #[arg(long)]
    app: String,
    /// Folder for local state
    #[arg(long)]
    state_dir: PathBuf,
    /// Threads that run tasks
    #[arg(long, default_value_t = 2)]
    workers: usize,
    /// Milliseconds between two commits
    #[arg(long, default_value_t = 100)]
    commit_ms: u64,
    /// MiB of memory for all stores
    #[arg(long)]
    memory_mib: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Workload {
    /// Count the words of lines
    WordCount,
    /// Count by key in windows of 60 s by 5 s
    Sliding,
    /// Join orders with their payments within an hour
    Join,
    /// Count by key, and write the counts above 1
    Restore,
    /// Keep a table, and look keys up in it
    Lookup,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let options = Options::parse();
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let client = Client::connect(&options.server).await?;
    let app = options.build();
    // The first record of `lookup` goes into a table, where no step sees it.
    if matches!(options.workload, Workload::Restore | Workload::Lookup) {
        begin(&options.app);
    }
    // A thread of its own, because the runtime would wait for a blocked read before it reports an error.
    let (ended, input_ended) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || ended.send(std::io::stdin().lines().count()));
    Ok(app.run_until(&client, async { drop(input_ended.await) }).await?)
}

impl Options {
    fn build(&self) -> App {
        let mut app = App::new(&self.app)
            .state_dir(&self.state_dir)
            .workers(self.workers)
            .commit_every(Duration::from_millis(self.commit_ms))
            // The input is old. Its time must not follow the clock.
            .quiet_after(None);
        if let Some(mib) = self.memory_mib {
            app = app.memory(mib << 20);
        }
        let other = || app.stream(self.topic::<String, _>("other", text()));
        match self.workload {
            Workload::WordCount => self
                .input::<()>(&app)
                .flat_map(|line| line.split(' ').map(str::to_owned).collect::<Vec<_>>())
                .key_by(String::clone)
                .count("counts")
                .to(self.topic("out", json())),
            Workload::Sliding => self
                .input::<String>(&app)
                .window(Window::sliding(60 * SECOND, 5 * SECOND).grace(Duration::ZERO))
                .count("counts")
                .to(self.topic("out", json())),
            Workload::Join => self
                .input(&app)
                .join("paid", &other(), Within::after(3600 * SECOND).grace(60 * SECOND), |order, payment| {
                    format!("{order} {payment}")
                })
                .to(self.topic("out", text())),
            Workload::Restore => self
                .input::<String>(&app)
                .count("counts")
                .changes()
                .filter(|count| *count > 1)
                .to(self.topic("out", json())),
            Workload::Lookup => other()
                .lookup(&app.table(self.topic("in", bytes())), |_, value| value.cloned().unwrap_or_default())
                .to(self.topic("out", bytes())),
        }
        app
    }

    fn input<K: Key>(&self, app: &App) -> Stream<K, String> {
        let name = self.app.clone();
        app.stream(self.topic("in", text())).map(move |value| {
            begin(&name);
            value
        })
    }

    fn topic<K: Key, V>(&self, suffix: &str, codec: Codec<V>) -> Topic<K, V> {
        Topic::new("", codec).named(format!("{}-{suffix}", self.app))
    }
}

/// Prints the time of its first call.
fn begin(app: &str) {
    static BEGAN: Once = Once::new();
    BEGAN.call_once(|| println!("{app} began {}", UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()));
}
