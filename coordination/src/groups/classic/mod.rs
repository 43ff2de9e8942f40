//! Kafka's classic group protocol, which every Kafka client supports. In each rebalance (a "round"), the members rejoin
//! and the group leader assigns the partitions.
//!
//! ```text
//!             a member joins, leaves or is silent               all members have joined
//!   Stable  -------------------------------------->  Joining  ------------------------->  Syncing
//!      ^                                                ^                                  |   |
//!      |                                                +----- a member joins or leaves ---+   |
//!      +------------------- the leader's assignments are stored -------------------------------+
//! ```
//!
//! Each round ends in a new generation. [`ClassicGroup`] is the state machine of one group: it gets requests and the
//! time, and returns [`Effects`]. It is pure, and lives in the memory of the group's coordinator. Only finished
//! generations are written to the log, and a new coordinator starts from the last one.
//!
//! While a group also has members of another protocol, it has no rounds. [`mixed`] then answers its classic members.

mod machine;
mod members;
pub mod mixed;
#[cfg(test)]
mod random_tests;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::Error;

pub use self::machine::{ClassicGroup, ClassicRules, Phase};
use super::commands::FinishedGeneration;
pub use super::state::Protocol;

/// A request to join a classic group.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    /// Id of the member; empty if it has none yet.
    pub member: Arc<str>,
    /// Newly generated member id, used if `member` is empty.
    pub new_id: Arc<str>,
    /// Instance id of a static member; empty for a dynamic one.
    pub instance: String,
    pub client_id: String,
    pub host: String,
    pub session_timeout: Duration,
    /// Maximum time that the member may take to rejoin during a rebalance.
    pub rebalance_timeout: Duration,
    /// Purpose of the group, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// Protocols that the member supports. It prefers earlier ones.
    pub protocols: Vec<Protocol>,
    /// Whether a new dynamic member first gets `MEMBER_ID_REQUIRED` and must rejoin with the id it was given. This
    /// keeps retried requests from leaving orphaned members.
    pub needs_id: bool,
    /// Whether the client's `JoinGroup` version is new enough for [`Joined::skip_assignment`]. That response field
    /// tells a group leader not to compute an assignment.
    pub can_skip_assignment: bool,
}

/// A successful `JoinGroup` response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    pub generation: i32,
    pub protocol_type: String,
    pub protocol: String,
    pub leader: Arc<str>,
    pub member: Arc<str>,
    /// All members of the group if this response goes to the leader; otherwise empty.
    pub members: Vec<JoinedMember>,
    /// Whether the group leader must skip computing an assignment, because the members keep their current partitions.
    pub skip_assignment: bool,
}

/// One entry of the member list that the group leader receives in its `JoinGroup` response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    pub id: Arc<str>,
    /// Instance id of a static member; empty for a dynamic one.
    pub instance: String,
    pub metadata: Bytes,
}

/// A member's request for its assignment. The leader's request contains the assignments of all members.
#[derive(Clone, Debug)]
pub struct SyncRequest {
    pub member: Arc<str>,
    /// Instance id of a static member; empty for a dynamic one.
    pub instance: String,
    pub generation: i32,
    /// Protocol type, such as `consumer`; `None` if the client left it out of the request. The field `protocol` is
    /// optional in the same way.
    pub protocol_type: Option<String>,
    pub protocol: Option<String>,
    /// Each member's id and assignment, as computed by the group leader. Only the leader's request contains them.
    pub assignments: Vec<(Arc<str>, Bytes)>,
}

/// A successful `SyncGroup` response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synced {
    pub protocol_type: String,
    pub protocol: String,
    pub assignment: Bytes,
}

/// The group member that a request claims to come from: its member id, instance id and generation.
#[derive(Clone, Copy, Debug)]
pub struct Sender<'a> {
    /// Member id; empty if the client is not a member.
    pub member: &'a str,
    /// Instance id of a static member; empty for a dynamic one.
    pub instance: &'a str,
    /// Generation id in the request if the group uses the classic protocol, otherwise the member epoch. Negative if the
    /// client is not a member of the group.
    pub generation: i32,
}

impl Sender<'_> {
    /// Returns whether the request comes from outside the group: it has no generation, member id or instance id.
    pub fn is_anonymous(&self) -> bool {
        self.generation < 0 && self.member.is_empty() && self.instance.is_empty()
    }
}

/// Reason for which a request of a member is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The member id is not in the group: the member never joined, or has been removed.
    UnknownMember,
    /// Another member has joined with the same instance id.
    FencedInstance,
    /// The request's generation id is not the current one.
    OtherGeneration,
    /// A rebalance is in progress, and the client must rejoin.
    Rebalancing,
    /// The joining member offers no protocol (such as an assignor) that all other members support. Also returned if the
    /// group uses server-side assignment instead of the classic protocol.
    NoCommonProtocol,
    /// Kafka's `MEMBER_ID_REQUIRED`: the new member must repeat its `JoinGroup` request with this member id.
    NeedsId(Arc<str>),
    /// The session timeout is outside of the broker's limits.
    InvalidSessionTimeout,
    /// The group has its maximum number of members, or their metadata has its maximum size.
    GroupFull,
    /// The broker could not handle the request.
    Failed(Error),
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Work for the caller after a group event: responses to send, and a generation to store. `J` identifies a pending
/// `JoinGroup` request, and `S` a pending `SyncGroup`.
#[derive(Debug)]
#[must_use]
pub struct Effects<J, S> {
    pub joins: Vec<(J, Result<Joined, Refusal>)>,
    pub syncs: Vec<(S, Result<Synced, Refusal>)>,
    /// Group state after a finished rebalance. The caller must write this state to the log, and report the result to
    /// [`ClassicGroup::stored`].
    ///
    /// The caller must hold back the successful `JoinGroup` responses in `joins` until the write is done. Otherwise a
    /// static member could receive a new member id that is not stored, and the next coordinator would fence that
    /// member.
    pub store: Option<FinishedGeneration>,
}

impl<J, S> Default for Effects<J, S> {
    fn default() -> Self {
        Self { joins: Vec::new(), syncs: Vec::new(), store: None }
    }
}
