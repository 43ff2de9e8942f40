//! Prints the report of a comparison.

use super::sides::Cluster;
use crate::output::{self, Row, Shown, counted};
use flowstone_basics::text::printable;
use flowstone_compare::{KindReport, Report, Verdict};
use serde::Serialize;

#[derive(Serialize)]
pub(super) struct Compared<'a> {
    pub(super) a: &'a Cluster,
    pub(super) b: &'a Cluster,
    #[serde(flatten)]
    pub(super) report: &'a Report,
}

impl Shown for Compared<'_> {
    fn table(&self, wide: bool) -> String {
        let named = |cluster: &Cluster| format!("{} (cluster {})", cluster.address, cluster.cluster_id);
        let head = [("A", named(self.a)), ("B", named(self.b)), ("verdict", self.report.verdict.as_str().to_owned())];
        format!("{}\n{}\n{}", output::pairs(head), output::table_of(&self.report.kinds, wide), findings(self.report))
    }

    /// Names the kinds that are not equal.
    fn name(&self) -> String {
        Vec::from_iter(self.report.kinds.iter().filter(|kind| kind.verdict > Verdict::Equal).map(Row::name)).join("\n")
    }
}

impl Row for KindReport {
    const HEADINGS: &'static [&'static str] = &["KIND", "VERDICT", "ITEMS", "DETAIL"];
    const NARROW: usize = 4;

    fn cells(&self) -> Vec<String> {
        let counts = [
            (self.differences_total > 0).then(|| counted(self.differences_total, "difference")),
            (self.unknown_total > 0).then(|| format!("{} unknown", self.unknown_total)),
            (self.behind_total > 0).then(|| format!("behind by {}", counted(self.behind_by, "offset"))),
            (self.ignored > 0).then(|| format!("{} ignored", self.ignored)),
            self.records_compared.map(|records| format!("{} compared", counted(records, "record"))),
        ];
        let detail = Vec::from_iter(counts.into_iter().flatten().chain(self.notes.iter().cloned())).join("; ");
        let items = if self.verdict == Verdict::Skipped { "-".to_owned() } else { self.compared.to_string() };
        vec![Row::name(self), self.verdict.as_str().to_owned(), items, printable(&detail)]
    }

    fn name(&self) -> String {
        self.kind.name().to_owned()
    }
}

pub(super) fn before_promotion(report: &Report) -> String {
    match findings(report).trim_end() {
        "" => "compared with the source: no difference; the content of records was not read".to_owned(),
        findings => format!("the source (A) and the destination (B):\n{findings}"),
    }
}

fn findings(report: &Report) -> String {
    let mut text = String::new();
    for kind in &report.kinds {
        let lists = [
            (Verdict::Different, &kind.differences, kind.differences_total),
            (Verdict::Unknown, &kind.unknown, kind.unknown_total),
            (Verdict::Behind, &kind.behind, kind.behind_total),
        ];
        for (verdict, listed, total) in lists.into_iter().filter(|(_, _, total)| *total > 0) {
            text += &format!("{}, {}:\n", kind.kind.name(), verdict.as_str());
            for finding in listed {
                let colon = if finding.item.is_empty() { "" } else { ": " };
                text += &format!("  {}{colon}{}\n", printable(&finding.item), printable(&finding.what));
            }
            if total > listed.len() as u64 {
                text += &format!("  and {} more\n", total - listed.len() as u64);
            }
        }
    }
    text
}
