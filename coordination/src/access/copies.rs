//! Remembers which mirror has copied a principal, an ACL or a quota. Everything else is the cluster's own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::acl::Acl;
use super::quota::Entity;

/// Stands in place of a mirror's name for something that is the cluster's own.
pub(super) const OWN: &str = "";

/// The copied principals, ACLs and quotas, each with the name of its mirror. A copy that an operator changes becomes the
/// cluster's own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copies {
    pub(super) principals: Marks<String>,
    pub(super) acls: Marks<Acl>,
    pub(super) quotas: Marks<Entity>,
}

/// The mirror of each copied thing of one kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Marks<T>(BTreeMap<T, Arc<str>>);

impl Copies {
    /// Returns the names of the mirrors that have copied something.
    pub fn mirrors(&self) -> BTreeSet<&str> {
        let marks = self.principals.0.values().chain(self.acls.0.values()).chain(self.quotas.0.values());
        marks.map(|mirror| &**mirror).collect()
    }

    /// Returns the names of the principals that `mirror` has copied.
    pub fn principals_of(&self, mirror: &str) -> Vec<String> {
        self.principals.of(mirror).cloned().collect()
    }

    /// Returns the ACLs that `mirror` has copied.
    pub fn acls_of(&self, mirror: &str) -> Vec<&Acl> {
        self.acls.of(mirror).collect()
    }

    /// Returns the users, client ids and addresses whose quotas `mirror` has copied.
    pub fn quotas_of(&self, mirror: &str) -> Vec<String> {
        self.quotas.of(mirror).map(ToString::to_string).collect()
    }
}

impl<T> Default for Marks<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Ord + Clone> Marks<T> {
    /// Returns the mirror that has copied `thing`, or [`OWN`].
    pub(super) fn mirror(&self, thing: &T) -> &str {
        self.0.get(thing).map_or(OWN, |mirror| mirror)
    }

    pub(super) fn of(&self, mirror: &str) -> impl Iterator<Item = &T> {
        self.0.iter().filter(move |(_, of)| &***of == mirror).map(|(thing, _)| thing)
    }

    pub(super) fn set(&mut self, thing: &T, mirror: &str) {
        if mirror == OWN {
            self.0.remove(thing);
        } else {
            self.0.insert(thing.clone(), mirror.into());
        }
    }
}
