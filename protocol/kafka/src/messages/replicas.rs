//! Messages about partition leaders, replicas and data directories.

use super::*;

messages! {
    /// Elects new leaders of partitions.
    ElectLeadersRequest {
        [1+] election_type: i8, // 0: the preferred replica, 1: any live one, even if records are lost
        [0+] topic_partitions: Option<Vec<ElectLeadersTopic>>, // null: all partitions
        [0+] timeout_ms: i32 = 60000,
    }

    ElectLeadersTopic {
        [0+] topic: ByteString,
        [0+] partitions: Vec<i32>,
    }

    ElectLeadersResponse {
        [0+] throttle_time_ms: i32,
        [1+] error_code: ErrorCode,
        [0+] replica_election_results: Vec<ElectLeadersTopicResult>,
    }

    ElectLeadersTopicResult {
        [0+] topic: ByteString,
        [0+] partition_result: Vec<ElectLeadersPartitionResult>,
    }

    ElectLeadersPartitionResult {
        [0+] partition_id: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
    }

    /// Moves replicas to other brokers, or cancels such moves.
    AlterPartitionReassignmentsRequest {
        [0+] timeout_ms: i32 = 60000,
        [1+] allow_replication_factor_change: bool = true,
        [0+] topics: Vec<ReassignableTopic>,
    }

    ReassignableTopic {
        [0+] name: ByteString,
        [0+] partitions: Vec<ReassignablePartition>,
    }

    ReassignablePartition {
        [0+] partition_index: i32,
        [0+] replicas: Option<Vec<i32>>, // null: cancels the move
    }

    AlterPartitionReassignmentsResponse {
        [0+] throttle_time_ms: i32,
        [1+] allow_replication_factor_change: bool = true,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] responses: Vec<ReassignableTopicResponse>,
    }

    ReassignableTopicResponse {
        [0+] name: ByteString,
        [0+] partitions: Vec<ReassignablePartitionResponse>,
    }

    ReassignablePartitionResponse {
        [0+] partition_index: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
    }

    /// Lists the replicas that are being moved.
    ListPartitionReassignmentsRequest {
        [0+] timeout_ms: i32 = 60000,
        [0+] topics: Option<Vec<ListPartitionReassignmentsTopics>>, // null: all topics
    }

    ListPartitionReassignmentsTopics {
        [0+] name: ByteString,
        [0+] partition_indexes: Vec<i32>,
    }

    ListPartitionReassignmentsResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] topics: Vec<OngoingTopicReassignment>,
    }

    OngoingTopicReassignment {
        [0+] name: ByteString,
        [0+] partitions: Vec<OngoingPartitionReassignment>,
    }

    OngoingPartitionReassignment {
        [0+] partition_index: i32,
        [0+] replicas: Vec<i32>,
        [0+] adding_replicas: Vec<i32>,
        [0+] removing_replicas: Vec<i32>,
    }

    /// Moves replicas to other data directories of their broker.
    AlterReplicaLogDirsRequest {
        [0+] dirs: Vec<AlterReplicaLogDir>,
    }

    AlterReplicaLogDir {
        [0+] path: ByteString,
        [0+] topics: Vec<AlterReplicaLogDirTopic>,
    }

    AlterReplicaLogDirTopic {
        [0+] name: ByteString,
        [0+] partitions: Vec<i32>,
    }

    AlterReplicaLogDirsResponse {
        [0+] throttle_time_ms: i32,
        [0+] results: Vec<AlterReplicaLogDirTopicResult>,
    }

    AlterReplicaLogDirTopicResult {
        [0+] topic_name: ByteString,
        [0+] partitions: Vec<AlterReplicaLogDirPartitionResult>,
    }

    AlterReplicaLogDirPartitionResult {
        [0+] partition_index: i32,
        [0+] error_code: ErrorCode,
    }

    /// Requests the broker's data directories, and the replicas in them.
    DescribeLogDirsRequest {
        [0+] topics: Option<Vec<DescribableLogDirTopic>>, // null: all topics
    }

    DescribableLogDirTopic {
        [0+] topic: ByteString,
        [0+] partitions: Vec<i32>,
    }

    DescribeLogDirsResponse {
        [0+] throttle_time_ms: i32,
        [3+] error_code: ErrorCode,
        [0+] results: Vec<DescribeLogDirsResult>,
    }

    DescribeLogDirsResult {
        [0+] error_code: ErrorCode,
        [0+] log_dir: ByteString,
        [0+] topics: Vec<DescribeLogDirsTopic>,
        [4+] total_bytes: i64 = -1,
        [4+] usable_bytes: i64 = -1,
        [5+] is_cordoned: bool,
    }

    DescribeLogDirsTopic {
        [0+] name: ByteString,
        [0+] partitions: Vec<DescribeLogDirsPartition>,
    }

    DescribeLogDirsPartition {
        [0+] partition_index: i32,
        [0+] partition_size: i64,
        [0+] offset_lag: i64,
        [0+] is_future_key: bool,
    }
}
