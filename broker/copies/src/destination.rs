//! The calls that a mirror's destination answers: `RepeatErasures` and `GetErasureProgress`.

use flowstone_archive::erasures::{Step, for_copy, history, parse_erasure};
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::clock::ClusterClock;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::records::offsets::confirm_leadership;
use flowstone_broker_node::routing::{find, parse_tp};
use flowstone_coordination::metadata::known_mirrors::progress_in;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{Error, ErrorCode, TopicId, TopicPartition, pb};
use flowstone_storage::{ErasedKey, ErasureChange};

use crate::kinship::mirrors;
use crate::replicas::Answers;
use crate::{Answer, Copies, deleted, invalid, topic};

pub fn repeat<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::RepeatErasuresRequest,
) -> Answer<'a, pb::RepeatErasuresResponse> {
    Box::pin(async move {
        let (node, tp) = (&*copies.node, parse_tp(&request.topic_id, request.partition)?);
        let partition =
            find(node, caller, if request.validate_only { Operation::Read } else { Operation::Delete }, tp)?;
        if !request.validate_only {
            caller.check(Operation::Write, Resource::Topic(&partition.topic))?;
            caller.check(Operation::Alter, Resource::Topic(&partition.topic))?;
        }
        let wanted: Option<Vec<ErasedKey>> = request.erasures.iter().map(parse_erasure).collect();
        let Some(wanted) = wanted.filter(|keys| keys.len() <= ErasureChange::KEYS_MAX) else {
            return Err(invalid("the erasures are malformed or too many; send a page of `ReadErasures` as it is"));
        };
        confirm_leadership(node, &partition).await?;
        // The ends are chosen before the metadata is read. So a promotion cannot have added clients' records below them.
        let keys = if request.validate_only { Vec::new() } else { lacking(&partition, &wanted, &request, &node.clock) };
        check_source(&copies.table().await?, tp, &request)?;
        let has_begun = !keys.is_empty();
        if has_begun {
            // The audit log must not keep the hashes.
            let detail = format!("RepeatErasuresRequest {{ partition: {}, keys: {} }}", tp.partition, keys.len());
            caller.check_change(Operation::Delete, Resource::Topic(&partition.topic), &format_args!("{detail}"))?;
            copies.mark_kin_of(&partition.topic).await?;
            let now = node.clock.earliest_or_never();
            let begun = partition.replica.change_erasures(ErasureChange::BeginAll { now, keys }).await;
            begun.map_err(|error| node.explain(error, &partition))?;
        }
        let own = partition.replica.erasures();
        let index = |it: &ErasedKey| own.of(it.key).filter(|own| own.end >= it.end).map_or(0, |own| own.index.get());
        let history = history(partition.replica.status().term);
        Ok(pb::RepeatErasuresResponse { history, indexes: wanted.iter().map(index).collect(), has_begun })
    })
}

/// Returns the erasures that `partition` is to begin. None ends behind the partition: after a forced promotion, those
/// offsets get other records.
fn lacking(
    partition: &OpenPartition,
    wanted: &[ErasedKey],
    request: &pb::RepeatErasuresRequest,
    clock: &ClusterClock,
) -> Vec<ErasedKey> {
    let now = clock.stamp();
    let (end, own) = (partition.replica.status().high_watermark, partition.replica.erasures());
    let until = now.after(partition.config().tombstones_kept);
    let due = wanted
        .iter()
        .zip(&request.erasures)
        .filter(|(it, shown)| it.end <= end || shown.index > request.shortens_after);
    let keys =
        due.map(|(it, shown)| ErasedKey { tombstone_until: shown.has_tombstone.then_some(until), ..*it }.up_to(end));
    keys.filter(|it| own.of(it.key).is_none_or(|own| own.end < it.end)).map(|it| for_copy(it, now)).collect()
}

fn check_source(table: &MetadataTable, tp: TopicPartition, request: &pb::RepeatErasuresRequest) -> Result<(), Error> {
    let mirror = table.topic(tp.topic).and_then(|topic| topic.mirror.as_deref());
    let mirror = mirror.filter(|mirror| mirror.end.is_none() || request.validate_only);
    if mirror.is_some_and(|mirror| Some(mirror.source.topic_id) == TopicId::from_slice(&request.source_topic_id)) {
        return Ok(());
    }
    let text = "the topic does not copy that source, or was promoted; erase its keys with `flowstone key erase`";
    Err(Error::new(ErrorCode::NotAMirror, text))
}

pub fn progress<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::GetErasureProgressRequest,
) -> Answer<'a, pb::GetErasureProgressResponse> {
    Box::pin(async move {
        let table = copies.table().await?;
        let topic = topic(&table, caller, Operation::Describe, &request.topic_id)?;
        // The replicas come first. Once they call the current objects erased, the archive gets no further copy.
        let before = copies.ask(&[topic], Vec::new()).await;
        let keepers = copies.archive.kept(&table, topic).await.keepers;
        let has_deleted_kin = !deleted::kin(&table, &topic.name).is_empty();
        let floors = Vec::from_iter(topic.entries().filter_map(|(tp, _)| {
            // A recovery may have lost all erasures. The copier must learn of it.
            let latest = before.latest(tp).filter(|it| it.last_index > 0 || it.history > 0)?;
            let current = Step { history: latest.history, index: latest.archived_to };
            let floor = keepers.iter().filter_map(|keeper| keeper.erased_to(tp.partition)).fold(current, Step::min);
            let index = if floor.history == current.history && !has_deleted_kin { floor.index } else { 0 };
            Some(pb::LatestErasure { partition: latest.partition, history: latest.history, index })
        }));
        let answers = copies.ask(&[topic], floors.clone()).await;
        let partitions = floors.iter().filter_map(|floor| of_partition(&table, topic, floor, &answers)).collect();
        Ok(pb::GetErasureProgressResponse { partitions })
    })
}

/// Returns `None` if a replica has not answered.
fn of_partition(
    table: &MetadataTable,
    topic: &Topic,
    floor: &pb::LatestErasure,
    answers: &Answers,
) -> Option<pb::ErasureProgress> {
    let (partition, history) = (floor.partition, floor.history);
    let (tp, mut records_to, mut gone_to) = (TopicPartition::new(topic.id, partition.into()), u64::MAX, u64::MAX);
    for place in topic.partition(tp.partition)?.places() {
        let replica = answers.of(tp, place.broker)?;
        (records_to, gone_to) = (records_to.min(replica.records_to), gone_to.min(replica.gone_to));
    }
    for mirror in mirrors(table, topic) {
        gone_to =
            gone_to.min(progress_in(mirror, partition).filter(|it| it.history == history).map_or(0, |it| it.gone_to));
    }
    Some(pb::ErasureProgress { partition, history, records_to, gone_to, mirror_history: 0 })
}
