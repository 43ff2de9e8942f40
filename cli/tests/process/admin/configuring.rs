//! Tests `flowstone cluster config`, which sets the configuration of all brokers and topics.

use crate::daemon::{Daemon, Setup};
use crate::dev_cluster::until;
use crate::running::flowstone;

fn retention(broker: &Daemon) -> (String, String) {
    let described = broker.run(&["topic", "describe", "t", "-o", "json"]).json();
    let configs = described["configs"].as_array().expect("an array");
    let row = configs.iter().find(|row| row["key"] == "retention.ms").expect("every key is listed");
    (row["value"].as_str().expect("text").to_owned(), row["source"].as_str().expect("text").to_owned())
}

#[test]
fn cluster_defaults_apply_to_topics_and_override_files() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let setup = Setup::new(&folder.path().join("data")).set("topic.retention.ms=2d");
    let broker = setup.start();
    let of = |value: &str, source: &str| (value.to_owned(), source.to_owned());
    broker.run(&["topic", "create", "t"]).ok();
    assert_eq!(retention(&broker), of("172800000", "cluster"), "taken from the bootstrapping broker's section");

    let set = ["cluster", "config", "set", "topic.retention.ms=3d", "topic.segment.ms=1h"];
    broker.run(&[&set[..], &["--dry-run"]].concat()).ok();
    assert_eq!(retention(&broker), of("172800000", "cluster"));
    broker.run(&set).ok();
    assert_eq!(retention(&broker), of("259200000", "cluster"));
    let list = broker.run(&["cluster", "config", "list"]).text();
    for row in [&["log.level", "-", "default"], &["topic.retention.ms", "259200000", "cluster"]] {
        assert!(list.lines().any(|line| line.split_whitespace().eq(row.iter().copied())), "{row:?}: {list}");
    }
    assert!(broker.run(&["cluster", "config", "list", "-o", "name"]).text().contains("topic.flowstone.flush\n"));
    for (change, says) in [
        (&["set", "topic.retention.mss=1"][..], "did you mean `topic.retention.ms`?"),
        (&["set", "topic.retention.ms=soon"], "not a duration"),
        (&["set", "topic.min.insync.replicas=2"], "topic `t`"),
        (&["set", "limits.open_files=5"], "is a broker setting"),
        (&["set", "log.level=inof"], "`inof` is not a log level"),
        (&["set", "novalue"], "key=value"),
        (&["set"], "KEY=VALUE"),
        (&["unset"], "KEY"),
        (&["unset", "retention.ms"], "did you mean `topic.retention.ms`?"),
    ] {
        broker.run(&[&["cluster", "config"], change].concat()).fails(2, &[says]);
    }
    broker.stop();

    // The file still sets two days. The cluster's value takes precedence, and the broker logs the difference.
    let broker = setup.start();
    assert_eq!(retention(&broker), of("259200000", "cluster"));
    let configs = broker.run(&["cluster", "config", "unset", "topic.retention.ms", "-o", "json"]).json();
    let row = configs.as_array().expect("an array").iter().find(|row| row["key"] == "topic.retention.ms");
    assert_eq!(row.expect("every key is listed")["source"], "default");
    assert_eq!(retention(&broker), of("604800000", "default"));
    let (_, messages) = broker.stop();
    assert!(messages.contains("flowstone cluster config set topic.retention.ms=172800000"), "{messages}");
}

#[test]
fn log_level_changes_without_restart() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut broker = Daemon::start(&folder.path().join("data"));
    let server = broker.server.clone();
    let run = |arguments: &[&str]| flowstone(&[arguments, &["--server", &server]].concat()).ok();
    let mut heard = |part: &str| until(part, || broker.process.next_logged(|line| line.contains(part).then_some(())));
    run(&["cluster", "config", "set", "log.level=trace"]);
    heard(r#""to":"trace""#);
    run(&["cluster", "info"]);
    heard(r#""level":"TRACE""#);
    run(&["cluster", "config", "unset", "log.level"]);
    heard(r#""to":"info""#);
}
