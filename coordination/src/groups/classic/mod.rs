//! Classic groups: members join in rounds, and in each round one of them, the leader, assigns the partitions. All
//! clients of Kafka's protocol can do this.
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

mod machine;
mod members;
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

/// A protocol that a member can use to agree with the others, for example an assignor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    pub name: String,
    /// What the member sends to the leader if the group uses this protocol. Only the members know its format.
    pub metadata: Bytes,
}

/// A request to join a classic group.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    /// Id of the member; empty if it has none yet.
    pub member: Arc<str>,
    /// Unique id for the member if it has none yet.
    pub new_id: Arc<str>,
    /// Instance id of a static member; empty for a dynamic one.
    pub instance: String,
    pub client_id: String,
    pub host: String,
    pub session_timeout: Duration,
    /// Maximum time that the member needs to join again in a new round.
    pub rebalance_timeout: Duration,
    /// Purpose of the group, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// Protocols that the member supports. It prefers earlier ones.
    pub protocols: Vec<Protocol>,
    /// Whether a dynamic member without an id is only given one, and has to join again with it. A client whose request
    /// was lost then leaves no member behind.
    pub needs_id: bool,
    /// Whether the client knows [`Joined::skip_assignment`].
    pub can_skip_assignment: bool,
}

/// Answer to a member that has joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    pub generation: i32,
    pub protocol_type: String,
    pub protocol: String,
    pub leader: Arc<str>,
    pub member: Arc<str>,
    /// All members, for the leader; empty for the others.
    pub members: Vec<JoinedMember>,
    /// Whether the leader must not assign anything, because the group keeps its assignments.
    pub skip_assignment: bool,
}

/// A member as its group's leader sees it.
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
    /// Protocol type and protocol that the member uses; `None` if its client does not send them.
    pub protocol_type: Option<String>,
    pub protocol: Option<String>,
    /// Assignments by member id.
    pub assignments: Vec<(Arc<str>, Bytes)>,
}

/// Answer to a member that asked for its assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synced {
    pub protocol_type: String,
    pub protocol: String,
    pub assignment: Bytes,
}

/// The member in whose name a request is sent.
#[derive(Clone, Copy, Debug)]
pub struct Sender<'a> {
    /// Member id; empty if the client is not a member.
    pub member: &'a str,
    /// Instance id of a static member; empty for a dynamic one.
    pub instance: &'a str,
    /// Generation of a classic group, or member epoch in another group. Negative if the client is not a member.
    pub generation: i32,
}

impl Sender<'_> {
    /// Returns whether the request names no member at all.
    pub fn is_anonymous(&self) -> bool {
        self.generation < 0 && self.member.is_empty() && self.instance.is_empty()
    }
}

/// Reason for which a request of a member is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The member is not in the group, or no longer.
    UnknownMember,
    /// Another member has joined with the same instance id.
    FencedInstance,
    /// The request is of another generation than the current one.
    OtherGeneration,
    /// The members join again. The client has to do the same.
    Rebalancing,
    /// No protocol is supported by this member and by all others, or Flowstone assigns the group's partitions.
    NoCommonProtocol,
    /// The member has to join again with this id.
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

/// What follows from an event: answers to waiting requests, and a generation to store. `J` and `S` identify waiting
/// requests to join and for assignments.
#[derive(Debug)]
#[must_use]
pub struct Effects<J, S> {
    pub joins: Vec<(J, Result<Joined, Refusal>)>,
    pub syncs: Vec<(S, Result<Synced, Refusal>)>,
    /// Generation to store. The result has to be passed to [`ClassicGroup::stored`]. Successful answers in `joins`
    /// have to wait for it: the next coordinator would fence a static member whose new id was not stored.
    pub store: Option<FinishedGeneration>,
}

impl<J, S> Default for Effects<J, S> {
    fn default() -> Self {
        Self { joins: Vec::new(), syncs: Vec::new(), store: None }
    }
}
