//! Backups: consistent states of the whole cluster. A backup names the objects that the partitions have uploaded, and
//! adds only the newest records.
//!
//! ```text
//!   <cluster>/backups/<number>-<random>/metadata      topics, users, ACLs and settings
//!                                       broker-<id>   the cuts, group offsets and schemas that a broker led
//!                                       manifest      written last: the file of each partition, and the earlier backups
//!   <cluster>/backups/copies/<number>-<random>        a copy of the newest manifest, which shows that it was written
//!   <cluster>/holds/<number>-<random>                 keeps a backup's objects for a restored cluster or topic
//! ```
//!
//! The newest manifest is the index of all backups. A manifest that it does not list has expired, or was written late
//! by a deposed controller. Such a backup is never offered, because a sweep may have deleted its objects.

mod adoption;
pub(crate) mod broker_file;
pub(crate) mod calls;
mod capture;
pub(crate) mod cluster;
mod compose;
pub(crate) mod controller;
pub(crate) mod expiry;
#[cfg(test)]
pub(crate) mod format_tests;
pub(crate) mod hold;
pub(crate) mod index;
pub(crate) mod keys;
mod lacking;
pub(crate) mod manifest;
mod participant;
mod progress;
pub(crate) mod reading;
mod save;
mod schedule;
pub(crate) mod timed_store;
pub(crate) mod verify;
pub(crate) mod wire;

pub use adoption::describe_cluster;
pub use broker_file::{BrokerFile, GroupOffsets, SavedCut};
pub use cluster::{Cluster, Led, Report, Timing};
pub use controller::Status;
pub use hold::{HoldFile, delete_hold, delete_hold_in, holds, read_hold, write_hold};
pub use index::{clusters, list, list_own, unfinished};
pub use manifest::{Manifest, Part, Summary};
pub use reading::{Loaded, check_kept, cuts_of, load, manifest, read_metadata};
pub use schedule::Backups;
pub use timed_store::TimedStore;
pub use verify::{Verified, verify, verify_backup};
