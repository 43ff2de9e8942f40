//! The call `DescribeCopies`.

mod mirror_row;

use std::collections::BTreeSet;

use flowstone_archive::erasures::{Keeper, Step};
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::pb::{CopyKind, CopyPlace, CopyState};
use flowstone_protocol::{Error, PartitionId, Timestamp, TopicId, TopicPartition, pb};

use crate::kinship::{mirrors, shares_records, shown};
use crate::orders::gone_mirrors;
use crate::snapshot::Snapshot;
use crate::{Answer, Copies, deleted, invalid, topic};

/// Number of deleted topics that a status names.
const NAMED_MAX: usize = 20;

/// The steps that a copy of one partition must have done.
struct Needed {
    partition: PartitionId,
    /// The step that removes the records.
    records: Step,
    /// The step that removes the tombstones too.
    all: Step,
}

/// No listing of the archive shows such a file, so the status cannot wait for it.
const INTERRUPTED_UPLOADS: &str =
    "an upload to the archive that a crash has interrupted; in a directory, its file stays for an hour and one sweep";

pub fn describe<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::DescribeCopiesRequest,
) -> Answer<'a, pb::DescribeCopiesResponse> {
    Box::pin(async move {
        let table = copies.table().await?;
        if !request.gone_topic.is_empty() {
            caller.check(Operation::Delete, Resource::Topic(&request.gone_topic))?;
            let mirrors = gone_mirrors(&table, &request.gone_topic)?;
            return Ok(mirror_row::describe(&table, &mirrors, &[], &request.keys));
        }

        let topic = topic(&table, caller, Operation::Delete, &request.topic_id)?;
        let needed = copies.needed(topic, &request.partitions).await?;
        let kept = copies.archive.kept(&table, topic).await;
        let of_mirrors = mirror_row::describe(&table, &mirrors(&table, topic), &needed, &request.keys);

        let mut places = of_archive(kept.keepers, &needed);
        places.extend(of_mirrors.places);
        for kin in deleted::kin(&table, &topic.name) {
            places.push(deleted::place(&table, &kin, caller));
        }

        let mut out_of_reach = of_mirrors.out_of_reach;
        out_of_reach.extend(own_source(&table, topic));
        out_of_reach.extend(deleted_in_archive(&kept.deleted_topics, caller));
        if copies.archive.is_enabled() {
            out_of_reach.push(INTERRUPTED_UPLOADS.to_owned());
        }

        let related_topics = related(&table, topic, caller);
        Ok(pb::DescribeCopiesResponse { places, related_topics, out_of_reach, is_ordered: of_mirrors.is_ordered })
    })
}

impl Copies {
    /// Adds each partition's present history to the indexes that the caller has from the replicas.
    async fn needed(&self, topic: &Topic, partitions: &[pb::ErasedPartition]) -> Result<Vec<Needed>, Error> {
        if partitions.len() > topic.partitions.len() {
            return Err(invalid("the request has more partitions than the topic; name each one once"));
        }
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let answers = self.ask(&[topic], Vec::new()).await;

        let mut needed = Vec::new();
        for erased in partitions {
            let partition = PartitionId::new(erased.partition);
            // Without a leader, no copy is known to be of the present history.
            let leader = answers.latest(TopicPartition::new(topic.id, partition));
            let history = leader.map_or(u64::MAX, |replica| replica.history);
            needed.push(Needed {
                partition,
                records: Step { history, index: erased.index },
                all: Step { history, index: erased.last_index.unwrap_or(u64::MAX) },
            });
        }
        Ok(needed)
    }
}

/// Names the other topics that share records with `topic`, or have had its name.
fn related(table: &Snapshot, topic: &Topic, caller: &Caller) -> Vec<String> {
    let others = table.possible_kin(topic).into_iter().filter(|other| other.id != topic.id);
    let related = others.filter(|other| shares_records(topic, other) || other.had_name(&topic.name));
    related.map(|other| shown(&other.name, caller)).collect()
}

/// Names the topic from which `topic` was copied, unless that has become its mirror.
fn own_source(table: &MetadataTable, topic: &Topic) -> Option<String> {
    let source = &topic.mirror.as_ref()?.source;
    let is_reversed = mirrors(table, topic)
        .iter()
        .any(|copy| TopicId::from_slice(&copy.mirror.mirror_topic_id) == Some(source.topic_id));
    if is_reversed {
        return None;
    }
    Some(format!("topic `{}` of cluster {}, from which `{}` was mirrored", source.topic, source.cluster, topic.name))
}

/// Names the deleted topics whose records the archive still has, as far as `caller` may describe them.
fn deleted_in_archive(topics: &BTreeSet<Option<String>>, caller: &Caller) -> Option<String> {
    if topics.is_empty() {
        return None;
    }

    let visible = topics.iter().flatten().filter(|name| caller.may(Operation::Describe, Resource::Topic(name)));
    let names: Vec<String> = visible.take(NAMED_MAX).map(|name| format!("`{name}`")).collect();
    let which = match names.len() {
        0 => String::new(),
        count if count < topics.len() => format!(" ({}, and others)", names.join(", ")),
        _ => format!(" ({})", names.join(", ")),
    };
    Some(format!("deleted topics in the archive{which}, until two sweeps after their last backup has expired"))
}

/// Returns the places of the archive that may still have the records or their tombstones.
fn of_archive(keepers: Vec<Keeper>, needed: &[Needed]) -> Vec<CopyPlace> {
    let mut places = Vec::new();
    for keeper in keepers {
        let records = keeper_state(&keeper, needed, |needed| needed.records);
        let all = keeper_state(&keeper, needed, |needed| needed.all);
        if all == CopyState::Done {
            continue;
        }

        let mut until_ms = keeper.until.map(Timestamp::get);
        // This keeper is the last, and its objects wait for all the others.
        if keeper.kind == CopyKind::ReplacedObjects {
            until_ms = until_ms.and_then(|own| latest_time(own, &places));
        }
        places.push(CopyPlace {
            kind: keeper.kind.into(),
            name: keeper.name,
            records: records.into(),
            all: all.into(),
            until_ms,
            detail: keeper.detail,
        });
    }
    places
}

/// Returns whether `keeper` has done the `step` of each partition.
fn keeper_state(keeper: &Keeper, needed: &[Needed], step: fn(&Needed) -> Step) -> CopyState {
    if !keeper.is_known {
        return CopyState::Unknown;
    }
    let has_done = |needed: &Needed| keeper.erased_to(needed.partition).is_none_or(|to| to >= step(needed));
    state(!keeper.has_deleted_kin && needed.iter().all(has_done))
}

/// Returns the latest of `own` and the times of `places`; `None` if one of them has no time.
fn latest_time(own: i64, places: &[CopyPlace]) -> Option<i64> {
    places.iter().try_fold(own, |latest, place| Some(latest.max(place.until_ms?)))
}

fn state(is_done: bool) -> CopyState {
    if is_done { CopyState::Done } else { CopyState::Pending }
}
