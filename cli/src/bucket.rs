//! Opens the bucket of a broker's archive, or of a table. Only the program links the library for buckets.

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

#[cfg(feature = "cloud")]
pub(crate) use flowstone_bucket::open_table;

/// Refuses a table in a bucket.
#[cfg(not(feature = "cloud"))]
pub(crate) fn open_table(
    url: &str,
    _: &[(&str, String)],
) -> flowstone_tables::Result<Arc<dyn flowstone_tables::Files>> {
    Err(flowstone_tables::ErrorKind::Settings.because(format!("{url} needs a build with the feature `cloud`")))
}
