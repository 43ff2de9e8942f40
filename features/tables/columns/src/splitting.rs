//! Splits a file by the periods of its rows' times.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::columns::Columns;
use crate::error::Error;
use crate::layout::Layout;
use crate::parts::Parts;
use crate::reading::{scan, scan_whole};
use crate::writing::DataFile;

/// Returns the rows of `file` in their order, as files that each have one period or a run of neighbouring ones. If
/// `file` has several periods, each result has fewer. `period_of` returns the period of a time in microseconds.
///
/// # Errors
/// As [`scan`].
pub fn split(columns: &Columns, file: Bytes, period_of: &dyn Fn(i64) -> i64) -> Result<Vec<DataFile>, Error> {
    let mut periods = BTreeSet::new();
    scan(columns, file.clone(), &mut |row| {
        periods.insert(period_of(row.time_micros));
    })?;

    let mut parts = Parts::new(columns, 0);
    let periods_in_part = periods.len().div_ceil(parts.count_max()).max(1);
    let first_periods = Vec::from_iter(periods.into_iter().step_by(periods_in_part));
    let indexes = Vec::from_iter(first_periods.iter().map(|first| parts.index_of(*first)));
    let part_of = |time_micros| {
        let period = period_of(time_micros);
        indexes[first_periods.partition_point(|first| *first <= period) - 1]
    };

    scan_whole(&Layout::new(columns), file, &mut |heads, leaves| {
        let targets = Vec::from_iter(heads.iter().map(|row| part_of(row.time_micros)));
        for (index, leaf) in leaves.iter().enumerate() {
            let mut rows_begun = 0;
            for (definition, repetition, cell) in leaf.entries() {
                rows_begun += usize::from(repetition == 0);
                parts.leaves(targets[rows_begun - 1])[index].push_entry(definition, repetition, cell);
            }
        }
        indexes.iter().try_for_each(|part| parts.flush_if_full(*part))
    })?;
    parts.finish()
}
