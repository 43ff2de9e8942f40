//! Decides from the facts of both sides whether a kind is equal.

#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeSet;

use flowstone_inventory::{Answer, Kind, Way};

use crate::facts::{Absent, Facts, Item, State};
use crate::options::Options;
use crate::report::{Found, KindReport, SIDES};

pub(crate) const NO_REGISTRY: &str = "no registry is named for Kafka; if it has one, add --registry URL";

pub(crate) fn kind(kind: Kind, [a, b]: &[State; 2], options: &Options) -> KindReport {
    facts(kind, [&a[kind], &b[kind]], options)
}

fn facts(kind: Kind, [a, b]: [&Facts; 2], options: &Options) -> KindReport {
    if let Answer::LeftOut(why) = Way::Comparison.answer(kind) {
        return KindReport::skipped(kind, why);
    }
    if !options.wants(kind) {
        return KindReport::skipped(kind, "not selected");
    }

    let mut report = KindReport::new(kind, options.findings_max);
    match a.absent.or(b.absent) {
        Some(Absent::Kind(why)) => return KindReport::skipped(kind, why),
        Some(Absent::Registry) if a.is_empty() && b.is_empty() => return KindReport::skipped(kind, NO_REGISTRY),
        Some(Absent::Registry) => {
            report.add(&[], Found::Unknown(NO_REGISTRY.to_owned()));
            return report;
        }
        None => {}
    }

    report.notes.extend(a.notes.union(&b.notes).cloned());
    report.compared = a.values.keys().filter(|item| b.values.contains_key(*item)).count() as u64;

    let mut add = |item: &Item, found| {
        if options.ignores(item) {
            report.ignored += 1;
        } else {
            report.add(item, found);
        }
    };
    for (name, side) in SIDES.into_iter().zip([a, b]) {
        for (item, why) in &side.gaps {
            add(item, Found::Unknown(format!("in {name}, {why}")));
        }
    }
    compare_values(a, b, &mut add);
    report
}

/// Calls `add` for each finding about an item that at least one side has.
fn compare_values(a: &Facts, b: &Facts, add: &mut impl FnMut(&Item, Found)) {
    let items: BTreeSet<&Item> = a.values.keys().chain(b.values.keys()).collect();

    // The parts of a missing item follow it in this order, and are not named again.
    let mut last_missing: Option<&Item> = None;
    for item in items {
        if last_missing.is_some_and(|whole| item.starts_with(whole)) {
            continue;
        }
        let only_on_one_side = match (a.values.get(item), b.values.get(item)) {
            (Some(of_a), Some(of_b)) => {
                for found in values::both(of_a, of_b) {
                    add(item, found);
                }
                continue;
            }
            (Some(value), None) if b.lacks(item) => values::alone(value, SIDES[0]),
            (None, Some(value)) if a.lacks(item) => values::alone(value, SIDES[1]),
            // The other side has a gap here, which is a finding already.
            _ => None,
        };
        if let Some(found) = only_on_one_side {
            add(item, found);
            last_missing = Some(item);
        }
    }
}
