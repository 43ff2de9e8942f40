//! Joins two streams within a span of time.
//!
//! The records that a key keeps of both sides are one value, so a record costs one lookup and no scan. When a side
//! outgrows [`PAGE_BYTES`], its records move into a page of their own, which is read only if its times can match.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::engine::{Entry, Keyed, Moment, Operator, Outlet, Scope, State, Tick, Timer, limit, tag};
use crate::error::Result;
use crate::key::Key;
use crate::topic::{Data, Value, message_pack};

const PAGE_BYTES: usize = limit(32 << 10, 30);

/// A right record matches a left one from `before` earlier to `after` later, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) before: i64,
    pub(crate) after: i64,
    pub(crate) grace: i64,
}

impl Span {
    /// Returns for how long a left record is kept. After that, a record that matches it would be late.
    pub(crate) fn keeps_left(self) -> i64 {
        self.after + self.grace + 1
    }

    fn keeps_right(self) -> i64 {
        self.before + self.grace + 1
    }
}

/// A record's time, whether it has matched, and its value.
type Kept<T> = (i64, bool, T);

/// A page's id, and the earliest and latest time of its records.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Page([u8; 12], i64, i64);

/// The newest records of one side, their size, and the pages with the others.
#[derive(Clone, Serialize, Deserialize)]
struct Side<T>(Vec<Kept<T>>, usize, Vec<Page>);

type Sides<L, R> = (Side<L>, Side<R>);

/// A key's state, and the key's bytes for errors.
struct Pages<'a> {
    state: &'a mut State,
    key: &'a [u8],
}

impl Page {
    fn entry(self) -> Vec<u8> {
        [&[tag::OWN], &self.0[..]].concat()
    }
}

impl Pages<'_> {
    fn read<T: Data>(&self, page: Page) -> Result<Vec<Kept<T>>> {
        let bytes = self.state.get(&page.entry())?.unwrap_or_default();
        self.state.decode(message_pack(), self.key, &bytes)
    }

    /// Stores records as a page, and sets its times. Removes the page if there are none.
    fn write<T: Data>(&mut self, page: &mut Page, records: Vec<Kept<T>>, is_new: bool) -> Result<bool> {
        let times = || records.iter().map(|(time, ..)| *time);
        let Some(range) = times().min().zip(times().max()) else {
            self.state.remove(page.entry());
            return Ok(false);
        };
        (page.1, page.2) = range;
        let mut bytes = Vec::new();
        self.state.encode(message_pack(), self.key, &records, &mut bytes)?;
        self.state.put(page.entry(), bytes, is_new);
        Ok(true)
    }
}

impl<T: Data> Side<T> {
    const EMPTY: Self = Self(Vec::new(), 0, Vec::new());

    fn push(&mut self, pages: &mut Pages<'_>, buffer: &mut Vec<u8>, kept: Kept<T>) -> Result<()> {
        buffer.clear();
        pages.state.encode(message_pack(), pages.key, &kept, buffer)?;
        self.0.reserve_exact(usize::from(self.0.is_empty()));
        self.0.push(kept);
        self.1 += buffer.len();
        if self.1 > PAGE_BYTES {
            let mut page = Page(pages.state.next_id(), 0, 0);
            pages.write(&mut page, std::mem::take(&mut self.0), true)?;
            self.2.push(page);
            self.1 = 0;
        }
        Ok(())
    }

    /// Calls `found` with each record from time `from` to `to`. If `marks` is set, notes that these have matched.
    fn find(
        &mut self,
        pages: &mut Pages<'_>,
        (from, to): (i64, i64),
        marks: bool,
        mut found: impl FnMut(i64, &T),
    ) -> Result<()> {
        let mut visit = |records: &mut [Kept<T>]| {
            let mut has_marked = false;
            for (time, has_matched, value) in records.iter_mut().filter(|(time, ..)| (from..=to).contains(time)) {
                has_marked |= marks && !std::mem::replace(has_matched, true);
                found(*time, value);
            }
            has_marked
        };
        for page in self.2.iter_mut().filter(|page| page.1 <= to && from <= page.2) {
            let mut records = pages.read(*page)?;
            if visit(&mut records) {
                pages.write(page, records, false)?;
            }
        }
        visit(&mut self.0);
        Ok(())
    }

    /// Removes the records up to time `to`. With `unmatched`, it gets each of them that has never matched. Without it,
    /// a page stays until all its records can go.
    fn expire(&mut self, pages: &mut Pages<'_>, to: i64, mut unmatched: Option<&mut Vec<(i64, T)>>) -> Result<()> {
        let is_exact = unmatched.is_some();
        let mut drop_old = |records: &mut Vec<Kept<T>>| {
            for (time, has_matched, value) in records.extract_if(.., |(time, ..)| *time <= to) {
                if let Some(unmatched) = unmatched.as_mut().filter(|_| !has_matched) {
                    unmatched.push((time, value));
                }
            }
        };
        for mut page in std::mem::take(&mut self.2) {
            let mut stays = true;
            if page.1 <= to && is_exact || page.2 <= to {
                let mut records = if is_exact { pages.read(page)? } else { Vec::new() };
                drop_old(&mut records);
                stays = pages.write(&mut page, records, false)?;
            }
            self.2.extend(stays.then_some(page));
        }
        drop_old(&mut self.0);
        // The size stays too high while some records are left. That only makes the next page smaller.
        self.1 *= usize::from(!self.0.is_empty());
        Ok(())
    }

    /// Returns the earliest time for which [`expire`](Self::expire) removes something.
    fn first_to_expire(&self, is_exact: bool) -> Option<i64> {
        let pages = self.2.iter().map(|page| if is_exact { page.1 } else { page.2 });
        self.0.iter().map(|(time, ..)| *time).chain(pages).min()
    }
}

/// Makes a result of a left record and its partner. Returns `None` if an inner join has no partner.
pub(crate) type Joiner<L, R, U> = Arc<dyn Fn(&L, Option<&R>) -> Option<U> + Send + Sync>;

pub(crate) struct Join<K, L, R, U> {
    rules: Rules,
    joiner: Joiner<L, R, U>,
    kept: Keyed<K, Sides<L, R>>,
    /// The operator's time at its last tick.
    time: i64,
    key_bytes: Vec<u8>,
    out: Arc<Outlet<K, U>>,
}

#[derive(Clone, Copy)]
struct Rules {
    span: Span,
    /// Whether a left record without a partner gives a result.
    is_left: bool,
}

impl Rules {
    /// Sets the key's timer, or removes its value. Right records set no timer while there are left ones: they are
    /// dropped with those, or when the key gets a record. So a pair costs one timer.
    fn settle<L: Data, R: Data>(self, entry: &mut Entry<Sides<L, R>>) {
        let due = entry.value.as_ref().and_then(|(left, right)| {
            let left = left.first_to_expire(self.is_left).map(|time| time + self.span.keeps_left());
            left.or_else(|| right.first_to_expire(false).map(|time| time + self.span.keeps_right()))
        });
        entry.due[Timer::Event as usize] = due;
        entry.value.take_if(|_| due.is_none());
    }
}

impl<K: Key, L: Data, R: Data, U: Value> Join<K, L, R, U> {
    pub(crate) fn new(
        state: State,
        span: Span,
        is_left: bool,
        joiner: Joiner<L, R, U>,
        out: Arc<Outlet<K, U>>,
    ) -> Self {
        let (rules, kept) = (Rules { span, is_left }, Keyed::new(state));
        Self { rules, joiner, kept, time: i64::MIN / 2, key_bytes: Vec::new(), out }
    }

    pub(crate) fn add_left(&mut self, scope: &mut Scope, key: K, value: L) -> Result<()> {
        let span = self.rules.span;
        self.add(scope, key, |(left, right), pages, buffer, time, found| {
            let mut has_matched = false;
            right.find(pages, (time - span.before, time + span.after), false, |theirs, partner| {
                has_matched = true;
                found(theirs, &value, partner);
            })?;
            left.push(pages, buffer, (time, has_matched, value))
        })
    }

    pub(crate) fn add_right(&mut self, scope: &mut Scope, key: K, value: R) -> Result<()> {
        let Rules { span, is_left } = self.rules;
        self.add(scope, key, |(left, right), pages, buffer, time, found| {
            let times = (time - span.after, time + span.before);
            left.find(pages, times, is_left, |theirs, partner| found(theirs, partner, &value))?;
            right.push(pages, buffer, (time, false, value))
        })
    }

    /// Runs `add` for a record that is not late, and passes on the results. `add` gets the key's sides, a buffer, the
    /// record's time, and a function for each pair, which takes the partner's time.
    fn add(
        &mut self,
        scope: &mut Scope,
        key: K,
        add: impl FnOnce(&mut Sides<L, R>, &mut Pages<'_>, &mut Vec<u8>, i64, &mut dyn FnMut(i64, &L, &R)) -> Result<()>,
    ) -> Result<()> {
        let (Moment { time, seen }, rules, mut results) = (scope.moment, self.rules, Vec::new());
        if time + rules.span.grace < seen.max(self.time) {
            scope.late += 1;
            return Ok(());
        }
        self.key_bytes.clear();
        key.encode(&mut self.key_bytes);
        self.kept.update(&key, |entry, state| {
            let (sides, mut pages) =
                (entry.value.get_or_insert((Side::EMPTY, Side::EMPTY)), Pages { state, key: &self.key_bytes });
            sides.1.expire(&mut pages, self.time - rules.span.keeps_right(), None)?;
            add(sides, &mut pages, &mut scope.buffer, time, &mut |theirs, left, right| {
                results.extend((self.joiner)(left, Some(right)).map(|result| (time.max(theirs), result)));
            })?;
            rules.settle(entry);
            Ok(())
        })?;
        results.into_iter().try_for_each(|(time, result)| self.out.push_at(scope, time, key.clone(), result))
    }
}

impl<K: Key, L: Data, R: Data, U: Value> Operator for Join<K, L, R, U> {
    fn is_due(&mut self, tick: Tick) -> bool {
        self.time = tick.time;
        self.kept.is_due(tick)
    }

    fn tick(&mut self, scope: &mut Scope, tick: Tick) -> Result<()> {
        let (rules, mut results) = (self.rules, Vec::new());
        self.kept.fire(tick, |key, _, _, entry, state| {
            self.key_bytes.clear();
            key.encode(&mut self.key_bytes);
            let (mut pages, mut unmatched) = (Pages { state, key: &self.key_bytes }, Vec::new());
            if let Some((left, right)) = &mut entry.value {
                left.expire(&mut pages, tick.time - rules.span.keeps_left(), rules.is_left.then_some(&mut unmatched))?;
                right.expire(&mut pages, tick.time - rules.span.keeps_right(), None)?;
            }
            rules.settle(entry);
            let alone =
                unmatched.iter().filter_map(|(time, left)| Some((*time, key.clone(), (self.joiner)(left, None)?)));
            results.extend(alone);
            Ok(())
        })?;
        results.into_iter().try_for_each(|(time, key, result)| self.out.push_at(scope, time, key, result))
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        self.kept.seal()
    }

    fn changed_bytes(&self) -> usize {
        self.kept.changed_bytes()
    }
}
