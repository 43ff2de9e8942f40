//! Checks the state of the cluster as a whole: controller, partitions, replicas, versions and transactions.

use super::answering;
use super::findings::{Findings, count, named};
use crate::commands::doctor::facts::{Facts, HANGING};
use crate::output;
use crate::values::moment;
use flowstone_basics::{Advice, advice};
use std::collections::BTreeMap;

/// Checks whether the cluster has a controller, and whether the controller receives the brokers' heartbeats.
pub(super) fn controller(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "controller";
    let health = match &facts.health {
        Ok(health) => health,
        Err(reason) => {
            let silent: Vec<String> = facts
                .brokers
                .iter()
                .filter(|broker| broker.asked.told.is_err())
                .map(|broker| broker.id.to_string())
                .collect();
            if silent.is_empty() {
                let what = format!("the cluster has no controller: {reason}");
                findings.problem(
                    CHECK,
                    None,
                    what,
                    advice!(
                        brokers_that_cannot_elect_a_controller_are_connected,
                        "try again in a moment; if it lasts, check the network between the brokers, whose logs say why"
                    ),
                );
            } else {
                let what =
                    "the cluster has no controller: a majority of the metadata voters must be running".to_owned();
                findings.problem(
                    CHECK,
                    None,
                    what,
                    advice!(
                        swapped_data_directories_are_swapped_back,
                        "start the brokers that do not answer ({}); if one does not come up, its log says why, such as \
                         swapped data directories; only if most voters are gone for good, run `flowstone partition \
                         recover __cluster_metadata 0 --from BROKER`",
                        named(&silent)
                    ),
                );
            }
            return;
        }
    };
    for broker in &health.brokers {
        let answers = answering(facts).any(|(known, _)| known.id == broker.id);
        if !broker.is_alive && answers {
            findings.problem(
                CHECK,
                Some(broker.id),
                format!("broker {} answers here, but the controller gets no heartbeats from it", broker.id),
                advice!(cut_links_are_mended, "allow connections between the brokers (`listen.peer`, `advertise.peer`); its log shows the attempts"),
            );
        }
        if !broker.detail.is_empty() {
            findings.problem(
                CHECK,
                Some(broker.id),
                format!("broker {}: {}", broker.id, broker.detail),
                advice!(
                    dead_broker_and_its_dead_successor_are_replaced,
                    "`flowstone cluster health` shows the cluster as the controller sees it"
                ),
            );
        }
    }
    let controller = health.controller.map_or_else(|| "a broker".to_owned(), |id| format!("broker {id}"));
    findings.ok_unless_found(CHECK, format!("{controller} is the controller"));
}

pub(super) fn partitions(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "partitions";
    let remedy = advice!(
        stopped_broker_is_started,
        "`flowstone cluster health` lists the partitions and the brokers they wait for"
    );
    let Ok(health) = &facts.health else {
        findings.unknown(
            CHECK,
            None,
            "the state of the partitions is unknown without a controller".to_owned(),
            Advice::NONE,
        );
        return;
    };
    let of = |count: i32| format!("{count} of {} partitions", health.partitions);
    if health.leaderless > 0 {
        let what = format!("{} have no leader: nothing can be written to them", of(health.leaderless));
        findings.problem(CHECK, None, what, remedy.clone());
    }
    if health.under_replicated > 0 {
        let what = format!("{} lack a replica: they tolerate fewer failures", of(health.under_replicated));
        findings.warning(CHECK, None, what, remedy);
    }
    // Some causes, such as damaged records, take neither a leader nor a replica away.
    for (what, remedy) in health.causes.iter().filter(|_| health.leaderless == 0 && health.under_replicated == 0) {
        findings.problem(CHECK, None, what.clone(), advice!(damaged_records_are_given_up, "{remedy}"));
    }
    findings.ok_unless_found(CHECK, format!("all {} have a leader and all replicas", health.partitions));
}

/// Checks the backups. Adds no finding if the archive is not enabled.
pub(super) fn backups(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "backups";
    let Some(problems) = facts.health.as_ref().ok().and_then(|health| health.archive_problems.as_ref()) else { return };
    for what in problems {
        findings.warning(
            CHECK,
            None,
            what.clone(),
            advice!(unmounted_archive_is_mounted, "`flowstone archive status` says what to do"),
        );
    }
    findings.ok_unless_found(CHECK, "the archive has no known problem".to_owned());
}

/// Checks for topics with two replicas, which in Kafka survive the loss of one, and for topics with one although the
/// cluster has brokers for three. Adds no finding if there are none.
pub(super) fn replicas(facts: &Facts, findings: &mut Findings) {
    let few = &facts.few_replicas;
    let mut risks = Vec::new();
    if !few.one.is_empty() && facts.brokers.len() >= 3 {
        risks.push(format!(
            "{} 1 replica ({}): a partition stops while its broker is down or restarts, and loses its records with \
             that broker's disk",
            count(few.one.len(), "topic has", "topics have"),
            named(&few.one)
        ));
    }
    if !few.two.is_empty() {
        risks.push(format!(
            "{} 2 replicas ({}), and a majority of 2 is both: a partition stops while either broker is down or restarts",
            count(few.two.len(), "topic has", "topics have"),
            named(&few.two)
        ));
    }
    for what in risks {
        let remedy = advice!(
            racks_listeners_and_replicas_are_evened_out,
            "use 3 replicas on 3 brokers: `flowstone topic alter TOPIC -r 3`"
        );
        findings.warning("replicas", None, what, remedy);
    }
}

/// Warns of the notes in the cluster's health, such as a majority in one rack. Adds no finding if there are none.
pub(super) fn notes(facts: &Facts, findings: &mut Findings) {
    for note in facts.health.iter().flat_map(|health| &health.notes) {
        let check = if note.is_about_racks { "racks" } else { "notes" };
        findings.warning(
            check,
            note.broker,
            note.what.clone(),
            advice!(queues_get_their_topics_back, "{}", note.remedy),
        );
    }
}

pub(super) fn versions(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "versions";
    let mut versions: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for broker in &facts.brokers {
        versions.entry(&broker.version).or_default().push(broker.id.to_string());
    }
    let mut levels: Vec<i32> = answering(facts).map(|(_, told)| told.feature_level).collect();
    levels.sort_unstable();
    levels.dedup();
    if versions.len() > 1 {
        let each: Vec<String> = versions.iter().map(|(version, ids)| format!("{version} on {}", named(ids))).collect();
        findings.warning(
            CHECK,
            None,
            format!("the brokers run different versions: {}", each.join("; ")),
            advice!(mixed_versions_are_upgraded, "finish the upgrade, one broker at a time"),
        );
    }
    if levels.len() > 1 {
        findings.warning(
            CHECK,
            None,
            format!("the brokers know different feature levels: {}", output::numbers(&levels)),
            advice!(
                late_broker_learns_the_level,
                "wait until all have caught up; if the difference remains, check the logs"
            ),
        );
    }
    let version = versions.keys().next().copied().unwrap_or("an unknown version");
    findings.ok_unless_found(CHECK, format!("all brokers run {version}, feature level {}", output::numbers(&levels)));
}

pub(super) fn transactions(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "transactions";
    let long = moment::span(i64::try_from(HANGING.as_millis()).unwrap_or(i64::MAX));
    match &facts.hanging {
        Ok(ids) if ids.is_empty() => findings.ok_unless_found(CHECK, format!("none is open for more than {long}")),
        Ok(ids) => findings.warning(
            CHECK,
            None,
            format!("open for more than {long}: {}; readers of committed records wait for them", named(ids)),
            advice!(hanging_transaction_is_aborted, "stop their producers, or `flowstone txn abort ID`"),
        ),
        Err(reason) => findings.unknown(CHECK, None, reason.clone(), Advice::NONE),
    }
}
