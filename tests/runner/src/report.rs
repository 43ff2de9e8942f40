//! Prints the progress of the tests, each failure at once, and in the end the slowest tests and the counts.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use crate::running::Outcome;
use crate::suite::Suite;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(20);
const SLOWEST: usize = 10;

/// The results so far.
#[derive(Debug)]
pub(crate) struct Report {
    began: Instant,
    last_progress: Instant,
    processes: usize,
    passed: usize,
    ignored: usize,
    failed: Vec<String>,
    times: Vec<(Duration, String)>,
}

impl Report {
    pub(crate) fn new(suite: &Suite) -> Self {
        let (now, processes, ignored) = (Instant::now(), suite.tests.len(), suite.ignored);
        Self { began: now, last_progress: now, processes, passed: 0, ignored, failed: Vec::new(), times: Vec::new() }
    }

    pub(crate) fn add(&mut self, outcome: Outcome) {
        let Outcome { label, status, took, output } = outcome;
        let passed = count(&output, "passed");
        self.passed += passed;
        self.ignored += count(&output, "ignored");
        // A process can end with 0 before its test has.
        if status.success() && passed > 0 {
            for notice in output.lines().filter_map(notice) {
                println!("{notice} ({label})");
            }
        } else {
            println!("FAILED after {:.1} s, {status}: {label}\n{output}", took.as_secs_f64());
            self.failed.push(label.clone());
        }
        self.times.push((took, label));
        if self.last_progress.elapsed() >= PROGRESS_INTERVAL {
            self.last_progress = Instant::now();
            let (done, seconds) = (self.times.len(), self.began.elapsed().as_secs());
            println!("{done} of {} after {seconds} s, {} failed", self.processes, self.failed.len());
        }
    }

    /// Prints the summary, and writes all times into `folder`, the longest first. Returns whether all tests passed.
    pub(crate) fn finish(mut self, folder: &Path) -> io::Result<bool> {
        self.times.sort_by(|a, b| b.cmp(a));
        let rows: Vec<_> =
            self.times.iter().map(|(took, label)| format!("{:8.1}  {label}\n", took.as_secs_f64())).collect();
        fs::write(folder.join("times"), rows.concat())?;
        println!("\n       s  slowest tests\n{}", rows[..rows.len().min(SLOWEST)].concat());
        for label in &self.failed {
            println!("FAILED: {label}");
        }
        println!("The tests ran for {} s.", self.began.elapsed().as_secs());
        println!("{} passed, {} failed, {} skipped", self.passed, self.failed.len(), self.ignored);
        Ok(self.failed.is_empty())
    }
}

/// Returns the part of a passing test's line that its reader must see: why it has checked less, or was slow.
fn notice(line: &str) -> Option<&str> {
    ["SKIPPED:", "skipped:", "skipped,", "NOTE:"].iter().find_map(|start| line.find(start)).map(|at| &line[at..])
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

    #[test]
    fn test_passes_only_with_exit_code_0_and_a_result() {
        let one = "test result: ok. 1 passed; 0 failed; 0 ignored; 0 measured; 7 filtered out; finished in 0.01s\n";
        let mut report = Report::new(&Suite { tests: Vec::new(), ignored: 0, folder: "".into() });
        for (label, status, output) in
            [("two", 0, one.repeat(2)), ("silent", 0, String::new()), ("killed", 9, one.into())]
        {
            let (label, status) = (label.to_owned(), ExitStatus::from_raw(status));
            report.add(Outcome { label, status, took: Duration::ZERO, output });
        }
        assert_eq!((report.passed, report.failed), (3, vec!["silent".to_owned(), "killed".to_owned()]));
    }
}
