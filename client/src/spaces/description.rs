//! What brokers say about a space.

use flowstone_protocol::pb;
use serde::Serialize;

use super::activity::SpaceActivity;
use super::limits::{Limit, Limits};
use crate::admin::fields::if_not_empty;
use crate::error::{Error, ErrorCode, Result};

/// What an administrator has set for a space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Space {
    /// Name of the space.
    pub name: String,
    /// The beginning of all names in the space. The empty prefix stands for all names outside the other spaces.
    pub prefix: String,
    /// Further prefixes of the space; usually none.
    pub more_prefixes: Vec<String>,
    /// `Role:NAME`, `Group:NAME` or `User:NAME`; `None` if the space has no owner.
    pub owner: Option<String>,
    /// How much the space may use.
    pub limits: Limits,
    /// What its topics must fulfil, sorted. Values are written without units, as in `retention.ms<=2592000000`.
    pub rules: Vec<String>,
}

/// A space with its use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SpaceDescription {
    /// The space's definition.
    #[serde(flatten)]
    pub space: Space,
    /// What it uses.
    pub used: SpaceUse,
    /// The limits that are used up, so that more is refused.
    pub reached: Vec<Limit>,
    /// Number of pairs of a topic and a rule that it breaks.
    pub breach_count: u64,
    /// The first 1 000 of them, sorted by topic. Empty in a [`SpaceList`].
    pub breaches: Vec<Breach>,
    /// The mirror that has copied the space from its source; `None` if it is the cluster's own.
    pub mirror: Option<String>,
    /// Its users, and what has hindered its clients. Only [`describe`](super::Spaces::describe) tells that.
    pub activity: Option<SpaceActivity>,
}

/// What a space uses. `None` is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SpaceUse {
    /// Number of topics.
    pub topics: u64,
    /// Number of their partitions.
    pub partitions: u64,
    /// Number of queues.
    pub queues: u64,
    /// Local bytes of all replicas, without those of deleted topics.
    pub disk_bytes: Option<u64>,
    /// Local bytes of the deleted topics that can still come back. They do not count for the limit.
    pub deleted_bytes: Option<u64>,
    /// Number of consumer groups.
    pub groups: Option<u64>,
    /// Number of transactional ids.
    pub transactional_ids: Option<u64>,
    /// The brokers that have not answered. What they lead is unknown.
    pub silent_brokers: Vec<i32>,
}

/// A topic that breaks a rule of its space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Breach {
    /// Name of the topic.
    pub topic: String,
    /// The rule, as in [`Space::rules`].
    pub rule: String,
    /// The topic's value in effect.
    pub value: String,
}

/// The spaces that a client may see.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SpaceList {
    /// The spaces, sorted by name.
    pub spaces: Vec<SpaceDescription>,
    /// For people, such as that the limits together exceed the disks.
    pub warnings: Vec<String>,
    /// Whether these are all spaces of the cluster, and not only those that the client owns.
    pub is_complete: bool,
}

/// The result of creating or changing a space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ChangedSpace {
    /// The space as it is now, or as it would be if the request was only checked.
    #[serde(flatten)]
    pub after: SpaceDescription,
    /// The space as it was; `None` if it is new.
    pub before: Option<Space>,
    /// For people, such as that permissions are not enforced.
    pub warnings: Vec<String>,
}

impl Space {
    /// Returns all prefixes of the space.
    pub fn prefixes(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.prefix).chain(&self.more_prefixes).map(String::as_str)
    }

    fn from_pb(space: pb::Space) -> Self {
        let pb::Space { name, prefix, more_prefixes, owner, limits, rules } = space;
        Self {
            name,
            prefix,
            more_prefixes,
            owner: if_not_empty(owner),
            limits: Limits::from_pb(limits.unwrap_or_default()),
            rules,
        }
    }

    pub(crate) fn to_pb(&self) -> pb::Space {
        pb::Space {
            name: self.name.clone(),
            prefix: self.prefix.clone(),
            more_prefixes: self.more_prefixes.clone(),
            owner: self.owner.clone().unwrap_or_default(),
            limits: Some(self.limits.to_pb()),
            rules: self.rules.clone(),
        }
    }
}

impl SpaceUse {
    /// Returns the use that counts against `limit`; `None` if it is unknown, as that of a rate always is.
    pub fn of(&self, limit: Limit) -> Option<u64> {
        match limit {
            Limit::Partitions => Some(self.partitions),
            Limit::DiskBytes => self.disk_bytes,
            Limit::Groups => self.groups,
            Limit::TransactionalIds => self.transactional_ids,
            Limit::BytesIn | Limit::BytesOut => None,
        }
    }

    fn from_pb(used: pb::SpaceUse) -> Self {
        Self {
            topics: used.topics,
            partitions: used.partitions,
            queues: used.queues,
            disk_bytes: used.disk_bytes,
            deleted_bytes: used.deleted_bytes,
            groups: used.groups,
            transactional_ids: used.transactional_ids,
            silent_brokers: used.silent_brokers,
        }
    }
}

impl SpaceDescription {
    pub(super) fn from_pb(described: Option<pb::SpaceDescription>) -> Result<Self> {
        let missing = || Error::new(ErrorCode::Internal, "the broker's answer lacks the space");
        let described = described.ok_or_else(missing)?;
        let breach = |pb::SpaceBreach { topic, rule, value }| Breach { topic, rule, value };
        Ok(Self {
            space: Space::from_pb(described.space.ok_or_else(missing)?),
            used: SpaceUse::from_pb(described.used.unwrap_or_default()),
            reached: described.reached.into_iter().filter_map(Limit::from_number).collect(),
            breach_count: described.breach_count,
            breaches: described.breaches.into_iter().map(breach).collect(),
            mirror: if_not_empty(described.mirror),
            activity: described.activity.map(SpaceActivity::from_pb),
        })
    }
}

impl SpaceList {
    pub(super) fn from_pb(listed: pb::ListSpacesResponse) -> Result<Self> {
        let spaces = listed.spaces.into_iter().map(Some).map(SpaceDescription::from_pb).collect::<Result<_>>()?;
        Ok(Self { spaces, warnings: listed.warnings, is_complete: listed.is_complete })
    }
}

impl ChangedSpace {
    pub(super) fn from_pb(
        after: Option<pb::SpaceDescription>,
        before: Option<pb::Space>,
        warnings: Vec<String>,
    ) -> Result<Self> {
        Ok(Self { after: SpaceDescription::from_pb(after)?, before: before.map(Space::from_pb), warnings })
    }
}
