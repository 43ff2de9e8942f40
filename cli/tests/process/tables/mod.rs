//! Tests `flowstone table`. Other programs read its tables in `tests/kafka-clients/tables`.

mod catalog;
mod catalogs;
mod erasing;
mod failover;
mod many;
mod outages;
mod owners;
mod rows;
mod stops;
mod writing;

use crate::daemon::{Daemon, Setup};
use crate::running::{Ended, Running, program};
use flowstone_test_support::Process;
use flowstone_test_support::blocking::until;
use serde_json::Value;
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

/// A broker with the topic `t`, and a lake. Commands run in the site's folder.
struct Site {
    broker: Daemon,
    setup: Setup,
    lake: String,
    folder: TempDir,
}

impl Site {
    fn new(topic_flags: &str) -> Site {
        Site::with_settings(topic_flags, &[])
    }

    fn with_settings(topic_flags: &str, settings: &[&str]) -> Site {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let setup = Setup::new(&folder.path().join("data")).at_one_address();
        let setup = setup.set("group.initial_delay=0s").set("group.session_timeout=2s");
        let setup = settings.iter().fold(setup, |setup, setting| setup.set(setting));
        let site = Site { broker: setup.start(), setup, lake: "lake".to_owned(), folder };
        site.run(&format!("topic create t {topic_flags}")).ok();
        site
    }

    fn command(&self, line: &str) -> Command {
        let mut command = program();
        command.args(line.split_whitespace()).args(["--server", &self.broker.server, "--timeout", "60s"]);
        command.env("FLOWSTONE_LAKE", &self.lake).current_dir(&self.folder);
        command
    }

    #[track_caller]
    fn run(&self, line: &str) -> Ended {
        self.feed(line, "")
    }

    #[track_caller]
    fn feed(&self, line: &str, input: &str) -> Ended {
        Running::spawn(self.command(line)).with_input(input.as_bytes())
    }

    /// Writes one record for each of the keys `k0`, `k1` and so on.
    #[track_caller]
    fn produce(&self, count: usize) {
        self.feed("produce t -k =", &String::from_iter((0..count).map(|key| format!("k{key}=v\n")))).ok();
    }

    /// Runs a writer up to the topic's end, and returns the number of new rows.
    #[track_caller]
    fn copy(&self) -> Value {
        self.run("table run t --once -o json").json()["rows"].take()
    }

    fn writer(&self, flags: &str) -> Process {
        Process::logged(&mut self.command(&format!("table run t {flags}"))).expect("it starts")
    }

    /// Waits until the table has read the whole topic, and checks that it has exactly these records.
    #[track_caller]
    fn expect_rows(&self, flags: &str, count: u64) {
        let sum = until("the table to catch up", || {
            let ended = self.run(&format!("table verify t -o json {flags}"));
            let partitions = if ended.status.code() == Some(3) { return None } else { ended.json() };
            let sum = |name: &str| partitions.as_array()?.iter().map(|it| it[name].as_u64()).sum::<Option<u64>>();
            sum("matched").filter(|_| sum("behind") == Some(0))
        });
        assert_eq!(sum, count);
    }

    #[track_caller]
    fn describe(&self) -> Value {
        self.run("table describe t -o json").json()
    }

    fn restart(&mut self) {
        self.broker.process.kill();
        self.broker = self.setup.start();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn data_files(&self) -> Vec<PathBuf> {
        self.path("lake/t/data").read_dir().expect("a folder").map(|it| it.expect("a file").path()).collect()
    }

    /// Changes the newest metadata in place, as no engine would.
    fn edit_metadata(&self, edit: impl FnOnce(&mut Value)) {
        let path = self.describe()["metadata"].as_str().expect("a URL").replace("file://", "");
        let mut metadata = serde_json::from_slice(&std::fs::read(&path).expect("read")).expect("JSON");
        edit(&mut metadata);
        std::fs::write(path, metadata.to_string()).expect("written");
    }
}

#[track_caller]
fn until_logged(writer: &mut Process, text: &str) {
    until(text, || writer.next_logged(|line| line.contains(text).then_some(())));
}
