//! Decides from the facts of both sides whether a kind is equal.

#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeSet;

use flowstone_inventory::{Answer, Kind, Way};

use crate::facts::{Absent, Facts, Item};
use crate::options::Options;
use crate::report::{Found, KindReport, SIDES};

const NO_REGISTRY: &str = "no registry is named for Kafka; if it has one, add --registry URL";

pub(crate) fn kind(kind: Kind, sides: [&Facts; 2], options: &Options) -> KindReport {
    if let Answer::LeftOut(why) = Way::Comparison.answer(kind) {
        return KindReport::skipped(kind, why);
    }
    if !options.wants(kind) {
        return KindReport::skipped(kind, "not selected");
    }
    let ([a, b], mut report) = (sides, KindReport::new(kind, options.findings_max));
    match a.absent.or(b.absent) {
        Some(Absent::Kind(why)) => return KindReport::skipped(kind, why),
        Some(Absent::Registry) if sides.iter().all(|side| side.values.is_empty() && side.gaps.is_empty()) => {
            return KindReport::skipped(kind, NO_REGISTRY);
        }
        Some(Absent::Registry) => {
            report.add(&[], Found::Unknown(NO_REGISTRY.to_owned()));
            return report;
        }
        None => {}
    }
    report.notes.extend(a.notes.union(&b.notes).cloned());
    report.compared = a.values.keys().filter(|item| b.values.contains_key(*item)).count() as u64;
    let mut add =
        |item: &Item, found| if options.ignores(item) { report.ignored += 1 } else { report.add(item, found) };
    for (name, side) in SIDES.into_iter().zip(sides) {
        for (item, why) in &side.gaps {
            add(item, Found::Unknown(format!("in {name}, {why}")));
        }
    }
    // The parts of a missing item follow it in this order, and are not named again.
    let mut missing: Option<&Item> = None;
    for item in BTreeSet::from_iter(a.values.keys().chain(b.values.keys())) {
        if missing.is_some_and(|whole| item.starts_with(whole)) {
            continue;
        }
        let alone = match (a.values.get(item), b.values.get(item)) {
            (Some(a), Some(b)) => {
                values::both(a, b).into_iter().for_each(|found| add(item, found));
                None
            }
            (Some(value), None) if b.lacks(item) => values::alone(value, SIDES[0]),
            (None, Some(value)) if a.lacks(item) => values::alone(value, SIDES[1]),
            _ => None,
        };
        if let Some(found) = alone {
            add(item, found);
            missing = Some(item);
        }
    }
    report
}
