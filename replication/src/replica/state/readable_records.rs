//! [`ReadableRecords`]: the number of readable records in a log, which is published in the replica's status.

use flowstone_storage::{Log, ReadError, RecordCount};

use crate::effects::{CountOrder, Counted};

/// Number of records between log start and high watermark, without control records.
#[derive(Debug)]
pub(crate) struct ReadableRecords {
    records: u64,
    /// Number of times that a recount of the log's records was started. It identifies the latest recount, so that late
    /// results of earlier ones can be ignored.
    counts: u64,
}

impl ReadableRecords {
    /// Computes the initial count of a log's readable records. Called when the replica is opened; may block on disk
    /// I/O.
    pub(crate) fn open(log: &mut Log) -> Self {
        let records = match count(log) {
            RecordCount::Exact(records) => records,
            RecordCount::About(about, ticket) => ticket.run().unwrap_or_else(|error| {
                tracing::warn!(
                    dir = %log.dir().display(), %error,
                    "cannot count the records of a log: using the estimate {about}"
                );
                about
            }),
        };
        Self { records, counts: 0 }
    }

    pub(crate) fn get(&self) -> u64 {
        self.records
    }

    /// Adds a newly applied entry's records to the number of readable records in the log.
    pub(crate) fn add(&mut self, records: u64) {
        self.records += records;
    }

    /// Recounts the log's records. If an exact count needs disk reads, stores an estimate and returns a background job
    /// that computes the exact count.
    pub(crate) fn recount(&mut self, log: &mut Log) -> Option<CountOrder> {
        self.counts += 1;
        match count(log) {
            RecordCount::Exact(records) => {
                self.records = records;
                None
            }
            RecordCount::About(about, ticket) => {
                self.records = about;
                Some(CountOrder { ticket, number: self.counts, about })
            }
        }
    }

    /// Replaces the estimated record count with the exact result of a background count. Records that were applied while
    /// the count ran remain included.
    ///
    /// # Errors
    /// The log could not be read. The number remains an estimate.
    pub(crate) fn counted(&mut self, counted: Counted) -> Result<(), ReadError> {
        let Counted { number, about, records } = counted;
        let records = records?;
        // Otherwise a newer count is in progress.
        if number == self.counts {
            self.replaced(about, records);
        }
        Ok(())
    }

    /// Adjusts the record count after a part of the log was recounted or replaced. The part had `before` records and
    /// now has `after`.
    pub(crate) fn replaced(&mut self, before: u64, after: u64) {
        self.records = (self.records + after).saturating_sub(before);
    }
}

/// Returns the number of records between log start and high watermark. If a segment index cannot be read, returns the
/// number of offsets in that range instead, which also counts control batches.
fn count(log: &mut Log) -> RecordCount {
    let (from, to) = (log.log_start(), log.high_watermark());
    log.records_between(from, to).unwrap_or_else(|error| {
        tracing::warn!(
            dir = %log.dir().display(), %error,
            "cannot count the records of a log: using the number of offsets instead"
        );
        RecordCount::Exact(u64::try_from(to.get() - from.get()).unwrap_or(0))
    })
}
