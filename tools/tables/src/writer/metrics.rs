//! The metrics of writers. Each has the label `table`.

use std::fmt;
use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry};

use super::status::Monitor;

type ByTable<M> = Family<Vec<(&'static str, String)>, M>;

impl Monitor {
    /// Returns the metrics in OpenMetrics' text format.
    pub fn metrics(&self) -> Result<String, fmt::Error> {
        encode(std::slice::from_ref(self))
    }
}

/// Returns the metrics of these writers in OpenMetrics' text format.
pub(super) fn encode(monitors: &[Monitor]) -> Result<String, fmt::Error> {
    let mut registry = Registry::with_prefix("flowstone");
    let ready: ByTable<Gauge> = add(&mut registry, "table_ready", "Whether the writer commits what there is to commit");
    let lag: ByTable<Gauge> =
        add(&mut registry, "table_lag_offsets", "Offsets of the writer's partitions that the table lacks");
    let partitions: ByTable<Gauge> = add(&mut registry, "table_partitions", "Partitions that the writer reads");
    let rows: ByTable<Counter> = add(&mut registry, "table_rows", "Rows that the writer has committed");
    let bad_records: ByTable<Counter> =
        add(&mut registry, "table_bad_records", "Rows of records that did not decode or fit");
    let commits: ByTable<Counter> = add(&mut registry, "table_commits", "Commits of records");
    let upkeep_failures: ByTable<Counter> =
        add(&mut registry, "table_upkeep_failures", "Rounds of upkeep that have failed");
    let commit_seconds: ByTable<Counter<f64, AtomicU64>> =
        add(&mut registry, "table_commit_seconds", "Time that commits of records took");

    for monitor in monitors {
        let labels = vec![("table", monitor.table.clone())];
        let status = monitor.status();
        ready.get_or_create(&labels).set(i64::from(monitor.readiness().is_ok()));
        if let Some(offsets) = status.lag_offsets {
            lag.get_or_create(&labels).set(offsets);
        }
        partitions.get_or_create(&labels).set(status.partitions as i64);
        rows.get_or_create(&labels).inc_by(status.rows);
        bad_records.get_or_create(&labels).inc_by(status.bad_records);
        commits.get_or_create(&labels).inc_by(status.commits);
        upkeep_failures.get_or_create(&labels).inc_by(status.upkeep_failures);
        commit_seconds.get_or_create(&labels).inc_by(status.commit_time.as_secs_f64());
    }

    let mut encoded = String::new();
    text::encode(&mut encoded, &registry).map(|()| encoded)
}

fn add<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}
