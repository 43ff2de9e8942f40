//! Checks what an app has stored.

use super::Fault;
use super::cluster::Cluster;
use super::numbers::Balance;
use crate::engine::{CORRECTION, Changelog, tag};
use crate::plan::Plan;

/// Checks that a store has nothing left, once the firm time has passed all records. A table keeps its values, but none
/// of its changes.
pub(super) fn check_is_empty(plan: &Plan, changelog: &Changelog) -> Result<(), Fault> {
    let operator = &plan.operators[changelog.operator];
    let is_balance = operator.store.as_ref().is_some_and(|store| store.name == Balance::STORE);
    let is_table = is_balance || !operator.waits_for_time && operator.awaits.is_empty();
    let may_stay = |tag: u8| match tag {
        tag::COMMITS | tag::PROGRESS => true,
        tag::JOURNAL | tag::JOURNAL_DUE => false,
        _ => is_table,
    };
    let mut left = None;
    changelog.local().scan(&[], &[tag::POSITION], &mut |key, _| {
        left = (!may_stay(key[0])).then(|| key.to_vec());
        left.is_none()
    })?;
    let Some(key) = left else { return Ok(()) };
    let (kind, topic) = (operator.store.as_ref().map_or("", |store| &store.kind), &changelog.topic);
    Err(format!("a store of {kind} is not empty after all windows: `{topic}` has the key {key:?}").into())
}

/// Checks that an app without corrections has written none, and none of the entries that they need.
pub(super) fn check_is_released_format(cluster: &Cluster) -> Result<(), Fault> {
    for (id, log) in cluster.logs.iter().enumerate() {
        for record in log.records(0, log.extent().stable_end) {
            let is_new_entry = log.truth.is_some() && record.key.as_deref() > Some(&[tag::PROGRESS][..]);
            if is_new_entry || record.headers.iter().any(|(name, _)| name == CORRECTION) {
                let (log, key) = (cluster.name_of(id), &record.key);
                return Err(format!("an app without corrections has written for them: key {key:?} in {log}").into());
            }
        }
    }
    Ok(())
}
