//! Messages about the replicas of the metadata log.

use super::*;

messages! {
    /// Requests the leader, the voters and the observers of the metadata log.
    DescribeQuorumRequest {
        [0+] topics: Vec<DescribeQuorumTopic>,
    }

    DescribeQuorumTopic {
        [0+] topic_name: ByteString,
        [0+] partitions: Vec<DescribeQuorumPartition>,
    }

    DescribeQuorumPartition {
        [0+] partition_index: i32,
    }

    DescribeQuorumResponse {
        [0+] error_code: ErrorCode,
        [2+] error_message: Option<ByteString>,
        [0+] topics: Vec<QuorumTopic>,
        [2+] nodes: Vec<QuorumNode>,
    }

    QuorumTopic {
        [0+] topic_name: ByteString,
        [0+] partitions: Vec<QuorumPartition>,
    }

    QuorumPartition {
        [0+] partition_index: i32,
        [0+] error_code: ErrorCode,
        [2+] error_message: Option<ByteString>,
        [0+] leader_id: i32,
        [0+] leader_epoch: i32,
        [0+] high_watermark: i64,
        [0+] current_voters: Vec<QuorumReplica>,
        [0+] observers: Vec<QuorumReplica>,
    }

    QuorumReplica {
        [0+] replica_id: i32, // a broker's id
        [2+] replica_directory_id: Uuid,
        [0+] log_end_offset: i64, // -1: unknown
        [1+] last_fetch_timestamp: i64 = -1,
        [1+] last_caught_up_timestamp: i64 = -1,
    }

    QuorumNode {
        [2+] node_id: i32,
        [2+] listeners: Vec<QuorumListener>,
    }

    QuorumListener {
        [2+] name: ByteString,
        [2+] host: ByteString,
        [2+] port: u16,
    }
}
