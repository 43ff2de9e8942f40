//! Tests what programs do on SIGHUP, which means that the terminal was closed or the connection to it was lost.

use crate::daemon::{Daemon, Setup};
use crate::dev_cluster::until;
use crate::running::{FLOWSTONE, Running, greeting, program};
use flowstone_test_support::dev_port_flags;
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::Command;
use tempfile::TempDir;

fn start() -> (TempDir, Daemon) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data")).start();
    broker.run(&["topic", "create", "t"]).ok();
    (folder, broker)
}

fn state(broker: &Daemon, id: &str) -> Option<String> {
    let described = broker.run(&["txn", "describe", id, "-o", "json"]);
    described.status.success().then(|| described.json()["state"].as_str().expect("text").to_owned())
}

#[test]
fn hangup_makes_produce_abort_transaction() {
    let (_folder, broker) = start();
    let mut open = broker.begin(&["produce", "t", "--transactional-id", "a"]);
    open.child.stdin.as_mut().expect("stdin is piped").write_all(b"thrown away\n").expect("it reads");
    until("an open transaction", || state(&broker, "a").as_deref() == Some("ongoing"));
    open.signal(Signal::HUP).expect("it runs");
    // Keep the command's stdin open while it runs.
    let stdin = open.child.stdin.take();
    let said = open.end().fails(1, &["the transaction was aborted"]);
    drop(stdin);
    assert!(!said.contains("produced"), "nothing of it counts: {said}");
    until("an aborted transaction", || state(&broker, "a").as_deref() == Some("complete_abort"));
}

#[test]
fn hangup_makes_group_member_commit_and_leave() {
    let (_folder, broker) = start();
    broker.feed(&["produce", "t"], b"1\n").ok();
    let mut member = broker.begin(&["consume", "t", "-g", "g"]);
    let stdout = member.child.stdout.as_mut().expect("stdout is piped");
    assert_eq!(BufReader::new(stdout).lines().next().expect("a line").expect("text"), "1");
    member.signal(Signal::HUP).expect("it runs");
    member.end().ok();
    assert_eq!(broker.run(&["consume", "t", "-g", "g", "-e"]).text(), "");
}

#[test]
fn hangup_makes_dev_remove_its_data() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for brokers in ["1", "2"] {
        let mut command = program();
        command.args(["dev", "-n", brokers]).args(dev_port_flags()).env("TMPDIR", folder.path());
        let mut dev = Running::spawn(command);
        greeting(&mut dev);
        assert_eq!(std::fs::read_dir(folder.path()).expect("a folder").count(), 1);
        dev.signal(Signal::HUP).expect("it runs");
        dev.end().ok();
        assert_eq!(std::fs::read_dir(folder.path()).expect("a folder").count(), 0, "{brokers}");
    }
}

#[test]
fn hangup_does_not_stop_broker() {
    let (_folder, broker) = start();
    broker.signal(Signal::HUP);
    broker.feed(&["produce", "t"], b"line\n").ok();
    broker.signal(Signal::HUP);
    assert_eq!(broker.run(&["consume", "t", "-e"]).text(), "line\n");
    let (status, said) = broker.stop();
    assert!(status.success(), "{said}");
}

#[test]
fn hangup_applies_changed_limit_on_copying() {
    let (folder, mut broker) = start();
    let file = folder.path().join("data.toml");
    let before = std::fs::read_to_string(&file).expect("the broker's file");
    for (limit, logged) in [("fast", "is invalid and is not applied"), ("3 MiB", "changed this broker's limits.pull")] {
        std::fs::write(&file, format!("{before}[limits]\npull_bytes_per_second = {limit:?}\n")).expect("written");
        broker.signal(Signal::HUP);
        until(logged, || broker.process.next_logged(|line| line.contains(logged).then_some(())));
    }
    let (mut admin, mut metrics) = (std::net::TcpStream::connect(&broker.admin).expect("it listens"), String::new());
    admin.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").expect("sent");
    admin.read_to_string(&mut metrics).expect("an answer");
    assert!(metrics.contains("flowstone_pull_limit_bytes 3145728\n"), "{metrics}");
}

#[test]
fn hangup_does_not_stop_command_under_nohup() {
    let (_folder, broker) = start();
    let mut shell = Command::new("sh");
    shell.args(["-c", "trap '' HUP; exec \"$0\" produce t --server \"$1\"", FLOWSTONE, &broker.server]);
    let mut produce = Running::spawn(shell);
    let mut seen = broker.begin(&["consume", "t"]);
    let mut lines = BufReader::new(seen.child.stdout.take().expect("stdout is piped")).lines();
    for line in ["before", "after"] {
        writeln!(produce.child.stdin.as_mut().expect("stdin is piped"), "{line}").expect("it reads");
        assert_eq!(lines.next().expect("a line").expect("text"), line);
        produce.signal(Signal::HUP).expect("it runs");
    }
    produce.end().ok();
}
