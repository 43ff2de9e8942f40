//! Measures the queues in the partitions that this broker leads, for the gauges and for the cluster's health.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::cluster::feature_calls::call_controller;
use flowstone_broker_node::partitions::open::LocalReplica;
use flowstone_coordination::metadata::queues::holds::Keeper;
use flowstone_protocol::pb;
use flowstone_queues::QueueId;
use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::calls::Wanted;
use super::describe::summed;
use super::hold_notes::{FullLog, hold_note};
use super::measure::{self, AT_ONCE, MEASURE_MAX};
use crate::Queues;
use crate::broker_calls::{FilledHold, LedState, ReportStalls, StallReport, StalledTopic};
use crate::metrics::Measured;

/// Minimum pause between two measurements. After a long one the pause is longer, up to [`PAUSE_MAX`], so that the broker
/// spends about a tenth of its time on them.
const PAUSE_MIN: Duration = Duration::from_secs(2);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Maximum number of pairs of a queue and a topic in one report of stalls.
const STALLS_MAX: usize = 1_000;

pub(super) async fn run(queues: Arc<Queues>) {
    // Whether the controller may have stalls of this broker.
    let mut has_reported = false;
    let mut log = FullLog::default();
    loop {
        let began = Instant::now();
        let report = ReportStalls(look(&queues).await);
        log.note(&queues.node, &report.0.holds, began);
        super::full_disk::make_room(&queues).await;
        let is_empty = report.0.stalls.is_empty() && report.0.holds.is_empty();
        let pause = (began.elapsed() * 9).clamp(PAUSE_MIN, PAUSE_MAX);
        if has_reported || !is_empty {
            let sent = call_controller(&queues.node, &report);
            let is_sent = matches!(timeout(MEASURE_MAX, sent).await, Ok(Ok(_)));
            has_reported = !(is_sent && is_empty);
        }
        tokio::time::sleep(pause).await;
    }
}

/// Updates the gauges, and returns what the controller must know.
async fn look(queues: &Queues) -> StallReport {
    let ids: Vec<QueueId> = queues.node.table.with(|table| table.queues().map(|queue| queue.id).collect());
    let mut figures = Vec::new();
    let mut stalls = Vec::new();
    let mut holds = Vec::new();
    for ids in ids.chunks(AT_ONCE) {
        let wanted = Wanted { jobs_max: 0, with_lag: true };
        let until = Instant::now() + MEASURE_MAX;
        let states: Vec<_> = ids.iter().map(|id| measure::state(queues, *id, wanted, until)).collect();
        for LedState { queue, partitions, workers, .. } in join_all(states).await.into_iter().flatten() {
            for rows in partitions.chunk_by(|a, b| a.topic == b.topic) {
                let fullest = fullest(queue, rows);
                let sums = pb::QueueFigures { workers: workers.len() as u32, ..summed(rows) };
                let measured = Measured { figures: sums, held_bytes: fullest.as_ref().map(|it| it.bytes) };
                figures.push((QueueId(queue), rows[0].topic.clone(), measured));
                holds.extend(fullest);
                stalls.extend(stalled(queue, rows));
            }
        }
    }
    holds.extend(kept(queues).await);
    queues.node.table.with(|table| {
        queues.metrics.show(table, figures);
        holds.retain(|hold| hold_note(table, hold).is_some());
    });
    queues.admin.timestamps.sweep();
    stalls.truncate(STALLS_MAX);
    holds.truncate(STALLS_MAX);
    StallReport { broker: queues.node.id.get(), stalls, holds }
}

/// Returns the partition among `rows` of which the queue holds most.
fn fullest(queue: u64, rows: &[pb::QueuePartition]) -> Option<FilledHold> {
    let row = rows.iter().max_by_key(|row| row.held_bytes)?;
    let bytes = row.held_bytes?;
    let oldest = row.error.is_none().then_some(row.lowest_unfinished);
    Some(FilledHold { queue, topic: row.topic.clone(), partition: row.partition, bytes, oldest, table: String::new() })
}

/// Measures the holds of tables and of dead letters. Returns the fullest led partition of each.
async fn kept(queues: &Queues) -> Vec<FilledHold> {
    let keepers: Vec<_> = queues.node.table.with(|table| {
        let all = table.queue_table();
        let letters = all.letter_topics().filter_map(|name| Some(table.topic_named(name)?.id));
        let ids: BTreeSet<_> = letters.chain(all.tables().keys().map(|(topic, _)| *topic)).collect();
        let topics = ids.into_iter().filter_map(|id| table.topic(id));
        topics.map(|topic| (Arc::clone(topic), Vec::from_iter(table.keepers_of(topic)))).collect()
    });
    let mut holds = Vec::new();
    for (topic, keepers) in keepers {
        let partitions: Vec<_> = topic.entries().map(|(tp, _)| tp).collect();
        for keeper in keepers {
            let mut most = None;
            for &tp in &partitions {
                let Some(LocalReplica::Open(partition)) = queues.node.replicas.get(tp) else { continue };
                let status = partition.replica.status();
                if status.is_ready() {
                    let from = keeper.start_in(tp.partition).unwrap_or(status.log_start);
                    let bytes = measure::overdue_bytes(queues, &partition, from, Instant::now() + MEASURE_MAX).await;
                    most = most.max(bytes.map(|bytes| (bytes, tp.partition.get())));
                }
            }
            let Some((bytes, partition)) = most else { continue };
            let table = match keeper {
                Keeper::Table { group, .. } => group,
                Keeper::Letters => String::new(),
            };
            holds.push(FilledHold { queue: 0, topic: topic.name.clone(), partition, bytes, oldest: None, table });
        }
    }
    holds
}

/// Returns the stalled partitions among `rows`, which belong to one topic.
fn stalled(queue: u64, rows: &[pb::QueuePartition]) -> Option<StalledTopic> {
    let stalled = || rows.iter().filter(|row| !row.stall.is_empty());
    let first = stalled().next()?;
    let partitions = stalled().map(|row| row.partition).collect();
    Some(StalledTopic { queue, topic: first.topic.clone(), partitions, why: first.stall.clone() })
}
