//! The members of a classic group, with cached counts that avoid scanning all members on each request.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Protocol;

/// Bytes of memory counted for each assignment protocol of a group member, in addition to the protocol's name and
/// metadata.
const PROTOCOL_BYTES: usize = 64;

/// A member of a classic group.
#[derive(Debug)]
pub(super) struct Member<J, S> {
    /// Instance id of a static member; empty for a dynamic one.
    pub(super) instance: String,
    pub(super) client_id: String,
    pub(super) host: String,
    pub(super) session_timeout: Duration,
    pub(super) rebalance_timeout: Duration,
    /// Bytes of the assignment that the group leader sent for this member. Valid only while the group is stable.
    pub(super) assignment: Bytes,
    /// The member's pending `SyncGroup` request.
    pub(super) sync: Option<S>,
    /// Whether the member has joined the current generation and not asked for its assignment yet.
    pub(super) must_sync: bool,
    /// Time from which the member's session timeout is counted. The session cannot expire while the member has a
    /// pending `JoinGroup` or `SyncGroup` request.
    pub(super) heard: Instant,
    protocols: Vec<Protocol>,
    /// The member's pending `JoinGroup` request.
    join: Option<J>,
}

impl<J, S> Member<J, S> {
    pub(super) fn new(now: Instant, protocols: Vec<Protocol>) -> Self {
        Self {
            instance: String::new(),
            client_id: String::new(),
            host: String::new(),
            session_timeout: Duration::ZERO,
            rebalance_timeout: Duration::ZERO,
            assignment: Bytes::new(),
            sync: None,
            must_sync: false,
            heard: now,
            protocols,
            join: None,
        }
    }

    /// Returns the metadata that the member sent in `JoinGroup` for the assignment protocol `protocol`. If the member
    /// does not support that protocol, returns the metadata for the member's preferred protocol. This fallback is
    /// needed during a rebalance, because a new member need not support the group's previous protocol.
    pub(super) fn metadata(&self, protocol: &str) -> Bytes {
        let found = self.protocols.iter().find(|known| known.name == protocol);
        found.or(self.protocols.first()).map(|known| known.metadata.clone()).unwrap_or_default()
    }

    pub(super) fn protocols(&self) -> &[Protocol] {
        &self.protocols
    }

    /// Returns whether the member has a pending `JoinGroup` request.
    pub(super) fn is_joining(&self) -> bool {
        self.join.is_some()
    }

    pub(super) fn is_silent(&self, now: Instant) -> bool {
        let waits = self.join.is_some() || self.sync.is_some();
        !waits && now.saturating_duration_since(self.heard) > self.session_timeout
    }

    fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|known| known.name == protocol)
    }
}

/// Returns the bytes of memory needed to store the assignment protocols that a member lists in its `JoinGroup` request.
pub(super) fn protocol_bytes(protocols: &[Protocol]) -> usize {
    protocols.iter().map(|protocol| protocol.name.len() + protocol.metadata.len() + PROTOCOL_BYTES).sum()
}

/// The members of a classic group, by id.
#[derive(Debug)]
pub(super) struct Members<J, S> {
    all: BTreeMap<Arc<str>, Member<J, S>>,

    // Derived from the members:
    /// Member id of each static member, by its instance id.
    instances: HashMap<String, Arc<str>>,
    /// For each assignment protocol named in `JoinGroup` requests, the number of members that support it.
    supporters: HashMap<String, usize>,
    /// Number of members with a pending `JoinGroup` request.
    joining: usize,
    protocol_bytes: usize,
}

impl<J, S> Default for Members<J, S> {
    fn default() -> Self {
        Self {
            all: BTreeMap::new(),
            instances: HashMap::new(),
            supporters: HashMap::new(),
            joining: 0,
            protocol_bytes: 0,
        }
    }
}

impl<J, S> Members<J, S> {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn get(&self, id: &str) -> Option<&Member<J, S>> {
        self.all.get(id)
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut Member<J, S>> {
        self.all.get_mut(id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Member<J, S>)> {
        self.all.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Arc<str>, &mut Member<J, S>)> {
        self.all.iter_mut()
    }

    /// Returns the ids of the members for which `is_wanted` returns `true`.
    pub(super) fn ids(&self, is_wanted: impl Fn(&Member<J, S>) -> bool) -> Vec<Arc<str>> {
        self.all.iter().filter(|(_, member)| is_wanted(member)).map(|(id, _)| Arc::clone(id)).collect()
    }

    /// Returns the member id of the static member that has this instance id.
    pub(super) fn instance(&self, instance: &str) -> Option<&Arc<str>> {
        self.instances.get(instance)
    }

    /// Returns the number of members with a pending `JoinGroup` request.
    pub(super) fn joining(&self) -> usize {
        self.joining
    }

    /// Returns the memory used by the assignment protocols of all members, in bytes. Each member lists its protocols in
    /// `JoinGroup`.
    pub(super) fn protocol_bytes(&self) -> usize {
        self.protocol_bytes
    }

    /// Returns the largest rebalance timeout of any member.
    pub(super) fn rebalance_timeout(&self) -> Duration {
        self.all.values().map(|member| member.rebalance_timeout).max().unwrap_or_default()
    }

    pub(super) fn insert(&mut self, id: &Arc<str>, member: Member<J, S>) {
        self.remove(id);
        self.protocol_bytes += protocol_bytes(&member.protocols);
        for protocol in &member.protocols {
            *self.supporters.entry(protocol.name.clone()).or_default() += 1;
        }
        self.joining += usize::from(member.join.is_some());
        if !member.instance.is_empty() {
            self.instances.insert(member.instance.clone(), Arc::clone(id));
        }
        self.all.insert(Arc::clone(id), member);
    }

    /// Removes a member from the group. Returns the member, and its pending `JoinGroup` request if it has one. The
    /// caller must answer that request, and any pending `SyncGroup` request of the member.
    pub(super) fn remove(&mut self, id: &str) -> Option<(Member<J, S>, Option<J>)> {
        let mut member = self.all.remove(id)?;
        self.protocol_bytes -= protocol_bytes(&member.protocols);
        for protocol in &member.protocols {
            if let Some(count) = self.supporters.get_mut(&protocol.name) {
                *count -= 1;
                if *count == 0 {
                    self.supporters.remove(&protocol.name);
                }
            }
        }
        if self.instances.get(&member.instance).is_some_and(|known| **known == *id) {
            self.instances.remove(&member.instance);
        }
        let join = member.join.take();
        self.joining -= usize::from(join.is_some());
        Some((member, join))
    }

    /// Sets or clears a member's pending `JoinGroup` request. Returns the previous one.
    pub(super) fn set_join(&mut self, id: &str, join: Option<J>) -> Option<J> {
        let member = self.all.get_mut(id)?;
        self.joining += usize::from(join.is_some());
        let before = std::mem::replace(&mut member.join, join);
        self.joining -= usize::from(before.is_some());
        before
    }

    /// Drops the pending `JoinGroup` requests of disconnected clients, and restarts those members' session timeouts.
    pub(super) fn drop_joins(&mut self, is_gone: impl Fn(&J) -> bool, now: Instant) {
        for member in self.all.values_mut() {
            if member.join.take_if(|join| is_gone(join)).is_some() {
                self.joining -= 1;
                member.heard = now;
            }
        }
    }

    /// Returns whether at least one of `protocols` is supported by every member. The member with the id `except` is
    /// ignored.
    pub(super) fn have_common(&self, protocols: &[Protocol], except: Option<&str>) -> bool {
        let except = except.and_then(|id| self.all.get(id));
        let others = self.all.len() - usize::from(except.is_some());
        protocols.iter().any(|protocol| {
            let supporters = self.supporters.get(&protocol.name).copied().unwrap_or_default();
            supporters - usize::from(except.is_some_and(|except| except.supports(&protocol.name))) == others
        })
    }

    /// Chooses the group's assignment protocol. Each member votes for its preferred protocol among those that all
    /// members support. The protocol with the most votes wins; a tie goes to the name that sorts first.
    pub(super) fn elected_protocol(&self) -> String {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.all.values() {
            let is_common = |protocol: &&Protocol| self.supporters.get(&protocol.name) == Some(&self.all.len());
            if let Some(protocol) = member.protocols.iter().find(is_common) {
                *votes.entry(&protocol.name).or_default() += 1;
            }
        }
        let most = votes.values().copied().max().unwrap_or_default();
        votes.into_iter().find(|(_, votes)| *votes == most).map(|(name, _)| name.to_owned()).unwrap_or_default()
    }
}
