//! Refuses the dead letters that only say where their record is. A worker would get them as jobs without content.

use super::{counted, invalid, origin};
use crate::consumer::ConsumerRecord;
use crate::error::Result;

/// Prefix of the headers that a queue adds to a dead letter.
const PREFIX: &[u8] = b"__dlq.errors.";
const CAUSE: &str = "the queue had `errors.deadletterqueue.copy.record.enable=false`, or the record was too large or \
                     already deleted; `flowstone queue retry` delivers the original record, if its topic still has it";

/// Returns a warning if `records` has bare letters. They may go to another topic `to` than their original one, as in a
/// copy of the dead-letter topic.
///
/// # Errors
/// `INVALID_REQUEST` if one would return to its original topic.
pub(super) fn check(records: &[ConsumerRecord], to: &str) -> Result<Option<String>> {
    let bare: Vec<_> = records.iter().filter(|record| is_bare(record)).collect();
    let Some(first) = bare.first() else { return Ok(None) };
    let what = format!(
        "the record's key, value and headers are missing in {}, first at offset {} of partition {}",
        counted(bare.len(), "dead letter"),
        first.offset,
        first.partition
    );
    if !bare.iter().any(|record| origin::of(record).is_some_and(|(topic, _)| topic == to)) {
        return Ok(Some(format!("{what}: {CAUSE}")));
    }
    let others = if bare.len() < records.len() { "; to send the other records, select only those" } else { "" };
    Err(invalid(format!("nothing is sent, because {what}: {CAUSE}{others}")))
}

fn is_bare(record: &ConsumerRecord) -> bool {
    record.key_bytes().is_none()
        && record.value_bytes().is_none()
        && !record.headers.is_empty()
        && record.headers.iter().all(|(name, _)| name.starts_with(PREFIX))
}
