//! Brings a promotion or a freeze from the metadata into the logs of the partitions.
//!
//! Only a partition's log decides who may append, because it orders the change with the batches. Each leader writes the
//! change by itself ([`follow`]), so an interrupted call is completed too. A call waits for all of them ([`settle`]).
//!
//! So only the log knows where a promoted partition's copied records end. Its leader reports that to the controller.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::access::Caller;
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::cluster::feature_calls::{call, call_controller};
use flowstone_broker_node::node::Node;
use flowstone_broker_node::partitions::open::{LocalReplica, OpenPartition, pause_between_looks};
use flowstone_broker_node::records::copied::set_writers;
use flowstone_coordination::metadata::commands::{MirrorCommand, PromotedEnd};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_coordination::producers::SKIPPED_OFFSETS_MAX;
use flowstone_protocol::{
    BrokerId, Error, ErrorCode, Offset, ReplicaId, Term, TopicId, TopicPartition, WritersState, pb,
};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::Mirrors;
use crate::broker_calls::{Partitions, PromotedEnds, SettleWriters, StoreCopiedEnds};

/// Maximum time that a leader waits until its entries are committed.
const WRITE_MAX: Duration = Duration::from_secs(2);
/// Time after which a call without progress names the partitions that have not confirmed the change.
const SETTLE_MAX: Duration = Duration::from_secs(6);
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Maximum number of partitions in one call to a leader.
const ASKED_MAX: usize = 2_000;
/// Number of partitions that an error names.
const NAMED_MAX: usize = 5;

fn led_here(node: &Node, tp: TopicPartition) -> Option<Arc<OpenPartition>> {
    let LocalReplica::Open(partition) = node.replicas.get(tp)? else { return None };
    partition.replica.status().is_ready().then_some(partition)
}

/// A partition that this broker leads, with its topic.
type Led = (Arc<Topic>, Arc<OpenPartition>);

/// Returns the state of the log once it has committed the latest change of writers of its `topic`, or a later one.
async fn write(node: &Node, topic: &Topic, partition: &OpenPartition) -> Option<WritersState> {
    let Some((writers, version)) = topic.wanted_writers() else { return Some(WritersState::default()) };
    let known = topic.mirror.as_ref().map_or(Offset::ZERO, |mirror| mirror.progress.source_end(partition.tp.partition));
    // A copier or a group may name any number, and each 2^31 offsets take a segment.
    let source_end = known.min(partition.replica.status().high_watermark.plus(SKIPPED_OFFSETS_MAX));
    timeout(node.control.prolonged(WRITE_MAX), set_writers(partition, writers, version, Some(source_end)))
        .await
        .ok()?
        .ok()
}

/// Writes the change of writers into each log, and stores the ends of promoted partitions in the metadata. Returns the
/// partitions for which both are done.
async fn write_all(node: &Node, partitions: &[Led]) -> HashSet<TopicPartition> {
    let mut writes = Vec::new();
    for (topic, partition) in partitions {
        writes.push(write(node, topic, partition));
    }
    let states = join_all(writes).await;

    let mut done = HashSet::new();
    let mut ends = Vec::new();
    for ((topic, partition), state) in partitions.iter().zip(states) {
        let Some(state) = state else { continue };
        let tp = partition.tp;
        match state.copied_to {
            Some(offset) if topic.lacks_copied_end(tp.partition) => {
                ends.push(PromotedEnd { tp, writers_version: state.version, offset });
            }
            _ => {
                done.insert(tp);
            }
        }
    }

    for ends in ends.chunks(ASKED_MAX) {
        let storing = call_controller(node, &StoreCopiedEnds(PromotedEnds::of(ends)));
        if matches!(timeout(node.control.prolonged(WRITE_MAX), storing).await, Ok(Ok(_))) {
            done.extend(ends.iter().map(|end| end.tp));
        }
    }
    done
}

impl Runs<StoreCopiedEnds> for Mirrors {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        StoreCopiedEnds(reported): StoreCopiedEnds,
    ) -> Running<'a, StoreCopiedEnds> {
        Box::pin(async move {
            self.decide(MirrorCommand::StoreEnds(reported.ends())).await?;
            Ok(pb::EndMirrorResponse {})
        })
    }
}

/// The topics that were ever promoted or frozen.
#[derive(Default)]
struct Changed {
    topics: HashSet<TopicId>,
    /// The recovery and the offset of the metadata up to which `topics` is complete.
    seen: Option<(i64, Offset)>,
}

impl Changed {
    fn update(&mut self, table: &MetadataTable) -> Vec<Arc<Topic>> {
        let seen = self.seen.filter(|(recovery, at)| *recovery == table.recovery() && *at <= table.applied());
        let changed = table.changed_since(seen.map_or(Offset::new(-1), |(_, at)| at));
        self.topics.extend(changed.filter(|topic| topic.wanted_writers().is_some()).map(|topic| topic.id));
        self.topics.retain(|id| table.topic(*id).is_some());
        self.seen = Some((table.recovery(), table.applied()));
        self.topics.iter().filter_map(|id| table.topic(*id).cloned()).collect()
    }
}

/// Writes each change of writers into the logs that this broker leads. A new leader asks its log again, because a
/// recovery may have lost the entry.
pub(crate) async fn follow(node: Arc<Node>) {
    let mut metadata = node.table.changes();
    let mut replicas = node.replicas.changes();
    let mut changed = Changed::default();
    let mut written = HashMap::<TopicPartition, (ReplicaId, Term, u64)>::new();
    loop {
        metadata.borrow_and_update();
        replicas.borrow_and_update();
        let topics = node.table.with(|table| changed.update(table));
        let before = std::mem::take(&mut written);
        let mut due = Vec::new();
        for topic in &topics {
            for partition in topic.entries().filter_map(|(tp, _)| led_here(&node, tp)) {
                let wanted = (partition.replica_id, partition.replica.status().term, topic.writers_version);
                written.insert(partition.tp, wanted);
                if before.get(&partition.tp) != Some(&wanted) {
                    due.push((Arc::clone(topic), partition));
                }
            }
        }

        let done = write_all(&node, &due).await;
        let has_failed = done.len() < due.len();
        for (_, partition) in due {
            if !done.contains(&partition.tp) {
                written.remove(&partition.tp);
            }
        }

        if !topics.is_empty() {
            sleep(pause_between_looks(topics.iter().map(|topic| topic.partitions.len()).sum())).await;
        }
        tokio::select! {
            result = metadata.changed() => if result.is_err() { return },
            result = replicas.changed(), if !topics.is_empty() => if result.is_err() { return },
            () = sleep(RETRY_AFTER), if has_failed => {}
        }
    }
}

/// Waits until the log of each partition of `topics` has the change of writers that the metadata has now.
///
/// # Errors
/// `TIMED_OUT`, with the partitions that have not confirmed it.
pub(crate) async fn settle(node: &Node, topics: &[String]) -> Result<(), Error> {
    node.control.caught_up().await?;
    let mut open: BTreeSet<TopicPartition> = node.table.with(|table| {
        let topics = topics.iter().filter_map(|name| table.topic_named(name));
        let changed = topics.filter(|topic| topic.wanted_writers().is_some());
        changed.flat_map(|topic| topic.entries().map(|(tp, _)| tp)).collect()
    });
    let mut deadline = Instant::now() + node.control.prolonged(SETTLE_MAX);
    loop {
        let mut by_leader = BTreeMap::<BrokerId, Vec<TopicPartition>>::new();
        for (tp, leader) in open.iter().filter_map(|tp| Some((*tp, node.leader(*tp).by?))) {
            by_leader.entry(leader).or_default().push(tp);
        }
        let calls = by_leader.into_iter().map(|(leader, partitions)| {
            let asked = Partitions::of(partitions.into_iter().take(ASKED_MAX));
            call(node, leader, &SettleWriters(asked), WRITE_MAX + WRITE_MAX / 2)
        });
        let answers = join_all(calls).await;
        let before = open.len();
        for settled in answers.into_iter().flatten() {
            for tp in settled.iter() {
                open.remove(&tp);
            }
        }
        node.table.with(|table| open.retain(|tp| table.topic(tp.topic).is_some()));
        if open.is_empty() {
            return Ok(());
        } else if open.len() < before {
            deadline = Instant::now() + node.control.prolonged(SETTLE_MAX);
        } else if Instant::now() >= deadline {
            return Err(node.table.with(|table| unsettled(table, &open)));
        } else {
            sleep(RETRY_AFTER).await;
        }
    }
}

impl Runs<SettleWriters> for Mirrors {
    fn run<'a>(&'a self, _caller: &'a Caller, SettleWriters(asked): SettleWriters) -> Running<'a, SettleWriters> {
        Box::pin(async move {
            let node = &*self.node;
            node.control.caught_up().await?;
            let led: Vec<Led> = asked.iter().filter_map(|tp| led_with_topic(node, tp)).collect();
            Ok(Partitions::of(write_all(node, &led).await))
        })
    }
}

fn led_with_topic(node: &Node, tp: TopicPartition) -> Option<Led> {
    let topic = node.table.with(|table| table.topic(tp.topic).cloned())?;
    Some((topic, led_here(node, tp)?))
}

fn unsettled(table: &MetadataTable, open: &BTreeSet<TopicPartition>) -> Error {
    let named = open.iter().filter_map(|tp| Some(format!("{}-{}", table.topic(tp.topic)?.name, tp.partition)));
    let text = format!(
        "the change is stored, but {} partition(s) have not confirmed it, such as {}; it takes effect there once they \
         have a leader and a majority: see `flowstone cluster health`, and repeat the command to wait for them",
        open.len(),
        named.take(NAMED_MAX).collect::<Vec<_>>().join(", ")
    );
    Error::new(ErrorCode::TimedOut, text)
}
