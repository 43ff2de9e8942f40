//! The metrics of the copiers in a process.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::sync::watch;

use crate::copier::Status;

/// Reports the figures of copiers, each with the name of its mirror. Their names lack the prefix `flowstone_`, which
/// the registry adds.
#[derive(Clone, Debug)]
pub struct Metrics(pub Vec<(String, watch::Receiver<Status>)>);

impl Metrics {
    /// Returns the metrics in OpenMetrics' text format, for a process that has no others.
    pub fn text(&self) -> Result<String, fmt::Error> {
        let mut registry = Registry::with_prefix("flowstone");
        let mut encoded = String::new();
        registry.register_collector(Box::new(self.clone()));
        text::encode(&mut encoded, &registry).map(|()| encoded)
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let all: Vec<_> = self.0.iter().map(|(name, status)| (name.as_str(), status.borrow().clone())).collect();
        let help = "Offsets that the source has and the mirror lacks";
        let mut lag = encoder.encode_descriptor("mirror_lag_offsets", help, None, MetricType::Gauge)?;
        // A zero would claim that nothing is missing.
        for (name, status) in all.iter().filter(|(_, status)| status.is_lag_known || status.lag_offsets > 0) {
            let offsets = i64::try_from(status.lag_offsets).unwrap_or(i64::MAX);
            ConstGauge::new(offsets).encode(lag.encode_family(&[("mirror", *name)])?)?;
        }
        let help = "Bytes of batches that the copier has appended";
        let mut bytes = encoder.encode_descriptor("mirror_bytes", help, None, MetricType::Counter)?;
        for (name, status) in &all {
            ConstCounter::new(status.bytes).encode(bytes.encode_family(&[("mirror", *name)])?)?;
        }
        let help = "Offsets that the source deleted before they were copied";
        let mut skipped = encoder.encode_descriptor("mirror_skipped_offsets", help, None, MetricType::Counter)?;
        for (name, status) in &all {
            ConstCounter::new(status.skipped_offsets).encode(skipped.encode_family(&[("mirror", *name)])?)?;
        }
        let help = "Whether the copied users, ACLs and quotas were in step at the last look";
        let mut access = encoder.encode_descriptor("mirror_access_in_step", help, None, MetricType::Gauge)?;
        for (name, is) in all.iter().filter_map(|(name, status)| Some((*name, status.is_access_in_step?))) {
            ConstGauge::new(i64::from(is)).encode(access.encode_family(&[("mirror", name)])?)?;
        }
        let help = "Whether the copier reaches this side";
        let mut connected = encoder.encode_descriptor("mirror_connected", help, None, MetricType::Gauge)?;
        for (name, status) in &all {
            for (side, is) in [("source", status.is_source_connected), ("destination", status.is_destination_connected)]
            {
                ConstGauge::new(i64::from(is))
                    .encode(connected.encode_family(&[("mirror", *name), ("side", side)])?)?;
            }
        }
        Ok(())
    }
}
