//! Windows of a fixed length. A key has one sum for each slice of time, and a window merges its slices when it closes.
//!
//! ```text
//!   slices:   |  5 | 10 | 15 | 20 |
//!   windows:  [......15......]
//!                  [......20......]        forgetting window 15 removes slice 5
//! ```
//!
//! An entry's key is a tag, an end and the record's key. So closing a window reads each of its slices in order.
//!
//! A window is *told* at the provisional time: its result is passed on. It is *forgotten* at the firm time. In between, a
//! record corrects it.

mod closing;
mod query;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::adder::{Adder, Piece};
use super::shape::Shape;
use crate::engine::{
    Bytes, HashMap, Journal, Operator, Outlet, Queue, Replay, Scope, Standing, State, Tick, limit, result_id, tag,
};
use crate::error::Result;
use crate::key::{self, Key};
use crate::timestamp::{Timestamp, after_tag, sortable};
use crate::topic::{Data, message_pack};
use crate::windowed::Windowed;

pub(crate) use query::query;

/// Entries that one tick reads, from all slices together.
const PIECE: usize = limit(8192, 2);
/// Bytes of tag and end before a record's key.
const PREFIX_BYTES: usize = 9;
/// The key of [`Slices::forgotten`]. It is absent if all windows that were told are forgotten.
const FORGOTTEN: [u8; 2] = [tag::PROGRESS, 1];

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
    /// The windows that have sums of their own: of records that came after other windows of their slice had closed.
    own_sums: BTreeSet<i64>,
    progress: Progress,
    /// Whether the window whose closing has begun has kept entries of its oldest slice.
    has_kept: bool,
    /// Windows up to this end take no record.
    forgotten: i64,
    /// The entry after which forgetting goes on, so that no scan passes the same tombstones twice.
    forgetting: Option<Vec<u8>>,
    /// The windows that have changed since they were told, by their ends and keys. Each has the sum that was told.
    to_correct: Queue,
    /// The tentative values in each entry.
    journal: Journal,
    /// For early results: the keys that have changed since the last commit, with their windows.
    changed: Option<BTreeMap<K, BTreeSet<i64>>>,
    out: Arc<Outlet<K, Windowed<A>>>,
}

/// Returns the key of a slice's sum with [`tag::OWN`], and that of a window's own sum with [`tag::EXTRA`].
fn entry(tag: u8, end: i64, key: &[u8]) -> Vec<u8> {
    [&[tag], &sortable(end)[..], key].concat()
}

/// Returns the ends from `from` on that have entries with this tag.
fn ends(state: &State, tag: u8, mut from: i64) -> Result<BTreeSet<i64>> {
    let mut ends = BTreeSet::new();
    while let Some((first, _)) = state.scan(&entry(tag, from, b""), &[tag + 1], 1)?.pop()
        && let Some(end) = after_tag(&first)
    {
        ends.insert(end);
        from = end + 1;
    }
    Ok(ends)
}

/// Merges encoded sums in their order. `key` is the record's key, for errors.
fn merged<'a, V, A: Data>(
    (state, adder): (&State, &Adder<V, A>),
    key: &[u8],
    sums: impl Iterator<Item = &'a [u8]>,
) -> Result<Option<A>> {
    let mut merged = None;
    for bytes in sums {
        Piece::Sum(0, state.decode(message_pack(), key, bytes)?).add_to(adder, &mut merged);
    }
    adder.tidy(&mut merged);
    Ok(merged)
}

impl<K: Key, V, A: Data> Slices<K, V, A> {
    pub(crate) fn open(
        state: State,
        (shape, is_early): (Shape, bool),
        adder: Adder<V, A>,
        out: Arc<Outlet<K, Windowed<A>>>,
    ) -> Result<Self> {
        let stored = state.get(&[tag::PROGRESS])?.map(|bytes| state.decode(message_pack(), b"", &bytes)).transpose()?;
        let progress: Progress = stored.unwrap_or((0, None));
        let forgotten = state.get_long(&FORGOTTEN)?.unwrap_or(progress.0);
        Ok(Self {
            shape,
            adder,
            fresh: HashMap::default(),
            slices: ends(&state, tag::OWN, shape.oldest_slice(forgotten))?,
            own_sums: ends(&state, tag::EXTRA, forgotten)?,
            progress,
            has_kept: true,
            forgotten,
            forgetting: None,
            to_correct: Queue::open(&state, tag::HELD)?,
            journal: Journal::open(&state)?,
            changed: is_early.then(BTreeMap::new),
            state,
            out,
        })
    }

    /// Adds a piece of the current moment to those of its windows that are open.
    #[inline]
    pub(crate) fn add(&mut self, scope: &mut Scope, key: K, piece: Piece<V, A>) -> Result<()> {
        let slice = self.shape.slice_of(scope.moment.time);
        let closed_to = self.shape.closed_to(scope.moment).max(self.forgotten);
        if slice <= closed_to || scope.moment.standing != Standing::Firm || !self.journal.is_empty() || scope.is_guarded
        {
            return self.add_alone(scope, &key, (slice, closed_to), piece.into_sum(&self.adder));
        }
        if slice <= self.progress.0 && !self.fresh.contains_key(&(slice, key.clone())) {
            self.remember_told(&key::bytes_of(&key), self.shape.windows(slice, closed_to))?;
        }
        let sum = self.fresh.entry((slice, key)).or_insert_with(|| {
            self.slices.insert(slice);
            None
        });
        piece.add_to(&self.adder, sum);
        Ok(())
    }

    /// Adds a sum that counts only for some windows of its slice, that the journal may need, or that is guarded.
    fn add_alone(&mut self, scope: &mut Scope, key: &K, (slice, closed_to): (i64, i64), sum: A) -> Result<()> {
        let windows: Vec<i64> = self.shape.windows(slice, closed_to).collect();
        if windows.is_empty() {
            scope.drop_late();
            return Ok(());
        }
        let bytes = key::bytes_of(key);
        self.state.check_key(&bytes)?;
        if let Some(fresh) = self.fresh.remove(&(slice, key.clone())).flatten() {
            self.merge_into(entry(tag::OWN, slice, &bytes), fresh)?;
        }
        if scope.is_guarded && !scope.moment.standing.is_withdrawal() {
            // A trial, so that a sum which is refused changes nothing.
            let (tag, ends) = if slice > closed_to { (tag::OWN, &[slice][..]) } else { (tag::EXTRA, &windows[..]) };
            ends.iter().try_for_each(|end| self.merged_with(&entry(tag, *end, &bytes), sum.clone()).map(drop))?;
        }
        self.remember_told(&bytes, windows.iter().copied())?;
        if let Some(changed) = &mut self.changed {
            changed.entry(key.clone()).or_default().extend(&windows);
        }
        if slice > closed_to {
            self.slices.insert(slice);
            return self.change(scope, entry(tag::OWN, slice, &bytes), sum);
        }
        self.own_sums.extend(&windows);
        windows.into_iter().try_for_each(|window| self.change(scope, entry(tag::EXTRA, window, &bytes), sum.clone()))
    }

    /// Adds the current value's sum to an entry, or withdraws it.
    fn change(&mut self, scope: &mut Scope, entry: Vec<u8>, sum: A) -> Result<()> {
        let standing = scope.moment.standing;
        if standing != Standing::Firm || self.journal.newest_of(&self.state, &entry)?.is_some() {
            let bytes = Some(self.state.encoded(message_pack(), &entry[PREFIX_BYTES..], &sum)?);
            if standing.is_withdrawal() {
                self.journal.withdraw(&self.state, &entry, scope.next_change(), bytes);
                return Ok(());
            }
            self.journal.add(&mut self.state, &entry, scope.next_change(), bytes, |state| state.get(&entry))?;
        }
        self.merge_into(entry, sum)
    }

    /// Returns an entry's sum with a later one, and whether the entry is new.
    fn merged_with(&self, entry: &[u8], later: A) -> Result<(Bytes, bool)> {
        let (stored, key) = (self.state.get(entry)?, &entry[PREFIX_BYTES..]);
        let mut sum = stored.as_ref().map(|bytes| self.state.decode(message_pack(), key, bytes)).transpose()?;
        Piece::Sum(0, later).add_to(&self.adder, &mut sum);
        self.adder.tidy(&mut sum);
        Ok((sum.map(|sum| self.state.encoded(message_pack(), key, &sum)).transpose()?, stored.is_none()))
    }

    fn merge_into(&mut self, entry: Vec<u8>, later: A) -> Result<()> {
        match self.merged_with(&entry, later)? {
            (Some(value), is_new) => self.state.put(entry, value, is_new),
            (None, _) => self.state.remove(entry),
        }
        Ok(())
    }

    /// Brings the stored sums up to date: with the fresh ones, and without what has been withdrawn.
    fn store_changes(&mut self, scope: &mut Scope) -> Result<()> {
        let mut fresh = std::mem::take(&mut self.fresh);
        let count = fresh.len();
        for ((slice, key), later) in fresh.drain() {
            let mut entry = entry(tag::OWN, slice, b"");
            key.encode(&mut entry);
            self.state.check_key(&entry[PREFIX_BYTES..])?;
            later.map_or(Ok(()), |later| self.merge_into(entry, later))?;
            if let Some(changed) = &mut self.changed {
                changed.entry(key).or_default().extend(self.shape.windows(slice, i64::MIN));
            }
        }
        if count > 0 {
            fresh.shrink_to(count);
        }
        self.fresh = fresh;
        while let Some(entry) = self.journal.next_to_redo().map(<[u8]>::to_vec) {
            let redone = self.journal.redo(&mut self.state, &entry, |state, Replay { before, changes }| {
                let sums = before.as_deref().into_iter().chain(changes.iter().filter_map(|change| change.bytes()));
                let key = &entry[PREFIX_BYTES..];
                merged((state, &self.adder), key, sums)?.map(|sum| state.encoded(message_pack(), key, &sum)).transpose()
            })?;
            match redone.value {
                Some(Some(value)) => self.state.put(entry, value, false),
                Some(None) => self.state.remove(entry),
                None => {}
            }
            if redone.has_missed {
                scope.miss_withdrawal();
            }
        }
        Ok(())
    }

    /// Returns the stored sum of one window of a key. `read` has the slices that earlier calls have read for that key.
    fn sum_of(&self, key: &[u8], window: i64, read: &mut BTreeMap<i64, Bytes>) -> Result<Option<A>> {
        let slices = self.shape.oldest_slice(window)..=window;
        for &slice in self.slices.range(slices.clone()) {
            if let std::collections::btree_map::Entry::Vacant(unread) = read.entry(slice) {
                unread.insert(self.state.get(&entry(tag::OWN, slice, key))?);
            }
        }
        let own = if self.own_sums.contains(&window) { self.state.get(&entry(tag::EXTRA, window, key))? } else { None };
        let sums = read.range(slices).map(|(_, sum)| sum).chain([&own]).filter_map(Option::as_deref);
        merged((&self.state, &self.adder), key, sums)
    }

    fn is_told(&self, window: i64, key: &[u8]) -> bool {
        let (end, last_key) = &self.progress;
        window < *end || window == *end && last_key.as_deref().is_none_or(|last| key <= last)
    }

    /// Saves the results that these windows have given, so that a correction can withdraw them. Call it before a change.
    fn remember_told(&mut self, key: &[u8], windows: impl Iterator<Item = i64>) -> Result<()> {
        self.state.check_key(key)?;
        let mut read = BTreeMap::new();
        for window in windows {
            if !self.is_told(window, key) {
                break;
            }
            let entry = self.to_correct.key(window, key);
            if self.state.get(&entry)?.is_none() {
                let told = self.sum_of(key, window, &mut read)?;
                let told = told.map(|sum| self.state.encoded(message_pack(), key, &sum)).transpose()?;
                self.to_correct.put(&mut self.state, entry, told.unwrap_or_default());
            }
        }
        Ok(())
    }

    fn tell(
        &self,
        scope: &mut Scope,
        key: K,
        end: i64,
        (value, is_final): (A, bool),
        standing: Standing,
    ) -> Result<()> {
        let windowed = Windowed { start: Timestamp(self.shape.start_of(end)), end: Timestamp(end), value, is_final };
        self.out.push_at(scope, end - 1, standing, key, windowed)
    }

    fn id(&self, key: &[u8], window: i64) -> u64 {
        result_id(self.state.name(), key, &[window])
    }

    /// Passes on the new sums of some windows that have changed since they were told, and have closed again.
    fn correct_some(&mut self, scope: &mut Scope, tick: Tick) -> Result<()> {
        let piece = (PIECE / (self.shape.length / self.shape.every) as usize).max(1);
        for (end, bytes, told) in self.to_correct.take(&mut self.state, tick.time - self.shape.grace, piece)? {
            let key = K::decode(&bytes).map_err(|error| self.state.undecodable(&bytes, error))?;
            let sum = scope.attempt_at(end - 1, &key, |_| self.sum_of(&bytes, end, &mut BTreeMap::new()))?;
            let (id, sum) = (self.id(&bytes, end), sum.flatten());
            if !told.is_empty() {
                let earlier = self.state.decode(message_pack(), &bytes, &told)?;
                if sum.as_ref().and_then(|sum| self.state.encoded(message_pack(), &bytes, sum).ok()).as_ref()
                    == Some(&told)
                {
                    continue;
                }
                self.tell(scope, key.clone(), end, (earlier, true), Standing::Withdrawal(id))?;
            }
            let standing = if told.is_empty() { Standing::Tentative(id) } else { Standing::Correction(id) };
            sum.map_or(Ok(()), |sum| self.tell(scope, key, end, (sum, true), standing))?;
        }
        Ok(())
    }
}

impl<K: Key, V: 'static, A: Data> Operator for Slices<K, V, A> {
    fn is_due(&mut self, tick: Tick) -> bool {
        let grace = self.shape.grace;
        self.progress.1.is_some()
            || self.next_window().is_some_and(|end| end + grace <= tick.time)
            || self.to_correct.first() <= tick.time - grace
            || self.next_to_forget().is_some_and(|end| end + grace <= tick.firm)
            || self.journal.is_due(tick.firm - 1)
    }

    fn tick(&mut self, scope: &mut Scope, tick: Tick) -> Result<()> {
        self.store_changes(scope)?;
        let grace = self.shape.grace;
        if self.to_correct.first() <= tick.time - grace {
            self.correct_some(scope, tick)
        } else if self.journal.is_due(tick.firm - 1) {
            self.journal.expire(&mut self.state, tick.firm - 1)
        } else if let Some(end) = self.next_to_forget().filter(|end| end + grace <= tick.firm) {
            self.forget_some(end)
        } else if let Some(end) = self.next_window().filter(|end| end + grace <= tick.time || self.progress.1.is_some())
        {
            self.close_some(scope, end, end + grace <= tick.firm)
        } else {
            Ok(())
        }
    }

    fn before_commit(&mut self, scope: &mut Scope) -> Result<()> {
        self.store_changes(scope)?;
        for (key, windows) in self.changed.as_mut().map(std::mem::take).unwrap_or_default() {
            let (bytes, mut read) = (key::bytes_of(&key), BTreeMap::new());
            for &end in windows.range(self.progress.0 + 1..) {
                if let Some(Some(sum)) = scope.attempt_at(end - 1, &key, |_| self.sum_of(&bytes, end, &mut read))? {
                    self.tell(scope, key.clone(), end, (sum, false), Standing::Firm)?;
                }
            }
        }
        Ok(())
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        self.journal.seal(&mut self.state)?;
        Ok(Some(&mut self.state))
    }

    fn changed_bytes(&self) -> usize {
        let fresh = self.fresh.len() * 2 * (size_of::<((i64, K), Option<A>)>() + 64);
        self.state.changed_bytes() + self.journal.changed_bytes() + fresh
    }
}
