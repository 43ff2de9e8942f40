//! The settings that guard topics against mistakes, and their refusals. Brokers enforce them; clients use the same
//! errors to fail a dry run.

use crate::{Error, ErrorCode};

/// Name of the topic setting that protects a topic's records.
pub const PROTECTED: &str = "flowstone.protected";

/// Name of the cluster's setting that forbids all deletions of topics if it is `false`.
pub const DELETE_TOPIC_ENABLE: &str = "delete.topic.enable";

/// Returns the error for a request that the protection of `topic` forbids. `forbidden` is a clause, such as "it cannot
/// be deleted".
pub fn protected(topic: &str, forbidden: &str) -> Error {
    let text = format!(
        "topic `{topic}` is protected, so {forbidden}; to end its protection: flowstone topic alter {topic} -c \
         {PROTECTED}=false"
    );
    Error::new(ErrorCode::TopicProtected, text).with_topic(topic)
}

/// Checks that `topic` may be deleted. `is_disabled` tells whether the cluster forbids all deletions.
///
/// # Errors
/// `TOPIC_DELETION_DISABLED` or `TOPIC_PROTECTED`.
pub fn check_deletion(topic: &str, is_protected: bool, is_disabled: bool) -> Result<(), Error> {
    if is_disabled {
        let text = format!(
            "topic `{topic}` cannot be deleted, because the cluster has `{DELETE_TOPIC_ENABLE}=false`; to allow \
             deletions: flowstone cluster config unset {DELETE_TOPIC_ENABLE}"
        );
        return Err(Error::new(ErrorCode::TopicDeletionDisabled, text).with_topic(topic));
    }
    if is_protected { Err(protected(topic, "it cannot be deleted")) } else { Ok(()) }
}

/// Checks that the partitions of `topic` may be trimmed.
///
/// # Errors
/// `TOPIC_PROTECTED`.
pub fn check_trim(topic: &str, is_protected: bool) -> Result<(), Error> {
    if is_protected { Err(protected(topic, "it cannot be trimmed")) } else { Ok(()) }
}

/// Checks that a partition of `topic` may go from `before` to `after` replicas.
///
/// # Errors
/// `TOPIC_PROTECTED`.
pub fn check_replicas(topic: &str, is_protected: bool, before: usize, after: usize) -> Result<(), Error> {
    if is_protected && after < before {
        return Err(protected(topic, &format!("its replicas cannot go from {before} to {after}")));
    }
    Ok(())
}
