//! Metrics of the requests to the store, and of the uploads.

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use flowstone_archive::store::SoftDeleted;
use flowstone_archive::{Listed, Request, Store, StoreError};
use flowstone_broker_node::metrics::Metrics;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Unit;

use crate::Archive;

const SECONDS_BUCKETS: [f64; 10] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 2.5, 10.0, 30.0];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    operation: &'static str,
    result: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct TimeLabels {
    operation: &'static str,
}

/// A store whose requests are counted and timed.
#[derive(Debug)]
pub(crate) struct Metered {
    store: Arc<dyn Store>,
    requests: Family<RequestLabels, Counter>,
    seconds: Family<TimeLabels, Histogram, fn() -> Histogram>,
}

/// Counts a request when it ends. A request that is dropped before its answer was given up, mostly after a timeout.
struct Running<'a> {
    store: &'a Metered,
    labels: RequestLabels,
    began: Instant,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let operation = self.labels.operation;
        self.store.requests.get_or_create(&self.labels).inc();
        self.store.seconds.get_or_create(&TimeLabels { operation }).observe(self.began.elapsed().as_secs_f64());
    }
}

impl Metered {
    pub(crate) fn new(store: Arc<dyn Store>, metrics: &Metrics) -> Self {
        let seconds = Family::new_with_constructor((|| Histogram::new(SECONDS_BUCKETS)) as fn() -> Histogram);
        metrics.watch(Retried(Arc::clone(&store)));
        let new = Self { store, requests: Family::default(), seconds };
        metrics.register(|registry| {
            registry.register("archive_requests", "Requests to the archive", new.requests.clone());
            let help = "Duration of requests to the archive";
            registry.register_with_unit("archive_request", help, Unit::Seconds, new.seconds.clone());
        });
        new
    }

    fn count<'a, T: 'a>(&'a self, operation: &'static str, request: Request<'a, T>) -> Request<'a, T> {
        Box::pin(async move {
            let labels = RequestLabels { operation, result: "given_up" };
            let mut running = Running { store: self, labels, began: Instant::now() };
            let result = request.await;
            running.labels.result = match &result {
                Ok(_) => "ok",
                Err(StoreError::NotFound(_)) => "not_found",
                Err(_) => "failed",
            };
            drop(running);
            result
        })
    }
}

impl Store for Metered {
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> Request<'a, ()> {
        self.count("put", self.store.put(key, parts))
    }

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes> {
        self.count("get", self.store.get(key))
    }

    fn get_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> Request<'a, Bytes> {
        self.count("get", self.store.get_range(key, range))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<Listed>> {
        self.count("list", self.store.list(prefix))
    }

    fn folders<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>> {
        self.count("list", self.store.folders(prefix))
    }

    fn soft_deleted<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<SoftDeleted>> {
        self.store.soft_deleted(prefix)
    }

    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()> {
        self.count("delete", self.store.delete(key))
    }
}

/// Reports the retries of a store. [`Metered`] sees only the result of a request's last attempt.
#[derive(Debug)]
struct Retried(Arc<dyn Store>);

impl Collector for Retried {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (count, help) = (ConstCounter::new(self.0.retries()), "Requests to the archive that were sent again");
        count.encode(encoder.encode_descriptor("archive_retries", help, None, count.metric_type())?)
    }
}

/// Reports the sizes of the partitions that this broker leads.
#[derive(Debug)]
pub(crate) struct UploadGauges(pub(crate) Weak<Archive>);

impl Collector for UploadGauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(archive) = self.0.upgrade() else { return Ok(()) };
        let status = archive.uploads.status();
        for (name, help, bytes) in [
            ("archive_pending", "Committed bytes of led partitions that the archive lacks", status.pending_bytes),
            ("archive_stored", "Size of the objects in the catalogs of led partitions", status.stored_bytes),
        ] {
            let gauge = ConstGauge::new(bytes.cast_signed());
            gauge.encode(encoder.encode_descriptor(name, help, Some(&Unit::Bytes), gauge.metric_type())?)?;
        }
        Ok(())
    }
}
