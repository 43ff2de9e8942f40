//! Copies the positions of tables from their consumer groups into the metadata, from which the replicas get their holds.
//!
//! A table's writers commit its positions to the group `tables.NAME`. Each broker does this for the groups that it
//! coordinates. A stored position may lag, which only keeps records for longer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::levels::gates;
use flowstone_broker_node::cluster::feature_calls::call_controller;
use flowstone_broker_node::groups::led::LedGroups;
use flowstone_broker_node::node::Node;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::queues::{Positions, QueueTable};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::internal::{QueueAction, QueueRequest};
use flowstone_protocol::{Offset, TopicId};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use crate::broker_calls::ChangeQueue;

const GROUP_PREFIX: &str = "tables.";
/// Pause between two looks while groups change, and while nothing does.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Shortest time between two records about a table that is being written, or that the controller has refused.
const STORE_EVERY: Duration = Duration::from_mins(5);

/// A table's topic, and the group of its writers.
type Key = (TopicId, String);

/// What a table's group has committed in one topic.
#[derive(Default)]
struct Committed {
    positions: Positions,
    has_writers: bool,
}

struct Stored {
    at: Instant,
    was_refused: bool,
}

pub(super) async fn run(node: &Node) {
    let mut replicas = node.replicas.changes();
    let mut recent = BTreeMap::<Key, Stored>::new();
    loop {
        let began = Instant::now();
        let mut led = node.groups.all();
        led.retain(|led| node.groups.get(led.partition.tp).is_some());
        let mut views: Vec<_> = led.iter().map(|led| led.view.changes()).collect();
        views.iter_mut().for_each(|view| view.mark_unchanged());
        let committed = committed(&led);
        recent.retain(|_, stored| began < stored.at + STORE_EVERY);
        let due = node.table.with(|table| due(table, &led, committed, &recent));
        let pause = (began.elapsed() * 9).clamp(PAUSE_MIN, PAUSE_MAX);
        drop(led);

        for (key, positions) in due {
            let table = Some(QueueTable::show_table(key.0, &key.1, &positions));
            let request = QueueRequest { action: QueueAction::HoldForTable.into(), table, ..QueueRequest::default() };
            let was_refused = match call_controller(node, &ChangeQueue(request)).await {
                Ok(()) => false,
                Err(error) if error.is_retriable() => break,
                Err(error) => {
                    tracing::warn!(group = key.1.as_str(), "retention does not wait for a table: {error}");
                    true
                }
            };
            recent.insert(key, Stored { at: Instant::now(), was_refused });
        }

        let mut changes: FuturesUnordered<_> = views.iter_mut().map(|view| view.changed()).collect();
        tokio::select! {
            Some(_) = changes.next() => {}
            Ok(()) = replicas.changed() => {}
            () = sleep(PAUSE_MAX) => {}
        }
        sleep(pause).await;
    }
}

fn committed(led: &[Arc<LedGroups>]) -> BTreeMap<Key, Committed> {
    let mut all = BTreeMap::<Key, Committed>::new();
    for led in led {
        led.view.with(|groups| {
            for (name, group) in groups.groups().filter(|(name, _)| name.starts_with(GROUP_PREFIX)) {
                for (tp, committed) in &group.offsets {
                    let own = all.entry((tp.topic, name.to_string())).or_default();
                    own.positions.insert(tp.partition, committed.offset.max(Offset::ZERO));
                    own.has_writers = !group.members.is_empty();
                }
            }
        });
    }
    all
}

/// Returns the positions to store now. They are empty for a table whose group is gone.
fn due(
    table: &MetadataTable,
    led: &[Arc<LedGroups>],
    mut committed: BTreeMap<Key, Committed>,
    recent: &BTreeMap<Key, Stored>,
) -> Vec<(Key, Positions)> {
    let is_ready = gates::KEPT_WORK.is_open_at(table.feature_level()) && !table.archive().is_restoring();
    let Some(groups) = table.internal_topic(InternalTopic::Groups).filter(|_| is_ready) else { return Vec::new() };
    let stored = table.queue_table().tables();
    for key in stored.keys() {
        let partition = InternalTopic::partition_of(&key.1, groups.partitions.len());
        if led.iter().any(|led| led.partition.tp.partition == partition) {
            committed.entry(key.clone()).or_default();
        }
    }
    let is_due = |(key, Committed { positions, has_writers }): &(Key, Committed)| {
        let (before, recent) = (stored.get(key), recent.get(key));
        // A partition without a stored position is held from its start.
        let holds_enough =
            before.is_some_and(|before| before.iter().all(|(at, offset)| positions.get(at) >= Some(offset)));
        let can_wait = recent.is_some_and(|recent| recent.was_refused || (*has_writers && holds_enough));
        before.is_none_or(|before| **before != *positions) && !can_wait
    };
    committed.into_iter().filter(is_due).map(|(key, committed)| (key, committed.positions)).collect()
}
