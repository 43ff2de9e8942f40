//! [`Inbound`]: checks who sends on a link, and passes its Raft messages to the shards (the threads that run replicas).
//! Frames and gRPC streams both end here, so the same checks apply to both.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use flowstone_protocol::peer as pb;
use flowstone_protocol::{BrokerId, Error, ErrorCode};
use tokio::sync::oneshot;

use super::identity::{PeerIdentity, Trust, check_caller, check_directory};
use super::link_tally::LinkTally;
use super::shared::{Inlet, NetworkState};
use super::wire::{Malformed, Received};
use crate::sockets::connections::ConnectionCalls;

/// Maximum size of the first message on a link, which identifies the sender.
const HELLO_BYTES_MAX: usize = 4 << 10;
/// Maximum number of messages that an incoming link handles in a row before it yields to other tasks.
pub(crate) const MESSAGES_PER_TURN: usize = 64;

/// The receiving end of one link.
pub(crate) struct Inbound {
    shared: Arc<NetworkState>,
    inlet: Inlet,
    connection: Option<ConnectionCalls>,
    from: Option<Sender>,
    tally: LinkTally,
}

/// The broker that opened a link, after its identity was verified.
struct Sender {
    identity: PeerIdentity,
    /// Version of this broker's address book at the last check of the sender's identity. When the address book changes,
    /// the identity is checked again.
    book_version: u64,
    /// Incarnation id that the cluster metadata listed for the sending broker when its identity was last checked. An
    /// incarnation id is random, and changes with every restart.
    registered: Option<u64>,
    /// Completes when a newer link from the same broker replaces this one.
    superseded: oneshot::Receiver<()>,
}

impl Inbound {
    pub(crate) fn new(shared: Arc<NetworkState>, inlet: Inlet, connection: Option<ConnectionCalls>) -> Self {
        Self { shared, inlet, connection, from: None, tally: LinkTally::default() }
    }

    /// Returns the broker that sends, once it is accepted.
    pub(crate) fn sender(&self) -> Option<BrokerId> {
        self.from.as_ref().map(|from| from.identity.broker)
    }

    /// Returns the maximum size of the next message.
    pub(crate) fn bytes_max(&self) -> usize {
        if self.from.is_some() { self.shared.config.message_bytes_max } else { HELLO_BYTES_MAX }
    }

    /// Fails if a newer link has replaced this one. Otherwise the task is woken when that happens.
    pub(crate) fn check_superseded(&mut self, cx: &mut Context<'_>) -> Result<(), Error> {
        if self.from.as_mut().is_some_and(|from| Pin::new(&mut from.superseded).poll(cx).is_ready()) {
            return Err(Error::new(ErrorCode::NotLeader, "a newer stream from the same broker has replaced this one"));
        }
        Ok(())
    }

    /// Handles what was decoded from a message of `bytes` bytes. Returns the answer to a hello.
    ///
    /// # Errors
    /// The link must end.
    pub(crate) fn take(
        &mut self,
        decoded: Result<Received, Malformed>,
        bytes: usize,
    ) -> Result<Option<pb::StreamAnswer>, Error> {
        let Received { hello, mut messages, references } =
            decoded.map_err(|error| invalid(&format!("cannot be read ({error})")))?;
        let answer = match (&mut self.from, hello) {
            (None, None) => return Err(invalid("arrived before the sender identified itself")),
            (Some(_), Some(_)) => return Err(invalid("identifies the sender a second time")),
            (None, Some(caller)) => Some(self.accept(&caller)?),
            (Some(from), None) => {
                if self.shared.book.version() != from.book_version {
                    from.check_again(&self.shared)?;
                }
                None
            }
        };
        self.shared.counters.received(messages.len(), bytes);
        if let (Some(from), Some(events), false) = (self.sender(), self.shared.events(), messages.is_empty()) {
            self.tally.count_appends(&self.shared, from, &messages);
            if !references.is_empty() {
                let count = |topic, bytes| self.tally.count_reference(&self.shared, from, topic, bytes);
                let bytes_max = self.shared.config.message_bytes_max;
                self.shared.parcels.resolve(&mut messages, &references, bytes_max, count).map_err(invalid)?;
            }
            events.deliver(from, messages);
        }
        Ok(answer)
    }

    fn accept(&mut self, caller: &pb::Caller) -> Result<pb::StreamAnswer, Error> {
        let own = self.shared.identity();
        let book_version = self.shared.book.version();
        self.shared.check_certificate(self.connection.as_ref(), caller.broker_id.into(), "")?;
        // A copy of this directory may be too old to know the sender, so the registration is checked afterwards.
        let member = check_caller(&own, &self.shared.book, Some(caller), Trust::SameCluster)?;
        // Before the first message, so that an outdated replica never votes for this sender unwarned.
        self.shared.book.generations().hear(own.directory, member.broker, caller);
        let identity = check_caller(&own, &self.shared.book, Some(caller), Trust::Registered)?;
        if identity.broker == own.broker {
            return Err(invalid("came from this broker itself"));
        }
        self.shared.check_incarnation(&identity)?;
        let registered = self.shared.book.incarnation_of(identity.broker);
        let superseded = self.shared.accept(identity.broker, identity.incarnation, self.inlet);
        tracing::debug!(broker = %identity.broker, link = ?self.inlet, "accepted a peer stream");
        self.from = Some(Sender { identity, book_version, registered, superseded });
        Ok(pb::StreamAnswer { hello: Some(own.to_caller(Some(identity.broker))), error: None })
    }
}

impl Sender {
    fn check_again(&mut self, shared: &NetworkState) -> Result<(), Error> {
        let (book_version, broker) = (shared.book.version(), self.identity.broker);
        check_directory(&shared.book, &self.identity)?;
        let registered = shared.book.incarnation_of(broker);
        if registered != self.registered && registered.is_some_and(|start| start != self.identity.incarnation) {
            let why = format!("another process of broker {broker} has registered since the stream was opened");
            return Err(Error::new(ErrorCode::NotLeader, why));
        }
        (self.book_version, self.registered) = (book_version, registered);
        Ok(())
    }
}

pub(crate) fn invalid(what: &str) -> Error {
    Error::new(ErrorCode::InvalidRequest, format!("a message between brokers {what}; this is a bug in the sender"))
}

pub(crate) fn unidentified(timeout: Duration) -> Error {
    let why = format!("the sender did not identify itself within {timeout:?}; a stream must begin with `hello`");
    Error::new(ErrorCode::TimedOut, why)
}
