//! Tests the CLI's tab completion by calling the CLI in the same way as a shell does.

use crate::daemon::Daemon;
use crate::dev_cluster::until;
use crate::running::{FLOWSTONE, Running, flowstone};
use flowstone_test_support::free_address;
use std::path::Path;
use std::process::Command;

/// Returns bash's completions for the last word of a line. Uses the script that `flowstone completion bash` prints.
fn offered(line: &str) -> Vec<String> {
    let script = flowstone(&["completion", "bash"]).text();
    let words = line.split(' ').map(|word| format!("'{word}'")).collect::<Vec<_>>();
    let last = words.len() - 1;
    // Bash sets these variables before it calls a completion function.
    let shell = format!(
        "{script}\nCOMP_WORDS=({}); COMP_CWORD={last}; COMP_TYPE=9\n\
         _clap_complete_flowstone flowstone {} ''\nprintf '%s\\n' \"${{COMPREPLY[@]}}\"",
        words.join(" "),
        words[last],
    );
    let mut bash = Command::new("bash");
    let folder = Path::new(FLOWSTONE).parent().expect("a folder").to_str().expect("text");
    let path = format!("{folder}:{}", std::env::var("PATH").unwrap_or_default());
    bash.args(["--norc", "-c", &shell]).env("PATH", path).env_remove("FLOWSTONE_SERVER");
    let ended = Running::spawn(bash).end();
    assert_eq!(ended.stderr, "", "{line}");
    ended.text().lines().map(|line| line.trim().to_owned()).filter(|line| !line.is_empty()).collect()
}

#[test]
fn bash_completes_commands_flags_topics_and_groups() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    broker.run(&["topic", "create", "orders", "orders-eu", "bills"]).ok();
    broker.run(&["consume", "bills", "-g", "billing", "-e"]).ok();
    assert_eq!(offered("flowstone prod"), ["produce"]);
    assert_eq!(offered("flowstone consume --to-e"), ["--to-end"]);
    let server = &broker.server;
    // Completion offers nothing if the answer is slow.
    let answered = |line: &str| {
        until("an offer", || Some(offered(&format!("flowstone --server {server} {line}"))).filter(|it| !it.is_empty()))
    };
    assert_eq!(answered("consume ord"), ["orders", "orders-eu"]);
    assert_eq!(answered("topic delete bills ord"), ["orders", "orders-eu"]);
    assert_eq!(answered("group describe b"), ["billing"]);
}

#[test]
fn completion_without_broker_is_silent() {
    let closed = free_address();
    assert_eq!(offered(&format!("flowstone --server {closed} consume ord")), [""; 0]);
}
