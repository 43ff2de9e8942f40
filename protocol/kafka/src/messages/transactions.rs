//! Messages of idempotent producers and transactions.

use super::*;

messages! {
    /// Requests a producer id and an epoch. Ends the transaction that an earlier producer with the same transactional
    /// id left open.
    InitProducerIdRequest {
        [0+] transactional_id: Option<ByteString>,
        [0+] transaction_timeout_ms: i32,
        [3+] producer_id: i64 = -1,
        [3+] producer_epoch: i16 = -1,
    }

    InitProducerIdResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] producer_id: i64 = -1,
        [0+] producer_epoch: i16,
    }

    /// Adds partitions to a transaction, before the producer writes to them.
    AddPartitionsToTxnRequest {
        [0-3] v3_and_below_transactional_id: ByteString,
        [0-3] v3_and_below_producer_id: i64,
        [0-3] v3_and_below_producer_epoch: i16,
        [0-3] v3_and_below_topics: Vec<AddPartitionsToTxnTopic>,
    }

    AddPartitionsToTxnTopic {
        [0+] name: ByteString,
        [0+] partitions: Vec<i32>,
    }

    AddPartitionsToTxnResponse {
        [0+]  throttle_time_ms: i32,
        [0-3] results_by_topic_v3_and_below: Vec<AddPartitionsToTxnTopicResult>,
    }

    AddPartitionsToTxnTopicResult {
        [0+] name: ByteString,
        [0+] results_by_partition: Vec<AddPartitionsToTxnPartitionResult>,
    }

    AddPartitionsToTxnPartitionResult {
        [0+] partition_index: i32,
        [0+] partition_error_code: ErrorCode,
    }

    /// Adds the offsets of a consumer group to a transaction.
    AddOffsetsToTxnRequest {
        [0+] transactional_id: ByteString,
        [0+] producer_id: i64,
        [0+] producer_epoch: i16,
        [0+] group_id: ByteString,
    }

    AddOffsetsToTxnResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
    }

    /// Commits offsets that take effect when the transaction commits.
    TxnOffsetCommitRequest {
        [0+] transactional_id: ByteString,
        [0+] group_id: ByteString,
        [0+] producer_id: i64,
        [0+] producer_epoch: i16,
        [3+] generation_id_or_member_epoch: i32 = -1,
        [3+] member_id: ByteString,
        [3+] group_instance_id: Option<ByteString>,
        [0+] topics: Vec<TxnOffsetCommitRequestTopic>,
    }

    TxnOffsetCommitRequestTopic {
        [0+] name: ByteString,
        [0+] partitions: Vec<TxnOffsetCommitRequestPartition>,
    }

    TxnOffsetCommitRequestPartition {
        [0+] partition_index: i32,
        [0+] committed_offset: i64,
        [2+] committed_leader_epoch: i32 = -1,
        [0+] committed_metadata: Option<ByteString>,
    }

    TxnOffsetCommitResponse {
        [0+] throttle_time_ms: i32,
        [0+] topics: Vec<TxnOffsetCommitResponseTopic>,
    }

    TxnOffsetCommitResponseTopic {
        [0+] name: ByteString,
        [0+] partitions: Vec<TxnOffsetCommitResponsePartition>,
    }

    TxnOffsetCommitResponsePartition {
        [0+] partition_index: i32,
        [0+] error_code: ErrorCode,
    }

    /// Commits or aborts a transaction.
    EndTxnRequest {
        [0+] transactional_id: ByteString,
        [0+] producer_id: i64,
        [0+] producer_epoch: i16,
        [0+] committed: bool, // false: aborted
    }

    EndTxnResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [5+] producer_id: i64 = -1,
        [5+] producer_epoch: i16 = -1,
    }

    /// Ends transactions in single partitions. Kafka's brokers send it to each other, and tools send it to abort.
    WriteTxnMarkersRequest {
        [0+] markers: Vec<WritableTxnMarker>,
    }

    WritableTxnMarker {
        [0+] producer_id: i64,
        [0+] producer_epoch: i16,
        [0+] transaction_result: bool, // false: aborted
        [0+] topics: Vec<WritableTxnMarkerTopic>,
        [0+] coordinator_epoch: i32,
        [2+] transaction_version: i8,
    }

    WritableTxnMarkerTopic {
        [0+] name: ByteString,
        [0+] partition_indexes: Vec<i32>,
    }

    WriteTxnMarkersResponse {
        [0+] markers: Vec<WritableTxnMarkerResult>,
    }

    WritableTxnMarkerResult {
        [0+] producer_id: i64,
        [0+] topics: Vec<WritableTxnMarkerTopicResult>,
    }

    WritableTxnMarkerTopicResult {
        [0+] name: ByteString,
        [0+] partitions: Vec<WritableTxnMarkerPartitionResult>,
    }

    WritableTxnMarkerPartitionResult {
        [0+] partition_index: i32,
        [0+] error_code: ErrorCode,
    }

    /// Requests the state of transactions.
    DescribeTransactionsRequest {
        [0+] transactional_ids: Vec<ByteString>,
    }

    DescribeTransactionsResponse {
        [0+] throttle_time_ms: i32,
        [0+] transaction_states: Vec<DescribedTransaction>,
    }

    DescribedTransaction {
        [0+] error_code: ErrorCode,
        [0+] transactional_id: ByteString,
        [0+] transaction_state: ByteString,
        [0+] transaction_timeout_ms: i32,
        [0+] transaction_start_time_ms: i64,
        [0+] producer_id: i64,
        [0+] producer_epoch: i16,
        [0+] topics: Vec<DescribedTransactionTopic>,
    }

    DescribedTransactionTopic {
        [0+] topic: ByteString,
        [0+] partitions: Vec<i32>,
    }

    /// Lists the transactions that the broker coordinates.
    ListTransactionsRequest {
        [0+] state_filters: Vec<ByteString>,
        [0+] producer_id_filters: Vec<i64>,
        [1+] duration_filter: i64 = -1, // milliseconds that a transaction is open; -1: any
        [2+] transactional_id_pattern: Option<ByteString>,
    }

    ListTransactionsResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] unknown_state_filters: Vec<ByteString>,
        [0+] transaction_states: Vec<ListedTransaction>,
    }

    ListedTransaction {
        [0+] transactional_id: ByteString,
        [0+] producer_id: i64,
        [0+] transaction_state: ByteString,
    }

    /// Requests the producers that have written to partitions.
    DescribeProducersRequest {
        [0+] topics: Vec<DescribeProducersTopic>,
    }

    DescribeProducersTopic {
        [0+] name: ByteString,
        [0+] partition_indexes: Vec<i32>,
    }

    DescribeProducersResponse {
        [0+] throttle_time_ms: i32,
        [0+] topics: Vec<DescribeProducersTopicResponse>,
    }

    DescribeProducersTopicResponse {
        [0+] name: ByteString,
        [0+] partitions: Vec<DescribeProducersPartitionResponse>,
    }

    DescribeProducersPartitionResponse {
        [0+] partition_index: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] active_producers: Vec<ProducerState>,
    }

    ProducerState {
        [0+] producer_id: i64,
        [0+] producer_epoch: i32,
        [0+] last_sequence: i32 = -1,
        [0+] last_timestamp: i64 = -1,
        [0+] coordinator_epoch: i32,
        [0+] current_txn_start_offset: i64 = -1,
    }
}
