//! The two kinds of links that a broker opens to each other broker.

use flowstone_replication::PeerBody;

/// Kind of a link between brokers. A broker may have several links for appends to each other broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum StreamKind {
    /// For votes, heartbeats, and other small messages, which must never wait behind a batch.
    Votes,
    /// The stream for Raft appends and offers of snapshot transfers, and for the responses to both.
    Appends,
}

impl StreamKind {
    pub(crate) const fn path(self) -> &'static str {
        match self {
            Self::Votes => "/flowstone.peer.v1.Peer/Votes",
            Self::Appends => "/flowstone.peer.v1.Peer/Appends",
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Votes => "votes",
            Self::Appends => "appends",
        }
    }

    /// Returns the kind of stream on which a Raft message is sent. Messages that must arrive in order use the same
    /// stream.
    pub(crate) const fn of(body: &PeerBody) -> Self {
        match body {
            PeerBody::Append { .. }
            | PeerBody::AppendResponse { .. }
            | PeerBody::SnapshotOffer { .. }
            | PeerBody::SnapshotAnswer { .. } => Self::Appends,
            PeerBody::Vote { .. }
            | PeerBody::VoteResponse { .. }
            | PeerBody::Heartbeat { .. }
            | PeerBody::HeartbeatResponse { .. }
            | PeerBody::GroupHeartbeat(_)
            | PeerBody::GroupHeartbeatAnswer(_)
            | PeerBody::TransferLeader
            | PeerBody::TimeoutNow
            | PeerBody::ReadIndex { .. }
            | PeerBody::ReadIndexAnswer { .. }
            | PeerBody::Ended => Self::Votes,
        }
    }
}
