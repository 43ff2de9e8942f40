//! Tests the commands for queues.

mod admin;
mod apply;
mod incidents;
mod take;
mod work;
mod workloads;

use crate::daemon::Daemon;
use crate::running::{Ended, Running, program};
use flowstone_test_support::blocking::until;
use serde_json::Value;
use std::path::PathBuf;
use tempfile::TempDir;

/// A broker with the topic `jobs`, and a folder for the files of jobs.
struct Site {
    broker: Daemon,
    folder: TempDir,
}

impl Site {
    fn new() -> Site {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let site = Site { broker: Daemon::start(&folder.path().join("data")), folder };
        site.run("topic create jobs -p 1").ok();
        site
    }

    /// Also creates the queue `mail` with these flags, and writes one record for each line of `input`.
    fn with_queue(flags: &str, input: &str) -> Site {
        let site = Site::new();
        site.run(&format!("queue create mail --topic jobs {flags}")).ok();
        site.produce("", input);
        site
    }

    fn begin(&self, line: &str) -> Running {
        self.broker.begin(&Vec::from_iter(line.split_whitespace()))
    }

    #[track_caller]
    fn run(&self, line: &str) -> Ended {
        self.begin(line).end()
    }

    #[track_caller]
    fn produce(&self, flags: &str, input: &str) {
        let arguments = ["produce", "jobs"].into_iter().chain(flags.split_whitespace());
        self.broker.feed(&Vec::from_iter(arguments), input.as_bytes()).ok();
    }

    /// Starts a worker of `mail` in the site's folder.
    fn worker(&self, flags: &str, command: &[&str]) -> Running {
        self.worker_of("mail", flags, command)
    }

    fn worker_of(&self, queue: &str, flags: &str, command: &[&str]) -> Running {
        let mut worker = program();
        worker.args(["queue", "work", queue, "--server", &self.broker.server]).args(flags.split_whitespace());
        worker.arg("--").args(command).current_dir(self.folder.path()).env("FLOWSTONE_JOB_KEY", "inherited");
        Running::spawn(worker)
    }

    /// Starts a worker of `mail` whose command is a script of the shell.
    fn work(&self, flags: &str, script: &str) -> Running {
        self.worker(flags, &["sh", "-c", script])
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Waits until a job has written a line into a file, and returns the line.
    #[track_caller]
    fn line_of(&self, name: &str) -> String {
        until(name, || Some(std::fs::read_to_string(self.path(name)).ok()?.strip_suffix('\n')?.to_owned()))
    }

    /// Waits until the state of `mail` in the topic's partition is known and `holds`, and returns it.
    #[track_caller]
    fn progress_when(&self, holds: impl Fn(&Value) -> bool) -> Value {
        until("the queue's state", || {
            let progress = self.run("queue describe mail --open -o json").json()["partitions"][0]["progress"].take();
            if progress.is_object() && holds(&progress) { Ok(progress) } else { Err(progress.to_string()) }
        })
    }

    #[track_caller]
    fn progress(&self) -> Value {
        self.progress_when(|_| true)
    }
}
