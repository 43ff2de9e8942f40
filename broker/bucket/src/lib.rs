//! The archive, or a table, in a bucket of S3, Google Cloud Storage or Azure.
//!
//! The library `object_store` builds and signs the requests. This crate gives it keys and connections, and decides
//! what is retried. It asks a cloud's metadata service only if `archive.credentials` is `platform`.
#![forbid(unsafe_code)]

mod cause;
mod clouds;
mod credentials;
mod refusal;
mod requests;
mod session;
mod soft_deleted;
mod store;
mod table;
mod table_buckets;
#[cfg(test)]
mod tests;
mod transport;

use std::sync::Arc;

use flowstone_archive::Store;
use flowstone_broker_config::ArchiveConfig;

use self::session::Session;
use self::store::Bucket;
pub use self::table_buckets::for_tables;

/// Returns the store for the bucket in `config`, which has passed the checks of the broker's configuration. Reads the
/// credentials and the CAs, but sends no request. Needs no runtime: the store has threads of its own.
///
/// # Errors
/// Says which key of the configuration is wrong, and why.
pub fn open(config: &ArchiveConfig) -> Result<Arc<dyn Store>, String> {
    let session = Session::open(config, Arc::new(|name| std::env::var(name).ok()))?;
    Ok(Arc::new(Bucket::new(session)?))
}
