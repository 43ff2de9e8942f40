//! Tests that a broker can be killed with SIGKILL at any moment. No acknowledged record is lost, no record is
//! incomplete, and the broker is soon ready again.
//!
//! `FLOWSTONE_KILLS` sets the number of kills (default 3). `tests/kill-nine` kills 20 times and prints measurements.

use crate::daemon::{Daemon, Setup};
use crate::running::flowstone;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

fn kills() -> usize {
    std::env::var("FLOWSTONE_KILLS").ok().and_then(|count| count.parse().ok()).unwrap_or(3)
}

/// Returns the input line with this number. The line begins and ends with the number, so that a truncated line can be
/// detected.
fn line(number: usize) -> String {
    let filling = "abcdefghijklmnopqrstuvwxyz".repeat(1 + number % 7);
    format!("{number:09} {filling} {number:09}\n")
}

/// Returns the number of acknowledged records after which the broker is killed. The number differs in every round.
fn enough(round: usize) -> usize {
    1 + round * 7_919 % 40_000
}

#[test]
fn killed_broker_keeps_acknowledged_lines_whole() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().join("data");
    let mut broker = Daemon::start(&data);
    broker.run(&["topic", "create", "lines"]).ok();
    // Number of the next line to write. The log contains all acknowledged lines, and then perhaps lines that were in
    // flight. Each round continues where the log ended.
    let mut next = 0;
    for round in 0..kills() {
        let mut produce = broker.begin(&["produce", "lines", "-o", "json", "--timeout", "10s"]);
        let mut stdin = produce.child.stdin.take().expect("stdin is piped");
        let mut acknowledged = BufReader::new(produce.child.stdout.take().expect("stdout is piped")).lines();
        let from = next;
        let feeding = std::thread::spawn(move || {
            // Write lines until the producer gives up.
            for number in from.. {
                if stdin.write_all(line(number).as_bytes()).is_err() {
                    return;
                }
            }
        });
        // Kill the broker as soon as enough records are acknowledged, while more are in flight.
        let mut told = Vec::new();
        while told.len() < enough(round) {
            told.push(acknowledged.next().expect("acknowledgements come").expect("text"));
        }
        broker.kill();
        told.extend(acknowledged.map_while(Result::ok));
        feeding.join().expect("feeding does not panic");
        produce.end().fails(4, &["not acknowledged"]);

        broker = Daemon::start(&data);
        let read = broker.run(&["consume", "lines", "-e"]).text();
        let lines = read.split_inclusive('\n').count();
        let certain = from + told.len();
        assert!(lines >= certain, "round {round}: {certain} lines were acknowledged, {lines} are there");
        for (number, text) in read.split_inclusive('\n').enumerate() {
            assert_eq!(text, line(number), "round {round}");
        }
        // The lines are at the acknowledged offsets.
        let offsets = broker.run(&["consume", "lines", "-e", "-f", r"%o\n"]).text();
        let offsets: Vec<&str> = offsets.lines().skip(from).take(told.len()).collect();
        for (told, at) in told.iter().zip(&offsets) {
            let told: serde_json::Value = serde_json::from_str(told).expect("json");
            assert_eq!(told["offset"].to_string(), **at, "round {round}");
        }
        eprintln!(
            "round {round}: {} acknowledged, {} there, ready again after {:?}",
            told.len(),
            lines - from,
            broker.ready_after
        );
        next = lines;
    }
}

#[test]
fn producer_survives_kills_without_loss_or_duplicates() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().join("data");
    let setup = Setup::new(&data).at_one_address();
    let mut broker = setup.start();
    broker.run(&["topic", "create", "lines"]).ok();
    let mut produce = broker.begin(&["produce", "lines", "-o", "json", "--timeout", "120s"]);
    let mut stdin = produce.child.stdin.take().expect("stdin is piped");
    let mut acknowledged = BufReader::new(produce.child.stdout.take().expect("stdout is piped")).lines();
    let total = 20_000 * (kills() + 1);
    let feeding = std::thread::spawn(move || {
        for number in 0..total {
            stdin.write_all(line(number).as_bytes()).expect("produce reads");
        }
    });
    let mut told = 0;
    for _ in 0..kills() {
        for _ in 0..enough(told).min(20_000) {
            acknowledged.next().expect("acknowledgements come").expect("text");
            told += 1;
        }
        broker.kill();
        broker = setup.start();
    }
    told += acknowledged.map_while(Result::ok).count();
    feeding.join().expect("produce reads all");
    produce.end().ok();
    assert_eq!(told, total);
    let expected: String = (0..total).map(line).collect();
    let read = broker.run(&["consume", "lines", "-e"]).text();
    assert!(read == expected, "{total} lines went in, {} came out, or others", read.lines().count());
}

#[test]
fn killed_broker_restarts_soon() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().join("data");
    let broker = Daemon::start(&data);
    broker.run(&["topic", "create", "lines", "-p", "16"]).ok();
    broker.feed(&["produce", "lines"], &b"line\n".repeat(200_000)).ok();
    broker.kill();
    let broker = Daemon::start(&data);
    eprintln!("ready after {:?}", broker.ready_after);
    // The limit is far above the usual time, because the machine may be busy. `tests/kill-nine` measures the time.
    assert!(broker.ready_after < Duration::from_secs(30));
    assert_eq!(broker.run(&["consume", "lines", "-e"]).text().lines().count(), 200_000);
}

/// Returns the files of all replicas whose names end with `suffix`.
fn replica_files(data: &Path, suffix: &str) -> Vec<PathBuf> {
    let inside = |dir: PathBuf| std::fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("a name").path());
    let files = inside(data.join("topics")).flat_map(inside).flat_map(inside);
    files.filter(|path| path.to_string_lossy().ends_with(suffix)).collect()
}

#[test]
fn records_that_only_the_journal_had_survive_a_crash() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().join("data");
    let broker = Daemon::start(&data);
    broker.run(&["topic", "create", "wide", "-p", "20"]).ok();
    let keyed: String = (0..400).map(|key| format!("{{\"key\": \"{key}\", \"value\": \"small\"}}\n")).collect();
    let mut rounds = 0;
    let mut write = || {
        broker.feed(&["produce", "wide", "--input", "json"], keyed.as_bytes()).ok();
        rounds += 1;
        assert!(rounds < 200, "the partitions do not use the journal");
    };
    let keys_of_topic = || {
        let mut topics = BTreeMap::<PathBuf, Vec<PathBuf>>::new();
        for key in replica_files(&data, ".key") {
            topics.entry(key.ancestors().nth(2).expect("a topic").to_owned()).or_default().push(key);
        }
        topics.into_iter().find(|(_, keys)| keys.len() == 20).map(|(topic, _)| topic)
    };
    let topic = loop {
        write();
        if let Some(topic) = keys_of_topic() {
            break topic;
        }
    };
    let segments = replica_files(&data, ".log").into_iter().filter(|path| path.starts_with(&topic));
    let flushed: Vec<_> = segments.map(|path| (std::fs::read(&path).expect("a segment"), path)).collect();
    write();
    broker.kill();
    // A power failure may take from the segments all that was written since.
    for (bytes, path) in flushed {
        assert!(std::fs::read(&path).expect("a segment") != bytes, "{} has no new record", path.display());
        std::fs::write(path, bytes).expect("written");
    }
    let broker = Daemon::start(&data);
    assert_eq!(broker.run(&["consume", "wide", "-e"]).text().lines().count(), 400 * rounds);
}

#[test]
fn broker_without_its_journals_disk_starts_only_when_told_and_reports_the_possible_loss() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [data, fast] = ["data", "fast"].map(|name| folder.path().join(name));
    let setup = || Setup::new(&data).set(&format!("storage.journal_dir={}", fast.display()));
    setup().start_fails().fails(1, &["storage.journal_dir", "mount its disk"]);
    let check = |dir: &Path| {
        let [data, dir] =
            [format!("node.data_dir={}", data.display()), format!("storage.journal_dir={}", dir.display())];
        flowstone(&["config", "check", "--set", data.as_str(), "--set", dir.as_str()])
    };
    check(&fast).fails(2, &["storage.journal_dir", "mount its disk"]);
    check(&data.join("topics")).fails(2, &["inside of `node.data_dir`"]);
    std::fs::create_dir(&fast).expect("a folder");
    check(&fast).ok();
    let broker = setup().start();
    broker.run(&["topic", "create", "wide", "-p", "20"]).ok();
    let keyed: String = (0..400).map(|key| format!("{{\"key\": \"{key}\", \"value\": \"small\"}}\n")).collect();
    let inside = |dir: &Path| std::fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("a name").path());
    let mut rounds = 0;
    let journal = loop {
        broker.feed(&["produce", "wide", "--input", "json"], keyed.as_bytes()).ok();
        rounds += 1;
        assert!(rounds < 200, "the partitions do not use the journal");
        // A log gets its key with its first flush after the journal has a file.
        if let Some(journal) = inside(&fast).next().filter(|_| !replica_files(&data, ".key").is_empty()) {
            break journal;
        }
    };
    broker.kill();
    assert!(!data.join("journal").exists());

    // The machine restarts, and the journal's disk is empty.
    std::fs::write(data.join("running"), "an earlier boot").expect("written");
    std::fs::remove_dir_all(&journal).expect("removed");
    let name = journal.file_name().expect("a name").to_string_lossy();
    Setup::new(&data)
        .start_fails()
        .fails(1, &["may have acknowledged records", "let this user write", "storage.abandon_journal", &name]);
    let mut warnings = 0;
    let broker = setup().set(&format!("storage.abandon_journal={name}")).start_heard(|line| {
        warnings += usize::from(line.contains("may be lost: the journal was abandoned"));
    });
    assert!(warnings > 0);
    assert_eq!(broker.run(&["consume", "wide", "-e"]).text().lines().count(), 400 * rounds);
}
