//! State of a shard's search for vanished files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use flowstone_storage::vanished::Seen;

use crate::shard::config::ShardsConfig;
use crate::vanished::Rescue;

/// Replicas are named by their position in the shard's table.
#[derive(Debug, Default)]
pub(crate) struct FileWatch {
    /// Time of the next look; `None` while one runs, or if the shard does not look.
    pub(crate) at: Option<Instant>,
    pub(crate) is_looking: bool,
    /// The replica with which the next look begins.
    pub(crate) next: usize,
    pub(crate) seen: Vec<Seen>,
    /// The open files of the replicas that have failed, until these are opened or closed.
    pub(crate) rescues: BTreeMap<u32, Arc<Rescue>>,
    /// Advice for the operator while the data directory is away.
    pub(crate) away: Option<String>,
}

impl FileWatch {
    pub(crate) fn new(config: &ShardsConfig, now: Instant) -> Self {
        Self { at: config.watch_files_every.map(|every| now + every), ..Self::default() }
    }
}
