//! Causes faults in a cluster while `flowstone verify` writes, reads and checks records.

use crate::cluster::{Cluster, Setup};
use crate::disk::{flip_byte, sealed_segments};
use crate::failure::{Failure, Outcome};
use crate::network::{Link, Node};
use crate::schedule::{Fault, FaultKind, Schedule};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

/// Time that the cluster is given to become healthy after the last fault.
const HEAL: Duration = Duration::from_secs(60);
/// Extra time that `flowstone verify` gets to finish after it stops writing. In this time its consumer group catches
/// up, and the command rereads and checks all records.
const JUDGE: Duration = Duration::from_secs(300);
/// Delay in each direction of a slow network link.
const DELAY: Duration = Duration::from_millis(100);
/// Maximum time for a broker to end after SIGTERM.
const TERMINATE: Duration = Duration::from_secs(30);

/// Settings of a chaos test run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Duration for which the workload runs and faults are caused.
    pub length: Duration,
    /// Random seed that determines the schedule of faults.
    pub seed: u64,
    /// Number of brokers in the cluster.
    pub brokers: i32,
    /// Kinds of faults that may be caused.
    pub kinds: Vec<FaultKind>,
    /// Kind of workload, as for the option `--workload` of `flowstone verify`.
    pub workload: String,
    /// Number of partitions of the workload's topic.
    pub partitions: u32,
    /// Maximum number of records that the workload writes per second. 0 means that there is no limit.
    pub rate: u32,
}

/// Result of a chaos test run.
#[derive(Clone, Debug)]
pub struct Report {
    /// JSON output of `flowstone verify`.
    pub verdict: Value,
    /// Number of faults that were caused, by kind.
    pub faults: BTreeMap<FaultKind, u32>,
    /// Number of records per second that the workload has sent.
    pub operations_per_second: f64,
    /// Problems found by the test harness rather than by `flowstone verify`, such as a broker that failed to restart.
    pub failures: Vec<String>,
    /// Directory in which the brokers' files were kept for debugging. `None` after a clean run, which deletes them.
    pub kept: Option<PathBuf>,
}

impl Report {
    /// Returns whether the run has found neither anomalies nor other problems.
    pub fn is_clean(&self) -> bool {
        self.failures.is_empty() && self.verdict["anomalies"].as_array().is_some_and(Vec::is_empty)
    }
}

/// Runs a workload on a new cluster and causes faults meanwhile. Calls `tell` with the time and a description of each
/// fault.
///
/// # Errors
/// The cluster or the workload cannot be started.
pub fn run(settings: &Settings, tell: &mut dyn FnMut(Duration, &str)) -> Outcome<Report> {
    let mut cluster = Setup::with_defaults(settings.brokers).start()?;
    let began = Instant::now();
    let length = format!("{}ms", settings.length.as_millis());
    let (partitions, rate) = (settings.partitions.to_string(), settings.rate.to_string());
    let heal = format!("{}s", HEAL.as_secs());
    let arguments = [
        // A segment can be damaged only after it was sealed, and small segments are sealed early.
        ["verify", "-o", "json", "--keep", "-c", "segment.bytes=2097152"].as_slice(),
        &["--workload", &settings.workload, "--for", &length, "--partitions", &partitions, "--rate", &rate],
        &["--heal", &heal],
    ]
    .concat();
    let mut verify = cluster.spawn(&arguments)?;
    let schedule = Schedule::new(settings.seed, settings.length, &cluster.ids(), &settings.kinds);
    let mut report = Report {
        verdict: Value::Null,
        faults: BTreeMap::new(),
        operations_per_second: 0.0,
        failures: Vec::new(),
        kept: None,
    };
    for step in schedule.steps {
        thread::sleep(step.at.saturating_sub(began.elapsed()));
        if matches!(verify.child.try_wait(), Ok(Some(_))) {
            // The workload may end before the last fault without an error, because healing can take longer than
            // planned.
            if began.elapsed() < settings.length {
                tell(began.elapsed(), "the workload has ended early");
            }
            break;
        }
        if step.fault.kind.destroys_replica() && cluster.ok(&["cluster", "health"]).is_err() {
            tell(began.elapsed(), &format!("{} skipped: the cluster is not healthy yet", step.fault));
            continue;
        }
        tell(began.elapsed(), &format!("{} for {:?}", step.fault, step.lasts));
        let done = inject(&mut cluster, step.fault, settings.seed).and_then(|()| {
            thread::sleep(step.lasts);
            heal_all(&mut cluster)
        });
        *report.faults.entry(step.fault.kind).or_default() += 1;
        if let Err(failure) = done {
            tell(began.elapsed(), &failure.to_string());
            report.failures.push(format!("{}: {failure}", step.fault));
        }
    }
    if let Err(failure) = heal_all(&mut cluster) {
        report.failures.push(failure.to_string());
    }
    tell(began.elapsed(), "no more faults");
    let patience = settings.length.saturating_sub(began.elapsed()) + HEAL + JUDGE;
    let output = verify.output(patience).map_err(Failure::of("flowstone verify"))?;
    report.verdict = serde_json::from_slice(&output.stdout).map_err(|_| {
        Failure::new(format!("flowstone verify: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()))
    })?;
    let operations = report.verdict["operations"].as_f64().unwrap_or_default();
    report.operations_per_second = operations / settings.length.as_secs_f64();
    if !report.is_clean() {
        report.kept = Some(cluster.keep());
    }
    Ok(report)
}

/// Causes a fault in the cluster. If the fault damages a segment, `seed` selects that segment.
///
/// # Errors
/// The fault could not be caused.
fn inject(cluster: &mut Cluster, fault: Fault, seed: u64) -> Outcome {
    let Fault { kind, broker } = fault;
    let others: Vec<i32> = cluster.ids().into_iter().filter(|id| *id != broker).collect();
    let me = Node::Broker(broker);
    match kind {
        FaultKind::Kill => cluster.broker(broker).kill()?,
        FaultKind::Pause => cluster.broker(broker).pause()?,
        FaultKind::Isolate => cluster.isolate(broker),
        FaultKind::Mute => others.iter().for_each(|other| cluster.network().cut_one_way(me, Node::Broker(*other))),
        FaultKind::Deaf => others.iter().for_each(|other| cluster.network().cut_one_way(Node::Broker(*other), me)),
        FaultKind::Bridge => {
            for (index, one) in others.iter().enumerate() {
                for other in &others[index + 1..] {
                    cluster.network().cut(Node::Broker(*one), Node::Broker(*other));
                }
            }
        }
        FaultKind::Clients => cluster.network().cut(me, Node::Clients),
        FaultKind::Delay => slow(cluster, me, Link { delay: DELAY, ..Link::default() }),
        FaultKind::Loss => slow(cluster, me, Link { loss: 0.1, ..Link::default() }),
        FaultKind::Restart => {
            let status = cluster.broker(broker).terminate(TERMINATE)?;
            if !status.success() {
                return Err(Failure::new(format!("broker {broker} ended with {status} when it was asked to stop")));
            }
        }
        FaultKind::KillAll => {
            for id in cluster.ids() {
                cluster.broker(id).kill()?;
            }
        }
        FaultKind::Wipe => {
            cluster.broker(broker).kill()?;
            cluster.broker(broker).wipe()?;
        }
        FaultKind::Rot => {
            let sealed = sealed_segments(cluster.broker(broker).data_dir())?;
            // There may be no sealed segment yet.
            if let Some(segment) = sealed.get(seed as usize % sealed.len().max(1)) {
                flip_byte(segment)?;
            }
        }
    }
    Ok(())
}

fn slow(cluster: &Cluster, node: Node, link: Link) {
    for other in cluster.ids().into_iter().map(Node::Broker).chain([Node::Clients]) {
        if other != node {
            cluster.network().set(node, other, link);
            cluster.network().set(other, node, link);
        }
    }
}

fn heal_all(cluster: &mut Cluster) -> Outcome {
    cluster.network().heal();
    cluster.start_all()
}
