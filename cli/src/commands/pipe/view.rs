//! Shows what a check has found, and the status of pipes.

use crate::output::{self, Row, Shown, counted};
use crate::values::moment;
use flowstone_basics::text::printable;
use flowstone_pipes::{Finding, Level, State, Status};
use serde::Serialize;

/// Width of the column with a finding's level.
const LEVEL_WIDTH: usize = 9;

#[derive(Serialize)]
#[serde(transparent)]
pub(super) struct Findings(pub(super) Vec<Finding>);

impl Shown for Findings {
    fn table(&self, _wide: bool) -> String {
        let mut shown = String::new();
        for Finding { level, text, sql } in &self.0 {
            let mut label = match level {
                Level::Ok => "ok",
                Level::Warning => "warning",
                Level::Refused => "refused",
            };
            for line in text.lines() {
                shown += &format!("{:LEVEL_WIDTH$}{}\n", std::mem::take(&mut label), printable(line));
            }
            for line in sql.iter().flat_map(|sql| sql.lines()) {
                shown += &format!("{:LEVEL_WIDTH$}  {}\n", "", printable(line));
            }
        }
        shown
    }

    /// Findings have no names. Returns the first line of each refusal.
    fn name(&self) -> String {
        let refusals = self.0.iter().filter(|finding| matches!(finding.level, Level::Refused));
        Vec::from_iter(refusals.filter_map(|finding| finding.text.lines().next()).map(printable)).join("\n")
    }
}

impl Row for Status {
    const HEADINGS: &'static [&'static str] =
        &["NAME", "STATE", "LAG", "HELD-WAL", "NOTE", "RECORDS", "BAD", "LATE", "REPORTED", "FROM", "TO"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let note = self.problem.as_ref().and_then(|problem| problem.lines().next()).map(str::to_owned);
        let is_known = self.state != State::Unknown;
        let cells = [
            Some(self.name.clone()),
            Some(self.state.to_string()),
            lag(self),
            self.held_bytes.map(output::bytes),
            note.or_else(|| self.snapshot.as_ref().map(ToString::to_string)),
            is_known.then(|| self.records.to_string()),
            is_known.then(|| self.bad_records.to_string()),
            is_known.then(|| self.late_records.to_string()),
            self.reported_ms.map(moment::rfc3339),
            Some(self.from.clone()),
            Some(self.to.clone()),
        ];
        cells.map(|cell| cell.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned())).into()
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

fn lag(status: &Status) -> Option<String> {
    status.lag_bytes.map(output::bytes).or_else(|| status.lag_offsets.map(|lag| counted(lag, "offset")))
}

/// Returns the line that a terminal shows while the pipe runs.
pub(super) fn progress(status: &Status) -> String {
    let parts = [
        status.snapshot.as_ref().map(ToString::to_string),
        Some(counted(status.records, "record")),
        (status.bad_records > 0).then(|| format!("{} bad", status.bad_records)),
        (status.late_records > 0).then(|| format!("{} late", status.late_records)),
        lag(status).map(|lag| format!("lag {lag}")),
        status.held_bytes.map(|held| format!("the slot holds {}", output::bytes(held))),
    ];
    printable(&format!("{}: {}", status.state, Vec::from_iter(parts.into_iter().flatten()).join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sql_has_lines_of_its_own_and_names_cannot_steer_the_terminal() {
        let finding =
            |level, text: &str, sql: Option<&str>| Finding { level, text: text.into(), sql: sql.map(Into::into) };
        let findings = Findings(vec![
            finding(Level::Ok, "the login works", None),
            finding(Level::Refused, "a\u{1b}[2J has no key\nsecond", Some("ALTER TABLE a;\nSELECT 1;")),
        ]);
        let lines = [
            "ok       the login works",
            "refused  a\\u{1b}[2J has no key",
            "         second",
            "           ALTER TABLE a;",
            "           SELECT 1;",
        ];
        assert_eq!(Vec::from_iter(findings.table(false).lines()), lines);
        assert_eq!(findings.name(), "a\\u{1b}[2J has no key");
    }
}
