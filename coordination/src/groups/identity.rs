//! The authenticated identity of a consumer group member. A subscription by pattern matches only the topics that this
//! identity may read.

use std::net::IpAddr;

use crate::access::{ANONYMOUS, AccessRules, Mode, Operation, Resource};

/// Identity of a consumer group member, used to check which topics it may read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Principals of the consumer group member: first its user, then the user groups to which that user belongs.
    pub principals: Vec<String>,
    /// Whether the group member is connected through a listener that always enforces permissions. Such a listener
    /// enforces them regardless of the cluster setting `security.access`.
    pub is_exposed: bool,
    /// Whether the member is connected through the broker's Unix socket. Such a member may read every topic.
    pub is_local: bool,
}

impl Identity {
    /// Returns the identity of an anonymous client. It is used for group members that have no stored identity.
    pub fn anonymous() -> Self {
        Self { principals: vec![ANONYMOUS.to_owned()], is_exposed: false, is_local: false }
    }

    /// Returns whether the access rules let this consumer group member read the topic from the client address `host`.
    /// Always `true` if permissions are not enforced for the member.
    pub fn may_read(&self, rules: &AccessRules, host: Option<IpAddr>, topic: &str) -> bool {
        let is_enforced = !self.is_local && (self.is_exposed || rules.mode() == Mode::Enforce);
        !is_enforced || rules.authorize(&self.principals, host, Operation::Read, Resource::Topic(topic)).is_allowed()
    }
}
