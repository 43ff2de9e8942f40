//! Finds the coordinator of a consumer group or a transactional id, and submits commands to the coordinators on this
//! broker.
//!
//! A coordinator is the leader of a partition of an [`InternalTopic`]. The group name or transactional id determines
//! the partition.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::commands::being_restored;
use flowstone_coordination::partition_machine::{PartitionCommand, PartitionReply};
use flowstone_protocol::{BrokerId, Error, ErrorCode, Offset, PartitionId, Term, TopicId, TopicPartition};
use flowstone_replication::{Reply, Role};
use tokio::sync::oneshot;

use crate::access::{Caller, Operation, Resource};
use crate::node::Node;
use crate::partitions::open::{LocalReplica, OpenPartition};

/// How long a list waits for the election of a coordinator before it fails, and how often it looks meanwhile.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(50);

fn no_coordinator(kind: InternalTopic, tp: TopicPartition) -> Error {
    let what = "the coordinator's partition has no leader; try again in a moment";
    Error::new(ErrorCode::NoLeader, what).with_topic(kind.name()).with_partition(tp.partition)
}

/// Id and partition count of an existing internal topic, such as `__consumer_offsets`.
pub type Known = (TopicId, usize);

pub(crate) fn known(node: &Node, kind: InternalTopic) -> Option<Known> {
    node.table.with(|table| table.internal_topic(kind).map(|topic| (topic.id, topic.partitions.len())))
}

fn partition_of((topic, partitions): Known, key: &str) -> TopicPartition {
    TopicPartition { topic, partition: InternalTopic::partition_of(key, partitions) }
}

/// Finds the coordinator of `key`, a group name or a transactional id. Returns the responsible partition of the
/// internal topic, and the id and client address of that partition's leader.
pub fn locate(
    node: &Node,
    caller: &Caller,
    kind: InternalTopic,
    topic: Known,
    key: &str,
) -> (PartitionId, Result<(BrokerId, String), Error>) {
    let tp = partition_of(topic, key);
    let permitted = match kind {
        InternalTopic::Groups => caller.check(Operation::Describe, Resource::Group(key)),
        InternalTopic::Transactions => caller.check(Operation::Describe, Resource::TransactionalId(key)),
        InternalTopic::Schemas => caller.must_log_in(),
    };
    let broker = permitted.and_then(|()| {
        let leader = live_leader(node, tp);
        leader.and_then(|leader| Some((leader, node.client_address(leader)?))).ok_or_else(|| no_coordinator(kind, tp))
    });
    (tp.partition, broker)
}

fn live_leader(node: &Node, tp: TopicPartition) -> Option<BrokerId> {
    let is_dead = |broker| node.table.with(|table| table.broker(broker).is_none_or(|broker| broker.fenced));
    node.leader(tp).alive(is_dead)
}

/// Checks that each partition of an internal topic has a coordinator, before this broker lists its own groups or
/// transactions for a Kafka client.
///
/// Such a client joins the lists of all live brokers, and cannot see that a partition is in none of them. One error
/// tells it so, and it still gets the lists of the other brokers. That error comes from the broker that the metadata
/// names as the partition's leader, or else from the first live one.
///
/// # Errors
/// `NO_LEADER`.
pub async fn check_all_coordinated(node: &Node, kind: InternalTopic) -> Result<(), Error> {
    let first = node.table.with(|table| table.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).min());
    let Some((topic, partitions)) = known(node, kind) else { return Ok(()) };
    let must_report = |tp| match live_leader(node, tp) {
        // The metadata still names a leader that has lost its majority.
        Some(leader) => leader == node.id && !is_elected(node, tp),
        None => first == Some(node.id),
    };
    let began = Instant::now();
    for number in 0..partitions {
        let tp = TopicPartition { topic, partition: PartitionId::new(number as i32) };
        while must_report(tp) {
            if began.elapsed() >= ELECTION_WAIT_MAX {
                return Err(no_coordinator(kind, tp));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
    Ok(())
}

/// Returns the partitions of an internal topic that this broker currently leads, each with the Raft term of its
/// leadership.
pub(crate) fn led_here(node: &Node, kind: InternalTopic) -> Vec<(Arc<OpenPartition>, Term)> {
    let Some((topic, partitions)) = known(node, kind) else { return Vec::new() };
    let all = (0..partitions).map(|number| TopicPartition { topic, partition: PartitionId::new(number as i32) });
    let led = all.filter_map(|tp| match node.replicas.get(tp)? {
        LocalReplica::Open(partition) => {
            let status = partition.replica.status();
            status.is_ready().then_some((partition, status.term))
        }
        _ => None,
    });
    led.collect()
}

/// Returns the partitions of an internal topic that this broker leads, or is about to lead.
pub(crate) fn elected_here(node: &Node, kind: InternalTopic) -> impl Iterator<Item = TopicPartition> {
    let all = known(node, kind).into_iter().flat_map(|(topic, partitions)| {
        (0..partitions).map(move |number| TopicPartition { topic, partition: PartitionId::new(number as i32) })
    });
    all.filter(|tp| is_elected(node, *tp))
}

fn is_elected(node: &Node, tp: TopicPartition) -> bool {
    match node.replicas.get(tp) {
        Some(LocalReplica::Open(partition)) => matches!(partition.replica.status().role, Role::Leader | Role::Elected),
        _ => false,
    }
}

/// Returns the partition that coordinates `key` (a group name or a transactional id), if this broker leads it.
///
/// # Errors
/// - `NOT_COORDINATOR` if another broker is the coordinator, with its address if this broker knows it;
/// - `LEADER_NOT_READY` if this broker is about to become the coordinator, or the cluster is being restored;
/// - the error with which the replica on this broker failed to open.
pub(crate) fn coordinator(node: &Node, kind: InternalTopic, key: &str) -> Result<Arc<OpenPartition>, Error> {
    // A consumer must not find its offsets missing.
    if node.table.with(|table| table.archive().is_restoring()) {
        return Err(being_restored());
    }
    let Some(known) = known(node, kind) else {
        let what = "no coordinator yet: call `FindCoordinators` first";
        return Err(Error::new(ErrorCode::NotCoordinator, what));
    };
    let tp = partition_of(known, key);
    match node.replicas.get(tp) {
        Some(LocalReplica::Open(partition)) => match partition.replica.status().role {
            Role::Leader => Ok(partition),
            Role::Elected => Err(begins(kind, tp)),
            _ => Err(elsewhere(node, kind, tp)),
        },
        Some(LocalReplica::Failed(error) | LocalReplica::Refused(error)) => Err(*error),
        Some(LocalReplica::Opening) => Err(begins(kind, tp)),
        None => Err(elsewhere(node, kind, tp)),
    }
}

/// Returns the broker that coordinates `key` (a group name or a transactional id), as far as this broker knows.
///
/// # Errors
/// `NO_LEADER` if no leader is known; `NOT_COORDINATOR` if the internal topic does not exist yet.
pub(crate) fn coordinator_broker(node: &Node, kind: InternalTopic, key: &str) -> Result<BrokerId, Error> {
    let Some(known) = known(node, kind) else {
        let what = "no coordinator yet: call `FindCoordinators` first";
        return Err(Error::new(ErrorCode::NotCoordinator, what));
    };
    let tp = partition_of(known, key);
    node.leader(tp).by.ok_or_else(|| no_coordinator(kind, tp))
}

pub(crate) fn begins(kind: InternalTopic, tp: TopicPartition) -> Error {
    let what = "the coordinator on this broker is still loading; try again in a moment";
    Error::new(ErrorCode::LeaderNotReady, what).with_topic(kind.name()).with_partition(tp.partition)
}

fn elsewhere(node: &Node, kind: InternalTopic, tp: TopicPartition) -> Error {
    let in_partition = |error: Error| error.with_topic(kind.name()).with_partition(tp.partition);
    let leader = node.leader(tp).by.filter(|leader| *leader != node.id);
    let address = leader.and_then(|leader| Some((leader, node.client_address(leader)?)));
    match address {
        Some((leader, address)) => {
            let what = format!("broker {} is not the coordinator; send the request to broker {leader}", node.id);
            in_partition(Error::new(ErrorCode::NotCoordinator, what).with_leader(leader, address))
        }
        None if kind == InternalTopic::Schemas => {
            let what = "the schema registry's log `__schemas` has no known leader; see `flowstone cluster health`";
            in_partition(Error::new(ErrorCode::NotCoordinator, what))
        }
        None => {
            let what = format!("broker {} is not the coordinator; call `FindCoordinators` again", node.id);
            in_partition(Error::new(ErrorCode::NotCoordinator, what))
        }
    }
}

/// Submits a command to the coordinator that runs on `partition`, a partition of the internal
/// topic `kind`. The command is submitted before this function returns, so commands are applied in the order of the
/// calls. The returned future completes when the results of this command and of all earlier ones are committed.
///
/// # Errors
/// The error with which the coordinator refused the command; `NOT_COORDINATOR` if this broker is not the coordinator,
/// or no longer is.
pub(crate) fn submit<'a>(
    node: &'a Node,
    kind: InternalTopic,
    partition: &'a OpenPartition,
    command: PartitionCommand,
) -> impl Future<Output = Result<PartitionReply, Error>> + use<'a> {
    let (sender, receiver) = oneshot::channel();
    partition.replica.command(command, Reply::from(sender));
    settled(node, kind, partition, receiver)
}

/// Waits for the result of a command that was submitted to a coordinator.
async fn settled(
    node: &Node,
    kind: InternalTopic,
    partition: &OpenPartition,
    answer: oneshot::Receiver<Result<Result<PartitionReply, Error>, Error>>,
) -> Result<PartitionReply, Error> {
    match answer.await.map_err(|_| Error::shutting_down()).and_then(|answer| answer).and_then(|answer| answer) {
        // A refused command writes nothing, so no majority has confirmed the refusal. Another broker may have become
        // the coordinator without this broker knowing it.
        Err(error) if !error.is_retriable() => {
            confirmed(node, kind, partition).await?;
            Err(error)
        }
        Err(error) => Err(moved_on(node, kind, partition.tp, error)),
        Ok(reply) => Ok(reply),
    }
}

/// Submits a command to a coordinator, and returns a future of the committed result. The future owns its arguments, so
/// it can be spawned.
pub(crate) fn submit_owned(
    node: Arc<Node>,
    kind: InternalTopic,
    partition: Arc<OpenPartition>,
    command: PartitionCommand,
) -> impl Future<Output = Result<PartitionReply, Error>> + use<> {
    let (sender, receiver) = oneshot::channel();
    partition.replica.command(command, Reply::from(sender));
    async move { settled(&node, kind, &partition, receiver).await }
}

/// Waits until a majority of `partition`'s replicas has confirmed that this broker still leads it, and so is still the
/// coordinator. Returns the end offset of the committed log. Everything that was acknowledged before this call is below
/// that offset.
///
/// # Errors
/// `NOT_COORDINATOR` if this broker is not the coordinator.
pub(crate) async fn confirmed(node: &Node, kind: InternalTopic, partition: &OpenPartition) -> Result<Offset, Error> {
    let (sender, receiver) = oneshot::channel();
    partition.replica.read_index(Reply::from(sender));
    let confirmed = receiver.await.map_err(|_| Error::shutting_down()).and_then(|answer| answer);
    confirmed.map_err(|error| moved_on(node, kind, partition.tp, error))
}

fn moved_on(node: &Node, kind: InternalTopic, tp: TopicPartition, error: Error) -> Error {
    if error.code == ErrorCode::NotLeader { elsewhere(node, kind, tp) } else { error }
}
