//! Notes the partitions that would not survive the loss of one rack, although they could.

use std::collections::BTreeMap;

use flowstone_coordination::metadata::racks::Racks;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{Advice, BrokerId, advice, pb};

use crate::health_notes::Concerned;

fn remedy() -> Advice {
    advice!(
        racks_listeners_and_replicas_are_evened_out,
        "move a replica of each to another rack with `flowstone partition move`, unless the autopilot \
                      does; `flowstone cluster health -o wide` lists them"
    )
}

/// Returns one note for each rack that such partitions depend on.
pub(super) fn notes(table: &MetadataTable) -> Vec<pb::HealthNote> {
    let racks = Racks::of(table);
    let mut by_rack: BTreeMap<&str, Concerned> = BTreeMap::new();
    for (topic, tp, entry) in table.entries() {
        // A move helps only once it is done.
        let brokers: Vec<BrokerId> = entry.voters().iter().map(|place| place.broker).collect();
        if let Some(rack) = racks.avoidable_majority(&brokers) {
            by_rack.entry(rack).or_default().add(&topic.name, tp.partition);
        }
    }
    let notes = by_rack.into_iter().map(|(rack, concerned)| {
        let rack = if rack.is_empty() { "the brokers without a rack".to_owned() } else { format!("rack `{rack}`") };
        concerned.note("racks", |named| format!("{named} would not survive the loss of {rack}"), remedy())
    });
    notes.collect()
}
