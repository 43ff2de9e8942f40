//! Prints the progress of the tests, each failure at once, and in the end what took most time and the counts.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use crate::running::Outcome;
use crate::suite::Suite;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(20);
/// Number of tests that the summary names.
const COSTLIEST: usize = 10;
/// The summary adds up the programs with less processor time than this.
const SMALL_PROGRAM: Duration = Duration::from_secs(5);

/// The results so far.
#[derive(Debug)]
pub(crate) struct Report {
    began: Instant,
    last_progress: Instant,
    processes: usize,
    passed: usize,
    ignored: usize,
    failed: Vec<String>,
    times: Vec<Time>,
    /// Processor time by program.
    programs: BTreeMap<String, Duration>,
}

/// The times of one test.
#[derive(Debug)]
struct Time {
    computed: Duration,
    took: Duration,
    label: String,
}

impl Report {
    pub(crate) fn new(suite: &Suite) -> Self {
        let (now, processes, ignored) = (Instant::now(), suite.tests.len(), suite.ignored);
        let (failed, times, programs) = Default::default();
        Self { began: now, last_progress: now, processes, passed: 0, ignored, failed, times, programs }
    }

    pub(crate) fn add(&mut self, outcome: Outcome) {
        let Outcome { program, label, status, took, computed, output } = outcome;
        let passed = count(&output, "passed");
        self.passed += passed;
        self.ignored += count(&output, "ignored");
        // A process can end with 0 before its test has.
        if status.success() && passed > 0 {
            for notice in output.lines().filter_map(notice) {
                println!("{notice} ({label})");
            }
        } else {
            println!("FAILED after {:.1} s: {label}\n{output}", took.as_secs_f64());
            self.failed.push(label.clone());
        }
        *self.programs.entry(program).or_default() += computed;
        self.times.push(Time { computed, took, label });
        if self.last_progress.elapsed() >= PROGRESS_INTERVAL {
            self.last_progress = Instant::now();
            let (done, seconds) = (self.times.len(), self.began.elapsed().as_secs());
            println!("{done} of {} after {seconds} s, {} failed", self.processes, self.failed.len());
        }
    }

    /// Prints the summary, and writes all times into `folder`, most processor time first. Returns whether all tests
    /// passed.
    pub(crate) fn finish(mut self, folder: &Path) -> io::Result<bool> {
        self.times.sort_by_key(|time| Reverse(time.computed));
        let mut rows = vec!["processor s  wall s  test\n".to_owned()];
        rows.extend(self.times.iter().map(|Time { computed, took, label }| {
            format!("{:11.2} {:7.1}  {label}\n", computed.as_secs_f64(), took.as_secs_f64())
        }));
        fs::write(folder.join("times"), rows.concat())?;
        println!("\n{}\n{}", self.by_program(), rows[..rows.len().min(1 + COSTLIEST)].concat());
        for label in &self.failed {
            println!("FAILED: {label}");
        }
        let computed: Duration = self.programs.values().sum();
        println!(
            "The tests ran for {} s, and took {} s of processor time.",
            self.began.elapsed().as_secs(),
            computed.as_secs()
        );
        println!("{} passed, {} failed, {} skipped", self.passed, self.failed.len(), self.ignored);
        Ok(self.failed.is_empty())
    }

    /// Returns the table of the programs' processor times.
    fn by_program(&self) -> String {
        let programs = self.programs.iter().map(|(name, computed)| (*computed, name.as_str()));
        let (mut rows, small): (Vec<_>, Vec<_>) = programs.partition(|(computed, _)| *computed >= SMALL_PROGRAM);
        rows.sort_by_key(|row| Reverse(*row));
        let others = format!("{} others", small.len());
        if !small.is_empty() {
            rows.push((small.iter().map(|(computed, _)| computed).sum(), &others));
        }
        let rows = rows.iter().map(|(computed, name)| format!("{:11.1}  {name}\n", computed.as_secs_f64()));
        rows.fold("processor s  program\n".to_owned(), |table, row| table + &row)
    }
}

/// Returns the part of a passing test's line that its reader must see: why it has checked less, or was slow.
fn notice(line: &str) -> Option<&str> {
    ["SKIPPED:", "skipped: ", "skipped, this test", "NOTE:"]
        .iter()
        .find_map(|start| line.find(start))
        .map(|at| &line[at..])
}

/// Adds up a count, such as `passed`, of the lines with which Rust's test programs end.
fn count(output: &str, what: &str) -> usize {
    let parts =
        output.lines().filter_map(|line| line.strip_prefix("test result: ")).flat_map(|it| it.split(['.', ';']));
    parts.filter_map(|part| part.strip_suffix(what)?.trim().parse::<usize>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    fn report() -> Report {
        Report::new(&Suite { tests: Vec::new(), ignored: 0, folder: "".into() })
    }

    fn passed(program: &str, seconds: u64) -> Outcome {
        Outcome {
            program: program.to_owned(),
            label: format!("{program} test"),
            status: ExitStatus::from_raw(0),
            took: Duration::ZERO,
            computed: Duration::from_secs(seconds),
            output: "test result: ok. 1 passed; 0 failed\n".to_owned(),
        }
    }

    #[test]
    fn processor_time_is_added_up_by_program_and_small_programs_share_a_row() {
        let mut report = report();
        for (program, seconds) in [("kafka", 3), ("units", 1), ("http", 9), ("kafka", 4), ("random", 2)] {
            report.add(passed(program, seconds));
        }
        let rows = ["processor s  program", "        9.0  http", "        7.0  kafka", "        3.0  2 others"];
        assert_eq!(report.by_program().lines().collect::<Vec<_>>(), rows);
    }

    #[test]
    fn test_passes_only_with_exit_code_0_and_a_result() {
        let one = "test result: ok. 1 passed; 0 failed; 0 ignored; 0 measured; 7 filtered out; finished in 0.01s\n";
        let mut report = report();
        for (label, status, output) in
            [("two", 0, one.repeat(2)), ("silent", 0, String::new()), ("killed", 9, one.into())]
        {
            let (label, status) = (label.to_owned(), ExitStatus::from_raw(status));
            report.add(Outcome { label, status, output, ..passed("program", 0) });
        }
        assert_eq!((report.passed, report.failed), (3, vec!["silent".to_owned(), "killed".to_owned()]));
    }
}
