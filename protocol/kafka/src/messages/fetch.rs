//! Messages that read records and find offsets.

use super::*;

messages! {
    /// Reads record batches. The broker waits until it has at least `min_bytes`, or until `max_wait_ms` have passed.
    FetchRequest {
        [tag 0, 12+] cluster_id: Option<ByteString>,
        [0-14]       replica_id: i32 = -1, // -1: a consumer
        [tag 1, 15+] replica_state: FetchReplicaState,
        [0+]         max_wait_ms: i32,
        [0+]         min_bytes: i32,
        [3+]         max_bytes: i32 = i32::MAX,
        [4+]         isolation_level: i8, // 0: all records, 1: without open and aborted transactions
        [7+]         session_id: i32, // 0: no session
        [7+]         session_epoch: i32 = -1, // -1: no session, 0: begins one
        [0+]         topics: Vec<FetchTopic>,
        [7+]         forgotten_topics_data: Vec<ForgottenTopic>,
        [11+]        rack_id: ByteString,
    }

    FetchReplicaState {
        [15+] replica_id: i32 = -1, // -1: a consumer
        [15+] replica_epoch: i64 = -1,
    }

    FetchTopic {
        [0-12] topic: ByteString,
        [13+]  topic_id: Uuid,
        [0+]   partitions: Vec<FetchPartition>,
    }

    FetchPartition {
        [0+]         partition: i32,
        [9+]         current_leader_epoch: i32 = -1, // -1: not checked
        [0+]         fetch_offset: i64,
        [12+]        last_fetched_epoch: i32 = -1,
        [5+]         log_start_offset: i64 = -1,
        [0+]         partition_max_bytes: i32,
        [tag 0, 17+] replica_directory_id: Uuid,
        [tag 1, 18+] high_watermark: i64 = i64::MAX,
    }

    ForgottenTopic {
        [7-12] topic: ByteString,
        [13+]  topic_id: Uuid,
        [7+]   partitions: Vec<i32>,
    }

    FetchResponse {
        [1+]         throttle_time_ms: i32,
        [7+]         error_code: ErrorCode,
        [7+]         session_id: i32, // 0: no session
        [0+]         responses: Vec<FetchableTopicResponse>,
        [tag 0, 16+] node_endpoints: Vec<NodeEndpoint>,
    }

    FetchableTopicResponse {
        [0-12] topic: ByteString,
        [13+]  topic_id: Uuid,
        [0+]   partitions: Vec<FetchablePartitionResponse>,
    }

    FetchablePartitionResponse {
        [0+]         partition_index: i32,
        [0+]         error_code: ErrorCode,
        [0+]         high_watermark: i64,
        [4+]         last_stable_offset: i64 = -1,
        [5+]         log_start_offset: i64 = -1,
        [tag 0, 12+] diverging_epoch: DivergingEpoch,
        [tag 1, 12+] current_leader: LeaderIdAndEpoch,
        [tag 2, 12+] snapshot_id: SnapshotId,
        [4+]         aborted_transactions: Option<Vec<AbortedTransaction>>,
        [11+]        preferred_read_replica: i32 = -1, // -1: the leader
        [0+]         records: Option<Bytes>,
    }

    DivergingEpoch {
        [12+] epoch: i32 = -1,
        [12+] end_offset: i64 = -1,
    }

    SnapshotId {
        [0+] end_offset: i64 = -1,
        [0+] epoch: i32 = -1,
    }

    AbortedTransaction {
        [4+] producer_id: i64,
        [4+] first_offset: i64,
    }

    /// Finds offsets by timestamp. Negative timestamps stand for the start and the end of the log.
    ListOffsetsRequest {
        [0+]  replica_id: i32, // -1: a consumer
        [2+]  isolation_level: i8, // 0: all records, 1: without open and aborted transactions
        [0+]  topics: Vec<ListOffsetsTopic>,
        [10+] timeout_ms: i32,
    }

    ListOffsetsTopic {
        [0+] name: ByteString,
        [0+] partitions: Vec<ListOffsetsPartition>,
    }

    ListOffsetsPartition {
        [0+]  partition_index: i32,
        [4+]  current_leader_epoch: i32 = -1, // -1: not checked
        [0+]  timestamp: i64, // -1: end, -2: start, -3: largest timestamp
        [0-0] max_num_offsets: i32,
    }

    ListOffsetsResponse {
        [2+] throttle_time_ms: i32,
        [0+] topics: Vec<ListOffsetsTopicResponse>,
    }

    ListOffsetsTopicResponse {
        [0+] name: ByteString,
        [0+] partitions: Vec<ListOffsetsPartitionResponse>,
    }

    ListOffsetsPartitionResponse {
        [0+]  partition_index: i32,
        [0+]  error_code: ErrorCode,
        [0-0] old_style_offsets: Vec<i64>,
        [1+]  timestamp: i64 = -1,
        [1+]  offset: i64 = -1,
        [4+]  leader_epoch: i32 = -1,
    }

    /// Requests the offset at which the records of a leader epoch end. A client compares that offset with its own
    /// position to detect that the log was truncated.
    OffsetForLeaderEpochRequest {
        [3+] replica_id: i32 = -2, // -1: a consumer
        [0+] topics: Vec<OffsetForLeaderTopic>,
    }

    OffsetForLeaderTopic {
        [0+] topic: ByteString,
        [0+] partitions: Vec<OffsetForLeaderPartition>,
    }

    OffsetForLeaderPartition {
        [0+] partition: i32,
        [2+] current_leader_epoch: i32 = -1,
        [0+] leader_epoch: i32,
    }

    OffsetForLeaderEpochResponse {
        [2+] throttle_time_ms: i32,
        [0+] topics: Vec<OffsetForLeaderTopicResult>,
    }

    OffsetForLeaderTopicResult {
        [0+] topic: ByteString,
        [0+] partitions: Vec<EpochEndOffset>,
    }

    EpochEndOffset {
        [0+] error_code: ErrorCode,
        [0+] partition: i32,
        [1+] leader_epoch: i32 = -1,
        [0+] end_offset: i64 = -1,
    }
}
