//! Elects leaders of partitions at an operator's request.

use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::{BrokerId, Error, TopicPartition};

use super::partitions::{note_chosen_leader, partition_of, transfer};
use crate::access::{Caller, Operation, Resource};
use crate::node::Node;

/// Type of leader election that an operator requests, as in Kafka's `ElectLeaders`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Election {
    /// Elects the preferred leader, which is the partition's first replica.
    Preferred,
    /// Kafka's unclean election, which would accept a leader that lacks committed records. An operator can request this
    /// type, but Raft never elects such a replica.
    Unclean,
}

/// Result of a leader election that an operator requested for one partition.
#[derive(Debug)]
pub enum Elected {
    Done,
    /// The partition already has the leader that the election asks for, so no election was held.
    NotNeeded,
    /// The requested replica cannot become leader. Contains the reason.
    Impossible(String),
}

/// Returns whether the partition needs a leader election of this type. A preferred election is needed if the first
/// replica is not the leader. An unclean election is needed if the partition has no live leader.
pub fn is_needed(node: &Node, election: Election, tp: TopicPartition, entry: &PartitionEntry) -> bool {
    let leader = node.led(tp, entry.leader()).alive(|broker| is_down(node, broker));
    match election {
        Election::Preferred => leader != entry.replicas().first().map(|place| place.broker),
        Election::Unclean => leader.is_none(),
    }
}

pub async fn elect(
    node: &Node,
    caller: &Caller,
    election: Election,
    topic: &Topic,
    partition: i32,
) -> Result<Elected, Error> {
    caller.check_change(Operation::Alter, Resource::Cluster, &(election, &topic.name, partition))?;
    let (tp, entry) = partition_of(topic, partition)?;
    if !is_needed(node, election, tp, &entry) {
        return Ok(Elected::NotNeeded);
    }
    let (Election::Preferred, Some(preferred)) = (election, entry.replicas().first()) else {
        return Ok(Elected::Impossible(format!(
            "only a majority of the replicas can elect a leader; start their brokers, or accept the loss of records: \
             `flowstone partition recover {} {partition}`",
            topic.name
        )));
    };
    let broker = preferred.broker;
    if is_down(node, broker) {
        return Ok(Elected::Impossible(format!("broker {broker} is down; start it")));
    }
    Ok(match transfer(node, tp, Some((broker, preferred.replica))).await {
        Ok(leader) if leader == Some(broker) => {
            note_chosen_leader(node, tp);
            Elected::Done
        }
        Ok(_) => Elected::Impossible(format!("broker {broker} lost the election; try again")),
        Err(error) => Elected::Impossible(error.message),
    })
}

fn is_down(node: &Node, broker: BrokerId) -> bool {
    node.table.with(|table| table.broker(broker).is_none_or(|known| known.fenced))
}
