//! Metrics of the spaces, from the controller's last count. Other brokers report none, and what is unknown is left out.

use std::fmt;
use std::sync::Arc;

use flowstone_coordination::spaces::Space;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use super::count::Counted;

/// One limit of one space.
#[derive(Debug)]
pub(super) struct Row {
    space: String,
    limit: &'static str,
    used: Option<u64>,
    max: Option<u64>,
    is_full: bool,
}

impl Row {
    pub(super) fn of(space: &Space, partitions: u64, counted: Counted) -> [Self; 4] {
        let (limits, fill) = (space.limits, counted.fill(space));
        let row = |limit, used, max, is_full| Self { space: space.name.clone(), limit, used, max, is_full };
        let has_all_partitions = limits.partitions.is_some_and(|max| partitions >= max);
        [
            row("partitions", Some(partitions), limits.partitions, has_all_partitions),
            row("disk_bytes", counted.disk.known(), limits.disk_bytes, fill.disk),
            row("groups", counted.groups.known(), limits.groups, fill.groups),
            row(
                "transactional_ids",
                counted.transactional_ids.known(),
                limits.transactional_ids,
                fill.transactional_ids,
            ),
        ]
    }
}

/// Clones share the rows. Nothing awaits while they are locked.
#[derive(Clone, Debug, Default)]
pub(super) struct Gauges(Arc<Mutex<Vec<Row>>>);

impl Gauges {
    pub(super) fn show(&self, rows: Vec<Row>) {
        *self.0.lock() = rows;
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let rows = self.0.lock();
        let mut gauge = |name, help, value: fn(&Row) -> Option<u64>| -> fmt::Result {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (row, value) in rows.iter().filter_map(|row| Some((row, value(row)?))) {
                // A space's name has no character that a label must escape.
                let labels = [("space", row.space.as_str()), ("limit", row.limit)];
                ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(family.encode_family(&labels)?)?;
            }
            Ok(())
        };
        gauge("space_used", "What a space uses of a limit", |row| row.used)?;
        gauge("space_limit", "The value of a space's limit", |row| row.max)?;
        gauge("space_full", "1 if a space has used up a limit", |row| row.max.map(|_| row.is_full.into()))
    }
}
