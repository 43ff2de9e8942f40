//! Calls of the gRPC service `Admin` for brokers and the whole cluster.

use flowstone_coordination::metadata::commands::{MetadataCommand, MetadataReply, ReplaceBroker, can_replace};
use flowstone_coordination::metadata::table::{BrokerEntry, MetadataTable, Recovery};
use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicPartition, pb};
use futures::future::BoxFuture;

use super::moves::show_moves;
use super::odd_answer;
use crate::access::{Caller, Operation, Resource};
use crate::clock::now;
use crate::cluster::broker_calls::{self as calls, Runs};
use crate::node::Node;

/// Placeholder for a broker id in protobuf messages, meaning "no broker".
pub const NO_BROKER: i32 = -1;
/// Maximum number of partitions that an error message lists by name.
const NAMED_MAX: usize = 10;

pub async fn describe(
    node: &Node,
    caller: &Caller,
    _request: pb::DescribeClusterRequest,
) -> Result<pb::DescribeClusterResponse, Error> {
    // The owner of a space learns of the brokers, and of the topics that it may describe.
    let is_confined = caller.is_confined(Operation::Describe);
    if !is_confined {
        caller.check(Operation::Describe, Resource::Cluster)?;
    }
    let sees = |topic: &str| !is_confined || caller.may(Operation::Describe, Resource::Topic(topic));
    let (topics, partitions) = node.table.with(|table| match is_confined {
        true => {
            let seen = table.topics().filter(|topic| sees(&topic.name));
            seen.fold((0, 0), |(topics, partitions), topic| (topics + 1, partitions + topic.partitions.len() as i32))
        }
        false => (table.topic_count() as i32, table.partition_count() as i32),
    });
    let controller_id = controller(node);
    Ok(node.table.with(|table| pb::DescribeClusterResponse {
        cluster_id: node.cluster.to_string(),
        controller_id,
        brokers: table.brokers().map(|broker| broker_message(broker)).collect(),
        topics,
        partitions,
        feature_level: table.bootstrap_record().map_or(0, |record| record.feature_level),
        uptime_ms: i64::try_from(node.ready_since.elapsed().as_millis()).unwrap_or(i64::MAX),
        broker_id: node.id.get(),
        recoveries: table
            .recoveries()
            .map(|recovery| show_recovery(table, recovery))
            .filter(|it| sees(&it.topic))
            .collect(),
        admin_address: node.admin_address.clone(),
        clock_ms: now().get(),
        cluster_name: table.config().name().unwrap_or_default().to_owned(),
    }))
}

/// Returns the id of the controller, that is, of the broker that leads the metadata log. Returns [`NO_BROKER`] if it is
/// unknown.
pub fn controller(node: &Node) -> i32 {
    node.control.controller().map_or(NO_BROKER, BrokerId::get)
}

pub fn broker_message(broker: &BrokerEntry) -> pb::Broker {
    pb::Broker {
        id: broker.id.get(),
        address: broker.client_address.clone(),
        rack: broker.rack.clone(),
        version: broker.version.clone(),
    }
}

fn show_recovery(table: &MetadataTable, recovery: &Recovery) -> pb::PartitionRecovery {
    let survivor = if recovery.backup == 0 { recovery.survivor.broker } else { BrokerId::new(-1) };
    let given_up = recovery.given_up.iter().map(|place| place.broker).filter(|broker| *broker != survivor);
    pb::PartitionRecovery {
        topic: table.topic(recovery.tp.topic).map_or_else(|| recovery.tp.topic.to_string(), |topic| topic.name.clone()),
        partition: recovery.tp.partition.get(),
        at: recovery.at.get(),
        survivor_id: survivor.get(),
        given_up: given_up.map(BrokerId::get).collect(),
        reason: recovery.reason.clone(),
        backup: recovery.backup,
    }
}

pub async fn drain(
    node: &Node,
    caller: &Caller,
    request: pb::DrainBrokerRequest,
) -> Result<pb::DrainBrokerResponse, Error> {
    caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
    node.control.run(node, caller, calls::DrainBroker(request)).await
}

impl Runs<calls::DrainBroker> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        calls::DrainBroker(request): calls::DrainBroker,
    ) -> BoxFuture<'a, Result<pb::DrainBrokerResponse, Error>> {
        Box::pin(async move {
            let command = MetadataCommand::DrainBroker {
                broker: BrokerId::new(request.broker_id),
                undo: request.undo,
                seed: rand::random(),
                validate_only: request.validate_only,
            };
            let command = command.ordered_by(caller.principal(), None);
            let MetadataReply::Moves { moves, .. } = self.control.command(command).await? else {
                return Err(odd_answer());
            };
            Ok(pb::DrainBrokerResponse { moves: show_moves(self, &moves).await })
        })
    }
}

pub async fn decommission(
    node: &Node,
    caller: &Caller,
    request: pb::DecommissionBrokerRequest,
) -> Result<pb::DecommissionBrokerResponse, Error> {
    caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
    node.control.run(node, caller, calls::DecommissionBroker(request)).await
}

impl Runs<calls::DecommissionBroker> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        calls::DecommissionBroker(request): calls::DecommissionBroker,
    ) -> BoxFuture<'a, Result<pb::DecommissionBrokerResponse, Error>> {
        Box::pin(async move {
            let command = MetadataCommand::DecommissionBroker {
                broker: BrokerId::new(request.broker_id),
                validate_only: request.validate_only,
            };
            match self.control.command(command).await? {
                MetadataReply::Done => Ok(pb::DecommissionBrokerResponse {}),
                _ => Err(odd_answer()),
            }
        })
    }
}

pub async fn replace(
    node: &Node,
    caller: &Caller,
    request: pb::ReplaceBrokerRequest,
) -> Result<pb::ReplaceBrokerResponse, Error> {
    caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
    node.control.run(node, caller, calls::ReplaceBroker(request)).await
}

impl Runs<calls::ReplaceBroker> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        calls::ReplaceBroker(request): calls::ReplaceBroker,
    ) -> BoxFuture<'a, Result<pb::ReplaceBrokerResponse, Error>> {
        Box::pin(async move {
            let mut planned = Vec::new();
            loop {
                let command = MetadataCommand::ReplaceBroker(ReplaceBroker {
                    old: BrokerId::new(request.old_broker_id),
                    new: BrokerId::new(request.new_broker_id),
                    seed: rand::random(),
                    validate_only: request.validate_only,
                });
                let command = command.ordered_by(caller.principal(), None);
                let MetadataReply::Moves { moves, more } = self.control.command(command).await? else {
                    return Err(odd_answer());
                };
                let is_stuck = moves.is_empty();
                planned.extend(moves);
                if !more || request.validate_only || is_stuck {
                    break;
                }
            }
            let left =
                if request.validate_only { Vec::new() } else { stuck(self, BrokerId::new(request.old_broker_id)) };
            if let Some(first) = left.first() {
                let named: Vec<String> =
                    left.iter().take(NAMED_MAX).map(|(topic, tp)| format!("{topic} {}", tp.partition)).collect();
                return Err(Error::new(
                    ErrorCode::InvalidRequest,
                    format!(
                        "{} partition(s) get new replicas; {} have no majority without broker {} and are left as they are \
                         ({}{}); start that broker again, or recover each partition from a remaining replica: flowstone \
                         partition recover {} {}",
                        planned.len(),
                        left.len(),
                        request.old_broker_id,
                        named.join(", "),
                        if left.len() > NAMED_MAX { ", ..." } else { "" },
                        first.0,
                        first.1.partition
                    ),
                ));
            }
            Ok(pb::ReplaceBrokerResponse { moves: show_moves(self, &planned).await })
        })
    }
}

/// Returns the partitions that cannot replace their replica on the removed broker `gone`, because their Raft group has
/// no majority.
fn stuck(node: &Node, gone: BrokerId) -> Vec<(String, TopicPartition)> {
    let table = node.table.with(MetadataTable::clone);
    let stuck = table.entries().filter_map(|(topic, tp, entry)| {
        let lost = entry.replicas().iter().find(|place| place.broker == gone)?;
        (!can_replace(&table, entry, lost.replica)).then(|| (topic.name.clone(), tp))
    });
    stuck.collect()
}
