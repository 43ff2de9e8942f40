//! The cluster's principals, ACLs and quotas, and the permission check.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use flowstone_protocol::{TopicName, pb};

use super::acl::Acl;
use super::acl_index::{AclIndex, PrincipalAcls, groups_in};
use super::copies::Copies;
use super::decision::Decision;
use super::logouts::Logouts;
use super::mode::Mode;
use super::names::{ADMIN, ANONYMOUS, EVERY_USER, ROLE, UNKNOWN_GROUPS, VIEWER};
use super::principal::Principal;
use super::quota::{QuotaKey, QuotaTable, SharedBy};
use super::resource::{Operation, Resource};
use crate::internal_topics::{InternalTopic, METADATA_TOPIC};
use crate::prefixes::Prefixes;

/// Maximum number of principals in the cluster: users, user groups and revoked names together.
pub const PRINCIPALS_MAX: usize = 10_000;
/// Maximum number of ACLs.
pub const ACLS_MAX: usize = 50_000;
/// Maximum number of users, client ids and addresses that have quotas.
pub const QUOTA_ENTITIES_MAX: usize = 10_000;

/// A space, as far as permissions depend on it.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) space: String,
    /// Empty if the space has no owner.
    pub(super) principal: String,
}

/// The cluster's access control state: the enforcement mode, users and groups, ACLs and quotas. Its `Debug` output
/// contains no secret keys.
///
/// Clones share their collections through `Arc`s. Changing a clone copies only the collection that is changed.
#[derive(Clone, Default, PartialEq)]
pub struct AccessRules {
    pub(super) mode: Mode,
    pub(super) principals: Arc<BTreeMap<Arc<str>, Arc<Principal>>>,
    pub(super) acls: Arc<AclIndex>,
    pub(super) quotas: Arc<QuotaTable>,
    pub(super) decoy_key: Option<Arc<[u8]>>,
    pub(super) copies: Arc<Copies>,
    pub(super) logouts: Arc<Logouts>,
    /// It follows from the metadata's spaces.
    pub(super) owners: Arc<Prefixes<Owner>>,
    /// The denials that the owner of a space has added, and may remove. All others are an administrator's.
    pub(super) owners_denials: Arc<BTreeSet<Acl>>,
    /// The permissions that an administrator of this cluster has added. All others in a space count as its owner's.
    pub(super) administrators_permissions: Arc<BTreeSet<Arc<Acl>>>,
    /// Whether `__schemas` exists as the schema registry's topic. It follows from the metadata's topics.
    has_registry: bool,
    /// Whether `__usage` exists as an internal topic. It follows from the metadata's topics.
    has_usage: bool,
}

impl fmt::Debug for AccessRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessRules")
            .field("mode", &self.mode)
            .field("principals", &self.principals.len())
            .field("acls", &self.acls.count())
            .field("quotas", &self.quotas.count())
            .finish_non_exhaustive()
    }
}

impl AccessRules {
    /// Returns whether permissions are ignored, only logged, or enforced: the cluster setting `security.access`.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    pub(crate) fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
    }

    pub(crate) fn set_has_registry(&mut self, has_registry: bool) {
        self.has_registry = has_registry;
    }

    /// Returns the rules with these prefixes, each as its space's name, itself, and its owner.
    pub(crate) fn with_owners<'a>(&self, prefixes: impl Iterator<Item = (&'a str, &'a str, &'a str)>) -> Self {
        let mut owners = Prefixes::default();
        for (space, prefix, principal) in prefixes {
            owners.insert(prefix, Owner { space: space.to_owned(), principal: principal.to_owned() });
        }
        Self { owners: Arc::new(owners), ..self.clone() }
    }

    pub(crate) fn has_owners_of(&self, other: &Self) -> bool {
        self.owners == other.owners
    }

    pub(crate) fn set_has_usage(&mut self) {
        self.has_usage = true;
    }

    /// Returns whether `name` is that of an internal topic, or is reserved for one.
    pub fn is_internal_topic(&self, name: &str) -> bool {
        TopicName::is_reserved(name)
            || (self.has_registry && name == InternalTopic::Schemas.name())
            || (self.has_usage && name == crate::internal_topics::USAGE_TOPIC)
    }

    pub(super) fn is_internal(&self, resource: Resource<'_>) -> bool {
        matches!(resource, Resource::Topic(name) if self.is_internal_topic(name))
    }

    /// Decides whether a client may perform an operation. Ignores the setting `security.access`, which says whether the
    /// decision is enforced. Does not allocate.
    ///
    /// `principals` lists the client's user, then the user's groups. This function looks up their roles itself. `host`
    /// is the client's address; if it is `None`, only ACLs for all hosts apply. The first of these rules that applies
    /// decides; if none applies, the operation is denied:
    ///
    /// 1. A disabled user may do nothing.
    /// 2. An administrator may do everything.
    /// 3. Nobody else may read the metadata log.
    /// 4. If a matching ACL denies the operation, it is denied. A denial of `User:*` also matches an anonymous client.
    ///    If `principals` ends with [`UNKNOWN_GROUPS`], the denials of all groups and of their roles match.
    ///    An administrator's denials of an owner also match the users of its space, and those whose passwords it has set.
    /// 5. If a matching ACL allows the operation, it is allowed.
    /// 6. The owner of a space may do everything in it.
    /// 7. A viewer may describe everything.
    /// 8. A client with the permission `Create` on the cluster may create every topic that is not internal.
    ///
    /// The ACLs of the topic `T` also match the subjects `T-key` and `T-value`.
    pub fn authorize(
        &self,
        principals: &[String],
        host: Option<IpAddr>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Decision<'_> {
        if self.is_disabled(principals) {
            return Decision::Disabled;
        }
        if self.has_role(principals, ADMIN) {
            return Decision::Admin;
        }
        if operation == Operation::Read && resource == Resource::Topic(METADATA_TOPIC) {
            return Decision::MetadataLog;
        }
        let host = host.map(|host| host.to_canonical());
        let resources = [Some(resource), resource.topic_of_subject().map(Resource::Topic)].into_iter().flatten();
        let own = resources.clone().filter_map(|it| self.deciding_acl(principals, host, operation, it, |_| true));
        let name = principals.first().map_or("", String::as_str);
        let made_by = self.principal(name).filter(|user| user.is_of_space()).map(|user| user.made_by.as_slice());
        // The user who set the password may have lost the owning role since, so that role's denials count too.
        let owner = made_by.and_then(|_| self.owner_of_user(name)).map(|owner| std::slice::from_ref(&owner.principal));
        let binds_owner = |acl: &Acl| acl.denies && !self.owners_denials.contains(acl);
        let inherited = made_by.into_iter().chain(owner).flat_map(|login| {
            resources.clone().filter_map(move |it| self.deciding_acl(login, host, operation, it, binds_owner))
        });
        if let Some(acl) = own.chain(inherited).min_by_key(|acl| !acl.denies) {
            return Decision::ByAcl(acl);
        }
        if self.owns_resource(principals, resource) {
            return Decision::Owner;
        }
        if matches!(operation, Operation::Describe | Operation::DescribeConfigs) && self.has_role(principals, VIEWER) {
            return Decision::Viewer;
        }
        if self.is_internal(resource) {
            return Decision::InternalTopic;
        }
        if operation == Operation::Create && matches!(resource, Resource::Topic(_)) {
            let on_cluster = self.deciding_acl(principals, host, operation, Resource::Cluster, |_| true);
            return on_cluster.filter(|acl| !acl.denies).map_or(Decision::NoAcl, Decision::ByAcl);
        }
        Decision::NoAcl
    }

    /// Returns the ACL that decides whether `principals` may perform `operation` on `resource`. A matching ACL that
    /// denies takes precedence over one that allows. Returns `None` if no ACL that `counts` matches.
    fn deciding_acl<'a>(
        &'a self,
        principals: &[String],
        host: Option<IpAddr>,
        operation: Operation,
        resource: Resource<'_>,
        counts: impl Fn(&Acl) -> bool,
    ) -> Option<&'a Acl> {
        let resource = (resource, self.is_internal(resource));
        let has_logged_in = principals.first().is_some_and(|user| user != ANONYMOUS);
        let named = principals.iter().map(String::as_str).chain(has_logged_in.then_some(EVERY_USER));
        let of_roles = self.roles(principals).filter_map(|role| self.acls.of_role(role));
        let mut deciding: Option<&Acl> = None;
        for acls in named.filter_map(|principal| self.acls.of(principal)).chain(of_roles) {
            acls.visit(resource, host, &mut |acl| {
                if acl.covers(operation) && counts(acl) && deciding.is_none_or(|found| acl.denies && !found.denies) {
                    deciding = Some(acl);
                }
            });
        }
        let mut deny_by = |acls: &'a PrincipalAcls| {
            if acls.denies_something() {
                acls.visit(resource, host, &mut |acl| {
                    if acl.denies && acl.covers(operation) && counts(acl) && deciding.is_none_or(|found| !found.denies)
                    {
                        deciding = Some(acl);
                    }
                });
            }
        };
        if !has_logged_in && let Some(acls) = self.acls.of(EVERY_USER) {
            deny_by(acls);
        }
        if principals.last().is_some_and(|last| last == UNKNOWN_GROUPS) {
            let roles = groups_in(&self.principals).flat_map(|group| &group.roles);
            self.acls.of_groups().chain(roles.filter_map(|role| self.acls.of_role(role))).for_each(deny_by);
        }
        deciding
    }

    /// Returns the names of the roles granted to these principals. The names have no `Role:` prefix, and may repeat.
    fn roles<'a>(&'a self, principals: &'a [String]) -> impl Iterator<Item = &'a str> {
        let stored = principals.iter().filter_map(|principal| self.principal(principal));
        stored.flat_map(|principal| principal.roles.iter().map(String::as_str))
    }

    /// Returns whether `role` was granted to one of `principals`, or is itself listed in `principals` as `Role:NAME`.
    pub(super) fn has_role(&self, principals: &[String], role: &str) -> bool {
        let named = principals.iter().filter_map(|principal| principal.strip_prefix(ROLE));
        named.chain(self.roles(principals)).any(|held| held == role)
    }

    pub(super) fn is_disabled(&self, principals: &[String]) -> bool {
        principals.first().and_then(|user| self.principal(user)).is_some_and(|user| user.disabled)
    }

    /// Returns whether a user or one of its groups has the role `admin`. A disabled user is no administrator.
    pub fn is_admin(&self, principals: &[String]) -> bool {
        !self.is_disabled(principals) && self.has_role(principals, ADMIN)
    }

    /// Returns the groups and roles of a user as sorted principal names, such as `Role:admin`. `principals` must list
    /// the user first, followed by the user's groups.
    pub fn memberships(&self, principals: &[String]) -> Vec<String> {
        let roles = self.roles(principals).map(|role| format!("{ROLE}{role}"));
        let mut memberships: Vec<String> = principals.iter().skip(1).cloned().chain(roles).collect();
        memberships.sort_unstable();
        memberships.dedup();
        memberships
    }

    /// Returns whether some ACL allows something to clients that have not logged in.
    pub fn allows_anonymous(&self) -> bool {
        self.acls.of(ANONYMOUS).is_some_and(|acls| acls.allows_something())
    }

    /// Returns the principal with this name, such as `User:billing`. A revoked name is returned too.
    pub fn principal(&self, name: &str) -> Option<&Principal> {
        self.principals.get(name).map(Arc::as_ref)
    }

    /// Returns all users and groups with their names, sorted by name.
    pub fn principals(&self) -> impl Iterator<Item = (&str, &Principal)> {
        self.stored_principals().filter(|(_, principal)| !principal.is_deleted)
    }

    /// Like [`Self::principals`], but with the revoked names of deleted users.
    pub fn stored_principals(&self) -> impl Iterator<Item = (&str, &Principal)> {
        self.principals.iter().map(|(name, principal)| (name.as_ref(), principal.as_ref()))
    }

    /// Returns whether `user` has logged out from its login to the console that would end at `ends_ms`.
    pub fn has_logged_out(&self, user: &str, ends_ms: i64) -> bool {
        self.logouts.covers(user, ends_ms)
    }

    /// Returns all ACLs, grouped by principal.
    pub fn acls(&self) -> impl Iterator<Item = &Acl> {
        self.acls.iter()
    }

    /// Returns the users, addresses and client ids that have quotas.
    pub(crate) fn quota_entities(&self) -> impl Iterator<Item = String> {
        self.quotas.iter().map(|(entity, _)| entity.to_string())
    }

    /// Returns all quotas: those of users, then those of IP addresses, then those of client ids.
    pub fn quotas(&self) -> Vec<pb::Quota> {
        let quotas = self.quotas.iter().flat_map(|(entity, limits)| {
            limits.entries().map(move |(key, value)| pb::Quota {
                entity: entity.to_string(),
                key: key.as_str().to_owned(),
                value: Some(value),
            })
        });
        quotas.collect()
    }

    /// Returns which of the principals, ACLs and quotas a mirror has copied from its source.
    pub fn copies(&self) -> &Copies {
        &self.copies
    }

    pub fn has_quotas(&self) -> bool {
        !self.quotas.is_empty()
    }

    /// Returns the value of the quota `key` for a user such as `User:billing`. Falls back to the default for all users
    /// (`User:*`) if this user has no such quota.
    pub fn user_limit(&self, user: &str, key: QuotaKey) -> Option<u64> {
        self.client_limit(user, "", key).map(|(limit, _)| limit)
    }

    /// Returns the value of the quota `key` for a client of `user` with the client id `id`. As in Kafka, the first of
    /// these entities that has the key applies, and an empty id matches no `ClientId`:
    ///
    /// 1. `ClientId:ID@User:NAME`, `ClientId:*@User:NAME`, `User:NAME`;
    /// 2. the same three with `User:*`, if the client has logged in;
    /// 3. `ClientId:ID`, `ClientId:*`.
    pub fn client_limit(&self, user: &str, id: &str, key: QuotaKey) -> Option<(u64, SharedBy)> {
        self.quotas.of_client(user, id, key)
    }

    /// Returns the value of the quota `key` for a client IP address. Falls back to the default for all addresses
    /// (`Ip:*`) if this address has no such quota.
    pub fn address_limit(&self, address: IpAddr, key: QuotaKey) -> Option<u64> {
        self.quotas.of_address(address, key)
    }

    /// Returns the secret from which brokers derive fake SCRAM salts for unknown user names, so that a login attempt
    /// does not reveal whether a user exists. Returns `None` until the first user is created.
    pub fn decoy_key(&self) -> Option<&[u8]> {
        self.decoy_key.as_deref()
    }
}
