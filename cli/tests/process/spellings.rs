//! Tests that settings and flags take the same spellings of durations and sizes.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::daemon::{Daemon, Setup};

/// Returns the stored value of a setting of the topic `t`.
fn stored(broker: &Daemon, key: &str) -> String {
    let described = broker.run(&["topic", "describe", "t", "-o", "json"]).json();
    let configs = described["configs"].as_array().expect("an array");
    let row = configs.iter().find(|row| row["key"] == key).expect("every key is listed");
    row["value"].as_str().expect("text").to_owned()
}

#[test]
fn duration_means_the_same_in_setting_and_flag() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data")).set("topic.retention.ms=30.5d").start();
    broker.run(&["topic", "create", "t"]).ok();
    broker.run(&["topic", "create", "ages"]).ok();
    assert_eq!(stored(&broker, "retention.ms"), "2635200000");

    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis();
    let ages = [("8d", 8 * 24 * 60), ("6d", 6 * 24 * 60), ("100m", 100), ("70m", 70)];
    let records =
        ages.map(|(age, minutes)| format!("{{\"value\":\"{age}\",\"timestamp\":{}}}\n", now - minutes * 60_000));
    broker.feed(&["produce", "ages", "--input", "json"], records.concat().as_bytes()).ok();

    for (span, ms, younger) in [
        ("90m", "5400000", "70m\n"),
        ("1h30m", "5400000", "70m\n"),
        ("1.5h", "5400000", "70m\n"),
        ("1w", "604800000", "6d\n100m\n70m\n"),
    ] {
        broker.run(&["topic", "alter", "t", "-c", &format!("retention.ms={span}"), "--yes"]).ok();
        assert_eq!(stored(&broker, "retention.ms"), ms, "{span}");
        assert_eq!(broker.run(&["consume", "ages", "-e", "--from", &format!("@-{span}")]).text(), younger, "{span}");
    }
    broker.run(&["topic", "alter", "t", "-c", "retention.ms=0.5ms", "--yes"]).fails(2, &["fraction of a millisecond"]);
    broker.run(&["topic", "alter", "t", "-c", "retention.ms=6M", "--yes"]).fails(2, &["months or minutes"]);
    broker.run(&["consume", "ages", "-e", "--from", "@-1M"]).fails(2, &["is not a month"]);
}

#[test]
fn size_means_the_same_in_setting_and_flag() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    broker.run(&["topic", "create", "t"]).ok();
    for (size, bytes) in
        [("2GB", 2_000_000_000_u64), ("1.5GB", 1_500_000_000), ("1.1 GiB", 1_181_116_006), ("1_000k", 1_024_000)]
    {
        broker.run(&["topic", "alter", "t", "-c", &format!("retention.bytes={size}"), "--yes"]).ok();
        assert_eq!(stored(&broker, "retention.bytes"), bytes.to_string(), "{size}");
        broker.run(&["quota", "set", "billing", "--in", size]).ok();
        assert_eq!(broker.run(&["quota", "list", "-o", "json"]).json()[0]["bytes_in"], bytes, "{size}");
    }
    broker.run(&["topic", "alter", "t", "-c", "retention.bytes=1.5", "--yes"]).fails(2, &["not a whole number"]);
}
