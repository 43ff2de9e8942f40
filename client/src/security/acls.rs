//! ACLs: the rules that say which operations a principal may or may not perform on which resources.

use std::fmt;

use flowstone_protocol::{TopicName, pb};
use futures::future::BoxFuture;
use serde::{Serialize, Serializer};

use super::{AccessMode, Security, principal, unknown};
use crate::error::Result;

/// What a principal may do with a resource. `Read`, `Write`, `Delete` and `Alter` include `Describe`, and
/// `AlterConfigs` includes `DescribeConfigs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Operation {
    /// Every operation.
    All,
    /// Consume from a topic, or be a member of a consumer group.
    Read,
    /// Produce to a topic, use a transactional id, or add a version to a subject.
    Write,
    /// Create a topic.
    Create,
    /// Delete a topic, its records, a consumer group, or versions of a subject.
    Delete,
    /// Add partitions to a topic. On the cluster: move partitions, and change brokers, users and ACLs.
    Alter,
    /// See a resource and its state.
    Describe,
    /// Kafka's operation `CLUSTER_ACTION`. ACLs may name it so that Kafka's tools work, but no request requires it.
    ClusterAction,
    /// See the settings of a topic or a subject, or the settings and quotas of the cluster.
    DescribeConfigs,
    /// Change the settings of a topic or a subject, or the settings and quotas of the cluster.
    AlterConfigs,
    /// Kafka's operation `IDEMPOTENT_WRITE`. ACLs may name it so that Kafka's tools work, but no request requires it.
    IdempotentWrite,
}

impl Operation {
    /// Every value of this type.
    pub const ALL: &'static [Self] = &[
        Self::All,
        Self::Read,
        Self::Write,
        Self::Create,
        Self::Delete,
        Self::Alter,
        Self::Describe,
        Self::ClusterAction,
        Self::DescribeConfigs,
        Self::AlterConfigs,
        Self::IdempotentWrite,
    ];

    /// Returns the operation's name, such as `describe-configs`.
    pub const fn as_str(self) -> &'static str {
        self.name_and_pb().0
    }

    /// Returns the operation whose [`as_str`](Self::as_str) is `name`, ignoring case; `None` if there is none.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|operation| operation.as_str().eq_ignore_ascii_case(name))
    }

    /// Returns whether the operation exists for this kind of resource. For example, a consumer group has no `Write`.
    pub fn applies_to(self, resource: &Resource) -> bool {
        match resource {
            _ if matches!(self, Self::All | Self::Describe) => true,
            Resource::Topic(_) => !matches!(self, Self::ClusterAction | Self::IdempotentWrite),
            Resource::Group(_) => {
                matches!(self, Self::Read | Self::Delete | Self::DescribeConfigs | Self::AlterConfigs)
            }
            Resource::TransactionalId(_) => self == Self::Write,
            Resource::Subject(_) => {
                matches!(self, Self::Write | Self::Delete | Self::DescribeConfigs | Self::AlterConfigs)
            }
            Resource::Cluster => !matches!(self, Self::Read | Self::Write | Self::Delete),
        }
    }

    const fn name_and_pb(self) -> (&'static str, pb::AclOperation) {
        match self {
            Self::All => ("all", pb::AclOperation::All),
            Self::Read => ("read", pb::AclOperation::Read),
            Self::Write => ("write", pb::AclOperation::Write),
            Self::Create => ("create", pb::AclOperation::Create),
            Self::Delete => ("delete", pb::AclOperation::Delete),
            Self::Alter => ("alter", pb::AclOperation::Alter),
            Self::Describe => ("describe", pb::AclOperation::Describe),
            Self::ClusterAction => ("cluster-action", pb::AclOperation::ClusterAction),
            Self::DescribeConfigs => ("describe-configs", pb::AclOperation::DescribeConfigs),
            Self::AlterConfigs => ("alter-configs", pb::AclOperation::AlterConfigs),
            Self::IdempotentWrite => ("idempotent-write", pb::AclOperation::IdempotentWrite),
        }
    }

    pub(super) const fn to_pb(self) -> i32 {
        self.name_and_pb().1 as i32
    }

    pub(super) fn from_pb(number: i32) -> Result<Self> {
        let found = Self::ALL.iter().copied().find(|operation| operation.to_pb() == number);
        found.ok_or_else(|| unknown(format_args!("operation {number}")))
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Serialize for Operation {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// Something that permissions protect. In an [`Acl`], the name `*` stands for all resources of the kind, except
/// internal topics.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(tag = "kind", content = "name", rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Resource {
    /// The topic with this name.
    Topic(String),
    /// The consumer group with this name.
    Group(String),
    /// The transactional id with this name.
    TransactionalId(String),
    /// The cluster as a whole.
    Cluster,
    /// The subject of the schema registry with this name. The subjects `T-key` and `T-value` also follow the ACLs of
    /// the topic `T`.
    Subject(String),
}

impl Resource {
    /// Returns the ACL resource for the topic with this name.
    pub fn topic(name: impl Into<String>) -> Self {
        Self::Topic(name.into())
    }

    /// Returns the ACL resource for the consumer group with this name.
    pub fn group(name: impl Into<String>) -> Self {
        Self::Group(name.into())
    }

    /// Creates the ACL resource that stands for the transactional id `id`.
    pub fn transactional_id(id: impl Into<String>) -> Self {
        Self::TransactionalId(id.into())
    }

    /// Returns the ACL resource for the subject with this name.
    pub fn subject(name: impl Into<String>) -> Self {
        Self::Subject(name.into())
    }

    /// Returns the resource's type: `topic`, `group`, `transactional-id`, `subject` or `cluster`.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Topic(_) => "topic",
            Self::Group(_) => "group",
            Self::TransactionalId(_) => "transactional-id",
            Self::Subject(_) => "subject",
            Self::Cluster => "cluster",
        }
    }

    /// Returns the resource's name; empty for the cluster.
    pub fn name(&self) -> &str {
        match self {
            Self::Topic(name) | Self::Group(name) | Self::TransactionalId(name) | Self::Subject(name) => name,
            Self::Cluster => "",
        }
    }

    pub(super) fn into_pb(self) -> (i32, String) {
        let (kind, name) = match self {
            Self::Topic(name) => (pb::ResourceType::Topic, name),
            Self::Group(name) => (pb::ResourceType::Group, name),
            Self::TransactionalId(name) => (pb::ResourceType::TransactionalId, name),
            Self::Subject(name) => (pb::ResourceType::Subject, name),
            Self::Cluster => (pb::ResourceType::Cluster, String::new()),
        };
        (kind.into(), name)
    }

    pub(super) fn from_pb(kind: i32, name: String) -> Result<Self> {
        match pb::ResourceType::try_from(kind) {
            Ok(pb::ResourceType::Topic) => Ok(Self::Topic(name)),
            Ok(pb::ResourceType::Group) => Ok(Self::Group(name)),
            Ok(pb::ResourceType::TransactionalId) => Ok(Self::TransactionalId(name)),
            Ok(pb::ResourceType::Subject) => Ok(Self::Subject(name)),
            Ok(pb::ResourceType::Cluster) => Ok(Self::Cluster),
            Ok(pb::ResourceType::Unspecified) | Err(_) => Err(unknown(format_args!("resource type {kind}"))),
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("the cluster"),
            named => write!(f, "{} `{}`", named.kind(), named.name()),
        }
    }
}

/// A rule that allows or denies a principal one operation on some resources. An ACL that denies overrides all ACLs that
/// allow.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[non_exhaustive]
pub struct Acl {
    /// The principal, such as `User:billing`.
    pub principal: String,
    /// Resource to which the ACL applies. If `is_prefix` is set, the resource's name is treated as a prefix.
    pub resource: Resource,
    /// Whether the ACL covers all resources whose name begins with the name of `resource`.
    pub is_prefix: bool,
    /// The operation that is allowed or denied.
    pub operation: Operation,
    /// IP address of the clients to which the ACL applies, or `*` for all.
    pub host: String,
    /// Whether the ACL denies the operation. Otherwise it allows it.
    pub denies: bool,
}

impl Acl {
    /// Returns an ACL that allows the principal `to` to perform `operation` on `resource`, from any host.
    pub fn allow(to: impl AsRef<str>, operation: Operation, resource: Resource) -> Self {
        let principal = principal(to.as_ref());
        Self { principal, resource, is_prefix: false, operation, host: "*".to_owned(), denies: false }
    }

    /// Returns an ACL that forbids the principal `to` to perform `operation` on `resource`, from any host.
    pub fn deny(to: impl AsRef<str>, operation: Operation, resource: Resource) -> Self {
        Self { denies: true, ..Self::allow(to, operation, resource) }
    }

    /// Like [`allow`](Self::allow), for names that a client has chosen, such as those of a denied request. Returns
    /// `None` if no ACL can allow this and nothing else, for example because a name reads as a wildcard.
    pub fn allow_exactly(to: impl AsRef<str>, operation: Operation, resource: Resource) -> Option<Self> {
        // A control character could hide a part of the ACL from the administrator who approves it.
        let is_exact = |name: &str| !name.is_empty() && !name.ends_with('*') && !name.contains(char::is_control);
        let fits = match &resource {
            Resource::Cluster => true,
            // No ACL opens the metadata log.
            Resource::Topic(name) => name != "__cluster_metadata" && TopicName::new(name.as_str()).is_ok(),
            named => is_exact(named.name()),
        };
        let acl = Self::allow(to, operation, resource);
        (fits && acl.principal.split_once(':').is_some_and(|(_, name)| is_exact(name))).then_some(acl)
    }

    /// Returns whether the ACL applies to `resource`. A wildcard or prefix applies to an internal topic only if it
    /// denies. `__schemas` counts as an ordinary topic here, since its name does not tell.
    pub fn covers(&self, resource: &Resource) -> bool {
        if let (Resource::Topic(_), Resource::Subject(name)) = (&self.resource, resource) {
            let topic = name.strip_suffix("-value").or_else(|| name.strip_suffix("-key"));
            return topic.is_some_and(|topic| TopicName::new(topic).is_ok() && self.covers(&Resource::topic(topic)));
        }
        let (own, name) = (self.resource.name(), resource.name());
        let is_internal = matches!(resource, Resource::Topic(_)) && TopicName::is_reserved(name);
        let is_named = !self.is_prefix && own == name;
        let is_matched = if self.is_prefix { name.starts_with(own) } else { own == "*" };
        self.resource.kind() == resource.kind() && (is_named || is_matched && (self.denies || !is_internal))
    }

    /// Extends the ACL to all resources whose name begins with the name of its resource.
    #[must_use]
    pub fn prefix(mut self) -> Self {
        self.is_prefix = true;
        self
    }

    /// Restricts the ACL to clients with this IP address.
    #[must_use]
    pub fn host(mut self, address: impl Into<String>) -> Self {
        self.host = address.into();
        self
    }

    pub(crate) fn into_pb(self) -> pb::Acl {
        let Self { principal, resource, is_prefix, operation, host, denies } = self;
        let (resource_type, name) = resource.into_pb();
        pb::Acl { principal, host, operation: operation.to_pb(), resource_type, name, is_prefix, denies }
    }

    pub(super) fn from_pb(acl: pb::Acl) -> Result<Self> {
        Ok(Self {
            principal: acl.principal,
            resource: Resource::from_pb(acl.resource_type, acl.name)?,
            is_prefix: acl.is_prefix,
            operation: Operation::from_pb(acl.operation)?,
            host: if acl.host.is_empty() { "*".to_owned() } else { acl.host },
            denies: acl.denies,
        })
    }
}

/// Formats the ACL as one line, for example ``allow User:billing write on topic `orders-*` from 10.0.0.7``.
impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.denies { "deny" } else { "allow" };
        write!(f, "{verb} {} {} on ", self.principal, self.operation)?;
        match self.is_prefix {
            true => write!(f, "{} `{}*`", self.resource.kind(), self.resource.name())?,
            false => write!(f, "{}", self.resource)?,
        }
        if self.host != "*" {
            write!(f, " from {}", self.host)?;
        }
        Ok(())
    }
}

impl Security {
    /// Adds the ACLs atomically. Adding an ACL that already exists is not an error. Returns the cluster's access mode,
    /// which shows whether ACLs are enforced.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an invalid principal, name or host.
    pub fn add_acls(&self, acls: impl IntoIterator<Item = Acl>) -> impl Future<Output = Result<AccessMode>> + Send {
        self.alter_acls(pb::AlterAclsRequest { add: acls.into_iter().map(Acl::into_pb).collect(), remove: Vec::new() })
    }

    /// Removes the ACLs atomically. Removing an ACL that does not exist is not an error. Returns the cluster's access
    /// mode, which shows whether ACLs are enforced.
    ///
    /// # Errors
    /// As [`add_acls`](Self::add_acls).
    pub fn remove_acls(&self, acls: impl IntoIterator<Item = Acl>) -> impl Future<Output = Result<AccessMode>> + Send {
        self.alter_acls(pb::AlterAclsRequest { add: Vec::new(), remove: acls.into_iter().map(Acl::into_pb).collect() })
    }

    #[inline(never)]
    fn alter_acls(&self, request: pb::AlterAclsRequest) -> BoxFuture<'_, Result<AccessMode>> {
        Box::pin(async move {
            let answer = self.cluster.call_admin(&request);
            Ok(AccessMode::from_name(&answer.await?.access))
        })
    }

    /// Returns all ACLs, sorted by principal and resource.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `PERMISSION_DENIED`.
    pub async fn list_acls(&self) -> Result<Vec<Acl>> {
        self.list_acls_boxed().await
    }

    #[inline(never)]
    fn list_acls_boxed(&self) -> BoxFuture<'_, Result<Vec<Acl>>> {
        Box::pin(async move {
            let request = pb::ListAclsRequest { with_subjects: true };
            let answer = self.cluster.call_admin(&request);
            let mut acls = answer.await?.acls.into_iter().map(Acl::from_pb).collect::<Result<Vec<_>>>()?;
            acls.sort();
            Ok(acls)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorCode;

    #[test]
    fn acl_survives_conversion_and_prints_all_its_parts() {
        for operation in Operation::ALL {
            assert_eq!(Operation::from_name(operation.as_str()), Some(*operation));
            let acl = Acl::deny("Role:interns", *operation, Resource::Cluster);
            assert_eq!(Acl::from_pb(acl.clone().into_pb()).unwrap(), acl);
        }
        let acl = Acl::allow("billing", Operation::Write, Resource::topic("orders-")).prefix().host("10.0.0.7");
        assert_eq!(acl.to_string(), "allow User:billing write on topic `orders-*` from 10.0.0.7");
        let covered = ["orders-eu-value", "orders-eu-key", "orders-eu", "orders- -key"];
        assert_eq!(covered.map(|name| acl.covers(&Resource::subject(name))), [true, true, false, false]);
        let on_subject = Acl::deny("billing", Operation::Write, Resource::subject("*"));
        assert_eq!(Acl::from_pb(on_subject.clone().into_pb()).unwrap(), on_subject);
        assert!(on_subject.covers(&Resource::subject("a")) && !on_subject.covers(&Resource::topic("a")));
        let of_later_version = pb::Acl { operation: 99, ..acl.into_pb() };
        assert_eq!(Acl::from_pb(of_later_version).unwrap_err().code(), ErrorCode::Unsupported);
    }
}
