//! Compact collections for the checker: a map from offsets to values, and a set of offset ranges.

use std::collections::BTreeMap;

use crate::ids::ValueId;

/// Number of offsets in one page of an [`OffsetMap`].
const PAGE: usize = 512;
/// Sentinel value id for an offset at which no record is known. Real value ids count up from 0 and never get this high.
const NONE: u64 = u64::MAX;

/// Maps each offset to the id of the record value at that offset. Memory is allocated in pages of consecutive offsets,
/// at 8 bytes per offset, so sparse offsets waste memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct OffsetMap {
    pages: BTreeMap<i64, Box<[u64; PAGE]>>,
    highest: Option<i64>,
}

impl OffsetMap {
    /// Inserts a value if there is none at this offset yet.
    ///
    /// # Errors
    /// Fails if there is already a value at this offset. That value stays in the map, and the error contains it.
    pub(crate) fn insert(&mut self, offset: i64, value: ValueId) -> Result<(), ValueId> {
        let page = self.pages.entry(offset.div_euclid(PAGE as i64)).or_insert_with(|| Box::new([NONE; PAGE]));
        let slot = &mut page[offset.rem_euclid(PAGE as i64) as usize];
        if *slot != NONE {
            return Err(ValueId::new(*slot));
        }
        *slot = value.get();
        self.highest = self.highest.max(Some(offset));
        Ok(())
    }

    /// Removes the values at `end` and all higher offsets.
    pub(crate) fn cut(&mut self, end: i64) {
        let first = end.div_euclid(PAGE as i64);
        self.pages.retain(|number, _| *number <= first);
        if let Some(page) = self.pages.get_mut(&first) {
            page[end.rem_euclid(PAGE as i64) as usize..].fill(NONE);
        }
        let highest = self.pages.iter().rev().find_map(|(number, page)| {
            let at = page.iter().rposition(|value| *value != NONE)?;
            Some(number * PAGE as i64 + at as i64)
        });
        self.highest = highest;
    }

    pub(crate) fn get(&self, offset: i64) -> Option<ValueId> {
        let page = self.pages.get(&offset.div_euclid(PAGE as i64))?;
        let slot = page[offset.rem_euclid(PAGE as i64) as usize];
        (slot != NONE).then_some(ValueId::new(slot))
    }

    /// Returns the highest offset in this map, or `None` if the map is empty.
    pub(crate) fn highest(&self) -> Option<i64> {
        self.highest
    }

    /// Returns the offsets from `from` to `to` (exclusive) that have a value, in order, with their values.
    pub(crate) fn range(&self, from: i64, to: i64) -> impl Iterator<Item = (i64, ValueId)> + '_ {
        let first = from.div_euclid(PAGE as i64);
        let last = to.div_euclid(PAGE as i64);
        let pages = (first <= last).then(|| self.pages.range(first..=last)).into_iter().flatten();
        pages
            .flat_map(|(number, page)| {
                let base = number * PAGE as i64;
                page.iter().enumerate().map(move |(at, value)| (base + at as i64, *value))
            })
            .filter(move |(offset, value)| *value != NONE && from <= *offset && *offset < to)
            .map(|(offset, value)| (offset, ValueId::new(value)))
    }
}

/// Set of offset ranges. Call [`merge`](Self::merge) after the last change and before [`contains`](Self::contains).
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranges(Vec<(i64, i64)>);

impl Ranges {
    /// Adds the offsets `from..to` to the set.
    pub(crate) fn add(&mut self, from: i64, to: i64) {
        if from < to {
            self.0.push((from, to));
            // Merging now and then saves memory, because readers with new assignments add similar ranges again and
            // again.
            if self.0.len() >= 64 && self.0.len().is_power_of_two() {
                self.merge();
            }
        }
    }

    /// Removes `end` and all higher offsets from the set.
    pub(crate) fn cut(&mut self, end: i64) {
        for range in &mut self.0 {
            range.1 = range.1.min(end);
        }
        self.0.retain(|(from, to)| from < to);
    }

    /// Sorts the ranges, and joins ranges that overlap or touch. [`contains`](Self::contains) requires this.
    pub(crate) fn merge(&mut self) {
        self.0.sort_unstable();
        let mut merged: Vec<(i64, i64)> = Vec::with_capacity(self.0.len());
        for &(from, to) in &self.0 {
            match merged.last_mut() {
                Some(last) if from <= last.1 => last.1 = last.1.max(to),
                _ => merged.push((from, to)),
            }
        }
        self.0 = merged;
    }

    /// Returns whether the set contains this offset. [`merge`](Self::merge) must have been called after the last
    /// change.
    pub(crate) fn contains(&self, offset: i64) -> bool {
        let after = self.0.partition_point(|(from, _)| *from <= offset);
        after > 0 && offset < self.0[after - 1].1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_map_returns_inserted_values() {
        let mut map = OffsetMap::default();
        let wild = [i64::MAX - 1, 0, 511, 512, 513, 1 << 40];
        for (number, offset) in wild.iter().enumerate() {
            assert_eq!(map.insert(*offset, ValueId::new(number as u64)), Ok(()));
            assert_eq!(map.insert(*offset, ValueId::new(99)), Err(ValueId::new(number as u64)));
        }
        assert_eq!((map.get(512), map.get(514)), (Some(ValueId::new(3)), None));
        assert_eq!(map.highest(), Some(i64::MAX - 1));
        let within: Vec<i64> = map.range(1, 513).map(|(offset, _)| offset).collect();
        assert_eq!(within, [511, 512]);
        assert_eq!(map.range(5, 5).count(), 0);
    }

    #[test]
    fn cut_removes_offsets_from_end_on() {
        let mut map = OffsetMap::default();
        for offset in [3, 511, 512, 700, 5_000] {
            map.insert(offset, ValueId::new(offset as u64)).expect("free");
        }
        map.cut(512);
        assert_eq!((map.highest(), map.get(511), map.get(512)), (Some(511), Some(ValueId::new(511)), None));
        map.insert(700, ValueId::new(1)).expect("free again");
        map.cut(0);
        assert_eq!(map.highest(), None);
        let mut ranges = Ranges(vec![(0, 10), (20, 30)]);
        ranges.cut(5);
        assert_eq!(ranges.0, [(0, 5)]);
    }

    #[test]
    fn overlapping_and_touching_ranges_are_merged() {
        let mut ranges = Ranges::default();
        for (from, to) in [(10, 20), (0, 5), (20, 21), (4, 7), (30, 30)] {
            ranges.add(from, to);
        }
        ranges.merge();
        assert_eq!(ranges.0, [(0, 7), (10, 21)]);
        let there: Vec<i64> = (-1..32).filter(|offset| ranges.contains(*offset)).collect();
        assert_eq!(there, (0..7).chain(10..21).collect::<Vec<_>>());
    }
}
