//! Words the errors of the source's client, and says what Kafka's error codes mean to a copier.

use std::fmt;

use flowstone_basics::text::printable;
use flowstone_kafka::ErrorCode;

use super::answers::{ErrorKind, Partition, SourceError};

/// Maximum number of characters that a message quotes from the source.
const QUOTED_MAX: usize = 300;

impl SourceError {
    pub(super) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    /// Creates an error whose message is "the source at ADDRESS", followed by `what`.
    pub(super) fn at(kind: ErrorKind, address: &str, what: impl fmt::Display) -> Self {
        Self::new(kind, format!("the source at {address} {what}"))
    }

    pub(super) fn no_leader(partition: &Partition) -> Self {
        Self::new(ErrorKind::Outdated, format!("{} has no leader at the source", named(partition)))
    }

    /// Converts an error code. `action` continues "refused to", and `permission` is the one that the action needs.
    pub(super) fn refused(address: &str, code: ErrorCode, action: impl fmt::Display, permission: &str) -> Self {
        let kind = match code {
            ErrorCode::OFFSET_OUT_OF_RANGE => ErrorKind::OutOfRange,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID | ErrorCode::INCONSISTENT_TOPIC_ID => {
                ErrorKind::TopicGone
            }
            ErrorCode::TOPIC_AUTHORIZATION_FAILED
            | ErrorCode::GROUP_AUTHORIZATION_FAILED
            | ErrorCode::CLUSTER_AUTHORIZATION_FAILED => ErrorKind::Denied,
            ErrorCode::CORRUPT_MESSAGE => ErrorKind::Damaged,
            ErrorCode::UNSUPPORTED_VERSION | ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT => ErrorKind::Unsupported,
            _ => ErrorKind::Outdated,
        };
        let remedy = match kind {
            ErrorKind::Denied => format!("; give the copier's user the permission {permission} there"),
            _ => String::new(),
        };
        Self::at(kind, address, format!("refused to {action}: {code}{remedy}"))
    }
}

pub(super) fn named(partition: &Partition) -> String {
    format!("partition {} of `{}`", partition.index, partition.topic)
}

/// Shortens a text from the source, and escapes its control characters, so that it cannot forge lines of a log.
pub(super) fn quoted(text: &str) -> String {
    printable(&text.chars().take(QUOTED_MAX).collect::<String>())
}
