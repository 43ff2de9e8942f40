//! Runs the command `flowstone verify`, which writes, reads and checks records, for as long as a test needs it.

use crate::broker::LOOK_INTERVAL;
use crate::cluster::{Cluster, HANG};
use crate::failure::{Failure, Outcome};
use flowstone_test_support::Process;
use rustix::process::Signal;
use serde_json::Value;
use std::thread;
use std::time::Instant;

/// A running `flowstone verify`. [`Workload::finish`] ends it and returns the result. Dropping this value kills the
/// process.
#[derive(Debug)]
pub struct Workload {
    topic: String,
    partitions: usize,
    process: Option<Process>,
}

impl Workload {
    /// Starts `flowstone verify` on `topic`, creating the topic if needed, and waits until every partition has accepted
    /// records. `more` holds extra command-line arguments.
    ///
    /// # Errors
    /// A partition does not accept records.
    pub fn start(cluster: &Cluster, topic: &str, partitions: usize, more: &[&str]) -> Outcome<Workload> {
        let count = partitions.to_string();
        let arguments =
            ["verify", "--for", "1h", "--rate", "1000", "-o", "json", "--topic", topic, "--partitions", &count];
        let process = cluster.spawn(&[&arguments, more].concat())?;
        let mut workload = Workload { topic: topic.to_owned(), partitions, process: Some(process) };
        workload.goes_on(cluster)?;
        Ok(workload)
    }

    /// Returns each partition's high watermark. Takes the maximum over all brokers, because an isolated broker may
    /// report a stale value.
    fn ends(&self, cluster: &Cluster) -> Vec<i64> {
        let mut ends = vec![0; self.partitions];
        for broker in cluster.brokers() {
            let described = cluster.json_of(broker, &["topic", "describe", &self.topic]).unwrap_or_default();
            for (partition, end) in ends.iter_mut().enumerate() {
                let told = described["partitions"][partition]["high_watermark"].as_i64();
                *end = told.unwrap_or(0).max(*end);
            }
        }
        ends
    }

    /// Waits until every partition has accepted further records.
    ///
    /// # Errors
    /// A partition has not accepted a record for [`HANG`], or the workload has ended.
    pub fn goes_on(&mut self, cluster: &Cluster) -> Outcome {
        self.goes_on_in(cluster, self.partitions)
    }

    /// Waits until at least `partitions` partitions of the topic have accepted new records.
    ///
    /// # Errors
    /// Too few partitions have accepted records within [`HANG`], or the workload has ended.
    pub fn goes_on_in(&mut self, cluster: &Cluster, partitions: usize) -> Outcome {
        let began = Instant::now();
        let before = self.ends(cluster);
        loop {
            let now = self.ends(cluster);
            if before.iter().zip(&now).filter(|(before, now)| **now >= *before + 20).count() >= partitions {
                return Ok(());
            }
            if let Some(Ok(Some(status))) = self.process.as_mut().map(|process| process.child.try_wait()) {
                return Err(Failure::new(format!("flowstone verify ended early with {status}: {}", self.output()?)));
            }
            if began.elapsed() > HANG {
                return Err(Failure::new(format!("{} accepts no records: {before:?}, then {now:?}", self.topic)));
            }
            thread::sleep(LOOK_INTERVAL);
        }
    }

    /// Stops `flowstone verify` and returns its JSON report.
    ///
    /// # Errors
    /// The workload has found an anomaly, or no record was acknowledged.
    pub fn finish(mut self) -> Outcome<Value> {
        if let Some(process) = &self.process {
            process.signal(Signal::INT).map_err(Failure::of("flowstone verify"))?;
        }
        let text = self.output()?;
        let verdict: Value =
            serde_json::from_str(&text).map_err(|_| Failure::new(format!("flowstone verify: {text}")))?;
        let clean = verdict["anomalies"].as_array().is_some_and(Vec::is_empty);
        if clean && verdict["acknowledged"].as_u64() > Some(0) { Ok(verdict) } else { Err(Failure::new(text)) }
    }

    /// Waits until the process has ended. Returns what it has written to stdout, or to stderr if stdout is empty.
    fn output(&mut self) -> Outcome<String> {
        let process = self.process.take().ok_or_else(|| Failure::new("flowstone verify has already exited"))?;
        let output = process.output(HANG * 2).map_err(Failure::of("flowstone verify"))?;
        let text = if output.stdout.is_empty() { output.stderr } else { output.stdout };
        Ok(String::from_utf8_lossy(&text).into_owned())
    }
}
