//! The metrics of a runner. Each has the label `pipe`.

use std::borrow::Cow;
use std::fmt;

use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use crate::status::{State, Status};

pub(crate) fn encode(status: &Status, is_ready: bool) -> Result<String, fmt::Error> {
    let label = (Cow::from("pipe"), Cow::from(status.name.clone()));
    let mut registry = Registry::with_prefix_and_labels("flowstone", std::iter::once(label));
    let snapshot = status.snapshot.as_ref();
    for (name, help, value) in [
        ("pipe_ready", "Whether the runner works or stands by", Some(u64::from(is_ready))),
        ("pipe_standby", "Whether another runner has the pipe", Some(u64::from(status.state == State::Standby))),
        ("pipe_lag_offsets", "Offsets of the pipe's topics that are not passed on yet", status.lag_offsets),
        ("pipe_lag_bytes", "Bytes of PostgreSQL's WAL that are not passed on yet", status.lag_bytes),
        ("pipe_held_bytes", "Bytes of WAL that PostgreSQL keeps for the slot", status.held_bytes),
        ("pipe_snapshot_rows", "Rows that the snapshot has copied", snapshot.map(|it| it.rows)),
        ("pipe_snapshot_estimated_rows", "Rows that the snapshot may have", snapshot.and_then(|it| it.rows_estimated)),
    ] {
        // A zero in place of an unknown figure would claim that nothing is missing.
        if let Some(value) = value {
            registry.register(name, help, ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)));
        }
    }
    registry.register("pipe_records", "Records that the runner has passed on", ConstCounter::new(status.records));
    registry.register("pipe_bad_records", "Bad records that it has set aside", ConstCounter::new(status.bad_records));
    registry.register("pipe_late_records", "Late records that it has dropped", ConstCounter::new(status.late_records));

    let mut encoded = String::new();
    text::encode(&mut encoded, &registry).map(|()| encoded)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::status::Snapshot;

    fn names(status: &Status) -> BTreeSet<String> {
        let text = encode(status, true).unwrap();
        let series = text.lines().filter(|line| !line.starts_with('#'));
        series.map(|line| line.split_once("{pipe=\"shop\"} ").expect(line).0.to_owned()).collect()
    }

    #[test]
    fn metrics_are_those_of_the_manual_and_unknown_ones_are_absent() {
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operate/monitoring.md"));
        let page = page.unwrap();
        let documented = page.split('`').filter(|name| name.starts_with("flowstone_pipe_")).map(str::to_owned);
        let unknown = Status { name: "shop".into(), ..Status::default() };
        let snapshot = Some(Snapshot { rows_estimated: Some(0), ..Snapshot::default() });
        let known =
            Status { lag_offsets: Some(0), lag_bytes: Some(0), held_bytes: Some(0), snapshot, ..unknown.clone() };
        assert_eq!(names(&known), documented.collect());
        assert!(!names(&unknown).iter().any(|name| name.contains("lag") || name.contains("held")));
    }
}
