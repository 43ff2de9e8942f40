//! The partitions of imported records: keeps them on request, and otherwise tells if keys have moved.

use flowstone_notation::record_json::Parsed;

use crate::call::Call;
use crate::failure::Failure;

/// For each record of a request: the partition that it was copied from, if it has a key.
pub(super) struct Copies(Vec<Option<i32>>);

impl Copies {
    /// With the parameter `keep_partitions`, sends the copies among `records` to the partitions that they come from.
    pub(super) fn of(call: &Call, records: &mut [Parsed]) -> Result<Self, Failure> {
        if call.query.flag("keep_partitions")? {
            for record in &mut *records {
                record.partition = record.partition.or(record.copied_from);
            }
        }
        Ok(Self(records.iter().map(|record| record.copied_from.filter(|_| record.key.is_some())).collect()))
    }

    /// Returns a warning if keys have moved. `stored` has the partition of each record that was stored.
    pub(super) fn warning(&self, stored: impl Iterator<Item = Option<i32>>) -> Option<String> {
        let moved =
            self.0.iter().zip(stored).filter_map(|(from, to)| from.zip(to)).filter(|(from, to)| from != to).count();
        (moved > 0).then(|| {
            format!(
                "{moved} record(s) with a key went to another partition than they name; `keep_partitions=true` keeps \
                 them there, and so do the original's `flowstone.key.partitioner` and number of partitions"
            )
        })
    }
}
