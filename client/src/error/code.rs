//! The client's own types for the protocol's error codes, and for error kinds, which say how to handle an error.

use std::fmt;

/// What a caller may do about an error. No kinds will be added, so a `match` needs no wildcard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ErrorKind {
    /// The same request may succeed later.
    Retriable,
    /// The current transaction or group membership has failed, but the caller can recover by aborting the transaction
    /// or rejoining the group.
    Abortable,
    /// The same request can never succeed.
    Fatal,
}

impl ErrorKind {
    /// Returns the kind's name in lower case, such as `retriable`.
    pub const fn as_str(self) -> &'static str {
        self.to_protocol().as_str()
    }

    pub(crate) const fn from_protocol(kind: flowstone_protocol::ErrorKind) -> Self {
        match kind {
            flowstone_protocol::ErrorKind::Retriable => Self::Retriable,
            flowstone_protocol::ErrorKind::Abortable => Self::Abortable,
            flowstone_protocol::ErrorKind::Fatal => Self::Fatal,
        }
    }

    pub(crate) const fn to_protocol(self) -> flowstone_protocol::ErrorKind {
        match self {
            Self::Retriable => flowstone_protocol::ErrorKind::Retriable,
            Self::Abortable => flowstone_protocol::ErrorKind::Abortable,
            Self::Fatal => flowstone_protocol::ErrorKind::Fatal,
        }
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Defines `ErrorCode` and its conversions to and from the protocol crate's enum of the same name. Compilation fails if
/// a code is missing from either enum.
macro_rules! error_codes {
    ($($(#[$about:meta])* $name:ident = $number:literal,)+) => {
        /// Identifies the cause of an error. Codes are stable: numbers and names are never reused, but any version may
        /// add codes. A code unknown to this client appears as [`ErrorCode::Unspecified`]; the error's [`ErrorKind`]
        /// still tells how to handle it.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        #[repr(i32)]
        pub enum ErrorCode {
            $($(#[$about])* $name = $number,)+
        }

        impl ErrorCode {
            const ALL: &'static [Self] = &[$(Self::$name,)+];

            pub(crate) const fn from_protocol(code: flowstone_protocol::ErrorCode) -> Self {
                match code {
                    $(flowstone_protocol::ErrorCode::$name => Self::$name,)+
                }
            }

            pub(crate) const fn to_protocol(self) -> flowstone_protocol::ErrorCode {
                match self {
                    $(Self::$name => flowstone_protocol::ErrorCode::$name,)+
                }
            }
        }
    };
}

error_codes! {
    /// A code that this version of the client does not know, or an error of another crate
    /// ([`Error::other`](crate::Error::other)).
    #[default]
    Unspecified = 0,
    /// The request is invalid.
    InvalidRequest = 1,
    /// The broker does not know this request, or does not accept it from clients.
    Unsupported = 2,
    /// A message is larger than its receiver accepts.
    MessageTooLarge = 3,
    /// The caller is not allowed to do this.
    PermissionDenied = 4,
    /// A broker refused the client's password, token or certificate, or the client refused the broker's certificate.
    /// The client renews expired logins automatically, so an [`Error`](crate::Error) with this code usually has another
    /// cause and is fatal.
    Unauthenticated = 5,
    /// There is no topic with this name.
    UnknownTopic = 10,
    /// The topic has no partition with this number.
    UnknownPartition = 11,
    /// A topic with this name already exists.
    TopicAlreadyExists = 12,
    /// The topic name is invalid.
    InvalidTopicName = 13,
    /// The number of partitions is invalid, or the topic cannot be changed to this number.
    InvalidPartitions = 14,
    /// There are not enough brokers for this number of replicas, or the number is invalid.
    InvalidReplicationFactor = 15,
    /// A configuration key is unknown, or its value is invalid.
    InvalidConfig = 16,
    /// The topic is internal (`__...`): clients cannot change it.
    InternalTopic = 17,
    /// The topic takes no records from producers, because it is a mirror or frozen.
    TopicReadOnly = 18,
    /// The topic is no part of this mirror, or was promoted.
    NotAMirror = 19,
    /// The checksum of a record batch does not match its bytes.
    CorruptBatch = 20,
    /// A record is malformed, or does not have the format that the reader expects.
    InvalidRecord = 21,
    /// A record batch is larger than its topic allows (`max.message.bytes`), or larger than its reader accepts.
    BatchTooLarge = 22,
    /// A timestamp is before 1970, or too far from the broker's clock.
    InvalidTimestamp = 23,
    /// The compression codec of a record batch is unknown.
    UnsupportedCompression = 24,
    /// The offset is outside the partition's log: already deleted, or not written yet.
    OffsetOutOfRange = 30,
    /// The partition lost records, for example because a majority of its replicas was lost. Offsets that the consumer
    /// has already read may now hold other records.
    LogDiverged = 31,
    /// Data stored by the broker is damaged.
    CorruptLog = 32,
    /// A mirror's partition does not end where its copier expects it to.
    UnexpectedOffset = 33,
    /// The answer depends on records that the partition has lost, and no operator has acknowledged that loss.
    RecordsLost = 34,
    /// The broker does not lead this partition.
    NotLeader = 40,
    /// The partition's leader was just elected and is not ready yet.
    LeaderNotReady = 41,
    /// The partition has no leader at the moment.
    NoLeader = 42,
    /// No answer arrived in time. The request may or may not have been carried out.
    TimedOut = 43,
    /// The broker is stopping or starting, or the producer, consumer or client is closed.
    ShuttingDown = 44,
    /// The broker has too many requests in progress.
    Overloaded = 45,
    /// The broker's disk is full.
    DiskFull = 46,
    /// Reads or writes on the broker's disk fail.
    StorageFailed = 47,
    /// The broker took its damaged replica of the partition out of service.
    Quarantined = 48,
    /// A bug in Flowstone: please report it.
    Internal = 49,
    /// Earlier batches of this idempotent producer are missing in the partition.
    OutOfOrderSequence = 50,
    /// The partition does not know this idempotent producer's id.
    UnknownProducer = 51,
    /// Another producer took over the transactional id, or an operator aborted its transaction.
    ProducerFenced = 52,
    /// A different batch with the same sequence number is already stored.
    DuplicateSequence = 53,
    /// The partition deleted the state of this idempotent producer, because the producer had not written for a long
    /// time.
    ProducerExpired = 54,
    /// The broker does not coordinate this consumer group or transactional id.
    NotCoordinator = 60,
    /// There is no consumer group with this name.
    UnknownGroup = 61,
    /// The name of the consumer group is invalid.
    InvalidGroup = 62,
    /// The consumer group does not have this member.
    UnknownMember = 63,
    /// The member's epoch is older than the epoch that the group expects.
    StaleMemberEpoch = 64,
    /// Another member joined with the same instance id and replaced this member.
    FencedInstance = 65,
    /// The consumer group still has members; stop them first.
    GroupNotEmpty = 66,
    /// The consumer group or its coordinator has reached its limit on members or committed offsets.
    GroupFull = 67,
    /// The partition is assigned to another member of the consumer group.
    NotAssigned = 68,
    /// The pattern for topic names is not a valid regular expression.
    InvalidPattern = 69,
    /// The metadata of a committed offset is too long.
    OffsetMetadataTooLarge = 70,
    /// An open transaction has pending offset commits for the consumer group, so the group's offsets cannot be read
    /// until the transaction ends.
    UnstableOffsets = 71,
    /// The previous transaction of this transactional id has not ended yet.
    ConcurrentTransactions = 80,
    /// The state of the transaction does not allow this operation.
    InvalidTransactionState = 81,
    /// The transaction was aborted; run it again.
    TransactionAborted = 82,
    /// The transactional id is invalid.
    InvalidTransactionalId = 83,
    /// The transaction timeout is invalid.
    InvalidTransactionTimeout = 84,
    /// The transactional id was never used, or has expired after a long period of inactivity.
    UnknownTransaction = 85,
    /// The key has changed since the version that the append names. Nothing was stored.
    KeyChanged = 90,
    /// The partition's index of keys has not read enough of the log yet.
    IndexNotReady = 91,
    /// The key has no record, or is deleted. Only the HTTP API returns this code.
    UnknownKey = 92,
    /// The archive has no such backup, hold or cluster.
    UnknownBackup = 110,
    /// The schema registry has no such subject, or all its versions are deleted.
    UnknownSubject = 120,
    /// The subject has no such version, or it is deleted.
    UnknownSchemaVersion = 121,
    /// No schema has this id, or the subject does not have this schema.
    UnknownSchema = 122,
    /// All versions of the subject are deleted already.
    SubjectDeleted = 123,
    /// A permanent deletion names a subject that has versions which are not deleted.
    SubjectNotDeleted = 124,
    /// The version is deleted already.
    SchemaVersionDeleted = 125,
    /// A permanent deletion names a version that is not deleted.
    SchemaVersionNotDeleted = 126,
    /// The schema breaks the subject's level of compatibility.
    IncompatibleSchema = 127,
    /// The text is not a schema, or one of its references does not exist.
    InvalidSchema = 128,
    /// The schema is above 1 MiB, or the registry has reached `limits.schemas` or `limits.schema_bytes`.
    SchemaTooLarge = 129,
    /// The subject's name is empty or too long, has a control character, or names a context.
    InvalidSubject = 130,
    /// The subject's mode does not allow the change, or an imported id or version belongs to another schema.
    SchemaChangeRefused = 131,
    /// Other schemas refer to the version.
    SchemaReferenced = 132,
    /// There is no such queue.
    UnknownQueue = 140,
    /// A queue has this name already.
    QueueAlreadyExists = 141,
    /// The job's lock has expired, or the queue was moved. Another worker may have the job.
    LockLost = 142,
    /// A queue holds as many bytes of the partition as it may. The record was not stored.
    QueueFull = 143,
    /// The topic has `flowstone.protected=true`, which forbids the request.
    TopicProtected = 150,
    /// The cluster has `delete.topic.enable=false`.
    TopicDeletionDisabled = 151,
    /// No space has this name, or the client may not see it.
    UnknownSpace = 160,
    /// A space has this name already.
    SpaceAlreadyExists = 161,
    /// The request would break a rule of a space, or exceed its limit on partitions, groups or transactional ids.
    PolicyViolation = 162,
    /// The topic's space has used up its limit on disk space. Nothing was appended.
    SpaceFull = 163,
}

impl ErrorCode {
    /// Returns what a caller may do about an error with this code.
    pub const fn kind(self) -> ErrorKind {
        ErrorKind::from_protocol(self.to_protocol().kind())
    }

    /// Returns the code's stable name, such as `UNKNOWN_TOPIC`.
    pub fn as_str(self) -> &'static str {
        self.to_protocol().as_str()
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Error returned when converting a number that matches no [`ErrorCode`] known to this version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownErrorCode(i32);

impl fmt::Display for UnknownErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is not a known error code", self.0)
    }
}

impl std::error::Error for UnknownErrorCode {}

impl TryFrom<i32> for ErrorCode {
    type Error = UnknownErrorCode;

    fn try_from(number: i32) -> Result<Self, UnknownErrorCode> {
        Self::ALL.iter().copied().find(|code| *code as i32 == number).ok_or(UnknownErrorCode(number))
    }
}

impl From<ErrorCode> for i32 {
    fn from(code: ErrorCode) -> Self {
        code as Self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_have_the_protocols_numbers_and_names() {
        for code in ErrorCode::ALL {
            assert_eq!((i32::from(*code), ErrorCode::try_from(*code as i32)), (code.to_protocol() as i32, Ok(*code)));
            assert_eq!(ErrorCode::from_protocol(code.to_protocol()), *code);
        }
        assert!(ErrorCode::try_from(9999).unwrap_err().to_string().contains("9999"));
    }
}
