//! [`Backlog`]: the committed records that wait for their upload to the archive.

use flowstone_protocol::{ControlFormat, Offset, Timestamp};
use flowstone_storage::Log;

/// Size from which control batches that take offsets are uploaded without a record. A queue that works off old records
/// writes many, and their segments stay on the disk until the archive has their offsets.
const CONTROL_BYTES_MAX: u64 = 1 << 20;

/// Size and age of the committed batches above the catalog. Every replica tracks them, so an election does not reset
/// the age.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Offset from which the batches are counted. `None` if the topic is not archived.
    from: Option<Offset>,
    bytes: u64,
    /// Whether there is a record that is neither a control record nor a marker.
    has_records: bool,
    /// Time at which this replica first saw such a record, or too many control batches. Timestamps of records are not used, because records with old
    /// timestamps would each make an object due.
    since: Option<Timestamp>,
}

impl Backlog {
    /// Counts an applied batch.
    pub(crate) fn add(&mut self, bytes: u64, records: u64) {
        self.bytes += bytes;
        self.has_records |= records > 0;
    }

    /// Counts again if the catalog's end, the log start or the settings have changed.
    pub(crate) fn follow(&mut self, log: &mut Log, now: Timestamp) {
        if log.config().archive.is_none() {
            *self = Self::default();
            return;
        }
        let from = log.catalog().end().unwrap_or(log.log_start());
        if self.from != Some(from) {
            let end = log.high_watermark();
            *self = Self {
                from: Some(from),
                bytes: log.bytes_from(from).saturating_sub(log.bytes_from(end)),
                // If the index cannot be read, an upload finds the damage.
                has_records: log.records_end_below(end).map_or(true, |end| end > Some(from)),
                // While the catalog is empty, only retention moves the offset. The other records have waited as long.
                since: self.since.filter(|_| log.catalog().is_empty()),
            };
        }
        let is_much = self.bytes >= CONTROL_BYTES_MAX && log.control_format() == ControlFormat::WithOffset;
        self.since = (self.has_records || is_much).then(|| self.since.map_or(now, |since| since.min(now)));
    }

    /// Returns the size of the batches, or 0 if they need no upload.
    pub(crate) fn bytes(&self) -> u64 {
        if self.since.is_some() { self.bytes } else { 0 }
    }

    pub(crate) fn since(&self) -> Option<Timestamp> {
        self.since
    }
}
