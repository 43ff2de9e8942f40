//! Tests the commands that say who uses a topic.

use crate::daemon::Daemon;
use crate::dev_cluster::DevCluster;
use crate::running::flowstone;
use flowstone_test_support::blocking::until;
use rustix::process::Signal;

#[test]
fn clients_of_a_topic_are_named_and_an_unknown_topic_is_never_called_unused() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let run = |line: &str| broker.run(&Vec::from_iter(line.split(' ')));
    run("topic create orders idle").ok();
    broker.feed(&["produce", "orders"], b"apples\n").ok();

    let client = &run("topic clients orders -o json").json()["clients"][0];
    assert_eq!([&client["client_id"], &client["activity"]], ["flowstone-cli", "writes"]);
    assert!(run("topic clients orders").text().starts_with("USER "));
    run("topic delete orders --dry-run").fails(0, &["(client id flowstone-cli) writes", "is known since"]);

    let listed = run("topic list --unused 30d -o json").json();
    assert_eq!(listed["unknown"][0]["topic"], "idle", "{listed}");
    assert_eq!(run("topic list --unused 30d -o name").text(), "");
    until("an unused topic", || (run("topic list idle --unused 1ms -o name").text() == "idle\n").then_some(()));

    assert!(run("client list").text().contains("flowstone-client/"));
    let outside = &run("space usage -o json").json()["spaces"][0];
    assert!(outside["space"].is_null() && outside["in_bytes"] == client["bytes"], "{outside}");

    let deleted = run("topic delete orders --yes");
    assert!(deleted.stdout.is_empty());
    deleted.fails(0, &["(client id flowstone-cli) writes", "deleted"]);

    run("topic list --unused 30").fails(2, &["has no unit"]);
    run("topic clients missing").fails(3, &["missing"]);
}

#[test]
fn list_that_lacks_a_silent_broker_fails() {
    let cluster = DevCluster::with_flags(3, None, &[]);
    cluster.run(&["topic", "create", "orders"]).ok();
    cluster.signal(3, Signal::KILL);
    for command in ["client list", "topic clients orders", "acl suggest"] {
        let line = format!("{command} --server {}", cluster.broker(1).client);
        let run = || flowstone(&Vec::from_iter(line.split(' ')));
        // The killed broker may have been the controller.
        until(command, || Some(run()).filter(|ended| ended.stderr.contains("the list is incomplete"))).fails(1, &[]);
    }
}
