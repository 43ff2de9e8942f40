//! Client calls that manage principals (users and user groups), their passwords and their roles.

use flowstone_protocol::pb;
use flowstone_security::scram::{Hash, Keys};
use futures::future::BoxFuture;
use serde::Serialize;

use super::{AccessMode, Security, principal};
use crate::cluster::Cluster;
use crate::error::{Error, ErrorCode, Result};
use crate::secret::Secret;

/// Hash functions for which SCRAM keys are derived from each password. Both are stored, because Kafka clients may use
/// either.
const HASHES: [(Hash, pb::ScramHash); 2] =
    [(Hash::Sha256, pb::ScramHash::Sha256), (Hash::Sha512, pb::ScramHash::Sha512)];

/// A change to one user or user group, for [`Security::alter_principals`]. For a group, only the roles can be set.
#[derive(Clone, Debug)]
#[must_use = "nothing changes before alter_principals()"]
pub struct PrincipalChange {
    change: pb::PrincipalChange,
    password: Option<Secret>,
}

impl PrincipalChange {
    /// Builds a change that creates the principal (user or group) `name`. Applying it fails if the principal exists.
    pub fn create(name: impl AsRef<str>) -> Self {
        Self::new(name.as_ref(), pb::Existence::New)
    }

    /// Builds a change of the existing principal (user or group) `name`. Applying it fails if the principal does not
    /// exist.
    pub fn existing(name: impl AsRef<str>) -> Self {
        Self::new(name.as_ref(), pb::Existence::Existing)
    }

    /// Builds a request to change the principal `name`. If the principal does not exist, the request creates it.
    pub fn create_or_change(name: impl AsRef<str>) -> Self {
        Self::new(name.as_ref(), pb::Existence::Any)
    }

    /// Builds a change that deletes the principal (user or group) `name`, with its password and roles. See
    /// [`Security::delete_user`] for what else a user loses. Applying the change fails if the principal does not exist.
    pub fn delete(name: impl AsRef<str>) -> Self {
        let mut deletion = Self::existing(name);
        deletion.change.delete = true;
        deletion
    }

    fn new(name: &str, existence: pb::Existence) -> Self {
        let change =
            pb::PrincipalChange { principal: principal(name), existence: existence.into(), ..Default::default() };
        Self { change, password: None }
    }

    /// Sets the user's password. The client sends salted hashes of it, never the password itself.
    pub fn password(mut self, password: Secret) -> Self {
        self.change.remove_keys.clear();
        self.password = Some(password);
        self
    }

    /// With [`password`](Self::password): the present password and its logins stay valid, until
    /// [`drop_old_password`](Self::drop_old_password) or another password ends them. Needs feature level 7.
    pub fn keep_old_password(mut self) -> Self {
        self.change.keeps_old_password = true;
        self
    }

    /// Ends the password that [`keep_old_password`](Self::keep_old_password) has kept, and its logins.
    pub fn drop_old_password(mut self) -> Self {
        self.change.drops_old_password = true;
        self
    }

    /// Removes the user's password. The user can still log in with a certificate or a JWT.
    pub fn remove_password(mut self) -> Self {
        self.change.remove_keys = HASHES.map(|(_, hash)| hash.into()).into();
        self.password = None;
        self
    }

    /// Grants a role, written as `NAME` or `Role:NAME`.
    pub fn grant_role(mut self, role: impl AsRef<str>) -> Self {
        self.change.grant_roles.push(role_name(role.as_ref()));
        self
    }

    /// Revokes a role, written as `NAME` or `Role:NAME`.
    pub fn revoke_role(mut self, role: impl AsRef<str>) -> Self {
        self.change.revoke_roles.push(role_name(role.as_ref()));
        self
    }

    /// Disables or enables the user. A disabled user cannot log in by any method, and its open streams end.
    pub fn disabled(mut self, is_disabled: bool) -> Self {
        self.change.disabled = Some(is_disabled);
        self
    }

    /// Converts this change into its protobuf message. Hashes a new password on the thread pool for blocking work.
    async fn into_pb(mut self, cluster: &Cluster) -> Result<pb::PrincipalChange> {
        let Some(password) = self.password else { return Ok(self.change) };
        let password = password.text().await?;
        if password.expose().is_empty() {
            let message = format!("the new password of {} is empty; choose another one", self.change.principal);
            return Err(Error::new(ErrorCode::InvalidRequest, message));
        }
        // SCRAM offers a client one salt, so two passwords must share it.
        let mut salts = Vec::new();
        if self.change.keeps_old_password {
            salts = salts_of(cluster, &self.change.principal).await?;
        }
        let key = move |(hash, number): (Hash, pb::ScramHash)| -> Result<pb::ScramKey> {
            let keys = match salts.iter().find(|old| old.hash() == number) {
                Some(old) => Keys::with_salt(hash, &password, &old.salt, old.iterations)
                    .map_err(|why| Error::new(ErrorCode::Internal, format!("the broker's salt is invalid: {why}")))?,
                None => Keys::generate(hash, &password),
            };
            Ok(pb::ScramKey {
                hash: number.into(),
                salt: keys.salt.clone().into(),
                iterations: keys.iterations,
                stored_key: keys.stored_key.clone().into(),
                server_key: keys.server_key.clone().into(),
            })
        };
        self.change.set_keys =
            crate::run_blocking(move || HASHES.map(key)).await?.into_iter().collect::<Result<_>>()?;
        Ok(self.change)
    }
}

async fn salts_of(cluster: &Cluster, user: &str) -> Result<Vec<pb::ScramKey>> {
    let (principal, existence) = (user.to_owned(), pb::Existence::Existing.into());
    let changes = vec![pb::PrincipalChange { principal, existence, asks_for_salts: true, ..Default::default() }];
    let request = pb::AlterPrincipalsRequest { changes };
    let answer = cluster.call_admin(&request);
    let salts = answer.await?.salts;
    if salts.is_empty() {
        let message = format!("the cluster tells of no password of {user} that could be kept; nothing was changed");
        return Err(Error::new(ErrorCode::InvalidRequest, message));
    }
    Ok(salts)
}

fn role_name(role: &str) -> String {
    role.strip_prefix("Role:").unwrap_or(role).to_owned()
}

/// A user or a user group that the cluster stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PrincipalDescription {
    /// Name of the user or group, in the form `User:NAME` or `Group:NAME`.
    pub principal: String,
    /// The SCRAM mechanisms for which the user has a password, such as `SCRAM-SHA-256`. Empty without a password.
    pub mechanisms: Vec<String>,
    /// Names of the principal's roles, without `Role:`.
    pub roles: Vec<String>,
    /// Whether the user is disabled.
    pub is_disabled: bool,
    /// Whether a password is being replaced, and still valid.
    pub has_old_password: bool,
}

impl Security {
    /// Applies the changes atomically. Returns the cluster's access mode, which says whether permissions are enforced.
    ///
    /// # Errors
    /// - `INVALID_REQUEST` if a name is invalid, a principal to create exists already, or a principal that must exist
    ///   does not. The client retries a call whose response was lost, so a creation or deletion can fail in this way
    ///   although it took effect.
    /// - `PERMISSION_DENIED` if a client that is not an administrator changes an administrator, or if the owner of a
    ///   space does more than create, delete and give passwords to the users of its space.
    pub fn alter_principals(
        &self,
        changes: impl IntoIterator<Item = PrincipalChange>,
    ) -> impl Future<Output = Result<AccessMode>> + Send {
        self.apply(changes.into_iter().collect())
    }

    #[inline(never)]
    fn apply(&self, changes: Vec<PrincipalChange>) -> BoxFuture<'_, Result<AccessMode>> {
        Box::pin(async move {
            let mut request = pb::AlterPrincipalsRequest::default();
            for change in changes {
                request.changes.push(change.into_pb(&self.cluster).await?);
            }
            let answer = self.cluster.call_admin(&request);
            Ok(AccessMode::from_name(&answer.await?.access))
        })
    }

    /// Creates a user with a password. Returns the cluster's access mode, which says whether permissions are enforced.
    ///
    /// # Errors
    /// As [`alter_principals`](Self::alter_principals).
    pub async fn create_user(&self, name: &str, password: &Secret) -> Result<AccessMode> {
        self.apply(vec![PrincipalChange::create(name).password(password.clone())]).await
    }

    /// Replaces the password of a user, whose clients must then log in again. Returns the cluster's access mode, which
    /// says whether permissions are enforced.
    ///
    /// # Errors
    /// As [`alter_principals`](Self::alter_principals).
    pub async fn set_password(&self, name: &str, password: &Secret) -> Result<AccessMode> {
        self.apply(vec![PrincipalChange::existing(name).password(password.clone())]).await
    }

    /// Disables a user. Returns the cluster's access mode, which says whether permissions are enforced.
    ///
    /// This call fails for a user that the cluster does not store, which is possible if the user logs in with a
    /// certificate or JWT. To disable such a user, use [`PrincipalChange::create_or_change`].
    ///
    /// # Errors
    /// As [`alter_principals`](Self::alter_principals).
    pub async fn disable_user(&self, name: &str) -> Result<AccessMode> {
        self.apply(vec![PrincipalChange::existing(name).disabled(true)]).await
    }

    /// Enables a disabled user. Returns the cluster's access mode, which says whether permissions are enforced.
    ///
    /// # Errors
    /// As [`alter_principals`](Self::alter_principals).
    pub async fn enable_user(&self, name: &str) -> Result<AccessMode> {
        self.apply(vec![PrincipalChange::existing(name).disabled(false)]).await
    }

    /// Deletes a user with its ACLs and quotas, and leaves its spaces without an owner. Its name may
    /// [stay revoked](Self::list_revoked_names). Returns the cluster's access mode, which says whether permissions are
    /// enforced.
    ///
    /// # Errors
    /// As [`alter_principals`](Self::alter_principals).
    pub async fn delete_user(&self, name: &str) -> Result<AccessMode> {
        self.apply(vec![PrincipalChange::delete(name)]).await
    }

    /// Grants a role to a user or a group. Returns the cluster's access mode, which says whether permissions are
    /// enforced.
    ///
    /// The principal is created if it does not exist, because a user who logs in with a certificate or JWT need not be
    /// stored in the cluster.
    ///
    /// # Errors
    /// As [`alter_principals`](Self::alter_principals).
    pub async fn grant_role(&self, role: &str, to: &str) -> Result<AccessMode> {
        self.apply(vec![PrincipalChange::create_or_change(to).grant_role(role)]).await
    }

    /// Revokes a role from a user or a group. Returns the cluster's access mode, which says whether permissions are
    /// enforced.
    ///
    /// # Errors
    /// As [`alter_principals`](Self::alter_principals).
    pub async fn revoke_role(&self, role: &str, from: &str) -> Result<AccessMode> {
        self.apply(vec![PrincipalChange::existing(from).revoke_role(role)]).await
    }

    /// Returns the deleted users under whose names no certificate or JWT logs in, such as `User:billing`, sorted. They
    /// had no password, or were disabled, or had a denial or a quota. Creating or enabling such a user frees its name.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `PERMISSION_DENIED`.
    pub async fn list_revoked_names(&self) -> Result<Vec<String>> {
        let request = pb::ListPrincipalsRequest {};
        let answer = self.cluster.call_admin(&request);
        Ok(answer.await?.revoked_names)
    }

    /// Returns all users and groups that the cluster stores, sorted by name.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `PERMISSION_DENIED`.
    pub async fn list_principals(&self) -> Result<Vec<PrincipalDescription>> {
        self.list_principals_boxed().await
    }

    #[inline(never)]
    fn list_principals_boxed(&self) -> BoxFuture<'_, Result<Vec<PrincipalDescription>>> {
        Box::pin(async move {
            let request = pb::ListPrincipalsRequest {};
            let answer = self.cluster.call_admin(&request);
            let describe = |stored: pb::PrincipalDescription| {
                let hashes = HASHES.iter().filter(|(_, number)| stored.keys.iter().any(|key| key.hash() == *number));
                PrincipalDescription {
                    mechanisms: hashes.map(|(hash, _)| hash.mechanism().to_owned()).collect(),
                    principal: stored.principal,
                    roles: stored.roles,
                    is_disabled: stored.disabled,
                    has_old_password: !stored.old_keys.is_empty(),
                }
            };
            let mut principals: Vec<_> = answer.await?.principals.into_iter().map(describe).collect();
            principals.sort_by(|a, b| a.principal.cmp(&b.principal));
            Ok(principals)
        })
    }
}
