//! What this broker knows about its cluster, in memory. The peer listener uses this state to answer other brokers, even
//! before this broker has joined.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use flowstone_broker_net::peer::{PeerBook, PeerIdentity, PeerNetwork};
use flowstone_protocol::{Error, ErrorCode};
use parking_lot::RwLock;

use super::bootstrap::{BootstrapRecord, ThisBroker};
use super::controller_client::ControllerClient;

/// The cluster that this broker joins or has joined.
#[derive(Debug)]
pub struct JoinedCluster {
    pub(super) me: ThisBroker,
    pub(super) seeds: Vec<String>,
    pub(super) book: PeerBook,
    /// The cluster's bootstrap record (its id, initial voters and feature level), once it is durable on this broker. It
    /// is set only once.
    bootstrap_record: RwLock<Option<BootstrapRecord>>,
    /// Whether this broker has begun to write its cluster's bootstrap record to disk. Once it has begun, the broker
    /// must no longer report that it has no cluster.
    is_persisting: AtomicBool,
    /// Whether this broker waits for its cluster to be migrated.
    is_migrating: AtomicBool,
    /// Client for calls to the controller. `None` unless this broker's replica of the metadata log is open.
    control: RwLock<Option<Arc<ControllerClient>>>,
    network: OnceLock<Weak<PeerNetwork>>,
}

impl JoinedCluster {
    pub fn new(me: ThisBroker, seeds: Vec<String>, book: PeerBook) -> Arc<Self> {
        Arc::new(Self {
            me,
            seeds,
            book,
            bootstrap_record: RwLock::new(None),
            is_persisting: AtomicBool::new(false),
            is_migrating: AtomicBool::new(false),
            control: RwLock::new(None),
            network: OnceLock::new(),
        })
    }

    /// Records that this broker has found its cluster, and is about to write the cluster's bootstrap record (id,
    /// initial voters and feature level) to disk.
    pub fn begin_persisting(&self) {
        self.is_persisting.store(true, Ordering::Release);
    }

    /// Lets other brokers query the cluster's bootstrap record (id, initial voters and feature level). The record must
    /// already be durable on this broker.
    pub fn publish_bootstrap_record(&self, bootstrap_record: BootstrapRecord) {
        *self.bootstrap_record.write() = Some(bootstrap_record);
    }

    /// Records whether this broker waits for its cluster to be migrated.
    pub fn set_migrating(&self, is_migrating: bool) {
        self.is_migrating.store(is_migrating, Ordering::Release);
    }

    /// Returns the cluster's feature level as other brokers are told it; 0 if there is no cluster yet. While this broker
    /// waits for a migration, it names the level that will come, so that no older broker starts beside it.
    pub(super) fn told_level(&self) -> i32 {
        if self.is_migrating.load(Ordering::Acquire) {
            return self.me.feature_level;
        }
        let applied = self.control().ok().and_then(|control| {
            control.table.with(|table| table.bootstrap_record().map(|record| record.feature_level))
        });
        applied.or_else(|| self.bootstrap_record.read().as_ref().map(|record| record.feature_level)).unwrap_or(0)
    }

    /// Stores a weak reference to this broker's peer network.
    pub fn attach(&self, network: &Arc<PeerNetwork>) {
        self.network.get_or_init(|| Arc::downgrade(network));
    }

    /// Lets this broker start answering calls that need the cluster metadata. Its replica of the metadata log must be
    /// open.
    pub fn serve_metadata(&self, control: &Arc<ControllerClient>) {
        *self.control.write() = Some(Arc::clone(control));
    }

    /// Stops answering calls that need the metadata, because the local replica of the metadata is about to close.
    pub fn stop_metadata(&self) {
        *self.control.write() = None;
    }

    /// Returns the ids with which this broker identifies itself to other brokers: those of the broker, its data
    /// directory, its process and, once known, its cluster.
    pub fn identity(&self) -> PeerIdentity {
        PeerIdentity {
            broker: self.me.broker,
            directory: self.me.directory,
            incarnation: self.me.incarnation,
            cluster: self.bootstrap_record.read().as_ref().map(|record| record.cluster),
        }
    }

    /// Returns the client with which this broker calls the controller.
    ///
    /// # Errors
    /// `LEADER_NOT_READY` while the local replica of the metadata is not open.
    pub fn control(&self) -> Result<Arc<ControllerClient>, Error> {
        self.control.read().clone().ok_or_else(|| self.starting())
    }

    /// Returns the error for calls that arrive before this broker can answer them.
    pub(super) fn starting(&self) -> Error {
        Error::new(
            ErrorCode::LeaderNotReady,
            format!("broker {} is starting; try again in a moment, or try another broker", self.me.broker),
        )
    }

    /// Returns the cluster's bootstrap record (id, initial voters and feature level), or `None` if this broker has no
    /// cluster yet.
    ///
    /// # Errors
    /// `LEADER_NOT_READY` while the record is being written.
    pub(super) fn bootstrap_record(&self) -> Result<Option<BootstrapRecord>, Error> {
        let bootstrap_record = self.bootstrap_record.read().clone();
        if bootstrap_record.is_none() && self.is_persisting.load(Ordering::Acquire) {
            return Err(Error::new(
                ErrorCode::LeaderNotReady,
                format!(
                    "broker {} has found its cluster and is storing its identity; ask again in a moment",
                    self.me.broker
                ),
            ));
        }
        Ok(bootstrap_record)
    }

    /// Returns this broker's peer network, or `None` if it is not running.
    pub(super) fn network(&self) -> Option<Arc<PeerNetwork>> {
        self.network.get().and_then(Weak::upgrade)
    }
}
