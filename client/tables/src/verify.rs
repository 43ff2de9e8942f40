//! Compares the offsets of a table's rows with those of its topic's committed records. Values are not compared.

use std::collections::BTreeMap;

use flowstone_client::{Client, Isolation};
use flowstone_table_columns::scan;
use flowstone_tables::{Error, ErrorKind, Progress, Refusal, Result, Table, Version};
use serde::Serialize;

use crate::data::columns_of;
use crate::topic::{self, Topic};

/// The result for one partition.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Verified {
    /// The partition.
    pub partition: i32,
    /// Rows whose record the topic has.
    pub matched: u64,
    /// Rows that cannot be compared: after retention or compaction, or from before a `resume`.
    pub unchecked: u64,
    /// Records below the table's position that have no row.
    pub missing: u64,
    /// Further rows of one record.
    pub duplicates: u64,
    /// Rows without a committed record, also of a key that only the topic has erased.
    pub extra: u64,
    /// Lowest offset that is missing, duplicated or extra.
    pub first_wrong: Option<i64>,
    /// Offsets that the table has yet to get.
    pub behind: i64,
}

/// A set of offsets, with one bit for each in pages of 4 096.
#[derive(Default)]
struct Offsets(BTreeMap<i64, Box<[u64; 64]>>);

/// The comparison of one partition.
struct Tally {
    result: Verified,
    /// The offsets of rows whose record has not been seen yet.
    rows: Offsets,
    /// Below this offset, a `resume` may have left gaps, or rows of another log.
    trusted_from: i64,
}

/// Reads all data files of `version`, and the topic up to the table's positions.
pub async fn verify(client: &Client, table: &Table, version: &Version) -> Result<Vec<Verified>> {
    let (progress, columns, contents) = (&version.progress, columns_of(version)?, table.contents(version).await?);
    topic::check_id(&Topic::look_up(client, &progress.topic).await?.description, progress)?;
    if contents.has_deletes {
        return Err(ErrorKind::Stopped.because(Refusal::DeleteFiles));
    }
    let mut tallies = BTreeMap::new();
    for file in contents.files {
        let mut rows = 0;
        let scanned = scan(&columns, table.read(version, &file.path).await?, &mut |row| {
            tallies.entry(row.partition).or_insert_with(|| Tally::new(row.partition, progress)).add_row(row.offset);
            rows += 1;
        });
        scanned.map_err(|why| Error::damaged(&file.path, why))?;
        if rows != file.rows {
            return Err(Error::unreadable(
                &file.path,
                format!("it has {rows} rows, and its manifest says {}", file.rows),
            ));
        }
    }
    let (topic, mut results) = (Topic::look_up(client, &progress.topic).await?, Vec::new());
    topic.check(progress, |_| true)?;
    for info in &topic.offsets {
        let mut tally = tallies.remove(&info.partition).unwrap_or_else(|| Tally::new(info.partition, progress));
        let (from, end) = (info.log_start.max(tally.trusted_from), progress.position(info.partition).offset);
        let may_be_dropped = |time_ms| progress.dropped_before_ms > Some(time_ms);
        topic::scan(client, info, from..end, Isolation::ReadCommitted, |it| {
            tally.add_record(it.offset(), may_be_dropped(it.timestamp()))
        })
        .await?;
        let behind = (info.last_stable_offset - end).max(0);
        results.push(Verified { behind, ..tally.finish(if topic.may_be_compacted() { end } else { from }) });
    }
    results.extend(tallies.into_values().map(|tally| tally.finish(0)));
    Ok(results)
}

impl Tally {
    fn new(partition: i32, progress: &Progress) -> Self {
        let jumps = progress.jumps.iter().filter(|jump| jump.partition == partition);
        let trusted_from = jumps.map(|jump| jump.from.max(jump.to)).max().unwrap_or(0);
        Self { result: Verified { partition, ..Verified::default() }, rows: Offsets::default(), trusted_from }
    }

    fn add_row(&mut self, offset: i64) {
        if offset < self.trusted_from {
            self.result.unchecked += 1;
        } else if self.rows.replace(offset, true) {
            self.wrong_at(offset).duplicates += 1;
        }
    }

    fn add_record(&mut self, offset: i64, may_be_dropped: bool) {
        if self.rows.replace(offset, false) {
            self.result.matched += 1;
        } else if !may_be_dropped {
            self.wrong_at(offset).missing += 1;
        }
    }

    /// Judges the rows without a record. From `complete_from` on, the topic has removed none.
    fn finish(mut self, complete_from: i64) -> Verified {
        for offset in std::mem::take(&mut self.rows).into_offsets() {
            if offset < complete_from { self.result.unchecked += 1 } else { self.wrong_at(offset).extra += 1 }
        }
        self.result
    }

    fn wrong_at(&mut self, offset: i64) -> &mut Verified {
        self.result.first_wrong = Some(self.result.first_wrong.map_or(offset, |first| first.min(offset)));
        &mut self.result
    }
}

impl Offsets {
    /// Adds or removes an offset. Returns whether the set had it.
    fn replace(&mut self, offset: i64, is_member: bool) -> bool {
        let page = self.0.entry(offset >> 12).or_insert_with(|| Box::new([0; 64]));
        let (word, bit) = (&mut page[(offset >> 6) as usize % 64], 1 << (offset & 63));
        std::mem::replace(word, if is_member { *word | bit } else { *word & !bit }) & bit != 0
    }

    fn into_offsets(self) -> impl Iterator<Item = i64> {
        self.0.into_iter().flat_map(|(number, page)| {
            (0..4096).filter(move |at| page[at / 64] & (1 << (at % 64)) != 0).map(move |at| (number << 12) + at as i64)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_difference_is_counted() {
        let mut tally = Tally::new(0, &Progress::default());
        [3, 4095, 4096, 4096, 9000].into_iter().for_each(|offset| tally.add_row(offset));
        [4000, 4095, 4096, 5000].into_iter().for_each(|offset| tally.add_record(offset, offset == 4000));
        let Verified { matched, unchecked, missing, duplicates, extra, first_wrong, .. } = tally.finish(4000);
        assert_eq!([matched, unchecked, missing, duplicates, extra], [2, 1, 1, 1, 1]);
        assert_eq!(first_wrong, Some(4096));
    }
}
