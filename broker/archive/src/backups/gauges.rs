//! Metrics of backups and sweeps. Brokers other than the controller report 0.

use std::fmt;
use std::sync::{Arc, Weak};

use flowstone_archive::Env;
use flowstone_archive::backup::{Backups, Status};
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::losses::Losses;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::pb;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

/// Maximum number of ranges of lost offsets that have a series.
const SERIES_MAX: usize = 100;

#[derive(Debug)]
pub(super) struct Gauges {
    pub(super) backups: Weak<Backups>,
    pub(super) table: Published<MetadataTable>,
    pub(super) env: Arc<dyn Env>,
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(status) = self.backups.upgrade().map(|backups| backups.status()) else { return Ok(()) };
        self.encode_age(&mut encoder, &status)?;
        let missed = status.newest.map_or(0, |backup| backup.missing.into());
        let (lost, damaged) = (status.objects_missing.cast_signed(), status.losses.damaged_backups.into());
        for (name, help, value) in [
            ("backup_partitions_missing", "Partitions that missed the newest backup", missed),
            ("archive_objects_missing", "Needed objects that are known to be missing or damaged", lost),
            ("archive_backups_damaged", "Kept backups that are known to lack a file", damaged),
        ] {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        encode_at_risk(&mut encoder, &self.table.with(|table| at_risk(&status.losses, table)))?;
        let (swept, help) = (ConstCounter::new(status.swept_bytes), "Size of the objects that sweeps have deleted");
        swept.encode(encoder.encode_descriptor("archive_swept", help, Some(&Unit::Bytes), swept.metric_type())?)
    }
}

impl Gauges {
    fn encode_age(&self, encoder: &mut DescriptorEncoder<'_>, status: &Status) -> fmt::Result {
        let help = "Age of the newest complete backup";
        let metric = encoder.encode_descriptor("backup_age", help, Some(&Unit::Seconds), MetricType::Gauge)?;
        let from = match &status.newest_complete {
            Some(backup) => Some(backup.at),
            // There is no recovery point, and an alert on the age must fire.
            None if !status.losses.is_empty() => {
                return ConstGauge::new(f64::INFINITY).encode(metric);
            }
            // The time for which this controller knows of no complete backup.
            None => status.oldest_at.into_iter().chain(status.since).min(),
        };
        let age = from.map_or(0, |from| self.env.now().get().saturating_sub(from.get()).max(0) / 1_000);
        ConstGauge::new(age).encode(metric)
    }
}

/// Returns the records at risk, with the names of their topics. A deleted topic has only its id.
pub(super) fn at_risk(losses: &Losses, table: &MetadataTable) -> Vec<pb::RecordsAtRisk> {
    let ranges = losses.at_risk.iter().map(|range| pb::RecordsAtRisk {
        topic: table.topic(range.tp.topic).map_or_else(|| range.tp.topic.to_string(), |topic| topic.name.clone()),
        partition: range.tp.partition.get(),
        first_offset: range.first.get(),
        end_offset: range.end.get(),
    });
    ranges.collect()
}

fn encode_at_risk(encoder: &mut DescriptorEncoder<'_>, ranges: &[pb::RecordsAtRisk]) -> fmt::Result {
    let help = "Offsets whose objects the archive has lost";
    let mut family = encoder.encode_descriptor("archive_offsets_at_risk", help, None, MetricType::Gauge)?;
    if ranges.is_empty() {
        return ConstGauge::new(0_i64).encode(family);
    }
    for range in ranges.iter().take(SERIES_MAX) {
        let (partition, offsets) =
            (range.partition.to_string(), format!("{}-{}", range.first_offset, range.end_offset - 1));
        // A topic's name has no character that a label must escape.
        let labels =
            [("topic", range.topic.as_str()), ("partition", partition.as_str()), ("offsets", offsets.as_str())];
        ConstGauge::new(range.end_offset - range.first_offset).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}
