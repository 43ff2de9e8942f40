//! Persists the identity of the cluster to which a data directory belongs.
//!
//! The identity is durable before this broker sends it to any other broker. So a broker cannot forget a cluster that
//! others have already joined.

use std::sync::Arc;

use flowstone_protocol::{BrokerId, ReplicaId, peer};
use flowstone_storage::DataDir;
use parking_lot::Mutex;
use prost::Message;

use super::bootstrap::{BootstrapRecord, MetadataMember, member_from_message, member_to_message};

/// Information that a data directory stores about its cluster, such as the cluster's id, its initial voters and its
/// registered brokers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterIdentity {
    pub bootstrap_record: BootstrapRecord,
    /// Id of this broker's replica of the metadata log. An initial voter has one from the start; on other brokers this
    /// is `None` until their first registration.
    pub metadata_replica: Option<ReplicaId>,
    /// Id that this broker's metadata replica had before a forced recovery, if there was one. The recovery gives the
    /// replica a new id and makes it the only voter. This field is persisted before the recovery begins, so that a
    /// restarted broker can complete the recovery.
    pub recovered_from: Option<ReplicaId>,
    /// Brokers that were registered in the cluster when the identity file was written. A starting broker contacts them
    /// until it can read the cluster metadata. The addresses of the cluster's initial voters are not enough, because
    /// those brokers may have been replaced.
    pub brokers: Vec<MetadataMember>,
    /// Id of the last forced recovery of the metadata log that this broker has processed. Processing means comparing
    /// the broker's replica directories with the recovered metadata.
    pub(crate) settled_recovery: i64,
}

/// The persisted cluster identity of this broker. It can change while the broker runs.
#[derive(Debug)]
pub struct IdentityFile {
    data_dir: Arc<DataDir>,
    /// Current cluster identity. The lock is held while the file is written (on a blocking thread), so that writes
    /// cannot overtake each other.
    state: Mutex<ClusterIdentity>,
}

impl IdentityFile {
    pub fn new(data_dir: Arc<DataDir>, cluster_identity: ClusterIdentity) -> Arc<Self> {
        Arc::new(Self { data_dir, state: Mutex::new(cluster_identity) })
    }

    /// Calls the closure `read` with the current cluster identity, and returns the closure's result.
    pub fn get<R>(&self, read: impl FnOnce(&ClusterIdentity) -> R) -> R {
        read(&self.state.lock())
    }

    /// Changes the cluster identity. The change is durable when this returns. Does not write the file if nothing
    /// changed.
    ///
    /// # Errors
    /// The file system failed. The previous identity remains.
    pub async fn change(
        self: &Arc<Self>,
        change: impl FnOnce(&mut ClusterIdentity) + Send + 'static,
    ) -> Result<(), String> {
        let identity_file = Arc::clone(self);
        let changing = tokio::task::spawn_blocking(move || {
            let mut state = identity_file.state.lock();
            let mut next = state.clone();
            change(&mut next);
            if next != *state {
                next.save(&identity_file.data_dir)?;
                *state = next;
            }
            Ok(())
        });
        changing.await.map_err(|error| error.to_string())?
    }
}

impl ClusterIdentity {
    /// Creates the cluster identity of `broker` from the cluster's bootstrap record.
    pub fn new(bootstrap_record: BootstrapRecord, broker: BrokerId, data_dir: &DataDir) -> Self {
        let metadata_replica = bootstrap_record.initial_voter(broker, data_dir.id()).map(|voter| voter.replica);
        Self { bootstrap_record, metadata_replica, recovered_from: None, brokers: Vec::new(), settled_recovery: 0 }
    }

    /// Rebuilds the cluster identity of a single-broker cluster, which persists only its cluster id. Returns `None` if
    /// the data directory has no cluster id. The id of the metadata replica is derived from the id of the data
    /// directory. `level` becomes the cluster's initial feature level.
    pub(crate) fn alone(data_dir: &DataDir, broker: BrokerId, peer_address: &str, level: i32) -> Option<Self> {
        let replica = single_broker_replica(data_dir);
        let me = MetadataMember { broker, directory: data_dir.id(), replica, peer_address: peer_address.to_owned() };
        let bootstrap_record = BootstrapRecord { cluster: data_dir.cluster()?, voters: vec![me], feature_level: level };
        Some(Self {
            bootstrap_record,
            metadata_replica: Some(replica),
            recovered_from: None,
            brokers: Vec::new(),
            settled_recovery: 0,
        })
    }

    /// Reads the cluster identity from the data directory. Returns `None` if the directory belongs to no cluster yet.
    /// A single-broker cluster stores no bootstrap record, and gets one with the feature level `level`.
    ///
    /// # Errors
    /// The identity file cannot be read or is damaged. The error message says what to do.
    pub fn load(data_dir: &DataDir, broker: BrokerId, peer_address: &str, level: i32) -> Result<Option<Self>, String> {
        let Some(bytes) = data_dir.cluster_identity().map_err(|error| error.to_string())? else {
            return Ok(Self::alone(data_dir, broker, peer_address, level));
        };
        let damaged = || {
            format!(
                "the file `founding` in {} is damaged; restore it from a copy, or start with an empty directory under \
                 the same node.id: the cluster then copies this broker's replicas to it again",
                data_dir.path().display()
            )
        };
        let message = peer::Belonging::decode(bytes).map_err(|_| damaged())?;
        let bootstrap_record = message.founding.as_ref().and_then(BootstrapRecord::from_message).ok_or_else(damaged)?;
        let metadata_replica = match message.metadata_replica_id {
            0 => bootstrap_record.initial_voter(broker, data_dir.id()).map(|voter| voter.replica),
            id => Some(ReplicaId::new(id)),
        };
        let brokers = message.brokers.iter().filter_map(member_from_message).collect();
        let recovered_from =
            (message.metadata_recovered_from != 0).then(|| ReplicaId::new(message.metadata_recovered_from));
        let settled_recovery = message.settled_recovery;
        Ok(Some(Self { bootstrap_record, metadata_replica, recovered_from, brokers, settled_recovery }))
    }

    /// Writes the cluster identity to the data directory. The identity is durable when this returns.
    ///
    /// # Errors
    /// The file system failed.
    pub fn save(&self, data_dir: &DataDir) -> Result<(), String> {
        let message = peer::Belonging {
            founding: Some(self.bootstrap_record.to_message()),
            metadata_replica_id: self.metadata_replica.map_or(0, ReplicaId::get),
            brokers: self.brokers.iter().map(member_to_message).collect(),
            metadata_recovered_from: self.recovered_from.map_or(0, ReplicaId::get),
            settled_recovery: self.settled_recovery,
        };
        data_dir.set_cluster_identity(&message.encode_to_vec()).map_err(|error| error.to_string())
    }

    /// Returns whether this broker's replica of the metadata is an initial voter.
    pub fn is_initial_voter(&self) -> bool {
        self.bootstrap_record.voters.iter().any(|voter| Some(voter.replica) == self.metadata_replica)
    }
}

/// Returns the feature level at which the cluster was formed, and the addresses of all brokers but `me`, as an `encoded`
/// identity has them. Returns `None` if it is damaged.
pub fn outline(encoded: &[u8], me: BrokerId) -> Option<(i32, Vec<String>)> {
    let message = peer::Belonging::decode(encoded).ok()?;
    let founding = message.founding?;
    let others = founding.voters.into_iter().chain(message.brokers).filter(|member| member.broker_id != me.get());
    Some((founding.feature_level, others.map(|member| member.peer_address).collect()))
}

/// Returns the id of the metadata replica in a single-broker cluster. The id is derived from the data directory's
/// random id. So the broker computes the same replica id again if its first start was interrupted.
fn single_broker_replica(data_dir: &DataDir) -> ReplicaId {
    let id = data_dir.id().get();
    ReplicaId::new(((id >> 64) as u64 ^ id as u64).max(1))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use flowstone_protocol::{ClusterId, DirectoryId};
    use flowstone_storage::SimDisk;

    use super::*;

    fn directory(disk: &SimDisk) -> DataDir {
        DataDir::open_or_create(disk.shared(), Path::new("/data"), DirectoryId::new(70), 1).expect("an empty disk")
    }

    #[test]
    fn saved_identity_is_loaded_again() {
        let disk = SimDisk::new(1);
        let mut data_dir = directory(&disk);
        let me = BrokerId::new(2);
        assert_eq!(ClusterIdentity::load(&data_dir, me, "b:1", 1), Ok(None), "no cluster yet");
        let voter = |broker: i32, directory: DirectoryId| MetadataMember {
            broker: BrokerId::new(broker),
            directory,
            replica: ReplicaId::new(broker as u64 * 11),
            peer_address: format!("host-{broker}:1"),
        };
        let bootstrap_record = BootstrapRecord {
            cluster: ClusterId::new(9),
            voters: vec![voter(1, DirectoryId::new(1)), voter(2, data_dir.id())],
            feature_level: 1,
        };
        let initial_voter = ClusterIdentity::new(bootstrap_record.clone(), me, &data_dir);
        assert_eq!(initial_voter.metadata_replica, Some(ReplicaId::new(22)));
        assert!(initial_voter.is_initial_voter());
        initial_voter.save(&data_dir).expect("written");
        data_dir.set_cluster(ClusterId::new(9)).expect("its first");
        drop(data_dir);
        let data_dir = directory(&disk);
        assert_eq!(ClusterIdentity::load(&data_dir, me, "b:1", 1), Ok(Some(initial_voter)));
        let other = BrokerId::new(4);
        let mut observer = ClusterIdentity::new(bootstrap_record, other, &data_dir);
        assert_eq!((observer.metadata_replica, observer.is_initial_voter()), (None, false));
        observer.metadata_replica = Some(ReplicaId::new(44));
        observer.recovered_from = Some(ReplicaId::new(43));
        observer.brokers = vec![voter(1, DirectoryId::new(3))];
        observer.settled_recovery = 77;
        observer.save(&data_dir).expect("written");
        assert_eq!(ClusterIdentity::load(&data_dir, other, "d:1", 1), Ok(Some(observer)));
    }

    #[test]
    fn single_broker_identity_is_derived_from_directory() {
        let mut data_dir = directory(&SimDisk::new(1));
        data_dir.set_cluster(ClusterId::new(5)).expect("its first");
        let loaded =
            ClusterIdentity::load(&data_dir, BrokerId::new(1), "a:1", 1).expect("read").expect("it has a cluster");
        assert!(loaded.is_initial_voter());
        assert_eq!(loaded.bootstrap_record.cluster, ClusterId::new(5));
        assert_eq!(
            ClusterIdentity::load(&data_dir, BrokerId::new(1), "a:1", 1),
            Ok(Some(loaded)),
            "the same every time"
        );
    }
}
