//! Says why a topic that asks for parcels gets none, as far as the metadata and this broker's configuration tell.

use std::collections::BTreeSet;

use flowstone_coordination::config::parcels::uses_parcels;
use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};

use crate::node::Node;

/// Returns why `flowstone.replication=bucket` has no effect on `topic`; `None` without that setting, or if it has one.
pub(super) fn reason(node: &Node, topic: &Topic) -> Option<String> {
    if !uses_parcels(&topic.overrides) {
        return None;
    }
    let why = if topic.live_mirror().is_some() {
        "a mirror's copies go directly until its promotion".to_owned()
    } else if node.config.parcels.store.url.is_empty() {
        format!("broker {} has no `parcels.url`; give all brokers the section `[parcels]`", node.id)
    } else if !node.table.with(|table| topic.entries().any(|(_, entry)| spans_racks(table, entry))) {
        "no partition has replicas in two racks; it needs several replicas, on brokers with `node.rack`".to_owned()
    } else {
        return None;
    };
    Some(format!("`flowstone.replication=bucket` has no effect: {why}"))
}

fn spans_racks(table: &MetadataTable, entry: &PartitionEntry) -> bool {
    let brokers = entry.replicas().iter().filter_map(|replica| table.broker(replica.broker));
    let racks: BTreeSet<&str> = brokers.map(|broker| broker.rack.as_str()).filter(|rack| !rack.is_empty()).collect();
    racks.len() > 1
}
