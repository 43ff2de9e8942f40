//! The shared limits in the health: where each is fullest, what the caller may see of its users, and the advice.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use flowstone_coordination::limits::{Limit, Named, fill, is_nearly_used_up};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{Advice, advice, pb};

use crate::access::{Caller, Operation, Resource};
use crate::cluster::report::Reports;
use crate::health_notes::note;

const KIND: &str = "limits";

/// Adds the limits that the brokers have reported, and a note for each that is nearly used up.
pub(super) fn add(health: &mut pb::ClusterHealthResponse, table: &MetadataTable, reports: &Reports, caller: &Caller) {
    health.limits_missing = missing(table, reports, health.leaderless);
    for (limit, mut uses) in by_limit(reports) {
        // The setting applies to all brokers, so it must not be below the value of any.
        let highest = uses.iter().map(|counted| counted.max.max(counted.used)).max().unwrap_or_default();
        let remedy = remedy(limit, highest);
        uses.sort_by_key(|counted| (Reverse(fill(counted.used, counted.max)), counted.broker_id));
        let mut fullest = pb::LimitUse { remedy: remedy.to_string(), ..uses.swap_remove(0) };
        for user in fullest.users.iter_mut().filter(|user| !may_see(caller, limit.users(), &user.name)) {
            *user = pb::LimitUser { used: user.used, ..pb::LimitUser::default() };
        }
        if is_nearly_used_up(fullest.used, fullest.max) {
            add_note(&mut health.notes, limit, &fullest, remedy);
        }
        health.limits.push(fullest);
    }
}

fn by_limit(reports: &Reports) -> BTreeMap<Limit, Vec<pb::LimitUse>> {
    let mut all: BTreeMap<Limit, Vec<pb::LimitUse>> = BTreeMap::new();
    for (broker, report) in &reports.by_broker {
        for counted in &report.limits {
            let Some(limit) = Limit::named(&counted.name) else { continue };
            all.entry(limit).or_default().push(pb::LimitUse { broker_id: broker.get(), ..counted.clone() });
        }
    }
    all
}

/// Says what the brokers' reports do not cover.
fn missing(table: &MetadataTable, reports: &Reports, leaderless: i32) -> Vec<String> {
    let mut missing = Vec::new();
    for broker in table.brokers().filter(|broker| !broker.fenced) {
        let why = match reports.by_broker.get(&broker.id).map(|report| &report.limits) {
            None => "does not answer",
            Some(limits) if limits.is_empty() => "runs a release that reports no limits",
            Some(limits) if limits.iter().any(|counted| Limit::named(&counted.name).is_none()) => {
                "has limits that the controller's release does not know"
            }
            Some(_) => continue,
        };
        missing.push(format!("broker {} {why}", broker.id));
    }
    if leaderless > 0 {
        missing.push(format!("partitions without a leader are not counted, and there are {leaderless}"));
    }
    missing
}

/// Returns whether the caller would get `name` from the call that lists such names.
fn may_see(caller: &Caller, named: Named, name: &str) -> bool {
    match named {
        Named::Topics => caller.may(Operation::Describe, Resource::Topic(name)),
        Named::Groups => caller.may(Operation::Describe, Resource::Group(name)),
        Named::TransactionalIds => caller.may(Operation::Describe, Resource::TransactionalId(name)),
        Named::Subjects => caller.may(Operation::Describe, Resource::Subject(name)),
        Named::Principals | Named::Addresses => caller.may(Operation::Describe, Resource::Cluster),
        Named::QuotaEntities => caller.may(Operation::DescribeConfigs, Resource::Cluster),
    }
}

fn remedy(limit: Limit, highest: u64) -> Advice {
    let freeing = limit.freeing();
    if !limit.is_setting() || highest >= Limit::VALUE_MAX {
        return advice!(advice_frees_ids_groups_and_queues, "the limit is fixed, so {freeing}");
    }
    let raised = (2 * highest).clamp(1, Limit::VALUE_MAX);
    let command = format!("`flowstone cluster config set {}={raised}`", limit.name());
    advice!(advice_raises_a_used_up_limit_without_a_restart, "raise the limit with {command}, or {freeing}")
}

fn add_note(notes: &mut Vec<pb::HealthNote>, limit: Limit, counted: &pb::LimitUse, remedy: Advice) {
    let pb::LimitUse { name, used, max, broker_id, place, users, .. } = counted;
    let key = format!("`{name}`");
    let users: Vec<String> = users.iter().map(shown).collect();
    let users = if users.is_empty() { "not known yet".to_owned() } else { users.join(", ") };
    // A broker that refuses connections at this limit has a note already, whose remedy needs a restart.
    let is_about_it = |known: &pb::HealthNote| {
        known.kind == "connections" && known.broker_id == *broker_id && known.what.contains(&key)
    };
    if let Some(refusals) = notes.iter_mut().find(|known| is_about_it(known)) {
        refusals.remedy = format!("largest users: {users}; {remedy}; otherwise {}", refusals.remedy);
        return;
    }
    let state = if used >= max { "is used up".to_owned() } else { format!("is {} % used", used * 100 / max) };
    let place = if place.is_empty() { String::new() } else { format!(" in {place}") };
    let what = format!(
        "the limit {key} {state}: broker {broker_id} counts {used} of {max} {}{place}; largest users: {users}",
        limit.counts()
    );
    notes.push(note(KIND, what, remedy));
}

fn shown(user: &pb::LimitUser) -> String {
    let pb::LimitUser { name, prefix, used } = user;
    match (name.as_str(), prefix.as_str()) {
        ("", _) => format!("a name that you may not see ({used})"),
        (name, "") => format!("{} ({used})", name.escape_debug()),
        (_, prefix) => format!("{}* ({used})", prefix.escape_debug()),
    }
}
