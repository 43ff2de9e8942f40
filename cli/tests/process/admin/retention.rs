//! Tests that dry runs name the topics that a shorter retention would cost records.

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
        ("topic alter .* -c retention.ms=1d", &["heir: 30 of 40", "own: 30 of 40"][..]),
        ("topic alter .* -c retention.ms=3d", &[]),
        ("topic alter own -c retention.bytes=0", &["own: 40 of 40"]),
        ("topic alter own -c retention.bytes=1GiB", &[]),
        ("topic alter table -c cleanup.policy=delete -c retention.ms=1d", &["table: 30 of 40"]),
        ("cluster config set topic.retention.ms=1d", &["heir: 30 of 40"]),
    ] {
        assert_eq!(losses(run(&format!("{line} --dry-run"))), expected, "{line}");
    }
    let file = b"[topics.own]\nconfig.retention.ms = \"1d\"";
    assert_eq!(losses(broker.feed(&["apply", "-f", "-", "--dry-run"], file)), ["own: 30 of 40"]);
}
