//! Decides when an object or a compaction pass is due, and whether a log may continue a catalog.

use std::time::Duration;

use flowstone_protocol::{Offset, Timestamp};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{ArchivedObject, Catalog, CatalogCleaning, Cleanness, CompactionConfig, LogConfig};

use super::UploadSettings;
use super::partition::Copied;

/// The limits at which an object of a partition is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    pub(super) object_bytes: u64,
    wait: Duration,
    tails: usize,
}

/// What a partition has above its catalog.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pending {
    /// Size of the committed batches; 0 if they are all control batches.
    pub(super) bytes: u64,
    /// Since when there have been records.
    pub(super) since: Option<Timestamp>,
    /// Number of tail objects.
    pub(super) tails: usize,
}

impl Limits {
    pub(super) fn of(config: &LogConfig, settings: &UploadSettings) -> Self {
        // A record spends one half of `max.compaction.lag.ms` in the log, and the other in a dirty object.
        let half_lag = config.compaction.and_then(|compaction| compaction.lag_max).map(|lag| lag / 2);
        Self {
            object_bytes: config.segment_bytes.clamp(1, settings.object_bytes_max),
            wait: [config.segment_age, half_lag].into_iter().flatten().fold(settings.wait_max, Duration::min),
            tails: settings.tails_max,
        }
    }

    /// Returns the number of objects that are due.
    pub(super) fn objects_due(&self, pending: Pending, now: Timestamp) -> usize {
        let has_waited = pending.bytes > 0 && pending.since.is_some_and(|since| since.after(self.wait) <= now);
        let full = usize::try_from(pending.bytes / self.object_bytes).unwrap_or(usize::MAX);
        full.max(usize::from(has_waited || pending.tails >= self.tails))
    }
}

/// Returns whether a log is compacted further than the objects with the state `held`. It must not continue them then:
/// they may have records whose tombstones the log has dropped, or whose aborts its replica has forgotten.
pub(super) fn is_cleaner(log: Cleanness, held: CatalogCleaning, log_start: Offset) -> bool {
    log.clean_to > held.cleanness.clean_to.max(log_start) && !is_injected(Bug::UploadIncompatible)
}

/// Returns whether a log must upload all its records again, and replace `catalog`.
pub(super) fn must_replace(log: Cleanness, catalog: &Catalog, log_start: Offset) -> bool {
    cleaning_of(catalog).is_some_and(|held| is_cleaner(log, held, log_start))
}

/// Returns how far the objects of a catalog are compacted; `None` if it has none.
pub(super) fn cleaning_of(catalog: &Catalog) -> Option<CatalogCleaning> {
    (!catalog.is_empty()).then(|| catalog.cleaning())
}

/// Returns the state of objects with the state `held` once `next` follows them; `None` if it must not follow them.
pub(super) fn continued(held: Option<CatalogCleaning>, next: &Copied, log_start: Offset) -> Option<CatalogCleaning> {
    let Copied { object, source } = next;
    // No record is superseded by an earlier one, so the object is clean at least up to its own start.
    let clean_to = source.clean_to.max(object.name.first);
    let dropped_to = source.dropped_to.min(object.end);
    // Compacted batches may have tombstones. With the horizon 0, a pass finds out at once when they may go.
    let horizon = if source.clean_to > object.name.first { Timestamp::new(0) } else { Timestamp::NONE };
    let Some(held) = held else {
        return Some(CatalogCleaning { cleanness: Cleanness { clean_to, dropped_to }, horizon });
    };
    let cleanness = Cleanness {
        clean_to: clean_to.min(held.cleanness.clean_to),
        dropped_to: dropped_to.max(held.cleanness.dropped_to),
    };
    (!is_cleaner(*source, held, log_start)).then_some(CatalogCleaning { cleanness, horizon: horizon.max(held.horizon) })
}

/// Returns the objects that a compaction pass reads, or `None` if no pass is due. The pass stays below `last_stable`.
/// `wanted_to` is an offset up to which the replica needs a pass.
pub(super) fn pass<'a>(
    catalog: &'a Catalog,
    config: &CompactionConfig,
    last_stable: Offset,
    wanted_to: Option<Offset>,
    now: Timestamp,
) -> Option<&'a [ArchivedObject]> {
    let CatalogCleaning { cleanness: Cleanness { clean_to, .. }, horizon } = catalog.cleaning();
    // The rest of a log that was compacted before it was archived is yet to be uploaded.
    if clean_to > catalog.end()? {
        return None;
    }
    let is_input = |object: &&ArchivedObject| {
        // Timestamps will not do: records may have arrived long after them.
        let is_old = config.lag_min.is_zero() || object.records == 0 || object.uploaded_at.after(config.lag_min) <= now;
        object.end <= last_stable && (is_old || object.name.first < clean_to)
    };
    let inputs = &catalog.objects()[..catalog.objects().iter().take_while(is_input).count()];
    let dirty = &inputs[inputs.partition_point(|object| object.end <= clean_to)..];
    let bytes = |objects: &[ArchivedObject]| objects.iter().map(|object| object.bytes).sum::<u64>();
    let is_much = bytes(dirty) * 1_000 >= bytes(inputs) * u64::from(config.dirty_per_mille_min.min(1_000));
    let oldest = dirty.iter().find(|object| object.records > 0);
    let is_overdue = config.lag_max.zip(oldest).is_some_and(|(lag, oldest)| oldest.uploaded_at.after(lag / 2) <= now);
    let is_wanted = wanted_to.is_some_and(|wanted_to| wanted_to > clean_to);
    let are_tombstones_due = !inputs.is_empty() && horizon != Timestamp::NONE && horizon <= now;
    (are_tombstones_due || (!dirty.is_empty() && (is_much || is_overdue || is_wanted))).then_some(inputs)
}

#[cfg(test)]
mod tests;
