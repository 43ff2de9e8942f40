//! Finds the problems of the archive that an operator must look at.
//!
//! They do not make the cluster unhealthy. Rolling restarts wait for health, and a restart may be what mends the archive.

use std::collections::BTreeMap;
use std::fmt::Debug;

use flowstone_protocol::{Advice, advice, pb};
use futures::future::BoxFuture;

use crate::access::{Caller, Operation, Resource};

/// The recovery point is overdue after this many intervals.
const OVERDUE_INTERVALS: i64 = 3;
/// The recovery point is never overdue before this age, because a backup can take longer than a short interval.
const OVERDUE_MIN_MS: i64 = 60_000;
/// The recovery point is also overdue after this many attempts. They follow each other within seconds at first.
const OVERDUE_ATTEMPTS: u64 = 5;
/// Maximum number of ranges of offsets that a problem names.
const RANGES_MAX: usize = 10;
const NO_BROKER: i32 = -1;

/// Returns the remedy for files that only backups need.
fn damaged_backups() -> Advice {
    advice!(
        lost_files_of_the_archive_are_put_back,
        "`flowstone backup list` names the damaged backups, and `flowstone backup verify NUMBER` \
                               their files; stop whatever deletes them, and put them back if you may need those backups; \
                               otherwise take a new one with `flowstone backup create`, and let them expire"
    )
}

/// Supplies the archive's part of the cluster's health. The crate that runs the archive implements it.
pub trait ArchiveWatch: Debug + Send + Sync {
    /// Returns the archive's state with its [`problems`], or `None` if it is not enabled. Runs on the controller. It
    /// asks the brokers, and never the archive.
    fn status(&self) -> BoxFuture<'_, Option<pb::ArchiveStatus>>;
}

/// Removes the names of lacking topics that the caller may not describe. The counts stay.
pub fn hide_in_status(caller: &Caller, status: &mut pb::ArchiveStatus) {
    status.not_archived.retain(|topic| caller.may(Operation::Describe, Resource::Topic(topic)));
    hide_in_backups(caller, status.newest.iter_mut().chain(&mut status.newest_complete));
}

/// Like [`hide_in_status`], for backups.
pub fn hide_in_backups<'a>(caller: &Caller, backups: impl Iterator<Item = &'a mut pb::Backup>) {
    for lacking in backups.filter_map(|backup| backup.lacking.as_mut()) {
        lacking.names.retain(|topic| caller.may(Operation::Describe, Resource::Topic(topic)));
    }
}

/// Returns the problems that follow from the other fields of `status`, the most serious first. Their texts have no ages,
/// so that they stay the same while a problem lasts.
pub fn problems(status: &pb::ArchiveStatus) -> Vec<pb::ArchiveProblem> {
    if !status.enabled {
        return Vec::new();
    }
    let mut found = Vec::new();
    found.extend((status.objects_missing > 0).then(|| lost_records(status)));
    if status.objects_missing == 0 && status.backups_damaged > 0 {
        found.push(problem(format!("{} backup(s) lack a file", status.backups_damaged), damaged_backups()));
    }
    found.extend(failing_brokers(&status.brokers));
    // If no broker can use the archive, the errors of backups and sweeps would only repeat that cause.
    let answering = || status.brokers.iter().filter(|broker| !broker.is_silent);
    let is_unusable = answering().next().is_some() && answering().all(|broker| !broker.error.is_empty());
    if status.is_in_doubt && !is_unusable {
        found.push(problem(
            "the archive may lack any object, because it is new or brokers have written to different places".to_owned(),
            advice!(backup_is_taken_once_its_partition_is_back, "no broker deletes archived segments until a backup of all partitions is checked; `flowstone backup create` \
             tries that now"),
        ));
    }
    if !status.check_error.is_empty() && !is_unusable {
        found.push(problem(
            "the archive cannot be checked for lost files".to_owned(),
            advice!(unreadable_archive_is_repaired, "{}", status.check_error),
        ));
    }
    found.extend(late_backup(status).filter(|_| !is_unusable));
    let full = partitions(status, |broker| &broker.full_catalogs);
    if !full.is_empty() {
        found.push(problem(
            format!("partitions have too many objects, and upload no more: {full}"),
            advice!(not_tested, "lower `retention.ms` or `retention.bytes`, and raise `segment.bytes` and `segment.ms` if they are small"),
        ));
    }
    if !status.sweep_error.is_empty() && !is_unusable {
        found.push(problem(
            "the sweep does not free the archive's space".to_owned(),
            advice!(
                manifest_that_the_metadata_does_not_know_stops_sweeps_until_the_cluster_adopts_itself,
                "{}; this shows until the next sweep (`archive.sweep_interval`)",
                status.sweep_error
            ),
        ));
    }
    let aborting = partitions(status, |broker| &broker.many_aborts);
    if !aborting.is_empty() {
        found.push(problem(
            format!("partitions remember more than half of the aborted transactions that they can: {aborting}"),
            advice!(
                not_tested,
                "lower `retention.ms`, or find out why the producers abort; at the limit, new transactions are refused"
            ),
        ));
    }
    found
}

fn problem(what: String, remedy: Advice) -> pb::ArchiveProblem {
    pb::ArchiveProblem { what, remedy: remedy.into(), broker_id: NO_BROKER }
}

/// Returns the problem that names the records whose objects are lost.
fn lost_records(status: &pb::ArchiveStatus) -> pb::ArchiveProblem {
    let mut what = format!("the archive lacks {} object(s) that partitions or backups need", status.objects_missing);
    if status.at_risk.is_empty() {
        return problem(what, damaged_backups());
    }
    for (at, range) in status.at_risk.iter().take(RANGES_MAX).enumerate() {
        let pb::RecordsAtRisk { topic, partition, first_offset, end_offset } = range;
        let before = if at == 0 { ", with" } else { "," };
        what.push_str(&format!("{before} {topic}/{partition} offsets {first_offset} to {}", end_offset - 1));
    }
    if status.at_risk.len() > RANGES_MAX {
        what.push_str(", and more that `flowstone archive status -o json` lists");
    }
    let uploads = match status.repair_error.as_str() {
        "" => "brokers keep and upload those records that their disks still have".to_owned(),
        error => format!("uploading them again has failed ({error})"),
    };
    let remedy = advice!(
        lost_files_of_the_archive_are_put_back,
        "{uploads}; stop whatever deletes objects, such as a lifecycle rule of the bucket; put back those that `flowstone \
         backup verify` names, or give their records up with `flowstone topic trim`; moves of these partitions wait \
         until then"
    );
    problem(what, remedy)
}

/// Returns one problem for each error that brokers have with the archive.
fn failing_brokers(brokers: &[pb::BrokerArchive]) -> impl Iterator<Item = pb::ArchiveProblem> {
    let mut by_error: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for broker in brokers.iter().filter(|broker| !broker.error.is_empty()) {
        by_error.entry(&broker.error).or_default().push(broker.broker_id);
    }
    by_error.into_iter().map(|(error, ids)| {
        let (who, broker_id) = match ids[..] {
            [id] => (format!("broker {id}"), id),
            _ => (format!("brokers {}", ids.iter().map(i32::to_string).collect::<Vec<_>>().join(", ")), NO_BROKER),
        };
        let remedy = advice!(
            unmounted_archive_is_mounted,
            "{error}; until that is mended, new records are not backed up, and stay on the disks"
        );
        pb::ArchiveProblem { what: format!("{who} cannot use the archive"), remedy: remedy.into(), broker_id }
    })
}

/// Returns a problem if the latest backup has failed, or if the recovery point is overdue.
fn late_backup(status: &pb::ArchiveStatus) -> Option<pb::ArchiveProblem> {
    let partial = status.newest.as_ref().filter(|newest| !newest.partial_reason.is_empty());
    let why = match (status.backup_error.as_str(), partial) {
        ("", None) => None,
        ("", Some(newest)) => Some(format!("the latest is partial: {}", newest.partial_reason)),
        (error, _) => Some(format!("the latest has failed: {error}")),
    };
    let age_max = status.interval_ms.saturating_mul(OVERDUE_INTERVALS).max(OVERDUE_MIN_MS);
    let is_overdue = |complete: &pb::Backup| {
        status.now_ms.saturating_sub(complete.at_ms) > age_max
            || partial.is_some_and(|newest| newest.number.saturating_sub(complete.number) >= OVERDUE_ATTEMPTS)
    };
    let what = match &status.newest_complete {
        _ if status.restore.is_some() => return None,
        Some(backup) if is_overdue(backup) => format!("no backup has been complete since backup {}", backup.number),
        _ if !status.backup_error.is_empty() => "backups fail".to_owned(),
        // One partial backup after a complete one is no problem: every restart of a broker may cause it.
        None if partial.is_some() => "no backup is complete yet".to_owned(),
        _ => return None,
    };
    let why = why.as_deref().unwrap_or("the latest has not ended");
    Some(problem(
        what,
        advice!(
            backup_is_taken_once_its_partition_is_back,
            "{why}; `flowstone backup create` tries again, and shows the progress"
        ),
    ))
}

/// Joins the names of partitions that the brokers list in `field`.
fn partitions(status: &pb::ArchiveStatus, field: fn(&pb::BrokerArchive) -> &Vec<String>) -> String {
    status.brokers.iter().flat_map(field).map(String::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: i64 = 60_000;

    fn backup(number: u64, minute: i64, partial_reason: &str) -> Option<pb::Backup> {
        let partial_reason = partial_reason.to_owned();
        Some(pb::Backup { number, at_ms: minute * MINUTE, partial_reason, ..Default::default() })
    }

    /// Returns the problems of three brokers at minute 100, whose backup 7 is from minute 90, after `change`.
    fn found(change: impl FnOnce(&mut pb::ArchiveStatus)) -> Vec<(String, i32)> {
        let mut status = pb::ArchiveStatus {
            enabled: true,
            now_ms: 100 * MINUTE,
            interval_ms: 5 * MINUTE,
            newest: backup(7, 90, ""),
            newest_complete: backup(7, 90, ""),
            brokers: (1..=3).map(|broker_id| pb::BrokerArchive { broker_id, ..Default::default() }).collect(),
            ..Default::default()
        };
        change(&mut status);
        problems(&status).into_iter().map(|problem| (problem.what, problem.broker_id)).collect()
    }

    #[test]
    fn backups_are_a_problem_if_they_fail_or_are_overdue() {
        type Change = fn(&mut pb::ArchiveStatus);
        let rows: [(Change, Option<&str>); 10] = [
            (|_| {}, None),
            (|it| it.newest = backup(8, 95, "no leader"), None),
            (|it| it.newest = backup(12, 95, "no leader"), Some("no backup has been complete since backup 7")),
            (|it| (it.newest, it.newest_complete) = (None, None), None),
            (|it| (it.interval_ms, it.now_ms) = (1_000, 91 * MINUTE), None),
            (|it| it.now_ms = 105 * MINUTE + 1, Some("no backup has been complete since backup 7")),
            (|it| (it.now_ms, it.restore) = (200 * MINUTE, Some(pb::Progress::default())), None),
            (|it| it.backup_error = "full".into(), Some("backups fail")),
            (
                |it| (it.newest, it.newest_complete) = (backup(1, 99, "no leader"), None),
                Some("no backup is complete yet"),
            ),
            (|it| (it.enabled, it.now_ms) = (false, 200 * MINUTE), None),
        ];
        for (row, (change, expected)) in rows.into_iter().enumerate() {
            assert_eq!(found(change), Vec::from_iter(expected.map(|what| (what.to_owned(), NO_BROKER))), "row {row}");
        }
    }

    #[test]
    fn doubt_and_a_failed_check_are_problems() {
        let found = found(|status| (status.is_in_doubt, status.check_error) = (true, "denied".to_owned()));
        assert!(found[0].0.contains("may lack any object") && found[1].0.contains("cannot be checked"), "{found:?}");
    }

    #[test]
    fn archive_that_no_broker_can_use_is_one_problem() {
        let found = found(|status| {
            (status.brokers[0].is_silent, status.brokers[2].is_silent) = (true, true);
            for error in [&mut status.brokers[1].error, &mut status.backup_error, &mut status.sweep_error] {
                *error = "not mounted".to_owned();
            }
        });
        assert_eq!(found, [("broker 2 cannot use the archive".to_owned(), 2)]);
    }

    #[test]
    fn brokers_with_one_error_share_a_problem_and_lost_objects_come_first() {
        let found = found(|status| {
            for (broker, error) in status.brokers.iter_mut().zip(["timed out", "", "timed out"]) {
                broker.error = error.to_owned();
            }
            status.brokers[0].many_aborts = vec!["a/0".to_owned()];
            status.brokers[2].full_catalogs = vec!["b/1".to_owned(), "b/2".to_owned()];
            (status.objects_missing, status.sweep_error) = (2, "unknown backup".to_owned());
        });
        let expected = [
            ("the archive lacks 2 object(s) that partitions or backups need", -1),
            ("brokers 1, 3 cannot use the archive", -1),
            ("partitions have too many objects, and upload no more: b/1, b/2", -1),
            ("the sweep does not free the archive's space", -1),
            ("partitions remember more than half of the aborted transactions that they can: a/0", -1),
        ];
        assert_eq!(found, expected.map(|(what, broker)| (what.to_owned(), broker)));
    }
}
