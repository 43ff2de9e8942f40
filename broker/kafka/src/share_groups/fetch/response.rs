//! Builds the response to a `ShareFetch`.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use flowstone_broker_node::metrics::Api;
use flowstone_kafka::messages::{
    AcquiredRecords, ShareFetchPartitionResponse, ShareFetchResponse, ShareFetchTopicResponse,
};
use flowstone_protocol::TopicPartition;
use flowstone_queues::{Delivery, Job};
use uuid::Uuid;

use crate::call::Call;
use crate::share_groups::acknowledgements::Results;
use crate::share_groups::partitions::{Faults, by_topic, leader_hint};
use crate::throttle::throttle_ms;
use crate::topic_names::TopicName;

/// What a fetch has to report. No partition has both records and a fault.
pub(super) struct Outcome {
    pub(super) acknowledged: Results,
    pub(super) deliveries: BTreeMap<TopicPartition, Delivery>,
    pub(super) faults: Faults,
}

impl Outcome {
    /// Returns the response, and charges its records to the client's quota. The response has the `listed` partitions,
    /// and those with records, acknowledgements or an error.
    pub(super) fn into_response(mut self, call: &Call, mut listed: BTreeSet<TopicPartition>) -> ShareFetchResponse {
        listed.extend(self.acknowledged.keys().chain(self.deliveries.keys()).chain(self.faults.keys()));
        let (mut node_endpoints, mut sent) = (Vec::new(), Vec::new());
        let rows = listed.into_iter().map(|tp| {
            let fault = self.faults.remove(&tp).unwrap_or_default();
            let acknowledged = self.acknowledged.remove(&tp).unwrap_or_default();
            let mut row = ShareFetchPartitionResponse {
                partition_index: tp.partition.get(),
                current_leader: leader_hint(call, tp, &[fault.code, acknowledged.code], &mut node_endpoints),
                error_code: fault.code,
                error_message: fault.message,
                acknowledge_error_code: acknowledged.code,
                acknowledge_error_message: acknowledged.message,
                ..ShareFetchPartitionResponse::default()
            };
            if let Some(delivery) = self.deliveries.remove(&tp) {
                // A copy, so that a client which reads slowly keeps no memory of the queue.
                (row.records, row.acquired_records) = (delivery.batches().concat().into(), acquired(&delivery));
                let topic = TopicName { name: ByteString::new(), id: Uuid::from_bytes(tp.topic.to_bytes()) };
                sent.push((topic, row.records.len()));
            }
            (tp, row)
        });
        let responses = by_topic(rows).map(|(topic_id, partitions)| ShareFetchTopicResponse { topic_id, partitions });
        let responses = responses.collect();
        call.node.metrics.sent_bytes(Api::Queues, sent.iter().map(|(_, bytes)| *bytes).sum());
        let throttle_time_ms = throttle_ms(call.reads.charge(&call.node, &call.caller, sent));
        ShareFetchResponse { throttle_time_ms, responses, node_endpoints, ..ShareFetchResponse::default() }
    }
}

fn acquired(delivery: &Delivery) -> Vec<AcquiredRecords> {
    let runs = delivery.jobs().chunk_by(|a, b| a.offset().next() == b.offset() && a.deliveries == b.deliveries);
    let range = |jobs: &[Job]| AcquiredRecords {
        first_offset: jobs[0].offset().get(),
        last_offset: jobs[jobs.len() - 1].offset().get(),
        delivery_count: i16::try_from(jobs[0].deliveries).unwrap_or(i16::MAX),
    };
    runs.map(range).collect()
}
