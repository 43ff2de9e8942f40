//! Compares a source's quotas with the destination's. All limits of one entity are copied together.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_protocol::pb;

use super::plan::{Change, CopyPlan};
use crate::access::names::excerpt;
use crate::access::quota::{EVERY_ID, Entity, Limits, QuotaKey};
use crate::access::rules::QUOTA_ENTITIES_MAX;

/// The client id of every copier.
const COPIER_ID: &str = "flowstone-mirror";

pub(super) fn compare(plan: &mut CopyPlan<'_>, source: &[pb::Quota]) {
    let (rules, mirror, wanted) = (plan.rules, plan.mirror, wanted(plan, source));
    let entities = rules.quotas.iter().map(|(entity, _)| entity);
    let governed = entities.filter(|entity| plan.governs(rules.copies.quotas.mirror(entity), copier_of(entity)));
    let removed = BTreeSet::from_iter(governed.filter(|entity| !wanted.contains_key(entity)));
    let mut free = (QUOTA_ENTITIES_MAX + removed.len()).saturating_sub(rules.quotas.count());
    plan.changes.extend(removed.into_iter().map(|entity| Change::SetQuotas(entity, Limits::default())));
    for (entity, new) in wanted {
        let old = rules.quotas.get(&entity);
        if !old.is_empty() && rules.copies.quotas.mirror(&entity) != mirror {
            let reason = "quotas not copied, since the destination has its own for these; unset them there to have \
                          them copied";
            match old == new {
                is_equal if plan.replaces_own || (is_equal && plan.is_whole) => {
                    plan.changes.push(Change::SetQuotas(entity, new))
                }
                true => plan.note(reason, entity),
                false => plan.problem(reason, entity),
            }
        } else if old != new && (!old.is_empty() || plan.fits(&mut free, &entity)) {
            plan.changes.push(Change::SetQuotas(entity, new));
        }
    }
}

fn wanted(plan: &mut CopyPlan<'_>, source: &[pb::Quota]) -> BTreeMap<Entity, Limits> {
    let mut wanted = BTreeMap::<Entity, Limits>::new();
    for pb::Quota { entity, key, value } in source {
        match (Entity::parse(entity), QuotaKey::parse(key), value) {
            (Ok(entity), ..) if plan.login.iter().any(|own| own == copier_of(&entity)) => {
                plan.note("quotas not copied, since they would slow the copier", entity)
            }
            (Ok(entity), Ok(key), Some(1..)) if entity.can_have(key) => {
                wanted.entry(entity).or_default().set(key, *value)
            }
            _ => plan.note(
                "quotas not copied, since the destination has none of their kind",
                format_args!("{} of {}", excerpt(key), excerpt(entity)),
            ),
        }
    }
    wanted
}

/// Returns the user whose copier the quotas of `entity` would limit; empty if the entity names none.
fn copier_of(entity: &Entity) -> &str {
    match entity {
        Entity::User(user) => user,
        Entity::Client { id, user } if id == EVERY_ID || id == COPIER_ID => user,
        Entity::Client { .. } | Entity::Address(_) => "",
    }
}
