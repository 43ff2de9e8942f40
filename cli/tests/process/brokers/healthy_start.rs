//! Tests that healthy brokers log few messages and no warnings.

use crate::daemon::Setup;
use crate::dev_cluster::DevCluster;
use rustix::process::Signal;

/// Substrings of the warnings that the test ignores, because a slow machine can cause them.
const OF_THE_MACHINE: [&str; 2] = ["was paused for a while", "a flush takes too long"];
/// Maximum number of log messages that a healthy broker may write between startup and shutdown.
const LINES_MAX: usize = 6;

fn warnings(messages: &str) -> Vec<&str> {
    let is_warning = |line: &&str| ["WARN", "ERROR"].iter().any(|level| line.contains(level));
    messages.lines().filter(is_warning).filter(|line| !OF_THE_MACHINE.iter().any(|part| line.contains(part))).collect()
}

#[test]
fn healthy_broker_logs_few_lines_and_names_topics() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let setup = Setup::new(&folder.path().join("data"));
    for start in ["first", "second"] {
        let broker = setup.start();
        if start == "first" {
            broker.run(&["topic", "create", "orders", "-p", "3"]).ok();
            broker.feed(&["produce", "orders"], b"one\ntwo\n").ok();
        }
        let id = broker.run(&["topic", "describe", "orders", "-o", "json"]).json()["topic_id"].clone();
        let (status, messages) = broker.stop();
        assert!(status.success(), "{status}: {messages}");
        assert_eq!(warnings(&messages), [""; 0], "{start} start");
        assert!(messages.lines().count() <= LINES_MAX, "{start} start: {messages}");
        assert!(!messages.contains(id.as_str().expect("an id")), "{start} start: {messages}");
    }
}

#[test]
fn healthy_cluster_logs_no_warnings() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().join("data");
    for start in ["first", "second"] {
        let cluster = DevCluster::start(3, Some(&data));
        if start == "first" {
            cluster.run(&["topic", "create", "orders", "-p", "3"]).ok();
        }
        cluster.feed(&["produce", "orders"], b"one\ntwo\n").ok();
        cluster.healthy();
        // `flowstone dev` prints only the warnings and errors of its brokers.
        let (ended, messages) = cluster.end(Signal::TERM);
        ended.ok();
        assert_eq!(warnings(&messages), [""; 0], "{start} start");
    }
}
