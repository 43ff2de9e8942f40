//! Opens the buckets of a broker's archive and parcels, or of a table. Only the program links the library for buckets.

use flowstone_broker::archive::Store;
use flowstone_broker::{Config, ConfigError};
use std::sync::Arc;

/// The buckets that a broker's configuration names.
#[derive(Default)]
pub(crate) struct Opened {
    pub(crate) archive: Option<Arc<dyn Store>>,
    pub(crate) parcels: Option<Arc<dyn Store>>,
}

/// Returns the buckets of `archive.url` and `parcels.url`. Reads the files of their keys, and sends no request.
#[cfg(feature = "cloud")]
pub(crate) fn open(config: &Config) -> Result<Opened, ConfigError> {
    use flowstone_broker::config::{ArchiveConfig, ParcelsConfig};
    let open = |store: &ArchiveConfig| store.is_bucket().then(|| flowstone_bucket::open(store)).transpose();
    Ok(Opened {
        archive: open(&config.archive).map_err(ConfigError::Conflict)?,
        parcels: open(&config.parcels.store).map_err(|why| ConfigError::Conflict(ParcelsConfig::reword(&why)))?,
    })
}

/// Returns no bucket, so that the broker refuses a bucket's URL.
#[cfg(not(feature = "cloud"))]
pub(crate) fn open(_config: &Config) -> Result<Opened, ConfigError> {
    Ok(Opened::default())
}

#[cfg(feature = "cloud")]
pub(crate) use flowstone_bucket::for_tables;
#[cfg(not(feature = "cloud"))]
pub(crate) use without_cloud::for_tables;

#[cfg(not(feature = "cloud"))]
mod without_cloud {
    use flowstone_tables::{BucketAdvice, Buckets, ErrorKind, Files, Request, Result, Unsigned};
    use std::sync::Arc;

    /// Returns buckets that refuse every table and every signature.
    pub(crate) fn for_tables(_: Vec<(&'static str, String)>) -> Arc<dyn Buckets> {
        Arc::new(NoBuckets)
    }

    struct NoBuckets;

    impl Buckets for NoBuckets {
        fn open(&self, url: &str, _: &BucketAdvice) -> Result<Arc<dyn Files>> {
            Err(ErrorKind::Settings.because(format!("{url} needs a build with the feature `cloud`")))
        }

        /// Keys from a catalog would not help, so none are asked for.
        fn has_keys(&self) -> bool {
            true
        }

        fn sign<'a>(&'a self, _: Unsigned<'a>) -> Request<'a, Vec<(String, String)>> {
            Box::pin(async {
                Err(ErrorKind::Settings.because("signed requests need a build with the feature `cloud`"))
            })
        }
    }
}
