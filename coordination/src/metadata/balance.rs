//! Plans the moves that drain a broker. The crate `flowstone-autopilot` plans those that balance a cluster.

use flowstone_protocol::{BrokerId, TopicId, TopicPartition};

use super::placement::{Placement, PlannedMove, SeededRandom};
use super::table::MetadataTable;
use super::usage::Usage;

/// Plan that moves all replicas off one broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Emptied {
    /// Planned moves of replicas off the broker that is being drained, at most as many as the caller asked for.
    pub moves: Vec<PlannedMove>,
    /// Partitions whose replica must stay on the draining broker because no other broker can take it.
    pub stuck: Vec<TopicPartition>,
}

/// Plans up to `moves_max` replica moves that drain `broker`. Skips partitions that are already being reassigned.
pub fn emptied(
    table: &MetadataTable,
    usage: &Usage,
    broker: BrokerId,
    moves_max: usize,
    draws: &mut SeededRandom,
) -> Emptied {
    let mut emptied = Emptied::default();
    let mut placement = Placement::of(table).knowing(table, usage).without(broker);
    let mut focused: Option<TopicId> = None;
    for (topic, tp, entry) in table.entries() {
        let Some(order) = entry.replicas().iter().position(|place| place.broker == broker) else { continue };
        if entry.is_changing() {
            continue;
        }
        if emptied.moves.len() >= moves_max {
            break;
        }
        if focused.replace(topic.id) != Some(topic.id) {
            placement.focus(topic);
        }
        let from: Vec<BrokerId> = entry.replicas().iter().map(|place| place.broker).collect();
        let kept: Vec<BrokerId> = from.iter().copied().filter(|other| *other != broker).collect();
        match placement.choose_for(usage.bytes_of(tp), &kept, &from, order == 0, draws) {
            Some(chosen) => {
                let mut to = from.clone();
                to[order] = chosen.broker;
                placement.order(&mut to);
                emptied.moves.push(PlannedMove { topic: topic.name.clone(), tp, from, to });
            }
            None => emptied.stuck.push(tp),
        }
    }
    emptied
}
