//! Indexes ACLs, so that a permission check reads only the ACLs that match the request's principal, resource and host.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use super::acl::{Acl, WILDCARD};
use super::names::{GROUP, ROLE};
use super::resource::Resource;

type ByName = BTreeMap<Arc<str>, Arc<PrincipalAcls>>;

/// All ACLs, indexed by principal. Clones of the index share each principal's ACLs until these are modified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AclIndex {
    /// ACLs of users and of user groups, by principal name.
    named: ByName,
    /// ACLs of roles, by the role's name without `Role:`.
    roles: ByName,
    count: usize,
}

/// The ACLs that name one principal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PrincipalAcls {
    sorted: Vec<Arc<Acl>>,
    /// Maps each prefix length to the number of ACLs that match resource names by a prefix of that length. A permission
    /// check looks up only prefixes of these lengths.
    prefix_lengths: BTreeMap<usize, usize>,
    /// Number of this principal's ACLs that allow rather than deny.
    allowing: usize,
}

impl AclIndex {
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Returns all ACLs in sorted order, except that the ACLs of roles come after those of users and user groups.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.named.values().chain(self.roles.values()).flat_map(|acls| acls.iter())
    }

    pub(super) fn of(&self, principal: &str) -> Option<&PrincipalAcls> {
        match principal.strip_prefix(ROLE) {
            Some(role) => self.of_role(role),
            None => self.named.get(principal).map(Arc::as_ref),
        }
    }

    pub(super) fn of_role(&self, role: &str) -> Option<&PrincipalAcls> {
        self.roles.get(role).map(Arc::as_ref)
    }

    /// Returns the ACLs of each user group.
    pub(super) fn of_groups(&self) -> impl Iterator<Item = &PrincipalAcls> {
        groups_in(&self.named)
    }

    /// Returns the map that stores the ACLs of `principal`, and the principal's key in that map. Roles have a separate
    /// map from other principals.
    fn map_of<'a>(&mut self, principal: &'a str) -> (&mut ByName, &'a str) {
        match principal.strip_prefix(ROLE) {
            Some(role) => (&mut self.roles, role),
            None => (&mut self.named, principal),
        }
    }

    pub(super) fn contains(&self, acl: &Acl) -> bool {
        self.of(&acl.principal).is_some_and(|acls| acls.position(acl).is_ok())
    }

    pub(super) fn insert(&mut self, acl: Acl) {
        let (map, key) = self.map_of(&acl.principal);
        let acls = Arc::make_mut(map.entry(key.into()).or_default());
        let Err(position) = acls.position(&acl) else { return };
        if acl.is_prefix {
            *acls.prefix_lengths.entry(acl.name.len()).or_default() += 1;
        }
        acls.allowing += usize::from(!acl.denies);
        acls.sorted.insert(position, Arc::new(acl));
        self.count += 1;
    }

    pub(super) fn remove(&mut self, acl: &Acl) {
        let (map, key) = self.map_of(&acl.principal);
        let Some(acls) = map.get_mut(key).map(Arc::make_mut) else { return };
        let Ok(position) = acls.position(acl) else { return };
        acls.sorted.remove(position);
        acls.allowing -= usize::from(!acl.denies);
        if let Some(count) = acls.prefix_lengths.get_mut(&acl.name.len()).filter(|_| acl.is_prefix) {
            *count -= 1;
            if *count == 0 {
                acls.prefix_lengths.remove(&acl.name.len());
            }
        }
        if acls.sorted.is_empty() {
            map.remove(key);
        }
        self.count -= 1;
    }
}

impl PrincipalAcls {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.sorted.iter().map(Arc::as_ref)
    }

    pub(super) fn allows_something(&self) -> bool {
        self.allowing > 0
    }

    pub(super) fn denies_something(&self) -> bool {
        self.allowing < self.sorted.len()
    }

    fn position(&self, acl: &Acl) -> Result<usize, usize> {
        self.sorted.binary_search_by(|known| Acl::cmp(known, acl))
    }

    /// Calls `visit` with each ACL that covers this resource and host, whatever the ACL's operation. An IPv4 `host`
    /// must be passed as IPv4, not as an IPv4-mapped IPv6 address. If the resource `is_internal`, wildcards and prefixes
    /// cover it only if they deny.
    pub(super) fn visit<'a>(
        &'a self,
        (resource, is_internal): (Resource<'_>, bool),
        host: Option<IpAddr>,
        visit: &mut impl FnMut(&'a Acl),
    ) {
        let (resource_type, name) = resource.to_pb();
        let mut look_up = |is_prefix: bool, name: &str| {
            let only_denials = is_internal && (is_prefix || name == WILDCARD);
            for host in host.map(Some).into_iter().chain([None]) {
                let compare = |acl: &Acl| {
                    (acl.resource_type, acl.is_prefix, acl.name.as_str(), acl.host).cmp(&(
                        resource_type,
                        is_prefix,
                        name,
                        host,
                    ))
                };
                let first = self.sorted.partition_point(|acl| compare(acl).is_lt());
                let found = self.sorted[first..].iter().take_while(|acl| compare(acl).is_eq());
                found.filter(|acl| acl.denies || !only_denials).for_each(|acl| visit(acl));
            }
        };
        look_up(false, name);
        if resource == Resource::Cluster {
            return;
        }
        for (length, _) in self.prefix_lengths.range(..=name.len()) {
            if let Some(prefix) = name.get(..*length) {
                look_up(true, prefix);
            }
        }
        look_up(false, WILDCARD);
    }
}

/// Returns the values of the user groups in a map whose keys are principal names.
pub(super) fn groups_in<T>(map: &BTreeMap<Arc<str>, Arc<T>>) -> impl Iterator<Item = &T> {
    let from_groups = map.range::<str, _>((Bound::Included(GROUP), Bound::Unbounded));
    from_groups.take_while(|(name, _)| name.starts_with(GROUP)).map(|(_, value)| value.as_ref())
}
