//! Fault tests in which real broker processes are killed, paused, cut off, wiped, damaged or misconfigured.
//! `tests/faults.md` lists the test for each fault. Each test has its own cluster.

mod advice;
mod clocks;
mod disks;
mod joining;
mod namespaces;
mod network;
mod operations;
mod processes;
mod queues;
mod slow;
mod table;
mod topics;

use flowstone_chaos::{Cluster, HANG, Setup, Workload};
use flowstone_test_support::Process;

/// Starts a cluster of three brokers, and a workload on three partitions.
fn three() -> (Cluster, Workload) {
    let cluster = Setup::new(3).start().expect("three brokers form a cluster");
    let workload = Workload::start(&cluster, "checked", 3, &[]).expect("records in, records out");
    (cluster, workload)
}

/// Checks that the cluster has recovered: the workload writes records again, the cluster becomes healthy, and the
/// workload reports no anomaly.
fn all_is_well(cluster: &Cluster, mut workload: Workload) {
    workload.goes_on(cluster).expect("the cluster accepts records again");
    cluster.wait_healthy().expect("it heals");
    workload.finish().expect("no anomaly");
}

/// Checks that a command ends with this exit code, and that its message on stderr contains `says`.
#[track_caller]
fn fails(command: Process, code: i32, says: &str) {
    let output = command.output(HANG).unwrap_or_else(|error| panic!("it should say `{says}`: {error}"));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && said.contains(says), "{}: {said}", output.status);
}
