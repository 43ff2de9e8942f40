//! Tests `flowstone bench` with lost records, with very small batches, with transactions and with keys.

use crate::daemon::Daemon;

#[test]
fn benchmark_without_acks_counts_arrived_records() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let produce = ["bench", "produce", "--acks", "none", "--records", "100", "-o", "json"];
    let report = broker.run(&produce).json();
    assert_eq!((&report["records"], &report["errors"]), (&100.into(), &0.into()), "{report}");
    // The broker refuses every batch, but with `acks=none` the producer gets no error.
    let ended = broker.run(&[&produce[..], &["--config", "max.message.bytes=100", "--size", "1000"]].concat());
    let report: serde_json::Value = serde_json::from_slice(&ended.stdout).expect("a report");
    assert_eq!((&report["records"], &report["errors"]), (&0.into(), &100.into()), "{report}");
    ended.fails(1, &["100 records failed"]);
}

#[test]
fn benchmark_with_transactions_commits_all_records() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let load = ["--topic", "t", "--partitions", "4", "--producers", "2", "--records", "1001", "--batch-bytes", "500"];
    let report = broker.run(&[&["bench", "produce", "--commit-every", "1ms", "-o", "json"][..], &load].concat()).json();
    assert_eq!((&report["records"], &report["errors"]), (&1001.into(), &0.into()), "{report}");
    let ids = broker.run(&["txn", "list", "-o", "json"]).json();
    assert_eq!(ids.as_array().map(Vec::len), Some(2), "{ids}");
    let read = broker.run(&["consume", "t", "-n", "1001", "-f", "x"]);
    assert_eq!(read.stdout.len(), 1001);
    broker.run(&["bench", "e2e", "--commit-every", "1s"]).fails(2, &["leave out --commit-every"]);
}

#[test]
fn benchmark_of_keys_reads_what_it_has_written_and_appended() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let run = |options: &str| {
        let command = format!("bench keys --topic t --partitions 2 --calls 10 --size 7 -o json {options}");
        broker.run(&command.split(' ').collect::<Vec<_>>())
    };
    for (options, records) in [
        ("get --keys 10 --events 3", 10),
        ("append --keys 10 --clients 3", 10),
        ("write --keys 10", 10),
        ("history --keys 10 --clients 2", 50),
    ] {
        let report = run(options).json();
        assert_eq!((&report["records"], &report["bytes"]), (&records.into(), &(7 * records).into()), "{report}");
    }
    run("get --keys 1000").fails(1, &["has no record of key-", "lower --keys"]);
    run("append --keys 2 --clients 3").fails(2, &["a key of its own"]);
}

#[test]
fn one_byte_batches_all_arrive() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let report = broker
        .run(&[
            "bench",
            "produce",
            "--acks",
            "none",
            "--batch-bytes",
            "1",
            "--size",
            "1",
            "--records",
            "50000",
            "-o",
            "json",
        ])
        .json();
    assert_eq!((&report["records"], &report["errors"]), (&50_000.into(), &0.into()), "{report}");
}
