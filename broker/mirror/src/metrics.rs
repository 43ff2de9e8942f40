//! Metrics of the mirrors that are not promoted. Only the controller reports them.

use std::fmt;
use std::sync::Weak;

use flowstone_protocol::pb;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use crate::Mirrors;
use crate::status::{is_copied, listed};

#[derive(Debug)]
pub(crate) struct Gauges(pub(crate) Weak<Mirrors>);

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let state = self.0.upgrade().filter(|mirrors| mirrors.node.control.leads());
        let mut mirrors = state.map(|it| listed(&it, &pb::ListMirrorsRequest::default()).mirrors).unwrap_or_default();
        mirrors.retain(|mirror| mirror.topics.iter().any(is_copied));
        let mut gauge = |name, help, unit, value: fn(&pb::Mirror) -> i64| {
            let mut family = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
            // A mirror's name has no character that a label must escape.
            mirrors.iter().try_for_each(|mirror| {
                ConstGauge::new(value(mirror)).encode(family.encode_family(&[("mirror", mirror.name.as_str())])?)
            })
        };
        let help = "Time since the mirror last had all that its source had";
        gauge("mirror_synced_age", help, Some(&Unit::Seconds), |mirror| mirror.synced_age_ms / 1_000)?;
        let help = "Partitions that the mirror's copier has stopped";
        gauge("mirror_partitions_stopped", help, None, |mirror| mirror.partitions_stopped.into())
    }
}
