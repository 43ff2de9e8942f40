//! The call `DescribeCopies`.

use std::collections::BTreeSet;

use flowstone_archive::erasures::{Keeper, Step};
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_coordination::metadata::known_mirrors::progress_in;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::pb::{CopyKind, CopyPlace, CopyState, KnownMirror};
use flowstone_protocol::{PartitionId, Timestamp, TopicId, TopicPartition, pb};

use crate::deleted::{kin, place};
use crate::kinship::{mirrors, shares_records, shown};
use crate::{Answer, Copies, invalid, topic};

/// Number of deleted topics that a status names.
const NAMED_MAX: usize = 20;

/// The steps that a copy of one partition must have done.
struct Needed {
    partition: PartitionId,
    records: Step,
    all: Step,
}

pub fn describe<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::DescribeCopiesRequest,
) -> Answer<'a, pb::DescribeCopiesResponse> {
    Box::pin(async move {
        let table = copies.table().await?;
        let topic = topic(&table, caller, Operation::Delete, &request.topic_id)?;
        if request.partitions.len() > topic.partitions.len() {
            return Err(invalid("the request has more partitions than the topic; name each one once"));
        }
        let answers = copies.ask(&[topic], Vec::new()).await;
        let needed = Vec::from_iter(request.partitions.iter().map(|erased| {
            let partition = PartitionId::new(erased.partition);
            // Without a leader, no copy is known to be of the present history.
            let history = answers.latest(TopicPartition::new(topic.id, partition)).map_or(u64::MAX, |it| it.history);
            let [records, all] =
                [erased.index, erased.last_index.unwrap_or(u64::MAX)].map(|index| Step { history, index });
            Needed { partition, records, all }
        }));
        let kept = copies.archive.kept(&table, topic).await;
        let mut places = of_archive(kept.keepers, &needed);
        places.extend(mirrors(&table, topic).map(|mirror| of_mirror(mirror, &needed)));
        places.extend(kin(&table, &topic.name).iter().map(|deleted| place(&table, deleted, caller)));
        let related_topics = related(&table, topic).map(|other| shown(&other.name, caller)).collect();
        let out_of_reach = source(&table, topic).into_iter().chain(deleted(&kept.deleted_topics, caller)).collect();
        Ok(pb::DescribeCopiesResponse { places, related_topics, out_of_reach })
    })
}

/// Returns the other topics that share records with `topic`, or have had its name.
fn related<'a>(table: &'a MetadataTable, topic: &'a Topic) -> impl Iterator<Item = &'a Topic> {
    let others = table.topics().map(|other| &**other).filter(|other| other.id != topic.id);
    others.filter(move |other| shares_records(topic, other) || other.had_name(&topic.name))
}

/// Names the topic from which `topic` was copied, unless that has become its mirror.
fn source(table: &MetadataTable, topic: &Topic) -> Option<String> {
    let source = &topic.mirror.as_ref()?.source;
    let is_reversed = mirrors(table, topic).any(|it| TopicId::from_slice(&it.mirror_topic_id) == Some(source.topic_id));
    (!is_reversed).then(|| {
        format!("topic `{}` of cluster {}, from which `{}` was mirrored", source.topic, source.cluster, topic.name)
    })
}

/// Names the deleted topics whose records the archive still has, as far as `caller` may describe them.
fn deleted(topics: &BTreeSet<Option<String>>, caller: &Caller) -> Option<String> {
    let named = topics.iter().flatten().filter(|name| caller.may(Operation::Describe, Resource::Topic(name)));
    let names = Vec::from_iter(named.take(NAMED_MAX).map(|name| format!("`{name}`")));
    let which = match names.len() {
        0 => String::new(),
        count if count < topics.len() => format!(" ({}, and others)", names.join(", ")),
        _ => format!(" ({})", names.join(", ")),
    };
    (!topics.is_empty())
        .then(|| format!("deleted topics in the archive{which}, until two sweeps after their last backup has expired"))
}

fn state(is_done: bool) -> CopyState {
    if is_done { CopyState::Done } else { CopyState::Pending }
}

fn of_archive(keepers: Vec<Keeper>, needed: &[Needed]) -> Vec<CopyPlace> {
    let mut places = Vec::<CopyPlace>::new();
    for keeper in keepers {
        let steps: [fn(&Needed) -> Step; 2] = [|it| it.records, |it| it.all];
        let [records, all] = steps.map(|step| match keeper.is_known {
            true if keeper.has_deleted_kin => CopyState::Pending,
            true => state(needed.iter().all(|it| keeper.erased_to(it.partition).is_none_or(|to| to >= step(it)))),
            false => CopyState::Unknown,
        });
        let mut until_ms = keeper.until.map(Timestamp::get);
        // This keeper is the last, and its objects wait for all the others.
        if keeper.kind == CopyKind::ReplacedObjects {
            until_ms = until_ms.and_then(|own| places.iter().try_fold(own, |last, it| Some(last.max(it.until_ms?))));
        }
        if all != CopyState::Done {
            let Keeper { kind, name, detail, .. } = keeper;
            places.push(CopyPlace {
                kind: kind.into(),
                name,
                records: records.into(),
                all: all.into(),
                until_ms,
                detail,
            });
        }
    }
    places
}

fn of_mirror(mirror: &KnownMirror, needed: &[Needed]) -> CopyPlace {
    let reached: [fn(&pb::ErasureProgress) -> u64; 2] = [|it| it.records_to, |it| it.gone_to];
    let [records, all] = reached.map(|index| {
        needed.iter().all(|Needed { partition, records, .. }| {
            progress_in(mirror, partition.get())
                .is_some_and(|it| it.history == records.history && index(it) >= records.index)
        })
    });
    let KnownMirror { cluster_id, mirror: name, mirror_topic, reported_by, .. } = mirror;
    let forget = format!("`flowstone mirror forget {name}`");
    let why = match (records, all) {
        (_, true) => format!("reported by {reported_by}"),
        (true, false) if mirror.is_promoted => {
            format!("it was promoted; check the status there, and then run {forget} here")
        }
        _ if mirror.is_promoted => format!("it was promoted; erase the key there, and then run {forget} here"),
        (true, false) => "a tombstone or a backup remains; the same status there shows until when".to_owned(),
        _ if mirror.repeats => format!(
            "its copier has not confirmed the erasure; see `flowstone mirror describe {name}` there, or run {forget} \
             here if the mirror is deleted"
        ),
        _ => "its copier repeats no erasures; add `erasures = true` to its file, or erase the key there".to_owned(),
    };
    CopyPlace {
        kind: CopyKind::Mirror.into(),
        name: name.clone(),
        records: state(records).into(),
        all: state(all).into(),
        until_ms: None,
        detail: format!("topic `{mirror_topic}` of cluster {cluster_id}: {why}"),
    }
}
