//! Translates errors of the broker to Kafka's error codes.
//!
//! Each API has a set of codes that clients handle. Java's consumer, for example, gives up at a code that it does not
//! expect in a response to `Fetch`. So the same error may get different codes in different APIs.

use flowstone_kafka::{ApiKey, ErrorCode as Code};
use flowstone_protocol::{Error, ErrorCode};

/// The only Kafka error codes to which the broker's errors may be translated in a `Fetch` response.
const FETCH_CODES: [Code; 7] = [
    Code::OFFSET_OUT_OF_RANGE,
    Code::CORRUPT_MESSAGE,
    Code::UNKNOWN_TOPIC_OR_PARTITION,
    Code::NOT_LEADER_OR_FOLLOWER,
    Code::TOPIC_AUTHORIZATION_FAILED,
    Code::KAFKA_STORAGE_ERROR,
    Code::UNKNOWN_TOPIC_ID,
];

/// The same for a partition of a `ShareFetch` response.
const SHARE_FETCH_CODES: [Code; 5] = [
    Code::UNKNOWN_TOPIC_OR_PARTITION,
    Code::NOT_LEADER_OR_FOLLOWER,
    Code::TOPIC_AUTHORIZATION_FAILED,
    Code::KAFKA_STORAGE_ERROR,
    Code::UNKNOWN_TOPIC_ID,
];

/// A group of Kafka APIs for which clients handle the same set of error codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Family {
    Produce,
    /// APIs that read records or look up offsets, such as `Fetch`.
    Read,
    /// APIs whose requests go to the coordinator of a group or of a transactional id.
    Coordinator,
    /// APIs that change or describe individual partitions at their leaders, such as `DeleteRecords`.
    Partitions,
    /// APIs whose requests go to any broker or to the controller.
    Cluster,
}

const fn family(api: ApiKey) -> Family {
    match api {
        ApiKey::Produce => Family::Produce,
        ApiKey::Fetch
        | ApiKey::ListOffsets
        | ApiKey::OffsetForLeaderEpoch
        | ApiKey::ShareFetch
        | ApiKey::ShareAcknowledge => Family::Read,
        ApiKey::OffsetCommit
        | ApiKey::OffsetFetch
        | ApiKey::FindCoordinator
        | ApiKey::JoinGroup
        | ApiKey::Heartbeat
        | ApiKey::LeaveGroup
        | ApiKey::SyncGroup
        | ApiKey::DescribeGroups
        | ApiKey::ListGroups
        | ApiKey::InitProducerId
        | ApiKey::AddPartitionsToTxn
        | ApiKey::AddOffsetsToTxn
        | ApiKey::EndTxn
        | ApiKey::TxnOffsetCommit
        | ApiKey::DeleteGroups
        | ApiKey::OffsetDelete
        | ApiKey::DescribeTransactions
        | ApiKey::ListTransactions
        | ApiKey::ConsumerGroupHeartbeat
        | ApiKey::ConsumerGroupDescribe
        | ApiKey::ShareGroupHeartbeat
        | ApiKey::ShareGroupDescribe
        | ApiKey::DescribeShareGroupOffsets
        | ApiKey::AlterShareGroupOffsets
        | ApiKey::DeleteShareGroupOffsets => Family::Coordinator,
        ApiKey::DeleteRecords | ApiKey::DescribeProducers | ApiKey::ElectLeaders => Family::Partitions,
        _ => Family::Cluster,
    }
}

/// Returns Kafka's code for `error` in a response of this API and version.
pub(super) fn code(api: ApiKey, version: i16, error: &Error) -> Code {
    let code = closest_code(api, version, error);
    let is_expected = match api {
        ApiKey::Fetch => FETCH_CODES.contains(&code),
        ApiKey::ShareFetch => SHARE_FETCH_CODES.contains(&code),
        _ => true,
    };
    if is_expected { code } else { Code::UNKNOWN_SERVER_ERROR }
}

fn closest_code(api: ApiKey, version: i16, error: &Error) -> Code {
    use ErrorCode as E;
    use Family::{Cluster, Coordinator, Partitions, Produce, Read};

    let family = family(api);
    match error.code {
        E::NotLeader | E::NoLeader | E::LeaderNotReady | E::ShuttingDown | E::NotCoordinator => match family {
            Produce | Read | Partitions => Code::NOT_LEADER_OR_FOLLOWER,
            Coordinator => match error.code {
                E::NoLeader => Code::COORDINATOR_NOT_AVAILABLE,
                E::LeaderNotReady => Code::COORDINATOR_LOAD_IN_PROGRESS,
                _ => Code::NOT_COORDINATOR,
            },
            // Clients look for the controller again and repeat the request.
            Cluster => Code::NOT_CONTROLLER,
        },
        E::TimedOut if family == Read => Code::NOT_LEADER_OR_FOLLOWER,
        E::TimedOut if family == Coordinator && api != ApiKey::OffsetCommit => Code::COORDINATOR_NOT_AVAILABLE,
        E::TimedOut => Code::REQUEST_TIMED_OUT,
        // A client whose login has ended tries again, on a new connection.
        E::Overloaded | E::Unspecified | E::Unauthenticated => match family {
            Produce => Code::NOT_ENOUGH_REPLICAS,
            Read => Code::NOT_LEADER_OR_FOLLOWER,
            Coordinator => Code::COORDINATOR_NOT_AVAILABLE,
            Partitions | Cluster => Code::REQUEST_TIMED_OUT,
        },
        E::DiskFull | E::SpaceFull | E::StorageFailed | E::Quarantined => match family {
            // Clients of these versions do not know the code for storage errors.
            Produce if version < 4 => Code::NOT_LEADER_OR_FOLLOWER,
            Read if api == ApiKey::Fetch && version < 6 => Code::NOT_LEADER_OR_FOLLOWER,
            Produce | Read | Partitions => Code::KAFKA_STORAGE_ERROR,
            Coordinator => Code::COORDINATOR_NOT_AVAILABLE,
            Cluster => Code::REQUEST_TIMED_OUT,
        },
        // From this version on, clients send ids in place of names, and look the name up again after this code.
        E::UnknownTopic if matches!(api, ApiKey::Produce | ApiKey::Fetch) && version >= 13 => Code::UNKNOWN_TOPIC_ID,
        E::UnknownTopic if matches!(api, ApiKey::ShareFetch | ApiKey::ShareAcknowledge) => Code::UNKNOWN_TOPIC_ID,
        E::UnknownQueue if family == Read => Code::UNKNOWN_TOPIC_OR_PARTITION,
        E::UnknownTopic | E::UnknownPartition => Code::UNKNOWN_TOPIC_OR_PARTITION,
        E::CorruptBatch | E::CorruptLog => Code::CORRUPT_MESSAGE,
        E::InvalidRecord => Code::INVALID_RECORD,
        E::InvalidTimestamp => Code::INVALID_TIMESTAMP,
        E::UnsupportedCompression => Code::UNSUPPORTED_COMPRESSION_TYPE,
        E::BatchTooLarge | E::MessageTooLarge => Code::MESSAGE_TOO_LARGE,
        E::OffsetMetadataTooLarge => Code::OFFSET_METADATA_TOO_LARGE,
        E::OffsetOutOfRange | E::LogDiverged => Code::OFFSET_OUT_OF_RANGE,
        // Kafka never sends `DUPLICATE_SEQUENCE_NUMBER`, which clients report as success. Some clients give a known
        // sequence number to other records when they build their batches again.
        E::OutOfOrderSequence | E::DuplicateSequence => Code::OUT_OF_ORDER_SEQUENCE_NUMBER,
        E::UnknownProducer | E::ProducerExpired => Code::UNKNOWN_PRODUCER_ID,
        // As in Kafka, a transaction that has timed out fences its producer's epoch.
        E::ProducerFenced | E::TransactionAborted => fenced(api, version),
        E::ConcurrentTransactions if api == ApiKey::TxnOffsetCommit => Code::COORDINATOR_LOAD_IN_PROGRESS,
        // Clients repeat the batch after this code, but not after `CONCURRENT_TRANSACTIONS`.
        E::ConcurrentTransactions if family == Produce && version < 12 => Code::NOT_ENOUGH_REPLICAS,
        E::ConcurrentTransactions => Code::CONCURRENT_TRANSACTIONS,
        E::InvalidTransactionState if family == Produce && version >= 11 => Code::TRANSACTION_ABORTABLE,
        E::InvalidTransactionState => Code::INVALID_TXN_STATE,
        E::UnknownTransaction if api == ApiKey::DescribeTransactions => Code::TRANSACTIONAL_ID_NOT_FOUND,
        E::UnknownTransaction => Code::INVALID_PRODUCER_ID_MAPPING,
        E::InvalidTransactionTimeout => Code::INVALID_TRANSACTION_TIMEOUT,
        E::InvalidTransactionalId | E::InvalidRequest | E::UnknownBackup => Code::INVALID_REQUEST,
        E::UnknownSpace | E::SpaceAlreadyExists => Code::INVALID_REQUEST,
        // Kafka's protocol has no calls of the schema registry.
        E::UnknownSubject
        | E::UnknownSchemaVersion
        | E::UnknownSchema
        | E::SubjectDeleted
        | E::SubjectNotDeleted
        | E::SchemaVersionDeleted
        | E::SchemaVersionNotDeleted
        | E::IncompatibleSchema
        | E::InvalidSchema
        | E::SchemaTooLarge
        | E::InvalidSubject
        | E::SchemaChangeRefused
        | E::SchemaReferenced => Code::INVALID_REQUEST,
        E::UnknownMember => Code::UNKNOWN_MEMBER_ID,
        E::FencedInstance => Code::FENCED_INSTANCE_ID,
        E::GroupFull => Code::GROUP_MAX_SIZE_REACHED,
        E::StaleMemberEpoch | E::NotAssigned => match api {
            ApiKey::ConsumerGroupHeartbeat | ApiKey::ShareGroupHeartbeat => Code::FENCED_MEMBER_EPOCH,
            ApiKey::OffsetCommit | ApiKey::OffsetFetch if version >= 9 => Code::STALE_MEMBER_EPOCH,
            _ => Code::ILLEGAL_GENERATION,
        },
        E::InvalidGroup => Code::INVALID_GROUP_ID,
        E::GroupNotEmpty => Code::NON_EMPTY_GROUP,
        E::QueueAlreadyExists if api == ApiKey::JoinGroup => Code::INCONSISTENT_GROUP_PROTOCOL,
        // Kafka has this code also for a name that belongs to a group of another type.
        E::UnknownGroup | E::UnknownQueue | E::QueueAlreadyExists => Code::GROUP_ID_NOT_FOUND,
        E::LockLost => Code::INVALID_RECORD_STATE,
        E::UnstableOffsets => Code::UNSTABLE_OFFSET_COMMIT,
        E::InvalidPattern => Code::INVALID_REGULAR_EXPRESSION,
        E::InternalTopic | E::InvalidTopicName => Code::INVALID_TOPIC_EXCEPTION,
        E::TopicAlreadyExists => Code::TOPIC_ALREADY_EXISTS,
        E::TopicReadOnly | E::QueueFull | E::PolicyViolation => Code::POLICY_VIOLATION,
        // Clients know this code from version 3 on.
        E::TopicProtected | E::TopicDeletionDisabled if api == ApiKey::DeleteTopics && version >= 3 => {
            Code::TOPIC_DELETION_DISABLED
        }
        E::TopicDeletionDisabled => Code::INVALID_REQUEST,
        E::TopicProtected => Code::POLICY_VIOLATION,
        E::InvalidPartitions => Code::INVALID_PARTITIONS,
        E::InvalidReplicationFactor => Code::INVALID_REPLICATION_FACTOR,
        E::InvalidConfig => Code::INVALID_CONFIG,
        E::PermissionDenied => denied(api),
        E::Unsupported => Code::UNSUPPORTED_VERSION,
        // Kafka's APIs have no call that fails with the last six.
        E::Internal
        | E::NotAMirror
        | E::UnexpectedOffset
        | E::RecordsLost
        | E::KeyChanged
        | E::IndexNotReady
        | E::UnknownKey => Code::UNKNOWN_SERVER_ERROR,
    }
}

/// Returns the `*_AUTHORIZATION_FAILED` code for the main kind of resource of `api`: topic, group, transactional id or
/// cluster. If a request also names other kinds of resources, its handler must check their permissions itself.
const fn denied(api: ApiKey) -> Code {
    use ApiKey::{
        AddOffsetsToTxn, AddPartitionsToTxn, CreatePartitions, CreateTopics, DeleteTopics, DescribeTopicPartitions,
        DescribeTransactions, ElectLeaders, EndTxn, InitProducerId, Metadata,
    };

    match (api, family(api)) {
        (InitProducerId | AddPartitionsToTxn | AddOffsetsToTxn | EndTxn | DescribeTransactions, _) => {
            Code::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        }
        (Metadata | DescribeTopicPartitions | CreateTopics | CreatePartitions | DeleteTopics, _) => {
            Code::TOPIC_AUTHORIZATION_FAILED
        }
        (ElectLeaders, _) | (_, Family::Cluster) => Code::CLUSTER_AUTHORIZATION_FAILED,
        (_, Family::Coordinator) => Code::GROUP_AUTHORIZATION_FAILED,
        (_, Family::Produce | Family::Read | Family::Partitions) => Code::TOPIC_AUTHORIZATION_FAILED,
    }
}

/// Returns the Kafka error code that this API version uses for a fenced producer, one that was replaced by a newer
/// producer with the same transactional id.
const fn fenced(api: ApiKey, version: i16) -> Code {
    let has_own_code = match api {
        ApiKey::InitProducerId => version >= 4,
        ApiKey::AddPartitionsToTxn | ApiKey::AddOffsetsToTxn | ApiKey::EndTxn => version >= 2,
        _ => false,
    };
    if has_own_code { Code::PRODUCER_FENCED } else { Code::INVALID_PRODUCER_EPOCH }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns all Flowstone error codes. Their numbers have gaps, so this tries every number in a range.
    fn all_codes() -> impl Iterator<Item = ErrorCode> {
        (0..2_000).filter_map(|number| ErrorCode::try_from(number).ok())
    }

    #[test]
    fn java_consumer_handles_every_code_of_fetch() {
        let known = [0, 1, 2, 3, 6, 9, 29, 56, 74, 75, 78, 100, 103, -1];
        for code in all_codes() {
            let Code(given) = super::code(ApiKey::Fetch, 13, &Error::new(code, ""));
            assert!(known.contains(&given), "{code} becomes {given}");
        }
    }

    #[test]
    fn java_share_consumer_handles_every_code_of_a_partition() {
        let known = [3, 6, 9, 29, 56, 74, 75, 78, 100, 103, -1];
        for code in all_codes() {
            let Code(given) = super::code(ApiKey::ShareFetch, 2, &Error::new(code, ""));
            assert!(known.contains(&given), "{code} becomes {given}");
        }
    }

    #[test]
    fn temporary_errors_become_codes_after_which_clients_of_that_api_retry() {
        use ApiKey::*;
        use ErrorCode as E;

        let find_coordinator = [Code::COORDINATOR_NOT_AVAILABLE, Code::NOT_COORDINATOR];
        let or_wait = |more: &[Code]| [&find_coordinator[..], &[Code::COORDINATOR_LOAD_IN_PROGRESS], more].concat();
        let find_leader = [Code::NOT_LEADER_OR_FOLLOWER, Code::KAFKA_STORAGE_ERROR];
        let retried: [(&[ApiKey], Vec<Code>); 7] = [
            (&[Produce], [&find_leader[..], &[Code::NOT_ENOUGH_REPLICAS, Code::REQUEST_TIMED_OUT]].concat()),
            (&[Fetch, ListOffsets, OffsetForLeaderEpoch, ShareFetch, ShareAcknowledge], find_leader.to_vec()),
            (&[OffsetCommit], or_wait(&[Code::REQUEST_TIMED_OUT])),
            (&[OffsetFetch, JoinGroup, ConsumerGroupHeartbeat, ShareGroupHeartbeat], or_wait(&[])),
            (&[SyncGroup, Heartbeat], find_coordinator.to_vec()),
            (&[InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn, TxnOffsetCommit, EndTxn], or_wait(&[])),
            (&[CreateTopics, DeleteTopics, CreatePartitions], vec![Code::NOT_CONTROLLER, Code::REQUEST_TIMED_OUT]),
        ];
        let of_leaders = [E::NotLeader, E::NoLeader, E::LeaderNotReady, E::NotCoordinator, E::ShuttingDown];
        let others = [E::TimedOut, E::Overloaded, E::DiskFull, E::SpaceFull, E::StorageFailed, E::Quarantined];
        for (apis, codes) in retried {
            for (api, error) in apis.iter().flat_map(|api| of_leaders.into_iter().chain(others).map(|e| (*api, e))) {
                // `membership::refusals` translates this error before it gets here.
                if error == E::LeaderNotReady && matches!(api, SyncGroup | Heartbeat) {
                    continue;
                }
                for version in api.versions() {
                    let given = code(api, version, &Error::new(error, ""));
                    assert!(codes.contains(&given), "{error} becomes {given:?} in version {version} of {api}");
                }
            }
        }
    }

    #[test]
    fn no_error_becomes_success() {
        for code in all_codes() {
            for api in ApiKey::ALL {
                for version in api.versions() {
                    assert_ne!(super::code(*api, version, &Error::new(code, "")), Code::NONE, "{code} in {api}");
                }
            }
        }
    }

    #[test]
    fn fenced_producer_gets_the_code_that_its_version_knows() {
        let fenced = |api, version| code(api, version, &Error::new(ErrorCode::ProducerFenced, ""));
        assert_eq!(fenced(ApiKey::Produce, 11), Code::INVALID_PRODUCER_EPOCH);
        assert_eq!(fenced(ApiKey::EndTxn, 1), Code::INVALID_PRODUCER_EPOCH);
        assert_eq!(fenced(ApiKey::EndTxn, 2), Code::PRODUCER_FENCED);
    }
}
