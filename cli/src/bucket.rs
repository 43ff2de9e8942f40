//! Opens the bucket of a broker's archive. Only the program links the library for buckets.

use flowstone_broker::archive::Store;
use flowstone_broker::{Config, ConfigError};
use std::sync::Arc;

/// Returns the bucket that `archive.url` names, if it names one. Reads the files of its keys, and sends no request.
#[cfg(feature = "cloud")]
pub(crate) fn open(config: &Config) -> Result<Option<Arc<dyn Store>>, ConfigError> {
    let open = || flowstone_bucket::open(&config.archive).map_err(ConfigError::Conflict);
    config.archive.is_bucket().then(open).transpose()
}

/// Returns no bucket, so that the broker refuses a bucket's URL.
#[cfg(not(feature = "cloud"))]
pub(crate) fn open(_config: &Config) -> Result<Option<Arc<dyn Store>>, ConfigError> {
    Ok(None)
}
