//! Metrics of the requests to the bucket, of the parcels in memory, and of outages.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Instant;

use flowstone_broker_node::metrics::Metrics;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Unit;

use crate::memory::Memory;

const SECONDS_BUCKETS: [f64; 8] = [0.01, 0.025, 0.05, 0.1, 0.2, 0.4, 0.8, 2.5];

type Labels<const N: usize> = [(&'static str, &'static str); N];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Put,
    Get,
    Delete,
    List,
}

impl Operation {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Delete => "delete",
            Self::List => "list",
        }
    }

    fn labels(self) -> Labels<1> {
        [("operation", self.name())]
    }

    fn labels_with(self, outcome: Outcome) -> Labels<2> {
        let result = match outcome {
            Outcome::Ok => "ok",
            Outcome::NotFound => "not_found",
            Outcome::Failed => "failed",
            Outcome::GivenUp => "given_up",
        };
        [("operation", self.name()), ("result", result)]
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    Ok,
    NotFound,
    Failed,
    /// The request has got no answer in time.
    GivenUp,
}

/// The counters of the requests to the bucket.
pub(crate) struct Requests {
    ended: Family<Labels<2>, Counter>,
    bytes: Family<Labels<1>, Counter>,
    seconds: Family<Labels<1>, Histogram, fn() -> Histogram>,
}

/// Counts a request when it is dropped.
pub(crate) struct Running<'a> {
    requests: &'a Requests,
    operation: Operation,
    began: Instant,
    pub(crate) outcome: Outcome,
}

impl Requests {
    /// Adds the counters to `metrics`. Those of successful requests exist from the start.
    pub(crate) fn new(metrics: &Metrics) -> Self {
        let seconds = Family::new_with_constructor((|| Histogram::new(SECONDS_BUCKETS)) as fn() -> Histogram);
        let new = Self { ended: Family::default(), bytes: Family::default(), seconds };
        for operation in [Operation::Put, Operation::Get, Operation::Delete, Operation::List] {
            drop(new.ended.get_or_create(&operation.labels_with(Outcome::Ok)));
        }
        for operation in [Operation::Put, Operation::Get] {
            drop((new.bytes.get_or_create(&operation.labels()), new.seconds.get_or_create(&operation.labels())));
        }
        metrics.register(|registry| {
            registry.register("parcel_requests", "Requests to the bucket of parcels", new.ended.clone());
            registry.register_with_unit("parcel", "Size of the parcels put and got", Unit::Bytes, new.bytes.clone());
            let help = "Duration of requests to the bucket of parcels";
            registry.register_with_unit("parcel_request", help, Unit::Seconds, new.seconds.clone());
        });
        new
    }

    pub(crate) fn begin(&self, operation: Operation) -> Running<'_> {
        Running { requests: self, operation, began: Instant::now(), outcome: Outcome::GivenUp }
    }

    pub(crate) fn count_bytes(&self, operation: Operation, bytes: usize) {
        self.bytes.get_or_create(&operation.labels()).inc_by(bytes as u64);
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.requests.ended.get_or_create(&self.operation.labels_with(self.outcome)).inc();
        self.requests.seconds.get_or_create(&self.operation.labels()).observe(self.began.elapsed().as_secs_f64());
    }
}

/// Adds the gauges of `memory` to `metrics`.
pub(crate) fn watch(metrics: &Metrics, memory: &Arc<Memory>) {
    metrics.watch(Gauges(Arc::downgrade(memory)));
}

#[derive(Debug)]
struct Gauges(Weak<Memory>);

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(memory) = self.0.upgrade() else { return Ok(()) };
        let (status, gauge) = (memory.status(), |value: usize| ConstGauge::new(value as i64));
        let loaded_bytes = memory.loaded.lock().memory_bytes();
        let help = "Memory in use for parcels";
        let mut family = encoder.encode_descriptor("parcel_memory", help, Some(&Unit::Bytes), MetricType::Gauge)?;
        for (kind, bytes) in [("own", status.memory_bytes), ("loaded", loaded_bytes)] {
            gauge(bytes).encode(family.encode_family(&[("kind", kind)])?)?;
        }
        for (name, help, value) in [
            ("parcel_bucket_away", "1 while puts fail or are late", usize::from(status.is_bucket_away)),
            ("parcel_absent_loaders", "Brokers that do not load this broker's parcels", status.absent_loaders.len()),
        ] {
            gauge(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        Ok(())
    }
}
