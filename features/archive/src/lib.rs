//! Records in a directory or a bucket: uploads, backups, sweeps and restores.
//!
//! Guarantees:
//! - An object is durable before a catalog or a backup names it, and is never changed. A lost one may be put again.
//! - Only a sweep deletes objects, and none that a catalog, a backup or a hold names or may come to name.
//!
//! This crate must not depend on a runtime, sockets, threads or clocks. Its procedures reach the outside through
//! [`Store`], [`Env`] and the replicas' handles, so the simulator runs the same code as a broker.
//!
//! Reading order: [`store`] and [`names`] (the files), [`object`] (their format), [`upload`] (what a partition's leader
//! does), [`read`]; then backups, sweeps, losses and restores. `docs/internals/archive.md` explains the design.

#![forbid(unsafe_code)]

pub mod backup;
pub mod cache;
mod directory;
pub mod env;
pub mod erasures;
pub mod inspect;
mod loss;
pub mod names;
mod noticed;
pub mod object;
pub mod read;
pub mod restore;
pub mod store;
mod sweep;
#[cfg(test)]
mod testing;
pub mod upload;

pub use directory::DirectoryStore;
pub use env::Env;
pub use noticed::Noticed;
pub use store::{Listed, Request, Store, StoreError};
pub use upload::{Leader, PartitionBackup, PartitionCut, UploadSettings, UploadStatus, Uploads};
