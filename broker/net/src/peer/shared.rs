//! State that all tasks of the peer network use.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use flowstone_protocol::peer as pb;
use flowstone_protocol::{BrokerId, Error, ErrorCode};
use flowstone_usage::Meter;
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use super::book::PeerBook;
use super::calls::PeerEvents;
use super::channels::Channels;
use super::config::PeerConfig;
use super::counters::Counters;
use super::end::End;
use super::identity::{PeerIdentity, check_answerer};
use super::peer_links::{PeerLinks, ShardOf};
use super::pull::limits::{ReceiveLimits, ServeLimits};
use super::reach::Refusals;
use super::references::Parcels;
use super::relay::lanes::RelayLanes;
use super::slowness::Slowness;
use super::stream_kind::StreamKind;
use super::tls;
use crate::sockets::connections::ConnectionCalls;
use crate::sockets::stream::ByteStream;

/// State of the peer network that all of its tasks use.
pub struct NetworkState {
    pub config: PeerConfig,
    /// Identity of this broker.
    ///
    /// Each lock in this struct is held only for a single read or update, and never while a task waits.
    pub(super) identity: RwLock<PeerIdentity>,
    pub book: PeerBook,
    pub(super) runtime: Handle,
    pub(super) events: OnceLock<Arc<dyn PeerEvents>>,
    pub(super) shard_of: OnceLock<Box<ShardOf>>,
    pub(super) parcels: Parcels,
    /// Links to other brokers. They are created when the first message is sent. A sender holds the lock until its
    /// messages are written or queued, so that their links do not change meanwhile.
    pub(super) peers: RwLock<BTreeMap<BrokerId, PeerLinks>>,
    /// Links from other brokers. A newer one replaces the older one, which then ends.
    pub(super) accepted: Mutex<HashMap<(BrokerId, Inlet), Accepted>>,
    pub(crate) receive_limits: ReceiveLimits,
    pub(crate) serve_limits: ServeLimits,
    pub(crate) channels: Channels,
    pub(super) relays: RelayLanes,
    pub(super) slowness: Slowness,
    /// Brokers to which the vote stream has broken or could not be opened, and has not been opened since.
    pub(super) lost: watch::Sender<BTreeSet<BrokerId>>,
    /// True once the peer network has stopped.
    pub stop: watch::Sender<bool>,
    pub(crate) counters: Counters,
    /// Counts the batches that arrive from other brokers.
    pub(super) meter: OnceLock<Arc<Meter>>,
    pub(super) refusals: Mutex<Refusals>,
}

impl fmt::Debug for NetworkState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NetworkState")
            .field("identity", &self.identity())
            .field("book", &self.book)
            .finish_non_exhaustive()
    }
}

/// Tells the links from one broker apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Inlet {
    Stream(StreamKind),
    /// A link with frames, by its number.
    Frames(u8),
}

/// An open stream from another broker.
#[derive(Debug)]
pub(super) struct Accepted {
    /// Incarnation id of the broker that opened the stream. It identifies one run of that broker's process.
    incarnation: u64,
    /// Sender of a channel that keeps the incoming Raft stream open. Dropping the sender ends the stream. The channel
    /// closes when the stream ends for any reason.
    until: oneshot::Sender<()>,
}

impl NetworkState {
    pub fn identity(&self) -> PeerIdentity {
        *self.identity.read()
    }

    pub fn events(&self) -> Option<&Arc<dyn PeerEvents>> {
        self.events.get()
    }

    pub(crate) fn unreachable(&self, broker: BrokerId) {
        if let Some(events) = self.events() {
            events.unreachable(broker);
        }
    }

    pub(crate) fn peer_gone(&self, broker: BrokerId) {
        if let Some(events) = self.events() {
            events.peer_gone(broker);
        }
    }

    /// Counts a stream or call that this broker has refused. Logs a warning if refusals persist. `what` describes the
    /// stream or call in the log.
    pub fn refused(&self, what: &str, broker: Option<BrokerId>, error: &Error) {
        self.counters.refused.fetch_add(1, Ordering::Relaxed);
        let broker = broker.map(BrokerId::get);
        if self.refusals.lock().refused(Instant::now()) {
            tracing::warn!(broker, %error, "repeatedly refused {what}");
        } else {
            tracing::debug!(broker, %error, "refused {what}");
        }
    }

    /// Returns the number of streams to other brokers, including those that are not open.
    #[cfg(test)]
    pub(super) fn links(&self) -> usize {
        self.peers.read().values().map(|peer| peer.all().len()).sum()
    }

    /// Returns the open links from other brokers.
    #[cfg(test)]
    pub(super) fn open_inlets(&self) -> Vec<Inlet> {
        self.accepted.lock().iter().filter(|(_, link)| !link.until.is_closed()).map(|((_, inlet), _)| *inlet).collect()
    }

    /// Returns how many links for appends to or from each other broker this one can make use of.
    pub(super) fn append_links_wanted(&self) -> u8 {
        self.config.append_links(self.book.count())
    }

    pub(super) fn shard_of(&self) -> &ShardOf {
        match self.shard_of.get() {
            Some(shard_of) => shard_of.as_ref(),
            None => &|_| 0,
        }
    }

    /// See [`PeerLinks::spread`].
    pub(super) fn spread(&self, to: BrokerId, links: usize) {
        if let Some(peer) = self.peers.write().get_mut(&to) {
            peer.spread(&self.counters, self.shard_of(), links);
        }
    }

    /// Opens the connection of a link.
    pub(super) async fn connect(&self, address: &str) -> Result<ByteStream, End> {
        let socket = tls::connect(self.config.tls.as_deref(), address, self.config.connect_timeout).await;
        socket.map_err(|error| End::Broken(format!("cannot connect to {address}: {error}")))
    }

    /// Returns the identity with which this broker begins a link.
    pub(super) fn hello_to(&self, to: BrokerId) -> pb::Caller {
        let generations = self.book.generations();
        let (dead, unheard) = generations.dead_since(to, std::time::Instant::now());
        pb::Caller {
            known_generation: generations.of(to),
            dead_broker_ids: dead.into_iter().map(BrokerId::get).collect(),
            unheard_ms: u64::try_from(unheard.as_millis()).unwrap_or(u64::MAX),
            ..self.identity().to_caller(Some(to))
        }
    }

    /// Checks that it is broker `to` that has accepted a link at `address`.
    pub(super) fn check_answer(&self, to: BrokerId, address: &str, answer: &pb::StreamAnswer) -> Result<(), End> {
        let checked = check_answerer(&self.identity(), &self.book, to, address, answer.hello.as_ref());
        checked.map(drop).map_err(End::Refused)
    }

    /// Checks that a TLS connection belongs to a broker, without checking which one. Always succeeds if this broker does
    /// not use TLS. `is_joining` says that the caller makes a call with which new brokers join the cluster.
    pub(super) fn check_connection(&self, connection: &ConnectionCalls, is_joining: bool) -> Result<(), Error> {
        let Some(tls) = &self.config.tls else { return Ok(()) };
        tls.check_connection(&self.book, connection).map_err(|error| {
            // A starting broker has not filled its address book yet, so the caller may be a registered broker.
            let may_be_known = connection.certificate().is_some_and(|certificate| certificate.has_server_usage)
                && self.book.count() == 0
                && !is_joining;
            if may_be_known { Error::new(ErrorCode::LeaderNotReady, error.message) } else { error }
        })
    }

    /// Checks that the TLS certificate presented on `connection` is valid for the host of `broker`. `announced` is the
    /// peer address that `broker` gave for itself in a `Hello` or `Register` request, or empty. Always succeeds if TLS
    /// is not used.
    pub(super) fn check_certificate(
        &self,
        connection: Option<&ConnectionCalls>,
        broker: BrokerId,
        announced: &str,
    ) -> Result<(), Error> {
        match (&self.config.tls, connection.and_then(ConnectionCalls::certificate)) {
            (Some(tls), Some(certificate)) => tls.allowed.check_broker(&self.book, certificate, broker, announced),
            _ => Ok(()),
        }
    }

    /// Returns an error if the calling broker `from` is a duplicate: a different process is registered under the same
    /// broker id, and that process has an open Raft stream to this broker.
    pub fn check_incarnation(&self, from: &PeerIdentity) -> Result<(), Error> {
        let Some(registered) = self.book.incarnation_of(from.broker).filter(|start| *start != from.incarnation) else {
            return Ok(());
        };
        let speaks = self.accepted.lock().iter().any(|((broker, _), stream)| {
            *broker == from.broker && stream.incarnation == registered && !stream.until.is_closed()
        });
        if !speaks {
            // The registered process has ended. A broker that returns must be able to vote before it is registered
            // again, because committing the registration may need its vote.
            return Ok(());
        }
        Err(Error::new(
            ErrorCode::PermissionDenied,
            format!(
                "broker {} is already running on the same data directory: one of the two is a copy; stop the newer \
                 one, and start it with an empty directory and a node.id of its own",
                from.broker
            ),
        ))
    }

    /// Registers an incoming link. It ends an older link in the same place, and all links of the broker's other processes.
    ///
    /// Returns a oneshot receiver. When the receiver completes, the caller must end the stream that it has registered.
    pub(super) fn accept(&self, from: BrokerId, incarnation: u64, inlet: Inlet) -> oneshot::Receiver<()> {
        let (until, superseded) = oneshot::channel();
        let mut accepted = self.accepted.lock();
        accepted.retain(|(broker, _), stream| *broker != from || stream.incarnation == incarnation);
        accepted.insert((from, inlet), Accepted { incarnation, until });
        drop(accepted);
        self.book.heard(from, incarnation);
        // The other broker is running. So streams to it that wait before their next attempt to connect try again at
        // once.
        if let Some(peer) = self.peers.read().get(&from) {
            peer.all().iter().for_each(|link| link.retry_now());
        }
        superseded
    }
}
