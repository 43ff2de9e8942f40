//! Background task of every broker: reports sizes and loads to the controller.
//!
//! A report is sent once in each report interval, and has the partitions that have changed. A new controller gets all
//! of them at once, and so does one that has refused a report or has not answered. The progress of copies
//! is reported every second. Healing needs sizes, so reports are seconds apart while a lost broker has replicas.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_autopilot::{Report, report_interval};
use flowstone_broker_node::admin::moves::copies;
use flowstone_broker_node::cluster::feature_calls::call_controller;
use flowstone_broker_node::cluster::unfit;
use flowstone_broker_node::node::Node;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::TopicPartition;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::broker_calls::{LeadersChosen, ReportLoads};
use crate::meter::{Meter, Reading};
use crate::wire::{self, Partitions, Row};

/// Interval at which the task looks for a new controller or a new `autopilot.window`.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Shortest report interval, however short the window is.
const INTERVAL_MIN: Duration = Duration::from_millis(200);
/// Longest pause after a report that has failed.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Longest pause between two reports while a lost broker has replicas.
const HEALING_PAUSE: Duration = Duration::from_secs(3);
/// Shortest time over which a partition's first load is measured then.
const HEALING_SPAN: Duration = Duration::from_secs(2);

/// What the controller has of this broker's figures.
#[derive(Clone, Copy, Debug)]
enum Heard {
    Everything,
    /// It needs a complete report, within `pause_max` of the last attempt.
    Nothing {
        pause_max: Duration,
    },
}

/// Partitions whose leaders a person has chosen through this broker, and of which the controller does not know yet.
#[derive(Debug, Default)]
pub(crate) struct ChosenLeaders {
    /// Holds at most [`wire::ROWS_MAX`]. Further partitions do not rest.
    partitions: Mutex<HashSet<TopicPartition>>,
    added: Notify,
}

impl ChosenLeaders {
    pub(crate) fn add(&self, tp: TopicPartition) {
        let mut partitions = self.partitions.lock();
        if partitions.len() < wire::ROWS_MAX {
            partitions.insert(tp);
        }
        self.added.notify_one();
    }
}

pub(crate) async fn run(node: &Arc<Node>, chosen: &ChosenLeaders) {
    tokio::join!(report_loads(node), report_chosen_leaders(node, chosen));
}

async fn report_chosen_leaders(node: &Node, chosen: &ChosenLeaders) {
    loop {
        chosen.added.notified().await;
        let rows = chosen.partitions.lock().drain().map(|tp| Row::new(tp, 0)).collect();
        if let Err(error) = call_controller(node, &LeadersChosen(Partitions { rows })).await {
            tracing::debug!(%error, "cannot report transferred leaderships to the autopilot");
        }
    }
}

async fn report_loads(node: &Arc<Node>) {
    let mut meter = Meter::default();
    // This number respects the quota of a container.
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
    let (mut measured, mut heard) = (None, Heard::Nothing { pause_max: Duration::ZERO });
    loop {
        let interval = node.table.with(report_interval).max(INTERVAL_MIN);
        let controller = (node.control.controller(), node.control.metadata().status().term);
        if measured.is_some_and(|(_, known)| known != controller) {
            heard = Heard::Nothing { pause_max: Duration::ZERO };
        }
        let is_healing = has_lost_replicas(node);
        let (is_complete, pause) = match heard {
            Heard::Everything if is_healing => (false, interval.min(HEALING_PAUSE)),
            Heard::Everything => (false, interval),
            Heard::Nothing { pause_max } => (true, interval.min(pause_max)),
        };
        let mut report = Report { cores, is_complete, partitions: Vec::new(), copies: copies(node).await };
        if measured.is_none_or(|(at, _): (Instant, _)| at.elapsed() >= pause) {
            measured = Some((Instant::now(), controller));
            let own = Arc::clone(node);
            let measuring = tokio::task::spawn_blocking(move || {
                read(&own, &mut meter, interval / 2, is_healing);
                (meter.take_rows(is_complete), meter)
            });
            // An error means that the runtime is shutting down.
            let Ok(result) = measuring.await else { return };
            (report.partitions, meter) = result;
            heard = send(node, &report).await;
        } else if !is_complete && !report.copies.is_empty() {
            heard = send(node, &report).await;
        }
        tokio::time::sleep(interval.min(LOOK_EVERY)).await;
    }
}

/// Returns whether a broker that is dead, or whose disk fails or hangs, has replicas.
fn has_lost_replicas(node: &Node) -> bool {
    let unfit = unfit::brokers(&node.control);
    node.table.with(|table| {
        table.brokers().any(|it| (it.fenced || unfit.cannot_store(it.id)) && table.load(it.id).replicas > 0)
    })
}

/// Passes every partition that this broker leads to `meter`.
fn read(node: &Node, meter: &mut Meter, span_min: Duration, is_healing: bool) {
    let table = node.table.with(MetadataTable::clone);
    let readings = node.replicas.open().into_iter().filter_map(|partition| {
        let (tp, status) = (partition.tp, Some(partition.replica.status()).filter(|status| status.is_ready())?);
        let followers = table.partition(tp)?.replicas().len().saturating_sub(1);
        Some(Reading { tp, term: status.term, bytes: status.size_bytes, followers, work: partition.work() })
    });
    let readings: Vec<Reading> = readings.collect();
    let now = Instant::now();
    meter.read(readings.iter().copied(), span_min, now);
    if is_healing {
        meter.estimate(&readings, HEALING_SPAN, now);
    }
}

async fn send(node: &Node, report: &Report) -> Heard {
    let parts: Vec<_> = wire::split(node.id, report).collect();
    for part in parts {
        let pause_max = match call_controller(node, &ReportLoads(part)).await {
            Ok(true) => continue,
            Ok(false) => Duration::ZERO,
            Err(error) => {
                tracing::debug!(%error, "cannot report loads to the autopilot; trying again");
                RETRY_AFTER
            }
        };
        return Heard::Nothing { pause_max };
    }
    Heard::Everything
}
