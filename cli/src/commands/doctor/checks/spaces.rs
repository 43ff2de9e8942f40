//! The checks for the owner of a space. The controller, the disks and the backups are for administrators.

use super::findings::{Findings, count, named};
use super::{cluster, keys, machines};
use crate::commands::doctor::facts::Facts;
use crate::commands::space::view::why_full;
use crate::values::moment;
use flowstone_basics::Advice;
use flowstone_client::spaces::{Limit, SpaceDescription};

/// Age in milliseconds up to which a refusal or a pause is reported.
const RECENT_MS: i64 = 5 * 60 * 1_000;

pub(super) fn all(facts: &Facts, findings: &mut Findings) {
    for described in &facts.own_spaces {
        space(described, moment::now_ms(), findings);
    }
    findings.ok_unless_found("spaces", "yours have room, and no client was refused or slowed down lately".to_owned());
    let leaderless = &facts.few_replicas.leaderless;
    if !leaderless.is_empty() {
        let topics = count(leaderless.len(), "topic has", "topics have");
        let what = format!("{topics} a partition without a leader ({}); tell an administrator", named(leaderless));
        findings.problem("partitions", None, what, Advice::NONE);
    }
    cluster::replicas(facts, findings);
    keys::partitioners(facts, findings);
    cluster::versions(facts, findings);
    machines::clocks(facts, findings);
    cluster::transactions(facts, findings);
}

fn space(described: &SpaceDescription, now_ms: i64, findings: &mut Findings) {
    const CHECK: &str = "spaces";
    let name = &described.space.name;
    for limit in &described.reached {
        let what = format!("space {name} is full{}", why_full(described, *limit));
        match limit {
            Limit::DiskBytes => findings.problem(CHECK, None, what, Advice::NONE),
            _ => findings.warning(CHECK, None, what, Advice::NONE),
        }
    }
    let Some(activity) = &described.activity else { return };
    let slowed =
        activity.slowdowns.first().map(|it| (it.last_ms, format!("{} was slowed down: {}", it.principal, it.limit)));
    let refused = activity
        .refusals
        .first()
        .map(|it| (it.last_ms, format!("{} could not {}: {}", it.principal, it.action, it.reason)));
    for (_, what) in slowed.into_iter().chain(refused).filter(|(last_ms, _)| now_ms - last_ms <= RECENT_MS) {
        findings.warning(CHECK, None, format!("{what}; `flowstone space describe {name}` lists all"), Advice::NONE);
    }
}
