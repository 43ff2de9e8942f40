//! Messages about the members and the offsets of share groups (KIP-932).

use super::*;

messages! {
    /// Joins a share group, sends a heartbeat, or leaves the group. The response contains the member's partitions.
    ShareGroupHeartbeatRequest {
        [0+] group_id: ByteString,
        [0+] member_id: ByteString,
        [0+] member_epoch: i32, // 0: joins, -1: leaves
        [0+] rack_id: Option<ByteString>,
        [0+] subscribed_topic_names: Option<Vec<ByteString>>, // null: unchanged
    }

    ShareGroupHeartbeatResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] member_id: Option<ByteString>,
        [0+] member_epoch: i32,
        [0+] heartbeat_interval_ms: i32,
        [0+] assignment: Option<ConsumerGroupAssignment>, // null: unchanged
    }

    /// Requests the members of share groups, and their assignments.
    ShareGroupDescribeRequest {
        [0+] group_ids: Vec<ByteString>,
        [0+] include_authorized_operations: bool,
    }

    ShareGroupDescribeResponse {
        [0+] throttle_time_ms: i32,
        [0+] groups: Vec<DescribedShareGroup>,
    }

    DescribedShareGroup {
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] group_id: ByteString,
        [0+] group_state: ByteString,
        [0+] group_epoch: i32,
        [0+] assignment_epoch: i32,
        [0+] assignor_name: ByteString,
        [0+] members: Vec<DescribedShareGroupMember>,
        [0+] authorized_operations: i32 = i32::MIN, // a bit for each operation of ACLs
    }

    DescribedShareGroupMember {
        [0+] member_id: ByteString,
        [0+] rack_id: Option<ByteString>,
        [0+] member_epoch: i32,
        [0+] client_id: ByteString,
        [0+] client_host: ByteString,
        [0+] subscribed_topic_names: Vec<ByteString>,
        [0+] assignment: DescribedAssignment,
    }

    /// Requests the lowest unfinished offset of share groups in each partition.
    DescribeShareGroupOffsetsRequest {
        [0+] groups: Vec<DescribeShareGroupOffsetsRequestGroup>,
    }

    DescribeShareGroupOffsetsRequestGroup {
        [0+] group_id: ByteString,
        [0+] topics: Option<Vec<DescribeShareGroupOffsetsRequestTopic>>, // null: all
    }

    DescribeShareGroupOffsetsRequestTopic {
        [0+] topic_name: ByteString,
        [0+] partitions: Vec<i32>,
    }

    DescribeShareGroupOffsetsResponse {
        [0+] throttle_time_ms: i32,
        [0+] groups: Vec<DescribeShareGroupOffsetsResponseGroup>,
    }

    DescribeShareGroupOffsetsResponseGroup {
        [0+] group_id: ByteString,
        [0+] topics: Vec<DescribeShareGroupOffsetsResponseTopic>,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
    }

    DescribeShareGroupOffsetsResponseTopic {
        [0+] topic_name: ByteString,
        [0+] topic_id: Uuid,
        [0+] partitions: Vec<DescribeShareGroupOffsetsResponsePartition>,
    }

    DescribeShareGroupOffsetsResponsePartition {
        [0+] partition_index: i32,
        [0+] start_offset: i64, // -1: none
        [0+] leader_epoch: i32,
        [1+] lag: i64 = -1, // -1: unknown
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
    }

    /// Sets the offsets at which a share group without members continues.
    AlterShareGroupOffsetsRequest {
        [0+] group_id: ByteString,
        [0+] topics: Vec<AlterShareGroupOffsetsRequestTopic>,
    }

    AlterShareGroupOffsetsRequestTopic {
        [0+] topic_name: ByteString,
        [0+] partitions: Vec<AlterShareGroupOffsetsRequestPartition>,
    }

    AlterShareGroupOffsetsRequestPartition {
        [0+] partition_index: i32,
        [0+] start_offset: i64,
    }

    AlterShareGroupOffsetsResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] responses: Vec<AlterShareGroupOffsetsResponseTopic>,
    }

    AlterShareGroupOffsetsResponseTopic {
        [0+] topic_name: ByteString,
        [0+] topic_id: Uuid,
        [0+] partitions: Vec<AlterShareGroupOffsetsResponsePartition>,
    }

    AlterShareGroupOffsetsResponsePartition {
        [0+] partition_index: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
    }

    /// Removes topics from a share group without members.
    DeleteShareGroupOffsetsRequest {
        [0+] group_id: ByteString,
        [0+] topics: Vec<DeleteShareGroupOffsetsRequestTopic>,
    }

    DeleteShareGroupOffsetsRequestTopic {
        [0+] topic_name: ByteString,
    }

    DeleteShareGroupOffsetsResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] responses: Vec<DeleteShareGroupOffsetsResponseTopic>,
    }

    DeleteShareGroupOffsetsResponseTopic {
        [0+] topic_name: ByteString,
        [0+] topic_id: Uuid,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
    }
}
