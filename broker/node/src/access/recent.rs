//! Remembers the events that have happened most recently, without duplicates.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use flowstone_protocol::Timestamp;

/// Number of different events of one kind that a broker remembers.
pub(super) const RECENT_MAX: usize = 10_000;

/// The last [`RECENT_MAX`] different events. One that happens again becomes the newest.
#[derive(Debug)]
pub(super) struct Recent<E> {
    /// The key under which `by_age` stores each event.
    positions: HashMap<Arc<E>, u64>,
    by_age: BTreeMap<u64, Entry<E>>,
    next_position: u64,
}

#[derive(Debug)]
pub(super) struct Entry<E> {
    pub(super) event: Arc<E>,
    /// Sum of the amounts with which the event was noted.
    pub(super) sum: u64,
    pub(super) last: Timestamp,
}

impl<E> Default for Recent<E> {
    fn default() -> Self {
        Self { positions: HashMap::new(), by_age: BTreeMap::new(), next_position: 0 }
    }
}

impl<E: Eq + Hash> Recent<E> {
    pub(super) fn note(&mut self, event: E, amount: u64, last: Timestamp) {
        let before = self.positions.get(&event).and_then(|position| self.by_age.remove(position));
        let (event, sum) = before.map_or_else(|| (Arc::new(event), 0), |before| (before.event, before.sum));
        self.positions.insert(Arc::clone(&event), self.next_position);
        self.by_age.insert(self.next_position, Entry { event, sum: sum.saturating_add(amount), last });
        self.next_position += 1;
        if self.by_age.len() > RECENT_MAX
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.positions.remove(&oldest.event);
        }
    }

    /// Returns the events, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry<E>> {
        self.by_age.values()
    }
}
