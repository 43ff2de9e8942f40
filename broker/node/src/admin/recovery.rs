//! The controller's part of `partition recover`: a partition that has lost its majority continues from one replica, or
//! from its newest backup.

use std::sync::Weak;

use flowstone_coordination::metadata::commands::{LostMajority, MetadataCommand, MetadataReply, RecoverPartition};
use flowstone_protocol::peer::ReplicaReport;
use flowstone_protocol::{BrokerId, Error, ErrorCode, LeaderEpoch, RaftIndex, ReplicaId, Term, TopicPartition, pb};
use futures::future::BoxFuture;

use super::describe::{confirmed, named};
use super::moves::not_a_replica;
use super::odd_answer;
use super::partitions::partition_of;
use crate::access::Caller;
use crate::cluster::broker_calls::{self as calls, Runs};
use crate::cluster::report::Reports;
use crate::node::Node;

/// Value of `from_broker_id` that says that no replica has survived.
const NO_SURVIVOR: i32 = -1;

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

impl Runs<calls::RecoverPartition> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        calls::RecoverPartition(request): calls::RecoverPartition,
    ) -> BoxFuture<'a, Result<pb::RecoverPartitionResponse, Error>> {
        Box::pin(async move {
            let topic = named(self, &request.topic).await?;
            let (tp, entry) = partition_of(&topic, request.partition)?;
            let from = BrokerId::new(request.from_broker_id);
            let in_partition = |error: Error| error.with_topic(topic.name.as_str()).with_partition(tp.partition);
            let survivor = entry.places().find(|place| place.broker == from).copied();
            let is_archived = self.table.with(|table| table.is_archived(&topic));
            if survivor.is_none() && request.from_broker_id != NO_SURVIVOR {
                return Err(in_partition(not_a_replica(self, from, &entry)));
            }
            let alive: Vec<BrokerId> = self
                .table
                .with(|table| table.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).collect());
            let reports = Reports::of(self, alive.into_iter().chain(survivor.map(|_| from)), &[topic.id]).await;
            // While replicas are being changed, the metadata does not show whether the Raft group has a majority. The
            // report of its leader does.
            if let Some((leader, row)) = reports.leaders().get(&tp)
                && confirmed(row)
            {
                return Err(in_partition(Error::new(
                    ErrorCode::InvalidRequest,
                    format!(
                        "broker {leader} leads the partition with a majority of its voters, and recovering would discard \
                         acknowledged records; check the other replicas with `flowstone cluster health`"
                    ),
                )));
            }
            let rows = || reports.replicas().filter(|(_, of, _)| *of == tp).map(|(.., row)| row);
            let mut lost = LostMajority {
                tp,
                survivor: None,
                known_lost: self.control.state.known_lost(tp),
                epoch: rows()
                    .filter_map(|row| LeaderEpoch::from_term(Term::new(row.term)))
                    .max()
                    .unwrap_or(LeaderEpoch::NONE),
                validate_only: request.validate_only,
            };
            // A replica that is still being copied is not a voter yet, even if the metadata lists it as one.
            let unmade = rows().filter(|row| matches!(row.role.as_str(), "learner" | "pulling"));
            lost.known_lost.extend(unmade.map(|row| ReplicaId::new(row.replica_id)));
            let Some(survivor) = survivor else {
                // A restored replica whose backup is gone cannot open, and reports no id.
                let is_unusable = |row: &ReplicaReport| {
                    is_quarantined(row) || row.error.as_ref().is_some_and(|it| it.code() == ErrorCode::CorruptLog)
                };
                let unusable = reports.replicas().filter(|(_, of, row)| *of == tp && is_unusable(row));
                let places =
                    unusable.flat_map(|(broker, ..)| entry.places().filter(move |place| place.broker == broker));
                lost.known_lost.extend(places.map(|place| place.replica));
                let recovered = if is_archived { from_backup(self, lost).await.map_err(in_partition)? } else { None };
                let text = "no backup has the records of this partition; name a broker that has a replica";
                return recovered.ok_or_else(|| in_partition(Error::new(ErrorCode::UnknownBackup, text)));
            };
            if self.table.with(|table| table.broker(from).is_some_and(|it| it.directory != survivor.directory)) {
                let or = if is_archived { ", or use `--from-backup`" } else { "" };
                let text = format!("broker {from} has a new data directory, without the partition; name another{or}");
                return Err(in_partition(Error::new(ErrorCode::InvalidRequest, text)));
            }
            let row = reports.replicas().find(|(_, of, row)| *of == tp && row.replica_id == survivor.replica.get());
            let Some((_, _, row)) = row else {
                return Err(in_partition(Error::new(
                    ErrorCode::NoLeader,
                    format!(
                        "broker {from} does not report the state of its replica; check that it is running, and try again"
                    ),
                )));
            };
            if let Some(better) = better_than(row, from, reports.replicas().filter(|(_, of, _)| *of == tp)) {
                return Err(in_partition(Error::new(
                    ErrorCode::InvalidRequest,
                    format!("broker {from} does not have a complete replica yet: {better}"),
                )));
            }
            // A quarantined replica that is the only one is not reported as lost, but cannot continue by itself either.
            let is_quarantined = is_quarantined(row);
            if is_quarantined {
                lost.known_lost.push(survivor.replica);
            }
            // The catalog of a survivor that is behind a backup may name deleted objects. A damaged replica cannot tell
            // where its log ends, so there the operator's choice stands.
            if is_archived && row.error.is_none() {
                if row.last_index == 0 {
                    let text = format!("the replica on broker {from} still follows a leader; try again in a moment");
                    return Err(in_partition(Error::new(ErrorCode::NoLeader, text)));
                }
                lost.survivor = Some((Term::new(row.last_term), RaftIndex::new(row.last_index)));
                if let Some(recovered) = from_backup(self, lost.clone()).await.map_err(in_partition)? {
                    return Ok(recovered);
                }
            }
            let command = RecoverPartition {
                tp,
                survivor: survivor.replica,
                survives_as: None,
                known_lost: lost.known_lost,
                reason: format!("an operator asked to recover from the replica on broker {from}"),
                seed: rand::random(),
                validate_only: request.validate_only,
            };
            let reply = self.control.command(MetadataCommand::RecoverPartition(command)).await?;
            let MetadataReply::Recovered { given_up, .. } = reply else { return Err(odd_answer()) };
            let given_up: Vec<String> =
                given_up.iter().filter(|place| place.broker != from).map(|place| place.broker.to_string()).collect();
            let (end_offset, last_epoch, kept) = match is_quarantined && row.end_offset == 0 {
                true => (-1, -1, format!("the data in the files of broker {from} is kept")),
                false => (
                    row.end_offset,
                    i32::try_from(row.term).unwrap_or(i32::MAX),
                    format!("the log on broker {from} is kept up to offset {} (exclusive)", row.end_offset),
                ),
            };
            let lost = match given_up.is_empty() {
                true => String::new(),
                false => {
                    format!(
                        "; records that only brokers {} had are lost, and their replicas start empty",
                        given_up.join(", ")
                    )
                }
            };
            Ok(pb::RecoverPartitionResponse { end_offset, last_epoch, detail: format!("{kept}{lost}"), backup: None })
        })
    }
}

fn is_quarantined(row: &ReplicaReport) -> bool {
    row.error.as_ref().is_some_and(|error| error.code() == ErrorCode::Quarantined)
}

async fn from_backup(node: &Node, lost: LostMajority) -> Result<Option<pb::RecoverPartitionResponse>, Error> {
    let starting = || Error::new(ErrorCode::LeaderNotReady, "the controller is starting or stopping; try again");
    node.backup_recovery.get().and_then(Weak::upgrade).ok_or_else(starting)?.recover(lost).await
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
