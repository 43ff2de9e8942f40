//! Requests to a single replica on this broker, and to the shard that runs it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_protocol::{Error, ErrorCode, ReplicaId, TopicPartition};
use flowstone_replication::{
    GroupStatus, Health, PeerTransport, ReplicaSpec, Reply, Role, Shards, ShardsConfig, StartError, system_clock,
};
use flowstone_storage::DataDir;
use flowstone_storage::error::names_full_disk;
use tokio::sync::oneshot;

use super::open::Replica;

/// Timeout of a request to a replica.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Timeout of a leadership transfer. The replica gives up sooner by itself, unless its thread is blocked.
const TRANSFER_MAX: Duration = Duration::from_secs(20);

/// Starts this broker's shards.
///
/// The Raft loop is generic, so it is compiled in the crate that starts it. This crate is optimized for speed, and the
/// crate `broker` for size.
///
/// # Errors
/// Those of [`Shards::start`].
#[inline(never)]
pub fn start_shards(
    config: ShardsConfig,
    data_dir: Arc<DataDir>,
    transport: Arc<dyn PeerTransport>,
) -> Result<Shards<PartitionMachine>, StartError> {
    Shards::start(config, data_dir, system_clock(), transport)
}

/// Returns the status of the replica's Raft group, as this replica knows it.
///
/// # Errors
/// The replica has stopped or does not answer.
pub async fn group(replica: &Replica) -> Result<GroupStatus, Error> {
    let (sender, receiver) = oneshot::channel();
    replica.group(Reply::from(sender));
    answer(receiver).await
}

/// Transfers leadership from `replica` to `to`, and waits until the other replica leads. If `to` is `None`, the active
/// voter with the longest log is chosen.
///
/// # Errors
/// The transfer failed or timed out.
pub async fn transfer(replica: &Replica, to: Option<ReplicaId>) -> Result<(), Error> {
    let (sender, receiver) = oneshot::channel();
    replica.transfer_leader(to, Reply::from(sender));
    answer_within(TRANSFER_MAX, receiver).await
}

/// Opens a replica and waits until its log is recovered.
///
/// # Errors
/// The replica is already open, or the shards are stopping.
pub async fn open_handle(
    shards: &Weak<Shards<PartitionMachine>>,
    spec: ReplicaSpec,
    machine: PartitionMachine,
) -> Result<Replica, Error> {
    let (sender, receiver) = oneshot::channel();
    match shards.upgrade() {
        Some(shards) => shards.open(spec, machine, Reply::from(sender)),
        None => return Err(Error::shutting_down()),
    }
    receiver.await.map_err(|_| Error::shutting_down())?
}

/// Closes the replica of a partition if it is open, and waits until it is closed. If `delete_files` is true, also
/// deletes the replica's files.
pub async fn close(shards: &Weak<Shards<PartitionMachine>>, tp: TopicPartition, delete_files: bool) {
    let (sender, receiver) = oneshot::channel();
    if let Some(shards) = shards.upgrade() {
        shards.close(tp, delete_files, Reply::from(sender));
    }
    // An error means that the shards are stopping, which closes all replicas.
    drop(receiver.await);
}

/// Waits until a replica knows its role in its Raft group, or has failed. If the partition has no other replicas
/// (`has_peers` is false), waits until this one has become the leader.
pub async fn settled(replica: &Replica, has_peers: bool) -> Result<(), Error> {
    let mut status = replica.status();
    loop {
        match &status.health {
            _ if status.is_ready() => return Ok(()),
            Health::Failed { message } if names_full_disk(message) => {
                return Err(Error::new(ErrorCode::DiskFull, message.clone()));
            }
            Health::Failed { message } => return Err(Error::new(ErrorCode::StorageFailed, message.clone())),
            Health::Quarantined { message } | Health::Lost { message, .. } => {
                return Err(Error::new(ErrorCode::Quarantined, message.clone()));
            }
            Health::Ok | Health::DiskFull if has_peers && status.role != Role::Opening => return Ok(()),
            Health::Ok | Health::DiskFull => status = replica.changed(&status).await,
        }
    }
}

pub(super) async fn answer<T>(receiver: oneshot::Receiver<Result<T, Error>>) -> Result<T, Error> {
    answer_within(ANSWER_MAX, receiver).await
}

async fn answer_within<T>(limit: Duration, receiver: oneshot::Receiver<Result<T, Error>>) -> Result<T, Error> {
    match tokio::time::timeout(limit, receiver).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(_)) => Err(Error::shutting_down()),
        Err(_) => Err(Error::new(
            ErrorCode::TimedOut,
            format!("the partition did not answer within {limit:?}; check its health, and try again"),
        )),
    }
}
