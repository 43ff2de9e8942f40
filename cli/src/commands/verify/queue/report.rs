//! The result of `flowstone verify queue`. `-o json` prints it, so the names and meanings of its fields must not change.

use super::Workbench;
use crate::failure::{Failure, Outcome};
use crate::output::{self, Row, Shown};
use flowstone_checker::queue::Verdict;
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// `ok`, `failed` or `unknown`.
    result: &'static str,
    queues: Vec<Counts>,
    /// A limited number of each kind.
    anomalies: Vec<Found>,
    /// Reasons why something was not checked.
    doubts: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Counts {
    queue: String,
    is_ordered: bool,
    acknowledged: u64,
    accepted: u64,
    dead_letters: u64,
    deliveries: u64,
    crashes: u64,
    anomalies: u64,
    /// Only with `--transactions`.
    #[serde(skip_serializing_if = "Option::is_none")]
    outputs: Option<u64>,
}

#[derive(Debug, Serialize)]
struct Found {
    kind: &'static str,
    queue: String,
    partition: Option<i32>,
    offset: Option<i64>,
    detail: String,
}

impl Report {
    /// Judges the histories. `unfinished` says why the run has ended early.
    pub(super) fn new(bench: &Workbench, unfinished: Option<String>) -> Self {
        let (mut queues, mut anomalies, mut doubts) = (Vec::new(), Vec::new(), Vec::from_iter(unfinished));
        for checked in &bench.queues {
            let (queue, mut verdict) = (checked.name.clone(), checked.history().judge());
            if verdict.dead_poison == 0 && verdict.doubts.is_empty() {
                verdict.doubts.push("the poison record is not among the dead letters".to_owned());
            }
            doubts.extend(verdict.doubts.iter().map(|doubt| format!("{queue}: {doubt}")));
            anomalies.extend(verdict.anomalies.iter().map(|anomaly| Found {
                kind: anomaly.kind.as_str(),
                queue: queue.clone(),
                partition: anomaly.place.map(|place| place.partition),
                offset: anomaly.place.map(|place| place.offset),
                detail: anomaly.detail.clone(),
            }));
            let Verdict { acknowledged, accepted, dead_letters, deliveries, crashes, .. } = verdict;
            let (is_ordered, anomalies) = (checked.is_ordered, verdict.counts.values().sum());
            queues.push(Counts {
                queue,
                is_ordered,
                acknowledged,
                accepted,
                dead_letters,
                deliveries,
                crashes,
                anomalies,
                outputs: verdict.outputs,
            });
        }
        let result = match (anomalies.is_empty(), doubts.is_empty()) {
            (false, _) => "failed",
            (true, false) => "unknown",
            (true, true) => "ok",
        };
        Report { result, queues, anomalies, doubts }
    }

    pub(super) fn has_anomalies(&self) -> bool {
        !self.anomalies.is_empty()
    }

    /// Succeeds only if the result is `ok`.
    pub(super) fn outcome(&self) -> Outcome {
        match (self.anomalies.first(), self.doubts.first()) {
            (Some(Found { kind, queue, .. }), _) => Err(Failure::failed(format!(
                "queue {queue} violated its guarantees ({kind}); keep the brokers' data and logs, and report it"
            ))),
            (None, Some(doubt)) => Err(Failure::failed(format!("the result is unknown: {doubt}"))),
            (None, None) => Ok(()),
        }
    }
}

impl Row for Counts {
    const HEADINGS: &'static [&'static str] =
        &["QUEUE", "ACKNOWLEDGED", "ACCEPTED", "DEAD-LETTERS", "DELIVERIES", "CRASHES", "ANOMALIES"];
    const NARROW: usize = 7;

    fn cells(&self) -> Vec<String> {
        let counts =
            [self.acknowledged, self.accepted, self.dead_letters, self.deliveries, self.crashes, self.anomalies];
        [self.name()].into_iter().chain(counts.map(|count| count.to_string())).collect()
    }

    fn name(&self) -> String {
        self.queue.clone()
    }
}

impl Row for Found {
    const HEADINGS: &'static [&'static str] = &["ANOMALY", "QUEUE", "PARTITION", "OFFSET", "DETAIL"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let [partition, offset] = [self.partition.map(i64::from), self.offset]
            .map(|number| number.map_or_else(|| "-".to_owned(), |number| number.to_string()));
        vec![self.name(), self.queue.clone(), partition, offset, self.detail.clone()]
    }

    fn name(&self) -> String {
        self.kind.to_owned()
    }
}

impl Shown for Report {
    fn table(&self, wide: bool) -> String {
        let mut parts = vec![output::table_of(&self.queues, wide)];
        parts.extend(self.has_anomalies().then(|| output::table_of(&self.anomalies, wide)));
        let doubts = self.doubts.iter().map(|doubt| ("not checked", doubt.clone()));
        let outputs = self.queues.iter().filter_map(|it| Some(("outputs", format!("{} of {}", it.outputs?, it.queue))));
        parts.push(output::pairs(outputs.chain(doubts).chain([("result", self.result.to_owned())])));
        parts.join("\n")
    }

    fn name(&self) -> String {
        self.result.to_owned()
    }
}
