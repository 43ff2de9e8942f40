//! Messages that describe topics and brokers, and find coordinators.

use super::*;

messages! {
    /// Requests the brokers, topics, and leaders of partitions.
    MetadataRequest {
        [0+ null 1+] topics: Option<Vec<MetadataRequestTopic>> = Some(Vec::new()), // null, or empty in version 0: all
        [4+]         allow_auto_topic_creation: bool = true,
        [8-10]       include_cluster_authorized_operations: bool,
        [8+]         include_topic_authorized_operations: bool,
    }

    MetadataRequestTopic {
        [10+]         topic_id: Uuid,
        [0+ null 10+] name: Option<ByteString> = Some(ByteString::new()),
    }

    MetadataResponse {
        [3+]   throttle_time_ms: i32,
        [0+]   brokers: Vec<MetadataResponseBroker>,
        [2+]   cluster_id: Option<ByteString>,
        [1+]   controller_id: i32 = -1,
        [0+]   topics: Vec<MetadataResponseTopic>,
        [8-10] cluster_authorized_operations: i32 = i32::MIN, // a bit for each operation of ACLs
        [13+]  error_code: ErrorCode,
    }

    MetadataResponseBroker {
        [0+] node_id: i32,
        [0+] host: ByteString,
        [0+] port: i32,
        [1+] rack: Option<ByteString>,
    }

    MetadataResponseTopic {
        [0+]          error_code: ErrorCode,
        [0+ null 12+] name: Option<ByteString> = Some(ByteString::new()),
        [10+]         topic_id: Uuid,
        [1+]          is_internal: bool,
        [0+]          partitions: Vec<MetadataResponsePartition>,
        [8+]          topic_authorized_operations: i32 = i32::MIN, // a bit for each operation of ACLs
    }

    MetadataResponsePartition {
        [0+] error_code: ErrorCode,
        [0+] partition_index: i32,
        [0+] leader_id: i32,
        [7+] leader_epoch: i32 = -1,
        [0+] replica_nodes: Vec<i32>,
        [0+] isr_nodes: Vec<i32>,
        [5+] offline_replicas: Vec<i32>,
    }

    /// Requests the partitions of topics, page by page.
    DescribeTopicPartitionsRequest {
        [0+] topics: Vec<DescribeTopicPartitionsTopic>,
        [0+] response_partition_limit: i32 = 2000,
        [0+] cursor: Option<TopicPartitionsCursor>,
    }

    DescribeTopicPartitionsTopic {
        [0+] name: ByteString,
    }

    TopicPartitionsCursor {
        [0+] topic_name: ByteString,
        [0+] partition_index: i32,
    }

    DescribeTopicPartitionsResponse {
        [0+] throttle_time_ms: i32,
        [0+] topics: Vec<DescribeTopicPartitionsResponseTopic>,
        [0+] next_cursor: Option<TopicPartitionsCursor>,
    }

    DescribeTopicPartitionsResponseTopic {
        [0+] error_code: ErrorCode,
        [0+] name: Option<ByteString>,
        [0+] topic_id: Uuid,
        [0+] is_internal: bool,
        [0+] partitions: Vec<DescribeTopicPartitionsResponsePartition>,
        [0+] topic_authorized_operations: i32 = i32::MIN,
    }

    DescribeTopicPartitionsResponsePartition {
        [0+] error_code: ErrorCode,
        [0+] partition_index: i32,
        [0+] leader_id: i32,
        [0+] leader_epoch: i32 = -1,
        [0+] replica_nodes: Vec<i32>,
        [0+] isr_nodes: Vec<i32>,
        [0+] eligible_leader_replicas: Option<Vec<i32>>,
        [0+] last_known_elr: Option<Vec<i32>>,
        [0+] offline_replicas: Vec<i32>,
    }

    /// Requests the brokers and the controller.
    DescribeClusterRequest {
        [0+] include_cluster_authorized_operations: bool,
        [1+] endpoint_type: i8 = 1, // 1: brokers, 2: controllers
        [2+] include_fenced_brokers: bool,
    }

    DescribeClusterResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [1+] endpoint_type: i8 = 1,
        [0+] cluster_id: ByteString,
        [0+] controller_id: i32 = -1,
        [0+] brokers: Vec<DescribeClusterBroker>,
        [0+] cluster_authorized_operations: i32 = i32::MIN,
    }

    DescribeClusterBroker {
        [0+] broker_id: i32,
        [0+] host: ByteString,
        [0+] port: i32,
        [0+] rack: Option<ByteString>,
        [2+] is_fenced: bool,
    }

    /// Requests the brokers that coordinate groups or transactions.
    FindCoordinatorRequest {
        [0-3] key: ByteString,
        [1+]  key_type: i8, // 0: group, 1: transaction
        [4+]  coordinator_keys: Vec<ByteString>,
    }

    FindCoordinatorResponse {
        [1+]  throttle_time_ms: i32,
        [0-3] error_code: ErrorCode,
        [1-3] error_message: Option<ByteString>,
        [0-3] node_id: i32,
        [0-3] host: ByteString,
        [0-3] port: i32,
        [4+]  coordinators: Vec<Coordinator>,
    }

    Coordinator {
        [4+] key: ByteString,
        [4+] node_id: i32,
        [4+] host: ByteString,
        [4+] port: i32,
        [4+] error_code: ErrorCode,
        [4+] error_message: Option<ByteString>,
    }
}
