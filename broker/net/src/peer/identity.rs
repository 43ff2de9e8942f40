//! Identity checks between brokers. Every call and stream carries the sender's identity, which the receiver verifies.

use bytes::Bytes;
use flowstone_protocol::peer as pb;
use flowstone_protocol::{BrokerId, ClusterId, DirectoryId, Error, ErrorCode};

use super::book::PeerBook;

/// Version of the protocol between brokers. It changes only if brokers with different versions cannot work together.
pub const PROTOCOL_VERSION: u32 = 1;

/// Identity that a broker sends with its calls and streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// Broker id.
    pub broker: BrokerId,
    /// Id of the broker's data directory.
    pub directory: DirectoryId,
    /// Random number that identifies one run of the broker's process. It changes with every restart.
    pub incarnation: u64,
    /// Cluster of the broker. `None` until the broker has joined one.
    pub cluster: Option<ClusterId>,
}

/// Condition that a calling broker must meet before this broker answers its call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Any broker with the same protocol version may call. Used for `Hello`, which brokers send before they have joined
    /// a cluster.
    Anyone,
    /// The calling broker must belong to the same cluster. It need not be registered with the controller.
    SameCluster,
    /// The caller must be registered in this cluster, and its data directory id must match the registration.
    Registered,
}

impl PeerIdentity {
    /// Converts this identity into the protobuf message that accompanies a call to another broker. `to` is the id of
    /// the broker being called, if known.
    pub fn to_caller(self, to: Option<BrokerId>) -> pb::Caller {
        pb::Caller {
            protocol_version: PROTOCOL_VERSION,
            cluster_id: self.cluster.map_or_else(Bytes::new, |id| Bytes::copy_from_slice(&id.to_bytes())),
            broker_id: self.broker.get(),
            directory_id: Bytes::copy_from_slice(&self.directory.to_bytes()),
            incarnation: self.incarnation,
            to_broker_id: to.map_or(-1, BrokerId::get),
            known_generation: None,
            dead_broker_ids: Vec::new(),
            unheard_ms: 0,
        }
    }

    /// Reads a calling broker's identity from the protobuf message that accompanies its call.
    ///
    /// # Errors
    /// The protocol version differs, or an id is malformed.
    pub fn from_caller(caller: Option<&pb::Caller>) -> Result<Self, Error> {
        let Some(caller) = caller else {
            return Err(refused(
                "the caller sent no broker identity; only brokers may connect to the peer listener".to_owned(),
            ));
        };
        if caller.protocol_version != PROTOCOL_VERSION {
            return Err(Error::new(
                ErrorCode::Unsupported,
                format!(
                    "broker {} speaks version {} of the peer protocol, and the other side version {PROTOCOL_VERSION}; \
                     run releases of Flowstone that use the same protocol version",
                    caller.broker_id, caller.protocol_version
                ),
            ));
        }
        let Some(directory) = DirectoryId::from_slice(&caller.directory_id) else {
            return Err(refused(format!(
                "broker {} sent no data directory id; this is a bug in that broker",
                caller.broker_id
            )));
        };
        let cluster = match &*caller.cluster_id {
            [] => None,
            id => Some(ClusterId::from_slice(id).ok_or_else(|| {
                refused(format!("broker {} sent a cluster id of {} bytes instead of 16", caller.broker_id, id.len()))
            })?),
        };
        let broker = BrokerId::new(caller.broker_id);
        Ok(Self { broker, directory, incarnation: caller.incarnation, cluster })
    }
}

/// Returns whether a call was refused because the receiver's address has led to another broker.
pub fn is_misdirected(error: &Error) -> bool {
    error.code == ErrorCode::PermissionDenied && error.message.contains(MISDIRECTED)
}

/// Part of the message by which [`is_misdirected`] knows the error. Its code is that of all refusals.
const MISDIRECTED: &str = "but has reached broker";

/// Verifies the broker that sent a call, and returns that broker's identity. The caller must meet the requirements of
/// `trust`. The call must be meant for the receiving broker, whose identity is `own`.
///
/// # Errors
/// The calling broker does not meet a requirement. The error names the requirement and says what to do.
pub(crate) fn check_caller(
    own: &PeerIdentity,
    book: &PeerBook,
    caller: Option<&pb::Caller>,
    trust: Trust,
) -> Result<PeerIdentity, Error> {
    let from = PeerIdentity::from_caller(caller)?;
    let to = caller.map_or(-1, |caller| caller.to_broker_id);
    if to != -1 && to != own.broker.get() {
        return Err(refused(format!(
            "broker {} tried to connect to broker {to} {MISDIRECTED} {}; correct the advertised peer address of broker \
             {to}",
            from.broker, own.broker
        )));
    }
    if trust == Trust::Anyone {
        return Ok(from);
    }
    match (from.cluster, own.cluster) {
        (Some(theirs), Some(ours)) if theirs == ours => {}
        (_, None) => {
            return Err(Error::new(
                ErrorCode::LeaderNotReady,
                format!("broker {} does not belong to a cluster yet; try again in a moment", own.broker),
            ));
        }
        (theirs, Some(ours)) => {
            let theirs = theirs.map_or_else(|| "none".to_owned(), |id| id.to_string());
            return Err(refused(format!(
                "broker {} belongs to cluster {theirs}, but broker {} to cluster {ours}; correct cluster.seeds, or \
                 start it with a data directory of this cluster",
                from.broker, own.broker
            )));
        }
    }
    if from.broker == own.broker && from.directory != own.directory {
        return Err(refused(format!(
            "both sides are broker {}, with different data directories; give one of them another node.id",
            own.broker
        )));
    }
    // A broker may always call itself.
    if trust == Trust::Registered && from.broker != own.broker {
        check_directory(book, &from)?;
    }
    Ok(from)
}

/// Checks that the calling broker's data directory id matches its registration.
///
/// # Errors
/// The broker is not registered, or is registered with a different data directory.
pub(crate) fn check_directory(book: &PeerBook, from: &PeerIdentity) -> Result<(), Error> {
    match book.get(from.broker).and_then(|entry| entry.directory) {
        Some(registered) if registered == from.directory => Ok(()),
        Some(registered) => Err(refused(format!(
            "broker {} is registered with data directory {registered}, not with {}; if that one is lost, wait until the \
             new one is registered in its place, and never run two brokers with one node.id",
            from.broker, from.directory
        ))),
        // This error is retriable, because the broker may be registered without this one having applied the
        // registration yet.
        None => Err(Error::new(
            ErrorCode::LeaderNotReady,
            format!("broker {} is not registered in this broker's metadata; it has to register first", from.broker),
        )),
    }
}

/// Checks that a call sent to `address` reached the intended broker `to`, and returns that broker's identity.
/// `answerer` is the identity in the response. `own` is the identity of the local broker.
///
/// # Errors
/// The broker that answered has a different id, cluster or data directory.
pub(crate) fn check_answerer(
    own: &PeerIdentity,
    book: &PeerBook,
    to: BrokerId,
    address: &str,
    answerer: Option<&pb::Caller>,
) -> Result<PeerIdentity, Error> {
    let from = PeerIdentity::from_caller(answerer)?;
    if from.broker != to {
        return Err(refused(format!(
            "at {address}, the peer address of broker {to}, broker {} answers; correct advertise.peer of one of them",
            from.broker
        )));
    }
    if from.cluster != own.cluster {
        return Err(refused(format!(
            "at {address}, the peer address of broker {to}, another cluster answers ({}); correct advertise.peer there",
            from.cluster.map_or_else(|| "none".to_owned(), |id| id.to_string())
        )));
    }
    if book.get(to).and_then(|entry| entry.directory).is_some() {
        check_directory(book, &from)?;
    }
    Ok(from)
}

fn refused(message: String) -> Error {
    Error::new(ErrorCode::PermissionDenied, message)
}

#[cfg(test)]
mod tests {
    use super::super::book::PeerEntry;
    use super::*;

    fn identity(broker: i32, directory: u128, cluster: Option<u128>) -> PeerIdentity {
        PeerIdentity {
            broker: BrokerId::new(broker),
            directory: DirectoryId::new(directory),
            incarnation: 9,
            cluster: cluster.map(ClusterId::new),
        }
    }

    #[test]
    fn callers_are_checked_as_calls_require() {
        let own = identity(1, 11, Some(5));
        let book = PeerBook::new();
        book.set(BrokerId::new(2), PeerEntry { address: String::new(), directory: Some(DirectoryId::new(22)) });
        let to_one = Some(BrokerId::new(1));
        let check = |caller: pb::Caller, trust: Trust, expected: Option<&str>| {
            let checked = check_caller(&own, &book, Some(&caller), trust);
            match (checked, expected) {
                (Ok(_), None) => {}
                (Err(error), Some(part)) if error.message.contains(part) => {}
                (checked, expected) => panic!("{caller:?}, {trust:?}: {checked:?} rather than {expected:?}"),
            }
        };
        let good = identity(2, 22, Some(5));
        check(good.to_caller(to_one), Trust::Registered, None);
        check(good.to_caller(None), Trust::Registered, None);
        check(good.to_caller(Some(BrokerId::new(3))), Trust::Anyone, Some("tried to connect to broker 3"));
        check(identity(2, 23, Some(5)).to_caller(to_one), Trust::Registered, Some("is registered with data directory"));
        check(identity(2, 23, Some(5)).to_caller(to_one), Trust::SameCluster, None);
        check(identity(3, 33, Some(5)).to_caller(to_one), Trust::Registered, Some("not registered"));
        check(identity(3, 33, Some(6)).to_caller(to_one), Trust::SameCluster, Some("cluster.seeds"));
        check(identity(3, 33, None).to_caller(to_one), Trust::SameCluster, Some("to cluster none"));
        check(identity(3, 33, None).to_caller(to_one), Trust::Anyone, None);
        check(identity(1, 12, Some(5)).to_caller(to_one), Trust::SameCluster, Some("another node.id"));
        let newer = pb::Caller { protocol_version: 2, ..good.to_caller(to_one) };
        check(newer, Trust::Anyone, Some("version 2 of the peer protocol"));
        let cut = pb::Caller { directory_id: Bytes::from_static(b"short"), ..good.to_caller(to_one) };
        check(cut, Trust::Anyone, Some("no data directory"));
        let odd = pb::Caller { cluster_id: Bytes::from_static(b"short"), ..good.to_caller(to_one) };
        check(odd, Trust::Anyone, Some("of 5 bytes"));
        assert!(check_caller(&own, &book, None, Trust::Anyone).is_err());
        let alone = identity(1, 11, None);
        let early = check_caller(&alone, &book, Some(&good.to_caller(to_one)), Trust::SameCluster);
        assert!(early.expect_err("too early").is_retriable());
    }

    #[test]
    fn connection_to_wrong_broker_is_refused() {
        let own = identity(1, 11, Some(5));
        let book = PeerBook::new();
        book.set_address(BrokerId::new(2), "b:1");
        let check = |answerer: PeerIdentity| {
            check_answerer(&own, &book, BrokerId::new(2), "b:1", Some(&answerer.to_caller(None))).is_ok()
        };
        assert!(check(identity(2, 22, Some(5))), "its directory is not known yet");
        assert!(!check(identity(3, 22, Some(5))));
        assert!(!check(identity(2, 22, Some(6))));
        book.set(BrokerId::new(2), PeerEntry { address: "b:1".to_owned(), directory: Some(DirectoryId::new(1)) });
        assert!(!check(identity(2, 22, Some(5))));
    }
}
