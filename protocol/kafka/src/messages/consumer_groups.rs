//! Messages of consumer groups in which the broker assigns the partitions (KIP-848).

use super::*;

messages! {
    /// Joins a group, sends a heartbeat, or leaves the group. The response contains the member's partitions.
    ConsumerGroupHeartbeatRequest {
        [0+] group_id: ByteString,
        [0+] member_id: ByteString,
        [0+] member_epoch: i32, // in a request 0: joins, -1: leaves, -2: a static member leaves for a while
        [0+] instance_id: Option<ByteString>,
        [0+] rack_id: Option<ByteString>,
        [0+] rebalance_timeout_ms: i32 = -1,
        [0+] subscribed_topic_names: Option<Vec<ByteString>>,
        [1+] subscribed_topic_regex: Option<ByteString>,
        [0+] server_assignor: Option<ByteString>,
        [0+] topic_partitions: Option<Vec<TopicIdPartitions>>,
    }

    TopicIdPartitions {
        [0+] topic_id: Uuid,
        [0+] partitions: Vec<i32>,
    }

    ConsumerGroupHeartbeatResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] member_id: Option<ByteString>,
        [0+] member_epoch: i32,
        [0+] heartbeat_interval_ms: i32,
        [0+] assignment: Option<ConsumerGroupAssignment>, // null: unchanged
    }

    ConsumerGroupAssignment {
        [0+] topic_partitions: Vec<TopicIdPartitions>,
    }

    /// Requests the members of consumer groups, and their assignments.
    ConsumerGroupDescribeRequest {
        [0+] group_ids: Vec<ByteString>,
        [0+] include_authorized_operations: bool,
    }

    ConsumerGroupDescribeResponse {
        [0+] throttle_time_ms: i32,
        [0+] groups: Vec<DescribedConsumerGroup>,
    }

    DescribedConsumerGroup {
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] group_id: ByteString,
        [0+] group_state: ByteString,
        [0+] group_epoch: i32,
        [0+] assignment_epoch: i32,
        [0+] assignor_name: ByteString,
        [0+] members: Vec<DescribedConsumerGroupMember>,
        [0+] authorized_operations: i32 = i32::MIN, // a bit for each operation of ACLs
    }

    DescribedConsumerGroupMember {
        [0+] member_id: ByteString,
        [0+] instance_id: Option<ByteString>,
        [0+] rack_id: Option<ByteString>,
        [0+] member_epoch: i32,
        [0+] client_id: ByteString,
        [0+] client_host: ByteString,
        [0+] subscribed_topic_names: Vec<ByteString>,
        [0+] subscribed_topic_regex: Option<ByteString>,
        [0+] assignment: DescribedAssignment,
        [0+] target_assignment: DescribedAssignment,
        [1+] member_type: i8 = -1, // 0: classic, 1: consumer
    }

    DescribedAssignment {
        [0+] topic_partitions: Vec<DescribedTopicPartitions>,
    }

    DescribedTopicPartitions {
        [0+] topic_id: Uuid,
        [0+] topic_name: ByteString,
        [0+] partitions: Vec<i32>,
    }
}
