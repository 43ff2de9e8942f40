//! Messages that write records.

use super::*;

messages! {
    /// Appends record batches to partitions. No response follows if `acks` is 0.
    ProduceRequest {
        [3+] transactional_id: Option<ByteString>,
        [0+] acks: i16, // 0: none, 1: the leader, -1: a majority
        [0+] timeout_ms: i32,
        [0+] topic_data: Vec<TopicProduceData>,
    }

    TopicProduceData {
        [0-12] name: ByteString,
        [13+]  topic_id: Uuid,
        [0+]   partition_data: Vec<PartitionProduceData>,
    }

    PartitionProduceData {
        [0+] index: i32,
        [0+] records: Option<Bytes>,
    }

    ProduceResponse {
        [0+]         responses: Vec<TopicProduceResponse>,
        [1+]         throttle_time_ms: i32,
        [tag 0, 10+] node_endpoints: Vec<NodeEndpoint>,
    }

    TopicProduceResponse {
        [0-12] name: ByteString,
        [13+]  topic_id: Uuid,
        [0+]   partition_responses: Vec<PartitionProduceResponse>,
    }

    PartitionProduceResponse {
        [0+]         index: i32,
        [0+]         error_code: ErrorCode,
        [0+]         base_offset: i64, // of the first record
        [2+]         log_append_time_ms: i64 = -1, // -1: the records keep their own timestamps
        [5+]         log_start_offset: i64 = -1,
        [8+]         record_errors: Vec<BatchIndexAndErrorMessage>,
        [8+]         error_message: Option<ByteString>,
        [tag 0, 10+] current_leader: LeaderIdAndEpoch,
    }

    BatchIndexAndErrorMessage {
        [8+] batch_index: i32,
        [8+] batch_index_error_message: Option<ByteString>,
    }

    LeaderIdAndEpoch {
        [0+] leader_id: i32 = -1,
        [0+] leader_epoch: i32 = -1,
    }

    NodeEndpoint {
        [0+] node_id: i32,
        [0+] host: ByteString,
        [0+] port: i32,
        [0+] rack: Option<ByteString>,
    }
}
