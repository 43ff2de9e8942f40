//! Tests that dry runs name the topics that a shorter retention would cost records, and that such a change needs
//! a confirmation.

use crate::daemon::Daemon;
use crate::running::Ended;
use std::time::{Duration, SystemTime};

/// Returns the losses that a successful dry run has printed, each as `TOPIC: LOST of ALL`.
#[track_caller]
fn losses(ended: Ended) -> Vec<String> {
    let loss = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [.., topic, "would", "lose", "about", lost, "of", "its", all, "records"] => {
            Some(format!("{topic}: {lost} of {all}"))
        }
        _ => None,
    };
    ended.fails(0, &[]).lines().filter_map(loss).collect()
}

#[test]
fn dry_run_counts_records_beyond_shorter_retention() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let run = |line: &str| broker.run(&line.split(' ').collect::<Vec<_>>());
    run("topic create heir").ok();
    run("topic create own -c retention.ms=5d").ok();
    run("topic create table -c cleanup.policy=compact").ok();
    let two_days_ago =
        (SystemTime::UNIX_EPOCH.elapsed().expect("a clock") - Duration::from_secs(2 * 86_400)).as_millis();
    let old = format!("{{\"key\": \"k\", \"value\": \"v\", \"timestamp\": {two_days_ago}}}\n").repeat(30);
    for topic in ["heir", "own", "table"] {
        broker.feed(&["produce", topic, "--input", "json"], old.as_bytes()).ok();
        broker.feed(&["produce", topic, "-k", ":"], "k:v\n".repeat(10).as_bytes()).ok();
    }
    for (line, expected) in [
        ("topic alter .* -c retention.ms=6m", &["heir: 40 of 40", "own: 40 of 40"][..]),
        // The age of the old records counts from their arrival.
        ("topic alter .* -c retention.ms=1d", &[]),
        ("topic alter own -c retention.bytes=0", &["own: 40 of 40"]),
        ("topic alter own -c retention.bytes=1GiB", &[]),
        ("topic alter table -c cleanup.policy=delete -c retention.ms=6m", &["table: 40 of 40"]),
        ("cluster config set topic.retention.ms=6m", &["heir: 40 of 40"]),
        ("cluster config set topic.retention.ms=1d", &[]),
    ] {
        assert_eq!(losses(run(&format!("{line} --dry-run"))), expected, "{line}");
    }
    let file = b"[topics.own]\nconfig.retention.ms = \"6m\"";
    assert_eq!(losses(broker.feed(&["apply", "-f", "-", "--dry-run"], file)), ["own: 40 of 40"]);
}

#[test]
fn change_that_deletes_records_needs_yes_in_a_script() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let run = |line: &str| broker.run(&line.split(' ').collect::<Vec<_>>());
    run("topic create empty orders").ok();
    run("topic create table -c cleanup.policy=compact -c retention.ms=6m").ok();
    broker.feed(&["produce", "orders"], b"a\nb\n").ok();
    let old = b"{\"key\": \"k\", \"value\": \"v\", \"timestamp\": 1700000000000}\n";
    broker.feed(&["produce", "table", "--input", "json"], old).ok();
    let before = run("export").text();
    for (line, loss) in [
        ("topic alter empty orders -c retention.ms=6m", "orders would lose about 2 of its 2 records"),
        ("topic alter orders -r 1 -c retention.bytes=0", "orders would lose about 2 of its 2 records"),
        ("topic alter orders -c cleanup.policy=compact", "only the last record of each key"),
        ("topic alter table --unset cleanup.policy", "table would lose about 1 of its 1 records"),
        ("cluster config set topic.retention.ms=6m", "orders would lose about 2 of its 2 records"),
    ] {
        run(line).fails(2, &[loss, "--yes"]);
    }
    let prune = ["apply", "-f", "-", "--prune", "settings"];
    broker
        .feed(&prune, b"[topics.table]\nconfig.retention.ms = \"6m\"")
        .fails(2, &["table would lose about 1", "--yes"]);
    assert_eq!(run("export").text(), before);

    run("topic alter empty -c retention.ms=6m").ok();
    run("topic alter orders -c retention.ms=1d").ok();
    run("topic alter orders -c retention.ms=6m --yes").ok();
    broker.feed(&[&prune[..], &["--yes"]].concat(), b"[topics.table]").ok();
}
