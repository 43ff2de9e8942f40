//! The result of a comparison. Its fields are those of the command's JSON.

use flowstone_inventory::Kind;
use serde::{Serialize, Serializer};

/// The names of the original and the copy.
pub(crate) const SIDES: [&str; 2] = ["A", "B"];

/// How B relates to A. Of several verdicts, the one that is listed last counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// It was not compared.
    Skipped,
    /// All was read on both sides, and is the same.
    Equal,
    /// B is at an earlier position than A.
    Behind,
    /// Something could not be read.
    Unknown,
    /// Something is known to differ.
    Different,
}

/// The verdicts on all kinds.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The verdict on the whole.
    pub verdict: Verdict,
    /// One report for each of [`Kind::ALL`].
    pub kinds: Vec<KindReport>,
    /// Whether the clusters have shown all that was asked. If not, a selected topic may exist unseen.
    #[serde(skip)]
    pub is_all_read: bool,
}

/// The verdict on one kind, with its first findings.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct KindReport {
    /// The kind.
    #[serde(serialize_with = "by_name")]
    pub kind: Kind,
    /// The verdict.
    pub verdict: Verdict,
    /// Number of items that both sides have.
    pub compared: u64,
    /// Number of records whose content was compared; `None` for other kinds, and if only offsets were compared.
    pub records_compared: Option<u64>,
    /// Number of differences.
    pub differences_total: u64,
    /// The first differences.
    pub differences: Vec<Finding>,
    /// Sum of the offsets by which B is behind.
    pub behind_by: u64,
    /// Number of places in which B is behind.
    pub behind_total: u64,
    /// The first of these places.
    pub behind: Vec<Finding>,
    /// Number of things that could not be read.
    pub unknown_total: u64,
    /// The first of these things.
    pub unknown: Vec<Finding>,
    /// Number of findings that were dropped on request.
    pub ignored: u64,
    /// What the verdict does not cover, for people.
    pub notes: Vec<String>,
    #[serde(skip)]
    findings_max: usize,
}

/// Something that is not equal.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// Its name, such as `orders/0`; empty for the whole kind.
    pub item: String,
    /// What was found, for people.
    pub what: String,
    /// Whether an earlier finding says the same, as about one setting of another topic.
    #[serde(skip)]
    is_repeat: bool,
}

/// A finding without its item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// With the number of offsets.
    Behind(u64, String),
    Unknown(String),
    Different(String),
}

impl Verdict {
    /// Returns the verdict's name, as JSON has it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Skipped => "skipped",
            Self::Equal => "equal",
            Self::Behind => "behind",
            Self::Unknown => "unknown",
            Self::Different => "different",
        }
    }
}

impl Report {
    pub(crate) fn of(kinds: Vec<KindReport>) -> Self {
        let verdict = kinds.iter().map(|kind| kind.verdict).max().unwrap_or(Verdict::Skipped);
        let is_all_read = kinds.iter().all(|kind| kind.unknown_total == 0);
        Self { verdict, kinds, is_all_read }
    }

    /// Makes each compared kind unknown for which `is_affected` holds. A difference still counts.
    pub(crate) fn doubt(&mut self, is_affected: impl Fn(Kind) -> bool, why: &str) {
        for report in &mut self.kinds {
            if report.verdict != Verdict::Skipped && is_affected(report.kind) {
                report.add(&[], Found::Unknown(why.to_owned()));
                self.verdict = self.verdict.max(report.verdict);
            }
        }
    }
}

impl KindReport {
    pub(crate) fn new(kind: Kind, findings_max: usize) -> Self {
        Self {
            kind,
            verdict: Verdict::Equal,
            compared: 0,
            records_compared: None,
            differences_total: 0,
            differences: Vec::new(),
            behind_by: 0,
            behind_total: 0,
            behind: Vec::new(),
            unknown_total: 0,
            unknown: Vec::new(),
            ignored: 0,
            notes: Vec::new(),
            findings_max,
        }
    }

    pub(crate) fn skipped(kind: Kind, why: &str) -> Self {
        // A later doubt about a skipped kind needs room for its reason.
        Self { verdict: Verdict::Skipped, notes: vec![why.to_owned()], ..Self::new(kind, 1) }
    }

    pub(crate) fn add(&mut self, item: &[String], found: Found) {
        let (verdict, total, listed, what) = match found {
            Found::Behind(by, what) => {
                self.behind_by = self.behind_by.saturating_add(by);
                (Verdict::Behind, &mut self.behind_total, &mut self.behind, what)
            }
            Found::Unknown(what) => (Verdict::Unknown, &mut self.unknown_total, &mut self.unknown, what),
            Found::Different(what) => (Verdict::Different, &mut self.differences_total, &mut self.differences, what),
        };
        self.verdict = self.verdict.max(verdict);
        *total += 1;
        list(listed, self.findings_max, item.join("/"), what);
    }
}

/// Adds a finding if there is room. One setting that differs in all topics must not crowd out the others, so a new
/// finding takes the place of the last repeated one.
fn list(listed: &mut Vec<Finding>, findings_max: usize, item: String, what: String) {
    let last_part = item.rsplit('/').next();
    let is_repeat = listed.iter().any(|earlier| earlier.what == what && earlier.item.rsplit('/').next() == last_part);

    if listed.len() == findings_max
        && !is_repeat
        && let Some(repeat) = listed.iter().rposition(|earlier| earlier.is_repeat)
    {
        listed.remove(repeat);
    }
    if listed.len() < findings_max {
        listed.push(Finding { item, what, is_repeat });
    }
}

/// Formats a number with its noun, such as `1 key` or `3 keys`.
pub(crate) fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn by_name<S: Serializer>(kind: &Kind, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(kind.name())
}
