//! Writes the metrics by topic and by user, and those of open transactions.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Instant;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Unit;

use super::rows::{Row, gauges};
use crate::node::Node;
use crate::transactions::calls::open_now;

/// Label of the sum of all topics or users without series of their own. No topic or principal has this name.
const OTHERS: &str = "(other)";

/// Adds the metrics to those of `node`.
pub fn watch(node: &Arc<Node>) {
    node.metrics.watch(TrafficCollector(Arc::downgrade(node)));
}

/// The reference is weak, because the node owns the collector.
#[derive(Debug)]
struct TrafficCollector(Weak<Node>);

impl Collector for TrafficCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(node) = self.0.upgrade() else { return Ok(()) };
        let bytes = || Some(Unit::Bytes);
        by_name(
            &mut encoder,
            "topic",
            node.metrics.topics.series(&node.table),
            &[
                ("topic_records_in", "Records that clients have written", None, |it| it.records_in as f64),
                ("topic_in", "Bytes of the batches that clients have written", bytes(), |it| it.bytes_in as f64),
                ("topic_records_out", "Records that clients have read", None, |it| it.records_out as f64),
                ("topic_out", "Bytes of the batches that clients have read", bytes(), |it| it.bytes_out as f64),
            ],
        )?;
        by_name(
            &mut encoder,
            "user",
            node.access.user_metrics().series(Instant::now()),
            &[
                ("user_in", "Bytes that a user has produced", bytes(), |it| it.bytes_in as f64),
                ("user_out", "Bytes that a user has consumed", bytes(), |it| it.bytes_out as f64),
                ("user_throttled", "Time for which quotas have paused a user", Some(Unit::Seconds), |it| {
                    it.throttled.as_secs_f64()
                }),
            ],
        )?;
        let (open, longest) = open_now(&node);
        gauges(
            &mut encoder,
            &[
                ("transactions_open", "Open transactions that this broker coordinates", None, open as i64),
                (
                    "transaction_oldest",
                    "Age of the oldest open transaction",
                    Some(Unit::Seconds),
                    longest.as_secs() as i64,
                ),
            ],
        )
    }
}

/// A counter with one series for each name. The function reads its value from a name's figures.
type Family<T> = Row<fn(&T) -> f64>;

fn by_name<T>(
    encoder: &mut DescriptorEncoder<'_>,
    label: &'static str,
    (named, others): (Vec<(Arc<str>, T)>, T),
    families: &[Family<T>],
) -> fmt::Result {
    for (name, help, unit, value) in families {
        let mut family = encoder.encode_descriptor(name, help, unit.as_ref(), MetricType::Counter)?;
        for (name, figures) in named.iter().map(|(name, figures)| (&**name, figures)).chain([(OTHERS, &others)]) {
            ConstCounter::new(value(figures)).encode(family.encode_family(&[(label, name)])?)?;
        }
    }
    Ok(())
}
