//! Calls the leader of one partition about a queue.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_node::cluster::broker_calls::BrokerCall;
use flowstone_broker_node::cluster::feature_calls::call;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::routing::parse_tp;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_protocol::{Error, ErrorCode, TopicPartition};
use flowstone_queues::QueueId;

use super::calls::{applied, catch_up, no_leader, show_id};
use crate::broker_calls::Address;

/// Time from the beginning of a client's call in which partitions without a ready leader are asked again.
const CHANGE_MAX: Duration = Duration::from_secs(1);
const AGAIN: Duration = Duration::from_millis(50);

/// Sends a call to the leader of `tp`. The client's call has begun at `began`.
pub(super) async fn ask_leader<C: BrokerCall>(
    node: &Node,
    tp: TopicPartition,
    asked: C,
    began: Instant,
    answer_max: Duration,
) -> Result<C::Response, Error> {
    loop {
        let answer = match node.leader(tp).by {
            Some(leader) => call(node, leader, &asked, answer_max).await,
            None => Err(no_leader()),
        };
        let may_pass = |error: &Error| error.is_retriable() && error.code != ErrorCode::UnstableOffsets;
        if began.elapsed() >= CHANGE_MAX || !answer.as_ref().is_err_and(may_pass) {
            return answer;
        }
        tokio::time::sleep(AGAIN).await;
    }
}

pub(super) fn address(node: &Node, queue: &Queue, tp: TopicPartition) -> Address {
    Address { applied: applied(node), queue: queue.id.0, topic_id: show_id(tp.topic), partition: tp.partition.get() }
}

/// Returns the queue and the partition of a received call, once this broker's metadata is as new as the sender's.
pub(super) async fn addressed(node: &Node, at: &Address) -> Result<(Arc<Queue>, TopicPartition), Error> {
    catch_up(node, at.applied).await;
    let queue = node.table.with(|table| {
        table.queue_table().with_id(QueueId(at.queue)).filter(|_| table.applied().get() >= at.applied).cloned()
    });
    Ok((queue.ok_or_else(other_metadata)?, parse_tp(&at.topic_id, at.partition)?))
}

pub(super) fn other_metadata() -> Error {
    Error::new(ErrorCode::LeaderNotReady, "the leader has other metadata of the queue; try again")
}
