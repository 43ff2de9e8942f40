//! Finds the mirrors that need an operator, for the cluster's health.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_coordination::config::units::show_duration;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{Timestamp, advice, pb};

/// Time without a sync after which a mirror is listed. It is far above the interval at which syncs are stored.
const LATE_AFTER: Duration = Duration::from_secs(300);
/// Maximum number of mirrors that one response lists.
const LISTED_MAX: usize = 100;

/// Returns the mirrors that have stopped partitions or were not synced for a long time, sorted by name.
pub(super) fn problems(table: &MetadataTable, now: Timestamp) -> Vec<pb::HealthCause> {
    let mut mirrors = BTreeMap::new();
    for mirror in table.topics().filter_map(|topic| topic.live_mirror()) {
        let (since, stopped) = mirrors.entry(mirror.name.as_str()).or_insert((now, 0));
        *since = mirror.progress.synced_at.unwrap_or(mirror.created_at).min(*since);
        *stopped += mirror.progress.stopped();
    }
    let problems = mirrors.into_iter().filter_map(|(name, (since, stopped))| {
        let age = Duration::from_secs(now.get().abs_diff(since.get()) / 60_000 * 60);
        let (what, remedy) = match stopped {
            0 if age < LATE_AFTER => return None,
            0 => (
                format!("was not synced for {}", show_duration(age)),
                advice!(
                    late_and_stopped_mirror_goes_on,
                    "check that its copier runs and reaches both clusters: flowstone mirror describe {name}"
                ),
            ),
            _ => (
                format!("has {stopped} stopped partition(s)"),
                advice!(
                    late_and_stopped_mirror_goes_on,
                    "read why they have stopped: flowstone mirror describe {name}"
                ),
            ),
        };
        Some(pb::HealthCause {
            what: format!("mirror `{name}` {what}"),
            remedy: remedy.into(),
            broker_id: -1,
            partitions: 0,
        })
    });
    problems.take(LISTED_MAX).collect()
}
