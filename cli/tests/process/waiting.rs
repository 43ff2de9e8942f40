//! Tests that a CLI command prints which broker it is waiting for if that broker does not respond, and that the command
//! fails at once if the connection is refused.

use crate::running::flowstone;
use flowstone_test_support::free_address;
use std::net::TcpListener;
use std::time::{Duration, Instant};

#[test]
fn silent_broker_is_named_after_a_second() {
    // The operating system accepts connections for this listener, but no program answers them.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let server = silent.local_addr().expect("its address").to_string();
    for command in [&["topic", "list"][..], &["group", "list"], &["cluster", "info"]] {
        let ended = flowstone(&[command, &["--server", &server, "--timeout", "2s"]].concat());
        assert_eq!(ended.stdout, b"", "{command:?}");
        let said = ended.fails(4, &["waiting for", &server]);
        assert!(said.starts_with("waiting for"), "{command:?}: {said}");
    }
    let report = flowstone(&["doctor", "--server", &server, "--timeout", "2s"]);
    assert!(String::from_utf8_lossy(&report.stdout).contains("accepts connections but does not answer"));
    report.fails(4, &["waiting for the brokers' answers"]);
}

#[test]
fn refused_connection_fails_at_once() {
    let closed = free_address().to_string();
    let began = Instant::now();
    flowstone(&["topic", "list", "--server", &closed, "--timeout", "100s"]).fails(4, &["refused", &closed]);
    assert!(began.elapsed() < Duration::from_secs(50), "it took {:?}", began.elapsed());
}
