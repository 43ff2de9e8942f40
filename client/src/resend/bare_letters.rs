//! Leaves out the dead letters that only say where their record is. A worker would get them as jobs without content.

use super::{counted, invalid, origin};
use crate::consumer::ConsumerRecord;
use crate::error::Result;

/// Prefix of the headers that a queue adds to a dead letter.
const PREFIX: &[u8] = b"__dlq.errors.";
const CAUSE: &str = "the queue had `errors.deadletterqueue.copy.record.enable=false`, or the record was too large or \
                     already deleted; `flowstone queue retry` delivers the original record, if its topic still has it";

/// Removes the bare letters that would return to their original topic, and returns a warning if `records` has bare
/// letters. They may go to another topic `to`, as in a copy of the dead-letter topic.
///
/// # Errors
/// `INVALID_REQUEST` if no record is left.
pub(super) fn leave_out(records: &mut Vec<ConsumerRecord>, to: &str) -> Result<Option<String>> {
    let Some(first) = records.iter().find(|record| is_bare(record)) else { return Ok(None) };
    let what = format!(
        "the record's key, value and headers are missing in {}, first at offset {} of partition {}",
        counted(records.iter().filter(|record| is_bare(record)).count(), "dead letter"),
        first.offset,
        first.partition
    );
    let before = records.len();
    records.retain(|record| !is_bare(record) || origin::of(record).is_none_or(|(topic, _)| topic != to));
    match before - records.len() {
        _ if records.is_empty() => Err(invalid(format!("nothing is sent, because {what}: {CAUSE}"))),
        0 => Ok(Some(format!("{what}: {CAUSE}"))),
        left_out => Ok(Some(format!("{} left out, because {what}: {CAUSE}", counted(left_out, "record")))),
    }
}

fn is_bare(record: &ConsumerRecord) -> bool {
    record.key_bytes().is_none()
        && record.value_bytes().is_none()
        && !record.headers.is_empty()
        && record.headers.iter().all(|(name, _)| name.starts_with(PREFIX))
}
