//! What a search knows of one partition.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_client::Error;

use crate::letters::Left;

#[derive(Debug, Default)]
pub(crate) struct Partition {
    /// By stored key.
    pub(super) hits: BTreeMap<Bytes, Hit>,
    /// What stays here; `None` unless the topic is erased only for its dead letters.
    pub(super) left: Option<Left>,
    /// The offset at which the search goes on.
    pub(super) next: i64,
    /// Why the rest of the log cannot be read.
    pub(super) damage: Option<Error>,
    /// Whether the user may not read, so that only predicted forms are found.
    pub(super) is_unread: bool,
    /// The schemas with which keys were decoded, until the search has loaded them.
    pub(super) schema_ids: Vec<i32>,
    /// Why a key with a schema could not be decoded.
    pub(super) undecoded: Option<flowstone_registry::Error>,
    /// For each named key, the text of a similar stored one.
    pub(super) similar: BTreeMap<usize, String>,
}

/// The records of one stored key that a named key stands for.
#[derive(Debug)]
pub(crate) struct Hit {
    /// Index of the named key.
    pub(crate) key: usize,
    pub(crate) records: u64,
    pub(super) last_tombstone: Option<i64>,
    /// How the stored bytes were read, for people.
    pub(super) form: String,
}

impl Partition {
    /// Returns whether the named key with this index is to be erased here.
    pub(super) fn erases(&self, key: usize) -> bool {
        self.left.as_ref().is_none_or(|left| !left.keys.contains(&key))
    }

    /// Returns the stored keys that were found, apart from those that must stay.
    pub(crate) fn erased_hits(&self) -> impl Iterator<Item = (&Bytes, &Hit)> {
        self.hits.iter().filter(|(_, hit)| self.erases(hit.key))
    }
}
