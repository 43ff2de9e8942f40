//! Measures adding one broker to a cluster and removing another, while clients write and read.

use std::process::Stdio;
use std::time::{Duration, Instant};

use flowstone_chaos::Process;
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::running::{Folder, HANG, Programs, field};
use crate::{Cli, Failure};

/// Number of records per second that `flowstone verify` writes. Each record has at least 128 B.
const RATE: &str = "2000";
/// Maximum number of times that `partition rebalance` is run to balance the cluster. Each run moves a few partitions.
const ROUNDS_MAX: usize = 20;
/// Maximum time until the new broker has joined. It is much longer than needed.
const JOIN_MAX: Duration = Duration::from_secs(120);
/// Timeout of commands that wait until partitions were moved. It is much longer than needed.
const COMMAND: &str = "1800s";

/// Adds a fourth broker and moves partitions to it. Then drains, decommissions and stops the first broker. Measures the
/// time, the copied bytes, and what clients observed meanwhile. Returns the lines to print.
pub(crate) fn grow(cli: &Cli, programs: &Programs, folder: &Folder) -> Result<Vec<String>, Failure> {
    let mut cluster = Cluster::start(programs, folder, "grow")?;
    let records = (cli.megabytes * 1_000).to_string();
    cluster.flowstone(&["topic", "create", "held", "-p", "12", "-r", "3"])?;
    cluster.flowstone(&["bench", "produce", "--topic", "held", "--records", &records, "--size", "1000"])?;
    let arguments = ["verify", "--for", "2h", "--rate", RATE, "--topic", "checked", "--partitions", "12"];
    let workload = Process::spawn(cluster.command(&arguments).stdout(Stdio::piped()))?;
    cluster.healthy()?;

    let began = Instant::now();
    let fourth = cluster.add(programs)?;
    while cluster.flowstone(&["cluster", "info"])?["brokers"].as_array().map_or(0, Vec::len) < fourth {
        if began.elapsed() > JOIN_MAX {
            return Err("the fourth broker does not join: start four brokers by hand to see why".into());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    cluster.healthy()?;
    let joined = began.elapsed();
    let mut moves = 0;
    for _ in 0..ROUNDS_MAX {
        let plan = cluster.flowstone(&["partition", "rebalance", "--dry-run"])?;
        let planned = plan["moves"].as_array().map_or(0, Vec::len);
        if planned == 0 {
            break;
        }
        moves += planned;
        cluster.flowstone_within(COMMAND, &["partition", "rebalance", "--yes"])?;
    }
    cluster.healthy()?;
    let (rebalanced, copied) = (began.elapsed(), pulled(&cluster, fourth)?);
    cluster.flowstone_within(COMMAND, &["broker-admin", "drain", "1", "--yes"])?;
    let drained = began.elapsed();
    cluster.flowstone_within(COMMAND, &["broker-admin", "decommission", "1", "--yes"])?;
    cluster.stop_one(1)?;
    let (gone, all_copied) = (began.elapsed(), pulled(&cluster, fourth)?);
    workload.signal(Signal::INT)?;
    let verdict: Value = serde_json::from_slice(&workload.output(HANG)?.stdout)?;
    cluster.stop()?;
    let seconds = Duration::as_secs_f64;
    let count = |name: &str| field(&verdict, name).map(|count| count as u64);
    Ok(vec![
        format!("{} MB in 12 partitions of three replicas", cli.megabytes),
        format!("the fourth broker has joined after {:.1} s", seconds(&joined)),
        format!("{moves} moves to even out: {:.1} s, {:.0} MB copied", seconds(&(rebalanced - joined)), copied / 1e6),
        format!(
            "the first one drained: {:.1} s, {:.0} MB copied",
            seconds(&(drained - rebalanced)),
            (all_copied - copied) / 1e6
        ),
        format!("decommissioned and stopped: {:.1} s", seconds(&(gone - drained))),
        format!(
            "clients: {} acknowledged, {} failed, {} unknown, {} anomalies, longest gap {} ms",
            count("acknowledged")?,
            count("failed")?,
            count("unknown")?,
            verdict["anomalies"].as_array().map_or(0, Vec::len),
            count("longest_gap_ms")?
        ),
    ])
}

/// Returns the total number of bytes that the brokers 2 to `brokers` have received through snapshot transfers. Broker 1
/// is not asked, because the benchmark stops it before the last measurement.
fn pulled(cluster: &Cluster, brokers: usize) -> Result<f64, Failure> {
    (2..=brokers).map(|broker| cluster.metric(broker, "flowstone_pulled_bytes_total")).sum()
}
