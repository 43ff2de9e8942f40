//! Metrics about this broker's clock.

use std::fmt;

use flowstone_coordination::clocks::{Clocks, distance};
use flowstone_protocol::BrokerId;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use super::known::KnownClocks;
use crate::clock::ClusterClock;

#[derive(Debug)]
pub(super) struct Gauges {
    pub(super) me: BrokerId,
    pub(super) known: KnownClocks,
    pub(super) clock: ClusterClock,
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let read = |clocks: &mut Clocks| (clocks.last_run(), clocks.comparison().clone());
        let Some((own, comparison)) = self.known.with(read) else { return Ok(()) };
        let times = self.clock.times();
        let gauges = [
            (
                "clock_offset_seconds",
                "How far this broker's clock is ahead of the median of the brokers' clocks",
                comparison.median.map(|median| own.at.get().saturating_sub(median.get()) / 1_000),
            ),
            (
                "clock_wrong",
                "1 if this broker's clock is far from that median, or has leapt and is not confirmed",
                Some(i64::from(comparison.apart.contains(&self.me) || own.leap.is_some())),
            ),
            (
                "expiry_paused",
                "1 while this broker deletes nothing by age",
                Some(i64::from(times.earliest().is_none())),
            ),
            (
                "expiry_delay_seconds",
                "How much later this broker deletes by age, because another clock is earlier",
                times.earliest().map(|earliest| distance(earliest, times.stamp).as_secs().cast_signed()),
            ),
        ];
        for (name, help, value) in gauges {
            // An unknown figure is left out.
            let Some(value) = value else { continue };
            ConstGauge::new(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        Ok(())
    }
}
