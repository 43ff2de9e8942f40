//! Writes the metrics behind notes of the health: shared limits, lost ranges and trials.

use std::fmt;
use std::sync::{Arc, Weak};

use flowstone_coordination::limits::{Detail, LimitUse};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use super::rows::gauges;
use crate::cluster::unfit;
use crate::limit_uses;
use crate::node::Node;

/// Adds the metrics to those of `node`.
pub fn watch(node: &Arc<Node>) {
    node.metrics.watch(NotesCollector(Arc::downgrade(node)));
}

/// The reference is weak, because the node owns the collector.
#[derive(Debug)]
struct NotesCollector(Weak<Node>);

impl Collector for NotesCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(node) = self.0.upgrade() else { return Ok(()) };
        let uses = limit_uses::of_this_broker(&node, Detail::Totals);
        let help = "Use of a shared limit, where it is fullest on this broker";
        by_limit(&mut encoder, "limit_used", help, &uses, |counted| counted.used)?;
        by_limit(&mut encoder, "limit_max", "Value of a shared limit", &uses, |counted| counted.max)?;
        let lost = node.table.with(|table| {
            let ranges = table.topics().flat_map(|topic| topic.lost.values()).flat_map(|lost| lost.iter());
            ranges.filter(|range| !range.is_acknowledged).count()
        });
        let on_trial = unfit::trials(&node.control).len();
        gauges(
            &mut encoder,
            &[
                ("lost_ranges_unacknowledged", "Lost ranges that nobody has acknowledged", None, lost as i64),
                ("brokers_on_trial", "Brokers that have failed repeatedly, and must not lead", None, on_trial as i64),
            ],
        )
    }
}

fn by_limit(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    uses: &[LimitUse],
    value: fn(&LimitUse) -> usize,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for counted in uses {
        let gauge = ConstGauge::new(i64::try_from(value(counted)).unwrap_or(i64::MAX));
        gauge.encode(family.encode_family(&[("limit", counted.limit.name())])?)?;
    }
    Ok(())
}
