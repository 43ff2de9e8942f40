//! Converts an [`Error`] into a gRPC status and back.

use prost::Message;
use prost::bytes::Bytes;
use prost_types::Any;
use tonic::{Code, Status};
use tonic_types::pb::Status as RpcStatus;

use super::{Error, ErrorCode};
use crate::pb;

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

impl ErrorCode {
    /// Returns the best matching gRPC status code.
    pub const fn status_code(self) -> Code {
        match self {
            Self::UnknownTopic
            | Self::UnknownPartition
            | Self::UnknownGroup
            | Self::UnknownMember
            | Self::UnknownKey
            | Self::UnknownBackup
            | Self::UnknownSubject
            | Self::UnknownSchemaVersion
            | Self::UnknownSchema
            | Self::UnknownQueue
            | Self::UnknownSpace
            | Self::UnknownTransaction => Code::NotFound,
            Self::TopicAlreadyExists
            | Self::QueueAlreadyExists
            | Self::SpaceAlreadyExists
            | Self::DuplicateSequence => Code::AlreadyExists,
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
            | Self::InvalidSchema
            | Self::SchemaTooLarge
            | Self::InvalidSubject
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
            | Self::IndexNotReady
            | Self::UnstableOffsets => Code::Unavailable,
            Self::TimedOut => Code::DeadlineExceeded,
            Self::Overloaded | Self::DiskFull | Self::SpaceFull | Self::GroupFull => Code::ResourceExhausted,
            Self::OutOfOrderSequence
            | Self::UnknownProducer
            | Self::ProducerExpired
            | Self::GroupNotEmpty
            | Self::NotAssigned
            | Self::TopicReadOnly
            | Self::NotAMirror
            | Self::SubjectDeleted
            | Self::SubjectNotDeleted
            | Self::SchemaVersionDeleted
            | Self::SchemaVersionNotDeleted
            | Self::IncompatibleSchema
            | Self::SchemaChangeRefused
            | Self::SchemaReferenced
            | Self::LockLost
            | Self::QueueFull
            | Self::PolicyViolation
            | Self::TopicProtected
            | Self::TopicDeletionDisabled
            | Self::InvalidTransactionState => Code::FailedPrecondition,
            Self::ProducerFenced
            | Self::StaleMemberEpoch
            | Self::FencedInstance
            | Self::ConcurrentTransactions
            | Self::UnexpectedOffset
            | Self::RecordsLost
            | Self::KeyChanged
            | Self::TransactionAborted => Code::Aborted,
            Self::Unspecified | Self::Internal => Code::Internal,
        }
    }
}

impl Error {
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
        // COMPAT(0.1.0): Its brokers send the detail unwrapped, and later ones do so for Flowstone's own clients.
        // The two forms cannot be confused: their second fields are always set and have different wire types.
        pb::ErrorDetail::decode(bare.as_deref().unwrap_or(status.details()))
            .ok()
            .map(|detail| Self::from_detail(&detail))
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        error.to_status()
    }
}

/// Extracts the encoded [`pb::ErrorDetail`] from `details`, an encoded `google.rpc.Status` made by
/// [`Error::to_status`]. Returns `None` for any other input. Clients and brokers of Flowstone's first release
/// understand only the `ErrorDetail` alone, without the `google.rpc.Status` around it.
// COMPAT(0.1.0): Its clients and brokers cannot unwrap the detail.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{BrokerId, PartitionId};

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
    fn foreign_status_gives_no_error() {
        assert_eq!(Error::from_status(&Status::unavailable("connection refused")), None);
        let garbage = Status::with_details(Code::Internal, "x", vec![0xff; 7].into());
        assert_eq!(Error::from_status(&garbage), None);
    }
}
