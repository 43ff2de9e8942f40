//! The error type shared by all gRPC services: a stable code, a kind (retriable, abortable or fatal) and a readable
//! message.

use std::fmt;

use crate::ids::{BrokerId, PartitionId};
use crate::pb;

pub use crate::pb::ErrorCode;

/// What a caller may do about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ErrorKind {
    /// The same request may succeed later, on this broker or on the leader named in the error.
    Retriable,
    /// The current transaction or consumer group membership is no longer valid. The client can recover by aborting the
    /// transaction or rejoining the group.
    Abortable,
    /// The same request can never succeed.
    Fatal,
}

impl ErrorKind {
    /// Returns the name of the kind, in lower case.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Retriable => "retriable",
            Self::Abortable => "abortable",
            Self::Fatal => "fatal",
        }
    }

    /// Converts the kind into its protobuf form.
    pub const fn to_pb(self) -> pb::ErrorKind {
        match self {
            Self::Retriable => pb::ErrorKind::Retriable,
            Self::Abortable => pb::ErrorKind::Abortable,
            Self::Fatal => pb::ErrorKind::Fatal,
        }
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl ErrorCode {
    /// Returns whether errors with this code are retriable, abortable or fatal.
    pub const fn kind(self) -> ErrorKind {
        match self {
            Self::NotLeader
            | Self::LeaderNotReady
            | Self::NoLeader
            | Self::TimedOut
            | Self::ShuttingDown
            | Self::Overloaded
            | Self::DiskFull
            | Self::SpaceFull
            | Self::StorageFailed
            | Self::Unauthenticated
            | Self::NotCoordinator
            | Self::UnstableOffsets
            | Self::IndexNotReady
            | Self::ConcurrentTransactions => ErrorKind::Retriable,
            Self::TransactionAborted | Self::StaleMemberEpoch | Self::UnknownMember | Self::NotAssigned => {
                ErrorKind::Abortable
            }
            // The request has no defect that the caller could fix, but the broker cannot promise that a retry succeeds.
            // An internal error must be visible, not retried until a timeout hides it.
            Self::Unspecified
            | Self::Internal
            | Self::InvalidRequest
            | Self::Unsupported
            | Self::MessageTooLarge
            | Self::PermissionDenied
            | Self::UnknownTopic
            | Self::UnknownPartition
            | Self::TopicAlreadyExists
            | Self::InvalidTopicName
            | Self::InvalidPartitions
            | Self::InvalidReplicationFactor
            | Self::InvalidConfig
            | Self::InternalTopic
            | Self::TopicReadOnly
            | Self::NotAMirror
            | Self::UnexpectedOffset
            | Self::RecordsLost
            | Self::KeyChanged
            | Self::UnknownKey
            | Self::UnknownBackup
            | Self::UnknownSubject
            | Self::UnknownSchemaVersion
            | Self::UnknownSchema
            | Self::SubjectDeleted
            | Self::SubjectNotDeleted
            | Self::SchemaVersionDeleted
            | Self::SchemaVersionNotDeleted
            | Self::IncompatibleSchema
            | Self::InvalidSchema
            | Self::SchemaTooLarge
            | Self::InvalidSubject
            | Self::SchemaChangeRefused
            | Self::SchemaReferenced
            | Self::UnknownQueue
            | Self::QueueAlreadyExists
            | Self::LockLost
            | Self::QueueFull
            | Self::TopicProtected
            | Self::TopicDeletionDisabled
            | Self::UnknownSpace
            | Self::SpaceAlreadyExists
            | Self::PolicyViolation
            | Self::CorruptBatch
            | Self::InvalidRecord
            | Self::BatchTooLarge
            | Self::InvalidTimestamp
            | Self::UnsupportedCompression
            | Self::OffsetOutOfRange
            | Self::LogDiverged
            | Self::CorruptLog
            | Self::Quarantined
            | Self::OutOfOrderSequence
            | Self::UnknownProducer
            | Self::ProducerFenced
            | Self::ProducerExpired
            | Self::DuplicateSequence
            | Self::UnknownGroup
            | Self::InvalidGroup
            | Self::FencedInstance
            | Self::GroupNotEmpty
            | Self::GroupFull
            | Self::InvalidPattern
            | Self::OffsetMetadataTooLarge
            | Self::InvalidTransactionState
            | Self::InvalidTransactionalId
            | Self::InvalidTransactionTimeout
            | Self::UnknownTransaction => ErrorKind::Fatal,
        }
    }

    /// Returns the stable name of the code, such as `UNKNOWN_TOPIC`.
    pub fn as_str(self) -> &'static str {
        let name = self.as_str_name();
        name.strip_prefix("ERROR_CODE_").unwrap_or(name)
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The error of a request, as sent in a response or a gRPC status.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Error {
    /// Code that identifies the error.
    pub code: ErrorCode,
    /// Whether the error is retriable, abortable or fatal. The kind is normally derived from the error code. For a
    /// received error whose code this release does not know, it is the kind that the sender reported.
    pub kind: ErrorKind,
    /// Human-readable message: what is wrong and what to do about it.
    pub message: String,
    /// The topic that the error is about.
    pub topic: Option<String>,
    /// The partition that the error is about.
    pub partition: Option<PartitionId>,
    /// The partition's leader, with the address of its client listener.
    pub leader_hint: Option<(BrokerId, String)>,
}

impl Error {
    /// Creates an error with this code. The message must state what is wrong and what to do about it.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, kind: code.kind(), message: message.into(), topic: None, partition: None, leader_hint: None }
    }

    /// Creates the error that ends a request or a stream because the broker is shutting down.
    pub fn shutting_down() -> Self {
        Self::new(
            ErrorCode::ShuttingDown,
            "this broker is shutting down; use another broker, or try again when it is back",
        )
    }

    /// Adds the topic that the error is about.
    #[must_use]
    pub fn with_topic(mut self, topic: impl Into<String>) -> Self {
        self.topic = Some(topic.into());
        self
    }

    /// Adds the partition that the error is about.
    #[must_use]
    pub fn with_partition(mut self, partition: PartitionId) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Adds the partition's leader, with the address of its client listener.
    #[must_use]
    pub fn with_leader(mut self, broker: BrokerId, address: impl Into<String>) -> Self {
        self.leader_hint = Some((broker, address.into()));
        self
    }

    /// Returns whether the error is retriable, abortable or fatal.
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns whether the same request may succeed later.
    pub fn is_retriable(&self) -> bool {
        self.kind == ErrorKind::Retriable
    }

    /// Converts the error into the protobuf `ErrorDetail` that responses carry.
    pub fn to_detail(&self) -> pb::ErrorDetail {
        pb::ErrorDetail {
            code: self.code.into(),
            kind: self.kind.to_pb().into(),
            message: self.message.clone(),
            topic: self.topic.clone().unwrap_or_default(),
            partition: self.partition.map(PartitionId::get),
            leader_hint: self
                .leader_hint
                .as_ref()
                .map(|(broker, address)| pb::BrokerAddress { broker_id: broker.get(), address: address.clone() }),
        }
    }

    /// Converts a protobuf `ErrorDetail` into an error. An unknown code becomes [`ErrorCode::Unspecified`], but the
    /// sender's error kind is preserved.
    pub fn from_detail(detail: &pb::ErrorDetail) -> Self {
        let code = detail.code();
        let kind = match detail.kind() {
            pb::ErrorKind::Retriable => ErrorKind::Retriable,
            pb::ErrorKind::Abortable => ErrorKind::Abortable,
            pb::ErrorKind::Fatal => ErrorKind::Fatal,
            pb::ErrorKind::Unspecified => code.kind(),
        };
        Self {
            code,
            kind,
            message: detail.message.clone(),
            topic: (!detail.topic.is_empty()).then(|| detail.topic.clone()),
            partition: detail.partition.map(PartitionId::new),
            leader_hint: detail.leader_hint.as_ref().map(|hint| (BrokerId::new(hint.broker_id), hint.address.clone())),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        match (&self.topic, self.partition) {
            (Some(topic), Some(partition)) => write!(f, " (topic {topic}, partition {partition})")?,
            (Some(topic), None) => write!(f, " (topic {topic})")?,
            (None, Some(partition)) => write!(f, " (partition {partition})")?,
            (None, None) => {}
        }
        if let Some((broker, address)) = &self.leader_hint {
            write!(f, " (leader: broker {broker} at {address})")?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_code_keeps_kind_of_sender() {
        let detail = pb::ErrorDetail {
            code: 9999,
            kind: pb::ErrorKind::Retriable.into(),
            message: "from the future".into(),
            ..Default::default()
        };
        let error = Error::from_detail(&detail);
        assert_eq!((error.code, error.kind()), (ErrorCode::Unspecified, ErrorKind::Retriable));
    }

    #[test]
    fn error_codes_have_stable_names() {
        assert_eq!(ErrorCode::UnknownTopic.as_str(), "UNKNOWN_TOPIC");
        assert_eq!(ErrorCode::OffsetOutOfRange.to_string(), "OFFSET_OUT_OF_RANGE");
    }

    #[test]
    fn display_names_topic_partition_and_leader() {
        let error = Error::new(ErrorCode::NotLeader, "not the leader, ask it")
            .with_topic("orders")
            .with_partition(PartitionId::new(3))
            .with_leader(BrokerId::new(2), "127.0.0.1:7170");
        assert_eq!(
            error.to_string(),
            "not the leader, ask it (topic orders, partition 3) (leader: broker 2 at 127.0.0.1:7170)"
        );
    }
}
