//! Metrics of the broker, and their output at `/metrics` as Prometheus text. Names have the form
//! `flowstone_<what>_<unit>[_total]`. Each label has a bounded number of values.

pub mod clients;
pub mod collector;
mod journal;
pub mod latencies;
pub mod notes;
pub mod partitions;
mod process;
mod rows;
mod shard_totals;
pub mod topics;
pub mod traffic;

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use flowstone_broker_net::sockets::connections::ConnectionMetrics;
use flowstone_protocol::Error;
use flowstone_usage::{Meter, OpenConnections};
use parking_lot::RwLock;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};

use self::latencies::Latencies;
use self::topics::TopicMetrics;

/// Upper bounds of the latency histograms' buckets, in seconds: from 50 us to 6.5 s, each twice the previous one.
pub const LATENCY_BUCKETS: [f64; 18] = [
    0.000_05, 0.000_1, 0.000_2, 0.000_4, 0.000_8, 0.001_6, 0.003_2, 0.006_4, 0.012_8, 0.025_6, 0.051_2, 0.102_4,
    0.204_8, 0.409_6, 0.819_2, 1.638_4, 3.276_8, 6.553_6,
];

/// Value of the metric label `api`. It names the gRPC call, or the whole service if that service has many calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum Api {
    Produce,
    Fetch,
    Metadata,
    ListOffsets,
    Admin,
    FindCoordinators,
    Groups,
    Transactions,
    Keys,
    Queues,
}

impl Api {
    const ALL: [Api; 10] = [
        Api::Produce,
        Api::Fetch,
        Api::Metadata,
        Api::ListOffsets,
        Api::Admin,
        Api::FindCoordinators,
        Api::Groups,
        Api::Transactions,
        Api::Keys,
        Api::Queues,
    ];
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ApiLabels {
    api: Api,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ErrorLabels {
    api: Api,
    code: &'static str,
}

/// Metrics of one broker.
pub struct Metrics {
    registry: RwLock<Registry>,
    requests: PerApi<Counter>,
    received_bytes: PerApi<Counter>,
    sent_bytes: PerApi<Counter>,
    latency: PerApi<Histogram>,
    errors: Family<ErrorLabels, Counter>,
    /// Number of times that a produce request had to wait for buffer space in its shard.
    pub(crate) produce_waits: Counter,
    /// Counters of all clients' connections.
    pub connections: ConnectionMetrics,
    /// Number of reads that are waiting at the end of a partition for new records to be committed.
    reads_parked: Gauge,
    /// Number of consumer group rebalances.
    pub(crate) group_rebalances: Counter,
    /// Number of members removed from consumer groups because they sent no heartbeats or gave up partitions too slowly.
    pub(crate) group_members_removed: Counter,
    /// Number of consumer offsets committed on this broker.
    pub(crate) group_commits: Counter,
    /// Numbers of transactions whose markers this broker has written as their coordinator.
    pub(crate) transactions_committed: Counter,
    pub(crate) transactions_aborted: Counter,
    pub topics: TopicMetrics,
    /// Who has used which topic in the current hour, and what other brokers have sent. It has too many rows for `/metrics`.
    pub clients: Arc<Meter>,
    pub open_connections: OpenConnections,
    /// Latencies of produced batches, in finer buckets than those of `/metrics`.
    pub write_latencies: Latencies,
}

/// Guard that counts one read as waiting for new records. Dropping it decrements the gauge.
#[derive(Debug)]
pub(crate) struct ParkedRead(Gauge);

impl Drop for ParkedRead {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// One metric for each value of [`Api`], in the order of [`Api::ALL`]. The lookup needs no lock.
type PerApi<M> = [M; Api::ALL.len()];

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metrics")
    }
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("flowstone");
        let counters = |registry: &mut Registry, name: &str, help: &str, unit: Option<Unit>| {
            let family = Family::<ApiLabels, Counter>::default();
            match unit {
                Some(unit) => registry.register_with_unit(name, help, unit, family.clone()),
                None => registry.register(name, help, family.clone()),
            }
            per_api(|api| family.get_or_create_owned(&ApiLabels { api }))
        };
        let requests = counters(&mut registry, "requests", "Requests received, by call", None);
        let received_bytes = counters(
            &mut registry,
            "received",
            "Bytes received, by call; for Produce, only the batches",
            Some(Unit::Bytes),
        );
        let sent_bytes =
            counters(&mut registry, "sent", "Bytes sent, by call; for Fetch, only the batches", Some(Unit::Bytes));
        let latency =
            Family::<ApiLabels, Histogram, fn() -> Histogram>::new_with_constructor(|| Histogram::new(LATENCY_BUCKETS));
        registry.register_with_unit(
            "request_latency",
            "Time from a request's arrival to its response, by call; for Fetch, from the read to its delivery",
            Unit::Seconds,
            latency.clone(),
        );
        let latency = per_api(|api| latency.get_or_create_owned(&ApiLabels { api }));
        let errors = Family::<ErrorLabels, Counter>::default();
        registry.register("request_errors", "Requests answered with an error, by call and code", errors.clone());
        let mut counter = |name: &str, help: &str| {
            let counter: Counter = Counter::default();
            registry.register(name, help, counter.clone());
            counter
        };
        let produce_waits = counter("produce_waits", "Times that a produce request had to wait for buffer space");
        let refused = counter("connections_refused", "Client connections refused because of a limit");
        let timed_out = counter("connections_timed_out", "Client connections closed because of a timeout");
        let accept_errors = counter("accept_errors", "Connections that the system could not accept");
        let group_rebalances =
            counter("group_rebalances", "Times that a consumer group's target assignment was recomputed");
        let group_members_removed =
            counter("group_members_removed", "Consumer group members removed after a session or rebalance timeout");
        let group_commits = counter("group_commits", "Offsets committed by consumer groups");
        let transactions_committed = counter("transactions_committed", "Transactions that ended with a commit");
        let transactions_aborted = counter("transactions_aborted", "Transactions that ended with an abort");
        let open = Gauge::default();
        registry.register("connections", "Client connections open now", open.clone());
        let reads_parked = Gauge::default();
        registry.register(
            "reads_parked",
            "Reads that wait for new records at the end of a partition",
            reads_parked.clone(),
        );
        Self {
            registry: RwLock::new(registry),
            requests,
            received_bytes,
            sent_bytes,
            latency,
            errors,
            produce_waits,
            connections: ConnectionMetrics { open, refused, timed_out, accept_errors, refusals: Default::default() },
            reads_parked,
            group_rebalances,
            group_members_removed,
            group_commits,
            transactions_committed,
            transactions_aborted,
            topics: TopicMetrics::default(),
            clients: Arc::new(Meter::new(flowstone_broker_config::now)),
            open_connections: OpenConnections::default(),
            write_latencies: Latencies::default(),
        }
    }
}

impl Metrics {
    /// Registers a collector whose metrics are computed at each scrape.
    pub fn watch(&self, collector: impl Collector) {
        self.registry.write().register_collector(Box::new(collector));
    }

    /// Calls `add` with the registry, so that another module can register its own metrics.
    pub fn register(&self, add: impl FnOnce(&mut Registry)) {
        add(&mut self.registry.write());
    }

    pub fn received(&self, api: Api, bytes: usize) {
        self.requests[api as usize].inc();
        self.received_bytes[api as usize].inc_by(bytes as u64);
    }

    pub fn answered(&self, api: Api, received: Instant, error: Option<&Error>) {
        let latency = received.elapsed();
        self.latency[api as usize].observe(latency.as_secs_f64());
        if api == Api::Produce {
            self.write_latencies.add(latency);
        }
        if let Some(error) = error {
            self.refused(api, error);
        }
    }

    /// Counts the bytes of a response, and records the time elapsed from `since` as its latency. Pass `None` if the
    /// response was delayed on purpose, for example to wait for new records.
    pub fn sent(&self, api: Api, since: Option<Instant>, bytes: usize) {
        self.sent_bytes[api as usize].inc_by(bytes as u64);
        if let Some(since) = since {
            self.latency[api as usize].observe(since.elapsed().as_secs_f64());
        }
    }

    /// Adds a response's size to the metric of sent bytes, without recording a latency. [`Metrics::answered`] records
    /// the latency separately.
    pub fn sent_bytes(&self, api: Api, bytes: usize) {
        self.sent_bytes[api as usize].inc_by(bytes as u64);
    }

    /// Counts a read as waiting for new records until the returned guard is dropped.
    pub(crate) fn read_parks(&self) -> ParkedRead {
        self.reads_parked.inc();
        ParkedRead(self.reads_parked.clone())
    }

    pub fn refused(&self, api: Api, error: &Error) {
        self.errors.get_or_create(&ErrorLabels { api, code: error.code.as_str() }).inc();
    }

    /// Returns the values of all metrics as Prometheus text.
    pub fn encode(&self) -> Result<String, fmt::Error> {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry.read())?;
        Ok(text)
    }
}

fn per_api<M>(metric: impl Fn(Api) -> M) -> PerApi<M> {
    Api::ALL.map(metric)
}
