//! The calls `ListGoneTopics`, `OrderErasure` and `ReadErasureOrder`, and the order that each erasure leaves.
//!
//! An order is placed for every mirror, not only for one that has parted. A source that has returned from an older disk
//! does not know that it has.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::cluster::feature_calls::call_controller;
use flowstone_broker_node::routing::parse_tp;
use flowstone_coordination::metadata::commands::MirrorCommand;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{Error, ErrorCode, Timestamp, TopicId, TopicName, pb};
use flowstone_storage::{ErasureChange, KeyHash};

use crate::broker_calls::PlaceOrder;
use crate::kinship::{MirrorCopy, mirrors_of_gone, orphans, successors};
use crate::{Answer, Copies, id_bytes, invalid, unknown_topic};

/// Maximum number of prefixes in one `ListGoneTopics`.
const PREFIXES_MAX: usize = 1_000;

pub fn list_gone<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::ListGoneTopicsRequest,
) -> Answer<'a, pb::ListGoneTopicsResponse> {
    Box::pin(async move {
        if request.prefixes.len() > PREFIXES_MAX {
            return Err(invalid(format!("an erasure takes at most {PREFIXES_MAX} patterns; name fewer at once")));
        }
        // An erasure in topics without mirrors works without a controller, so this waits only briefly for one.
        copies.node.control.caught_up_soon().await;
        let table = copies.node.table.with(MetadataTable::clone);
        let may_describe = |name: &str| caller.may(Operation::Describe, Resource::Topic(name));

        let mut gone: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for orphan in orphans(&table) {
            let name = table.copied_name(orphan.topic, orphan.mirror);
            if table.topic_named(name).is_none() && may_describe(name) {
                gone.insert(name, BTreeSet::new());
            }
        }

        let deleted_queues = table.queue_table().deleted().map(|deleted| &deleted.queue);
        for queue in table.queues().map(|queue| &**queue).chain(deleted_queues) {
            let letters = queue.settings.dead_letter_topic.as_deref();
            if let Some(sources) = letters.and_then(|name| gone.get_mut(name)) {
                sources.extend(queue.topics.keys().filter(|name| may_describe(name)).cloned());
            }
        }

        let topics = gone
            .into_iter()
            .map(|(name, sources)| pb::GoneTopic { name: name.to_owned(), dead_letters_of: Vec::from_iter(sources) });
        let hiding_prefixes = hiding_prefixes(&table, request.prefixes, may_describe);
        let successors = successors(&table, may_describe);
        Ok(pb::ListGoneTopicsResponse { topics: topics.collect(), hiding_prefixes, successors })
    })
}

/// Returns those of `prefixes` with which a topic may begin that the caller may not describe.
///
/// An exact answer would let a caller guess hidden names, letter by letter. So each prefix is first cut to the shortest
/// one that the caller is granted, or to nothing.
fn hiding_prefixes(
    table: &MetadataTable,
    mut prefixes: Vec<String>,
    may_describe: impl Fn(&str) -> bool,
) -> Vec<String> {
    if prefixes.is_empty() {
        return prefixes;
    }
    let mut hidden: Vec<&str> = table.topics().filter(|topic| !topic.internal).map(|topic| &*topic.name).collect();
    hidden.extend(table.deleted_topics().all().map(|deleted| &*deleted.topic.name));
    for orphan in orphans(table) {
        hidden.push(table.copied_name(orphan.topic, orphan.mirror));
    }
    hidden.retain(|name| !may_describe(name));

    // No topic has `?` in its name, so only a grant of a prefix allows such a name.
    let is_granted = |prefix: &&str| may_describe(&format!("{prefix}?"));
    prefixes.retain(|prefix| {
        let mut beginnings = (0..=TopicName::BYTES_MAX).filter_map(|length| prefix.get(..length));
        let granted = beginnings.find(is_granted).unwrap_or_default();
        hidden.iter().any(|name| name.starts_with(granted))
    });
    prefixes
}

pub fn order<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::OrderErasureRequest,
) -> Answer<'a, pb::OrderErasureResponse> {
    Box::pin(async move {
        let name = request.gone_topic.as_str();
        caller.check(Operation::Delete, Resource::Topic(name))?;
        if !(1..=ErasureChange::KEYS_MAX).contains(&request.keys.len()) {
            return Err(invalid(format!("a request has 1 to {} keys; send several", ErasureChange::KEYS_MAX)));
        }

        let table = copies.table().await?;
        let mirrors = gone_mirrors(&table, name)?;
        if request.validate_only {
            return Ok(pb::OrderErasureResponse {});
        }

        // The audit log must not keep the keys.
        let detail = format!("OrderErasureRequest {{ keys: {} }}", request.keys.len());
        caller.check_change(Operation::Delete, Resource::Topic(name), &format_args!("{detail}"))?;
        copies.mark_kin_of(name).await?;

        let hashes = request.keys.iter().map(|key| KeyHash::of(key)).collect();
        copies.place(new_order(&mirrors, &hashes)).await?;
        Ok(pb::OrderErasureResponse {})
    })
}

pub fn read<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::ReadErasureOrderRequest,
) -> Answer<'a, pb::ReadErasureOrderResponse> {
    Box::pin(async move {
        let table = copies.table().await?;
        let topic = parse_tp(&request.topic_id, 0)?.topic;
        let name = known_name(&table, topic).ok_or_else(|| unknown_topic(topic))?;
        caller.check(Operation::Read, Resource::Topic(name))?;

        let next = table.known_mirrors().orders().concerning(topic, request.number.saturating_sub(1)).next();
        let hashes = next.filter(|order| order.number == request.number).map(|order| order.hashes.clone());
        Ok(pb::ReadErasureOrderResponse { hashes: hashes.unwrap_or_default() })
    })
}

/// Returns the name whose permissions count for `topic`, even if only a mirror still has that topic.
pub(crate) fn known_name(table: &MetadataTable, topic: TopicId) -> Option<&str> {
    match table.topic_or_deleted(topic) {
        Some(topic) => Some(topic.name.as_str()),
        None => table.known_mirrors().of(topic).next().map(|mirror| mirror.topic.as_str()),
    }
}

/// Returns the mirrors of the gone topic `name`.
pub(crate) fn gone_mirrors<'a>(table: &'a MetadataTable, name: &str) -> Result<Vec<MirrorCopy<'a>>, Error> {
    let mirrors = mirrors_of_gone(table, name);
    let why = if table.topic_named(name).is_some() {
        "exists again; repeat the command"
    } else if mirrors.is_empty() {
        "does not exist, and no known mirror has a copy of it"
    } else {
        return Ok(mirrors);
    };
    Err(Error::new(ErrorCode::UnknownTopic, format!("topic `{name}` {why}")).with_topic(name))
}

/// Returns an order for the orphaned ones of `mirrors`. An erasure in a living topic adds that topic, and its bound.
pub(crate) fn new_order(mirrors: &[MirrorCopy<'_>], hashes: &BTreeSet<KeyHash>) -> pb::ErasureOrder {
    let earlier: BTreeSet<TopicId> = mirrors.iter().filter(|copy| copy.is_orphaned).map(|copy| copy.topic).collect();
    pb::ErasureOrder {
        earlier_topic_ids: earlier.into_iter().map(id_bytes).collect(),
        hashes: hashes.iter().flat_map(|hash| hash.0).collect(),
        ..Default::default()
    }
}

/// Returns the orders for the mirrors of `topic` above the number `after`, as a copier gets them at the time `now`.
pub(crate) fn listed(table: &MetadataTable, topic: TopicId, after: u64, now: Timestamp) -> Vec<pb::ErasureOrder> {
    let orders = table.known_mirrors().orders();
    let mut listed = Vec::new();
    if orders.forgotten_to() > after {
        listed.push(pb::ErasureOrder { number: orders.forgotten_to(), is_forgotten: true, ..Default::default() });
    }
    for order in orders.concerning(topic, after) {
        listed.push(pb::ErasureOrder { hashes: Bytes::new(), earlier_topic_ids: Vec::new(), ..order.clone() });
    }

    let now_ms = u64::try_from(now.get()).unwrap_or(0);
    for order in &mut listed {
        order.age_ms = now_ms.saturating_sub(order.number);
    }
    listed
}

impl Copies {
    pub(crate) async fn place(&self, order: pb::ErasureOrder) -> Result<(), Error> {
        call_controller(&self.node, &PlaceOrder(order)).await
    }
}

impl Runs<PlaceOrder> for Copies {
    fn run<'a>(&'a self, _caller: &'a Caller, call: PlaceOrder) -> Running<'a, PlaceOrder> {
        Box::pin(self.decide(MirrorCommand::Order(call.0)))
    }
}
