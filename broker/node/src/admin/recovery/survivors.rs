//! Finds the replica from which a partition is recovered, and asks its broker what it has.

use std::time::Duration;

use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation};
use flowstone_coordination::metadata::commands::check_may_be_emptied;
use flowstone_protocol::peer::{ReplicaReport, ReplicaSurvey, SurveyReplicaRequest};
use flowstone_protocol::{BrokerId, Error, ErrorCode, ReplicaId, TopicPartition};
use futures::future::{BoxFuture, join_all};

use crate::access::Caller;
use crate::cluster::broker_calls::{Runs, SurveyReplica, send};
use crate::cluster::report::Reports;
use crate::node::Node;
use crate::partitions::losses::{best, has_no_files, is_damaged, readable_elsewhere};
use crate::partitions::open::LocalReplica;

/// Timeout for asking a broker about its replica. It answers after a second even if it is still reading.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// A replica from which a partition can be recovered.
#[derive(Debug)]
pub(super) struct Survivor<'a> {
    pub(super) place: ReplicaLocation,
    pub(super) row: &'a ReplicaReport,
    pub(super) survey: ReplicaSurvey,
}

/// Result of the search for a survivor.
#[derive(Debug, Default)]
pub(super) struct Found<'a> {
    pub(super) survivor: Option<Survivor<'a>>,
    /// Replicas that are out of service because their files are damaged. They cannot be part of a majority.
    pub(super) damaged: Vec<ReplicaId>,
    /// Why other replicas on running brokers cannot be used.
    pub(super) unusable: Vec<String>,
}

/// Returns whether the replica's log is open.
pub(super) fn is_open(row: &ReplicaReport) -> bool {
    !matches!(row.role.as_str(), "opening" | "pulling")
}

pub(super) fn is_quarantined(row: &ReplicaReport) -> bool {
    row.error.as_ref().is_some_and(|error| error.code() == ErrorCode::Quarantined)
}

/// Fails if a replica only waits for its data directory, or for its files to be saved. A recovery would give it up.
pub(super) fn check_none_can_return(reports: &Reports, tp: TopicPartition) -> Result<(), Error> {
    for (broker, _, row) in reports.replicas().filter(|(_, of, _)| *of == tp) {
        if let Some(error) = &row.error
            && flowstone_storage::vanished::advice::keeps_records(&error.message)
        {
            let text = format!(
                "the replica on broker {broker} is not lost: {}; if that is impossible, stop the broker to give its \
                 records up, and run this again",
                error.message
            );
            return Err(Error::new(ErrorCode::InvalidRequest, text));
        }
    }
    Ok(())
}

/// Checks the replica at `place`, which the operator has named.
pub(super) async fn named<'a>(
    node: &Node,
    reports: &'a Reports,
    tp: TopicPartition,
    place: ReplicaLocation,
) -> Result<Found<'a>, Error> {
    let from = place.broker;
    let row = row_of(reports, tp, &place)?;
    let works = is_open(row) && row.unreadable_offset.is_none();
    let survey = if works { of_row(row) } else { survey(node, tp, &place, row).await? };
    // The files of a replaced replica stay until the copy is complete. They count like a learner's log.
    let as_learner = (row.role == "pulling" && !has_no_files(&survey)).then(|| ReplicaReport {
        role: "learner".to_owned(),
        end_offset: survey.end_offset,
        ..row.clone()
    });
    let rows = reports.replicas().filter(|(_, of, _)| *of == tp);
    if !survey.is_pending
        && let Some(better) = better_than(as_learner.as_ref().unwrap_or(row), from, rows)
    {
        let text = format!("broker {from} does not have a complete replica yet: {better}");
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    let damaged = Vec::from_iter((!is_open(row) && is_damaged(&survey)).then_some(place.replica));
    Ok(Found { survivor: Some(Survivor { place, row, survey }), damaged, unusable: Vec::new() })
}

/// Chooses the best of the replicas on running brokers. While one of them is being read, returns that one.
pub(super) async fn chosen<'a>(
    node: &Node,
    reports: &'a Reports,
    tp: TopicPartition,
    entry: &PartitionEntry,
) -> Result<Found<'a>, Error> {
    let is_there = |place: &&ReplicaLocation| {
        node.table
            .with(|table| table.broker(place.broker).is_some_and(|it| !it.fenced && it.directory == place.directory))
    };
    let mut rows = Vec::new();
    for place in entry.places().filter(is_there) {
        match row_of(reports, tp, place) {
            Ok(row) => rows.push((*place, row)),
            // The broker has another replica in this one's place, or has failed to create it.
            Err(_) if reports.replicas().any(|(on, of, row)| (on, of) == (place.broker, tp) && row.replica_id == 0) => {
            }
            Err(_) if entry.leaving().contains(place) && reports.by_broker.contains_key(&place.broker) => {}
            // It may be the best one, or already be the result of a recovery.
            Err(error) => return Err(error),
        }
    }
    let surveys = join_all(rows.iter().map(|(place, row)| survey(node, tp, place, row))).await;
    let (mut found, mut usable) = (Found::default(), Vec::new());
    for ((place, row), surveyed) in rows.into_iter().zip(surveys) {
        let broker = place.broker;
        match surveyed {
            Ok(survey) if survey.is_pending => {
                return Ok(Found { survivor: Some(Survivor { place, row, survey }), ..found });
            }
            Ok(survey) => {
                found.damaged.extend((!is_open(row) && is_damaged(&survey)).then_some(place.replica));
                match has_no_files(&survey) {
                    true if row.role == "pulling" => {}
                    true => found.unusable.push(without_records(tp, broker)),
                    false => usable.push((place, row, survey)),
                }
            }
            Err(error) if error.is_retriable() => return Err(error),
            Err(error) => found.unusable.push(error.message),
        }
    }
    let best = best(&usable.iter().map(|(.., survey)| survey).collect::<Vec<_>>());
    found.survivor = best.map(|position| {
        let (place, row, survey) = usable.swap_remove(position);
        found.unusable.extend(usable.iter().filter_map(|(other, _, of_other)| {
            let offset = readable_elsewhere(&survey, of_other)?;
            Some(format!(
                "broker {} can still read skipped records, from offset {offset} on: to keep them, copy that segment to \
                 broker {} before the recovery",
                other.broker, place.broker
            ))
        }));
        Survivor { place, row, survey }
    });
    Ok(found)
}

/// Describes a replica that has no files.
fn without_records(tp: TopicPartition, broker: BrokerId) -> String {
    let better = match check_may_be_emptied(tp) {
        Ok(()) => "use `--empty`, which keeps offsets from going back; ",
        Err(_) => "",
    };
    format!("broker {broker} has no record left ({better}`--from {broker}` lets the partition start empty)")
}

/// Returns the status of the replica at `place`. Fails if it is not reported, or is being opened.
fn row_of<'a>(reports: &'a Reports, tp: TopicPartition, place: &ReplicaLocation) -> Result<&'a ReplicaReport, Error> {
    let found = reports.replicas().find(|(_, of, row)| *of == tp && row.replica_id == place.replica.get());
    found.map(|(.., row)| row).filter(|row| row.role != "opening" || row.error.is_some()).ok_or_else(|| {
        let text = format!(
            "broker {} does not report the state of its replica, or is still opening it; check that it is running, and \
             try again",
            place.broker
        );
        Error::new(ErrorCode::NoLeader, text)
    })
}

fn of_row(row: &ReplicaReport) -> ReplicaSurvey {
    ReplicaSurvey {
        log_start: row.log_start,
        end_offset: row.end_offset,
        last_term: row.term,
        last_index: row.last_index,
        ..ReplicaSurvey::default()
    }
}

/// Asks the broker of `place` what a recovery would keep. Fails if a recovery from that replica cannot work.
async fn survey(
    node: &Node,
    tp: TopicPartition,
    place: &ReplicaLocation,
    row: &ReplicaReport,
) -> Result<ReplicaSurvey, Error> {
    let broker = place.broker;
    let call = SurveyReplica(SurveyReplicaRequest {
        topic_id: tp.topic.to_bytes().to_vec().into(),
        partition: tp.partition.get(),
        replica_id: place.replica.get(),
    });
    let surveyed = match broker == node.id {
        true => node.run(&Caller::broker(broker), call).await,
        false => send(&node.control.peers, broker, &call, ANSWER_MAX).await,
    };
    let survey = match surveyed {
        Ok(survey) => survey,
        Err(error) => {
            let code = if error.is_retriable() { ErrorCode::NoLeader } else { ErrorCode::InvalidRequest };
            return Err(Error::new(code, format!("the replica on broker {broker} cannot be read: {}", error.message)));
        }
    };
    match &row.error {
        Some(error) if row.role == "opening" && !is_quarantined(row) && !survey.is_pending && !is_damaged(&survey) => {
            let text = format!(
                "the replica on broker {broker} is not damaged, and returns by itself once this is solved: {}",
                error.message
            );
            Err(Error::new(ErrorCode::InvalidRequest, text))
        }
        _ => Ok(survey),
    }
}

impl Runs<SurveyReplica> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        SurveyReplica(request): SurveyReplica,
    ) -> BoxFuture<'a, Result<ReplicaSurvey, Error>> {
        Box::pin(async move {
            let tp = TopicPartition::from_fields(&request.topic_id, request.partition);
            match tp.and_then(|tp| self.replicas.get(tp)) {
                Some(LocalReplica::Open(partition)) if partition.replica_id.get() == request.replica_id => {
                    self.surveys.of(&partition).await
                }
                _ => Err(Error::new(ErrorCode::LeaderNotReady, "the replica is being replaced; try again in a moment")),
            }
        })
    }
}

/// Checks whether a partition that has lost its majority may continue with `survivor` as its only replica (a forced
/// recovery). Returns the reason for refusing, or `None` if the recovery is allowed. `on` is the broker that holds
/// `survivor`, and `all` lists the partition's replicas.
///
/// The recovery is refused in two cases:
///
/// - `survivor` is still receiving a snapshot.
/// - `survivor` is a learner, and another replica has more data.
fn better_than<'a>(
    survivor: &ReplicaReport,
    on: BrokerId,
    all: impl Iterator<Item = (BrokerId, TopicPartition, &'a ReplicaReport)>,
) -> Option<String> {
    let best = all.filter(|(broker, ..)| *broker != on).max_by_key(|(_, _, row)| (row.term, row.end_offset));
    match (survivor.role.as_str(), best) {
        ("learner" | "pulling", Some((broker, _, row))) if row.end_offset > survivor.end_offset => {
            Some(format!("broker {broker} has more records, up to offset {}; recover from that broker", row.end_offset))
        }
        ("pulling", _) => {
            Some("its replica is still being copied; start a broker that had a complete replica".to_owned())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::PartitionId;

    use super::*;

    #[test]
    fn learner_with_less_data_is_refused_as_survivor() {
        let row =
            |role: &str, end_offset| ReplicaReport { role: role.to_owned(), end_offset, ..ReplicaReport::default() };
        let tp = TopicPartition { topic: flowstone_protocol::TopicId::new(1), partition: PartitionId::new(0) };
        let (me, other) = (BrokerId::new(1), BrokerId::new(2));
        let better = |mine: &ReplicaReport, others: &[ReplicaReport]| {
            better_than(mine, me, others.iter().chain([mine]).zip([other, me]).map(|(row, broker)| (broker, tp, row)))
        };
        let more = [row("candidate", 9)];
        assert!(better(&row("learner", 3), &more).is_some_and(|why| why.contains("broker 2 has more")));
        assert_eq!(better(&row("learner", 9), &more), None);
        assert_eq!(better(&row("candidate", 3), &more), None, "that is for the operator to decide");
        assert!(better_than(&row("pulling", 0), me, std::iter::empty()).is_some());
    }
}
