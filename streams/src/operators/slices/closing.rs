//! Tells and forgets whole windows, in pieces of some keys.

use super::{FORGOTTEN, PIECE, PREFIX_BYTES, Slices, entry, merged};
use crate::engine::{Scope, Standing, limit, tag};
use crate::error::Result;
use crate::key::Key;
use crate::store::Entries;
use crate::topic::{Data, message_pack};

/// Fewest entries that one tick reads from each slice.
const SLICE_PIECE_MIN: usize = limit(8, 1);
/// If entries have more bytes than this on average, a tick reads fewer.
const ENTRY_BYTES: usize = 512;

impl<K: Key, V, A: Data> Slices<K, V, A> {
    /// Returns the end of the next window to close.
    pub(super) fn next_window(&self) -> Option<i64> {
        let (told, None) = self.progress else { return Some(self.progress.0) };
        let next = told + self.shape.every;
        let with_slice = self.slices.range(self.shape.oldest_slice(next)..).next().map(|slice| next.max(*slice));
        with_slice.into_iter().chain(self.own_sums.range(next..).next().copied()).min()
    }

    /// Returns the end of the first window that has been told, and with which entries can go.
    pub(super) fn next_to_forget(&self) -> Option<i64> {
        let with_slice = self.slices.first().map(|slice| self.shape.last_window(*slice));
        let first = with_slice.into_iter().chain(self.own_sums.first().copied()).min();
        first.filter(|end| *end < self.progress.0 || self.progress == (*end, None))
    }

    /// Passes on the results of the next keys of the window that ends at `end`. A firm window is forgotten at once.
    pub(super) fn close_some(&mut self, scope: &mut Scope, end: i64, is_firm: bool) -> Result<()> {
        let oldest = self.shape.oldest_slice(end);
        let slices = self.slices.range(oldest..=end).map(|slice| (tag::OWN, *slice));
        let parts: Vec<_> = slices.chain(self.own_sums.get(&end).map(|end| (tag::EXTRA, *end))).collect();
        let limit = (PIECE / parts.len().max(1)).max(SLICE_PIECE_MIN);
        self.has_kept = !is_firm || self.has_kept && self.progress.1.is_some();
        let from = self.progress.1.take().map_or_else(Vec::new, |last| [&last[..], &[0]].concat());
        let (mut entries, mut of_oldest) = (Entries::default(), 0);
        // A slice that fills its limit has more keys. Only the keys up to the least last one are complete.
        let mut complete_to: Option<Vec<u8>> = None;
        for (tag, slice) in parts {
            let (full, full_bytes) = (entries.len() + limit, entries.bytes() + limit * ENTRY_BYTES);
            let is_full = |entries: &Entries| entries.len() == full || entries.bytes() >= full_bytes;
            let bound = complete_to.as_deref().map(|last| [last, &[0]].concat());
            let to = bound.map_or_else(|| entry(tag, slice + 1, b""), |bound| entry(tag, slice, &bound));
            self.state.visit(&entry(tag, slice, &from), &to, &mut |entry, sum| {
                entries.push(&entry[PREFIX_BYTES..], Some(sum));
                !is_full(&entries)
            })?;
            if is_full(&entries) {
                complete_to = Some(entries.get(entries.len() - 1).0.to_vec());
            }
            if (tag, slice) == (tag::OWN, oldest) {
                of_oldest = entries.len();
            }
        }
        let at = |index: &u32| entries.get(*index as usize);
        let is_complete = |index: &usize| complete_to.as_deref().is_none_or(|last| entries.get(*index).0 <= last);
        for sums in entries.sorted((0..entries.len()).filter(is_complete)).chunk_by(|a, b| at(a).0 == at(b).0) {
            let bytes = at(&sums[0]).0;
            let key = K::decode(bytes).map_err(|error| self.state.undecodable(bytes, error))?;
            let parts = sums.iter().filter_map(|index| at(index).1);
            let sum = scope.attempt_at(end - 1, &key, |_| merged((&self.state, &self.adder), bytes, parts))?.flatten();
            if is_firm && (sums[0] as usize) < of_oldest {
                self.state.remove(entry(tag::OWN, oldest, bytes));
            }
            let standing = if is_firm { Standing::Firm } else { Standing::Tentative(self.id(bytes, end)) };
            sum.map_or(Ok(()), |sum| self.tell(scope, key, end, (sum, true), standing))?;
        }
        if complete_to.is_none() && !self.has_kept {
            self.slices.remove(&oldest);
        }
        let was_stored = self.forgotten < self.progress.0;
        self.progress = (end, complete_to);
        let progress = self.state.encoded(message_pack(), b"", &self.progress)?;
        self.state.put(vec![tag::PROGRESS], progress, false);
        self.forget_up_to(if is_firm { end } else { self.forgotten }, was_stored)
    }

    /// Removes some of the entries that no window after this one has.
    pub(super) fn forget_some(&mut self, end: i64) -> Result<()> {
        let oldest = self.shape.oldest_slice(end);
        let (tag, named, ends) = match self.slices.contains(&oldest) {
            true => (tag::OWN, oldest, &mut self.slices),
            false => (tag::EXTRA, end, &mut self.own_sums),
        };
        let from = self.forgetting.take().filter(|from| from.starts_with(&entry(tag, named, b"")));
        let from = from.unwrap_or_else(|| entry(tag, named, b""));
        let found = self.state.scan(&from, &entry(tag, named + 1, b""), PIECE)?;
        self.forgetting = found.get(PIECE - 1).map(|(last, _)| last.clone());
        if self.forgetting.is_none() {
            ends.remove(&named);
        }
        found.into_iter().for_each(|(entry, _)| self.state.remove(entry));
        self.forget_up_to(end, self.forgotten < self.progress.0)
    }

    fn forget_up_to(&mut self, end: i64, was_stored: bool) -> Result<()> {
        self.forgotten = self.forgotten.max(end);
        match self.forgotten < self.progress.0 {
            true => self.state.put_long(FORGOTTEN.to_vec(), &self.forgotten, !was_stored),
            false if was_stored => self.state.remove_long(FORGOTTEN.to_vec()),
            false => Ok(()),
        }
    }
}
