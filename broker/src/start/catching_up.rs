//! Keeps a started broker from being ready until its replicas are in sync, so that a rolling restart does not stop the
//! next broker too early.
//!
//! A partition without a leader is not waited for: its other brokers may be started only once this one is ready. A
//! leader whose disk hangs counts as none. A broker that has caught up stays ready if it falls behind later.
//! The copy for a move is not waited for either, because the partition lacks nothing without it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_basics::backoff::Backoff;
use flowstone_broker_node::cluster::report::Reports;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::partitions::open::{LocalReplica, OpenPartition};
use flowstone_broker_node::readiness::Readiness;
use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation};
use flowstone_protocol::{BrokerId, TopicId, TopicPartition};
use flowstone_replication::{Health, Role};

const CONCERN: &str = "catching up";
/// Pause after the first question to the leaders. It doubles after each further one.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Minimum ratio of the pause to the duration of a question, which is long with many partitions.
const PAUSE_PER_QUESTION: u32 = 2;

/// Marks the broker as not ready if it has replicas with peers. The returned future ends that state once these
/// replicas are in sync.
pub(super) fn hold(node: Arc<Node>, readiness: Readiness) -> impl Future<Output = ()> {
    let mut behind = replicated(&node);
    if !behind.is_empty() {
        readiness.hold(CONCERN, "the leaders have not confirmed yet that this broker's replicas are in sync");
    }
    async move {
        let mut backoff = Backoff::default();
        while !behind.is_empty() {
            let began = Instant::now();
            behind = still_behind(&node, &behind).await;
            let Some(first) = behind.first() else { break };
            let topic = node.table.with(|table| table.topic(first.topic).map(|topic| topic.name.clone()));
            let example = format!("{}-{}", topic.unwrap_or_default(), first.partition);
            readiness.hold(CONCERN, format!("{} replica(s) are not in sync yet, such as {example}", behind.len()));
            let pause = backoff.failed(PAUSE_MIN..=PAUSE_MAX);
            tokio::time::sleep(pause.max(began.elapsed() * PAUSE_PER_QUESTION)).await;
        }
        readiness.release(CONCERN);
    }
}

/// Returns the partitions that have a replica on this broker and one on another. The metadata decides that, not what is
/// open: a broker with a new disk gets new replicas only a moment after it has registered.
fn replicated(node: &Node) -> Vec<TopicPartition> {
    let is_shared = |entry: &PartitionEntry| entry.places().count() > 1 && is_placed_on(entry, node.id);
    let mut partitions: BTreeSet<TopicPartition> = node
        .table
        .with(|table| table.entries().filter(|(_, _, entry)| is_shared(entry)).map(|(_, tp, _)| tp).collect());
    partitions.extend(node.replicas.open().iter().filter(|open| open.has_peers()).map(|open| open.tp));
    partitions.into_iter().collect()
}

fn is_placed_on(entry: &PartitionEntry, broker: BrokerId) -> bool {
    entry.places().any(|place| place.broker == broker)
}

/// Asks the leaders of `partitions`, and returns this broker's replicas that still have to catch up.
async fn still_behind(node: &Node, partitions: &[TopicPartition]) -> Vec<TopicPartition> {
    let topics: BTreeSet<TopicId> = partitions.iter().map(|tp| tp.topic).collect();
    let brokers: Vec<BrokerId> = node.table.with(|table| table.brokers().map(|broker| broker.id).collect());
    let reports = Reports::of(node, brokers, &Vec::from_iter(topics)).await;
    let (leaders, rows) = (reports.working_leaders(), reports.rows());
    let is_behind = |tp: TopicPartition, open: Option<&OpenPartition>| {
        let status = open.map(|partition| partition.replica.status());
        // Waiting does not help these replicas.
        if status.as_ref().is_some_and(|it| matches!(it.health, Health::DiskFull | Health::Quarantined { .. })) {
            return false;
        }
        node.table.with(|table| {
            let Some(entry) = table.partition(tp).filter(|entry| is_placed_on(entry, node.id)) else { return false };
            if let Some((_, report)) = leaders.get(&tp) {
                let lacking = rows.lacking((tp, entry), report);
                // An old replica in a directory that this broker no longer has cannot catch up.
                let directory = table.broker(node.id).map(|broker| broker.directory);
                let may_catch_up =
                    |place: &ReplicaLocation| Some(place.directory) == directory || entry.replicas().contains(place);
                return lacking.iter().any(|place| place.broker == node.id && may_catch_up(place));
            }
            // A replica that is not open yet, or is being copied, does not know its leader.
            let leader = match status.filter(|it| it.role != Role::Pulling) {
                Some(status) => status.leader_broker,
                None => entry.leader().map(|leader| leader.broker),
            };
            leader.is_some_and(|leader| reports.silent.contains(&leader) && !reports.hung.contains(&leader))
        })
    };
    let behind = partitions.iter().filter(|&&tp| match node.replicas.get(tp) {
        Some(LocalReplica::Open(partition)) => is_behind(tp, Some(&partition)),
        Some(LocalReplica::Opening) | None => is_behind(tp, None),
        Some(LocalReplica::Failed(_) | LocalReplica::Refused(_)) => false,
    });
    behind.copied().collect()
}
