//! Messages that create, change and delete topics.

use super::*;

messages! {
    /// Creates topics.
    CreateTopicsRequest {
        [0+] topics: Vec<CreatableTopic>,
        [0+] timeout_ms: i32 = 60000,
        [1+] validate_only: bool,
    }

    CreatableTopic {
        [0+] name: ByteString,
        [0+] num_partitions: i32, // -1: the broker's default, or `assignments`
        [0+] replication_factor: i16, // -1: the broker's default, or `assignments`
        [0+] assignments: Vec<CreatableReplicaAssignment>,
        [0+] configs: Vec<CreatableTopicConfig>,
    }

    CreatableReplicaAssignment {
        [0+] partition_index: i32,
        [0+] broker_ids: Vec<i32>,
    }

    CreatableTopicConfig {
        [0+] name: ByteString,
        [0+] value: Option<ByteString>,
    }

    CreateTopicsResponse {
        [2+] throttle_time_ms: i32,
        [0+] topics: Vec<CreatableTopicResult>,
    }

    CreatableTopicResult {
        [0+]        name: ByteString,
        [7+]        topic_id: Uuid,
        [0+]        error_code: ErrorCode,
        [1+]        error_message: Option<ByteString>,
        [tag 0, 5+] topic_config_error_code: ErrorCode,
        [5+]        num_partitions: i32 = -1,
        [5+]        replication_factor: i16 = -1,
        [5+]        configs: Option<Vec<CreatableTopicConfigs>>,
    }

    CreatableTopicConfigs {
        [5+] name: ByteString,
        [5+] value: Option<ByteString>,
        [5+] read_only: bool,
        [5+] config_source: i8 = -1, // as in DescribeConfigs
        [5+] is_sensitive: bool,
    }

    /// Deletes topics, which are given by name or by id.
    DeleteTopicsRequest {
        [6+]  topics: Vec<DeleteTopicState>,
        [0-5] topic_names: Vec<ByteString>,
        [0+]  timeout_ms: i32,
    }

    DeleteTopicState {
        [6+] name: Option<ByteString>,
        [6+] topic_id: Uuid,
    }

    DeleteTopicsResponse {
        [1+] throttle_time_ms: i32,
        [0+] responses: Vec<DeletableTopicResult>,
    }

    DeletableTopicResult {
        [0+ null 6+] name: Option<ByteString> = Some(ByteString::new()),
        [6+]         topic_id: Uuid,
        [0+]         error_code: ErrorCode,
        [5+]         error_message: Option<ByteString>,
    }

    /// Adds partitions to topics.
    CreatePartitionsRequest {
        [0+] topics: Vec<CreatePartitionsTopic>,
        [0+] timeout_ms: i32,
        [0+] validate_only: bool,
    }

    CreatePartitionsTopic {
        [0+] name: ByteString,
        [0+] count: i32,
        [0+] assignments: Option<Vec<CreatePartitionsAssignment>>,
    }

    CreatePartitionsAssignment {
        [0+] broker_ids: Vec<i32>,
    }

    CreatePartitionsResponse {
        [0+] throttle_time_ms: i32,
        [0+] results: Vec<CreatePartitionsTopicResult>,
    }

    CreatePartitionsTopicResult {
        [0+] name: ByteString,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
    }

    /// Deletes the records before an offset.
    DeleteRecordsRequest {
        [0+] topics: Vec<DeleteRecordsTopic>,
        [0+] timeout_ms: i32,
    }

    DeleteRecordsTopic {
        [0+] name: ByteString,
        [0+] partitions: Vec<DeleteRecordsPartition>,
    }

    DeleteRecordsPartition {
        [0+] partition_index: i32,
        [0+] offset: i64, // first offset that stays; -1: the end
    }

    DeleteRecordsResponse {
        [0+] throttle_time_ms: i32,
        [0+] topics: Vec<DeleteRecordsTopicResult>,
    }

    DeleteRecordsTopicResult {
        [0+] name: ByteString,
        [0+] partitions: Vec<DeleteRecordsPartitionResult>,
    }

    DeleteRecordsPartitionResult {
        [0+] partition_index: i32,
        [0+] low_watermark: i64,
        [0+] error_code: ErrorCode,
    }
}
