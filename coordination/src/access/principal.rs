//! The stored data of a principal (a user or a group of users), and how a requested change is applied to it.

use std::fmt;

use flowstone_protocol::{Error, pb};

use super::names::{ADMIN, ANONYMOUS, EVERY_USER, GROUP, ROLE, check_principal, check_role, invalid};

/// Smallest number of SCRAM iterations, as in RFC 7677.
pub const ITERATIONS_MIN: u32 = 4096;
/// Largest number of SCRAM iterations, as in Kafka. It bounds the time that a broker spends on one PLAIN login.
pub const ITERATIONS_MAX: u32 = 16_384;
/// Maximum length of a salt, in bytes.
const SALT_BYTES_MAX: usize = 128;
/// Maximum number of roles of one principal.
const ROLES_MAX: usize = 32;
/// Sets the version of an old password apart from that of the new one, if one change gives both a version.
pub(super) const OLD_VERSION: u64 = 1 << 52;

/// Stored data of a user or a group of users. Its `Debug` output omits the SCRAM keys.
#[derive(Clone, Default, PartialEq)]
pub struct Principal {
    /// SCRAM keys derived from the password: at most one per hash function, sorted by hash function. Empty if the
    /// principal has no password.
    pub keys: Vec<pb::ScramKey>,
    /// Sorted names of the roles granted to this principal, without the prefix `Role:`.
    pub roles: Vec<String>,
    pub disabled: bool,
    /// Whether this is only the revoked name of a deleted user. It is then disabled, and has neither keys nor roles.
    pub is_deleted: bool,
    /// Version of the user's credentials: 0 at first, and a new number whenever `keys` or `disabled` change. A user
    /// that is deleted and created again does not reuse its earlier version numbers.
    pub credential_version: u64,
    /// Keys of the password that is being replaced, with the salts of `keys`. Usually empty.
    pub old_keys: Vec<pb::ScramKey>,
    /// Version of the logins with that password; 0 without one.
    pub old_version: u64,
    /// For the user of a space: the owners who have set its passwords, with their groups. Otherwise empty.
    pub made_by: Vec<String>,
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Principal")
            .field("roles", &self.roles)
            .field("disabled", &self.disabled)
            .field("is_deleted", &self.is_deleted)
            .field("credential_version", &self.credential_version)
            .finish_non_exhaustive()
    }
}

impl Principal {
    pub(super) fn revoked_name() -> Self {
        Self { disabled: true, is_deleted: true, ..Self::default() }
    }

    /// Returns whether the owner of a space has created this user.
    pub fn is_of_space(&self) -> bool {
        !self.made_by.is_empty()
    }

    /// Returns the keys of each password, with the version of its logins. The newer one comes first.
    pub fn passwords(&self) -> impl Iterator<Item = (&[pb::ScramKey], u64)> {
        let both = [(&self.keys[..], self.credential_version), (&self.old_keys[..], self.old_version)];
        both.into_iter().filter(|(keys, _)| !keys.is_empty())
    }

    pub(super) fn has_admin_role(&self) -> bool {
        self.roles.iter().any(|role| role == ADMIN)
    }

    /// Keeps the credential version of `before` if its logins stay valid, and takes `new_version` otherwise.
    pub(super) fn set_version(&mut self, before: Option<&Self>, new_version: u64) {
        let empty = Self::default();
        let old = before.unwrap_or(&empty);
        let keeps_logins = self.keys == old.keys && self.disabled == old.disabled;
        self.credential_version = if keeps_logins { old.credential_version } else { new_version };
        let kept = old.passwords().find(|(keys, _)| **keys == self.old_keys[..] && self.disabled == old.disabled);
        let unless_kept = if self.old_keys.is_empty() { 0 } else { new_version | OLD_VERSION };
        self.old_version = kept.map_or(unless_kept, |(_, version)| version);
    }

    /// Applies `change` to the principal `before`, and returns the result. `before` is `None` if the principal does not
    /// exist yet. The result is `None` if the change deletes the principal.
    pub(super) fn changed(before: Option<Self>, change: &pb::PrincipalChange) -> Result<Option<Self>, Error> {
        match before {
            Some(revoked) if revoked.is_deleted => Self::changed_revoked(revoked, change),
            before => Self::changed_existing(before, change),
        }
    }

    /// A revoked name counts as a user that does not exist. Only a change that creates or enables the user, or gives it
    /// a password, lets the name log in again.
    fn changed_revoked(revoked: Self, change: &pb::PrincipalChange) -> Result<Option<Self>, Error> {
        let enables = change.disabled == Some(false) && !change.delete;
        let existence = if enables { pb::Existence::Any.into() } else { change.existence };
        let after = Self::changed_existing(None, &pb::PrincipalChange { existence, ..change.clone() })?;
        if enables || change.existence() == pb::Existence::New || !change.set_keys.is_empty() {
            return Ok(after);
        }
        Ok(Some(after.map_or(revoked, |user| Self { disabled: true, ..user })))
    }

    fn changed_existing(before: Option<Self>, change: &pb::PrincipalChange) -> Result<Option<Self>, Error> {
        let name = &change.principal;
        check_storable(name)?;
        let existence = pb::Existence::try_from(change.existence)
            .map_err(|_| invalid("the change has an unknown value in `existence`; upgrade the brokers"))?;
        match (existence, &before) {
            (pb::Existence::New, Some(_)) => {
                return Err(invalid(format!("`{name}` exists already; choose another name, or delete it first")));
            }
            (pb::Existence::Existing, None) => {
                return Err(invalid(format!("`{name}` does not exist; check the name with `flowstone user list`")));
            }
            _ => {}
        }
        if change.delete {
            return Ok(None);
        }
        let is_group = name.starts_with(GROUP);
        if is_group && (!change.set_keys.is_empty() || change.disabled == Some(true)) {
            return Err(invalid(format!("`{name}` is a group, and groups can only have roles; change a user instead")));
        }
        let existed = before.is_some();
        let mut principal = before.unwrap_or_default();
        principal.change_passwords(change)?;
        principal.change_roles(change)?;
        principal.disabled = change.disabled.unwrap_or(principal.disabled);

        // Taking something away from an unknown user must not create that user.
        let only_removes = existence == pb::Existence::Any
            && (!change.revoke_roles.is_empty() || !change.remove_keys.is_empty() || change.disabled == Some(false));
        let is_empty = principal.keys.is_empty() && principal.roles.is_empty() && !principal.disabled;
        let is_needless = is_empty && (is_group || (!existed && only_removes));
        Ok((!is_needless).then_some(principal))
    }

    fn change_passwords(&mut self, change: &pb::PrincipalChange) -> Result<(), Error> {
        let (name, before) = (&change.principal, self.keys.clone());
        if change.drops_old_password {
            self.old_keys.clear();
        }
        self.change_keys(change)?;
        if self.keys == before {
            return Ok(());
        }
        if !change.keeps_old_password {
            self.old_keys.clear();
            return Ok(());
        }
        let has_other_salt = |new: &pb::ScramKey| {
            before.iter().any(|old| old.hash == new.hash && (&old.salt, old.iterations) != (&new.salt, new.iterations))
        };
        let why = if !self.old_keys.is_empty() {
            "has two passwords already; end the older one first, with `--drop-old`"
        } else if before.is_empty() || self.keys.is_empty() {
            "would not have two passwords; leave `--keep-old` out"
        } else if self.keys.iter().any(has_other_salt) {
            "has a password with other salts than the new one; try again"
        } else {
            self.old_keys = before;
            return Ok(());
        };
        Err(invalid(format!("`{name}` {why}")))
    }

    fn change_keys(&mut self, change: &pb::PrincipalChange) -> Result<(), Error> {
        // A replaced key means a new password, and the other mechanism's key is of the old one. An added key replaces
        // nothing: Kafka's tools set one password with a request for each mechanism.
        let replaces = |new: &pb::ScramKey| self.keys.iter().any(|old| old.hash == new.hash && old != new);
        let has_new_password = change.set_keys.iter().any(replaces);
        self.keys.retain(|key| !has_new_password && !change.remove_keys.contains(&key.hash));
        for key in &change.set_keys {
            check_key(key)?;
            self.keys.retain(|known| known.hash != key.hash);
            self.keys.push(key.clone());
        }
        self.keys.sort_by_key(|key| key.hash);
        Ok(())
    }

    fn change_roles(&mut self, change: &pb::PrincipalChange) -> Result<(), Error> {
        change.grant_roles.iter().chain(&change.revoke_roles).try_for_each(|role| check_role(role))?;
        if self.is_of_space() && !change.grant_roles.is_empty() {
            return Err(invalid(format!(
                "the owner of a space knows the password of `{}`, and would get its roles; give the user ACLs instead",
                change.principal
            )));
        }
        self.roles.retain(|role| !change.revoke_roles.contains(role));
        self.roles.extend(change.grant_roles.iter().cloned());
        self.roles.sort_unstable();
        self.roles.dedup();
        if self.roles.len() > ROLES_MAX {
            return Err(invalid(format!(
                "`{}` would have {} roles, and the limit is {ROLES_MAX}; revoke some, or merge roles",
                change.principal,
                self.roles.len()
            )));
        }
        Ok(())
    }
}

/// Checks that the principal `name` denotes a single user or a group of users. Roles, `User:*` and the anonymous user
/// are refused.
fn check_storable(name: &str) -> Result<(), Error> {
    check_principal(name)?;
    if name == ANONYMOUS || name == EVERY_USER {
        return Err(invalid(format!(
            "`{name}` stands for many clients, so it cannot be created or given roles; use it in ACLs and quotas only"
        )));
    }
    if name.starts_with(ROLE) {
        return Err(invalid(format!("`{name}` is a role, and cannot be changed; grant it to a user or a group")));
    }
    Ok(())
}

fn check_key(key: &pb::ScramKey) -> Result<(), Error> {
    let key_bytes = match key.hash() {
        pb::ScramHash::Sha256 => 32,
        pb::ScramHash::Sha512 => 64,
        pb::ScramHash::Unspecified => return Err(invalid("the SCRAM key has no known hash; use SHA-256 or SHA-512")),
    };
    if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&key.iterations) {
        return Err(invalid(format!(
            "the SCRAM key has {} iterations; use {ITERATIONS_MIN} to {ITERATIONS_MAX}",
            key.iterations
        )));
    }
    if !(1..=SALT_BYTES_MAX).contains(&key.salt.len()) {
        return Err(invalid(format!("the SCRAM key's salt has {} bytes; use 1 to {SALT_BYTES_MAX}", key.salt.len())));
    }
    if key.stored_key.len() != key_bytes || key.server_key.len() != key_bytes {
        return Err(invalid(format!(
            "`stored_key` and `server_key` must have {key_bytes} bytes each for this hash; compute them as in RFC 5802"
        )));
    }
    Ok(())
}
