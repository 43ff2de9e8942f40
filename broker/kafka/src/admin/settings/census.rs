//! Tells a mirror's copier which kinds of state the cluster holds, in the form of [`flowstone_inventory::census`].
//!
//! Every login learns whether a kind exists. It gets only the names that it may describe.

use std::collections::BTreeSet;
use std::ops::Bound::Unbounded;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::groups::calls::describe::list;
use flowstone_broker_node::schemas_routing::coordinator;
use flowstone_coordination::config::clock;
use flowstone_coordination::config::cluster::NAME;
use flowstone_coordination::config::given;
use flowstone_coordination::internal_topics::{AUDIT_TOPIC, InternalTopic};
use flowstone_coordination::schemas::table::SchemaTable;
use flowstone_inventory::Kind;
use flowstone_inventory::census::{self, CHANGES, COPIED, COVERS_REGISTRY, RESTORING, RUNS, SERVER, UNNAMED};
use flowstone_kafka::messages::DescribeConfigsRequest;
use flowstone_protocol::pb;

use super::entry::{Entry, entry};
use super::resources::TOPIC;
use super::value::ValueType;
use crate::admin::refusal::Refusal;
use crate::call::Call;

/// Returns whether a request asks for the census. It must ask for nothing else.
pub(super) fn is_asked(request: &DescribeConfigsRequest) -> bool {
    matches!(&request.resources[..], [only] if only.resource_type == TOPIC && only.resource_name == census::TOPIC)
}

pub(super) async fn entries(call: &Call) -> Result<Vec<Entry>, Refusal> {
    let node = &call.node;
    // A copier removes its copies of users if the cluster has none.
    node.control.caught_up().await?;
    let mut found = node.table.with(|table| {
        let servers = table.brokers().map(|broker| (SERVER, broker.client_address.clone()));
        let is_covered = table.internal_topic(InternalTopic::Schemas).is_none();
        BTreeSet::from_iter(servers.chain(is_covered.then(|| (COVERS_REGISTRY, String::new()))))
    });
    if node.table.with(|table| table.archive().is_restoring()) {
        found.insert((RESTORING, String::new()));
    } else {
        let lineage = node.table.with(|table| table.lineage().clone());
        found.extend([(RUNS, lineage.runs.to_string()), (CHANGES, lineage.changes.to_string())]);
    }
    let rules = node.access.rules();
    for mirror in rules.copies().mirrors() {
        found.extend(rules.copies().principals_of(mirror).first().map(|_| (COPIED, Kind::Users.name().to_owned())));
        found.extend(rules.copies().acls_of(mirror).first().map(|_| (COPIED, Kind::Acls.name().to_owned())));
    }
    let registry = coordinator(node).ok();
    found.extend(registry.as_ref().map(|_| (COVERS_REGISTRY, String::new())));
    let in_registry = |has: fn(&SchemaTable) -> bool| registry.as_ref().is_some_and(|it| it.table().with(has));
    for kind in Kind::ALL {
        found.extend(held(call, *kind, &in_registry).into_iter().map(|value| (kind.name(), value)));
    }
    Ok(found.into_iter().map(|(name, value)| entry(name, ValueType::Text, "", Some(value), Vec::new())).collect())
}

/// Returns whether this broker coordinates the registry, and the registry passes a test.
type InRegistry<'a> = &'a dyn Fn(fn(&SchemaTable) -> bool) -> bool;

/// Returns what this broker knows of `kind`, apart from what Kafka's usual requests show to the caller.
fn held(call: &Call, kind: Kind, in_registry: InRegistry<'_>) -> Vec<String> {
    let Call { node, caller, .. } = call;
    let rules = node.access.rules();
    let unnamed = |exists: bool| Vec::from_iter(exists.then(|| UNNAMED.to_owned()));
    let is_hidden = |resource: Resource<'_>| !caller.may(Operation::Describe, resource);
    let shown = |topic: &str| caller.may(Operation::DescribeConfigs, Resource::Topic(topic)).then(|| topic.to_owned());
    let topics = || node.table.with(|table| Vec::from_iter(table.topics().filter(|it| !it.internal).cloned()));
    match kind {
        Kind::TopicSettings | Kind::Records | Kind::LostRanges | Kind::QueueProgress => Vec::new(),
        Kind::Topics => unnamed(topics().iter().any(|topic| is_hidden(Resource::Topic(&topic.name)))),
        Kind::GroupOffsets => {
            unnamed(list(node, &Caller::broker(node.id)).keys().any(|name| is_hidden(Resource::Group(name))))
        }
        Kind::Queues => {
            let names = node.table.with(|table| Vec::from_iter(table.queues().map(|queue| queue.name.clone())));
            names.into_iter().map(|it| if is_hidden(Resource::Group(&it)) { UNNAMED.to_owned() } else { it }).collect()
        }
        Kind::Schemas => unnamed(in_registry(|table| table.size().versions > 0)),
        Kind::SchemaSettings => unnamed(in_registry(|table| {
            table.subjects_from(Unbounded).chain([""]).any(|it| table.own_settings(it) != pb::SchemaSettings::default())
        })),
        Kind::Users => unnamed(rules.principals().next().is_some()),
        Kind::Roles => unnamed(rules.principals().any(|(_, principal)| !principal.roles.is_empty())),
        Kind::Acls => unnamed(rules.acls().next().is_some()),
        Kind::Quotas => unnamed(rules.has_quotas()),
        Kind::Spaces => unnamed(node.table.with(|table| !table.spaces().is_empty())),
        Kind::ClusterSettings => {
            let mut settings = node.table.with(|table| table.config().settings().clone());
            // Two clusters are meant to have different names.
            settings.retain(|key, _| key != NAME && !clock::is_key(key) && !given::is_key(key));
            match caller.may(Operation::DescribeConfigs, Resource::Cluster) {
                true => settings.iter().map(|(key, value)| format!("{key}={value}")).collect(),
                false => unnamed(!settings.is_empty()),
            }
        }
        Kind::Erasures => {
            let erased = node.replicas.open().into_iter().filter(|open| !open.replica.erasures().is_empty());
            erased.filter_map(|open| shown(&open.topic)).collect()
        }
        Kind::Pins => {
            let pinned = topics().into_iter().filter(|topic| topic.partitions.iter().any(|it| it.is_pinned()));
            pinned.filter_map(|topic| shown(&topic.name)).collect()
        }
        Kind::AuditLog => unnamed(node.table.with(|table| table.topic_named(AUDIT_TOPIC).is_some())),
        Kind::Usage => unnamed(node.table.with(|table| table.topics().any(|topic| topic.is_usage()))),
        Kind::DeletedTopics => unnamed(node.table.with(|table| table.deleted_topics().all().next().is_some())),
    }
}
