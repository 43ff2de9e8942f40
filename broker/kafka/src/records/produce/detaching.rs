//! Copies the parts of a `Produce` request out of its frame, before the request waits for a parcel.
//!
//! Batches and topic names are slices of the frame. `limits.parcel_bytes` counts only the waiting batches, so a small one
//! must not keep a large frame in memory. Nor must the names of a request whose response waits behind it.

use bytes::Bytes;
use flowstone_broker_node::node::Node;
use flowstone_coordination::config::parcels::uses_parcels;
use flowstone_kafka::messages::ProduceRequest;
use flowstone_protocol::TopicId;

/// Returns whether a batch of `request` may be gathered into a parcel.
pub(super) fn may_be_gathered(node: &Node, request: &ProduceRequest) -> bool {
    !node.config.parcels.store.url.is_empty()
        && node.table.with(|table| {
            let mut topics = request.topic_data.iter().filter_map(|topic| match topic.topic_id {
                id if id.is_nil() => table.topic_named(&topic.name),
                id => table.topic(TopicId::from_bytes(id.into_bytes())),
            });
            topics.any(|topic| uses_parcels(&topic.overrides))
        })
}

/// Gives each batch and topic name of `request` memory of its own.
pub(super) fn detach(request: &mut ProduceRequest) {
    for topic in &mut request.topic_data {
        topic.name = (&*topic.name).into();
        for partition in &mut topic.partition_data {
            partition.records = partition.records.as_deref().map(Bytes::copy_from_slice);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytestring::ByteString;
    use flowstone_kafka::messages::{PartitionProduceData, TopicProduceData};

    use super::*;

    #[test]
    fn detached_request_is_equal_and_shares_nothing_with_its_frame() {
        let frame = Bytes::from(b"clicks and their batch".to_vec());
        let name = ByteString::try_from(frame.slice(..6)).expect("text");
        let partition_data = vec![PartitionProduceData { index: 0, records: Some(frame.slice(6..)) }];
        let topic_data = vec![TopicProduceData { name, partition_data, ..TopicProduceData::default() }];
        let sent = ProduceRequest { topic_data, ..ProduceRequest::default() };
        let mut detached = sent.clone();
        detach(&mut detached);
        assert_eq!(detached, sent);
        drop(sent);
        assert!(frame.is_unique());
    }
}
