//! Commands that change principals, ACLs and quotas, and the conditions for changing `security.access`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use flowstone_basics::levels::gates;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{LogoutsChanged, PrincipalRemoved};
use flowstone_protocol::{Error, ErrorCode, Offset, Timestamp, pb};

use super::acl::Acl;
use super::copies::OWN;
use super::copy::CopyPlan;
use super::mode::Mode;
use super::names::{ADMIN, ROLE, USER, invalid};
use super::principal::Principal;
use super::quota::{Entity, Limits, QuotaKey};
use super::records::{Author, show_acls_by, show_decoy_key, show_principal, show_quota};
use super::rules::{ACLS_MAX, AccessRules, PRINCIPALS_MAX, QUOTA_ENTITIES_MAX};

/// Privilege level of the client that sends a command. The levels are ordered from least to most privileged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Authority {
    /// The command's sender has the permission that the command needs, but not the role `admin`.
    Operator,
    /// The command's sender has the role `admin`.
    Admin,
    /// The command's sender uses a broker's local socket, which works even if no administrator can log in.
    Local,
}

/// A requested change of the [`AccessRules`]. It is applied as a whole or not at all. Its `Debug` output omits secret
/// keys.
#[derive(Clone)]
pub enum AccessCommand {
    Principals {
        /// Changes to users and user groups, in the order in which they are applied.
        changes: Vec<pb::PrincipalChange>,
        authority: Authority,
        /// Secret random bytes. If this command creates the cluster's first user, they become the secret from which
        /// brokers derive decoy SCRAM salts for logins with unknown user names.
        random: [u8; 32],
    },
    /// The same for the owner of a space, whose user and groups are `login`. Each user must be one of its spaces'.
    OwnUsers {
        changes: Vec<pb::PrincipalChange>,
        login: Vec<String>,
        random: [u8; 32],
    },
    /// Adds and removes ACLs. An ACL that is both added and removed exists afterwards.
    Acls(pb::AlterAclsRequest),
    /// The same for the owner of a space, whose user and groups are `login`. Each ACL must lie in one of its spaces.
    OwnAcls {
        request: pb::AlterAclsRequest,
        login: Vec<String>,
    },
    Quotas(pb::AlterQuotasRequest),
    /// Makes the first step of a [`CopyPlan`].
    Copy {
        request: Box<pb::CopyAccessRequest>,
        /// The copier's user and its groups.
        login: Vec<String>,
        /// As in [`Self::Principals`].
        random: [u8; 32],
    },
    /// Ends logins to the console. Does nothing below the feature level that stores logouts.
    LogOut {
        logouts: LogoutsChanged,
        now: Timestamp,
    },
}

impl AccessCommand {
    /// Returns the users that the command deletes.
    pub(crate) fn deleted_users(&self) -> BTreeSet<&str> {
        let (Self::Principals { changes, .. } | Self::OwnUsers { changes, .. }) = self else { return BTreeSet::new() };
        changes.iter().filter(|change| deletes_user(change)).map(|change| change.principal.as_str()).collect()
    }
}

impl fmt::Debug for AccessCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Principals { changes, authority, .. } => {
                let names: Vec<&str> = changes.iter().map(|change| change.principal.as_str()).collect();
                f.debug_struct("Principals")
                    .field("names", &names)
                    .field("authority", authority)
                    .finish_non_exhaustive()
            }
            Self::OwnUsers { changes, .. } => {
                let names: Vec<&str> = changes.iter().map(|change| change.principal.as_str()).collect();
                f.debug_struct("OwnUsers").field("names", &names).finish_non_exhaustive()
            }
            Self::Acls(request) | Self::OwnAcls { request, .. } => request.fmt(f),
            Self::Quotas(request) => request.fmt(f),
            Self::LogOut { logouts, .. } => logouts.fmt(f),
            Self::Copy { request, .. } => {
                f.debug_struct("Copy").field("mirror", &request.mirror).finish_non_exhaustive()
            }
        }
    }
}

/// Returns the metadata records that carry out `command`. `applied` is the offset of the last record in the metadata
/// log. A user whose credentials change gets `applied + 1` as the new `credential_version`, which invalidates earlier
/// logins. Offsets only grow, so versions are never reused.
pub(crate) fn decide(
    rules: &AccessRules,
    command: &AccessCommand,
    applied: Offset,
    feature_level: i32,
) -> Result<Vec<Kind>, Error> {
    // Offsets only grow, so a user who is deleted and created again gets a new version.
    let new_version = applied.next().get().unsigned_abs();
    match command {
        AccessCommand::Principals { changes, authority, random } => {
            alter_principals(rules, changes, (*authority, None), random, new_version, feature_level)
        }
        AccessCommand::OwnUsers { changes, login, random } => {
            rules.check_owner_changes(login, changes)?;
            let sender = (Authority::Operator, Some(login.as_slice()));
            alter_principals(rules, changes, sender, random, new_version, feature_level)
        }
        AccessCommand::Copy { request, login, random } => {
            Ok(CopyPlan::new(rules, request, login, feature_level).records(random, new_version))
        }
        AccessCommand::Acls(request) => alter_acls(rules, request, None, feature_level),
        AccessCommand::OwnAcls { request, login } => alter_acls(rules, request, Some(login.as_slice()), feature_level),
        AccessCommand::Quotas(request) => alter_quotas(rules, request),
        AccessCommand::LogOut { logouts, now } if gates::ENDED_SESSIONS.is_open_at(feature_level) => {
            rules.logouts.add(logouts, *now)
        }
        AccessCommand::LogOut { .. } => Ok(Vec::new()),
    }
}

/// Checks that the cluster's feature level allows these `changes` of principals.
///
/// # Errors
/// `UNSUPPORTED`.
pub fn check_level_of_changes(changes: &[pb::PrincipalChange], is_by_owner: bool, level: i32) -> Result<(), Error> {
    let has_two = changes.iter().any(|it| it.keeps_old_password || it.drops_old_password || it.asks_for_salts);
    if gates::OWNERS.is_open_at(level) || !(is_by_owner || has_two) {
        return Ok(());
    }
    let what = if is_by_owner { "the users of a space need" } else { "a second password needs" };
    let text =
        format!("{what} feature level {}, but the cluster is at level {level}; upgrade all brokers", gates::OWNERS);
    Err(Error::new(ErrorCode::Unsupported, text))
}

/// Checks that a client with the privilege level `authority` may change the setting `security.access` to `mode`. That
/// setting turns permission checks on or off.
pub(crate) fn check_mode_change(rules: &AccessRules, mode: Mode, authority: Authority) -> Result<(), Error> {
    if authority < Authority::Admin {
        let message = "only the role `admin` may change `security.access`; ask an administrator";
        return Err(Error::new(ErrorCode::PermissionDenied, message));
    }
    let starts_enforcing = mode == Mode::Enforce && rules.mode() != Mode::Enforce;
    let administrators = Administrators::among(rules.principals().map(|(_, principal)| principal));
    if starts_enforcing && !administrators.has_password && authority < Authority::Local {
        let message = "`security.access` cannot be `enforce`, because no administrator can log in with a password; run \
                       `flowstone user create NAME --role admin` first. If administrators use certificates or OIDC, \
                       set it through a broker's local socket: `--server unix:DATA_DIR/admin.sock`";
        return Err(Error::new(ErrorCode::InvalidConfig, message));
    }
    Ok(())
}

/// Whether the cluster has any administrator, and whether any administrator has a password. Disabled users do not
/// count.
struct Administrators {
    exist: bool,
    /// Whether at least one administrator has a password. A password is the only login method that the metadata shows,
    /// so only such an administrator is known to be able to log in.
    has_password: bool,
}

impl Administrators {
    fn among<'a>(principals: impl Iterator<Item = &'a Principal>) -> Self {
        let mut enabled = principals.filter(|principal| principal.has_admin_role() && !principal.disabled).peekable();
        Self { exist: enabled.peek().is_some(), has_password: enabled.any(|principal| !principal.keys.is_empty()) }
    }
}

/// New state of each principal that a command changes, by name. The state is `None` if the principal does not exist
/// after the command.
type Changed<'a> = BTreeMap<&'a str, Option<Principal>>;

fn deletes_user(change: &pb::PrincipalChange) -> bool {
    change.delete && change.principal.starts_with(USER)
}

/// `owner` is the login of a sender who changes the users of its spaces.
fn alter_principals(
    rules: &AccessRules,
    changes: &[pb::PrincipalChange],
    (authority, owner): (Authority, Option<&[String]>),
    random: &[u8],
    new_version: u64,
    feature_level: i32,
) -> Result<Vec<Kind>, Error> {
    check_level_of_changes(changes, owner.is_some(), feature_level)?;
    let mut changed = Changed::new();
    for change in changes {
        let name = change.principal.as_str();
        let before = changed.remove(name).unwrap_or_else(|| rules.principal(name).cloned());
        let was_admin = before.as_ref().is_some_and(Principal::has_admin_role);
        let mut after = Principal::changed(before.clone(), change)?;
        if authority < Authority::Admin && (was_admin || after.as_ref().is_some_and(Principal::has_admin_role)) {
            let message = format!(
                "`{name}` has or would get the role `admin`, and only administrators may change administrators; ask one"
            );
            return Err(Error::new(ErrorCode::PermissionDenied, message));
        }
        if deletes_user(change) {
            after = rules.left_after_deleting(name, before.as_ref(), feature_level)?;
        } else if let (Some(login), Some(user), false) = (owner, &mut after, change.set_keys.is_empty()) {
            rules.note_maker(login, before.as_ref(), user);
        }
        changed.insert(name, after);
    }
    let afterwards = || {
        let kept = rules.stored_principals().filter(|(name, _)| !changed.contains_key(name));
        kept.map(|(_, principal)| principal).chain(changed.values().flatten())
    };
    check_count("users and groups", rules.principals.len(), afterwards().count(), PRINCIPALS_MAX)?;
    if authority < Authority::Local {
        check_administrator_stays(rules, &Administrators::among(afterwards()))?;
    }

    let has_user = changed.iter().any(|(name, after)| name.starts_with(USER) && after.is_some());
    let mut records = Vec::from_iter((has_user && rules.decoy_key().is_none()).then(|| show_decoy_key(random)));
    for (name, after) in changed {
        let before = rules.principal(name);
        let Some(mut after) = after else {
            records.extend(before.map(|_| Kind::PrincipalRemoved(PrincipalRemoved { name: name.to_owned() })));
            continue;
        };
        after.set_version(before, new_version);
        if before != Some(&after) {
            records.push(show_principal(name, &after, OWN));
        }
    }
    let deleted = BTreeSet::from_iter(changes.iter().filter(|it| deletes_user(it)).map(|it| it.principal.as_str()));
    records.extend(deleted.into_iter().flat_map(|user| rules.remove_rules_of(user)));
    Ok(records)
}

fn check_administrator_stays(rules: &AccessRules, after: &Administrators) -> Result<(), Error> {
    let before = Administrators::among(rules.principals().map(|(_, principal)| principal));
    let lost = if before.exist && !after.exist {
        "the last administrator"
    } else if before.has_password && !after.has_password {
        "the last administrator with a password"
    } else {
        return Ok(());
    };
    Err(invalid(format!(
        "this change would lock out {lost}; create another one first, or make the change through a broker's local \
         socket: `--server unix:DATA_DIR/admin.sock`"
    )))
}

/// Fails if a change raises the number of some objects, such as ACLs, above the limit `max`. `before` and `after` are
/// the numbers before and after the change. `things` names the objects in the error message.
fn check_count(things: &str, before: usize, after: usize, max: usize) -> Result<(), Error> {
    if after <= max.max(before) {
        return Ok(());
    }
    Err(invalid(format!("the cluster would have {after} {things}, and the limit is {max}; delete some first")))
}

/// `owner` is the login of a caller who may change only the ACLs of its spaces.
fn alter_acls(
    rules: &AccessRules,
    request: &pb::AlterAclsRequest,
    owner: Option<&[String]>,
    feature_level: i32,
) -> Result<Vec<Kind>, Error> {
    let parse = |acls: &[pb::Acl]| acls.iter().map(Acl::from_pb).collect::<Result<BTreeSet<_>, _>>();
    let (mut added, mut removed) = (parse(&request.add)?, parse(&request.remove)?);
    if added.iter().any(|acl| acl.denies && acl.principal.strip_prefix(ROLE) == Some(ADMIN)) {
        return Err(invalid("no ACL can restrict the role `admin`; revoke the role, and allow what is needed instead"));
    }
    if let Some(login) = owner {
        added.iter().try_for_each(|acl| rules.check_owner_adds(login, acl))?;
        removed.iter().try_for_each(|acl| rules.check_owner_removes(login, acl))?;
    }
    removed.retain(|acl| rules.acls.contains(acl) && !added.contains(acl));
    let author = match owner {
        Some(_) => Author::Owner,
        None if gates::OWNERS.is_open_at(feature_level) => Author::Administrator,
        None => Author::Unknown,
    };
    // An administrator who repeats an owner's ACL makes it its own: the owner cannot remove such a denial, and such a
    // permission outlives the space.
    let is_adopted = |acl: &Acl| match acl.denies {
        true => author != Author::Owner && rules.owners_denials.contains(acl),
        false => author == Author::Administrator && rules.is_owners_permission(acl),
    };
    added.retain(|acl| !rules.acls.contains(acl) || is_adopted(acl));
    let (before, new) = (rules.acls.count(), added.iter().filter(|acl| !rules.acls.contains(acl)).count());
    check_count("ACLs", before, before + new - removed.len(), ACLS_MAX)?;
    if owner.is_some() {
        rules.check_space_counts(added.iter(), removed.iter())?;
    }
    let is_change = !added.is_empty() || !removed.is_empty();
    Ok(Vec::from_iter(is_change.then(|| show_acls_by(&added, &removed, OWN, author))))
}

fn alter_quotas(rules: &AccessRules, request: &pb::AlterQuotasRequest) -> Result<Vec<Kind>, Error> {
    let mut changed: BTreeMap<Entity, Limits> = BTreeMap::new();
    for quota in &request.quotas {
        let (entity, key) = (Entity::parse(&quota.entity)?, QuotaKey::parse(&quota.key)?);
        if quota.value == Some(0) {
            return Err(invalid(format!(
                "the quota `{}` of `{entity}` is 0; give at least 1, or remove the limit with `flowstone quota unset`",
                key.as_str()
            )));
        }
        if quota.value.is_some() && !entity.can_have(key) {
            return Err(invalid(format!(
                "`{entity}` cannot have the quota `{}`, because a connection has no client id; set it for a user or an \
                 IP address",
                key.as_str()
            )));
        }
        changed.entry(entity).or_insert_with_key(|entity| rules.quotas.get(entity)).set(key, quota.value);
    }
    changed.retain(|entity, limits| *limits != rules.quotas.get(entity));
    let added = changed.keys().filter(|entity| rules.quotas.get(entity).is_empty()).count();
    let removed = changed.values().filter(|limits| limits.is_empty()).count();
    let before = rules.quotas.count();
    check_count("users, client ids and addresses with quotas", before, before + added - removed, QUOTA_ENTITIES_MAX)?;
    if request.validate_only {
        return Ok(Vec::new());
    }
    Ok(changed.iter().map(|(entity, limits)| show_quota(entity, *limits, OWN)).collect())
}
