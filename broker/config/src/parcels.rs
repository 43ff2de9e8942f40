//! Settings of the bucket for parcels.

use super::archive::{self, ArchiveConfig};

/// Settings of parcels: section `[parcels]`, and the key `limits.parcel_bytes`.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct ParcelsConfig {
    /// The bucket or the directory. The fields for the archive's memory and rate are unused.
    pub store: ArchiveConfig,
    /// Memory for this broker's own parcels and for those that it has loaded, in bytes.
    pub memory_bytes: usize,
}

impl ParcelsConfig {
    /// Rewrites a message about the archive's store, which parcels share, so that it names the keys of `[parcels]`.
    pub fn reword(message: &str) -> String {
        let keys = ["url", "endpoint", "region", "virtual_hosted", "kms_key", "ca", "credentials"];
        let message = keys
            .iter()
            .fold(message.to_owned(), |text, key| text.replace(&format!("archive.{key}"), &format!("parcels.{key}")));
        message.replace("the archive's", "the parcels'").replace("the archive ", "the parcels' store ")
    }
}

/// Parses `parcels.url`.
pub(super) fn parcels_url(text: &str) -> Result<String, String> {
    archive::archive_url(text).map_err(|why| ParcelsConfig::reword(&why))
}
