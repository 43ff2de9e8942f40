//! Asks a partition's leader on this broker about the stored state of queues, and changes that state.

use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::access::{Caller, Operation};
use flowstone_broker_node::node::Node;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::routing::find;
use flowstone_coordination::metadata::queues::QueueStart;
use flowstone_coordination::partition_machine::{PartitionCommand, PartitionReply, QueueCommand, QueueReply};
use flowstone_deliveries::{Fate, Loaded};
use flowstone_protocol::{Error, ErrorCode, Offset, Term, TopicPartition};
use flowstone_queues::{Generation, QueueId, Start};
use flowstone_replication::{OffsetQuery, Reply};
use tokio::sync::oneshot;

/// Shortest time between two looks at the log start of a partition that grows.
const TRIM_LOOK_EVERY: Duration = Duration::from_millis(250);

/// All that a dispatcher needs to serve a partition.
pub(crate) struct Opened {
    pub(crate) loaded: Loaded,
    pub(crate) start: Start,
    pub(crate) trim: Trim,
}

/// Where a log begins.
#[derive(Clone, Copy)]
pub(crate) struct Trim {
    pub(crate) log_start: Offset,
    /// The offsets from here to the log start had no records.
    pub(crate) records_end: Offset,
}

/// Returns this broker's replica of a partition, unless the cluster is being restored.
pub(crate) fn replica(node: &Node, tp: TopicPartition) -> Result<Arc<OpenPartition>, Error> {
    find(node, &Caller::broker(node.id), Operation::Read, tp)
}

/// Loads the state of a queue, and finds the offset at which it begins if that state is missing or older than `start`.
pub(crate) async fn open(partition: &OpenPartition, queue: QueueId, start: QueueStart) -> Result<Opened, Error> {
    let loaded = load(partition, queue).await?;
    let trim = trim(partition).await?;
    let mut offset = start.offset.unwrap_or(trim.log_start);
    if start.offset.is_some() && loaded.state.as_ref().is_none_or(|state| state.generation < start.generation) {
        // A recovery with loss may have given these offsets to other records.
        for query in start.leader_epoch.map(OffsetQuery::EpochEnd).into_iter().chain([OffsetQuery::End]) {
            let (sender, answer) = oneshot::channel();
            partition.replica.list_offset(query, Reply::from(sender));
            let found = answer.await.map_err(|_| Error::shutting_down())??;
            offset = found.map_or(offset, |end| offset.min(end.offset));
        }
    }
    Ok(Opened { loaded, start: Start { generation: start.generation, offset }, trim })
}

pub(crate) async fn load(partition: &OpenPartition, queue: QueueId) -> Result<Loaded, Error> {
    match command(partition, QueueCommand::Load(queue)).await? {
        QueueReply::Loaded(loaded) => Ok(loaded),
        _ => Err(wrong_reply()),
    }
}

/// Waits until the log begins above `known`, and returns its start.
pub(crate) async fn trimmed(partition: &OpenPartition, known: Offset) -> Offset {
    let replica = &partition.replica;
    loop {
        let status = replica.status();
        if status.log_start > known {
            return status.log_start;
        }
        replica.progressed(status).await;
        if replica.status().log_start <= known {
            tokio::time::sleep(TRIM_LOOK_EVERY).await;
        }
    }
}

/// Returns the queues that have a committed state in the partition.
pub(crate) async fn list(partition: &OpenPartition) -> Result<Vec<(QueueId, Generation)>, Error> {
    let QueueReply::Listed(queues) = command(partition, QueueCommand::List).await? else { return Err(wrong_reply()) };
    Ok(queues)
}

/// Asks what has become of records that were accepted in transactions. The command is sent at once.
pub(crate) fn fates(
    partition: &OpenPartition,
    queue: QueueId,
    term: Term,
    offsets: Vec<Offset>,
) -> impl Future<Output = Result<Vec<Fate>, Error>> + Send + use<> {
    let reply = command(partition, QueueCommand::Fates { queue, term, offsets });
    async move {
        let QueueReply::Fates(fates) = reply.await? else { return Err(wrong_reply()) };
        Ok(fates)
    }
}

/// Sends a command at once, even before the future is polled. The reply comes when all earlier entries are committed.
pub(crate) fn command(
    partition: &OpenPartition,
    command: QueueCommand,
) -> impl Future<Output = Result<QueueReply, Error>> + Send + use<> {
    let (sender, answer) = oneshot::channel();
    partition.replica.command(PartitionCommand::Queues(command), Reply::from(sender));
    async move {
        match answer.await.map_err(|_| Error::shutting_down())??? {
            PartitionReply::Queues(reply) => Ok(reply),
            _ => Err(wrong_reply()),
        }
    }
}

pub(crate) async fn trim(partition: &OpenPartition) -> Result<Trim, Error> {
    let log_start = partition.replica.status().log_start;
    if log_start == Offset::ZERO {
        return Ok(Trim { log_start, records_end: log_start });
    }
    match command(partition, QueueCommand::RecordsEnd(log_start)).await? {
        QueueReply::RecordsEnd(records_end) => Ok(Trim { log_start, records_end }),
        _ => Err(wrong_reply()),
    }
}

fn wrong_reply() -> Error {
    Error::new(ErrorCode::Internal, "a partition has answered another command than the queue's; report this bug")
}
