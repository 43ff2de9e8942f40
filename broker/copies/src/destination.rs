//! The calls that a mirror's destination answers: `RepeatErasures` and `GetErasureProgress`.

use flowstone_archive::erasures::{Keeper, Step, for_copy, history, parse_erasure};
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::clock::ClusterClock;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::records::offsets::confirm_leadership;
use flowstone_broker_node::routing::{find, parse_tp};
use flowstone_coordination::metadata::known_mirrors::progress_in;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{Error, ErrorCode, TopicId, TopicPartition, pb};
use flowstone_storage::{ErasedKey, ErasureChange};

use crate::broker_calls::Replica;
use crate::kinship::{MirrorCopy, mirrors};
use crate::replicas::Answers;
use crate::{Answer, Copies, deleted, invalid, topic};

pub fn repeat<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::RepeatErasuresRequest,
) -> Answer<'a, pb::RepeatErasuresResponse> {
    Box::pin(async move {
        let node = &*copies.node;
        let tp = parse_tp(&request.topic_id, request.partition)?;
        let operation = if request.validate_only { Operation::Read } else { Operation::Delete };
        let partition = find(node, caller, operation, tp)?;
        if !request.validate_only {
            caller.check(Operation::Write, Resource::Topic(&partition.topic))?;
            caller.check(Operation::Alter, Resource::Topic(&partition.topic))?;
        }
        let wanted = parse_page(&request.erasures)?;
        confirm_leadership(node, &partition).await?;

        // The ends are chosen before the metadata is read. So a promotion cannot have added clients' records below them.
        let keys = if request.validate_only { Vec::new() } else { lacking(&partition, &wanted, &request, &node.clock) };
        let table = copies.table().await?;
        check_source(&table, tp, &request)?;

        let has_begun = !keys.is_empty();
        if has_begun {
            copies.begin_repeated(caller, &partition, keys).await?;
        }

        let history = history(partition.replica.status().term);
        Ok(pb::RepeatErasuresResponse { history, indexes: own_indexes(&partition, &wanted), has_begun })
    })
}

fn parse_page(page: &[pb::ErasedHash]) -> Result<Vec<ErasedKey>, Error> {
    let parsed: Option<Vec<ErasedKey>> = page.iter().map(parse_erasure).collect();
    parsed
        .filter(|keys| keys.len() <= ErasureChange::KEYS_MAX)
        .ok_or_else(|| invalid("the erasures are malformed or too many; send a page of `ReadErasures` as it is"))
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
    let end = partition.replica.status().high_watermark;
    let own = partition.replica.erasures();
    let tombstones_until = now.after(partition.config().tombstones_kept);

    let mut lacking = Vec::new();
    for (erased, shown) in wanted.iter().zip(&request.erasures) {
        // A lagging mirror would otherwise begin the same erasure with each call, and rewrite its log each time.
        let was_shortened = erased.end > end && shown.index <= request.shortens_after;
        if was_shortened {
            continue;
        }

        let tombstone_until = shown.has_tombstone.then_some(tombstones_until);
        let erased = ErasedKey { tombstone_until, ..*erased }.up_to(end);
        if own.of(erased.key).is_none_or(|own| own.end < erased.end) {
            lacking.push(for_copy(erased, now));
        }
    }
    lacking
}

/// Returns the index at which `partition` has begun each erasure in full, or 0.
fn own_indexes(partition: &OpenPartition, wanted: &[ErasedKey]) -> Vec<u64> {
    let own = partition.replica.erasures();
    let index_of = |erased: &ErasedKey| match own.of(erased.key) {
        Some(own) if own.end >= erased.end => own.index.get(),
        _ => 0,
    };
    wanted.iter().map(index_of).collect()
}

fn check_source(table: &MetadataTable, tp: TopicPartition, request: &pb::RepeatErasuresRequest) -> Result<(), Error> {
    if let Some(mirror) = table.topic(tp.topic).and_then(|topic| topic.mirror.as_deref())
        && Some(mirror.source.topic_id) == TopicId::from_slice(&request.source_topic_id)
        && (mirror.end.is_none() || request.validate_only || request.allows_promoted)
    {
        return Ok(());
    }
    let text = "the topic does not copy that source, or was promoted; erase its keys with `flowstone key erase`";
    Err(Error::new(ErrorCode::NotAMirror, text))
}

impl Copies {
    async fn begin_repeated(
        &self,
        caller: &Caller,
        partition: &OpenPartition,
        keys: Vec<ErasedKey>,
    ) -> Result<(), Error> {
        // The audit log must not keep the hashes.
        let detail = format!("RepeatErasuresRequest {{ partition: {}, keys: {} }}", partition.tp.partition, keys.len());
        caller.check_change(Operation::Delete, Resource::Topic(&partition.topic), &format_args!("{detail}"))?;
        self.mark_kin_of(&partition.topic).await?;

        let now = self.node.clock.earliest_or_never();
        let begun = partition.replica.change_erasures(ErasureChange::BeginAll { now, keys }).await;
        begun.map_err(|error| self.node.explain(error, partition))
    }
}

pub fn progress<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::GetErasureProgressRequest,
) -> Answer<'a, pb::GetErasureProgressResponse> {
    Box::pin(async move {
        let table = copies.table().await?;
        let topic = topic(&table, caller, Operation::Describe, &request.topic_id)?;
        let mirrors = mirrors(&table, topic);
        let has_unreached_copies =
            !deleted::kin(&table, &topic.name).is_empty() || mirrors.iter().any(MirrorCopy::has_parted);

        // The replicas come first. Once they call the current objects erased, the archive gets no further copy.
        let before = copies.ask(&[topic], Vec::new()).await;
        let keepers = copies.archive.kept(&table, topic).await.keepers;

        let mut floors = Vec::new();
        for (tp, _) in topic.entries() {
            // A recovery may have lost all erasures. The copier must learn of it.
            let Some(latest) = before.latest(tp).filter(|latest| latest.last_index > 0 || latest.history > 0) else {
                continue;
            };
            let index = if has_unreached_copies { 0 } else { erased_in_archive(latest, tp, &keepers) };
            floors.push(pb::LatestErasure { partition: latest.partition, history: latest.history, index });
        }

        let answers = copies.ask(&[topic], floors.clone()).await;
        let partitions = floors.iter().filter_map(|floor| of_partition(topic, &mirrors, floor, &answers)).collect();
        Ok(pb::GetErasureProgressResponse { partitions, has_unreached_copies })
    })
}

/// Returns the index up to which the current objects and all `keepers` are erased, in the history of `latest`.
fn erased_in_archive(latest: &Replica, tp: TopicPartition, keepers: &[Keeper]) -> u64 {
    let current = Step { history: latest.history, index: latest.archived_to };
    let slowest = keepers.iter().filter_map(|keeper| keeper.erased_to(tp.partition)).fold(current, Step::min);
    if slowest.history == current.history { slowest.index } else { 0 }
}

/// Returns the progress of a partition's slowest replica and mirror; `None` if a replica has not answered.
fn of_partition(
    topic: &Topic,
    mirrors: &[MirrorCopy<'_>],
    floor: &pb::LatestErasure,
    answers: &Answers,
) -> Option<pb::ErasureProgress> {
    let tp = TopicPartition::new(topic.id, floor.partition.into());
    let mut slowest = pb::ErasureProgress {
        partition: floor.partition,
        history: floor.history,
        records_to: u64::MAX,
        gone_to: u64::MAX,
        mirror_history: 0,
    };

    for place in topic.partition(tp.partition)?.places() {
        let replica = answers.of(tp, place.broker)?;
        slowest.records_to = slowest.records_to.min(replica.records_to);
        slowest.gone_to = slowest.gone_to.min(replica.gone_to);
    }
    for copy in mirrors {
        let reported = progress_in(copy.mirror, floor.partition).filter(|progress| progress.history == floor.history);
        slowest.gone_to = slowest.gone_to.min(reported.map_or(0, |progress| progress.gone_to));
    }
    Some(slowest)
}
