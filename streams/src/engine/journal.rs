//! The recent changes of a store's values. From them a value is computed again: as it was at an earlier time, or without
//! a change that has been withdrawn.
//!
//! The changes of one value lie in pages, in the order of their arrival. A page begins with the value before its changes,
//! so that no computation has to begin at the first page. The newest page is part of the value's *head*.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::injected_bugs::{Bug, is_injected};
use super::state::named;
use super::{HashMap, Moment, Queue, State, limit, tag};
use crate::error::Result;

/// Size of the changes at which a page is full, unless the value before them is larger. Each commit writes the newest page.
const PAGE_BYTES: usize = limit(512, 60);
/// About what a change takes besides its bytes.
const CHANGE_BYTES: usize = 24;
/// Most heads that one call of [`Journal::expire`] looks at.
const PIECE: usize = limit(1024, 2);

/// When a change was made: the store's number of commits, and [`Scope::changes`](super::Scope::changes).
type Stamp = (u64, u64);

/// The bytes of a value or a change. `None` is a value that is absent, or a deletion.
pub(crate) type Bytes = Option<Vec<u8>>;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) time: i64,
    /// How far the change's `seen` is ahead of its time.
    behind: i64,
    pub(crate) id: Option<u64>,
    added: Stamp,
    withdrawn: Option<Stamp>,
    bytes: Option<ByteBuf>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Page {
    before: Option<ByteBuf>,
    /// The latest time of all changes before this page.
    newest_before: i64,
    /// The latest time and `seen` of this page's changes.
    until: i64,
    bytes: usize,
    changes: Vec<Change>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Head {
    page: Page,
    /// The numbers of the oldest page, and of `page`.
    first: u64,
    last: u64,
    newest: i64,
    /// How far a change has been behind an earlier one, at most.
    disorder: i64,
}

/// A value, and the changes to apply to it.
pub(crate) struct Replay {
    pub(crate) before: Bytes,
    pub(crate) changes: Vec<Change>,
}

/// The moment for which a lookup asks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AsOf {
    pub(crate) time: i64,
    /// Leaves out what has happened in this transaction after that value of [`Scope::changes`](super::Scope::changes).
    /// The second number is the earliest time of those changes.
    pub(crate) known: Option<(u64, i64)>,
}

/// A value without the changes that were withdrawn.
#[derive(Default)]
pub(crate) struct Redone {
    /// `None` if the value stays as it is.
    pub(crate) value: Option<Bytes>,
    /// Whether a withdrawal has found no change.
    pub(crate) has_missed: bool,
}

/// What the open transaction had changed of a head. It is empty unless steps are guarded.
pub(crate) struct SavedHead(Option<Option<Head>>);

pub(crate) struct Journal {
    /// Has one entry for each head, no later than its oldest page can go.
    queue: Queue,
    /// The heads that the open transaction has changed, by the names of their values.
    changed: HashMap<Vec<u8>, Head>,
    changed_bytes: usize,
    /// Withdrawals that wait for [`redo`](Self::redo).
    withdrawals: BTreeMap<Vec<u8>, Vec<Change>>,
    /// The latest time of all changes.
    newest: i64,
}

impl AsOf {
    /// Asks for all changes so far. A key that expires is judged by the current record's `seen`.
    pub(crate) const NEWEST: Self = Self { time: i64::MAX, known: None };
}

impl Change {
    pub(crate) fn seen(&self) -> i64 {
        self.time + self.behind
    }

    pub(crate) fn bytes(&self) -> Option<&[u8]> {
        self.bytes.as_ref().map(|bytes| &bytes[..])
    }
}

impl Page {
    fn new(before: Bytes, newest_before: i64) -> Self {
        Self { before: before.map(ByteBuf::from), newest_before, until: i64::MIN / 2, bytes: 0, changes: Vec::new() }
    }

    fn before_bytes(&self) -> usize {
        self.before.as_ref().map_or(0, |before| before.len())
    }
}

impl Replay {
    fn of(pages: Vec<Page>, counts: impl FnMut(&Change) -> bool) -> Self {
        let before = pages.first().and_then(|page| page.before.clone()).map(ByteBuf::into_vec);
        Self { before, changes: pages.into_iter().flat_map(|page| page.changes).filter(counts).collect() }
    }
}

fn page_key(name: &[u8], number: u64) -> Vec<u8> {
    named(tag::JOURNAL, name, &number.to_be_bytes())
}

fn head_key(name: &[u8]) -> Vec<u8> {
    named(tag::JOURNAL, name, &[])
}

impl Head {
    fn page(&self, state: &State, name: &[u8], number: u64) -> Result<Page> {
        if number == self.last {
            return Ok(self.page.clone());
        }
        state
            .get_long(&page_key(name, number))?
            .ok_or_else(|| state.undecodable(name, "a page of its changes is missing"))
    }

    fn pages(&self, state: &State, name: &[u8], from: u64, to: u64) -> Result<Vec<Page>> {
        (from..=to).map(|number| self.page(state, name, number)).collect()
    }

    /// Returns the number of the last page before which no change is later than `time`, or else that of the first.
    fn find(&self, state: &State, name: &[u8], time: i64) -> Result<u64> {
        if self.page.newest_before <= time {
            return Ok(self.last);
        }
        let (mut low, mut high) = (self.first, self.last);
        while low + 1 < high {
            let middle = low.midpoint(high);
            *(if self.page(state, name, middle)?.newest_before <= time { &mut low } else { &mut high }) = middle;
        }
        Ok(low)
    }
}

impl Journal {
    pub(crate) fn open(state: &State) -> Result<Self> {
        let newest = state.get_long(&[tag::PROGRESS, tag::JOURNAL])?.unwrap_or(i64::MIN);
        let (changed, withdrawals) = Default::default();
        Ok(Self { queue: Queue::open(state, tag::JOURNAL_DUE)?, changed, changed_bytes: 0, withdrawals, newest })
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns the latest time of a value's changes, or `None` if it has none here. While it has, all must be added.
    pub(crate) fn newest_of(&self, state: &State, name: &[u8]) -> Result<Option<i64>> {
        match self.changed.get(name) {
            Some(head) => Ok(Some(head.newest)),
            None => Ok(self.stored(state, name)?.map(|head| head.newest)),
        }
    }

    fn stored(&self, state: &State, name: &[u8]) -> Result<Option<Head>> {
        if self.is_empty() { Ok(None) } else { state.get_long(&head_key(name)) }
    }

    fn take_head(&mut self, state: &State, name: &[u8]) -> Result<Option<Head>> {
        if let Some(head) = self.changed.remove(name) {
            return Ok(Some(head));
        }
        let head = self.stored(state, name)?;
        self.changed_bytes += head.as_ref().map_or(0, |head| 4 * head.page.bytes + head.page.before_bytes());
        Ok(head)
    }

    /// Adds a change, which the caller then applies. `before` returns the value without it.
    pub(crate) fn add(
        &mut self,
        state: &mut State,
        name: &[u8],
        (moment, serial): (Moment, u64),
        bytes: Bytes,
        before: impl FnOnce(&State) -> Result<Bytes>,
    ) -> Result<()> {
        let (change, until) = (change(state, moment, serial, bytes), moment.time.max(moment.seen));
        let mut head = match self.take_head(state, name)? {
            Some(head) if head.page.bytes < PAGE_BYTES.max(head.page.before_bytes()) => head,
            Some(full) => {
                state.put_long(page_key(name, full.last), &full.page, true)?;
                Head { page: Page::new(before(state)?, full.newest), last: full.last + 1, ..full }
            }
            None => {
                self.queue.put(state, self.queue.key(until, name), Vec::new());
                let page = Page::new(before(state)?, i64::MIN / 2);
                self.changed_bytes += 2 * size_of::<(Vec<u8>, Head)>() + name.len() + page.before_bytes();
                Head { newest: page.newest_before, page, first: 0, last: 0, disorder: 0 }
            }
        };
        let bytes = CHANGE_BYTES + change.bytes().map_or(0, <[u8]>::len);
        (head.disorder, head.newest) = (head.disorder.max(head.newest - change.time), head.newest.max(change.time));
        (head.page.until, head.page.bytes) = (head.page.until.max(until), head.page.bytes + bytes);
        head.page.changes.push(change);
        self.changed_bytes += bytes + size_of::<Change>();
        self.newest = self.newest.max(head.newest);
        self.changed.insert(name.to_vec(), head);
        Ok(())
    }

    /// Returns what [`restore`](Self::restore) needs to take back an [`add`](Self::add) within an update that is undone.
    #[inline]
    pub(crate) fn save(&self, state: &State, name: &[u8]) -> SavedHead {
        SavedHead(state.is_guarded().then(|| self.changed.get(name).cloned()))
    }

    pub(crate) fn restore(&mut self, name: &[u8], saved: SavedHead) {
        match saved.0 {
            Some(Some(head)) => drop(self.changed.insert(name.to_vec(), head)),
            Some(None) => drop(self.changed.remove(name)),
            None => {}
        }
    }

    /// Notes the withdrawal of a change. The value is wrong until [`redo`](Self::redo) has returned it.
    pub(crate) fn withdraw(&mut self, state: &State, name: &[u8], (moment, serial): (Moment, u64), bytes: Bytes) {
        self.changed_bytes += size_of::<Change>() + bytes.as_ref().map_or(0, Vec::len);
        self.withdrawals.entry(name.to_vec()).or_default().push(change(state, moment, serial, bytes));
    }

    /// Returns the name of a value that waits for [`redo`](Self::redo).
    #[inline]
    pub(crate) fn next_to_redo(&self) -> Option<&[u8]> {
        self.withdrawals.keys().next().map(Vec::as_slice)
    }

    /// Computes a value again, if changes of it have been withdrawn. `apply` returns the result of a replay.
    pub(crate) fn redo(
        &mut self,
        state: &mut State,
        name: &[u8],
        mut apply: impl FnMut(&State, Replay) -> Result<Bytes>,
    ) -> Result<Redone> {
        let Some(withdrawals) = self.withdrawals.remove(name) else { return Ok(Redone::default()) };
        let Some(mut head) = self.take_head(state, name)? else { return Ok(Redone { value: None, has_missed: true }) };
        let earliest = withdrawals.iter().map(|withdrawal| withdrawal.time).min().unwrap_or(head.newest);
        let from = head.find(state, name, earliest - 1)?;
        let mut pages = head.pages(state, name, from, head.last)?;
        let has_missed = !strike(&mut pages, &withdrawals);
        let mut value = pages[0].before.clone().map(ByteBuf::into_vec);
        for (mut page, number) in pages.into_iter().zip(from..) {
            page.before = value.map(ByteBuf::from);
            let counts = |change: &Change| change.withdrawn.is_none() || is_injected(Bug::JournalKeepsWithdrawn);
            value = apply(state, Replay::of(vec![page.clone()], counts))?;
            match number == head.last {
                true => head.page = page,
                false => state.put_long(page_key(name, number), &page, false)?,
            }
        }
        self.changed.insert(name.to_vec(), head);
        Ok(Redone { value: Some(value), has_missed })
    }

    /// Returns how a value of an earlier moment comes about, or `None` if it is the current one.
    pub(crate) fn as_of(&self, state: &State, name: &[u8], AsOf { time, known }: AsOf) -> Result<Option<Replay>> {
        let start = known.map_or(time, |(_, earliest)| time.min(earliest - 1));
        if start >= self.newest {
            return Ok(None);
        }
        let stored = if self.changed.contains_key(name) { None } else { self.stored(state, name)? };
        let Some(head) = self.changed.get(name).or(stored.as_ref()).filter(|head| start < head.newest) else {
            return Ok(None);
        };
        let (from, to) = (head.find(state, name, start)?, head.find(state, name, time.saturating_add(head.disorder))?);
        let is_known = |stamp: Stamp| known.is_none_or(|(serial, _)| stamp <= (state.commits(), serial));
        let counts = |it: &Change| it.time <= time && is_known(it.added) && !it.withdrawn.is_some_and(is_known);
        Ok(Some(Replay::of(head.pages(state, name, from, to)?, counts)))
    }

    /// Removes a value's changes from `time` on, with some before, and returns them. The caller adds those that stay.
    pub(crate) fn rewind(&mut self, state: &mut State, name: &[u8], time: i64) -> Result<Option<Replay>> {
        let Some(head) = self.take_head(state, name)? else { return Ok(None) };
        let from = head.find(state, name, time - 1)?;
        let pages = head.pages(state, name, from, head.last)?;
        (from..head.last).try_for_each(|number| state.remove_long(page_key(name, number)))?;
        let newest = pages[0].newest_before;
        let replay = Replay::of(pages, |change| change.withdrawn.is_none());
        self.changed
            .insert(name.to_vec(), Head { page: Page::new(replay.before.clone(), newest), last: from, newest, ..head });
        Ok(Some(replay))
    }

    /// Returns whether [`expire`](Self::expire) has work.
    #[inline]
    pub(crate) fn is_due(&self, to: i64) -> bool {
        self.queue.first() <= to
    }

    /// Removes some of the pages whose changes have no time and no `seen` after `to`. No value may wait for a redo.
    pub(crate) fn expire(&mut self, state: &mut State, to: i64) -> Result<()> {
        for (_, name, _) in self.queue.take(state, to, PIECE)? {
            let changed = self.changed.remove(&name);
            let Some(mut head) = changed.map_or_else(|| state.get_long(&head_key(&name)), |it| Ok(Some(it)))? else {
                continue;
            };
            let mut until = head.page(state, &name, head.first)?.until;
            while until <= to && head.first < head.last {
                state.remove_long(page_key(&name, head.first))?;
                head.first += 1;
                until = head.page(state, &name, head.first)?.until;
            }
            if until <= to {
                state.remove_long(head_key(&name))?;
            } else {
                self.queue.put(state, self.queue.key(until, &name), Vec::new());
                self.changed.insert(name, head);
            }
        }
        Ok(())
    }

    pub(crate) fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    /// Writes the changed heads into `state`.
    pub(crate) fn seal(&mut self, state: &mut State) -> Result<()> {
        if !self.changed.is_empty() {
            state.put_long(vec![tag::PROGRESS, tag::JOURNAL], &self.newest, false)?;
        }
        self.changed_bytes = 0;
        std::mem::take(&mut self.changed)
            .iter()
            .try_for_each(|(name, head)| state.put_long(head_key(name), head, false))
    }
}

fn change(state: &State, Moment { time, seen, standing }: Moment, serial: u64, bytes: Bytes) -> Change {
    Change {
        time,
        behind: seen - time,
        id: standing.id(),
        added: (state.commits(), serial),
        withdrawn: None,
        bytes: bytes.map(ByteBuf::from),
    }
}

/// Marks the change that each withdrawal means: one with its id and time, and if possible with its bytes. Returns whether
/// all were found.
fn strike(pages: &mut [Page], withdrawals: &[Change]) -> bool {
    let mut candidates: HashMap<(Option<u64>, i64), Vec<&mut Change>> = HashMap::default();
    candidates.extend(withdrawals.iter().map(|withdrawal| ((withdrawal.id, withdrawal.time), Vec::new())));
    for change in pages.iter_mut().flat_map(|page| &mut page.changes).filter(|change| change.withdrawn.is_none()) {
        if let Some(alike) = candidates.get_mut(&(change.id, change.time)) {
            alike.push(change);
        }
    }
    let mut has_all = true;
    for withdrawal in withdrawals {
        match candidates.get_mut(&(withdrawal.id, withdrawal.time)).filter(|alike| !alike.is_empty()) {
            Some(alike) => {
                let at = alike.iter().position(|change| change.bytes == withdrawal.bytes).unwrap_or(0);
                alike.remove(at).withdrawn = Some(withdrawal.added);
            }
            None => has_all = false,
        }
    }
    has_all
}
