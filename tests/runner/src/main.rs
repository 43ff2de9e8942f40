//! `cargo test-all [NAME...]`: builds all tests and runs them side by side, nearly each in a process of its own. With
//! names, it runs only the tests whose program or name contains one of them.
//!
//! `cargo test` runs one program after another, with one test per core, so a core is idle whenever a test waits for a
//! timeout or a disk. cargo-nextest would do this job too, but takes longer to install than it saves in a first run.

#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, reason = "the report is this program's output")]

mod pace;
mod parent;
mod report;
mod running;
mod suite;

use std::collections::VecDeque;
use std::process::ExitCode;
use std::time::Duration;
use std::{env, io, mem, thread};

use pace::{Pace, Usage};
use report::Report;
use running::Running;
use suite::Suite;

/// Time between two looks at the running tests.
const POLL: Duration = Duration::from_millis(3);

fn main() -> ExitCode {
    let arguments: Vec<_> = env::args_os().skip(1).collect();
    let ended = match &arguments[..] {
        [flag, program, arguments @ ..] if flag == parent::FLAG => parent::run(program, arguments),
        [flag] if flag == "--no-run" => suite::build_programs().map(|_| ExitCode::SUCCESS),
        names => build_and_run(&names.iter().map(|name| name.to_string_lossy().into_owned()).collect::<Vec<_>>()),
    };
    ended.unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}

fn build_and_run(names: &[String]) -> io::Result<ExitCode> {
    if names.iter().any(|name| name.starts_with('-')) {
        eprintln!(
            "usage: cargo test-all [NAME... | --no-run]\nFor other options, such as `--nocapture`, use `cargo t`."
        );
        return Ok(ExitCode::from(2));
    }
    Ok(if run(Suite::build(names)?)? { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs all tests of `suite`. Returns whether they have passed.
fn run(suite: Suite) -> io::Result<bool> {
    let mut report = Report::new(&suite);
    let mut waiting = VecDeque::from(suite.tests);
    let mut pace = Pace::new(thread::available_parallelism().map_or(1, usize::from));
    let mut usage = Usage::new();
    let mut running: Vec<Running> = Vec::new();
    while !(waiting.is_empty() && running.is_empty()) {
        if let Some(free) = usage.free_share() {
            pace.adjust(free, running.len());
        }
        while running.len() < pace.allowed()
            && let Some(test) = waiting.pop_front()
        {
            running.push(Running::start(test, &suite.folder)?);
        }
        thread::sleep(POLL);
        for mut test in mem::take(&mut running) {
            match test.outcome()? {
                Some(outcome) => report.add(outcome),
                None => running.push(test),
            }
        }
    }
    report.finish(&suite.folder)
}
