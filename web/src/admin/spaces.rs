//! Lists, creates, describes, alters and deletes spaces.

use std::collections::BTreeMap;

use flowstone_client::Client;
use flowstone_client::security::{Operation, Resource};
use flowstone_client::spaces::{AlterSpace, ChangedSpace, Limit, NewSpace, SpaceDescription};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::answers::{done, ok};
use super::asking::{given, read};
use super::list::{Listed, Listing};
use crate::call::Call;
use crate::failure::Failure;
use crate::response::json;
use crate::route::Answer;

/// Highest value of a limit. JavaScript would round a higher one.
const VALUE_MAX: u64 = (1 << 53) - 1;

/// Values by the name of their limit. `None` is no limit.
type Limits = BTreeMap<String, Option<u64>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Creation {
    name: String,
    prefix: String,
    #[serde(default)]
    more_prefixes: Vec<String>,
    #[serde(default)]
    owner: Option<String>,
    #[serde(default)]
    limits: Limits,
    #[serde(default)]
    rules: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Change {
    #[serde(deserialize_with = "given")]
    prefix: Option<String>,
    add_prefixes: Vec<String>,
    take_over: bool,
    /// `Some(None)` stands for null, which removes the owner.
    #[serde(deserialize_with = "given")]
    owner: Option<Option<String>>,
    limits: Limits,
    add_rules: Vec<String>,
    remove_rules: Vec<String>,
    clear_rules: bool,
}

#[derive(Serialize)]
struct Changed {
    #[serde(flatten)]
    changed: ChangedSpace,
    dry_run: bool,
}

impl Listed for SpaceDescription {
    const SORTS: &'static [&'static str] = &["name", "partitions", "disk_bytes", "groups", "transactional_ids"];

    fn name(&self) -> String {
        self.space.name.clone()
    }

    fn figure(&self, sort: &str) -> Option<u64> {
        self.used.of(limit_named(sort)?)
    }
}

pub(super) async fn list(call: Call) -> Answer {
    let listing = Listing::of::<SpaceDescription>(&call.query)?;
    let listed = read(call.client()?.spaces().list()).await?;
    let mut silent = Vec::from_iter(listed.spaces.iter().flat_map(|it| it.used.silent_brokers.iter().copied()));
    silent.sort_unstable();
    silent.dedup();
    let missing = silent.iter().map(|id| format!("the use on broker {id} is missing: it has not answered")).collect();
    let mut answer = json!(listing.page(listed.spaces, missing)?);
    answer["warnings"] = listed.warnings.into();
    answer["is_complete"] = listed.is_complete.into();
    ok(&answer)
}

pub(super) async fn describe(call: Call) -> Answer {
    ok(&read(call.client()?.spaces().describe(call.name("space"))).await?)
}

pub(super) async fn create(call: Call) -> Answer {
    let dry_run = call.is_dry_run()?;
    let Creation { name, prefix, more_prefixes, owner, limits, rules } = call.json().await?;
    let mut new = NewSpace::new(name, prefix).validate_only(dry_run);
    for (limit, value) in known(limits)?.into_iter().filter_map(|(limit, value)| Some((limit, value?))) {
        new = new.limit(limit, value);
    }
    let new = owner.into_iter().fold(new, NewSpace::owner);
    let new = more_prefixes.into_iter().fold(new, NewSpace::add_prefix);
    let new = rules.into_iter().fold(new, NewSpace::require);
    let changed = call.client()?.spaces().create(new).await?;
    Ok(json(if dry_run { StatusCode::OK } else { StatusCode::CREATED }, &Changed { changed, dry_run }))
}

pub(super) async fn alter(call: Call) -> Answer {
    let dry_run = call.is_dry_run()?;
    let Change { prefix, add_prefixes, take_over, owner, limits, add_rules, remove_rules, clear_rules } =
        call.json().await?;
    let change = AlterSpace::new(call.name("space")).clear_rules(clear_rules).validate_only(dry_run);
    let change = match owner {
        Some(Some(owner)) => change.owner(owner),
        Some(None) => change.without_owner(),
        None => change,
    };
    let change = prefix.into_iter().fold(change, AlterSpace::prefix);
    let change = add_prefixes.into_iter().fold(change, AlterSpace::add_prefix).take_over(take_over);
    let change = known(limits)?.into_iter().fold(change, |change, (limit, value)| change.limit(limit, value));
    let change = remove_rules.into_iter().fold(change, AlterSpace::remove_rule);
    let change = add_rules.into_iter().fold(change, AlterSpace::require);
    let changed = call.client()?.spaces().alter(change).await?;
    ok(&Changed { changed, dry_run })
}

pub(super) async fn delete(call: Call) -> Answer {
    call.has_no_body().await?;
    let (name, dry_run) = (call.name("space"), call.is_dry_run()?);
    call.client()?.spaces().delete(name, dry_run).await?;
    done(name, "deleted", dry_run)
}

/// Fails unless the visitor may alter the cluster, or owns a space. A broker decides about the request itself.
pub(super) async fn needs_cluster_or_space(call: &Call) -> Result<(), Failure> {
    if !call.allowed(&Resource::Cluster).contains(&Operation::Alter)
        && owns_a_space(&call.client()?).await == Some(true)
    {
        return Ok(());
    }
    call.needs(Operation::Alter, &Resource::Cluster)
}

async fn owns_a_space(client: &Client) -> Option<bool> {
    let me = client.security().who_am_i().await.ok()?;
    let listed = client.spaces().list_without_use().await.ok()?;
    let mut owners = listed.spaces.into_iter().filter_map(|described| described.space.owner);
    Some(owners.any(|owner| owner == me.principal || me.memberships.contains(&owner)))
}

fn limit_named(name: &str) -> Option<Limit> {
    Limit::ALL.iter().copied().find(|limit| limit.as_str() == name)
}

fn known(limits: Limits) -> Result<Vec<(Limit, Option<u64>)>, Failure> {
    let unknown = |name: &str| {
        let names = Vec::from_iter(Limit::ALL.iter().map(|limit| limit.as_str())).join(", ");
        Failure::invalid(format!("unknown limit `{name}`; a space has {names}"))
    };
    if let Some((name, _)) = limits.iter().find(|(_, value)| **value > Some(VALUE_MAX)) {
        return Err(Failure::invalid(format!("the limit `{name}` is above {VALUE_MAX}; null stands for no limit")));
    }
    limits.into_iter().map(|(name, value)| Ok((limit_named(&name).ok_or_else(|| unknown(&name))?, value))).collect()
}
