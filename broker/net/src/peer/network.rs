//! Network of one broker: its connections to and from the other brokers.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use flowstone_protocol::{BrokerId, ClusterId, Error, TopicPartition};
use flowstone_replication::{GroupMessage, PeerTransport, PullAnswer, PullRequest, Reply};
use flowstone_usage::Meter;
use parking_lot::{Mutex, RwLock};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::book::PeerBook;
use super::calls::{PeerCalls, PeerEvents};
use super::channels::Channels;
use super::client::PeerClient;
use super::config::PeerConfig;
use super::counters::{Counters, PeerStats};
use super::identity::PeerIdentity;
use super::peer_links::PeerLinks;
use super::pull::limits::{ReceiveLimits, ServeLimits};
use super::pull::{self, PendingReply};
use super::references::{ParcelMemory, Parcels};
use super::relay::lanes::RelayLanes;
use super::shared::NetworkState;
use super::{sending, server};

/// All connections between this broker and the others: Raft streams, snapshot transfers, and gRPC calls. The network
/// stops when this is dropped.
#[derive(Debug)]
pub struct PeerNetwork {
    shared: Arc<NetworkState>,
}

impl PeerNetwork {
    /// Starts the network. Its tasks run on `runtime`. A connection to another broker is opened when there is something
    /// to send.
    pub fn start(config: PeerConfig, identity: PeerIdentity, book: PeerBook, runtime: Handle) -> Arc<Self> {
        let shared = NetworkState {
            receive_limits: ReceiveLimits::new(&config),
            serve_limits: ServeLimits::new(&config),
            channels: Channels::default(),
            relays: RelayLanes::default(),
            slowness: Default::default(),
            config,
            identity: RwLock::new(identity),
            book,
            runtime,
            events: OnceLock::new(),
            shard_of: OnceLock::new(),
            parcels: Parcels::default(),
            peers: RwLock::new(BTreeMap::new()),
            accepted: Mutex::new(HashMap::new()),
            lost: watch::Sender::default(),
            stop: watch::Sender::new(false),
            counters: Counters::default(),
            meter: OnceLock::new(),
            refusals: Mutex::default(),
        };
        Arc::new(Self { shared: Arc::new(shared) })
    }

    /// Sets the handler of network events. Call this once, before [`PeerNetwork::serve`], because events without a
    /// handler are dropped.
    pub fn attach(&self, events: impl PeerEvents) {
        if self.shared.events.set(Arc::new(events)).is_err() {
            tracing::error!("the peer network already has an event handler; ignoring the second one");
        }
    }

    /// Tells which shard runs each partition, so that the appends of different shards can take different links. Call
    /// this once, before the first message is sent.
    pub fn set_shards(&self, shard_of: impl Fn(TopicPartition) -> usize + Send + Sync + 'static) {
        self.shared.shard_of.get_or_init(|| Box::new(shard_of));
    }

    /// Counts the batches that arrive from other brokers in `meter`. Call this once, before [`PeerNetwork::serve`].
    pub fn count_in(&self, meter: Arc<Meter>) {
        self.shared.meter.get_or_init(|| meter);
    }

    /// Lets the links send and receive references into parcels in place of batches. Call this once. The network keeps
    /// `memory` for good, so `memory` must not own the network.
    pub fn set_parcels(&self, memory: Arc<dyn ParcelMemory>) {
        self.shared.parcels.set(memory);
    }

    /// Sets this broker's cluster id, which is then sent with every call and at the start of every Raft stream.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.shared.identity.write().cluster = Some(cluster);
    }

    /// Returns the identity that this broker sends to others.
    pub fn identity(&self) -> PeerIdentity {
        self.shared.identity()
    }

    /// Returns the address book, which contains the other brokers.
    pub fn book(&self) -> &PeerBook {
        &self.shared.book
    }

    /// Returns a client for calls to other brokers.
    pub fn client(&self) -> PeerClient {
        PeerClient::new(Arc::clone(&self.shared))
    }

    /// Serves other brokers on `listener`, and passes their calls to the handlers in `calls`. Once the flag `drain`
    /// becomes true, refuses new connections, ends the streams, and returns when all calls have ended. Once the flag
    /// `cut` becomes true, aborts the calls that are still open. A client that connects to this port by mistake gets an
    /// error that tells it to use `client_address`.
    ///
    /// # Errors
    /// The listener has failed.
    pub async fn serve(
        &self,
        listener: TcpListener,
        calls: Arc<dyn PeerCalls>,
        client_address: String,
        drain: watch::Receiver<bool>,
        cut: watch::Receiver<bool>,
    ) -> Result<(), tonic::transport::Error> {
        server::serve(Arc::clone(&self.shared), listener, calls, client_address, drain, cut).await
    }

    /// Refuses the calling broker `from` if a different process is registered under the same broker id and is still
    /// connected to this broker. Two such processes exist only if a data directory was copied, and both would vote with
    /// the same replica ids.
    ///
    /// # Errors
    /// Fails if that other, registered process has open streams to this broker.
    pub fn check_incarnation(&self, from: &PeerIdentity) -> Result<(), Error> {
        self.shared.check_incarnation(from)
    }

    /// Removes a broker that has left the cluster, and closes its streams and connections. They are opened again if the
    /// broker returns.
    pub fn forget(&self, broker: BrokerId) {
        self.shared.book.remove(broker);
        if let Some(peer) = self.shared.peers.write().remove(&broker) {
            peer.all().iter().for_each(|link| link.end());
        }
        self.shared.channels.forget(broker);
        self.shared.accepted.lock().retain(|(from, _), _| *from != broker);
    }

    /// Returns the changing set of the brokers whose connection has ended or could not be opened. A broker that is back
    /// stays listed until the next heartbeat or vote is sent to it.
    pub fn lost(&self) -> watch::Receiver<BTreeSet<BrokerId>> {
        self.shared.lost.subscribe()
    }

    /// Returns a snapshot of this network's metrics.
    pub fn figures(&self) -> PeerStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counters = &self.shared.counters;
        let (mut messages_waiting, mut bytes_waiting) = (0, 0);
        for peer in self.shared.peers.read().values() {
            for link in peer.all() {
                let (messages, bytes) = link.waiting();
                messages_waiting += messages as u64;
                bytes_waiting += bytes as u64;
            }
        }
        PeerStats {
            messages_sent: read(&counters.messages_sent),
            bytes_sent: read(&counters.bytes_sent),
            messages_received: read(&counters.messages_received),
            bytes_received: read(&counters.bytes_received),
            messages_dropped: read(&counters.messages_dropped),
            streams_opened: read(&counters.streams_opened),
            refused: read(&counters.refused),
            pulled_bytes: read(&counters.pulled_bytes),
            served_bytes: read(&counters.served_bytes),
            brokers_connected: self.shared.peers.read().values().filter(|peer| peer.is_connected()).count() as u64,
            connections: u64::try_from(counters.connections.open.get()).unwrap_or(0),
            messages_waiting,
            bytes_waiting,
        }
    }

    #[cfg(test)]
    pub(super) fn shared_for_tests(&self) -> &NetworkState {
        &self.shared
    }

    /// Ends all streams to other brokers. Nothing is sent to them afterwards.
    pub fn stop(&self) {
        self.shared.stop.send_replace(true);
    }
}

impl Drop for PeerNetwork {
    fn drop(&mut self) {
        self.stop();
    }
}

impl PeerTransport for PeerNetwork {
    fn send(&self, to: BrokerId, messages: Vec<GroupMessage>) {
        let shared = &self.shared;
        if let Some(peer) = shared.peers.read().get(&to) {
            return peer.send(&shared.counters, shared.shard_of(), messages);
        }
        let mut peers = shared.peers.write();
        let peer = peers.entry(to).or_insert_with(|| {
            let peer = PeerLinks::new(to, &shared.config, shared.append_links_wanted());
            for link in peer.all() {
                shared.runtime.spawn(sending::run(Arc::clone(link), Arc::clone(shared)));
            }
            peer
        });
        peer.send(&shared.counters, shared.shard_of(), messages);
    }

    fn pull(&self, from: BrokerId, request: PullRequest, reply: Reply<Result<PullAnswer, Error>>) {
        let asked = PendingReply::new(reply);
        self.shared.runtime.spawn(pull::run(Arc::clone(&self.shared), from, request, asked));
    }
}
