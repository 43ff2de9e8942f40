//! `cargo test-core` and `cargo test-all`: build tests and run them side by side, nearly each in a process of its own.
//!
//! `cargo test` runs one program after another, with one test per core, so a core is idle whenever a test waits for a
//! timeout or a disk. cargo-nextest would do this job too, but takes longer to install than it saves in a first run.

#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, reason = "the report is this program's output")]

mod building;
mod cargo;
mod pace;
mod parent;
mod report;
mod running;
mod selection;
mod suite;
mod workspace;

use std::collections::VecDeque;
use std::process::ExitCode;
use std::time::Duration;
use std::{env, io, mem, thread};

use pace::{Pace, Usage};
use report::Report;
use running::Running;
use selection::Selection;
use suite::Suite;

const USAGE: &str = "\
usage: cargo test-core             the tests of the core
       cargo test-all              all tests but the long ones
       cargo test-all --rest       those that are not of the core
       cargo test-all FOLDER...    those of the packages in these folders
       cargo test-all NAME...      those whose program or name contains a NAME
`--no-run` only builds them. For other options, such as `--nocapture`, use `cargo t`.";

/// Time between two looks at the running tests.
const POLL: Duration = Duration::from_millis(3);

fn main() -> ExitCode {
    let arguments: Vec<_> = env::args_os().skip(1).collect();
    let ended = match &arguments[..] {
        [flag, program, arguments @ ..] if flag == parent::FLAG => parent::run(program, arguments),
        arguments => build_and_run(arguments.iter().map(|it| it.to_string_lossy().into_owned()).collect()),
    };
    ended.unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}

fn build_and_run(mut arguments: Vec<String>) -> io::Result<ExitCode> {
    let only_builds = arguments.extract_if(.., |argument| argument == "--no-run").count() > 0;
    let targets = workspace::targets()?;
    let selection = match &arguments[..] {
        [] => Selection::All,
        [flag] if flag == "--core" => Selection::Core,
        [flag] if flag == "--rest" => Selection::Rest,
        names if names.iter().all(|name| !name.starts_with('-')) => Selection::named(names, &targets),
        _ => {
            eprintln!("{USAGE}");
            return Ok(ExitCode::from(2));
        }
    };
    let suite = Suite::build(&selection, &targets)?;
    Ok(if only_builds || run(suite)? { ExitCode::SUCCESS } else { ExitCode::FAILURE })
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
