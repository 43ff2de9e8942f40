//! Checks many changes together, before the first of them is made.

use flowstone_protocol::pb;
use flowstone_protocol::pb::rehearsed_change::Change as Kind;

use super::{Admin, AlterQueue, AlterTopic, NewQueue, NewTopic};
use crate::error::{Error, Result};
use crate::security::{Acl, QuotaKind, principal, quota_change};
use crate::spaces::{AlterSpace, NewSpace};

/// A change for [`Admin::rehearse`]. The requests for topics, queues and spaces convert into one.
#[derive(Clone, Debug)]
pub struct Rehearsed(Kind);

impl Rehearsed {
    /// The deletion of a topic.
    pub fn delete_topic(name: impl Into<String>) -> Self {
        Self(Kind::DeleteTopic(name.into()))
    }

    /// The deletion of a queue. Only the permission for it is checked.
    pub fn delete_queue(name: impl Into<String>) -> Self {
        Self(Kind::DeleteQueue(name.into()))
    }

    /// The deletion of a space.
    pub fn delete_space(name: impl Into<String>) -> Self {
        Self(Kind::DeleteSpace(name.into()))
    }

    /// The addition and the removal of ACLs, in one call.
    pub fn acls(add: &[Acl], remove: &[Acl]) -> Self {
        let [add, remove] = [add, remove].map(|acls| Vec::from_iter(acls.iter().cloned().map(Acl::into_pb)));
        Self(Kind::AlterAcls(pb::AlterAclsRequest { add, remove }))
    }

    /// Grants and revocations in one call, each as a role and its member. A member that does not exist is created.
    pub fn roles(grant: &[(String, String)], revoke: &[(String, String)]) -> Self {
        let of = |member: &str| pb::PrincipalChange {
            principal: principal(member),
            existence: pb::Existence::Any.into(),
            ..Default::default()
        };
        let grants = grant.iter().map(|(role, to)| pb::PrincipalChange { grant_roles: vec![role.clone()], ..of(to) });
        let revocations =
            revoke.iter().map(|(role, from)| pb::PrincipalChange { revoke_roles: vec![role.clone()], ..of(from) });
        Self(Kind::AlterPrincipals(pb::AlterPrincipalsRequest { changes: grants.chain(revocations).collect() }))
    }

    /// Changes of quotas in one call, each as its entity, kind and new limit. `None` removes a limit.
    pub fn quotas<'a>(limits: impl IntoIterator<Item = (&'a str, QuotaKind, Option<u64>)>) -> Self {
        let quotas = limits.into_iter().map(|(entity, kind, value)| quota_change(entity, kind, value)).collect();
        Self(Kind::AlterQuotas(pb::AlterQuotasRequest { quotas, validate_only: false }))
    }

    /// What [`Admin::shift_partition`] does.
    pub fn shift_partition(topic: impl Into<String>, partition: i32, brokers: &[i32]) -> Self {
        let (topic, brokers) = (topic.into(), brokers.to_vec());
        Self(Kind::MovePartition(pb::MovePartitionRequest {
            topic,
            partition,
            brokers,
            keep_pin: true,
            ..Default::default()
        }))
    }
}

impl From<NewTopic> for Rehearsed {
    fn from(change: NewTopic) -> Self {
        Self(Kind::CreateTopic(change.request))
    }
}

impl From<AlterTopic> for Rehearsed {
    fn from(change: AlterTopic) -> Self {
        Self(Kind::AlterTopic(change.request))
    }
}

impl From<NewQueue> for Rehearsed {
    fn from(change: NewQueue) -> Self {
        Self(Kind::CreateQueue(change.0))
    }
}

impl From<AlterQueue> for Rehearsed {
    fn from(change: AlterQueue) -> Self {
        Self(Kind::AlterQueue(change.0))
    }
}

impl From<NewSpace> for Rehearsed {
    fn from(change: NewSpace) -> Self {
        Self(Kind::CreateSpace(change.space.to_pb()))
    }
}

impl From<AlterSpace> for Rehearsed {
    fn from(change: AlterSpace) -> Self {
        Self(Kind::AlterSpace(change.into_pb()))
    }
}

impl Admin {
    /// Has a broker make `changes` in their order, on a copy of the cluster's metadata. So each change meets the limits
    /// and rules that the earlier ones leave. Each needs the permission of its own call. Changes nothing.
    ///
    /// Returns the first 20 changes that would be refused, each as its position and the error.
    ///
    /// # Errors
    /// `MESSAGE_TOO_LARGE` if the changes together exceed `limits.admin_request_bytes`; `UNSUPPORTED` if the broker's
    /// release lacks this call.
    pub async fn rehearse(&self, changes: Vec<Rehearsed>) -> Result<Vec<(usize, Error)>> {
        let changes = changes.into_iter().map(|change| pb::RehearsedChange { change: Some(change.0) }).collect();
        let refused = self.cluster.call_admin(&pb::RehearseRequest { changes }).await?.refused;
        Ok(refused
            .into_iter()
            .map(|it| (it.index as usize, Error::from_detail(&it.error.unwrap_or_default())))
            .collect())
    }
}
