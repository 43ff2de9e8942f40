//! Metrics of Kafka clients: which software uses which APIs and versions, which errors it gets, and how long it waits.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use flowstone_broker_node::metrics::{LATENCY_BUCKETS, Metrics};
use flowstone_kafka::{ApiKey, ErrorCode};
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Unit;

/// Maximum number of distinct client library names in metric labels. Clients choose these names, and each one adds time
/// series.
const SOFTWARE_NAMES_MAX: usize = 32;
const SOFTWARE_NAME_BYTES_MAX: usize = 64;

/// Name of a Kafka client library, used as the value of a metric label.
type Software = Arc<String>;

/// The series in which one connection counts its requests.
pub(super) struct ConnectionSeries {
    software: Software,
    /// API and version of the latest request, and their series. A connection mostly repeats one request, and finding
    /// a series takes a lock that all connections share.
    latest: Option<((ApiKey, i16), Counter, Histogram)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    api: &'static str,
    version: i16,
    software: Software,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ErrorLabels {
    api: &'static str,
    error: &'static str,
    software: Software,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LatencyLabels {
    api: &'static str,
}

/// Metrics of all listeners for Kafka's protocol.
#[derive(Debug)]
pub struct KafkaMetrics {
    requests: Family<RequestLabels, Counter>,
    errors: Family<ErrorLabels, Counter>,
    latency: Family<LatencyLabels, Histogram, fn() -> Histogram>,
    /// Number of connections that the broker closed because of the client's behaviour.
    pub(super) closed: Counter,
    software_names: Mutex<HashSet<Software>>,
}

impl KafkaMetrics {
    /// Creates the Kafka metrics and adds them to the broker's registry.
    pub fn new(metrics: &Metrics) -> Self {
        let new = Self {
            requests: Family::default(),
            errors: Family::default(),
            latency: Family::new_with_constructor(|| Histogram::new(LATENCY_BUCKETS)),
            closed: Counter::default(),
            software_names: Mutex::default(),
        };
        metrics.register(|registry| {
            registry.register("kafka_requests", "Requests of Kafka clients", new.requests.clone());
            let help = "Responses to Kafka clients that contain an error, by their first error";
            registry.register("kafka_errors", help, new.errors.clone());
            let help = "Time from the arrival of a Kafka client's request to its response";
            registry.register_with_unit("kafka_request_latency", help, Unit::Seconds, new.latency.clone());
            let help = "Connections of Kafka clients that the broker closed; the log has the reason";
            registry.register("kafka_connections_closed", help, new.closed.clone());
        });
        new
    }

    /// Returns the series of a connection whose client library has the name `software`.
    pub(super) fn series(&self, software: &str) -> ConnectionSeries {
        ConnectionSeries { software: self.software(software), latest: None }
    }

    /// Returns the metric label for a client library's name: normally the name itself, or `unknown` if it is empty.
    /// Returns `other` if it is too long, has special characters, or would exceed the limit on distinct names.
    fn software(&self, name: &str) -> Software {
        if name.is_empty() {
            return Arc::new("unknown".to_owned());
        }
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        if name.len() <= SOFTWARE_NAME_BYTES_MAX && name.bytes().all(is_plain) {
            let (name, mut names) = (Arc::new(name.to_owned()), self.software_names.lock());
            if names.len() < SOFTWARE_NAMES_MAX || names.contains(&name) {
                names.insert(Arc::clone(&name));
                return name;
            }
        }
        Arc::new("other".to_owned())
    }

    /// Records a completed request and its latency since `received`. `error` is the first error code in the response,
    /// or `NONE`.
    pub(super) fn handled(
        &self,
        series: &mut ConnectionSeries,
        api: ApiKey,
        version: i16,
        received: Instant,
        error: ErrorCode,
    ) {
        let ConnectionSeries { software, latest } = series;
        latest.take_if(|(request, ..)| *request != (api, version));
        let (_, requests, latency) = latest.get_or_insert_with(|| {
            let labels = RequestLabels { api: api.name(), version, software: Arc::clone(software) };
            let latency = self.latency.get_or_create_owned(&LatencyLabels { api: labels.api });
            ((api, version), self.requests.get_or_create_owned(&labels), latency)
        });
        requests.inc();
        latency.observe(received.elapsed().as_secs_f64());
        if error != ErrorCode::NONE {
            let (api, error) = (api.name(), error.name().unwrap_or("other"));
            self.errors.get_or_create(&ErrorLabels { api, error, software: Arc::clone(software) }).inc();
        }
    }
}
