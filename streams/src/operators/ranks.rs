//! Decides which changes of a shuffled table count, if a key has records in several partitions of its source.
//!
//! Within one partition the order decides. Among partitions, the one with the key's latest time wins, and of equal ones
//! the higher partition. That does not depend on how they interleave, and needs only a note of the winner.

use crate::engine::{Keyed, Operator, Scope, State, Tick, Timer};
use crate::error::Result;
use crate::key::Key;

/// The kind of the store.
pub(crate) const KIND: &str = "order of a table's changes";
/// A note is kept until all partitions are this far past its time. Only a record that lies further behind its partition
/// could still lose against it.
const KEPT_FOR: i64 = 3_600_000;

/// For each key with recent changes: the latest time of one, and its partition.
pub(crate) struct Ranks<K>(Keyed<K, (i64, i32)>);

impl<K: Key> Ranks<K> {
    pub(crate) fn open(state: State) -> Result<Self> {
        Keyed::open(state).map(Self)
    }

    /// Returns whether a change from this partition of the source replaces the key's value.
    pub(crate) fn admits(&mut self, scope: &Scope, key: &K, partition: i32) -> Result<bool> {
        let rank = (scope.moment.time, partition);
        self.0.update(key, |entry, _| {
            let (time, winner) = entry.value.map_or(rank, |known| known.max(rank));
            // In a run with an end, a note could go only with the whole store.
            let due = (!scope.is_once).then_some(time + KEPT_FOR + 1);
            (entry.value, entry.due[Timer::Event as usize]) = (Some((time, winner)), due);
            Ok(winner == partition)
        })
    }
}

impl<K: Key> Operator for Ranks<K> {
    fn is_due(&mut self, tick: Tick) -> bool {
        self.0.is_due(Tick { time: tick.firm, ..tick })
    }

    fn tick(&mut self, _: &mut Scope, tick: Tick) -> Result<()> {
        self.0.fire(Tick { time: tick.firm, ..tick }, |_, _, _, entry, _| {
            entry.value = None;
            Ok(())
        })
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        self.0.seal()
    }

    fn changed_bytes(&self) -> usize {
        self.0.changed_bytes()
    }
}
