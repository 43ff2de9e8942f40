//! Brokers that run inside a test's process, and gRPC clients for them. The tests of the broker, the client
//! and the copier share these.
//!
//! Each edit in the broker compiles this crate again. Keep it small: a helper that only one program needs belongs into
//! that program.

#![allow(missing_docs, reason = "only tests use this crate")]

pub mod channels;
pub mod cluster;
pub mod registry;
pub mod secured;
pub mod single;

/// Setting for a test that waits for retention or compaction. Both then run every second, instead of every 30 and 15 s.
pub const QUICK_UPKEEP: (&str, &str) = ("quick upkeep", "");

/// Applies a key of the configuration, or [`QUICK_UPKEEP`].
fn configure(config: &mut flowstone_broker::Config, key: &str, value: &str) {
    if (key, value) == QUICK_UPKEEP {
        config.storage.upkeep_every = Some(std::time::Duration::from_secs(1));
    } else {
        config.set_key(key, value).expect("a valid key");
    }
}
