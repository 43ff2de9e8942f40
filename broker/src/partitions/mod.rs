//! Replicas of partitions on this broker: opening and closing them, and changing their Raft groups.

pub(crate) mod added_transactions;
pub(crate) mod calls;
pub(crate) mod membership;
pub(crate) mod membership_exchange;
pub(crate) mod metadata_replica;
pub(crate) mod open;
pub(crate) mod reconcile;
mod replica_settings;
pub(crate) mod unassigned_files;
