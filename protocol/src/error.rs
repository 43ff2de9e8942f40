//! The error type shared by all gRPC services: a stable code, a kind (retriable, abortable or fatal) and a readable
//! message.

use std::fmt;

use prost::Message;
use prost::bytes::Bytes;
use prost_types::Any;
use tonic::{Code, Status};
use tonic_types::pb::Status as RpcStatus;

use crate::ids::{BrokerId, PartitionId};
use crate::pb;

pub use crate::pb::ErrorCode;

/// Maximum size of the error message in a gRPC status, in bytes. The status is sent in HTTP/2 headers, which together
/// must stay below 8 KiB, the smallest limit of gRPC libraries. These headers contain the message three times: once
/// percent-encoded in its own header, and twice in the base64-encoded details.
pub const STATUS_MESSAGE_BYTES_MAX: usize = 1 << 10;
/// Maximum size of a topic name or an address in a gRPC status, in bytes. Every valid name and address is shorter than
/// this limit.
pub const STATUS_NAME_BYTES_MAX: usize = 512;
/// Suffix that marks a truncated text.
const CUT_MARK: &str = "...";
/// Type URL of the error detail in a `google.rpc.Status`.
const DETAIL_TYPE: &str = "type.googleapis.com/flowstone.v1.ErrorDetail";
/// Bytes allowed for the fixed parts of a gRPC status: header names, numeric fields and [`DETAIL_TYPE`].
const STATUS_OVERHEAD_BYTES: usize = 512;

const _: () = assert!(
    STATUS_MESSAGE_BYTES_MAX * 3
        + (2 * STATUS_MESSAGE_BYTES_MAX + 2 * STATUS_NAME_BYTES_MAX) * 4 / 3
        + STATUS_OVERHEAD_BYTES
        < 8 << 10
);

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
            | Self::StorageFailed
            | Self::Unauthenticated
            | Self::NotCoordinator
            | Self::UnstableOffsets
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

    /// Returns the best matching gRPC status code.
    pub const fn status_code(self) -> Code {
        match self {
            Self::UnknownTopic
            | Self::UnknownPartition
            | Self::UnknownGroup
            | Self::UnknownMember
            | Self::UnknownTransaction => Code::NotFound,
            Self::TopicAlreadyExists | Self::DuplicateSequence => Code::AlreadyExists,
            Self::PermissionDenied | Self::InternalTopic => Code::PermissionDenied,
            Self::Unauthenticated => Code::Unauthenticated,
            Self::Unsupported => Code::Unimplemented,
            Self::InvalidRequest
            | Self::InvalidTopicName
            | Self::InvalidPartitions
            | Self::InvalidReplicationFactor
            | Self::InvalidConfig
            | Self::CorruptBatch
            | Self::InvalidRecord
            | Self::BatchTooLarge
            | Self::InvalidTimestamp
            | Self::MessageTooLarge
            | Self::UnsupportedCompression
            | Self::InvalidGroup
            | Self::InvalidPattern
            | Self::OffsetMetadataTooLarge
            | Self::InvalidTransactionalId
            | Self::InvalidTransactionTimeout => Code::InvalidArgument,
            Self::OffsetOutOfRange => Code::OutOfRange,
            Self::LogDiverged | Self::CorruptLog | Self::Quarantined => Code::DataLoss,
            Self::NotLeader
            | Self::LeaderNotReady
            | Self::NoLeader
            | Self::ShuttingDown
            | Self::StorageFailed
            | Self::NotCoordinator
            | Self::UnstableOffsets => Code::Unavailable,
            Self::TimedOut => Code::DeadlineExceeded,
            Self::Overloaded | Self::DiskFull | Self::GroupFull => Code::ResourceExhausted,
            Self::OutOfOrderSequence
            | Self::UnknownProducer
            | Self::ProducerExpired
            | Self::GroupNotEmpty
            | Self::NotAssigned
            | Self::InvalidTransactionState => Code::FailedPrecondition,
            Self::ProducerFenced
            | Self::StaleMemberEpoch
            | Self::FencedInstance
            | Self::ConcurrentTransactions
            | Self::TransactionAborted => Code::Aborted,
            Self::Unspecified | Self::Internal => Code::Internal,
        }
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

    /// Converts the error into a gRPC status: the matching status code, the message, and details. As gRPC libraries
    /// expect, the details are a `google.rpc.Status` with the same code and message and a [`pb::ErrorDetail`].
    ///
    /// A status is sent in HTTP/2 headers, and a peer closes the whole connection if they are too large. So the message
    /// is truncated to [`STATUS_MESSAGE_BYTES_MAX`], and a topic name or address to [`STATUS_NAME_BYTES_MAX`]. These
    /// texts can be longer because they may quote what the client sent.
    pub fn to_status(&self) -> Status {
        let mut detail = self.to_detail();
        cut(&mut detail.message, STATUS_MESSAGE_BYTES_MAX);
        cut(&mut detail.topic, STATUS_NAME_BYTES_MAX);
        if let Some(hint) = &mut detail.leader_hint {
            cut(&mut hint.address, STATUS_NAME_BYTES_MAX);
        }
        let code = self.code.status_code();
        let status = RpcStatus {
            code: code.into(),
            message: detail.message.clone(),
            details: vec![Any { type_url: DETAIL_TYPE.to_owned(), value: detail.encode_to_vec() }],
        };
        Status::with_details(code, detail.message, status.encode_to_vec().into())
    }

    /// Converts a gRPC status into an error. Returns `None` if the status has no [`pb::ErrorDetail`], for example
    /// because the gRPC library or a proxy created the status. The detail may be wrapped in a `google.rpc.Status`
    /// ([`Self::to_status`]) or unwrapped ([`bare_details`]).
    pub fn from_status(status: &Status) -> Option<Self> {
        if status.details().is_empty() {
            return None;
        }
        let bare = bare_details(status.details());
        // The two forms cannot be confused: their second fields are always set and have different wire types.
        pb::ErrorDetail::decode(bare.as_deref().unwrap_or(status.details()))
            .ok()
            .map(|detail| Self::from_detail(&detail))
    }
}

/// Extracts the encoded [`pb::ErrorDetail`] from `details`, an encoded `google.rpc.Status` made by
/// [`Error::to_status`]. Returns `None` for any other input. Clients and brokers of Flowstone's first release
/// understand only the `ErrorDetail` alone, without the `google.rpc.Status` around it.
pub fn bare_details(details: &[u8]) -> Option<Bytes> {
    let status = RpcStatus::decode(details).ok()?;
    status.details.into_iter().find(|detail| detail.type_url == DETAIL_TYPE).map(|detail| detail.value.into())
}

/// Truncates a text to `bytes_max` bytes at a character boundary. A truncated text ends with the suffix [`CUT_MARK`].
fn cut(text: &mut String, bytes_max: usize) {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max - CUT_MARK.len()));
        text.push_str(CUT_MARK);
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

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        error.to_status()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_codes() -> impl Iterator<Item = ErrorCode> {
        (0..100).filter_map(|number| ErrorCode::try_from(number).ok())
    }

    #[test]
    fn every_code_survives_detail_and_status() {
        assert!(all_codes().count() >= 35);
        for code in all_codes() {
            for error in [
                Error::new(code, "plain"),
                Error::new(code, "what is wrong")
                    .with_topic("orders")
                    .with_partition(PartitionId::new(0))
                    .with_leader(BrokerId::new(2), "[::1]:7070"),
            ] {
                assert_eq!(Error::from_detail(&error.to_detail()), error);
                let status = error.to_status();
                assert_ne!(status.code(), Code::Ok);
                assert_eq!(Error::from_status(&status), Some(error));
            }
        }
    }

    #[test]
    fn status_details_are_a_google_rpc_status_that_agrees_with_the_status() {
        let error = Error::new(ErrorCode::UnknownTopic, "no such topic").with_topic("orders");
        let status = error.to_status();
        let details = RpcStatus::decode(status.details()).expect("a google.rpc.Status");
        assert_eq!((details.code, details.message.as_str()), (5, "no such topic"));
        assert_eq!((Code::from_i32(details.code), details.message.as_str()), (status.code(), status.message()));
        let [detail] = &details.details[..] else { panic!("{details:?}") };
        assert_eq!(detail.type_url, "type.googleapis.com/flowstone.v1.ErrorDetail");
        assert_eq!(pb::ErrorDetail::decode(&detail.value[..]), Ok(error.to_detail()));
    }

    #[test]
    fn bare_detail_of_first_release_is_read() {
        for code in all_codes() {
            for message in ["", "what is wrong"] {
                let error = Error::new(code, message).with_topic("orders").with_partition(PartitionId::new(3));
                let bare = bare_details(error.to_status().details()).expect("ours");
                assert_eq!(bare, error.to_detail().encode_to_vec());
                assert_eq!(bare_details(&bare), None, "it is bare already");
                assert_eq!(Error::from_status(&Status::with_details(code.status_code(), message, bare)), Some(error));
            }
        }
    }

    #[test]
    fn long_texts_are_cut_to_fit_into_headers() {
        for text in ["x", "ü", "\u{10ffff}", "\n"] {
            let long = text.repeat(20_000);
            let error = Error::new(ErrorCode::InvalidConfig, long.clone())
                .with_topic(long.clone())
                .with_leader(BrokerId::new(1), long);
            let mut headers = tonic::codegen::http::HeaderMap::new();
            error.to_status().add_header(&mut headers).expect("valid headers");
            let bytes: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum();
            assert!(bytes < 8 << 10, "{bytes} bytes of headers");
            let told = Error::from_status(&error.to_status()).expect("a Flowstone error");
            assert_eq!(told.code, ErrorCode::InvalidConfig);
            assert!(told.message.ends_with(CUT_MARK) && told.message.starts_with(text), "{}", told.message);
        }
        let short = Error::new(ErrorCode::InvalidConfig, "x".repeat(STATUS_MESSAGE_BYTES_MAX));
        assert_eq!(Error::from_status(&short.to_status()), Some(short));
    }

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
    fn foreign_status_gives_no_error() {
        assert_eq!(Error::from_status(&Status::unavailable("connection refused")), None);
        let garbage = Status::with_details(Code::Internal, "x", vec![0xff; 7].into());
        assert_eq!(Error::from_status(&garbage), None);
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
