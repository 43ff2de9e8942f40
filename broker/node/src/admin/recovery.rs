//! The controller's part of `partition recover`: a partition that has lost its majority, or whose only replica is
//! damaged, continues from one replica, from its newest backup, or with an empty log.

mod empty;
mod evidence;
mod survivors;

use std::sync::Weak;
use std::time::{Duration, Instant};

use flowstone_coordination::config::topic::has_key_index;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::commands::{
    LostMajority, MetadataCommand, MetadataReply, RecoverPartition, check_may_be_emptied,
};
use flowstone_coordination::metadata::skipped::skips_lost_offsets;
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::peer::{DiskProbe, ReplicaReport};
use flowstone_protocol::{
    BrokerId, Error, ErrorCode, LeaderEpoch, Offset, RaftIndex, ReplicaId, Term, TopicPartition, pb,
};
use futures::future::BoxFuture;

use self::evidence::{Evidence, archive};
use self::survivors::{Found, Survivor, is_open, is_quarantined};
use super::describe::{confirmed, named};
use super::moves::not_a_replica;
use super::odd_answer;
use super::partitions::{EMPTY_LOG, partition_of};
use crate::access::Caller;
use crate::cluster::broker_calls::{self as calls, Runs};
use crate::cluster::report::Reports;
use crate::node::Node;
use crate::partitions::losses::{described, lost_ranges};

/// Value of `from_broker_id` that says that no replica has survived.
const NO_SURVIVOR: i32 = -1;
/// Value of `from_broker_id` that leaves the choice to the controller.
pub(super) const BEST_SURVIVOR: i32 = -2;
/// Time for which a call waits until the recovered partition takes writes. It is short, because a client sends its
/// request to another broker if the answer is late.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// First pause between two looks at a recovered partition. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(20);

impl Runs<calls::RecoverPartition> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        calls::RecoverPartition(request): calls::RecoverPartition,
    ) -> BoxFuture<'a, Result<pb::RecoverPartitionResponse, Error>> {
        Box::pin(async move {
            let topic = named(self, &request.topic).await?;
            let (tp, entry) = partition_of(&topic, request.partition)?;
            let in_partition = |error: Error| error.with_topic(topic.name.as_str()).with_partition(tp.partition);
            let mut response = pb::RecoverPartitionResponse::default();
            let is_registry = topic.coordinated() == Some(InternalTopic::Schemas);
            let has_saved_schemas = is_registry && self.table.with(|table| table.archive().id().is_some());
            if !request.only_wait {
                response = recover(self, &topic, (tp, &entry), &request).await.map_err(in_partition)?;
                if has_key_index(&topic.overrides) {
                    response.detail += "; after a loss, missing keys count as absent only once you have run `flowstone \
                                        topic acknowledge-loss`";
                }
                if is_registry {
                    response.detail += "; schemas may be lost, and records that name one cannot be decoded";
                }
                if has_saved_schemas {
                    response.detail += "; lost schemas that the newest backup has are added";
                }
                if request.validate_only {
                    return Ok(response);
                }
            }
            if !takes_writes_soon(self, tp).await.map_err(in_partition)? {
                response.is_pending = true;
                response.detail += "; the partition has no leader yet, as its replica is still being opened";
            } else if has_saved_schemas {
                response.detail += &add_lost_schemas(self).await;
            }
            Ok(response)
        })
    }
}

/// Plans the recovery, and begins it unless the request is a dry run.
async fn recover(
    node: &Node,
    topic: &Topic,
    (tp, entry): (TopicPartition, &PartitionEntry),
    request: &pb::RecoverPartitionRequest,
) -> Result<pb::RecoverPartitionResponse, Error> {
    let from = BrokerId::new(request.from_broker_id);
    let place = entry.places().find(|place| place.broker == from).copied();
    let starts_empty = request.from_broker_id == EMPTY_LOG;
    if starts_empty {
        check_may_be_emptied(tp)?;
    } else if place.is_none() && ![NO_SURVIVOR, BEST_SURVIVOR].contains(&request.from_broker_id) {
        return Err(not_a_replica(node, from, entry));
    }
    let is_archived = node.table.with(|table| table.is_archived(topic));
    let reports = Reports::of_partition(node, entry.places().map(|place| place.broker).collect(), tp).await;
    // While replicas are being changed, the metadata does not show whether the Raft group has a majority. The report of
    // its leader does.
    let leader = reports.leaders().get(&tp).copied().filter(|(_, row)| confirmed(row));
    if let Some((leader, row)) = leader {
        check_leader_may_be_replaced(leader, row, entry, request.from_broker_id)?;
    }
    survivors::check_none_can_return(&reports, tp)?;
    // A leader has all acknowledged records, also those after any backup.
    let may_use_backup = is_archived && leader.is_none();
    let mut lost = lost_majority(node, &reports, tp, request.validate_only);
    lost.known_lost.extend(leader.map(|(_, row)| ReplicaId::new(row.replica_id)));
    let Found { survivor, damaged, unusable } = match place {
        Some(place)
            if node.table.with(|table| table.broker(from).is_some_and(|it| it.directory != place.directory)) =>
        {
            let or = if is_archived { ", or use `--from-backup`" } else { ", or use `--empty` if none has it" };
            let text = format!("broker {from} has a new data directory, without the partition; name another{or}");
            return Err(Error::new(ErrorCode::InvalidRequest, text));
        }
        Some(place) => survivors::named(node, &reports, tp, place).await?,
        None if request.from_broker_id == NO_SURVIVOR => Found::default(),
        None => survivors::chosen(node, &reports, tp, entry).await?,
    };
    lost.known_lost.extend(damaged);
    if survivor.is_none() {
        // A restored replica whose backup is gone cannot open, and reports no id.
        let is_unusable = |row: &ReplicaReport| row.error.as_ref().is_some_and(|it| it.code() == ErrorCode::CorruptLog);
        let failed = reports.replicas().filter(|(_, of, row)| *of == tp && (is_quarantined(row) || is_unusable(row)));
        let places = failed.flat_map(|(broker, ..)| entry.places().filter(move |place| place.broker == broker));
        lost.known_lost.extend(places.map(|place| place.replica));
    }
    let is_surveying = survivor.as_ref().is_some_and(|found| found.survey.is_pending);
    if starts_empty && !is_surveying {
        let emptied = empty::recover(node, topic, lost, survivor, request.min_offset).await;
        return emptied.map_err(|refusal| naming_faulty_disks(refusal, &reports, entry));
    }
    // A leader loses nothing at its end, and takes further records while it is being read.
    let skips = leader.is_none() && node.table.with(|table| skips_lost_offsets(table, topic));
    let mut evidence = Evidence::of_operator(request.min_offset, skips || starts_empty)?;
    if skips && !is_surveying && (survivor.is_some() || may_use_backup) {
        evidence.add_all(node, (topic, tp), &reports).await?;
        // A plan only names what is missing: `--all` recovers `__consumer_offsets` between its plans and the rest.
        if !request.validate_only {
            evidence.check_is_complete()?;
        }
        lost.known_end = evidence.reached.offset;
    }
    let Some(Survivor { place, row, survey }) = survivor else {
        let recovered = if may_use_backup { from_backup(node, lost, &evidence).await? } else { None };
        return recovered.ok_or_else(|| nothing_left(request, &unusable));
    };
    let from = place.broker;
    if is_surveying {
        let detail = format!("broker {from} is still reading its replica to find out what is left");
        if !request.validate_only {
            return Err(Error::new(ErrorCode::LeaderNotReady, format!("{detail}; try again")));
        }
        return Ok(pb::RecoverPartitionResponse { is_pending: true, ..unknown(from, detail) });
    }
    // The catalog of a survivor that is behind a backup may name deleted objects.
    if may_use_backup {
        if is_open(row) && row.last_index == 0 {
            let text = format!("the replica on broker {from} still follows a leader; try again in a moment");
            return Err(Error::new(ErrorCode::NoLeader, text));
        }
        lost.survivor = Some(if is_open(row) {
            (Term::new(row.last_term), RaftIndex::new(row.last_index))
        } else if survey.is_state_lost && request.from_broker_id == BEST_SURVIVOR {
            // Without its catalog, the replica lacks all offloaded records. Any backup is likely to have more.
            Default::default()
        } else {
            (Term::new(survey.last_term), RaftIndex::new(survey.last_index))
        });
        if let Some(recovered) = from_backup(node, lost.clone(), &evidence).await? {
            return Ok(recovered);
        }
    }
    let had_others = entry.places().any(|place| place.broker != from);
    let (known_end, now) = (lost.known_end, crate::clock::now());
    let command = RecoverPartition {
        tp,
        survivor: place.replica,
        survives_as: None,
        known_lost: lost.known_lost,
        lost: lost_ranges(&survey, had_others, known_end, now),
        reason: format!("an operator asked to recover from the replica on broker {from}"),
        seed: rand::random(),
        validate_only: request.validate_only,
    };
    let reply = node.control.command(MetadataCommand::RecoverPartition(command)).await;
    let reply = reply.map_err(|refusal| naming_faulty_disks(refusal, &reports, entry))?;
    let MetadataReply::Recovered { given_up, .. } = reply else { return Err(odd_answer()) };
    let mut given_up: Vec<BrokerId> = given_up.iter().map(|place| place.broker).filter(|on| *on != from).collect();
    given_up.sort_unstable();
    given_up.dedup();
    let reuses_offsets = !skips && topic.coordinated() != Some(InternalTopic::Schemas);
    let mut response = described(&survey, from, &given_up, reuses_offsets);
    add_continuation(&mut response, &evidence);
    if leader.is_some() {
        response.detail += "; records that were written after the log was read are kept too";
    }
    if is_archived && survey.lost_offsets > 0 {
        response.detail += "; `flowstone topic restore --as` may find the skipped records in a backup";
    }
    response.detail.extend(unusable.iter().flat_map(|why| ["; ", why.as_str()]));
    Ok(response)
}

/// Adds a remedy to a refusal if disks of the partition fail or hang. Their replicas count as alive as long as their
/// brokers run, because such a disk may work again at any moment.
fn naming_faulty_disks(mut refusal: Error, reports: &Reports, entry: &PartitionEntry) -> Error {
    let brokers = entry.places().map(|place| place.broker);
    let faulty = brokers.filter(|broker| matches!(reports.disk(*broker), DiskProbe::Fails | DiskProbe::Hangs));
    let faulty: Vec<String> = faulty.map(|broker| broker.to_string()).collect();
    if refusal.code == ErrorCode::InvalidRequest && !faulty.is_empty() {
        refusal.message += &format!(
            "; brokers whose disks fail or hang ({}) count as alive: if the disks cannot be repaired, stop these \
             brokers, and try again once they are listed as dead",
            faulty.join(", ")
        );
    }
    refusal
}

/// Refuses to recover a partition whose leader has a majority, unless that leader is the only replica and has
/// unreadable records. Other replicas could have these records, or acknowledge new ones during the recovery.
fn check_leader_may_be_replaced(
    leader: BrokerId,
    row: &ReplicaReport,
    entry: &PartitionEntry,
    from_broker_id: i32,
) -> Result<(), Error> {
    let is_alone = entry.places().all(|place| place.replica.get() == row.replica_id);
    let text = match row.unreadable_offset {
        Some(_) if is_alone && from_broker_id != NO_SURVIVOR => return Ok(()),
        Some(_) if is_alone => format!(
            "broker {leader} leads the partition, and has newer records than a backup; use `--from {leader}`, and read \
             the damaged records from a backup with `flowstone topic restore --as`"
        ),
        Some(offset) => format!(
            "broker {leader} leads the partition, and tries to repair offset {offset} from the other replicas; if none \
             has it, first leave only one replica (`flowstone partition cancel-move` or `partition move`)"
        ),
        None => format!(
            "broker {leader} leads the partition with a majority of its voters, and recovering would discard \
             acknowledged records; see `flowstone cluster health`, which shows damaged records once they were read"
        ),
    };
    Err(Error::new(ErrorCode::InvalidRequest, text))
}

/// Collects which replicas of `tp` cannot vote.
fn lost_majority(node: &Node, reports: &Reports, tp: TopicPartition, validate_only: bool) -> LostMajority {
    let rows = || reports.replicas().filter(|(_, of, _)| *of == tp).map(|(.., row)| row);
    // A replica that is still being copied is not a voter yet, even if the metadata lists it as one. A quarantined
    // replica that is the only one is not reported as lost, but cannot continue by itself either.
    let voteless = rows().filter(|row| matches!(row.role.as_str(), "learner" | "pulling") || is_quarantined(row));
    let mut known_lost = node.control.state.known_lost(tp);
    known_lost.extend(voteless.map(|row| ReplicaId::new(row.replica_id)));
    // The metadata does not show that a group which only gains replicas still needs its old voters.
    let can_vote = |id: &&u64| rows().any(|row| row.replica_id == **id) && !known_lost.contains(&ReplicaId::new(**id));
    let lacks_old_majority = |row: &&ReplicaReport| {
        let old = &row.outgoing_replica_ids;
        !old.is_empty() && old.iter().filter(can_vote).count() <= old.len() / 2
    };
    let blocked: Vec<ReplicaId> = rows().filter(lacks_old_majority).map(|row| ReplicaId::new(row.replica_id)).collect();
    known_lost.extend(blocked);
    let epoch = rows().filter_map(|row| LeaderEpoch::from_term(Term::new(row.term))).max();
    let epoch = epoch.unwrap_or(LeaderEpoch::NONE);
    LostMajority { tp, survivor: None, known_lost, epoch, known_end: Offset::ZERO, validate_only }
}

/// Returns the response for a survivor of which it is not known what it has.
fn unknown(from: BrokerId, detail: String) -> pb::RecoverPartitionResponse {
    let broker_id = Some(from.get());
    pb::RecoverPartitionResponse { end_offset: -1, last_epoch: -1, detail, broker_id, ..Default::default() }
}

fn nothing_left(request: &pb::RecoverPartitionRequest, unusable: &[String]) -> Error {
    let last_resort = format!(
        "if all its disks are gone for good, go on without its records: `flowstone partition recover {} {} --empty`",
        request.topic, request.partition
    );
    if request.from_broker_id == NO_SURVIVOR {
        let text =
            format!("no backup has the records of this partition; name a broker that has a replica; {last_resort}");
        return Error::new(ErrorCode::UnknownBackup, text);
    }
    let why = if unusable.is_empty() { "start a broker that has one".to_owned() } else { unusable.join("; ") };
    Error::new(
        ErrorCode::InvalidRequest,
        format!("there is no backup, and no usable replica on a running broker: {why}; {last_resort}"),
    )
}

async fn from_backup(
    node: &Node,
    lost: LostMajority,
    evidence: &Evidence,
) -> Result<Option<pb::RecoverPartitionResponse>, Error> {
    let mut recovered = archive(node)?.recover(lost).await?;
    if let Some(response) = &mut recovered {
        add_continuation(response, evidence);
    }
    Ok(recovered)
}

fn add_continuation(response: &mut pb::RecoverPartitionResponse, evidence: &Evidence) {
    let sentences = evidence.continuation(Offset::new(response.end_offset));
    response.detail.extend(sentences.iter().flat_map(|sentence| ["; ", sentence.as_str()]));
}

/// Returns the rest of the response's detail. A failure is only told, since the recovery itself has succeeded.
async fn add_lost_schemas(node: &Node) -> String {
    let added = match node.backup_recovery.get().and_then(Weak::upgrade) {
        Some(archive) => archive.add_lost_schemas().await,
        None => Err(Error::shutting_down()),
    };
    match added {
        Ok(text) if text.is_empty() => ": it has none".to_owned(),
        Ok(text) => format!(": {text}"),
        Err(error) => format!(
            ", but that has failed: {}; restore that backup in another cluster, and run `flowstone schema import` from it",
            error.message
        ),
    }
}

/// Waits for at most [`WAIT_MAX`] until the recovered partition takes writes. Returns false if it is still being opened.
///
/// # Errors
/// `QUARANTINED` with the cause, whatever it is: after a retriable error, a client would recover once more.
async fn takes_writes_soon(node: &Node, tp: TopicPartition) -> Result<bool, Error> {
    let (began, mut pause) = (Instant::now(), PAUSE_MIN);
    loop {
        tokio::time::sleep(pause).await;
        let state = takes_writes(node, tp).await;
        // An early failure may still be that of the former replica.
        if state == Ok(true) || began.elapsed() >= WAIT_MAX {
            return state.map_err(|why| {
                let text = format!("the recovery has begun, but the partition takes no writes: {why}");
                Error::new(ErrorCode::Quarantined, text)
            });
        }
        pause *= 2;
    }
}

/// Returns whether the partition has a leader that takes writes. The error says why waiting does not help.
async fn takes_writes(node: &Node, tp: TopicPartition) -> Result<bool, String> {
    let entry = node.table.with(|table| table.partition(tp).cloned()).ok_or("its topic was deleted")?;
    let reports = Reports::of_partition(node, entry.places().map(|place| place.broker).collect(), tp).await;
    let is_current = |row: &ReplicaReport| entry.place(ReplicaId::new(row.replica_id)).is_some();
    let leader = reports.leaders().get(&tp).copied().filter(|(_, row)| is_current(row) && confirmed(row));
    if let Some((leader, row)) = leader {
        let is_full = |free_bytes| free_bytes < node.config.storage.free_bytes_min;
        return match &row.error {
            Some(error) => Err(format!("broker {leader}: {}", error.message)),
            None if reports.by_broker.get(&leader).is_some_and(|report| is_full(report.disk_free_bytes)) => {
                Err(format!("the disk of broker {leader} is full; free some space"))
            }
            None => Ok(true),
        };
    }
    // The only voter after a recovery is the first replica.
    let Some(first) = entry.replicas().first() else { return Ok(false) };
    if node.table.with(|table| table.broker(first.broker).is_none_or(|broker| broker.fenced)) {
        return Err(format!("broker {} is down; start it", first.broker));
    }
    let row = reports.replicas().find(|(on, of, _)| (*on, *of) == (first.broker, tp)).map(|(.., row)| row);
    match row.filter(|row| row.replica_id == 0 || is_current(row)).and_then(|row| row.error.as_ref()) {
        Some(error) => Err(format!("broker {}: {}", first.broker, error.message)),
        None => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use flowstone_coordination::metadata::change::Assignment;

    use super::*;
    use crate::cluster::report::tests::place;

    #[test]
    fn leader_is_replaced_only_if_it_is_alone_and_damaged() {
        let rows = [
            (1, Some(60), BEST_SURVIVOR, true),
            (1, Some(60), 1, true),
            (1, Some(60), NO_SURVIVOR, false),
            (1, None, 1, false),
            (3, Some(60), 1, false),
        ];
        for (replicas, unreadable_offset, from, expected) in rows {
            let places = [place(1, 11), place(2, 12), place(3, 13)];
            let entry = PartitionEntry::new(Assignment::new(places[..replicas].to_vec()));
            let row = ReplicaReport { replica_id: 11, unreadable_offset, ..ReplicaReport::default() };
            let checked = check_leader_may_be_replaced(BrokerId::new(1), &row, &entry, from);
            assert_eq!(checked.is_ok(), expected, "{replicas}, {unreadable_offset:?}, {from}");
        }
    }
}
