//! Asks the leaders of partitions whether their logs still have records. Old offsets stay as long as they do.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use flowstone_coordination::groups::kept::Stock;
use flowstone_protocol::{BrokerId, Offset, TopicPartition, pb};
use flowstone_replication::{OffsetQuery, Reply};
use tokio::sync::oneshot;

use crate::cluster::broker_calls::{ListOffsets, send};
use crate::groups::lag::count::query;
use crate::node::Node;
use crate::partitions::open::LocalReplica;

/// Maximum number of partitions in one call to another broker.
const PARTITIONS_PER_CALL: usize = 500;
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// Returns the stock of each partition; `None` if no leader has answered, as for a deleted topic that can come back.
pub(super) async fn ask(node: &Node, partitions: HashSet<TopicPartition>) -> HashMap<TopicPartition, Option<Stock>> {
    let mut stocks: HashMap<_, _> = partitions.iter().map(|tp| (*tp, None)).collect();
    let mut elsewhere: HashMap<BrokerId, Vec<TopicPartition>> = HashMap::new();
    for tp in partitions {
        let leader = node.leader(tp).by;
        match leader {
            Some(leader) if leader == node.id => drop(stocks.insert(tp, ask_here(node, tp).await)),
            Some(leader) => elsewhere.entry(leader).or_default().push(tp),
            None => {}
        }
    }
    for (leader, partitions) in elsewhere {
        for partitions in partitions.chunks(PARTITIONS_PER_CALL) {
            let queries = partitions.iter().map(|tp| query(*tp, 0)).collect();
            let request = ListOffsets(pb::ListOffsetsRequest { queries, ..Default::default() });
            let Ok(response) = send(&node.control.peers, leader, &request, ANSWER_MAX).await else { break };
            for (tp, answer) in partitions.iter().zip(response.answers) {
                let stock = Stock { log_start: Offset::new(answer.offset), has_records: answer.records > 0 };
                stocks.insert(*tp, answer.error.is_none().then_some(stock));
            }
        }
    }
    stocks
}

async fn ask_here(node: &Node, tp: TopicPartition) -> Option<Stock> {
    let Some(LocalReplica::Open(partition)) = node.replicas.get(tp) else { return None };
    let (sender, receiver) = oneshot::channel();
    partition.replica.list_offset(OffsetQuery::RecordsFrom(Offset::ZERO), Reply::from(sender));
    let found = receiver.await.ok()?.ok()??;
    Some(Stock { log_start: found.offset, has_records: found.records? > 0 })
}
