//! Compares a table's rows with its topic's committed records: their offsets, and on request their contents.

mod deletions;
mod records;
mod values;

use std::collections::BTreeMap;

use flowstone_client::{Client, OffsetInfo};
use flowstone_registry::Registry;
use flowstone_table_columns::{Columns, Digest, Likeness, RowHead, digests, scan};
use flowstone_tables::{Error, ErrorKind, Progress, Refusal, Result, Table, Version};
use serde::Serialize;

use self::deletions::LiveKeys;
use self::records::Records;
use self::values::Judge;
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
    /// Keys that the topic has deleted, and whose tombstones compaction removed before the table read them.
    pub missed_deletions: u64,
    /// Lowest offset of such a key's newest row.
    pub first_missed_deletion: Option<i64>,
    /// Set if values are compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub values: Option<Values>,
}

/// How the matched rows of one partition compare with their records.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Values {
    /// Rows that have something else than their record.
    pub different: u64,
    /// Lowest offset of those.
    pub first_different: Option<i64>,
    /// Rows that are right, but were written without `_type`, the key's columns or `_raw`.
    pub incomplete: u64,
    /// Rows whose schema is gone, or may not be read.
    pub unchecked: u64,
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
    /// The offset and the contents of each row, if values are compared.
    digests: Vec<(i64, Digest)>,
    live_keys: LiveKeys,
}

/// Reads all data files of `version`, and the topic up to the table's positions.
///
/// With the `registry` that has the records' schemas, the rows' values are compared too. That takes 40 bytes of memory
/// for each row.
pub async fn verify(
    client: &Client,
    table: &Table,
    version: &Version,
    registry: Option<Registry>,
) -> Result<Vec<Verified>> {
    let progress = &version.progress;
    let columns = columns_of(version)?;
    let topic = Topic::look_up(client, &progress.topic).await?;
    topic::check_id(&topic.description, progress)?;
    let mut tallies = read_table(table, version, &columns, registry.is_some(), topic.may_be_compacted()).await?;

    // Retention may have moved the topic's start while the table was read.
    let topic = Topic::look_up(client, &progress.topic).await?;
    topic.check(progress, |_| true)?;
    let mut judge = registry.map(|registry| Judge::new(registry, &progress.topic, columns));
    let mut results = Vec::new();
    for info in &topic.offsets {
        let mut tally = tallies.remove(&info.partition).unwrap_or_else(|| Tally::new(info.partition, progress));
        let from = tally.compare(client, info, progress, judge.as_mut()).await?;
        let end = progress.position(info.partition).offset;
        tally.result.behind = (info.last_stable_offset - end).max(0);
        results.push(tally.finish(if topic.may_be_compacted() { end } else { from }));
    }
    results.extend(tallies.into_values().map(|tally| tally.finish(0)));
    Ok(results)
}

async fn read_table(
    table: &Table,
    version: &Version,
    columns: &Columns,
    compares_values: bool,
    may_be_compacted: bool,
) -> Result<BTreeMap<i32, Tally>> {
    let contents = table.contents(version).await?;
    if contents.has_deletes {
        return Err(ErrorKind::Stopped.because(Refusal::DeleteFiles));
    }

    let mut tallies = BTreeMap::new();
    for file in contents.files {
        let bytes = table.read(version, &file.path).await?;
        let mut rows = 0;
        let mut add = |row: &RowHead<'_>, digest: Option<Digest>| {
            let tally = tallies.entry(row.partition).or_insert_with(|| Tally::new(row.partition, &version.progress));
            tally.add_row(row.offset);
            tally.digests.extend(digest.map(|digest| (row.offset, digest)));
            if may_be_compacted && row.offset >= tally.trusted_from {
                tally.live_keys.add_row(row);
            }
            rows += 1;
        };
        let scanned = if compares_values {
            digests(columns, bytes, &mut |row, digest| add(row, Some(digest)))
        } else {
            scan(columns, bytes, &mut |row| add(row, None))
        };
        scanned.map_err(|why| Error::damaged(&file.path, why))?;
        if rows != file.rows {
            let why = format!("it has {rows} rows, and its manifest says {}", file.rows);
            return Err(Error::unreadable(&file.path, why));
        }
    }
    Ok(tallies)
}

impl Values {
    /// `None` is a row that cannot be compared.
    fn count(&mut self, offset: i64, likeness: Option<Likeness>) {
        match likeness {
            Some(Likeness::Same) => {}
            Some(Likeness::Incomplete) => self.incomplete += 1,
            Some(Likeness::Different) => {
                self.different += 1;
                self.first_different.get_or_insert(offset);
            }
            None => self.unchecked += 1,
        }
    }
}

impl Tally {
    fn new(partition: i32, progress: &Progress) -> Self {
        let jumps = progress.jumps.iter().filter(|jump| jump.partition == partition);
        let trusted_from = jumps.map(|jump| jump.from.max(jump.to)).max().unwrap_or(0);
        Self {
            result: Verified { partition, ..Verified::default() },
            rows: Offsets::default(),
            trusted_from,
            digests: Vec::new(),
            live_keys: LiveKeys::default(),
        }
    }

    /// Reads the partition's records. Returns the offset at which it began.
    async fn compare(
        &mut self,
        client: &Client,
        info: &OffsetInfo,
        progress: &Progress,
        mut judge: Option<&mut Judge>,
    ) -> Result<i64> {
        let from = info.log_start.max(self.trusted_from);
        let end = progress.position(info.partition).offset;
        let mut records = Records::new(client, info, from);
        self.digests.sort_unstable_by_key(|(offset, _)| *offset);
        self.result.values = judge.is_some().then(Values::default);

        while let Some(batch) = records.next_below(end).await? {
            let mut stored = Vec::new();
            for record in batch.iter().filter(|record| !record.is_erasure()) {
                self.live_keys.add_record(record.key_bytes());
                if record.offset() < end {
                    self.add_record(record.offset(), progress.dropped_before_ms > Some(record.timestamp()));
                    let found = self.digests.binary_search_by_key(&record.offset(), |(offset, _)| *offset);
                    stored.extend(found.map(|index| (record, self.digests[index].1)));
                }
            }
            if let Some((judge, values)) = judge.as_mut().zip(self.result.values.as_mut()) {
                for (offset, likeness) in judge.compare(info.partition, &stored).await? {
                    values.count(offset, likeness);
                }
            }
        }

        let missed = self.live_keys.missed_deletions(client, &mut records).await?;
        self.result.missed_deletions = missed.len() as u64;
        self.result.first_missed_deletion = missed.into_iter().min();
        Ok(from)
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
        let word = &mut page[(offset >> 6) as usize % 64];
        let bit = 1 << (offset & 63);
        let was_member = *word & bit != 0;
        *word = if is_member { *word | bit } else { *word & !bit };
        was_member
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
