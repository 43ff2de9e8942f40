//! Checks the state of each broker: restored data directories, readiness and restarts.

use super::answering;
use super::findings::{Findings, count, named, not_asked};
use crate::commands::doctor::facts::Facts;
use crate::values::moment;
use flowstone_basics::advice;

/// A broker whose uptime is below this many milliseconds is reported as recently restarted, since it may have crashed.
/// The report is made only if another broker has been up for a long time ([`LONG`]).
const RECENT_START_MS: i64 = 5 * 60 * 1_000;
pub(super) const LONG: i64 = 60 * 60 * 1_000;

/// Checks for the effects of a data directory that was restored from an older copy. Adds no finding if there are none.
pub(super) fn restores(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "restores";
    for (broker, _) in answering(facts) {
        let id = broker.id;
        if let Some(replicas) = broker.metric("flowstone_replicas_diverged").filter(|replicas| *replicas > 0.0) {
            findings.problem(
                CHECK,
                Some(id),
                format!("acknowledged records are lost: {replicas} replica(s) of broker {id} had records that their leaders lack"),
                advice!(diverged_replicas_are_saved_and_deleted, "its log names partitions and offsets; save what you need from `set-aside/*.diverged` in its data \
                 directory, then delete these folders"),
            );
        }
        if broker.metric("flowstone_directory_outdated").is_some_and(|is_outdated| is_outdated > 0.0) {
            let what = format!("the data directory of broker {id} is an older copy");
            findings.warning(
                CHECK,
                Some(id),
                what,
                advice!(
                    older_copy_of_a_data_directory_catches_up,
                    "start all brokers and wait: its replicas catch up by themselves"
                ),
            );
        }
    }
}

pub(super) fn readiness(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "readiness";
    let (mut ready, mut unknown) = (0, Vec::new());
    for (broker, _) in answering(facts) {
        match &broker.ready {
            Ok(answer) if answer.status == 200 => {
                let lost: Vec<String> =
                    answer.body.lines().filter(|line| line.starts_with("lost: ")).map(str::to_owned).collect();
                if lost.is_empty() {
                    ready += 1;
                } else {
                    let what = format!("broker {}: {}", broker.id, named(&lost));
                    findings.warning(
                        CHECK,
                        Some(broker.id),
                        what,
                        advice!(damaged_records_are_given_up, "`flowstone cluster health` shows their state"),
                    );
                }
            }
            // The broker serves clients, and the state ends by itself.
            Ok(answer) if is_only_catching_up(&answer.body) => {
                let what = format!("broker {} is not ready: it is catching up after its start", broker.id);
                findings.warning(
                    CHECK,
                    Some(broker.id),
                    what,
                    advice!(lost_replica_is_copied_again, "wait before you stop another broker"),
                );
            }
            Ok(answer) => {
                let reasons: Vec<String> = answer.body.lines().skip(1).map(str::to_owned).collect();
                let what = format!("broker {} is not ready: {}", broker.id, named(&reasons));
                findings.problem(
                    CHECK,
                    Some(broker.id),
                    what,
                    advice!(failing_disk_is_repaired, "see its log for details"),
                );
            }
            Err(reason) => unknown.push(format!("broker {}: {reason}", broker.id)),
        }
    }
    not_asked(CHECK, &unknown, findings);
    findings.ok_unless_found(CHECK, count(ready, "broker is ready", "brokers are ready"));
}

/// Returns whether the body of `/readyz` gives catching up as the only reason.
fn is_only_catching_up(body: &str) -> bool {
    let reasons: Vec<&str> = body.lines().skip(1).filter(|line| !line.starts_with("lost: ")).collect();
    matches!(reasons[..], [reason] if reason.starts_with("catching up: "))
}

pub(super) fn restarts(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "restarts";
    let longest = answering(facts).map(|(_, told)| told.uptime_ms).max().unwrap_or(0);
    for (broker, told) in answering(facts).filter(|(_, told)| told.uptime_ms < RECENT_START_MS && longest > LONG) {
        let what = format!("broker {} started {} ago", broker.id, moment::span(told.uptime_ms));
        findings.warning(
            CHECK,
            Some(broker.id),
            what,
            advice!(restart_is_explained_by_the_log, "if the restart was not planned, check its log for the cause"),
        );
    }
    findings.ok_unless_found(CHECK, format!("running for up to {}", moment::span(longest)));
}
