//! Erases many keys from a partition, which needs no index. A [`Search`] counts their records in the log, and a [`Plan`]
//! decides which keys get a tombstone, and where each erasure ends.

mod plan;
mod search;
#[cfg(test)]
mod tests;

pub use self::plan::{Partition, Plan, lacking_tombstone, tombstones};
pub use self::search::Search;
