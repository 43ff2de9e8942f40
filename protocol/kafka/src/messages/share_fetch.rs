//! Messages that lock and acknowledge the records of share groups (KIP-932).

use super::*;

messages! {
    /// Acknowledges records, and locks further ones. The broker waits for records until `max_wait_ms` have passed.
    ShareFetchRequest {
        [0+] group_id: Option<ByteString>,
        [0+] member_id: Option<ByteString>,
        [0+] share_session_epoch: i32, // 0: opens a session, -1: closes it
        [0+] max_wait_ms: i32,
        [0+] min_bytes: i32,
        [0+] max_bytes: i32 = i32::MAX,
        [1+] max_records: i32,
        [1+] batch_size: i32,
        [2+] share_acquire_mode: i8, // 0: the broker may exceed `max_records`, 1: it may not
        [2+] is_renew_ack: bool,
        [0+] topics: Vec<ShareTopic>, // added to the session
        [0+] forgotten_topics_data: Vec<TopicIdPartitions>,
    }

    ShareTopic {
        [0+] topic_id: Uuid,
        [0+] partitions: Vec<SharePartition>,
    }

    SharePartition {
        [0+] partition_index: i32,
        [0+] acknowledgement_batches: Vec<AcknowledgementBatch>,
    }

    AcknowledgementBatch {
        [0+] first_offset: i64,
        [0+] last_offset: i64,
        // One for all offsets, or one for each. 0: no record, 1: accept, 2: release, 3: reject, 4: renew
        [0+] acknowledge_types: Vec<i8>,
    }

    ShareFetchResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [1+] acquisition_lock_timeout_ms: i32,
        [0+] responses: Vec<ShareFetchTopicResponse>,
        [0+] node_endpoints: Vec<NodeEndpoint>,
    }

    ShareFetchTopicResponse {
        [0+] topic_id: Uuid,
        [0+] partitions: Vec<ShareFetchPartitionResponse>,
    }

    ShareFetchPartitionResponse {
        [0+] partition_index: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] acknowledge_error_code: ErrorCode,
        [0+] acknowledge_error_message: Option<ByteString>,
        [0+] current_leader: LeaderIdAndEpoch,
        [0+] records: Bytes, // whole batches, which may have records that are not acquired
        [0+] acquired_records: Vec<AcquiredRecords>,
    }

    AcquiredRecords {
        [0+] first_offset: i64,
        [0+] last_offset: i64,
        [0+] delivery_count: i16,
    }

    /// Acknowledges records.
    ShareAcknowledgeRequest {
        [0+] group_id: Option<ByteString>,
        [0+] member_id: Option<ByteString>,
        [0+] share_session_epoch: i32, // -1: closes the session
        [2+] is_renew_ack: bool,
        [0+] topics: Vec<ShareTopic>,
    }

    ShareAcknowledgeResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [2+] acquisition_lock_timeout_ms: i32,
        [0+] responses: Vec<ShareAcknowledgeTopicResponse>,
        [0+] node_endpoints: Vec<NodeEndpoint>,
    }

    ShareAcknowledgeTopicResponse {
        [0+] topic_id: Uuid,
        [0+] partitions: Vec<ShareAcknowledgePartitionResponse>,
    }

    ShareAcknowledgePartitionResponse {
        [0+] partition_index: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] current_leader: LeaderIdAndEpoch,
    }
}
