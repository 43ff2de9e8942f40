//! Who has ordered a move, and how.

use flowstone_protocol::internal::MoveOrder;

/// Maximum number of characters of a user's name that are stored with each move.
const USER_CHARS_MAX: usize = 200;

/// The ways in which a move begins, apart from the autopilot's rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderKind {
    Move,
    KafkaReassignment,
    Drain,
    Replace,
    Rebalance,
    ReplicationFactor,
    /// The cluster replaces a replica that has lost its data.
    LostReplica,
    /// The way back of a cancelled move.
    Cancel,
}

impl OrderKind {
    const ALL: [Self; 8] = [
        Self::Move,
        Self::KafkaReassignment,
        Self::Drain,
        Self::Replace,
        Self::Rebalance,
        Self::ReplicationFactor,
        Self::LostReplica,
        Self::Cancel,
    ];

    /// Returns the name that is stored, and that clients see.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Move => "move",
            Self::KafkaReassignment => "kafka_reassignment",
            Self::Drain => "drain",
            Self::Replace => "replace",
            Self::Rebalance => "rebalance",
            Self::ReplicationFactor => "replication_factor",
            Self::LostReplica => "lost_replica",
            Self::Cancel => "cancel",
        }
    }
}

/// The order of a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    pub kind: OrderKind,
    /// The principal that has given it; empty if that is unknown, or the cluster has acted by itself.
    pub user: String,
}

impl Order {
    pub fn new(kind: OrderKind, user: &str) -> Self {
        Self { kind, user: user.chars().take(USER_CHARS_MAX).collect() }
    }

    pub(super) fn show(&self) -> MoveOrder {
        MoveOrder { kind: self.kind.as_str().to_owned(), user: self.user.clone() }
    }

    /// Returns `None` for a kind that this release does not know.
    pub(super) fn parse(shown: &MoveOrder) -> Option<Self> {
        let kind = OrderKind::ALL.into_iter().find(|kind| kind.as_str() == shown.kind)?;
        Some(Self { kind, user: shown.user.clone() })
    }
}
