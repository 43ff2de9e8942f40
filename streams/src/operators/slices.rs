//! Tumbling and sliding windows. A key has one sum for each slice of time, and a window merges its slices when it closes.
//!
//! ```text
//!   slices:   |  5 | 10 | 15 | 20 |        a slice and a window are named by their ends
//!   windows:  [......15......]
//!                  [......20......]        closing window 15 removes slice 5
//! ```
//!
//! An entry's key is the tag, the slice and the record's key. So closing a window reads each of its slices in order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::combiner::{Adder, Piece};
use crate::api::Windowed;
use crate::engine::{HashMap, Operator, Outlet, Scope, State, Tick, limit, tag};
use crate::error::Result;
use crate::key::Key;
use crate::store::Entries;
use crate::timestamp::{Timestamp, after_tag, sortable};
use crate::topic::{Data, message_pack};

/// Entries that one tick reads, from all slices together.
const PIECE: usize = limit(8192, 2);
/// Fewest entries that one tick reads from each slice.
const SLICE_PIECE_MIN: usize = limit(8, 1);
/// Bytes of tag and slice before a record's key.
const PREFIX_BYTES: usize = 9;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) length: i64,
    pub(crate) every: i64,
    pub(crate) grace: i64,
    pub(crate) is_early: bool,
}

/// Returns the end of the slice that has a time.
#[inline]
pub(crate) fn slice_of(time: i64, every: i64) -> i64 {
    (time.div_euclid(every) + 1) * every
}

/// The end of the last window whose closing has begun, and the key after which it continues, unless it is complete.
type Progress = (i64, Option<Vec<u8>>);

pub(crate) struct Slices<K, V, A> {
    shape: Shape,
    adder: Adder<V, A>,
    state: State,
    /// Sums that are not in `state` yet, by slice and key.
    fresh: HashMap<(i64, K), Option<A>>,
    /// The slices that have entries, in `state` or in `fresh`.
    slices: BTreeSet<i64>,
    progress: Progress,
    /// For early results: the keys that have changed since the last commit, with their slices.
    changed: BTreeMap<K, BTreeSet<i64>>,
    out: Arc<Outlet<K, Windowed<A>>>,
}

fn entry(slice: i64, key: &[u8]) -> Vec<u8> {
    [&[tag::OWN], &sortable(slice)[..], key].concat()
}

impl<K: Key, V, A: Data + Default> Slices<K, V, A> {
    pub(crate) fn open(
        state: State,
        shape: Shape,
        adder: Adder<V, A>,
        out: Arc<Outlet<K, Windowed<A>>>,
    ) -> Result<Self> {
        let stored = state.get(&[tag::PROGRESS])?.map(|bytes| state.decode(message_pack(), b"", &bytes)).transpose()?;
        let progress: Progress = stored.unwrap_or((0, None));
        let (mut slices, mut from) = (BTreeSet::new(), progress.0 - shape.length + 1);
        while let Some((first, _)) = state.scan(&entry(from, b""), &[tag::OWN + 1], 1)?.pop()
            && let Some(slice) = after_tag(&first)
        {
            slices.insert(slice);
            from = slice + 1;
        }
        Ok(Self { shape, adder, state, fresh: HashMap::default(), slices, progress, changed: BTreeMap::new(), out })
    }

    /// Adds a piece of the current time. Its window has closed only if a quiet or new partition shows old records.
    #[inline]
    pub(crate) fn add(&mut self, scope: &mut Scope, key: K, piece: Piece<V, A>) {
        let slice = slice_of(scope.moment.time, self.shape.every);
        if slice <= self.progress.0 {
            scope.late += 1;
            return;
        }
        let sum = self.fresh.entry((slice, key)).or_insert_with(|| {
            self.slices.insert(slice);
            None
        });
        piece.add_to(self.adder, sum);
    }

    /// Merges the fresh sums into the stored ones.
    fn store_fresh(&mut self) -> Result<()> {
        let count = self.fresh.len();
        for ((slice, key), later) in self.fresh.drain() {
            let mut entry = entry(slice, b"");
            key.encode(&mut entry);
            let key_bytes = &entry[PREFIX_BYTES..];
            self.state.check_key(key_bytes)?;
            let stored = self.state.get(&entry)?;
            let mut sum =
                stored.as_ref().map(|bytes| self.state.decode(message_pack(), key_bytes, bytes)).transpose()?;
            Piece::Sum(0, later.unwrap_or_default()).add_to(self.adder, &mut sum);
            let mut value = Vec::new();
            self.state.encode(message_pack(), key_bytes, &sum.unwrap_or_default(), &mut value)?;
            self.state.put(entry, value, stored.is_none());
            if self.shape.is_early {
                self.changed.entry(key).or_default().insert(slice);
            }
        }
        if count > 0 {
            self.fresh.shrink_to(count);
        }
        Ok(())
    }

    /// Returns the end of the next window to close.
    fn next_window(&self) -> Option<i64> {
        match self.progress {
            (end, Some(_)) => Some(end),
            (end, None) => self.slices.first().map(|first| (end + self.shape.every).max(*first)),
        }
    }

    /// Merges the stored sums of one key, given in the order of their slices.
    fn merged<'a>(&self, key: &[u8], sums: impl Iterator<Item = &'a [u8]>) -> Result<A> {
        let mut merged = None;
        for bytes in sums {
            Piece::Sum(0, self.state.decode(message_pack(), key, bytes)?).add_to(self.adder, &mut merged);
        }
        Ok(merged.unwrap_or_default())
    }

    fn windowed(&self, end: i64, value: A, is_final: bool) -> Windowed<A> {
        Windowed { start: Timestamp(end - self.shape.length), end: Timestamp(end), value, is_final }
    }

    /// Passes on the results of the next keys of the window that ends at `end`.
    fn close_some(&mut self, scope: &mut Scope, end: i64) -> Result<()> {
        let oldest = end - self.shape.length + self.shape.every;
        let slices: Vec<i64> = self.slices.range(oldest..=end).copied().collect();
        let limit = (PIECE / slices.len().max(1)).max(SLICE_PIECE_MIN);
        let from = self.progress.1.take().map_or_else(Vec::new, |last| [&last[..], &[0]].concat());
        let (mut entries, mut of_oldest) = (Entries::default(), 0);
        // A slice that fills its limit has more keys. Only the keys up to the least last one are complete.
        let mut complete_to: Option<Vec<u8>> = None;
        for slice in slices {
            let (full, bound) = (entries.len() + limit, complete_to.as_deref().map(|last| [last, &[0]].concat()));
            let to = bound.map_or_else(|| entry(slice + 1, b""), |bound| entry(slice, &bound));
            self.state.visit(&entry(slice, &from), &to, &mut |entry, sum| {
                entries.push(&entry[PREFIX_BYTES..], Some(sum));
                entries.len() < full
            })?;
            if entries.len() == full {
                complete_to = Some(entries.get(full - 1).0.to_vec());
            }
            if slice == oldest {
                of_oldest = entries.len();
            }
        }
        let (step, at) = (scope.step, |index: &u32| entries.get(*index as usize));
        let is_complete = |index: &usize| complete_to.as_deref().is_none_or(|last| entries.get(*index).0 <= last);
        for sums in entries.sorted((0..entries.len()).filter(is_complete)).chunk_by(|a, b| at(a).0 == at(b).0) {
            let bytes = at(&sums[0]).0;
            let key = K::decode(bytes).map_err(|error| self.state.undecodable(bytes, error))?;
            scope.step = step;
            let value = self.merged(bytes, sums.iter().filter_map(|index| at(index).1))?;
            if (sums[0] as usize) < of_oldest {
                self.state.remove(entry(oldest, bytes));
            }
            self.out.push_at(scope, end - 1, key, self.windowed(end, value, true))?;
        }
        if complete_to.is_none() {
            self.slices = self.slices.split_off(&(oldest + 1));
        }
        self.progress = (end, complete_to);
        let mut progress = Vec::new();
        self.state.encode(message_pack(), b"", &self.progress, &mut progress)?;
        self.state.put(vec![tag::PROGRESS], progress, false);
        Ok(())
    }

    /// Passes on the open windows of a key that have one of its `changed` slices.
    fn tell_early(&mut self, scope: &mut Scope, key: &K, changed: &BTreeSet<i64>) -> Result<()> {
        let Shape { length, every, .. } = self.shape;
        let mut bytes = Vec::new();
        key.encode(&mut bytes);
        let ends = changed.iter().flat_map(|slice| (*slice..slice + length).step_by(every as usize));
        let ends: BTreeSet<i64> = ends.filter(|end| *end > self.progress.0).collect();
        let mut sums: BTreeMap<i64, Option<Vec<u8>>> = BTreeMap::new();
        for end in ends {
            let window = end - length + every..=end;
            for &slice in self.slices.range(window.clone()) {
                if let std::collections::btree_map::Entry::Vacant(unread) = sums.entry(slice) {
                    unread.insert(self.state.get(&entry(slice, &bytes))?);
                }
            }
            let value = self.merged(&bytes, sums.range(window).filter_map(|(_, sum)| sum.as_deref()))?;
            self.out.push_at(scope, end - 1, key.clone(), self.windowed(end, value, false))?;
        }
        Ok(())
    }
}

impl<K: Key, V: 'static, A: Data + Default> Operator for Slices<K, V, A> {
    fn is_due(&mut self, tick: Tick) -> bool {
        self.progress.1.is_some() || self.next_window().is_some_and(|end| end + self.shape.grace <= tick.time)
    }

    fn tick(&mut self, scope: &mut Scope, _: Tick) -> Result<()> {
        self.store_fresh()?;
        self.next_window().map_or(Ok(()), |end| self.close_some(scope, end))
    }

    fn before_commit(&mut self, scope: &mut Scope) -> Result<()> {
        self.store_fresh()?;
        std::mem::take(&mut self.changed).iter().try_for_each(|(key, slices)| self.tell_early(scope, key, slices))
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        Ok(Some(&mut self.state))
    }

    fn changed_bytes(&self) -> usize {
        self.state.changed_bytes() + self.fresh.len() * 2 * (size_of::<((i64, K), Option<A>)>() + 64)
    }
}
