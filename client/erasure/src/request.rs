//! What a caller wants erased.

use std::collections::HashSet;

use flowstone_registry::Registry;

use crate::key::Key;
use crate::key_file::{self, Account};

/// The topics and keys of an [`Eraser`](crate::Eraser).
#[derive(Clone, Debug)]
#[must_use]
pub struct Request {
    pub(crate) topics: Vec<String>,
    pub(crate) keys: Vec<Key>,
    pub(crate) has_dead_letters: bool,
    pub(crate) registry: Option<Registry>,
    pub(crate) key_file: Option<Account>,
}

impl Request {
    /// Maximum number of keys in one request.
    pub const KEYS_MAX: usize = key_file::KEYS_MAX;

    /// Each of `topics` is a name, or a regular expression for whole names. A repeated key counts once.
    pub fn new(topics: impl IntoIterator<Item = impl Into<String>>, keys: impl IntoIterator<Item = Key>) -> Self {
        let mut seen = HashSet::new();
        let keys = keys.into_iter().filter(|key| seen.insert(key.bytes.clone())).collect();
        let topics = topics.into_iter().map(Into::into).collect();
        Self { topics, keys, has_dead_letters: true, registry: None, key_file: None }
    }

    /// Sets whether the dead-letter topics of the topics' queues are included, as they are by default.
    pub fn dead_letters(self, has_dead_letters: bool) -> Self {
        Self { has_dead_letters, ..self }
    }

    /// Sets the account of the file that the keys came from, if any. The report and the receipt then show it.
    pub fn key_file(self, key_file: Option<Account>) -> Self {
        Self { key_file, ..self }
    }

    /// Takes the schemas of keys from this registry, and not from the cluster's.
    pub fn registry(self, registry: Registry) -> Self {
        Self { registry: Some(registry), ..self }
    }
}
