//! Remembers whether a filtered table had a key before a change. A row that passes neither before nor after it then needs
//! no tombstone.

use crate::engine::{HashMap, Operator, Scope};
use crate::error::Result;
use crate::key::Key;

/// For each key whose change has not been passed on: whether the table had it.
pub(crate) struct Presence<K>(HashMap<K, bool>);

impl<K> Default for Presence<K> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<K: Key> Presence<K> {
    /// Notes whether the table has a key that is about to change. One change can cause another before it is passed on.
    pub(crate) fn note(&mut self, key: K, is_present: bool) {
        *self.0.entry(key).or_default() |= is_present;
    }

    /// Returns whether the key is known to have been absent, and forgets it.
    pub(crate) fn was_absent(&mut self, key: &K) -> bool {
        self.0.remove(key) == Some(false)
    }
}

impl<K: Key> Operator for Presence<K> {
    fn before_commit(&mut self, _: &mut Scope) -> Result<()> {
        self.0 = HashMap::default();
        Ok(())
    }

    fn changed_bytes(&self) -> usize {
        self.0.len() * 2 * (size_of::<(K, bool)>() + 16)
    }
}
