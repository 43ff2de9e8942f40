//! Metrics of the journal.

use std::fmt;

use flowstone_storage::JournalMetrics;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Unit;

use super::rows::{counters, gauges};

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, journal: &JournalMetrics) -> fmt::Result {
    let used = journal.used_bytes as i64;
    gauges(encoder, &[("journal_used", "Bytes that the journal must still keep", Some(Unit::Bytes), used)])?;
    counters(
        encoder,
        &[
            ("journal_flushes", "Flushes of the journal", None, journal.flushes as f64),
            ("journal_overlaps", "Flushes of the journal that began beside another", None, journal.overlaps as f64),
            ("journal_entries", "Flushes of logs that the journal replaced", None, journal.entries as f64),
            ("journal_refusals", "Small flushes for which the journal had no room", None, journal.refusals as f64),
            ("journal_failures", "Failed writes and flushes of the journal", None, journal.failures as f64),
        ],
    )
}
