//! Checks what an app has stored.

use super::Fault;
use super::numbers::Balance;
use crate::engine::{Changelog, tag};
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
