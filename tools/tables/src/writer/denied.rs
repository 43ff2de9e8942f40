//! What a writer does with a record whose schema it may not read.
//!
//! The writer may lack a permission that it needs for all records, and their rows would have no columns for ever. Or one
//! producer has named a schema that is not the topic's, which must not hold the table up.

use flowstone_registry::{Part, Registry, Version};
use flowstone_tables::{Error, ErrorKind};

use super::settings::Settings;

/// Returns whether such a record is a bad one. If not, the writer waits for the permission.
pub(super) async fn is_bad(registry: &Registry, settings: &Settings) -> bool {
    if settings.is_denied_bad {
        return true;
    }
    // Who may read the topic's subject may read all its schemas, so the refused one is none of them.
    let subject = Part::Value.subject(&settings.topic);
    registry.load_version(&subject, Version::Latest).await.is_ok()
}

/// Returns the error with which the writer waits at a record.
pub(super) fn waits_at(partition: i32, offset: i64, refusal: &Error) -> Error {
    ErrorKind::Denied.because(format!(
        "the writer may not decode the record at offset {offset} of partition {partition}: {refusal}; or start it with \
         `--denied keep`, which makes such a record a row with `_raw`"
    ))
}
