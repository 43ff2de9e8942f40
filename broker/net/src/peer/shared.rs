//! State that all tasks of the peer network use.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use flowstone_protocol::{BrokerId, Error, ErrorCode};
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use super::book::PeerBook;
use super::calls::PeerEvents;
use super::channels::Channels;
use super::config::PeerConfig;
use super::counters::Counters;
use super::identity::PeerIdentity;
use super::link::Link;
use super::pull::limits::{ReceiveLimits, ServeLimits};
use super::reach::Refusals;
use super::relay::lanes::RelayLanes;
use super::slowness::Slowness;
use super::stream_kind::StreamKind;
use crate::sockets::connections::ConnectionCalls;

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
    /// Outgoing Raft streams, keyed by the receiving broker. They are created when the first message is sent.
    pub(super) peers: RwLock<HashMap<BrokerId, Arc<Peer>>>,
    /// Incoming Raft streams, keyed by sending broker and kind. A newer stream replaces the older one, which then ends.
    pub(super) accepted: Mutex<HashMap<(BrokerId, StreamKind), Accepted>>,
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

/// The vote stream and the append stream to another broker.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(super) votes: Arc<Link>,
    pub(super) appends: Arc<Link>,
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
        2 * self.peers.read().len()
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
        let accepted = self.accepted.lock();
        let speaks = [StreamKind::Votes, StreamKind::Appends].iter().any(|kind| {
            let stream = accepted.get(&(from.broker, *kind));
            stream.is_some_and(|stream| stream.incarnation == registered && !stream.until.is_closed())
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

    /// Registers an incoming Raft stream. It replaces any older stream of the same kind (votes or appends) from the
    /// same broker, and the older stream ends.
    ///
    /// Returns a oneshot receiver. When the receiver completes, the caller must end the stream that it has registered.
    pub fn accept(&self, from: BrokerId, incarnation: u64, kind: StreamKind) -> oneshot::Receiver<()> {
        let (until, superseded) = oneshot::channel();
        self.accepted.lock().insert((from, kind), Accepted { incarnation, until });
        self.book.heard(from, incarnation);
        // The other broker is running. So streams to it that wait before their next attempt to connect try again at
        // once.
        if let Some(peer) = self.peers.read().get(&from) {
            peer.votes.retry_now();
            peer.appends.retry_now();
        }
        superseded
    }
}
