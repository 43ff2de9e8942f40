//! Counts the use of the shared limits in the state machines. Each count reads the figures that the refusal compares.

use std::ops::Bound;
use std::sync::Arc;

use prost::Message;

use super::list::Limit;
use super::usage::{Detail, LimitUse};
use crate::access::{ACLS_MAX, AccessRules, PRINCIPALS_MAX, QUOTA_ENTITIES_MAX};
use crate::groups::state::GroupTable;
use crate::metadata::queues::{QUEUES_MAX, QUEUES_PER_TOPIC_MAX, STARTS_MAX};
use crate::metadata::table::MetadataTable;
use crate::producers::{ABORTED_MAX, PRODUCERS_MAX, TransactionCounts};
use crate::schemas::commands::{Limits, SUBJECT_VERSIONS_MAX};
use crate::schemas::table::SchemaTable;
use crate::transactions::state::TransactionTable;

pub fn transactional_ids(table: &TransactionTable, detail: Detail) -> LimitUse {
    let ids = table.iter().map(|(id, _)| (Arc::clone(id), 1));
    LimitUse::new(Limit::TransactionalIds, table.len(), table.rules().ids_allowed()).by(detail, ids)
}

pub fn groups(table: &GroupTable, detail: Detail) -> LimitUse {
    let names = table.groups().map(|(name, _)| (Arc::clone(name), 1));
    LimitUse::new(Limit::Groups, table.group_count(), table.rules().groups_allowed()).by(detail, names)
}

pub fn group_members(table: &GroupTable, detail: Detail) -> LimitUse {
    let members = table.groups().map(|(name, group)| (&**name, group.members.len()));
    LimitUse::of_parts(Limit::GroupMembers, table.rules().members_allowed(), detail, members)
}

pub fn group_offsets(table: &GroupTable, detail: Detail) -> LimitUse {
    let offsets = table.groups().map(|(name, group)| (&**name, group.offset_count()));
    LimitUse::of_parts(Limit::GroupOffsets, table.rules().offsets_allowed(), detail, offsets)
}

/// Counts the transactions that partitions track. Each partition comes with the name of its topic.
pub fn transactions_in(partitions: &[(&str, &TransactionCounts)], detail: Detail) -> [LimitUse; 2] {
    let open = partitions.iter().map(|(topic, counts)| (*topic, counts.open()));
    let aborted = partitions.iter().map(|(topic, counts)| (*topic, counts.aborted()));
    [
        LimitUse::of_parts(Limit::OpenTransactions, PRODUCERS_MAX, detail, open),
        LimitUse::of_parts(Limit::AbortedTransactions, ABORTED_MAX, detail, aborted),
    ]
}

pub fn topics(table: &MetadataTable, detail: Detail) -> [LimitUse; 2] {
    let of_users = || table.topics().filter(|topic| !topic.internal);
    let names = of_users().map(|topic| (topic.name.as_str(), 1));
    let partitions = of_users().map(|topic| (topic.name.as_str(), topic.partitions.len()));
    [
        LimitUse::new(Limit::Topics, table.topic_count(), table.topics_allowed()).by(detail, names),
        LimitUse::new(Limit::Partitions, table.partition_count(), table.partitions_allowed()).by(detail, partitions),
    ]
}

pub fn queues(table: &MetadataTable, detail: Detail) -> [LimitUse; 3] {
    let queues = table.queue_table();
    let names = queues.all().map(|queue| queue.name.as_str()).chain(queues.presets().map(|(name, _)| name));
    let readers = table.topics().map(|topic| (topic.name.as_str(), queues.reading(&topic.name).count()));
    let starts = queues.all().map(|queue| (queue.name.as_str(), queue.start_count()));
    [
        LimitUse::new(Limit::Queues, queues.name_count(), QUEUES_MAX).by(detail, names.map(|name| (name, 1))),
        LimitUse::of_parts(Limit::QueuesPerTopic, QUEUES_PER_TOPIC_MAX, detail, readers),
        LimitUse::of_parts(Limit::QueueStarts, STARTS_MAX, detail, starts),
    ]
}

pub fn access(rules: &AccessRules, detail: Detail) -> [LimitUse; 3] {
    [
        LimitUse::of_parts(
            Limit::Principals,
            PRINCIPALS_MAX,
            detail,
            rules.stored_principals().map(|(name, _)| (name, 1)),
        ),
        LimitUse::of_parts(Limit::Acls, ACLS_MAX, detail, rules.acls().map(|acl| (acl.principal.as_str(), 1))),
        LimitUse::of_parts(Limit::Quotas, QUOTA_ENTITIES_MAX, detail, rules.quota_entities().map(|name| (name, 1))),
    ]
}

pub fn schemas(table: &SchemaTable, limits: Limits, detail: Detail) -> [LimitUse; 4] {
    let subjects = || table.subjects_from(Bound::Unbounded);
    let versions = || subjects().map(|subject| (subject, table.versions(subject, true).count()));
    // A schema that several subjects have counts once in the total, and for each of them as a user.
    let bytes = subjects().map(|subject| {
        let schemas = table.versions(subject, true).filter_map(|(_, version)| table.schema(version.id).ok());
        (subject, schemas.map(|schema| schema.encoded_len()).sum())
    });
    let settings = table.subjects_with_settings().map(|subject| (subject, 1));
    let size = table.size();
    [
        LimitUse::new(Limit::SchemaVersions, size.versions, limits.versions).by(detail, versions()),
        // The same number limits the subjects with settings, which are counted apart.
        LimitUse::of_parts(Limit::SchemaVersions, limits.versions, detail, settings),
        LimitUse::new(Limit::SchemaBytes, size.bytes, limits.bytes).by(detail, bytes),
        LimitUse::of_parts(Limit::SubjectVersions, SUBJECT_VERSIONS_MAX, detail, versions()),
    ]
}
