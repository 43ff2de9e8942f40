//! Finds what the old cluster had and a restore does not bring, kind by kind. Pure.

use std::collections::BTreeSet;

use flowstone_coordination::access::{Acl, Resource};
use flowstone_coordination::config::cluster::{ClusterConfig, SECURITY_ACCESS};
use flowstone_coordination::internal_topics::AUDIT_TOPIC;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_inventory::{Kind, Way, some_of};
use flowstone_protocol::{TopicPartition, pb};

use super::schemas::has_foreign_schemas;
use crate::backup::Loaded;

/// Returns the warnings for a restore of the cluster `old` into `table`, which then has `settings`.
pub(super) fn of_cluster(table: &MetadataTable, old: &MetadataTable, settings: &ClusterConfig) -> Vec<String> {
    let topics = || old.topics().map(|topic| &**topic).filter(|topic| !topic.internal);
    let (own, access) = (table.access(), old.access());
    warnings(Way::ClusterRestore, |kind| match kind {
        Kind::Users => {
            let kept = access.principals().filter(|(name, old)| {
                own.principal(name).is_some_and(|own| own.keys != old.keys || own.disabled != old.disabled)
            });
            some_of(kept.map(|(name, _)| name))
        }
        Kind::Quotas => {
            let own = own.quotas();
            let limited: BTreeSet<_> = own.iter().map(|quota| &quota.entity).collect();
            let kept = access.quotas().into_iter().filter(|old| limited.contains(&old.entity) && !own.contains(old));
            some_of(kept.map(|quota| quota.entity).collect::<BTreeSet<_>>())
        }
        Kind::Spaces => {
            let own = table.spaces();
            let displaced = old.spaces().all().filter(|space| match own.named(&space.name) {
                Some(namesake) => namesake.to_pb() != space.to_pb(),
                None => own.check_fits(space).is_err(),
            });
            some_of(displaced.map(|space| &space.name))
        }
        Kind::ClusterSettings => {
            let differs = |key: &str, value: &str| match key {
                SECURITY_ACCESS => table.config().access_mode() > old.config().access_mode(),
                _ => settings.settings().get(key).is_none_or(|new| new != value),
            };
            let changed = old.config().entries().filter(|(key, value, is_set)| *is_set && differs(key, value));
            let pause =
                (old.autopilot().is_paused && !table.autopilot().is_paused).then(|| "autopilot pause".to_owned());
            some_of(changed.map(|(key, value, _)| format!("{key}={value}")).chain(pause))
        }
        Kind::Erasures => later_erasures(old, topics()),
        Kind::Pins => pins(topics()),
        Kind::AuditLog => some_of(old.topic_named(AUDIT_TOPIC).map(|topic| &topic.name)),
        Kind::Usage => some_of(old.topics().filter(|topic| topic.is_usage()).map(|topic| &topic.name)),
        Kind::DeletedTopics => {
            some_of(BTreeSet::from_iter(old.deleted_topics().all().map(|deleted| &deleted.topic.name)))
        }
        // The plan has warnings of its own for these, with each topic's cause.
        Kind::Topics | Kind::TopicSettings | Kind::Records => None,
        Kind::GroupOffsets
        | Kind::Queues
        | Kind::QueueProgress
        | Kind::Schemas
        | Kind::SchemaSettings
        | Kind::Roles
        | Kind::Acls
        | Kind::LostRanges => None,
    })
}

/// Returns the warnings for a restore of the backup's topic `old` into `table`, as `name`. If the `owner` of a space
/// restores it, they name only its own queues and ACLs.
pub(super) fn of_topic(
    table: &MetadataTable,
    loaded: &Loaded,
    old: &Topic,
    name: &str,
    owner: Option<&[String]>,
) -> Vec<String> {
    let rules = table.access();
    let is_shown = |queue: &str| owner.is_none_or(|owner| rules.owns_resource(owner, Resource::Group(queue)));
    let queues = || loaded.table.queues().filter(|queue| queue.reads(&old.name) && is_shown(&queue.name));
    let reader = |queue: &str| table.queue(queue).filter(|queue| queue.reads(name));
    warnings(Way::TopicRestore, |kind| match kind {
        Kind::Queues => some_of(queues().map(|queue| &queue.name).filter(|queue| reader(queue).is_none())),
        Kind::QueueProgress => {
            let restarted = queues().filter(|then| {
                reader(&then.name).is_some_and(|now| {
                    let generations_differ = |(tp, _): (TopicPartition, _)| {
                        let [then, now] = [then, now].map(|it| it.start_in(old, tp.partition).map(|it| it.generation));
                        then != now
                    };
                    now.id != then.id || name != old.name || old.entries().any(generations_differ)
                })
            });
            some_of(restarted.map(|queue| &queue.name))
        }
        Kind::Schemas => {
            let from = loaded.manifest.summary.id.cluster;
            has_foreign_schemas(table, loaded).then(|| {
                format!("those of cluster {from}, with their settings; the same ids may mean other schemas here")
            })
        }
        Kind::Acls => {
            let here: BTreeSet<_> = acls_on(table, name).map(effect).collect();
            let mut lacking: Vec<_> =
                acls_on(&loaded.table, &old.name).filter(|acl| !here.contains(&effect(acl))).collect();
            lacking.retain(|acl| owner.is_none_or(|owner| rules.owns_acl(owner, acl)));
            // A missing denial exposes the records, so denials are named first.
            lacking.sort_by_key(|acl| !acl.denies);
            some_of(lacking.iter().map(|acl| acl.to_string().replace('`', "")))
        }
        Kind::Erasures => later_erasures(&loaded.table, [old].into_iter()),
        Kind::Pins => pins([old].into_iter()),
        // The plan has warnings of its own for the first three, and the answer counts the groups.
        Kind::Topics | Kind::TopicSettings | Kind::Records | Kind::GroupOffsets | Kind::LostRanges => None,
        // These are no part of a topic.
        Kind::DeletedTopics | Kind::Spaces => None,
        Kind::SchemaSettings
        | Kind::Users
        | Kind::Roles
        | Kind::Quotas
        | Kind::ClusterSettings
        | Kind::AuditLog
        | Kind::Usage => None,
    })
}

fn warnings(way: Way, lacking: impl Fn(Kind) -> Option<String>) -> Vec<String> {
    Kind::ALL.iter().filter_map(|&kind| Some(way.answer(kind).warning(kind, &lacking(kind)?))).collect()
}

/// The feature level from which a cluster has written its erasures into the archive.
// STORED(0.3.0): It wrote no files about erasures.
const ERASURE_FILES_LEVEL: i32 = 5;

/// Names the topics that can have later erasures, if the archive does not know those.
fn later_erasures<'a>(old: &MetadataTable, topics: impl Iterator<Item = &'a Topic>) -> Option<String> {
    let is_unknown = old.feature_level() < ERASURE_FILES_LEVEL;
    let erasable = topics.filter(|topic| is_unknown && old.is_archived(topic)).map(|topic| &topic.name);
    some_of(erasable).map(|names| format!("later ones in {names}, if there were any"))
}

fn pins<'a>(topics: impl Iterator<Item = &'a Topic>) -> Option<String> {
    some_of(topics.flat_map(|topic| {
        topic.entries().filter(|(_, entry)| entry.is_pinned()).map(|(tp, _)| format!("{}/{}", topic.name, tp.partition))
    }))
}

fn acls_on<'a>(table: &'a MetadataTable, topic: &'a str) -> impl Iterator<Item = &'a Acl> {
    let on_topics = table.access().acls().filter(|acl| acl.resource_type == pb::ResourceType::Topic);
    on_topics.filter(
        move |acl| if acl.is_prefix { topic.starts_with(&acl.name) } else { acl.name == topic || acl.name == "*" },
    )
}

/// Returns the ACL without the name by which it matches.
fn effect(acl: &Acl) -> Acl {
    Acl { name: String::new(), is_prefix: false, ..acl.clone() }
}
