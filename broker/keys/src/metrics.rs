//! Metrics of the indexes, and of the calls that use them.

use std::fmt;
use std::sync::Weak;

use flowstone_broker_node::metrics::Metrics;
use flowstone_keys::Status;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use crate::{Indexed, Keys};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResultLabels {
    result: &'static str,
}

#[derive(Debug)]
pub(crate) struct Counters {
    pub(crate) lookups: Counter,
    pub(crate) stored: Counter,
    /// Resent appends that were stored before.
    pub(crate) duplicates: Counter,
    pub(crate) conflicts: Counter,
    pub(crate) failed: Counter,
    /// Rebuilds and copies of the indexes that were stopped. The lock is taken before that of the indexes, so that a
    /// scrape counts each index once.
    retired: Mutex<(u64, u64)>,
}

impl Counters {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        let (lookups, appends) = (Counter::default(), Family::<ResultLabels, Counter>::default());
        metrics.register(|registry| {
            registry.register(
                "key_lookups",
                "Reads of a key's newest record or of a page of its history",
                lookups.clone(),
            );
            registry.register("key_appends", "Conditional appends, by result", appends.clone());
        });
        let of = |result| appends.get_or_create_owned(&ResultLabels { result });
        let (stored, duplicates, conflicts, failed) = (of("stored"), of("duplicate"), of("changed"), of("failed"));
        Self { lookups, stored, duplicates, conflicts, failed, retired: Mutex::default() }
    }

    /// Removes a stopped index from `keys`, and keeps its counts.
    pub(crate) fn retire(&self, keys: &Keys, indexed: &Indexed) {
        let (mut retired, status) = (self.retired.lock(), indexed.index.status());
        keys.indexes.write().remove(&indexed.partition.tp);
        *retired = (retired.0 + status.rebuilds, retired.1 + status.copies);
    }
}

/// Reports the state of all indexes of a broker.
#[derive(Debug)]
pub(crate) struct Gauges(pub(crate) Weak<Keys>);

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(keys) = self.0.upgrade() else { return Ok(()) };
        let retired = keys.counters.retired.lock();
        let all: Vec<Status> = keys.all().iter().map(|indexed| indexed.index.status()).collect();
        let sum = |of: fn(&Status) -> u64| all.iter().map(of).sum::<u64>();
        let bytes = Some(&Unit::Bytes);
        for (name, help, unit, value) in [
            ("key_index_lag", "Offsets that the key indexes have not read yet", None, sum(|it| it.lag)),
            ("key_indexes_not_ready", "Key indexes that are being built", None, sum(|it| u64::from(!it.is_ready))),
            ("key_index", "Size of the key indexes' files", bytes, sum(|it| it.disk_bytes)),
            ("key_index_memory", "Memory of the key indexes", bytes, keys.budget.bytes() as u64),
            ("key_cache", "Memory of what reads by key have found", bytes, keys.budget.cache_bytes() as u64),
            ("key_misplaced", "Records outside their key's partition", None, sum(|it| it.misplaced)),
        ] {
            let gauge = ConstGauge::new(value.cast_signed());
            gauge.encode(encoder.encode_descriptor(name, help, unit, gauge.metric_type())?)?;
        }
        for (name, help, value) in [
            ("key_index_rebuilds", "Times that a key index was built again", retired.0 + sum(|it| it.rebuilds)),
            ("key_index_copies", "Key indexes copied from another broker", retired.1 + sum(|it| it.copies)),
            ("key_decompressed_bytes", "Bytes that reads by key have decompressed", keys.budget.decompressed_bytes()),
        ] {
            let counter = ConstCounter::new(value);
            counter.encode(encoder.encode_descriptor(name, help, None, counter.metric_type())?)?;
        }
        Ok(())
    }
}
