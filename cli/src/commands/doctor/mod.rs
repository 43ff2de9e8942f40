//! `flowstone doctor`: sends requests to every broker from a client's machine, and prints what is wrong and what to do.

mod certificates;
mod checks;
pub(crate) mod facts;
mod keys;
mod readers;

use crate::command_line::args::Common;
use crate::connect::wrong_port;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::{self, Row, Shown};
use clap::Args;
use serde::Serialize;

const EXAMPLES: &str = "\
Examples:
  flowstone doctor
  flowstone doctor --server b1.example:7070
  flowstone doctor -o json | jq '.checks[] | select(.result != \"ok\")'

Exit codes: 0 no problem (there may be warnings), 1 a problem, 4 no broker answers, 5 not allowed to ask.";

/// Check a cluster from this machine: addresses, certificates, clocks, versions, disks, limits
///
/// Each broker is contacted at the address that it gives to clients. Brokers may be down: each check reports what it
/// could not find out.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DoctorArgs {}

/// Result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    /// Something does not work.
    Problem,
    /// Everything works, but something needs attention.
    Warning,
    /// The check could not get the facts that it needs.
    Unknown,
    Ok,
}

/// A single result of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    /// Name of the check, such as `addresses` or `clocks`.
    pub(crate) check: &'static str,
    pub(crate) result: Verdict,
    /// Id of the broker that the finding is about; `None` if it is not about a single broker.
    pub(crate) broker: Option<i32>,
    /// What the check found, as text for people.
    pub(crate) what: String,
    /// What to do about the finding, as text for people. Empty if there is nothing to do.
    pub(crate) remedy: String,
}

impl Row for Finding {
    const HEADINGS: &'static [&'static str] = &["RESULT", "CHECK", "DETAIL"];
    const NARROW: usize = 3;

    fn cells(&self) -> Vec<String> {
        let result = match self.result {
            Verdict::Problem => "PROBLEM",
            Verdict::Warning => "warning",
            Verdict::Unknown => "unknown",
            Verdict::Ok => "ok",
        };
        let detail = if self.remedy.is_empty() { self.what.clone() } else { format!("{}; {}", self.what, self.remedy) };
        vec![result.to_owned(), self.check.to_owned(), detail]
    }

    fn name(&self) -> String {
        self.check.to_owned()
    }
}

/// The findings of all checks, in the order of the checks.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// Whether no check found a problem.
    pub(crate) ok: bool,
    pub(crate) problems: usize,
    pub(crate) warnings: usize,
    pub(crate) checks: Vec<Finding>,
}

impl Report {
    /// Builds the report by running all checks on `facts`, the information collected from the cluster.
    pub(crate) fn of(facts: &facts::Facts) -> Report {
        let checks = checks::all(facts);
        let count = |result| checks.iter().filter(|finding| finding.result == result).count();
        let (problems, warnings) = (count(Verdict::Problem), count(Verdict::Warning));
        Report { ok: problems == 0, problems, warnings, checks }
    }
}

impl Shown for Report {
    fn table(&self, wide: bool) -> String {
        output::table_of(&self.checks, wide)
    }

    /// Returns the names of the doctor's checks that did not pass, one per line.
    fn name(&self) -> String {
        let mut names: Vec<&str> =
            self.checks.iter().filter(|finding| finding.result != Verdict::Ok).map(|finding| finding.check).collect();
        names.dedup();
        names.join("\n")
    }
}

pub(crate) async fn run(_args: DoctorArgs, common: &Common) -> Outcome {
    let facts = facts::gather(common).await?;
    let report = Report::of(&facts);
    output::print(common.output, &report)?;
    let count = match report.problems {
        0 => return Ok(()),
        1 => "1 problem; the line marked PROBLEM says what to do".to_owned(),
        count => format!("{count} problems; the lines marked PROBLEM say what to do"),
    };
    if facts.is_reached() {
        return Err(Failure::new(Exit::Failed, count));
    }
    Err(wrong_port::explain(common, Failure::new(facts.exit_if_not_reached(), count)).await)
}
