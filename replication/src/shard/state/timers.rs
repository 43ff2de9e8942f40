//! Timers of a shard.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::archive::KeptLocal;
use crate::shard::config::ShardsConfig;

/// Number of subsets into which a shard divides its replicas for checking log retention. It checks one subset at a
/// time, to spread the work.
pub(crate) const RETENTION_SLICES: u32 = 32;

/// Deadlines of a shard's timers, and lists of the replicas that wait for each timer. The lists hold indexes into the
/// shard's replica table. By the time a timer fires, such an index may belong to a different replica, because table
/// entries are reused.
#[derive(Debug)]
pub(crate) struct Timers {
    pub(crate) tick_at: Option<Instant>,
    pub(crate) relaxed_at: Option<Instant>,
    pub(crate) relaxed: Vec<u32>,
    pub(crate) probe_at: Option<Instant>,
    pub(crate) full: Vec<u32>,
    pub(crate) reopen: Vec<u32>,
    pub(crate) retention_at: Option<Instant>,
    pub(crate) retention_slice: u32,
    pub(crate) retention_step: Duration,
    pub(crate) abandoned_at: Option<Instant>,
    /// Time until which replicas may delete archived segments.
    pub(crate) offload_until: Option<Instant>,
    /// Records that replicas must not delete during that time either.
    pub(crate) kept_local: Arc<KeptLocal>,
    /// Free disk space at the last check of retention. It is measured only while replicas may delete archived segments.
    pub(crate) available_bytes: u64,
}

impl Timers {
    pub(crate) fn new(config: &ShardsConfig) -> Self {
        Self {
            tick_at: None,
            relaxed_at: None,
            relaxed: Vec::new(),
            probe_at: None,
            full: Vec::new(),
            reopen: Vec::new(),
            retention_at: None,
            retention_slice: 0,
            retention_step: (config.retention_every / RETENTION_SLICES).max(Duration::from_millis(1)),
            abandoned_at: None,
            offload_until: None,
            kept_local: Arc::default(),
            available_bytes: u64::MAX,
        }
    }
}
