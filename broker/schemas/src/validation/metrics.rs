//! Counts refused records and lookups, and reports the registry's size on its coordinator.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use flowstone_broker_node::node::Node;
use flowstone_broker_node::records::schema_rules::Failing;
use flowstone_protocol::TopicId;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use super::lookup::size_here;
use super::walk::Reason;

/// Maximum number of series of refused records that name a topic. Further topics count as [`OTHERS`].
const SERIES_MAX: usize = 1_000;
const OTHERS: &str = "(other)";

/// A topic, or `None` for [`OTHERS`], and why its records were refused.
type Series = (Option<TopicId>, Reason);

#[derive(Debug, Default)]
pub(super) struct Counters {
    /// The topic's name and the number of refused records.
    refused: Mutex<BTreeMap<Series, (Arc<str>, u64)>>,
    answered: AtomicU64,
    failed: AtomicU64,
}

impl Counters {
    /// Returns new counters that the broker's `/metrics` shows.
    pub(super) fn watch(node: &Arc<Node>) -> Arc<Self> {
        let counters = Arc::new(Self::default());
        node.metrics.watch(Shown { node: Arc::downgrade(node), counters: Arc::clone(&counters) });
        counters
    }

    pub(super) fn refused(&self, topic: TopicId, name: &Arc<str>, failing: &[(Reason, Failing)]) {
        for &(reason, _) in failing {
            let mut refused = self.refused.lock();
            let own = (refused.len() < SERIES_MAX || refused.contains_key(&(Some(topic), reason))).then_some(topic);
            let name = || if own.is_some() { Arc::clone(name) } else { OTHERS.into() };
            refused.entry((own, reason)).or_insert_with(|| (name(), 0)).1 += 1;
        }
    }

    pub(super) fn looked_up(&self, is_answered: bool) {
        (if is_answered { &self.answered } else { &self.failed }).fetch_add(1, Ordering::Relaxed);
    }
}

#[derive(Debug)]
struct Shown {
    node: Weak<Node>,
    counters: Arc<Counters>,
}

impl Collector for Shown {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (Some(node), counters) = (self.node.upgrade(), &self.counters) else { return Ok(()) };
        let help = "Times that this broker asked the schema registry in order to validate records";
        let mut family = encoder.encode_descriptor("schema_lookups", help, None, MetricType::Counter)?;
        for (result, count) in [("answered", &counters.answered), ("failed", &counters.failed)] {
            ConstCounter::new(count.load(Ordering::Relaxed)).encode(family.encode_family(&[("result", result)])?)?;
        }
        let mut refused = counters.refused.lock();
        node.table.with(|table| refused.retain(|(topic, _), _| topic.is_none_or(|id| table.topic(id).is_some())));
        if !refused.is_empty() {
            let help = "Records that failed the validation of their topic";
            let mut family = encoder.encode_descriptor("schema_records_refused", help, None, MetricType::Counter)?;
            for ((_, reason), (topic, count)) in refused.iter() {
                ConstCounter::new(*count).encode(family.encode_family(&[("topic", &**topic), ("reason", *reason)])?)?;
            }
        }
        drop(refused);
        let Some(size) = size_here(&node) else { return Ok(()) };
        for (name, help, unit, value) in [
            ("schema_subjects", "Subjects in the schema registry", None, size.subjects),
            ("schema_versions", "Versions in the schema registry, with deleted ones", None, size.versions),
            ("schema", "Size of all schemas in the registry", Some(&Unit::Bytes), size.bytes),
        ] {
            let gauge = ConstGauge::new(value as i64);
            gauge.encode(encoder.encode_descriptor(name, help, unit, gauge.metric_type())?)?;
        }
        Ok(())
    }
}
