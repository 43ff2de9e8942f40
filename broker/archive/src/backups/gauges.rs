//! Metrics of backups and sweeps. Brokers other than the controller report 0.

use std::fmt;
use std::sync::{Arc, Weak};

use flowstone_archive::Env;
use flowstone_archive::backup::Backups;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

#[derive(Debug)]
pub(super) struct Gauges {
    pub(super) backups: Weak<Backups>,
    pub(super) env: Arc<dyn Env>,
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(status) = self.backups.upgrade().map(|backups| backups.status()) else { return Ok(()) };
        // A controller that knows no complete backup reports for how long it has known none.
        let from = status.newest_complete.map(|backup| backup.at).or(status.since);
        let age = from.map_or(0, |from| self.env.now().get().saturating_sub(from.get()).max(0) / 1_000);
        let missed = status.newest.map_or(0, |backup| backup.missing.into());
        let lost = status.objects_missing.max(status.objects_damaged).cast_signed();
        for (name, help, unit, value) in [
            ("backup_age", "Age of the newest complete backup", Some(&Unit::Seconds), age),
            ("backup_partitions_missing", "Partitions that missed the newest backup", None, missed),
            (
                "archive_objects_missing",
                "Needed objects that the latest sweep or check found missing or damaged",
                None,
                lost,
            ),
        ] {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, unit, gauge.metric_type())?)?;
        }
        let (swept, help) = (ConstCounter::new(status.swept_bytes), "Size of the objects that sweeps have deleted");
        swept.encode(encoder.encode_descriptor("archive_swept", help, Some(&Unit::Bytes), swept.metric_type())?)
    }
}
