//! The identity of a group member, which limits the topics that its pattern matches.

use std::net::IpAddr;

use crate::access::{ANONYMOUS, AccessRules, Mode, Operation, Resource};

/// Who a member is, as far as its permissions depend on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The member's user, then its groups.
    pub principals: Vec<String>,
    /// Whether the member's listener enforces permissions, whatever `security.access` says.
    pub is_exposed: bool,
    /// Whether the member uses the local socket, and may therefore read every topic.
    pub is_local: bool,
}

impl Identity {
    /// Returns the identity of a member for which none is stored.
    pub fn anonymous() -> Self {
        Self { principals: vec![ANONYMOUS.to_owned()], is_exposed: false, is_local: false }
    }

    /// Returns whether a broker would let this member read the topic.
    pub fn may_read(&self, rules: &AccessRules, host: Option<IpAddr>, topic: &str) -> bool {
        let is_enforced = !self.is_local && (self.is_exposed || rules.mode() == Mode::Enforce);
        !is_enforced || rules.authorize(&self.principals, host, Operation::Read, Resource::Topic(topic)).is_allowed()
    }
}
