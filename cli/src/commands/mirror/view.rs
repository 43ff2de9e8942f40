//! Formats mirrors for the output of commands.

use super::starts::{late_start, reported_before};
use crate::output::{self, Row, Shown};
use crate::values::moment;
pub(super) use flowstone_basics::text::printable;
use flowstone_client::mirror::{Mirror, MirrorPartition, MirrorTopic, Verdict};
use flowstone_mirror::{Action, MirrorVerdict, PlannedTopic, explain_verdict, is_held};
use serde::Serialize;

/// A running copier reports several times within this time.
const REPORT_AGE_MAX_MS: u64 = 20_000;

/// Describes a time that may not have come yet, and its age.
pub(super) fn time_and_age(synced_at_ms: Option<i64>, age_ms: Option<u64>) -> String {
    match (synced_at_ms.map(moment::rfc3339), age_ms) {
        (None, _) => "never".to_owned(),
        (Some(at), None) => at,
        (Some(at), Some(age)) => format!("{at} ({} ago)", moment::span(age.cast_signed())),
    }
}

fn state(is_promoted: bool, partitions_stopped: i32) -> String {
    match (is_promoted, partitions_stopped) {
        (true, _) => "promoted",
        (false, 0) => "mirror",
        (false, _) => "stopped",
    }
    .to_owned()
}

fn lag(offsets: Option<u64>) -> String {
    offsets.map_or_else(|| "-".to_owned(), |offsets| offsets.to_string())
}

impl Row for Mirror {
    const HEADINGS: &'static [&'static str] =
        &["NAME", "STATE", "TOPICS", "SYNCED-AGE", "LAG", "STOPPED", "SKIPPED", "SOURCE"];
    const NARROW: usize = 6;

    fn cells(&self) -> Vec<String> {
        let age = match self.synced_at_ms {
            _ if self.promoted => "-".to_owned(),
            Some(_) => moment::span(self.synced_age_ms.cast_signed()).replace(' ', ""),
            None => "never".to_owned(),
        };
        vec![
            self.name.clone(),
            state(self.promoted, self.partitions_stopped),
            self.topics.len().to_string(),
            age,
            lag(self.lag_offsets.filter(|_| !self.promoted)),
            self.partitions_stopped.to_string(),
            self.skipped_offsets.to_string(),
            printable(&self.source_cluster_id),
        ]
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

impl Shown for Mirror {
    fn table(&self, wide: bool) -> String {
        let mut pairs = vec![
            ("name", self.name.clone()),
            ("state", state(self.promoted, self.partitions_stopped)),
            ("source cluster", printable(&self.source_cluster_id)),
            ("synced at", time_and_age(self.synced_at_ms, (!self.promoted).then_some(self.synced_age_ms))),
        ];
        if !self.promoted {
            // The destination's clock, if the mirror shows it.
            let now = self.synced_at_ms.map_or_else(moment::now_ms, |at| at + self.synced_age_ms.cast_signed());
            let reported = match self.reported_at_ms.map(|at| (at, now.saturating_sub(at).max(0).cast_unsigned())) {
                Some((at, age @ ..REPORT_AGE_MAX_MS)) => time_and_age(Some(at), Some(age)),
                Some((at, age)) => {
                    format!("{}; no copier runs, or it cannot reach this cluster", time_and_age(Some(at), Some(age)))
                }
                None => "none to this controller".to_owned(),
            };
            pairs.extend([("last report", reported), ("lag", lag(self.lag_offsets))]);
        }
        pairs.push(("skipped offsets", self.skipped_offsets.to_string()));
        let mut text = format!("{}\n{}", output::pairs(pairs), output::table_of(&self.topics, wide));
        if wide {
            let of_topics = self
                .topics
                .iter()
                .map(|topic| topic.partitions.iter().map(|partition| PartitionRow(&topic.name, partition)));
            text.push_str(&format!("\n{}", output::table_of(&of_topics.flatten().collect::<Vec<_>>(), wide)));
        }
        let problems = self.problems.iter().map(|problem| format!("problem: {}\n", printable(problem)));
        let behind = self.topics.iter().filter(|topic| topic.left_behind).map(|topic| {
            let synced = time_and_age(topic.synced_at_ms, None);
            format!("{} is left behind by the other topics and their groups; its last sync: {synced}\n", topic.name)
        });
        let copied = self.topics.iter().filter(|topic| topic.origin.promoted_at_ms.is_none());
        let late = copied.filter_map(|topic| Some(format!("{}\n", late_start(&topic.name, reported_before(topic))?)));
        // Under a verdict, only the choice of a side is safe. Deleting the last topic would end the verdict without one.
        let stopped = self.topics.iter().flat_map(stops);
        let stopped = stopped.map(|line| if self.verdict.is_some() { without_advice(line) } else { line });
        let mut notes: String = behind.chain(stopped).chain(late).chain(problems).collect();
        match &self.left_out {
            Some(list) => notes.extend(list.iter().map(|omission| format!("{}\n", printable(&omission.text)))),
            None if self.promoted => {}
            None => notes.push_str("left out: unknown; `flowstone mirror run FILE --dry-run` asks the source\n"),
        }
        if let Some(Verdict { cause, only_standby, only_source, unknown, topics_ahead, found_at_ms, .. }) =
            self.verdict.clone()
        {
            let verdict = MirrorVerdict { cause, found_at_ms, only_standby, only_source, unknown, topics_ahead };
            text.push_str(&format!("\n{}", verdict_text(&verdict)));
        }
        if notes.is_empty() { text } else { format!("{text}\n{notes}") }
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

/// Returns the lines that explain a verdict.
pub(super) fn verdict_text(verdict: &MirrorVerdict) -> String {
    explain_verdict(verdict).iter().map(|line| format!("{}\n", printable(line))).collect()
}

/// Returns a line for each reason for which partitions of the topic are stopped.
pub(super) fn stops(topic: &MirrorTopic) -> Vec<String> {
    let same = topic.partitions.chunk_by(|a, b| a.stopped == b.stopped);
    let line = |same: &[MirrorPartition]| {
        let numbers: Vec<i32> = same.iter().map(|partition| partition.partition).collect();
        let why = printable(same.first()?.stopped.as_ref()?);
        // A promotion keeps the last report, although it has ended the verdict.
        let is_over = topic.origin.promoted_at_ms.is_some() && is_held(&why);
        (!is_over).then(|| format!("{}/{} is stopped: {why}\n", topic.name, output::numbers(&numbers)))
    };
    same.filter_map(line).collect()
}

/// Cuts a line of [`stops`] before its advice.
fn without_advice(line: String) -> String {
    match line.split_once("; ") {
        Some((finding, _advice)) => format!("{finding}\n"),
        None => line,
    }
}

impl Row for MirrorTopic {
    const HEADINGS: &'static [&'static str] =
        &["TOPIC", "STATE", "PARTITIONS", "LAG", "STOPPED", "SKIPPED", "SYNCED-AT", "SOURCE"];
    const NARROW: usize = 6;

    fn cells(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            state(self.origin.promoted_at_ms.is_some(), self.partitions_stopped),
            self.partition_count.to_string(),
            lag(self.lag_offsets.filter(|_| self.origin.promoted_at_ms.is_none())),
            self.partitions_stopped.to_string(),
            self.skipped_offsets.to_string(),
            time_and_age(self.synced_at_ms, None),
            printable(&self.origin.source_topic),
        ]
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

#[derive(Serialize)]
struct PartitionRow<'a>(&'a str, &'a MirrorPartition);

impl Row for PartitionRow<'_> {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITION", "STATE", "LAG", "SKIPPED"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let Self(topic, partition) = self;
        vec![
            (*topic).to_owned(),
            partition.partition.to_string(),
            match (&partition.stopped, partition.lag_offsets) {
                (Some(_), _) => "stopped",
                (None, Some(_)) => "ok",
                (None, None) => "unknown",
            }
            .to_owned(),
            lag(partition.lag_offsets),
            partition.skipped_offsets.to_string(),
        ]
    }

    fn name(&self) -> String {
        self.0.to_owned()
    }
}

/// Output of `mirror run --dry-run` for one topic.
#[derive(Debug, Serialize)]
pub(super) struct Planned {
    source: String,
    /// Name at the destination.
    name: String,
    partitions: i32,
    /// One of `create`, `continue`, `leave-out` and `stop`.
    action: &'static str,
    /// Why the topic is left out or stopped.
    reason: Option<String>,
}

impl From<PlannedTopic> for Planned {
    fn from(PlannedTopic { source, name, partitions, action }: PlannedTopic) -> Self {
        let (action, reason) = match action {
            Action::Create => ("create", None),
            Action::Continue => ("continue", None),
            Action::LeaveOut(why) => ("leave-out", Some(why)),
            Action::Stop(why) => ("stop", Some(why)),
        };
        Self { source, name, partitions, action, reason }
    }
}

impl Row for Planned {
    const HEADINGS: &'static [&'static str] = &["SOURCE", "MIRROR", "PARTITIONS", "ACTION", "REASON"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let reason = self.reason.as_deref().map_or_else(|| "-".to_owned(), printable);
        vec![self.source.clone(), self.name.clone(), self.partitions.to_string(), self.action.to_owned(), reason]
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}
