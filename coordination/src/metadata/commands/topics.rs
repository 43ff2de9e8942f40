//! Commands about topics: creating, altering and deleting them.

use std::sync::Arc;

use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{PartitionAssignment, PartitionsAdded, TopicConfigChanged, TopicDeleted};
use flowstone_protocol::{BrokerId, ControlFormat, Error, ErrorCode, TopicId, TopicName};

use super::super::change::{Assignment, PartitionEntry};
use super::super::placement::{Placement, SeededRandom};
use super::super::records::{show_assignment, show_configs, show_created, show_topic};
use super::super::table::{MetadataTable, Topic};
use super::super::usage::Usage;
use super::assigned::place_assigned;
use super::config::{canonical, changed, check_config, check_stays_archived};
use super::protection::{check_may_alter, check_may_delete};
use super::queues::dead_letters::check_stays_dead_letter_topic;
use super::replica_count::{automatic_replicas, check_assigned, check_replicas, fewest_replicas};
use super::space_limits::check_topic;
use super::{
    AddPartitions, AlterTopic, CreateTopic, Decided, MetadataReply, internal_topic, unknown_topic, unknown_topic_id,
};
use crate::config::given;
use crate::config::topic::{TopicOverrides, canonical_value, has_key_index, has_local_limit, known_key};
use crate::internal_topics::{AUDIT_TOPIC, InternalTopic, USAGE_TOPIC, audit_overrides, usage_overrides};

pub(super) fn create(
    table: &MetadataTable,
    usage: &Usage,
    create: CreateTopic,
    assigned: Option<&[Vec<BrokerId>]>,
) -> Result<Decided, Error> {
    let validate_only = create.validate_only;
    // The client repeats its request, because the reply was lost.
    if let Some(existing) = table.topic_named(&create.name).filter(|it| it.id == create.topic_id && !validate_only) {
        return Ok((Vec::new(), MetadataReply::Topic(Arc::clone(existing))));
    }
    let topic = planned(table, usage, create, assigned)?;
    check_topic(table, None, &topic)?;
    let records = if validate_only { Vec::new() } else { vec![show_created(&topic)] };
    Ok((records, MetadataReply::Topic(Arc::new(topic))))
}

/// Checks a new topic, and places its replicas.
pub(super) fn planned(
    table: &MetadataTable,
    usage: &Usage,
    create: CreateTopic,
    assigned: Option<&[Vec<BrokerId>]>,
) -> Result<Topic, Error> {
    let name = check_new_name(table, &create.name)?;
    if table.topic_or_deleted(create.topic_id).is_some() {
        return Err(Error::new(
            ErrorCode::InvalidRequest,
            "`request_id` was already used to create another topic; use a new random id for each topic",
        )
        .with_topic(name.as_str()));
    }
    let in_topic = |error: Error| error.with_topic(name.as_str());
    let partitions = if create.partitions == 0 { table.config().partitions() } else { create.partitions };
    let partitions = check_partitions(table, partitions, 0).map_err(in_topic)?;
    let replicas = check_replicas(table, usage, create.replication_factor).map_err(in_topic)?;
    check_assigned(table, usage, assigned.unwrap_or_default()).map_err(in_topic)?;
    check_topic_count(table).map_err(in_topic)?;
    let overrides = canonical(table, &create.configs, canonical_value).map_err(in_topic)?;
    check_config(table, table.config().topic_defaults(), &overrides, replicas).map_err(in_topic)?;
    check_stays_dead_letter_topic(table, name.as_str(), table.config().topic_defaults(), &overrides)?;

    let (mut placement, mut draws) =
        (Placement::of_new(table).knowing(table, usage), SeededRandom::from_seed(create.seed));
    let partitions = match assigned {
        Some(assigned) => place_assigned(table, assigned, partitions, replicas, &mut draws).map_err(in_topic)?,
        None => (0..partitions).map(|_| place(&mut placement, replicas, &mut draws)).collect(),
    };
    Ok(Topic {
        had_local_limit: has_local_limit(table.config().topic_defaults(), &overrides),
        overrides,
        control_format: table.rules().control_format,
        ..Topic::new(create.topic_id, name.as_str(), partitions.into_iter().collect(), table.applied())
    })
}

/// Checks that a topic may get this name.
pub(super) fn check_new_name(table: &MetadataTable, name: &str) -> Result<TopicName, Error> {
    let name = TopicName::new(name)
        .map_err(|error| Error::new(ErrorCode::InvalidTopicName, error.to_string()).with_topic(name))?;
    if table.access().is_internal_topic(name.as_str()) {
        return Err(internal_topic(name.as_str()));
    }
    if table.topic_named(name.as_str()).is_some() {
        return Err(Error::new(
            ErrorCode::TopicAlreadyExists,
            format!("topic `{name}` exists already; choose another name, or delete that one first"),
        )
        .with_topic(name.as_str()));
    }
    Ok(name)
}

/// Checks that the cluster may have one more topic. Deleted topics do not count.
fn check_topic_count(table: &MetadataTable) -> Result<(), Error> {
    let topics_max = table.topics_allowed();
    if table.topic_count() < topics_max {
        return Ok(());
    }
    let text = format!("the cluster has {topics_max} topics, its limit; delete some, or raise limits.topics");
    Err(Error::new(ErrorCode::InvalidRequest, text))
}

/// Creates the internal topic `wanted`, in which coordinators store their state, unless it exists.
pub(super) fn ensure(
    table: &MetadataTable,
    usage: &Usage,
    wanted: InternalTopic,
    topic_id: TopicId,
    seed: u64,
) -> Result<Decided, Error> {
    match table.internal_topic(wanted) {
        Some(existing) => Ok((Vec::new(), MetadataReply::Topic(Arc::clone(existing)))),
        None => create_coordinated(table, usage, wanted, topic_id, seed),
    }
}

/// Creates the internal topic `wanted`. No topic may have its name when the records are applied.
pub(super) fn create_coordinated(
    table: &MetadataTable,
    usage: &Usage,
    wanted: InternalTopic,
    topic_id: TopicId,
    seed: u64,
) -> Result<Decided, Error> {
    let shape = InternalShape {
        name: wanted.name(),
        partitions: if wanted == InternalTopic::Schemas { 1 } else { table.rules().internal_partitions.max(1) },
        overrides: wanted.overrides(),
        control_format: ControlFormat::WithOffset,
    };
    create_internal(table, usage, shape, topic_id, seed)
}

/// Creates `__audit` if it does not exist.
pub(super) fn ensure_audit(
    table: &MetadataTable,
    usage: &Usage,
    topic_id: TopicId,
    seed: u64,
) -> Result<Decided, Error> {
    if let Some(existing) = table.topic_named(AUDIT_TOPIC) {
        return Ok((Vec::new(), MetadataReply::Topic(Arc::clone(existing))));
    }
    let control_format = table.rules().control_format;
    let shape = InternalShape { name: AUDIT_TOPIC, partitions: 1, overrides: audit_overrides(), control_format };
    create_internal(table, usage, shape, topic_id, seed)
}

/// Creates `__usage` if it does not exist.
pub(super) fn ensure_usage(
    table: &MetadataTable,
    usage: &Usage,
    topic_id: TopicId,
    seed: u64,
) -> Result<Decided, Error> {
    match table.topic_named(USAGE_TOPIC) {
        Some(existing) if existing.internal => Ok((Vec::new(), MetadataReply::Topic(Arc::clone(existing)))),
        Some(_) => {
            let text = "a user's topic has the name `__usage`; copy its records to another topic, and delete it";
            Err(Error::new(ErrorCode::TopicAlreadyExists, text).with_topic(USAGE_TOPIC))
        }
        None => {
            let control_format = table.rules().control_format;
            let shape =
                InternalShape { name: USAGE_TOPIC, partitions: 1, overrides: usage_overrides(), control_format };
            create_internal(table, usage, shape, topic_id, seed)
        }
    }
}

/// Name, partition count and settings of an internal topic that is to be created.
struct InternalShape {
    name: &'static str,
    partitions: u32,
    overrides: TopicOverrides,
    control_format: ControlFormat,
}

/// Creates an internal topic. Internal topics do not count towards the cluster's limits.
fn create_internal(
    table: &MetadataTable,
    usage: &Usage,
    shape: InternalShape,
    topic_id: TopicId,
    seed: u64,
) -> Result<Decided, Error> {
    let InternalShape { name, partitions, overrides, control_format } = shape;
    let replicas = check_replicas(table, usage, automatic_replicas(table).max(1).cast_signed())
        .map_err(|error| error.with_topic(name))?;
    let (mut placement, mut draws) = (Placement::of_new(table).knowing(table, usage), SeededRandom::from_seed(seed));
    let partitions = (0..partitions).map(|_| place(&mut placement, replicas, &mut draws)).collect();
    let topic =
        Topic { internal: true, overrides, control_format, ..Topic::new(topic_id, name, partitions, table.applied()) };
    Ok((vec![show_created(&topic)], MetadataReply::Topic(Arc::new(topic))))
}

/// Changes a topic. `mirror` is the name that a copier has given, and empty for other callers.
pub(super) fn alter(table: &MetadataTable, usage: &Usage, alter: AlterTopic, mirror: &str) -> Result<Decided, Error> {
    let topic = user_topic(table, &alter.name)?;
    let in_topic = |error: Error| error.with_topic(alter.name.as_str());
    let mut altered = Topic::clone(topic);
    let mut records = Vec::new();

    let set = canonical(table, &alter.set, canonical_value).map_err(in_topic)?;
    let unset = given::unset_with_outdated(&topic.overrides, &set, &alter.unset);
    altered.overrides = changed(&topic.overrides, &set, &unset, |key| known_key(key).map(|_| ())).map_err(in_topic)?;
    if altered.overrides != topic.overrides {
        check_stays_archived(topic, &table.inherited(topic), &altered.overrides)?;
        check_config(table, &table.inherited(topic), &altered.overrides, fewest_replicas(topic)).map_err(in_topic)?;
        check_stays_dead_letter_topic(table, &topic.name, &table.inherited(topic), &altered.overrides)?;
        records.push(Kind::TopicConfigChanged(TopicConfigChanged {
            topic_id: show_topic(topic.id),
            set: show_configs(&set),
            unset,
        }));
    }

    if alter.partitions != 0 {
        let before = topic.partitions.len() as u32;
        let wanted = check_partitions(table, alter.partitions, before).map_err(in_topic)?;
        if wanted > before {
            check_may_grow(&altered)?;
            let added = place_more(table, usage, topic, wanted - before, topic.replicas(), alter.seed);
            records.push(extend(&mut altered, added.map_err(in_topic)?));
        }
    }
    check_may_alter(table, topic, &altered, mirror)?;
    check_topic(table, Some(topic), &altered)?;
    if alter.validate_only {
        records.clear();
    }
    Ok((records, MetadataReply::Topic(Arc::new(altered))))
}

pub(super) fn add_partitions(table: &MetadataTable, usage: &Usage, add: &AddPartitions) -> Result<Decided, Error> {
    let topic = user_topic(table, &add.name)?;
    let in_topic = |error: Error| error.with_topic(add.name.as_str());
    let before = topic.partitions.len() as u32;
    let count = check_partitions(table, add.total, before).map_err(in_topic)? - before;
    if count == 0 {
        let text = format!("the topic already has {before} partition(s); ask for more");
        return Err(in_topic(Error::new(ErrorCode::InvalidPartitions, text)));
    }
    check_may_grow(topic)?;
    // Moves may have changed the number of replicas since the topic was created.
    let replicas = topic.partitions.get(0).map_or(topic.replication_factor, |first| first.replicas().len() as u32);
    let added = match &add.assigned {
        Some(assigned) => check_assigned(table, usage, assigned)
            .and_then(|()| place_assigned(table, assigned, count, replicas, &mut SeededRandom::from_seed(add.seed))),
        None => place_more(table, usage, topic, count, replicas, add.seed),
    };
    let mut altered = Topic::clone(topic);
    let record = extend(&mut altered, added.map_err(in_topic)?);
    check_topic(table, Some(topic), &altered)?;
    let records = if add.validate_only { Vec::new() } else { vec![record] };
    Ok((records, MetadataReply::Topic(Arc::new(altered))))
}

fn check_may_grow(topic: &Topic) -> Result<(), Error> {
    let text = if has_key_index(&topic.overrides) {
        "a topic with `flowstone.key.index` takes no more partitions, because keys would move away from their records; \
         copy it to a new topic with more partitions"
    } else if topic.is_frozen {
        "the topic is frozen, so it takes no more partitions; run `flowstone topic unfreeze` first"
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorCode::InvalidPartitions, text).with_topic(topic.name.as_str()))
}

/// Chooses the brokers that will hold the replicas of `count` new partitions of `topic`.
fn place_more(
    table: &MetadataTable,
    usage: &Usage,
    topic: &Topic,
    count: u32,
    replicas: u32,
    seed: u64,
) -> Result<Vec<PartitionEntry>, Error> {
    let replicas = check_replicas(table, usage, replicas as i32)?;
    let (mut placement, mut draws) = (Placement::of_new(table).knowing(table, usage), SeededRandom::from_seed(seed));
    placement.focus(topic);
    Ok((0..count).map(|_| place(&mut placement, replicas, &mut draws)).collect())
}

/// Adds partitions to `topic`, and returns the metadata log record that describes this change.
fn extend(topic: &mut Topic, added: Vec<PartitionEntry>) -> Kind {
    let record = PartitionsAdded { topic_id: show_topic(topic.id), partitions: added.iter().map(show_new).collect() };
    topic.partitions.extend(added);
    Kind::PartitionsAdded(record)
}

pub(super) fn delete_by_id(table: &MetadataTable, id: TopicId) -> Result<Decided, Error> {
    delete(table, &table.topic(id).ok_or_else(|| unknown_topic_id(id))?.name)
}

pub(super) fn delete(table: &MetadataTable, name: &str) -> Result<Decided, Error> {
    let topic = user_topic(table, name)?;
    check_may_delete(table, topic)?;
    super::mirrors::check_keeps_verdict(table, topic)?;
    let record = TopicDeleted { topic_id: show_topic(topic.id) };
    Ok((vec![Kind::TopicDeleted(record)], MetadataReply::Deleted(topic.id)))
}

/// Returns the topic with this name. Fails if it does not exist, or if the name is that of an internal topic.
pub(super) fn user_topic<'a>(table: &'a MetadataTable, name: &str) -> Result<&'a Arc<Topic>, Error> {
    if table.access().is_internal_topic(name) {
        return Err(internal_topic(name));
    }
    table.topic_named(name).ok_or_else(|| unknown_topic(name))
}

fn place(placement: &mut Placement, replicas: u32, draws: &mut SeededRandom) -> PartitionEntry {
    PartitionEntry::new(Assignment::new(placement.partition(replicas, draws)))
}

fn show_new(entry: &PartitionEntry) -> PartitionAssignment {
    show_assignment(&entry.assignment())
}

/// Validates `total` as the new partition count of a topic that currently has `before` partitions. Returns `total` as a
/// `u32`.
fn check_partitions(table: &MetadataTable, total: i32, before: u32) -> Result<u32, Error> {
    let rules = table.rules();
    let refuse = |text: String| Err(Error::new(ErrorCode::InvalidPartitions, text));
    let per_topic = rules.partitions_per_topic_max;
    let Some(total) = u32::try_from(total).ok().filter(|total| (1..=per_topic).contains(total)) else {
        return refuse(format!(
            "{total} partitions: a topic has 1 to {per_topic}; ask for fewer, or raise limits.partitions_per_topic"
        ));
    };
    if total < before {
        return refuse(format!(
            "the topic has {before} partitions, and {total} would be fewer: partitions are only ever added, because \
             removing one would lose its records; ask for more, or create another topic"
        ));
    }
    check_partition_count(table, (total - before) as usize)?;
    Ok(total)
}

/// Checks that the cluster may have `added` more partitions.
fn check_partition_count(table: &MetadataTable, added: usize) -> Result<(), Error> {
    let in_all = table.partition_count() + added;
    if in_all <= table.partitions_allowed() {
        return Ok(());
    }
    let text = format!(
        "the cluster would have {in_all} partitions, and its limit is {}; delete topics, or raise limits.partitions",
        table.partitions_allowed()
    );
    Err(Error::new(ErrorCode::InvalidPartitions, text))
}
