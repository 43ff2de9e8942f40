//! Tests the addresses of `flowstone dev`. The container image relies on them to be reachable from outside.

use crate::dev_cluster::until;
use crate::running::{Running, flowstone, program};
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::Command;

/// Runs `check` with the client address that the `flowstone dev` of `command` prints.
fn with_dev(mut command: Command, check: impl FnOnce(&str)) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    command.env("TMPDIR", folder.path());
    let mut dev = Running::spawn(command);
    let mut lines = BufReader::new(dev.child.stdout.take().expect("stdout is piped")).lines().map_while(Result::ok);
    let address = lines.find_map(|line| Some(line.trim().strip_prefix("clients")?.trim().to_owned()));
    check(&address.expect("a client address"));
}

fn write_and_read(server: &str) {
    flowstone(&["topic", "create", "t", "--server", server]).ok();
    Running::start(&["produce", "t", "--server", server]).with_input(b"line\n").ok();
    assert_eq!(flowstone(&["consume", "t", "-e", "--server", server]).text(), "line\n");
}

#[test]
fn dev_listens_on_the_address_in_the_environment() {
    let mut command = program();
    command.args(["dev", "--port", "0"]).env("FLOWSTONE_DEV_LISTEN", "127.0.0.2");
    with_dev(command, |server| {
        assert!(server.starts_with("127.0.0.2:"), "{server}");
        TcpStream::connect(server).expect("it listens there");
        write_and_read(server);
    });
}

#[test]
fn dev_gives_clients_the_advertised_host() {
    let mut command = program();
    command.args(["dev", "--port", "0", "--advertise", "localhost"]);
    with_dev(command, |server| {
        let cluster = flowstone(&["cluster", "info", "--server", server]).text();
        assert!(server.starts_with("localhost:") && cluster.contains(server), "{server}: {cluster}");
        write_and_read(server);
    });
}

#[test]
fn health_check_finds_dev_on_any_port() {
    for brokers in ["1", "2"] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let file = folder.path().join("health");
        let start = |arguments: &[&str]| {
            let mut command = program();
            command.args(arguments).env("FLOWSTONE_DEV_HEALTH_FILE", &file).env("TMPDIR", folder.path());
            Running::spawn(command)
        };
        let shipped = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/broker.toml");
        // Nothing listens on port 1.
        let check = || start(&["broker", "--config", shipped, "--set", "listen.admin=127.0.0.1:1", "--check-health"]);
        let [port, kafka_port] = flowstone_test_support::dev_port_flags();
        let dev = start(&["dev", &port, &kafka_port, "-n", brokers]);
        until("a health check that passes", || check().end().status.success());
        dev.signal(rustix::process::Signal::TERM).expect("it runs");
        dev.end().ok();
        check().end().fails(4, &["127.0.0.1:1:"]);
    }
}
