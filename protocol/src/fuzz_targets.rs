//! Fuzz targets: functions that accept arbitrary bytes and must neither panic nor allocate without a limit. The
//! `assert!`s in a target state what must be true for every input. The crate in `tests/fuzz` runs the targets with
//! libFuzzer, and a test runs them on the inputs saved in `tests/fuzz/corpus`.

use bytes::Bytes;
use prost::Message;

use crate::batch::header::{ATTRIBUTES_AT, CRC_AT};
use crate::batch::{
    BatchHeader, HEADER_BYTES, LOG_OVERHEAD, MAGIC, ValidationLimits, crc_of, split_batches, validate_produced,
    verify_crc,
};
use crate::compression::Compression;
use crate::control::{decode_control, encode_control};
use crate::ids::{ProducerEpoch, ProducerId, Sequence, Timestamp};
use crate::record::{RecordBatchBuilder, records};
use crate::rewrite::{with_compression, with_log_append_time};
use crate::{pb, peer};

/// A fuzz target. It panics if it finds a defect.
pub type Target = fn(&[u8]);

/// The fuzz targets by name. The folder with a target's corpus has the same name.
pub const TARGETS: [(&str, Target); 5] = [
    ("batch", batch),
    ("sealed_batch", sealed_batch),
    ("decompress", decompress),
    ("messages", messages),
    ("round_trip", round_trip),
];

const DECOMPRESSED_BYTES_MAX: usize = 1 << 20;
const NOW: Timestamp = Timestamp::new(1_700_000_000_000);

fn limits() -> ValidationLimits {
    ValidationLimits {
        max_bytes: 1 << 20,
        max_decompressed_bytes: DECOMPRESSED_BYTES_MAX,
        max_records: 1 << 20,
        now: NOW,
        max_timestamp_ahead: ValidationLimits::TIMESTAMP_AHEAD,
        max_timestamp_behind: std::time::Duration::MAX,
        any_timestamp: false,
        missing_timestamps: true,
        require_keys: false,
        requests: true,
    }
}

/// Fuzz target that parses arbitrary bytes as a record batch. Almost no input passes the CRC check, so this target
/// mostly tests the checks up to that point.
pub fn batch(data: &[u8]) {
    let _ = BatchHeader::parse(data);
    let _ = verify_crc(data);
    let _ = validate_produced(data, &limits());
    let _ = decode_control(data);
    for split in split_batches(Bytes::copy_from_slice(data)) {
        let Ok((header, batch)) = split else { break };
        assert_eq!(header.total_bytes(), batch.len());
        read_all(&batch);
    }
}

/// Fuzz target that parses arbitrary bytes as a record batch, after correcting the magic byte, length and CRC. The
/// correction lets the input reach the code that runs after these three checks.
pub fn sealed_batch(data: &[u8]) {
    if data.len() < HEADER_BYTES {
        return;
    }
    let mut batch = data.to_vec();
    let length = (batch.len() - LOG_OVERHEAD) as i32;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[16] = MAGIC as u8;
    let crc = crc_of(&batch);
    batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());

    if let Ok(record) = decode_control(&batch) {
        let again =
            encode_control(record.ctype, record.term, record.index, record.offset, &record.payload, record.format);
        let decoded = decode_control(&again);
        assert_eq!(decoded, Ok(record), "a control record does not round-trip");
    }
    let read = read_all(&batch);
    if let Ok(header) = validate_produced(&batch, &limits()) {
        // Consumers must be able to read every batch that the broker accepts, with the same records.
        assert_eq!(read, Some(header.record_count as usize), "an accepted batch does not read back");
        for codec in Compression::ALL {
            if let Ok(rewritten) = with_compression(&batch, codec, None, DECOMPRESSED_BYTES_MAX) {
                assert_eq!(
                    validate_produced(&rewritten, &ValidationLimits { max_bytes: usize::MAX, ..limits() })
                        .map(|rewritten| rewritten.record_count),
                    Ok(header.record_count)
                );
            }
        }
        let stamped = with_log_append_time(&batch, NOW);
        assert!(stamped.is_ok_and(|batch| verify_crc(&batch).is_ok()));
    }
}

/// Tests decompression: the first byte selects a codec, the rest is its input.
pub fn decompress(data: &[u8]) {
    let Some((codec, input)) = data.split_first() else { return };
    let Some(codec) = Compression::from_id(codec % 5) else { return };
    if let Ok(output) = codec.decompress(input, DECOMPRESSED_BYTES_MAX) {
        assert!(output.len() <= DECOMPRESSED_BYTES_MAX);
        let mut compressed = Vec::new();
        assert_eq!(codec.compress(None, &output, &mut compressed), Ok(()));
        assert_eq!(codec.decompress(&compressed, DECOMPRESSED_BYTES_MAX), Ok(output));
    }
}

/// Function that decodes bytes as one type of message.
pub type Decode = fn(Bytes);

fn decode<M: Message + Default>(bytes: Bytes) {
    let _ = M::decode(bytes);
}

macro_rules! requests {
    ($($module:ident { $($request:ident),* $(,)? })*) => {
        &[$($((concat!(stringify!($module), "::", stringify!($request)), decode::<$module::$request>)),*),*]
    };
}

/// Name and decoder of every gRPC request type. A test compares this list with `proto/`.
pub const REQUESTS: &[(&str, Decode)] = requests! {
    pb {
        // Log
        ProduceRequest, FetchRequest, MetadataRequest, WatchMetadataRequest, ListOffsetsRequest, InitProducerRequest,
        // Admin
        CreateTopicRequest, ListTopicsRequest, DescribeTopicRequest, AlterTopicRequest, DeleteTopicRequest,
        ListDeletedTopicsRequest, UndeleteTopicRequest, PurgeTopicRequest, ListDeletedQueuesRequest,
        UndeleteQueueRequest, PurgeQueueRequest,
        TrimPartitionRequest, DescribeClusterRequest, DescribeClusterConfigRequest, AlterClusterConfigRequest,
        ClusterHealthRequest, DrainBrokerRequest,
        DecommissionBrokerRequest, ReplaceBrokerRequest, MovePartitionRequest, CancelMoveRequest, ListMovesRequest,
        TransferLeaderRequest, RebalanceRequest, RecoverPartitionRequest, ListPartitionsRequest, ReadHistoryRequest,
        DescribeUpgradeRequest, HoldUpgradeRequest, FinishUpgradeRequest, AcknowledgeLossRequest, StopWaitingRequest,
        // Archive
        EnableArchiveRequest, DescribeArchiveRequest, CreateBackupRequest, ListBackupsRequest, VerifyBackupRequest,
        ReleaseHoldRequest, AdoptClusterRequest, RestoreTopicRequest, RestoreClusterRequest,
        // Autopilot
        DescribeAutopilotRequest, PauseAutopilotRequest, MaintainBrokerRequest, UnpinPartitionsRequest,
        // Schemas
        RegisterSchemaRequest, LookUpSchemaRequest, CheckSchemaRequest, GetSchemaRequest, GetSchemaVersionRequest,
        ListSubjectsRequest, DescribeSubjectRequest, DeleteSchemaVersionsRequest, DescribeSchemaSettingsRequest,
        AlterSchemaSettingsRequest,
        // Queues
        WorkRequest, CreateQueueRequest, AlterQueueRequest, DeleteQueueRequest, SeekQueueRequest, ListQueuesRequest,
        DescribeQueueRequest, CopyQueueRequest, GetQueueProgressRequest, ChangeJobRequest, RetryDeadLettersRequest,
        // Coordinators
        FindCoordinatorsRequest,
        // Groups
        SessionRequest, CommitOffsetsRequest, FetchOffsetsRequest, ListGroupsRequest, DescribeGroupRequest,
        DeleteGroupRequest, ResetOffsetsRequest, RemoveMembersRequest, DeleteOffsetsRequest,
        // Transactions
        InitTransactionsRequest, EndTransactionRequest, ListTransactionsRequest, DescribeTransactionRequest,
        AbortTransactionRequest, ForgetTransactionalIdsRequest,
        // Auth
        LoginRequest, WhoAmIRequest,
        // Security
        AlterPrincipalsRequest, ListPrincipalsRequest, AlterAclsRequest, ListAclsRequest, AlterQuotasRequest,
        ListQuotasRequest, TestAccessRequest, ListDenialsRequest, ReadAccessRequest, CopyAccessRequest,
        // Mirrors
        CreateMirrorTopicRequest, ChangeMirrorSourceRequest, AppendCopiedRequest, CopyOffsetsRequest,
        ReportMirrorRequest, ListMirrorsRequest, EndMirrorRequest, FreezeTopicsRequest,
        // Keys
        KeyRequest, DescribeKeyIndexRequest, VerifyKeyIndexRequest, EraseKeyRequest, DescribeErasureRequest,
        ListErasuresRequest, FindKeysRequest, EraseKeysRequest, DescribeErasuresRequest,
        // Copies
        DescribeCopiesRequest, RegisterMirrorRequest, ForgetMirrorRequest, ReadErasuresRequest, RepeatErasuresRequest,
        GetErasureProgressRequest, MarkDeletedTopicsRequest, ListGoneTopicsRequest, OrderErasureRequest,
        ReadErasureOrderRequest,
        // Spaces
        CreateSpaceRequest, AlterSpaceRequest, DeleteSpaceRequest, ListSpacesRequest, DescribeSpaceRequest,
        CopySpacesRequest,
        // Bundles
        BundleRequest,
        // Rehearsals
        RehearseRequest,
        // Usage
        ListTopicClientsRequest, ListTopicUseRequest, SumSpaceUsageRequest, ListConnectionsRequest,
        SumRackTrafficRequest,
    }
    peer {
        HelloRequest, StreamMessage, PullRequest, RegisterRequest, BrokerHeartbeatRequest, ForwardRequest, ReportRequest,
        InstructRequest, AddToTransactionRequest, WriteMarkersRequest, RelayMessage,
    }
};

/// Tests decoding of every request from clients and brokers.
pub fn messages(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    for (_, decode) in REQUESTS {
        decode(bytes.clone());
    }
}

/// Builds a batch with records derived from the fuzzer's bytes, and reads the batch back. The records read must equal
/// those written.
///
/// The first byte selects the codec. Each record then consumes one input byte for its flags, one for its key length,
/// and two for its value length.
pub fn round_trip(data: &[u8]) {
    let Some((codec, mut rest)) = data.split_first() else { return };
    let Some(codec) = Compression::from_id(codec % 5) else { return };
    let mut expected = Vec::new();
    while let Some(([flags, key, value_high, value_low], after)) = rest.split_first_chunk::<4>() {
        let mut after = after;
        let mut take = |bytes: usize| {
            let (taken, left) = after.split_at(bytes.min(after.len()));
            after = left;
            taken
        };
        let key = (flags & 1 == 0).then(|| take(usize::from(*key)));
        let value = (flags & 2 == 0).then(|| take(usize::from(u16::from_be_bytes([*value_high, *value_low]))));
        let headers: Vec<(&[u8], Option<&[u8]>)> =
            (0..flags >> 5).map(|i| (take(usize::from(i)), (i % 2 == 0).then(|| take(3)))).collect();
        let timestamp = NOW.get() - i64::from(*flags) * i64::from(*value_low);
        expected.push((Timestamp::new(timestamp), key, value, headers));
        rest = after;
    }
    if expected.is_empty() {
        return;
    }
    let mut builder =
        RecordBatchBuilder::new(codec).producer(ProducerId::new(7), ProducerEpoch::new(0), Sequence::new(3));
    for (timestamp, key, value, headers) in &expected {
        assert_eq!(builder.append(*timestamp, *key, *value, headers.iter().copied()), Ok(()));
    }
    let estimated = builder.estimated_bytes();
    let batch = builder.build();
    assert!(batch.len() <= estimated, "{} bytes, estimated {estimated}", batch.len());
    let generous = ValidationLimits { max_bytes: usize::MAX, max_decompressed_bytes: usize::MAX, ..limits() };
    assert!(validate_produced(&batch, &generous).is_ok());
    let Ok(iter) = records(batch, usize::MAX) else { panic!("a batch of our own cannot be read") };
    let mut count = 0;
    for (record, (timestamp, key, value, headers)) in iter.zip(&expected) {
        let Ok(record) = record else { panic!("a record of our own cannot be read") };
        assert_eq!(record.timestamp, *timestamp);
        assert_eq!(record.key.as_deref(), *key);
        assert_eq!(record.value.as_deref(), *value);
        assert!(record.headers.iter().map(|(key, value)| (&key[..], value.as_deref())).eq(headers.iter().copied()));
        count += 1;
    }
    assert_eq!(count, expected.len());
}

/// Reads all records of a batch in two ways, as owned records and as borrowed views, and checks that both agree.
/// Returns the number of records, or `None` if a record is malformed.
fn read_all(batch: &[u8]) -> Option<usize> {
    let iter = records(Bytes::copy_from_slice(batch), DECOMPRESSED_BYTES_MAX).ok()?;
    let most = iter.size_hint().1;
    let mut views = iter.clone();
    let (mut count, mut failed) = (0, false);
    for record in iter {
        let view = views.next_view();
        match (record, view) {
            (Ok(record), Some(Ok(view))) => {
                assert_eq!(record.key.as_deref(), view.key);
                assert_eq!(record.value.as_deref(), view.value);
                assert_eq!((record.offset, record.timestamp), (view.offset, view.timestamp));
                count += 1;
            }
            (Err(_), Some(Err(_))) => failed = true,
            (record, view) => panic!("read as {record:?} and as {view:?}"),
        }
    }
    assert!(views.next_view().is_none());
    assert!(most.is_some_and(|most| count <= most));
    (!failed).then_some(count)
}
