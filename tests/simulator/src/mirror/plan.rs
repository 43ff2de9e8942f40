//! Settings of a run with a mirror.

use std::time::Duration;

/// Settings of a run's mirrors.
#[derive(Debug, Clone)]
pub struct MirrorPlan {
    /// Number of copiers that run at the same time.
    pub copiers: usize,
    /// How the mirrors end; `None` if they do not.
    pub promotion: Option<Promotion>,
    /// Time at which the operator first tries the promotion.
    pub promotion_at: Duration,
    /// Whether the group commits an offset of its own at the destination.
    pub has_own_offset: bool,
    /// Size of a fetch.
    pub fetch_bytes: usize,
    /// Size of an append.
    pub append_bytes: usize,
    /// Limit on the bytes that a copier fetches. A low one keeps the mirrors behind.
    pub bytes_per_second: Option<u64>,
    /// Whether a source that loses records returns as from a copy of its disk. Copiers then see only one epoch, and reach
    /// the source again only after it has written on.
    pub returns_from_copy: bool,
}

/// How an operator promotes the mirrors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Promotion {
    /// Without contacting the source.
    Forced,
    /// Once the mirrors have everything.
    Planned {
        /// Whether the source's clients are stopped first.
        stops_clients: bool,
        /// Whether the source's topics are frozen first.
        freezes: bool,
    },
}
