//! Fits the limits on connections to the machine, and shows them in the log and in the metrics.

use flowstone_broker_config::{Config, ConnectionLimit};
use flowstone_broker_net::sockets::machine;
use flowstone_broker_node::metrics::Metrics;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::resources::raise_open_files;

/// The metric `flowstone_connections_max`. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Gauges(Family<[(&'static str, &'static str); 1], Gauge>);

impl Gauges {
    pub(super) fn set(&self, limit: ConnectionLimit) {
        self.0.get_or_create(&[("limit", limit.key)]).set(i64::try_from(limit.value).unwrap_or(i64::MAX));
    }
}

/// Raises the limit on open files, and makes the limits that are `auto` follow the machine.
pub(super) fn fit(config: &mut Config) {
    raise_open_files(config.limits.open_files);
    // The limit is taken as it is now, because the system may have refused to raise it.
    config.fit_to(machine::read(0));
}

/// Logs the limits and adds them to the metrics. Warns of a limit that is set higher than the open files allow.
pub(super) fn show(config: &Config, metrics: &Metrics, gauges: &Gauges) {
    let limits = config.connection_limits();
    tracing::info!(
        connections = %limits.grpc.total,
        connections_per_address = limits.grpc.per_address.value,
        kafka_connections = %limits.kafka.total,
        kafka_connections_per_address = limits.kafka.per_address.value,
        http_connections = %limits.http.total,
        together = %limits.shared,
        "limits on connections"
    );
    for warning in limits.warnings() {
        tracing::warn!("{warning}");
    }
    limits.keys().into_iter().chain([limits.shared]).for_each(|limit| gauges.set(limit));
    let family = gauges.0.clone();
    metrics.register(|registry| registry.register("connections_max", "Client connections that a limit allows", family));
}
