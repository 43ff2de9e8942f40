//! Converts principals, ACLs and quotas to and from metadata records.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{
    AclValue, AclsChanged, ConfigValue, DecoyKeyCreated, LogoutsChanged, PasswordKey, PrincipalChanged, QuotaChanged,
};
use flowstone_protocol::pb;

use super::acl::{Acl, parse_host, show_host};
use super::copies::OWN;
use super::principal::Principal;
use super::quota::{Entity, Limits, QuotaKey};
use super::rules::AccessRules;

/// Error from decoding a metadata record: the name of the field that is malformed.
type Malformed = &'static str;

/// Who has added ACLs. The metadata keeps that for the denials of owners, and for the permissions of administrators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Author {
    Unknown,
    Owner,
    Administrator,
}

impl AccessRules {
    /// Returns the metadata records from which these users, groups, ACLs, quotas and logouts can be rebuilt. The
    /// enforcement mode (`security.access`) is left out, because it is stored as a cluster setting.
    pub(crate) fn checkpoint_records(&self) -> impl Iterator<Item = Kind> {
        let copies = &self.copies;
        let principals = self
            .stored_principals()
            .map(|(name, it)| show_principal(name, it, copies.principals.mirror(&name.to_owned())));
        let acls = self.show_acls_as_marked(self.acls());
        let quotas = self.quotas.iter().map(|(entity, it)| show_quota(&entity, it, copies.quotas.mirror(&entity)));
        let decoy = self.decoy_key().map(show_decoy_key);
        decoy.into_iter().chain(principals).chain(acls).chain(quotas).chain(self.logouts.checkpoint_records())
    }

    /// Returns the records that add some of these rules' ACLs: one for each mirror and author.
    pub(super) fn show_acls_as_marked<'a>(&self, acls: impl Iterator<Item = &'a Acl>) -> Vec<Kind> {
        let mut by_mirror = BTreeMap::<(&str, Author), Vec<&Acl>>::new();
        for acl in acls {
            let author = if self.owners_denials.contains(acl) {
                Author::Owner
            } else if self.administrators_permissions.contains(acl) {
                Author::Administrator
            } else {
                Author::Unknown
            };
            by_mirror.entry((self.copies.acls.mirror(acl), author)).or_default().push(acl);
        }
        let marked = by_mirror.into_iter();
        marked.map(|((mirror, author), acls)| show_acls_by(acls, [], mirror, author)).collect()
    }

    pub(crate) fn change_principal(&mut self, record: PrincipalChanged) {
        // Copied, because a slice would keep the whole batch in memory.
        let copied = |key: &PasswordKey| pb::ScramKey {
            hash: key.hash,
            salt: Bytes::copy_from_slice(&key.salt),
            iterations: key.iterations,
            stored_key: Bytes::copy_from_slice(&key.stored_key),
            server_key: Bytes::copy_from_slice(&key.server_key),
        };
        let principal = Principal {
            keys: record.keys.iter().map(copied).collect(),
            old_keys: record.old_keys.iter().map(copied).collect(),
            old_version: record.old_version,
            made_by: record.made_by,
            roles: record.roles,
            disabled: record.disabled,
            is_deleted: record.is_deleted,
            credential_version: record.credential_version,
        };
        Arc::make_mut(&mut self.copies).principals.set(&record.name, &record.mirror);
        Arc::make_mut(&mut self.principals).insert(record.name.into(), Arc::new(principal));
    }

    pub(crate) fn remove_principal(&mut self, name: &str) {
        Arc::make_mut(&mut self.copies).principals.set(&name.to_owned(), OWN);
        Arc::make_mut(&mut self.principals).remove(name);
    }

    pub(crate) fn change_acls(&mut self, record: AclsChanged) -> Result<(), Malformed> {
        let parse = |acls: Vec<AclValue>| acls.into_iter().map(parse_acl).collect::<Result<Vec<_>, _>>();
        let (added, removed) = (parse(record.added)?, parse(record.removed)?);
        let marks = &mut Arc::make_mut(&mut self.copies).acls;
        removed.iter().for_each(|acl| marks.set(acl, OWN));
        added.iter().for_each(|acl| marks.set(acl, &record.mirror));
        let of_owners = Arc::make_mut(&mut self.owners_denials);
        let of_administrators = Arc::make_mut(&mut self.administrators_permissions);
        for acl in removed.iter().chain(&added) {
            of_owners.remove(acl);
            of_administrators.remove(acl);
        }
        let permissions = added.iter().filter(|acl| !acl.denies && record.is_by_administrator);
        of_administrators.extend(permissions.cloned().map(Arc::new));
        of_owners.extend(added.iter().filter(|acl| acl.denies && record.is_by_owner).cloned());
        let acls = Arc::make_mut(&mut self.acls);
        // Last one first: the lists are sorted, so fewer ACLs have to move.
        removed.iter().rev().for_each(|acl| acls.remove(acl));
        added.into_iter().for_each(|acl| acls.insert(acl));
        Ok(())
    }

    pub(crate) fn change_quota(&mut self, record: &QuotaChanged) -> Result<(), Malformed> {
        let entity = Entity::parse(&record.entity).map_err(|_| "entity")?;
        let mut limits = Limits::default();
        for limit in &record.limits {
            let key = QuotaKey::parse(&limit.key).map_err(|_| "key")?;
            limits.set(key, Some(limit.value.parse().map_err(|_| "value")?));
        }
        Arc::make_mut(&mut self.copies).quotas.set(&entity, if limits.is_empty() { OWN } else { &record.mirror });
        Arc::make_mut(&mut self.quotas).set(entity, limits);
        Ok(())
    }

    pub(crate) fn change_logouts(&mut self, record: LogoutsChanged) {
        Arc::make_mut(&mut self.logouts).apply(record);
    }

    pub(crate) fn set_decoy_key(&mut self, key: &[u8]) {
        self.decoy_key = Some(key.into());
    }
}

pub(super) fn show_principal(name: &str, principal: &Principal, mirror: &str) -> Kind {
    let shown = |key: pb::ScramKey| {
        let pb::ScramKey { hash, salt, iterations, stored_key, server_key } = key;
        PasswordKey { hash, salt, iterations, stored_key, server_key }
    };
    Kind::PrincipalChanged(PrincipalChanged {
        name: name.to_owned(),
        keys: principal.keys.iter().cloned().map(shown).collect(),
        old_keys: principal.old_keys.iter().cloned().map(shown).collect(),
        old_version: principal.old_version,
        made_by: principal.made_by.clone(),
        roles: principal.roles.clone(),
        disabled: principal.disabled,
        is_deleted: principal.is_deleted,
        credential_version: principal.credential_version,
        mirror: mirror.to_owned(),
    })
}

pub(super) fn show_acls<'a>(
    added: impl IntoIterator<Item = &'a Acl>,
    removed: impl IntoIterator<Item = &'a Acl>,
    mirror: &str,
) -> Kind {
    show_acls_by(added, removed, mirror, Author::Unknown)
}

pub(super) fn show_acls_by<'a>(
    added: impl IntoIterator<Item = &'a Acl>,
    removed: impl IntoIterator<Item = &'a Acl>,
    mirror: &str,
    author: Author,
) -> Kind {
    Kind::AclsChanged(AclsChanged {
        is_by_owner: author == Author::Owner,
        is_by_administrator: author == Author::Administrator,
        added: added.into_iter().map(show_acl).collect(),
        removed: removed.into_iter().map(show_acl).collect(),
        mirror: mirror.to_owned(),
    })
}

fn show_acl(acl: &Acl) -> AclValue {
    AclValue {
        principal: acl.principal.clone(),
        host: show_host(acl.host),
        operation: acl.operation.into(),
        resource_type: acl.resource_type.into(),
        name: acl.name.clone(),
        is_prefix: acl.is_prefix,
        denies: acl.denies,
    }
}

/// Reads a stored ACL. Does not check names again: a stored ACL stays valid if a later release has stricter checks.
fn parse_acl(acl: AclValue) -> Result<Acl, Malformed> {
    Ok(Acl {
        principal: acl.principal,
        resource_type: acl.resource_type.try_into().map_err(|_| "resource_type")?,
        is_prefix: acl.is_prefix,
        name: acl.name,
        host: parse_host(&acl.host).map_err(|_| "host")?,
        operation: acl.operation.try_into().map_err(|_| "operation")?,
        denies: acl.denies,
    })
}

pub(super) fn show_quota(entity: &Entity, limits: Limits, mirror: &str) -> Kind {
    let limits =
        limits.entries().map(|(key, value)| ConfigValue { key: key.as_str().to_owned(), value: value.to_string() });
    Kind::QuotaChanged(QuotaChanged { entity: entity.to_string(), limits: limits.collect(), mirror: mirror.to_owned() })
}

pub(super) fn show_decoy_key(key: &[u8]) -> Kind {
    Kind::DecoyKeyCreated(DecoyKeyCreated { key: Bytes::copy_from_slice(key) })
}
