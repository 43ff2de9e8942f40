//! ACLs, the test of a permission, and denied requests.

use std::collections::BTreeSet;

use flowstone_client::security::{AccessDecision, AccessTest, Acl, Denial, Operation, Resource, principal};
use serde::Deserialize;
use serde_json::{Value, json};

use super::answers::ok;
use super::asking::{given, not_empty, read};
use super::list::{Listed, Listing};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

/// Maximum number of principals of one request that are looked up for its warnings.
const DOUBTED_MAX: usize = 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Acls {
    acls: Vec<Written>,
}

/// An ACL in a request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    principal: String,
    #[serde(default, deserialize_with = "given")]
    permission: Option<String>,
    operation: String,
    resource: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    prefix: bool,
    #[serde(default, deserialize_with = "given")]
    host: Option<String>,
}

impl Written {
    fn parse(self) -> Result<Acl, Failure> {
        let (operation, resource) = (operation(&self.operation)?, resource(&self.resource, &self.name)?);
        let mut acl = match self.permission.as_deref() {
            Some("allow") | None => Acl::allow(self.principal, operation, resource),
            Some("deny") => Acl::deny(self.principal, operation, resource),
            Some(_) => return Err(Failure::invalid("`permission` takes allow or deny")),
        };
        acl.is_prefix = self.prefix;
        Ok(self.host.into_iter().fold(acl, Acl::host))
    }
}

fn operation(name: &str) -> Result<Operation, Failure> {
    Operation::ALL.iter().copied().find(|operation| operation.as_str() == name).ok_or_else(|| {
        let known: Vec<_> = Operation::ALL.iter().map(|operation| operation.as_str()).collect();
        Failure::invalid(format!("`operation` takes one of {}", known.join(", ")))
    })
}

fn resource(kind: &str, name: &str) -> Result<Resource, Failure> {
    match (kind, name) {
        ("cluster", "") => Ok(Resource::Cluster),
        ("cluster", _) => Err(Failure::invalid("the cluster has no `name`; leave it out")),
        ("topic" | "group" | "transactional-id" | "subject", "") => {
            Err(Failure::invalid(format!("give the `name` of the {kind}")))
        }
        ("topic", _) => Ok(Resource::topic(name)),
        ("group", _) => Ok(Resource::group(name)),
        ("transactional-id", _) => Ok(Resource::transactional_id(name)),
        ("subject", _) => Ok(Resource::subject(name)),
        _ => Err(Failure::invalid("`resource` takes topic, group, transactional-id, subject or cluster")),
    }
}

fn shown(acl: &Acl) -> Value {
    json!({
        "principal": acl.principal,
        "permission": if acl.denies { "deny" } else { "allow" },
        "operation": acl.operation,
        "resource": acl.resource.kind(),
        "name": acl.resource.name(),
        "prefix": acl.is_prefix,
        "host": acl.host,
    })
}

impl Listed for Acl {
    const SORTS: &'static [&'static str] = &["principal"];

    fn name(&self) -> String {
        let Self { principal, resource, is_prefix, operation, host, denies, .. } = self;
        format!("{principal}\n{}\n{}\n{is_prefix} {operation} {host} {denies}", resource.kind(), resource.name())
    }

    fn matched(&self) -> String {
        format!("{}\n{}", self.principal, self.resource.name())
    }
}

pub(super) async fn list(call: Call) -> Answer {
    call.has_no_empty(&["principal", "topic", "group"])?;
    let (listing, query) = (Listing::of::<Acl>(&call.query)?, &call.query);
    let only = query.text("principal")?.map(principal);
    let named = [query.text("topic")?.map(Resource::topic), query.text("group")?.map(Resource::group)];
    let mut acls = read(call.security()?.list_acls()).await?;
    acls.retain(|acl| only.as_ref().is_none_or(|only| acl.principal == *only));
    if named.iter().any(Option::is_some) {
        acls.retain(|acl| named.iter().flatten().any(|resource| acl.covers(resource)));
    }
    ok(&listing.page(acls, Vec::new())?.map(|acl| shown(&acl)).allowing(call.allowed(&Resource::Cluster)))
}

async fn written(call: &Call) -> Result<Vec<Acl>, Failure> {
    let Acls { acls } = call.json().await?;
    not_empty("acls", &acls)?;
    acls.into_iter().map(Written::parse).collect()
}

pub(super) async fn add(call: Call) -> Answer {
    let acls = written(&call).await?;
    if let Some(Acl { operation, resource, .. }) = acls.iter().find(|acl| !acl.operation.applies_to(&acl.resource)) {
        return Err(Failure::invalid(format!(
            "the operation `{operation}` does not apply to {resource}; choose another"
        )));
    }
    let principals = BTreeSet::from_iter(acls.iter().map(|acl| acl.principal.clone()));
    let (security, mut warnings) = (call.security()?, Vec::new());
    let access = security.add_acls(acls).await?;
    for principal in principals.into_iter().take(DOUBTED_MAX) {
        warnings.extend(security.doubt_about_grantee(&principal).await);
    }
    ok(&json!({ "access": access, "warnings": warnings }))
}

pub(super) async fn remove(call: Call) -> Answer {
    let acls = written(&call).await?;
    let access = call.security()?.remove_acls(acls).await?;
    ok(&json!({ "access": access }))
}

pub(super) async fn test(call: Call) -> Answer {
    call.has_no_empty(&["principal", "member_of"])?;
    let query = &call.query;
    let needed = |name| query.text(name)?.ok_or_else(|| Failure::invalid(format!("give the parameter `{name}`")));
    let operation = operation(needed("operation")?)?;
    let resource = resource(needed("resource")?, query.text("name")?.unwrap_or_default())?;
    let test = AccessTest::new(needed("principal")?, operation, resource.clone());
    let test = query.all("member_of").fold(test, AccessTest::group);
    let test = query.text("host")?.into_iter().fold(test, AccessTest::host);
    let decision = read(call.security()?.test_access(test)).await?;
    ok(&json!({
        "allowed": decision.is_allowed,
        "operation": operation,
        "resource": resource.kind(),
        "name": resource.name(),
        "reason": decision.reason,
        "acl": decision.acl.as_ref().map(shown),
    }))
}

impl Listed for Denial {
    const SORTS: &'static [&'static str] = &["principal", "last_ms", "count"];

    fn name(&self) -> String {
        let Self { principal, host, operation, resource, .. } = self;
        format!("{principal}\n{}\n{}\n{operation} {host}", resource.kind(), resource.name())
    }

    fn matched(&self) -> String {
        format!("{}\n{}", self.principal, self.resource.name())
    }

    fn figure(&self, sort: &str) -> Option<u64> {
        if sort == "count" { Some(self.count) } else { self.last_ms.try_into().ok() }
    }
}

/// Says what would become of a denied request now.
fn state(denial: &Denial) -> &'static str {
    match denial.decision {
        Some(AccessDecision { is_allowed: true, .. }) => "allowed",
        Some(AccessDecision { acl: Some(_), .. }) => "forbidden",
        Some(_) => "lacking",
        None => "unknown",
    }
}

pub(super) async fn denials(call: Call) -> Answer {
    let listing = Listing::of::<Denial>(&call.query)?.or_sorted_by("-last_ms");
    let only_lacking = call.query.flag("lacking")?;
    let mut found = read(call.security()?.list_denials()).await?;
    found.denials.retain(|denial| !only_lacking || state(denial) == "lacking");
    let missing =
        found.silent_brokers.iter().map(|id| format!("the denials of broker {id} are missing: it did not answer"));
    let page = listing.page(found.denials, missing.collect())?.map(|denial| {
        let state = state(&denial);
        let Denial { principal, host, operation, resource, count, last_ms, decision, .. } = denial;
        let remedy = Acl::allow_exactly(&principal, operation, resource.clone()).filter(|_| state == "lacking");
        json!({
            "principal": principal,
            "host": host,
            "operation": operation,
            "resource": resource.kind(),
            "name": resource.name(),
            "count": count,
            "last_ms": last_ms,
            "state": state,
            "reason": decision.map(|decision| decision.reason).unwrap_or_default(),
            "remedy": remedy.as_ref().map(shown),
        })
    });
    ok(&page.allowing(call.allowed(&Resource::Cluster)))
}
