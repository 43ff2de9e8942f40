//! [`State`]: the limits and threads that all reads share, and the requests that writes remember.

use std::sync::OnceLock;

use flowstone_registry::{Registry, Remote, SchemaCache};

use super::memory;
use super::once::Remembered;
use super::shelf::Shelf;
use super::slots::Slots;
use super::tasks::SearchThreads;
use crate::Limits;

/// What all reads and writes on one broker share.
pub(crate) struct State {
    pub(crate) streams: Slots,
    pub(crate) searches: Slots,
    pub(super) memory: Slots,
    pub(super) shelf: Shelf,
    pub(super) search_threads: SearchThreads,
    pub(super) remembered: Remembered,
    /// The parsed schemas of the cluster's registry.
    pub(super) schemas: SchemaCache,
    /// The registry that is used instead of the cluster's, and the schemas that were loaded from it.
    pub(crate) other_registry: OnceLock<(Remote, Registry)>,
}

impl State {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            streams: Slots::new("reads (limits.http_streams)", limits.streams),
            searches: Slots::new("searches (limits.http_searches)", limits.searches),
            memory: memory::budget(),
            shelf: Shelf::default(),
            search_threads: SearchThreads::default(),
            remembered: Remembered::default(),
            schemas: SchemaCache::default(),
            other_registry: OnceLock::new(),
        }
    }
}
