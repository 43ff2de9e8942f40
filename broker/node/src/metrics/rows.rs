//! Writes metrics without labels from the rows of a table.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

/// A metric's name, help text, unit and value.
pub(super) type Row<V> = (&'static str, &'static str, Option<Unit>, V);

pub(super) fn gauges(encoder: &mut DescriptorEncoder<'_>, rows: &[Row<i64>]) -> fmt::Result {
    encode(encoder, rows, ConstGauge::new)
}

pub(super) fn counters(encoder: &mut DescriptorEncoder<'_>, rows: &[Row<f64>]) -> fmt::Result {
    encode(encoder, rows, ConstCounter::new)
}

fn encode<V: Copy, M: EncodeMetric>(
    encoder: &mut DescriptorEncoder<'_>,
    rows: &[Row<V>],
    metric: fn(V) -> M,
) -> fmt::Result {
    for (name, help, unit, value) in rows {
        let metric = metric(*value);
        metric.encode(encoder.encode_descriptor(name, help, unit.as_ref(), metric.metric_type())?)?;
    }
    Ok(())
}
