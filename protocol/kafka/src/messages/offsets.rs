//! Messages about committed offsets of groups.

use super::*;

messages! {
    /// Commits the offsets up to which a group has processed its partitions.
    OffsetCommitRequest {
        [0+]  group_id: ByteString,
        [1+]  generation_id_or_member_epoch: i32 = -1,
        [1+]  member_id: ByteString,
        [7+]  group_instance_id: Option<ByteString>,
        [2-4] retention_time_ms: i64 = -1, // -1: the broker's setting
        [0+]  topics: Vec<OffsetCommitRequestTopic>,
    }

    OffsetCommitRequestTopic {
        [0-9] name: ByteString,
        [10+] topic_id: Uuid,
        [0+]  partitions: Vec<OffsetCommitRequestPartition>,
    }

    OffsetCommitRequestPartition {
        [0+]  partition_index: i32,
        [0+]  committed_offset: i64,
        [6+]  committed_leader_epoch: i32 = -1,
        [1-1] commit_timestamp: i64 = -1,
        [0+]  committed_metadata: Option<ByteString>,
    }

    OffsetCommitResponse {
        [3+] throttle_time_ms: i32,
        [0+] topics: Vec<OffsetCommitResponseTopic>,
    }

    OffsetCommitResponseTopic {
        [0-9] name: ByteString,
        [10+] topic_id: Uuid,
        [0+]  partitions: Vec<OffsetCommitResponsePartition>,
    }

    OffsetCommitResponsePartition {
        [0+] partition_index: i32,
        [0+] error_code: ErrorCode,
    }

    /// Requests the committed offsets of groups.
    OffsetFetchRequest {
        [0-7]          group_id: ByteString,
        [0-7 null 2-7] topics: Option<Vec<OffsetFetchRequestTopic>> = Some(Vec::new()),
        [8+]           groups: Vec<OffsetFetchRequestGroup>,
        [7+]           require_stable: bool,
    }

    OffsetFetchRequestTopic {
        [0-7] name: ByteString,
        [0-7] partition_indexes: Vec<i32>,
    }

    OffsetFetchRequestGroup {
        [8+] group_id: ByteString,
        [9+] member_id: Option<ByteString>,
        [9+] member_epoch: i32 = -1,
        [8+] topics: Option<Vec<OffsetFetchRequestTopics>>, // null: all topics
    }

    OffsetFetchRequestTopics {
        [8-9] name: ByteString,
        [10+] topic_id: Uuid,
        [8+]  partition_indexes: Vec<i32>,
    }

    OffsetFetchResponse {
        [3+]  throttle_time_ms: i32,
        [0-7] topics: Vec<OffsetFetchResponseTopic>,
        [2-7] error_code: ErrorCode,
        [8+]  groups: Vec<OffsetFetchResponseGroup>,
    }

    OffsetFetchResponseTopic {
        [0-7] name: ByteString,
        [0-7] partitions: Vec<OffsetFetchResponsePartition>,
    }

    OffsetFetchResponsePartition {
        [0-7] partition_index: i32,
        [0-7] committed_offset: i64,
        [5-7] committed_leader_epoch: i32 = -1,
        [0-7] metadata: Option<ByteString>,
        [0-7] error_code: ErrorCode,
    }

    OffsetFetchResponseGroup {
        [8+] group_id: ByteString,
        [8+] topics: Vec<OffsetFetchResponseTopics>,
        [8+] error_code: ErrorCode,
    }

    OffsetFetchResponseTopics {
        [8-9] name: ByteString,
        [10+] topic_id: Uuid,
        [8+]  partitions: Vec<OffsetFetchResponsePartitions>,
    }

    OffsetFetchResponsePartitions {
        [8+] partition_index: i32,
        [8+] committed_offset: i64,
        [8+] committed_leader_epoch: i32 = -1,
        [8+] metadata: Option<ByteString>,
        [8+] error_code: ErrorCode,
    }

    /// Deletes committed offsets of a group.
    OffsetDeleteRequest {
        [0+] group_id: ByteString,
        [0+] topics: Vec<OffsetDeleteRequestTopic>,
    }

    OffsetDeleteRequestTopic {
        [0+] name: ByteString,
        [0+] partitions: Vec<OffsetDeleteRequestPartition>,
    }

    OffsetDeleteRequestPartition {
        [0+] partition_index: i32,
    }

    OffsetDeleteResponse {
        [0+] error_code: ErrorCode,
        [0+] throttle_time_ms: i32,
        [0+] topics: Vec<OffsetDeleteResponseTopic>,
    }

    OffsetDeleteResponseTopic {
        [0+] name: ByteString,
        [0+] partitions: Vec<OffsetDeleteResponsePartition>,
    }

    OffsetDeleteResponsePartition {
        [0+] partition_index: i32,
        [0+] error_code: ErrorCode,
    }
}
