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
//! Other code that serves only an older release has a comment that begins with `COMPAT` and names that release. See
//! `docs/internals/compatibility.md`.

mod gate;
pub mod gates;
mod releases;

pub use gate::FeatureGate;
pub use releases::{RELEASES, Release};

/// Highest feature level that this release supports.
pub const NEWEST: u32 = 7;

/// Lowest feature level for which an upgraded cluster waits, so that its brokers can go back to the older release.
pub const FIRST_WITH_WAIT: u32 = 4;
