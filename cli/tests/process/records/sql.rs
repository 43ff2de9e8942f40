//! Tests `flowstone sql` and `flowstone pipe` as commands: their formats, exit codes and ends.

use crate::daemon::Daemon;
use crate::running::{HANG, flowstone};
use flowstone_test_support::blocking::until;
use rustix::process::Signal;
use serde_json::json;
use std::io::{BufRead, BufReader};
use tempfile::TempDir;

const DECLARED: &str = "CREATE TABLE notes (id BIGINT, note TEXT);";

fn broker_with_notes() -> (Daemon, TempDir) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    broker.run(&["topic", "create", "notes", "-p", "1"]).ok();
    broker.feed(&["produce", "notes"], b"{\"id\":-1,\"note\":\"=A1\\u001b[2J\"}\n{\"id\":200}\n").ok();
    (broker, folder)
}

#[test]
fn query_prints_each_format_and_mistakes_have_exit_codes() {
    let (broker, folder) = broker_with_notes();
    let query = "SELECT id, note FROM notes ORDER BY id";
    for (flag, expected) in [
        ("-otable", " id  note\n -1  =A1\\u{1b}[2J\n200  NULL\n"),
        ("--csv", "\"id\",\"note\"\r\n-1,\"'=A1\u{1b}[2J\"\r\n200,\r\n"),
        ("-ojson", "{\"id\":-1,\"note\":\"=A1\\u001b[2J\"}\n{\"id\":200,\"note\":null}\n"),
        ("-oyaml", "- {\"id\":-1,\"note\":\"=A1\\u001b[2J\"}\n- {\"id\":200,\"note\":null}\n"),
        ("-oname", "-1\n200\n"),
    ] {
        assert_eq!(broker.run(&["sql", query, flag]).text(), expected);
    }
    assert_eq!(broker.feed(&["sql"], b"SELECT id FROM notes WHERE id = 0").text(), "id\n");
    let file = folder.path().join("ids.sql");
    std::fs::write(&file, "\u{feff}-- the largest\r\nSELECT max(id) AS id\r\nFROM notes;\r\n").expect("written");
    let file = file.to_str().expect("text");
    assert_eq!(broker.run(&["sql", "-f", file, "-o", "json"]).json(), json!({"id": 200}));
    assert!(broker.run(&["sql", query, "--explain"]).text().contains("note  TEXT"));

    broker.run(&["sql", file]).fails(2, &["write -f"]);
    broker.run(&["sql", "SELECT nope FROM notes"]).fails(2, &["nope", "^^^^"]);
    broker.run(&["sql", "SELECT * FROM missing"]).fails(3, &["missing"]);
    broker.run(&["sql", "CREATE TABLE notes (note BIGINT); SELECT note FROM notes"]).fails(1, &["offset 0"]);
}

#[test]
fn following_shows_new_and_withdrawn_rows_until_a_signal_or_a_closed_pipe() {
    let (broker, _folder) = broker_with_notes();
    let query = format!("{DECLARED} SELECT id FROM notes GROUP BY id HAVING count(*) = 1");
    let mut following = broker.begin(&["sql", &query, "--follow", "-o", "json"]);
    let mut printed = |line: &str| following.until_printed(HANG, |text| text.contains(line)).map(drop);
    printed("{\"id\":200}\n").expect("the row");
    broker.feed(&["produce", "notes"], b"{\"id\":200}\n").ok();
    printed("{\"_withdrawn\":{\"id\":200}}\n").expect("its withdrawal");
    following.signal(Signal::INT).expect("it runs");
    following.end().ok();

    let mut following = broker.begin(&["sql", "SELECT id FROM notes", "--follow"]);
    let stdout = following.child.stdout.take().expect("stdout is piped");
    assert_eq!(BufReader::new(stdout).lines().next().expect("a line").expect("text").trim(), "id");
    following.end().ok();
}

#[test]
fn pipe_is_checked_run_listed_stopped_and_removed() {
    let (broker, folder) = broker_with_notes();
    let (file, state) = (folder.path().join("ids.toml"), folder.path().join("state"));
    let write = |select: &str| {
        let text = format!("name = 'ids'\nsql = '{DECLARED} {select}'\nstate_dir = {state:?}\n[to]\ntopic = 'found'\n");
        std::fs::write(&file, text).expect("written");
    };
    let path = file.to_str().expect("text");
    flowstone(&["pipe", "run", "ids"]).fails(2, &["not its name"]);
    write("SELECT nope FROM notes");
    let refused = broker.run(&["pipe", "check", path]);
    assert!(String::from_utf8_lossy(&refused.stdout).contains("nope"), "{}", refused.stderr);
    refused.fails(1, &["1 refusal"]);
    write("SELECT id FROM notes WHERE id > 0");
    broker.run(&["pipe", "check", path]).fails(0, &["can run"]);
    let listed = || broker.run(&["pipe", "list", "-o", "json"]).json();
    assert_eq!(listed(), json!([]));

    let running = broker.begin(&["pipe", "run", path]);
    until("the pipe's result and its report", || {
        let (found, listed) = (broker.run(&["consume", "found", "-e"]).stdout, listed());
        if found == b"{\"id\":200}\n" && listed[0]["state"] == "running" { Ok(()) } else { Err(listed.to_string()) }
    });
    running.signal(Signal::TERM).expect("it runs");
    running.end().fails(0, &["pipe ids has stopped"]);
    assert_eq!(listed()[0]["state"], "stopped");
    assert_eq!(broker.run(&["pipe", "reset", path, "--remove", "-o", "json"]).json()[0]["result"], "removed");
    assert_eq!(listed(), json!([]));
}
