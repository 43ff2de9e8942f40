//! The records that a key keeps of one side of a join.
//!
//! When they outgrow [`PAGE_BYTES`], they move into a page of their own, which is read only if its times can match.

use serde::{Deserialize, Serialize};

use crate::engine::{State, limit, tag};
use crate::error::Result;
use crate::topic::{Data, message_pack};

const PAGE_BYTES: usize = limit(32 << 10, 30);

/// A record's time, whether it has a firm partner, its value, and what corrections need.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Kept<T>(
    pub(super) i64,
    pub(super) bool,
    pub(super) T,
    #[serde(default, skip_serializing_if = "Notes::is_empty")] pub(super) Notes,
);

/// The record's id if it is tentative, how many tentative partners it has, and whether it has a result without one.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Notes(pub(super) Option<u64>, pub(super) u32, pub(super) bool);

/// A page's id, and the earliest and latest time of its records.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Page([u8; 12], i64, i64);

/// The newest records, their size, the pages with the others, and a time up to which no record
/// [is untold](Kept::is_untold).
///
/// A cache holds millions of these, and moves them often. So they are kept small.
#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "T: Data")]
pub(super) struct Side<T>(
    Vec<Kept<T>>,
    usize,
    Box<[Page]>,
    #[serde(default = "never", skip_serializing_if = "is_never")] pub(super) i64,
);

/// A key's state, and the key's bytes.
pub(super) struct Pages<'a> {
    pub(super) state: &'a mut State,
    pub(super) key: &'a [u8],
}

fn never() -> i64 {
    i64::MIN
}

fn is_never(time: &i64) -> bool {
    *time == never()
}

impl Notes {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl<T> Kept<T> {
    /// Returns whether the record has no partner, and its result without one has not been given yet.
    pub(super) fn is_untold(&self) -> bool {
        !self.1 && self.3.1 == 0 && !self.3.2
    }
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
        let times = || records.iter().map(|kept| kept.0);
        let Some(range) = times().min().zip(times().max()) else {
            self.state.remove(page.entry());
            return Ok(false);
        };
        (page.1, page.2) = range;
        let bytes = self.state.encoded(message_pack(), self.key, &records)?;
        self.state.put(page.entry(), bytes, is_new);
        Ok(true)
    }
}

impl<T: Data> Side<T> {
    pub(super) fn empty() -> Self {
        Self(Vec::new(), 0, Box::default(), never())
    }

    fn change_pages(&mut self, change: impl FnOnce(&mut Vec<Page>)) {
        let mut pages = std::mem::take(&mut self.2).into_vec();
        change(&mut pages);
        self.2 = pages.into();
    }

    pub(super) fn push(&mut self, pages: &mut Pages<'_>, buffer: &mut Vec<u8>, kept: Kept<T>) -> Result<()> {
        buffer.clear();
        pages.state.encode(message_pack(), pages.key, &kept, buffer)?;
        self.0.reserve_exact(usize::from(self.0.is_empty()));
        self.0.push(kept);
        self.1 += buffer.len();
        if self.1 > PAGE_BYTES {
            let mut page = Page(pages.state.next_id(), 0, 0);
            pages.write(&mut page, std::mem::take(&mut self.0), true)?;
            self.change_pages(|all| all.push(page));
            self.1 = 0;
        }
        Ok(())
    }

    /// Calls `change` with each list of records that may have one from time `from` to `to`. It returns whether it has
    /// changed them.
    #[inline]
    fn edit(
        &mut self,
        pages: &mut Pages<'_>,
        (from, to): (i64, i64),
        mut change: impl FnMut(&mut Vec<Kept<T>>) -> bool,
    ) -> Result<()> {
        let mut index = 0;
        while let Some(page) = self.2.get_mut(index) {
            index += 1;
            if page.1 <= to && from <= page.2 {
                let mut records = pages.read(*page)?;
                if change(&mut records) && !pages.write(page, records, false)? {
                    index -= 1;
                    self.change_pages(|all| _ = all.remove(index));
                }
            }
        }
        change(&mut self.0);
        // The size stays too high while some records are left. That only makes the next page smaller.
        self.1 *= usize::from(!self.0.is_empty());
        Ok(())
    }

    /// Calls `found` with each record from time `from` to `to`. It may change all but the time and the value.
    #[inline]
    pub(super) fn find(
        &mut self,
        pages: &mut Pages<'_>,
        (from, to): (i64, i64),
        mut found: impl FnMut(&mut Kept<T>),
    ) -> Result<()> {
        self.edit(pages, (from, to), |records| {
            let mut has_changed = false;
            for kept in records.iter_mut().filter(|kept| (from..=to).contains(&kept.0)) {
                let before = (kept.1, kept.3);
                found(kept);
                has_changed |= before != (kept.1, kept.3);
            }
            has_changed
        })
    }

    /// Removes and returns a tentative record with this time and id, and if possible with this value.
    pub(super) fn take(&mut self, pages: &mut Pages<'_>, time: i64, id: u64, value: &T) -> Result<Option<Kept<T>>> {
        let encoded = |value: &T| {
            let mut bytes = Vec::new();
            (message_pack().encode)(value, &mut bytes).ok().map(|()| bytes)
        };
        let (bytes, mut taken) = (encoded(value), None);
        for is_exact in [true, false] {
            let is_it = |it: &Kept<T>| (it.0, it.3.0) == (time, Some(id)) && (!is_exact || encoded(&it.2) == bytes);
            self.edit(pages, (time, time), |records| {
                let at = records.iter().position(is_it).filter(|_| taken.is_none());
                at.map(|at| taken = Some(records.remove(at))).is_some()
            })?;
        }
        Ok(taken)
    }

    /// Removes the records up to time `to`. A page stays until all its records can go.
    #[inline]
    pub(super) fn expire(&mut self, pages: &mut Pages<'_>, to: i64) -> Result<()> {
        if self.2.iter().any(|page| page.2 <= to) {
            self.change_pages(|all| {
                all.extract_if(.., |page| page.2 <= to).for_each(|page| pages.state.remove(page.entry()))
            });
        }
        let no_page = (i64::MAX, i64::MIN);
        self.edit(pages, no_page, |records| records.extract_if(.., |kept| kept.0 <= to).count() > 0)
    }

    /// Returns the earliest time for which [`expire`](Self::expire) removes something.
    pub(super) fn first_to_expire(&self) -> Option<i64> {
        let pages = self.2.iter().map(|page| page.2);
        self.0.iter().map(|kept| kept.0).chain(pages).min()
    }

    /// Returns a time before which no record [is untold](Kept::is_untold), or `None` if none is.
    pub(super) fn first_untold(&self) -> Option<i64> {
        let from = self.3 + 1;
        let pages = self.2.iter().filter(|page| page.2 >= from).map(|page| page.1.max(from));
        self.0.iter().filter(|kept| kept.is_untold()).map(|kept| kept.0).chain(pages).min()
    }

    /// Notes that a record of this time may [be untold](Kept::is_untold).
    pub(super) fn has_untold(&mut self, time: i64) {
        self.3 = self.3.min(time - 1);
    }
}
