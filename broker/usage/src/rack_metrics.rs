//! Writes the bytes by the other side's rack to `/metrics`. They have no topic, so the number of series is fixed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use flowstone_broker_node::node::Node;
use flowstone_parcels::Reason;
use flowstone_usage::{Activity, Meter, Side};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Unit;

const CAUSES: [(&str, &[Activity]); 4] = [
    ("replication", &[Activity::Replicates]),
    ("moves", &[Activity::Moves]),
    ("readers", &[Activity::Reads, Activity::Works, Activity::Copies]),
    ("producers", &[Activity::Writes]),
];
const SIDES: [(&str, Side); 3] = [("other", Side::OtherRack), ("same", Side::SameRack), ("unknown", Side::Unknown)];

pub(crate) fn watch(node: &Node) {
    node.metrics.watch(RackCollector(Arc::clone(&node.metrics.clients)));
}

#[derive(Debug)]
struct RackCollector(Arc<Meter>);

impl Collector for RackCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (totals, unit) = (self.0.totals(), Some(&Unit::Bytes));
        let total = |activity, side| totals.get(&(activity, side, "")).copied().unwrap_or_default();

        let help = "Bytes of batches, by cause and by the rack of the client or the sending broker";
        let mut family = encoder.encode_descriptor("rack_traffic", help, unit, MetricType::Counter)?;
        for (cause, activities) in CAUSES {
            for (rack, side) in SIDES {
                let bytes: u64 = activities.iter().map(|activity| total(*activity, side)).sum();
                ConstCounter::new(bytes).encode(family.encode_family(&[("cause", cause), ("rack", rack)])?)?;
            }
        }

        let help = "Bytes of the batches that this broker has taken from parcels instead of their leaders";
        let bytes: u64 = SIDES.iter().map(|(_, side)| total(Activity::Unpacks, *side)).sum();
        ConstCounter::new(bytes).encode(encoder.encode_descriptor(
            "parcel_used",
            help,
            unit,
            MetricType::Counter,
        )?)?;

        let mut direct: BTreeMap<&str, u64> = Reason::ALL.iter().map(|reason| (reason.name(), 0)).collect();
        let bypassing = totals.iter().filter(|((activity, ..), _)| *activity == Activity::Bypasses);
        direct.extend(bypassing.map(|((.., reason), bytes)| (*reason, *bytes)));
        let help = "Bytes of the batches that went directly, although their topic asks for parcels";
        let mut family = encoder.encode_descriptor("parcel_direct", help, unit, MetricType::Counter)?;
        for (reason, bytes) in direct {
            ConstCounter::new(bytes).encode(family.encode_family(&[("reason", reason)])?)?;
        }
        Ok(())
    }
}
