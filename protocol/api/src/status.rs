//! Converts an [`Error`] into a gRPC status and back.

use flowstone_protocol::{Error, ErrorCode, pb};
use prost::Message;
use prost_types::Any;
use tonic::{Code, Status};
use tonic_types::pb::Status as RpcStatus;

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

/// Returns the best matching gRPC status code.
const fn status_code(code: ErrorCode) -> Code {
    match code {
        ErrorCode::UnknownTopic
        | ErrorCode::UnknownPartition
        | ErrorCode::UnknownGroup
        | ErrorCode::UnknownMember
        | ErrorCode::UnknownKey
        | ErrorCode::UnknownBackup
        | ErrorCode::UnknownSubject
        | ErrorCode::UnknownSchemaVersion
        | ErrorCode::UnknownSchema
        | ErrorCode::UnknownQueue
        | ErrorCode::UnknownSpace
        | ErrorCode::UnknownTransaction => Code::NotFound,
        ErrorCode::TopicAlreadyExists
        | ErrorCode::QueueAlreadyExists
        | ErrorCode::SpaceAlreadyExists
        | ErrorCode::DuplicateSequence => Code::AlreadyExists,
        ErrorCode::PermissionDenied | ErrorCode::InternalTopic => Code::PermissionDenied,
        ErrorCode::Unauthenticated => Code::Unauthenticated,
        ErrorCode::Unsupported => Code::Unimplemented,
        ErrorCode::InvalidRequest
        | ErrorCode::InvalidTopicName
        | ErrorCode::InvalidPartitions
        | ErrorCode::InvalidReplicationFactor
        | ErrorCode::InvalidConfig
        | ErrorCode::CorruptBatch
        | ErrorCode::InvalidRecord
        | ErrorCode::BatchTooLarge
        | ErrorCode::InvalidTimestamp
        | ErrorCode::MessageTooLarge
        | ErrorCode::UnsupportedCompression
        | ErrorCode::InvalidGroup
        | ErrorCode::InvalidPattern
        | ErrorCode::InvalidSchema
        | ErrorCode::SchemaTooLarge
        | ErrorCode::InvalidSubject
        | ErrorCode::OffsetMetadataTooLarge
        | ErrorCode::InvalidTransactionalId
        | ErrorCode::InvalidTransactionTimeout => Code::InvalidArgument,
        ErrorCode::OffsetOutOfRange => Code::OutOfRange,
        ErrorCode::LogDiverged | ErrorCode::CorruptLog | ErrorCode::Quarantined => Code::DataLoss,
        ErrorCode::NotLeader
        | ErrorCode::LeaderNotReady
        | ErrorCode::NoLeader
        | ErrorCode::ShuttingDown
        | ErrorCode::StorageFailed
        | ErrorCode::NotCoordinator
        | ErrorCode::IndexNotReady
        | ErrorCode::UnstableOffsets => Code::Unavailable,
        ErrorCode::TimedOut => Code::DeadlineExceeded,
        ErrorCode::Overloaded | ErrorCode::DiskFull | ErrorCode::SpaceFull | ErrorCode::GroupFull => {
            Code::ResourceExhausted
        }
        ErrorCode::OutOfOrderSequence
        | ErrorCode::UnknownProducer
        | ErrorCode::ProducerExpired
        | ErrorCode::GroupNotEmpty
        | ErrorCode::NotAssigned
        | ErrorCode::TopicReadOnly
        | ErrorCode::NotAMirror
        | ErrorCode::SubjectDeleted
        | ErrorCode::SubjectNotDeleted
        | ErrorCode::SchemaVersionDeleted
        | ErrorCode::SchemaVersionNotDeleted
        | ErrorCode::IncompatibleSchema
        | ErrorCode::SchemaChangeRefused
        | ErrorCode::SchemaReferenced
        | ErrorCode::LockLost
        | ErrorCode::QueueFull
        | ErrorCode::PolicyViolation
        | ErrorCode::TopicProtected
        | ErrorCode::TopicDeletionDisabled
        | ErrorCode::InvalidTransactionState => Code::FailedPrecondition,
        ErrorCode::ProducerFenced
        | ErrorCode::StaleMemberEpoch
        | ErrorCode::FencedInstance
        | ErrorCode::ConcurrentTransactions
        | ErrorCode::UnexpectedOffset
        | ErrorCode::RecordsLost
        | ErrorCode::KeyChanged
        | ErrorCode::TransactionAborted => Code::Aborted,
        ErrorCode::Unspecified | ErrorCode::Internal => Code::Internal,
    }
}

/// Converts an [`Error`] into a gRPC status and back.
pub trait ErrorStatus: Sized {
    /// Converts the error into a gRPC status: the matching status code, the message, and details. As gRPC libraries
    /// expect, the details are a `google.rpc.Status` with the same code and message and a [`pb::ErrorDetail`].
    ///
    /// A status is sent in HTTP/2 headers, and a peer closes the whole connection if they are too large. So the message
    /// is truncated to [`STATUS_MESSAGE_BYTES_MAX`], and a topic name or address to [`STATUS_NAME_BYTES_MAX`]. These
    /// texts can be longer because they may quote what the client sent.
    fn to_status(&self) -> Status;

    /// Converts a gRPC status into an error. Returns `None` if the status has no [`pb::ErrorDetail`], for example
    /// because the gRPC library or a proxy created the status.
    fn from_status(status: &Status) -> Option<Self>;
}

impl ErrorStatus for Error {
    fn to_status(&self) -> Status {
        let mut detail = self.to_detail();
        cut(&mut detail.message, STATUS_MESSAGE_BYTES_MAX);
        cut(&mut detail.topic, STATUS_NAME_BYTES_MAX);
        if let Some(hint) = &mut detail.leader_hint {
            cut(&mut hint.address, STATUS_NAME_BYTES_MAX);
        }
        let code = status_code(self.code);
        let status = RpcStatus {
            code: code.into(),
            message: detail.message.clone(),
            details: vec![Any { type_url: DETAIL_TYPE.to_owned(), value: detail.encode_to_vec() }],
        };
        Status::with_details(code, detail.message, status.encode_to_vec().into())
    }

    fn from_status(status: &Status) -> Option<Self> {
        if status.details().is_empty() {
            return None;
        }
        // A broker of release 0.5.0 sends the detail to Flowstone's own clients without the `google.rpc.Status`.
        // The two forms cannot be confused: their second fields are always set and have different wire types.
        let detail = match RpcStatus::decode(status.details()) {
            Ok(outer) => {
                pb::ErrorDetail::decode(&outer.details.iter().find(|it| it.type_url == DETAIL_TYPE)?.value[..])
            }
            Err(_) => pb::ErrorDetail::decode(status.details()),
        };
        detail.ok().map(|detail| Self::from_detail(&detail))
    }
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
    use flowstone_protocol::{BrokerId, PartitionId};
    use prost::bytes::Bytes;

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
    fn detail_without_a_google_rpc_status_is_read() {
        for code in all_codes() {
            for message in ["", "what is wrong"] {
                let error = Error::new(code, message).with_topic("orders").with_partition(PartitionId::new(3));
                assert_eq!(
                    Error::from_status(&Status::with_details(
                        status_code(code),
                        message,
                        Bytes::from(error.to_detail().encode_to_vec())
                    )),
                    Some(error)
                );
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
