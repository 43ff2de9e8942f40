//! Users, their passwords and their roles.

use std::collections::BTreeMap;

use flowstone_client::Secret;
use flowstone_client::security::{AccessMode, BUILT_IN_ROLES, PrincipalChange, Resource};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::answers::{done, ok};
use super::asking::{given, not_empty, read};
use super::list::{Listed, Listing};
use super::spaces::needs_cluster_or_space;
use crate::call::Call;
use crate::failure::Failure;
use crate::response::json;
use crate::route::Answer;

#[derive(Serialize)]
struct User {
    user: String,
    principal: String,
    mechanisms: Vec<String>,
    roles: Vec<String>,
    disabled: bool,
    old_password: bool,
}

impl Listed for User {
    const SORTS: &'static [&'static str] = &["user"];

    fn name(&self) -> String {
        self.user.clone()
    }
}

#[derive(Serialize)]
struct Role {
    role: String,
    built_in: bool,
    members: Vec<String>,
}

impl Listed for Role {
    const SORTS: &'static [&'static str] = &["role"];

    fn name(&self) -> String {
        self.role.clone()
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewUser {
    user: String,
    #[serde(default, deserialize_with = "given")]
    password: Option<String>,
    #[serde(default)]
    no_password: bool,
    #[serde(default)]
    roles: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct NewPassword {
    #[serde(deserialize_with = "given")]
    password: Option<String>,
    no_password: bool,
    keep_old: bool,
    drop_old: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Change {
    disabled: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Members {
    principals: Vec<String>,
}

pub(super) async fn list(call: Call) -> Answer {
    let listing = Listing::of::<User>(&call.query)?;
    let principals = read(call.security()?.list_principals()).await?;
    let users = principals.into_iter().filter_map(|it| {
        let user = it.principal.strip_prefix("User:")?.to_owned();
        Some(User {
            user,
            principal: it.principal,
            mechanisms: it.mechanisms,
            roles: it.roles,
            disabled: it.is_disabled,
            old_password: it.has_old_password,
        })
    });
    ok(&listing.page(users.collect(), Vec::new())?.allowing(call.allowed(&Resource::Cluster)))
}

pub(super) async fn create(call: Call) -> Answer {
    let NewUser { user, password, no_password, roles } = call.json().await?;
    let change = roles.iter().fold(PrincipalChange::create(principal_of(&user)), PrincipalChange::grant_role);
    let new = NewPassword { password, no_password, ..NewPassword::default() };
    let mut created = with_password(&call, &user, change, new).await?;
    let (security, mut warnings) = (call.security()?, Vec::new());
    for role in &roles {
        warnings.extend(security.doubt_about_role(role).await);
    }
    created["warnings"] = warnings.into();
    Ok(json(StatusCode::CREATED, &created))
}

pub(super) async fn set_password(call: Call) -> Answer {
    let (user, new) = (call.name("user"), call.json().await?);
    ok(&with_password(&call, user, PrincipalChange::existing(principal_of(user)), new).await?)
}

/// Applies `change` together with a new password. Returns the answer, which has the password if it was generated.
async fn with_password(call: &Call, user: &str, change: PrincipalChange, new: NewPassword) -> Result<Value, Failure> {
    // Hashing a password takes long, and happens before a broker sees the request.
    needs_cluster_or_space(call).await?;
    let change = if new.keep_old { change.keep_old_password() } else { change };
    let (change, generated) = match new {
        NewPassword { password: None, no_password: false, keep_old: false, drop_old: true } => {
            (change.drop_old_password(), None)
        }
        NewPassword { drop_old: true, .. } => {
            return Err(Failure::invalid("`drop_old` stands alone; leave the rest out"));
        }
        NewPassword { no_password: true, keep_old: true, .. } => {
            return Err(Failure::invalid("`keep_old` contradicts `no_password`; give one of them"));
        }
        NewPassword { password: None, no_password: true, .. } => (change.remove_password(), None),
        NewPassword { password: Some(password), no_password: false, .. } => {
            (change.password(Secret::new(password)), None)
        }
        NewPassword { password: None, no_password: false, .. } => {
            let password = Secret::generate();
            (change.password(password.clone()), Some(password.reveal().await?))
        }
        _ => {
            return Err(Failure::invalid("`password` contradicts `no_password`; give one of them"));
        }
    };
    let access = apply(call, vec![change]).await?;
    Ok(json!({ "user": bare(user), "principal": principal_of(user), "password": generated, "access": access }))
}

pub(super) async fn alter(call: Call) -> Answer {
    let (user, Change { disabled }) = (call.name("user"), call.json().await?);
    apply(&call, vec![PrincipalChange::existing(principal_of(user)).disabled(disabled)]).await?;
    done(bare(user), if disabled { "disabled" } else { "enabled" }, false)
}

pub(super) async fn delete(call: Call) -> Answer {
    call.has_no_body().await?;
    let user = call.name("user");
    apply(&call, vec![PrincipalChange::delete(principal_of(user))]).await?;
    done(bare(user), "deleted", false)
}

pub(super) async fn roles(call: Call) -> Answer {
    let listing = Listing::of::<Role>(&call.query)?;
    let mut roles = BTreeMap::from(BUILT_IN_ROLES.map(|role| (role.to_owned(), Vec::new())));
    for described in read(call.security()?.list_principals()).await? {
        for role in described.roles {
            roles.entry(role).or_default().push(described.principal.clone());
        }
    }
    let roles =
        roles.into_iter().map(|(role, members)| Role { built_in: BUILT_IN_ROLES.contains(&&*role), role, members });
    ok(&listing.page(roles.collect(), Vec::new())?.allowing(call.allowed(&Resource::Cluster)))
}

pub(super) async fn grant(call: Call) -> Answer {
    let access =
        change_members(&call, |member, role| PrincipalChange::create_or_change(member).grant_role(role)).await?;
    let warnings = Vec::from_iter(call.security()?.doubt_about_role(call.name("role")).await);
    ok(&json!({ "access": access, "warnings": warnings }))
}

pub(super) async fn revoke(call: Call) -> Answer {
    let access = change_members(&call, |member, role| PrincipalChange::existing(member).revoke_role(role)).await?;
    ok(&json!({ "access": access }))
}

async fn change_members(call: &Call, change: fn(&str, &str) -> PrincipalChange) -> Result<AccessMode, Failure> {
    let Members { principals } = call.json().await?;
    not_empty("principals", &principals)?;
    let changes = principals.iter().map(|member| change(member, call.name("role"))).collect();
    apply(call, changes).await
}

async fn apply(call: &Call, changes: Vec<PrincipalChange>) -> Result<AccessMode, Failure> {
    call.security()?.alter_principals(changes).await.map_err(|error| {
        // The broker has no error codes for a name that is taken or unknown.
        let failure = Failure::from(error);
        match failure.message() {
            message if message.contains("` exists already;") => failure.with_status(StatusCode::CONFLICT),
            message if message.contains("` does not exist;") => failure.with_status(StatusCode::NOT_FOUND),
            _ => failure,
        }
    })
}

fn bare(user: &str) -> &str {
    user.strip_prefix("User:").unwrap_or(user)
}

/// Returns the principal of a user, even if the name looks like that of a role or group.
fn principal_of(user: &str) -> String {
    format!("User:{}", bare(user))
}
