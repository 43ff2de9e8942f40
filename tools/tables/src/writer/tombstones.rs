//! Notices when compaction has removed tombstones that a table never got. The table would keep rows of deleted keys.

use std::collections::BTreeMap;
use std::ops::Range;

use flowstone_tables::{ErrorKind, Progress, Result};

use crate::topic::is_unread;

/// What the fetches since the last commit say about removed tombstones.
#[derive(Debug, Default)]
pub(super) struct Tombstones {
    /// As in [`Progress::clean_to`]. It is `i64::MAX` before the first fetch of a partition without rows.
    clean_to: BTreeMap<i32, i64>,
    /// As in [`Progress::missed_deletions`].
    pub(super) missed: BTreeMap<i32, i64>,
}

impl Tombstones {
    /// Begins at `progress`. `starts` has the first offset of each partition that the topic had at the writer's start.
    pub(super) fn new(progress: &Progress, partitions: &[i32], starts: &BTreeMap<i32, i64>) -> Self {
        let mut clean_to = BTreeMap::new();
        for partition in partitions {
            let position = progress.position(*partition);
            let start = starts.get(partition).copied().unwrap_or(0);
            let known =
                if is_unread(position, start) { Some(i64::MAX) } else { progress.clean_to.get(partition).copied() };
            clean_to.extend(known.map(|offset| (*partition, offset)));
        }
        Self { clean_to, missed: BTreeMap::new() }
    }

    /// Notes a fetch of the offsets `read`, which had records at `offsets`. Its replica may have removed tombstones below
    /// `removed_to`.
    pub(super) fn note(
        &mut self,
        partition: i32,
        read: Range<i64>,
        offsets: impl Iterator<Item = i64>,
        removed_to: i64,
    ) {
        let mut clean_to = 0;
        if let Some(known) = self.clean_to.get_mut(&partition) {
            // Another replica may not have compacted as far, and still has records whose tombstones are yet to go.
            *known = removed_to.min(*known);
            clean_to = *known;
        }

        let doubtful = read.start.max(clean_to)..read.end.min(removed_to);
        if doubtful.is_empty() {
            return;
        }
        let present = offsets.filter(|offset| doubtful.contains(offset)).count() as i64;
        if present < doubtful.end - doubtful.start {
            self.missed.insert(partition, doubtful.end);
        }
    }

    /// Fails if the partition's last fetch has missed deletions. That fetch must then be dropped, and so is its note.
    pub(super) fn refuse_miss(&mut self, partition: i32) -> Result<()> {
        let Some(below) = self.missed.remove(&partition) else { return Ok(()) };
        Err(ErrorKind::Stopped.because(format!(
            "compaction may have removed tombstones below offset {below} of partition {partition} before the table read \
             them, so its present state would keep deleted keys; write a new table with `--table`, or accept the gap by \
             `flowstone table resume` with `--skip`"
        )))
    }

    /// Returns the entries for [`Progress::clean_to`].
    pub(super) fn clean_to(&self) -> BTreeMap<i32, i64> {
        let mut known = self.clean_to.clone();
        known.retain(|_, offset| *offset != i64::MAX);
        known
    }

    /// Returns a warning for each partition that has missed deletions.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.missed.keys().map(|partition| {
            format!(
                "compaction may have removed tombstones of partition {partition} before the table read them, so its \
                 present state may show deleted keys; `flowstone table verify` looks for those"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use flowstone_tables::Position;

    use super::*;

    fn at(offset: i64, epoch: i32, clean_to: &[(i32, i64)]) -> Tombstones {
        let mut progress = Progress::default();
        progress.positions.insert(0, Position { offset, epoch });
        progress.clean_to.extend(clean_to.iter().copied());
        Tombstones::new(&progress, &[0], &BTreeMap::from([(0, 2)]))
    }

    #[test]
    fn only_a_gap_below_removed_tombstones_is_a_miss() {
        for (offsets, removed_to, missed) in
            [(&[5, 7][..], 7, Some(7)), (&[5, 6, 7], 8, None), (&[5, 7], 6, None), (&[7], 5, None), (&[], 20, Some(8))]
        {
            let mut tombstones = at(5, 1, &[]);
            tombstones.note(0, 5..8, offsets.iter().copied(), removed_to);
            assert_eq!(tombstones.missed.get(&0).copied(), missed, "{offsets:?} with {removed_to}");
        }
    }

    #[test]
    fn miss_is_refused_until_resume_has_accepted_it() {
        for (mut tombstones, from, is_refused) in
            [(at(5, 1, &[]), 5, true), (at(5, 1, &[(0, 7)]), 5, false), (at(2, -1, &[]), 2, false)]
        {
            tombstones.note(0, from..8, [7].into_iter(), 7);
            let refusal = tombstones.refuse_miss(0).err().map(|error| error.kind());
            assert_eq!(refusal, is_refused.then_some(ErrorKind::Stopped));
            assert!(tombstones.missed.is_empty());
        }
    }

    #[test]
    fn first_copy_misses_only_what_is_removed_after_it_began() {
        let mut first = at(2, -1, &[]);
        assert!(first.clean_to().is_empty());
        first.note(0, 2..5, [4].into_iter(), 10);
        assert!(first.missed.is_empty());
        assert_eq!(first.clean_to(), BTreeMap::from([(0, 10)]));

        let mut later = at(5, 1, &[(0, 10)]);
        later.note(0, 5..9, [8].into_iter(), 12);
        assert!(later.missed.is_empty());
        later.note(0, 9..13, [12].into_iter(), 12);
        assert_eq!(later.missed, BTreeMap::from([(0, 12)]));
    }
}
