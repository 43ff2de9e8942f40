//! The checks of `flowstone doctor`, one for each subject, such as clocks or disks. Each is a pure function of the data
//! that the command has collected from the cluster.

mod brokers;
mod cluster;
mod findings;
mod keys;
mod machines;
mod producers;
mod reach;
mod readers;
mod spaces;
#[cfg(test)]
mod tests;

use super::facts::{Broker, BrokerInfo, Facts};
use super::{Finding, Verdict};
use findings::Findings;

/// The checks that judge what the brokers answer at their advertised addresses.
const OF_ANSWERS: [&str; 5] = ["readiness", "versions", "clocks", "open files", "restarts"];

/// Runs all checks, in the order in which an operator would look for the cause of a problem.
pub(super) fn all(facts: &Facts) -> Vec<Finding> {
    let mut findings = Findings(Vec::new());
    reach::servers(facts, &mut findings);
    reach::certificates(facts, &mut findings);
    if !facts.is_reached() {
        return findings.0;
    }
    reach::addresses(facts, &mut findings);
    if !facts.own_spaces.is_empty() {
        spaces::all(facts, &mut findings);
        return findings.0;
    }
    cluster::controller(facts, &mut findings);
    cluster::partitions(facts, &mut findings);
    cluster::replicas(facts, &mut findings);
    cluster::notes(facts, &mut findings);
    keys::partitioners(facts, &mut findings);
    readers::across_racks(facts, &mut findings);
    producers::held_up(facts, &mut findings);
    cluster::backups(facts, &mut findings);
    brokers::restores(facts, &mut findings);
    brokers::readiness(facts, &mut findings);
    cluster::versions(facts, &mut findings);
    machines::clocks(facts, &mut findings);
    machines::disks(facts, &mut findings);
    machines::files(facts, &mut findings);
    brokers::restarts(facts, &mut findings);
    cluster::transactions(facts, &mut findings);
    if answering(facts).next().is_none() {
        for finding in findings.0.iter_mut().filter(|it| it.result == Verdict::Ok && OF_ANSWERS.contains(&it.check)) {
            finding.result = Verdict::Unknown;
            finding.what = "no broker answers at its address".to_owned();
        }
    }
    findings.0
}

/// Returns the brokers that answered `flowstone doctor` at their advertised address, with the expected broker id and
/// cluster id.
fn answering(facts: &Facts) -> impl Iterator<Item = (&Broker, &BrokerInfo)> {
    let cluster = facts.cluster();
    facts.brokers.iter().filter_map(move |broker| {
        let told = broker.asked.told.as_ref().ok()?;
        (told.id == broker.id && Some(told.cluster.as_str()) == cluster).then_some((broker, told))
    })
}
