//! Reads and changes users, roles, ACLs and quotas, and explains why an operation is allowed or denied.
//!
//! The broker records each change in the audit log first, and only then submits the change. Otherwise a client could
//! keep a change out of the audit log by disconnecting.

use std::collections::BTreeMap;

use flowstone_basics::levels::gates;
use flowstone_coordination::access::{
    AccessCommand, AccessRules, Acl, Copies, Decision, QuotaKey, check_level_of_changes, check_principal,
};
use flowstone_coordination::metadata::commands::{MetadataCommand, may_copy_access};
use flowstone_protocol::internal::LogoutsChanged;
use flowstone_protocol::murmur2::murmur2;
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_security::random;
use futures::future::BoxFuture;
use futures::future::join_all;

use super::ownership::Ownership;
use super::spread::{ANSWER_MAX, other_brokers, spread_rules};
use crate::access::{Caller, Operation, Resource};
use crate::clock::now;
use crate::cluster::broker_calls::{self as calls, Runs, send};
use crate::names::repeated;
use crate::node::Node;

#[inline(never)]
pub fn alter_principals<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::AlterPrincipalsRequest,
) -> BoxFuture<'a, Result<pb::AlterPrincipalsResponse, Error>> {
    Box::pin(async move {
        let rules = node.access.rules();
        let as_owner = caller.acts_as_owner(Operation::Alter);
        let as_owner = as_owner.then(|| rules.check_owner_changes(caller.principals(), &request.changes));
        let is_by_owner = matches!(as_owner, Some(Ok(())));
        if !is_by_owner {
            let refusal = as_owner.and_then(Result::err);
            caller.check(Operation::Alter, Resource::Cluster).map_err(|denial| refusal.unwrap_or(denial))?;
        }
        // An older controller would ignore what it does not know.
        check_level_of_changes(&request.changes, is_by_owner, node.table.with(|table| table.feature_level()))?;
        if request.changes.iter().any(|change| change.asks_for_salts) {
            return Ok(pb::AlterPrincipalsResponse { access: access(node), salts: salts(&rules, &request.changes)? });
        }
        for change in &request.changes {
            caller.record_change(Operation::Alter, Resource::Cluster, describe_change(change));
        }
        match is_by_owner {
            true => node.control.run(node, caller, calls::AlterOwnUsers(request)).await?,
            false => node.control.run(node, caller, calls::AlterPrincipals(request)).await?,
        }
        spread_rules(node).await;
        Ok(pb::AlterPrincipalsResponse { access: access(node), salts: Vec::new() })
    })
}

/// Returns the salts of the one user that `changes` name. They are no secret: a SCRAM login tells them to anybody.
fn salts(rules: &AccessRules, changes: &[pb::PrincipalChange]) -> Result<Vec<pb::ScramKey>, Error> {
    let [change] = changes else {
        return Err(Error::new(ErrorCode::InvalidRequest, "`asks_for_salts` needs a request of its own"));
    };
    let keys = rules.principal(&change.principal).into_iter().flat_map(|user| &user.keys);
    let salt = |key: &pb::ScramKey| pb::ScramKey { salt: key.salt.clone(), ..without_secrets(key) };
    Ok(keys.map(salt).collect())
}

fn without_secrets(key: &pb::ScramKey) -> pb::ScramKey {
    pb::ScramKey { hash: key.hash, iterations: key.iterations, ..Default::default() }
}

impl Runs<calls::AlterOwnUsers> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        calls::AlterOwnUsers(request): calls::AlterOwnUsers,
    ) -> BoxFuture<'a, Result<(), Error>> {
        let login = caller.principals().to_vec();
        Box::pin(decide(self, AccessCommand::OwnUsers { changes: request.changes, login, random: random() }))
    }
}

impl Runs<calls::AlterPrincipals> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        calls::AlterPrincipals(request): calls::AlterPrincipals,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (authority, random) = (caller.authority(), random());
            decide(self, AccessCommand::Principals { changes: request.changes, authority, random }).await
        })
    }
}

/// Ends the caller's login to the console, which would last until `ends_ms`, so that no broker accepts its cookies.
///
/// # Errors
/// The cluster has no controller, or cannot store the logout.
#[inline(never)]
pub fn end_login<'a>(node: &'a Node, caller: &'a Caller, ends_ms: i64) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        if !node.table.with(|table| gates::ENDED_SESSIONS.is_open_at(table.feature_level())) {
            return Ok(());
        }
        let logouts = LogoutsChanged { user: caller.principal().to_owned(), ends_ms: vec![ends_ms] };
        // A user needs no permission for this, so the broker asks in its own name.
        node.control.run(node, &Caller::broker(node.id), calls::AddLogouts(logouts)).await?;
        spread_rules(node).await;
        Ok(())
    })
}

impl Runs<calls::AddLogouts> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        calls::AddLogouts(logouts): calls::AddLogouts,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(decide(self, AccessCommand::LogOut { logouts, now: now() }))
    }
}

/// Describes a change of a principal for the audit log. Leaves out the SCRAM keys that are derived from a password.
fn describe_change(change: &pb::PrincipalChange) -> String {
    let principal = &change.principal;
    if change.delete {
        return format!("{principal}: delete");
    }
    let mut parts = Vec::new();
    parts.extend((change.existence() == pb::Existence::New).then(|| "create".to_owned()));
    parts.extend((!change.set_keys.is_empty()).then(|| "set password".to_owned()));
    parts.extend(change.keeps_old_password.then(|| "keep old password".to_owned()));
    parts.extend(change.drops_old_password.then(|| "end old password".to_owned()));
    parts.extend((!change.remove_keys.is_empty()).then(|| "remove password".to_owned()));
    parts.extend(change.grant_roles.iter().map(|role| format!("grant role {role}")));
    parts.extend(change.revoke_roles.iter().map(|role| format!("revoke role {role}")));
    parts.extend(change.disabled.map(|disabled| if disabled { "disable" } else { "enable" }.to_owned()));
    format!("{principal}: {}", parts.join(", "))
}

pub async fn list_principals(
    node: &Node,
    caller: &Caller,
    _request: pb::ListPrincipalsRequest,
) -> Result<pb::ListPrincipalsResponse, Error> {
    caller.check(Operation::Describe, Resource::Cluster)?;
    let (deleted, mut principals): (Vec<_>, Vec<_>) =
        described_principals(&node.access.rules()).into_iter().partition(|principal| principal.deleted);
    for key in principals.iter_mut().flat_map(|it| it.keys.iter_mut().chain(&mut it.old_keys)) {
        *key = without_secrets(key);
    }
    let revoked_names = Vec::from_iter(deleted.into_iter().map(|deleted| deleted.principal));
    let mut copied = copied(node, Copies::principals_of);
    copied.retain(|name| revoked_names.binary_search(name).is_err());
    Ok(pb::ListPrincipalsResponse { principals, copied, revoked_names })
}

/// Returns all principals with their secret keys, and the revoked names, sorted by name.
pub(super) fn described_principals(rules: &AccessRules) -> Vec<pb::PrincipalDescription> {
    let principals = rules.stored_principals().map(|(name, principal)| pb::PrincipalDescription {
        principal: name.to_owned(),
        keys: principal.keys.clone(),
        roles: principal.roles.clone(),
        disabled: principal.disabled,
        deleted: principal.is_deleted,
        password_mark: Some(
            principal.keys.iter().chain(&principal.old_keys).map(|key| murmur2(&key.salt)).fold(0, u32::wrapping_add),
        ),
        old_keys: principal.old_keys.clone(),
        made_by: principal.made_by.clone(),
    });
    principals.collect()
}

/// Returns the things of one kind that still follow the source of a mirror. `of` lists one mirror's copies.
fn copied<T>(node: &Node, of: fn(&Copies, &str) -> Vec<T>) -> Vec<T> {
    let rules = node.access.rules();
    let mirrors = rules.copies().mirrors().into_iter();
    let live = mirrors.filter(|mirror| node.table.with(|table| may_copy_access(table, mirror)));
    live.flat_map(|mirror| of(rules.copies(), mirror)).collect()
}

#[inline(never)]
pub fn alter_acls<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::AlterAclsRequest,
) -> BoxFuture<'a, Result<pb::AlterAclsResponse, Error>> {
    Box::pin(async move {
        let as_owner = Ownership::of(node, caller, Operation::Alter).map(|owner| owner.check(&request));
        let is_by_owner = matches!(as_owner, Some(Ok(())));
        if !is_by_owner {
            // An owner is told why this ACL is not its own, instead of the advice to ask for the whole cluster.
            let refusal = as_owner.and_then(Result::err);
            caller.check(Operation::Alter, Resource::Cluster).map_err(|denial| refusal.unwrap_or(denial))?;
        }
        for (what, acls) in [("remove", &request.remove), ("add", &request.add)] {
            for acl in acls.iter().filter_map(|acl| Acl::from_pb(acl).ok()) {
                caller.record_change(Operation::Alter, Resource::Cluster, format!("{what} ACL: {acl}"));
            }
        }
        match is_by_owner {
            true => node.control.run(node, caller, calls::AlterOwnAcls(request)).await?,
            false => node.control.run(node, caller, calls::AlterAcls(request)).await?,
        }
        spread_rules(node).await;
        Ok(pb::AlterAclsResponse { access: access(node) })
    })
}

impl Runs<calls::AlterAcls> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        calls::AlterAcls(request): calls::AlterAcls,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { decide(self, AccessCommand::Acls(request)).await })
    }
}

impl Runs<calls::AlterOwnAcls> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        calls::AlterOwnAcls(request): calls::AlterOwnAcls,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(decide(self, AccessCommand::OwnAcls { request, login: caller.principals().to_vec() }))
    }
}

/// Lists all ACLs; for the owner of a space who may not describe the cluster, those that lie in its spaces.
pub async fn list_acls(
    node: &Node,
    caller: &Caller,
    request: pb::ListAclsRequest,
) -> Result<pb::ListAclsResponse, Error> {
    let owner = Ownership::confining(node, caller, Operation::Describe);
    if owner.is_none() {
        caller.check(Operation::Describe, Resource::Cluster)?;
    }
    let mut copied: Vec<_> =
        copied(node, |copies, mirror| copies.acls_of(mirror).into_iter().map(Acl::to_pb).collect());
    let is_wanted = |acl: &pb::Acl| {
        (request.with_subjects || acl.resource_type() != pb::ResourceType::Subject)
            && owner.as_ref().is_none_or(|owner| owner.covers(acl))
    };
    copied.retain(is_wanted);
    Ok(pb::ListAclsResponse { acls: node.access.rules().acls().map(Acl::to_pb).filter(is_wanted).collect(), copied })
}

#[inline(never)]
pub fn alter_quotas<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::AlterQuotasRequest,
) -> BoxFuture<'a, Result<pb::AlterQuotasResponse, Error>> {
    Box::pin(async move {
        caller.check(Operation::AlterConfigs, Resource::Cluster)?;
        if !request.validate_only {
            for pb::Quota { entity, key, value } in &request.quotas {
                let value = value.map_or("unlimited".to_owned(), |value| value.to_string());
                caller.record_change(
                    Operation::AlterConfigs,
                    Resource::Cluster,
                    format!("{entity}: set quota {key} to {value}"),
                );
            }
        }
        node.control.run(node, caller, calls::AlterQuotas(request)).await?;
        spread_rules(node).await;
        Ok(pb::AlterQuotasResponse {})
    })
}

impl Runs<calls::AlterQuotas> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        calls::AlterQuotas(request): calls::AlterQuotas,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { decide(self, AccessCommand::Quotas(request)).await })
    }
}

pub async fn list_quotas(
    node: &Node,
    caller: &Caller,
    request: pb::ListQuotasRequest,
) -> Result<pb::ListQuotasResponse, Error> {
    caller.check(Operation::DescribeConfigs, Resource::Cluster)?;
    let mut quotas = node.access.rules().quotas();
    quotas.retain(|quota| request.every_key || !QuotaKey::parse(&quota.key).is_ok_and(QuotaKey::limits_work));
    Ok(pb::ListQuotasResponse { quotas, copied: copied(node, Copies::quotas_of) })
}

/// Handles `TestAccess`: reports whether the given principals may perform an operation on a resource, and why.
pub async fn test_access(
    node: &Node,
    caller: &Caller,
    request: pb::TestAccessRequest,
) -> Result<pb::TestAccessResponse, Error> {
    let invalid = |message: String| Error::new(ErrorCode::InvalidRequest, message);
    let operation = Operation::from_pb(request.operation());
    let resource = Resource::from_pb(request.resource_type(), &request.name);
    if resource.is_none_or(|resource| caller.as_owner_of(resource).is_none()) {
        caller.check(Operation::Describe, Resource::Cluster)?;
    }
    let (Some(operation), Some(resource), false) = (operation, resource, request.principals.is_empty()) else {
        return Err(invalid("name a principal, a single operation and a resource to test".to_owned()));
    };
    request.principals.iter().try_for_each(|principal| check_principal(principal))?;
    let host = match request.host.as_str() {
        "" | "*" => None,
        host => Some(host.parse().map_err(|_| invalid(format!("host `{}` is not an IP address", repeated(host))))?),
    };
    Ok(explained(&node.access.rules().authorize(&request.principals, host, operation, resource)))
}

fn explained(decision: &Decision<'_>) -> pb::TestAccessResponse {
    let acl = decision.acl().map(Acl::to_pb);
    pb::TestAccessResponse { allowed: decision.is_allowed(), reason: decision.reason(), acl }
}

/// Decides a denied request again, by today's rules. The groups in the user's token are not known any more.
fn decided_again(rules: &AccessRules, denial: &pb::Denial) -> pb::TestAccessResponse {
    let asked = Operation::from_pb(denial.operation()).zip(Resource::from_pb(denial.resource_type(), &denial.name));
    let Some((operation, resource)) = asked else { return pb::TestAccessResponse::default() };
    let principals = std::slice::from_ref(&denial.principal);
    explained(&rules.authorize(principals, denial.host.parse().ok(), operation, resource))
}

/// Lists the requests that lacked a permission, including those that were served because permissions were not enforced.
/// Asks all brokers, and merges duplicate entries. The owner of a space gets those for the names of its spaces.
pub async fn list_denials(
    node: &Node,
    caller: &Caller,
    request: pb::ListDenialsRequest,
) -> Result<pb::ListDenialsResponse, Error> {
    let is_confined = caller.is_confined(Operation::Describe);
    if !is_confined {
        caller.check(Operation::Describe, Resource::Cluster)?;
    }
    let ask =
        async |(broker, _)| (broker, send(&node.control.peers, broker, &calls::ListDenials(()), ANSWER_MAX).await);
    let (mut all, mut silent_brokers) = (node.access.audit.denials(), Vec::new());
    for (broker, answer) in join_all(other_brokers(node).into_iter().map(ask)).await {
        match answer {
            Ok(answer) => all.extend(answer.denials),
            Err(_) => silent_brokers.push(broker.get()),
        }
    }
    all.retain(|denial| request.with_subjects || denial.resource_type() != pb::ResourceType::Subject);
    all.retain(|denial| {
        !is_confined
            || Resource::from_pb(denial.resource_type(), &denial.name).and_then(|it| caller.as_owner_of(it)).is_some()
    });
    let mut merged = BTreeMap::new();
    for denial in all {
        let pb::Denial { principal, host, operation, resource_type, name, count, last_ms } = denial.clone();
        let add =
            |known: &mut pb::Denial| (known.count, known.last_ms) = (known.count + count, known.last_ms.max(last_ms));
        merged.entry((principal, resource_type, name, operation, host)).and_modify(add).or_insert(denial);
    }
    let rules = node.access.rules();
    let decisions = merged.values().map(|denial| decided_again(&rules, denial)).collect();
    Ok(pb::ListDenialsResponse { denials: merged.into_values().collect(), silent_brokers, decisions })
}

impl Runs<calls::ListDenials> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        _call: calls::ListDenials,
    ) -> BoxFuture<'a, Result<pb::ListDenialsResponse, Error>> {
        Box::pin(
            async move { Ok(pb::ListDenialsResponse { denials: self.access.audit.denials(), ..Default::default() }) },
        )
    }
}

pub(super) async fn decide(node: &Node, command: AccessCommand) -> Result<(), Error> {
    node.control.command(MetadataCommand::Access(command)).await.map(drop)
}

/// Returns the cluster setting `security.access`, which says whether brokers check and enforce permissions.
fn access(node: &Node) -> String {
    node.access.rules().mode().as_str().to_owned()
}
