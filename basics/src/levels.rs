//! Feature levels, which keep a cluster from writing new data formats until all its brokers can read them.
//!
//! A cluster's feature level is one that every registered broker supports. A new stored format, or a message that older
//! brokers would misinterpret, is used only once the cluster reaches its level. Reading is not gated: a release reads
//! everything up to [`NEWEST`].
//!
//! [`gates`] lists what waits for a level, and [`RELEASES`] says which release brought which level. The module depends on
//! nothing, so that brokers and clients can both use it. It does not know a cluster's level or when that rises: the
//! metadata does.
//!
//! Brokers serve only from [`OLDEST_SERVED`] on, and migrate older data first. Code that reads what only an older release
//! wrote has a comment that begins with `STORED` and names that release. See `docs/internals/compatibility.md`.

mod gate;
pub mod gates;
mod releases;

pub use gate::FeatureGate;
pub use releases::{RELEASES, Release};

/// Highest feature level that this release supports.
pub const NEWEST: u32 = 7;

/// Lowest feature level at which brokers serve: that of the last release. A cluster below it is migrated at its start.
pub const OLDEST_SERVED: u32 = 6;
